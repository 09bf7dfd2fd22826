//! The write state of one Service.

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
    /// A patch for this UID was accepted, so any other Service of this name in a claim is gone.
    pub(super) is_uid_confirmed: bool,
    /// The Service returned to the watch before its cleanup was confirmed.
    pub(super) is_cleanup_unconfirmed: bool,
    /// A patch hit a version conflict, and the watch has not delivered the newer version.
    pub(super) awaits_newer: bool,
    pub(super) has_removed_finalizer: bool,
    /// One of our patches wrote the address record.
    pub(super) has_recorded: bool,
    pub(super) backoff: Backoff,
    pub(super) reverts: RevertTracker,
    /// The condition that Events last reported, while the stored one may differ: the watch can deliver
    /// a patch before its response, and another client can change the condition.
    pub(super) reported: Option<Option<Box<Condition>>>,
}

impl ServiceProgress {
    /// Handles a newer version of the same Service, written by any client.
    pub(super) fn observe(&mut self, before: &Service, after: &Service) {
        // A delayed patch was based on the old version and can no longer be applied.
        self.must_write = false;
        if before.request != after.request {
            self.backoff.on_new_content();
        }
        if before.request.eligibility != after.request.eligibility {
            // Earlier reverts must not delay a release.
            self.reverts = RevertTracker::default();
        }
        let changed = Fields::between(&before.status, &after.status);
        if changed.contains(Fields::CONDITION) && before.status.condition.is_some() {
            self.remember_condition(before);
        }
        self.reverts.on_change(changed);
    }

    pub(super) fn remember_condition(&mut self, service: &Service) {
        self.reported
            .get_or_insert_with(|| service.status.condition.clone().map(Box::new));
    }

    /// Handles an accepted patch.
    pub(super) fn succeed(
        &mut self,
        patch: &ServicePatch,
        response: &Service,
        is_as_patched: bool,
        now: Time,
    ) {
        // A repeated patch within the same second changes nothing.
        let is_written = response.resource_version != patch.resource_version;
        self.is_uid_confirmed = true;
        self.is_fenced |= is_written;
        self.backoff.on_accepted(is_written && is_as_patched, now);
        self.must_write &= !is_written && response.status.condition.is_some();
        self.has_removed_finalizer |= patch.finalizer == FinalizerEdit::Remove;
        self.has_recorded |= patch.ingress.as_ref().is_some_and(|ingress| !ingress.is_empty());
    }

    /// Whether the Service has our condition or annotation, or a patch may still add them.
    pub(super) fn may_have_condition_or_annotation(&self, service: &Service) -> bool {
        self.call.is_some() || self.must_write || service.has_condition_or_annotation()
    }

    /// Whether a Service that left the watch may need cleanup. A previous leader may have written to it
    /// just before a type change, in a version that the watch skipped.
    pub(super) fn may_need_cleanup(&self, service: &Service) -> bool {
        let is_ours = service.request.eligibility != Eligibility::ForeignClass;
        self.is_cleanup_unconfirmed
            || self.may_have_condition_or_annotation(service)
            || is_ours && !self.is_fenced
    }

    /// Whether the address may be in the status because we put it there.
    pub(super) fn may_have_published(&self, entry: &ServiceEntry, address: IpAddr) -> bool {
        self.may_have_condition_or_annotation(&entry.service)
            && (self.call.is_some() || entry.has_in_status(address))
    }

    /// Whether a previous leader's patch may still put the address into the status, or already has.
    ///
    /// No leader grants an address to a Service that needs none. The claim's holder may however be a
    /// successor of the same name that the watch has not delivered.
    pub(super) fn needs_fence(&self, service: &Service, holder: Option<&Holder>) -> bool {
        let asks =
            service.request.eligibility == Eligibility::Eligible && !service.request.cluster_ips.is_empty();
        let is_other = holder.is_some_and(|holder| holder.uid != service.uid);
        asks && !self.is_fenced || is_other && !self.is_uid_confirmed
    }

    /// Whether the address is not in the status and none of our patches can add it. False while the
    /// status is unknown because the watch lags behind a conflict.
    pub(super) fn has_released(&self, entry: &ServiceEntry, address: IpAddr) -> bool {
        self.call.is_none()
            && !self.must_write
            && !self.awaits_newer
            && !entry.has_in_status(address)
            && !entry.decision.addresses.contains_key(&address)
    }
}
