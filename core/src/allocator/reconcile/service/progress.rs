//! Tracks the controller's patches of one Service, to tell when its former address is safe to release.
//!
//! A patch that timed out, or one from a previous leader, may still arrive at the API server. It could put an address
//! into the status after that address has gone to another Service. Writing the Service again fences it, so that the
//! delayed patch fails.
//!
//! For example, the patch that publishes an address times out, which sets `must_write`. Although the status does
//! not show the address, `has_released` is false until a newer version of the Service proves that the patch can
//! no longer be applied.
//!
//! [Glossary](crate::glossary): fence.

use std::net::IpAddr;

use crate::allocator::call::{CallId, FinalizerEdit, ServicePatch};
use crate::allocator::ipam::service::ServiceEntry;
use crate::allocator::queue::backoff::Backoff;
use crate::allocator::reconcile::reverts::RevertTracker;
use crate::allocator::reconcile::reverts::fields::Fields;
use crate::k8s::condition::Condition;
use crate::resources::claim::Holder;
use crate::resources::request::{Eligibility, Service};
use crate::time::Time;

/// What the controller remembers about its own patches of a Service.
#[derive(Clone, Debug, Default)]
pub(super) struct ServiceProgress {
    /// The in-flight patch.
    pub(super) call: Option<CallId>,
    /// An earlier patch may still be applied. A new one must fence it, even if nothing differs.
    pub(super) must_write: bool,
    /// One of our patches was applied, so a previous leader's delayed patch fails its version check.
    pub(super) is_fenced: bool,
    /// The API server accepted a patch for this UID, which proves that the cached Service was current. If a claim
    /// lists the same name with another UID, that entry belongs to a deleted Service.
    pub(super) is_uid_confirmed: bool,
    /// The Service left the watch and came back, as when its type changes to ClusterIP and back. The controller had
    /// not yet confirmed the removal of its condition and annotation, so they may still be there.
    pub(super) is_cleanup_unconfirmed: bool,
    /// A patch hit a version conflict, and the watch has not delivered the newer version.
    pub(super) awaits_newer_version: bool,
    /// One of our patches removed the finalizer. If it reappears, another controller added it.
    pub(super) has_removed_finalizer: bool,
    /// One of our patches wrote the address record, the annotation that lets the addresses survive a backup.
    pub(super) has_recorded: bool,
    pub(super) backoff: Backoff,
    /// Detects another client that keeps undoing our patches.
    pub(super) reverts: RevertTracker,
    /// The condition that the last Kubernetes Event described, for detecting a change that needs another Event. The
    /// cached condition cannot always serve for that: the watch may deliver our patch before its response arrives, or
    /// another client may edit the condition.
    ///
    /// `None` means that nothing is saved. `Some(None)` means that the Service had no condition.
    pub(super) reported: Option<Option<Box<Condition>>>,
}

impl ServiceProgress {
    /// Handles a newer version of the same Service, written by any client.
    pub(super) fn observe(&mut self, before: &Service, after: &Service) {
        // A delayed patch was based on the old version and can no longer be applied.
        self.must_write = false;
        if before.request != after.request {
            // The next patch will differ, so earlier rejections should not delay it.
            self.backoff.on_new_content();
        }
        if before.request.eligibility != after.request.eligibility {
            // Patches slow down while another client keeps undoing them. That must not delay the release of an
            // address.
            self.reverts = RevertTracker::default();
        }
        let changed = Fields::between(&before.status, &after.status);
        if changed.contains(Fields::CONDITION) && before.status.condition.is_some() {
            self.remember_condition(before);
        }
        self.reverts.on_change(changed);
    }

    /// Saves the Service's condition as the last reported one, unless an earlier one is saved.
    pub(super) fn remember_condition(&mut self, service: &Service) {
        self.reported
            .get_or_insert_with(|| service.status.condition.clone().map(Box::new));
    }

    /// Handles an accepted patch. `is_as_patched` says whether the response has all the values of the patch.
    pub(super) fn succeed(
        &mut self,
        patch: &ServicePatch,
        response: &Service,
        is_as_patched: bool,
        now: Time,
    ) {
        // The API server stores no new version for a patch that changes nothing. That happens if a patch is repeated
        // within one second, the resolution of the condition's timestamp.
        let is_written = response.resource_version != patch.resource_version;
        self.is_uid_confirmed = true;
        self.backoff.on_accepted(is_written && is_as_patched, now);
        if is_written {
            self.is_fenced = true;
        }
        // A new version completes the fence. Fencing works by changing the condition's timestamp, so a Service
        // without our condition cannot be fenced, and retrying would loop forever.
        if is_written || response.status.condition.is_none() {
            self.must_write = false;
        }
        if patch.finalizer == FinalizerEdit::Remove {
            self.has_removed_finalizer = true;
        }
        if patch.ingress.as_ref().is_some_and(|ingress| !ingress.is_empty()) {
            self.has_recorded = true;
        }
    }

    /// Whether the Service has our condition or annotation, or a patch may still add them.
    pub(super) fn may_have_condition_or_annotation(&self, service: &Service) -> bool {
        self.call.is_some() || self.must_write || service.has_condition_or_annotation()
    }

    /// Whether a Service that left the watch may still have our condition or annotation.
    ///
    /// The watch covers only the type LoadBalancer. A previous leader may have patched the Service just before its
    /// type changed, in a version that the watch skipped. Only a fence rules that out.
    pub(super) fn may_need_cleanup(&self, service: &Service) -> bool {
        if self.is_cleanup_unconfirmed || self.may_have_condition_or_annotation(service) {
            return true;
        }
        let is_ours = service.request.eligibility != Eligibility::ForeignClass;
        is_ours && !self.is_fenced
    }

    /// Whether the address may be in the status because we put it there.
    pub(super) fn may_have_published(&self, entry: &ServiceEntry, address: IpAddr) -> bool {
        self.may_have_condition_or_annotation(&entry.service)
            && (self.call.is_some() || entry.has_in_status(address))
    }

    /// Whether a previous leader's patch may still put the address into the status, or already has.
    ///
    /// `holder` is the claim's entry with the Service's name.
    pub(super) fn needs_fence(&self, service: &Service, holder: Option<&Holder>) -> bool {
        let needs_address =
            service.request.eligibility == Eligibility::Eligible && !service.request.cluster_ips.is_empty();
        if needs_address && !self.is_fenced {
            return true;
        }
        // This Service is fenced already, or no leader would give it an address. One risk remains: the claim's entry
        // may belong to a recreated Service of the same name, which the watch has not delivered yet.
        let has_other_uid = holder.is_some_and(|holder| holder.uid != service.uid);
        has_other_uid && !self.is_uid_confirmed
    }

    /// Whether the address is not in the status and none of our patches can add it. False while the
    /// status is unknown because the watch lags behind a conflict.
    pub(super) fn has_released(&self, entry: &ServiceEntry, address: IpAddr) -> bool {
        self.call.is_none()
            && !self.must_write
            && !self.awaits_newer_version
            && !entry.has_in_status(address)
            && !entry.decision.addresses.contains_key(&address)
    }
}
