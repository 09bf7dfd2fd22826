//! Reconciles the status, annotation and finalizer of Services.
//!
//! When a Service stops being ours, as by changing to type ClusterIP, it needs *cleanup*: FerroLB's condition and
//! annotation must be removed. The watch reports that change of type as a deletion, so only a direct read can tell the
//! Service's state.
//!
//! A Service is tracked as *departed* while it needs such a read, or the read's result is still needed. That applies to
//! a Service that has left the watch, and to a watched one that now has another load balancer class. A new version from
//! the watch ends the tracking, and a release starts it again if necessary.
//!
//! A patch that timed out, or one from a previous leader, may still arrive at the API server. To *fence* it is to
//! write the Service again, so that the delayed patch fails its version check.
//!
//! For example, a Service moves from address .1 to .2. Once the claim of .2 lists the Service, `reconcile`
//! returns the patch that replaces the address in the status, and `finish` handles the response. Meanwhile the
//! claim reconciler asks through [`ReleaseGate`] whether it may release .1. It may once .1 has left the status,
//! and no delayed patch can put it back.
//!
//! A release has two phases. `may_begin_release` checks the condition above, and lets the claim become Releasing, which
//! stops the announcements. The claim still names the Service until `may_end_release` confirms its cleanup.
//!
//! An Event is published only when a patch changes the condition that we last reported. `ServiceProgress::reported`
//! saves that condition before a patch or another client's edit replaces it. After a successful patch, `finish` takes
//! the saved condition and compares it with the new one. If another client has already overwritten the new one,
//! `record_write` saves that in turn.
//!
//! A *revert* is another client's change that undoes one of our patches.

mod departed;
mod finalizer;
mod progress;
mod status;

use std::net::IpAddr;
use std::sync::Arc;

use super::Context;
use super::claim::ClaimReconciler;
use super::claim::release::ReleaseGate;
use super::reverts::fields::Fields;
use crate::allocator::call::{Call, CallId, FinalizerEdit, Outcome, ServicePatch, Stored};
use crate::allocator::event::{KubernetesEvent, Regarding};
use crate::allocator::ipam::Ipam;
use crate::allocator::ipam::service::ServiceEntry;
use crate::allocator::ipam::table::AddressTable;
use crate::allocator::queue::{Task, WorkQueue};
use crate::allocator::registry::Registry;
use crate::k8s::condition::Condition;
use crate::k8s::service::ServiceKey;
use crate::reason::Reason;
use crate::reason::Refused;
use crate::resources::request::{Eligibility, Service};
use crate::time::Time;
use departed::{DepartedServices, Lookup};
use progress::ServiceProgress;
use status::ServiceView;

/// The write state of all Services.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceReconciler {
    uses_finalizer: bool,
    /// One entry per watched Service.
    progress: Registry<ServiceKey, ServiceProgress>,
    departed: DepartedServices,
}

/// A successful patch, to pass to [`ServiceReconciler::record_write`] once the response is stored.
pub(crate) struct Written {
    /// The fields that another client changed after our patch, if the watch delivered that change before the response.
    overwritten: Fields,
    /// The next value of `ServiceProgress::reported`. If another client has changed the condition since our patch, this
    /// is the condition that we wrote, so that restoring it publishes no second Event. Otherwise it is `None`.
    /// `Some(None)` means that we removed the condition.
    reported: Option<Option<Box<Condition>>>,
}

impl ServiceReconciler {
    pub(crate) fn new(uses_finalizer: bool) -> Self {
        Self {
            uses_finalizer,
            ..Self::default()
        }
    }

    /// Returns the next patch for a watched Service, if it differs from the desired state.
    pub(crate) fn reconcile(
        &mut self,
        cx: &mut Context<'_>,
        key: &ServiceKey,
        claims: &ClaimReconciler,
    ) -> Option<Call> {
        let view = ServiceView {
            ipam: cx.ipam,
            claims,
            entry: cx.ipam.services().get(key)?,
        };
        let progress = self.progress.get_mut(key)?;
        // Forget old reverts. If some remain, reconcile again when they expire.
        progress.reverts.expire(cx.now.time);
        let call = next_patch(cx, view, progress, self.uses_finalizer);
        if let Some(time) = progress.reverts.expires_at() {
            cx.queue.schedule(Task::Service(key.clone()), time);
        }
        call
    }

    /// Records the ID of a patch. The Service may be deleted and recreated before the outcome arrives.
    pub(crate) fn start(&mut self, key: &ServiceKey, id: CallId) {
        if let Some(progress) = self.progress.get_mut(key) {
            progress.call = Some(id);
        }
    }

    /// Handles the outcome of a patch, and returns the Service from the response.
    pub(crate) fn finish(
        &mut self,
        cx: &mut Context<'_>,
        id: CallId,
        patch: &ServicePatch,
        outcome: Outcome,
    ) -> Option<(Service, Written)> {
        let key = &patch.key;
        let now = cx.now.time;
        let known = &cx.ipam.services().get(key)?.service;
        let progress = self.progress.get_mut(key)?;
        if progress.call != Some(id) {
            return None;
        }
        progress.call = None;
        cx.queue.push(Task::Service(key.clone()));
        if known.uid != patch.uid {
            return None;
        }
        // Once the watch has a newer version, the patch has either been applied or can no longer be.
        let is_version_unchanged = known.resource_version == patch.resource_version;
        match outcome {
            Outcome::Done(stored) => {
                if let Stored::Service(service) = *stored {
                    let is_as_patched = status::diff_from_patch(patch, &service.status).is_empty();
                    progress.succeed(patch, &service, is_as_patched, now);
                    let last_reported_condition = progress.reported.take().flatten();
                    report_condition(cx.queue, last_reported_condition.as_deref(), &service);
                    let written = Written::new(&service, known);
                    return Some((service, written));
                }
            }
            Outcome::AlreadyExists | Outcome::Conflict | Outcome::NotFound => {
                if is_version_unchanged {
                    progress.awaits_newer_version = true;
                }
                progress.backoff.on_error(now);
            }
            Outcome::Unknown => {
                if is_version_unchanged {
                    // The patch may still arrive, so fence it with another write.
                    progress.must_write = true;
                }
                progress.backoff.on_error(now);
                // The next change may be this patch, and must not count as a revert.
                progress.reverts.on_unknown_outcome();
            }
            Outcome::Throttled(_) => {}
            Outcome::Rejected(message) => {
                let is_first_rejection = progress.backoff.on_rejected(now);
                if is_first_rejection {
                    let key = key.clone();
                    let uid = patch.uid.clone();
                    cx.queue.warn(
                        Regarding::Service { key, uid },
                        Reason::StatusRejected.as_str(),
                        message,
                    );
                }
            }
        }
        None
    }

    /// Starts revert detection. Called after [`Self::observe`], so that our own change is not counted.
    pub(crate) fn record_write(&mut self, key: &ServiceKey, written: Written, now: Time) {
        if let Some(progress) = self.progress.get_mut(key) {
            progress.reverts.on_write(written.overwritten, now);
            progress.reported = written.reported;
        }
    }

    /// Handles a new version of a Service.
    pub(crate) fn observe(
        &mut self,
        before: Option<&Service>,
        after: &Service,
        table: &AddressTable,
        queue: &mut WorkQueue,
    ) {
        // This version replaces the result of any direct read, so stop tracking the Service as departed. Its cleanup
        // may be unfinished.
        let is_cleanup_unconfirmed = self.departed.forget(&after.key, table, queue);
        let progress = self.progress.get_or_default(&after.key);
        match before {
            None => progress.is_cleanup_unconfirmed = is_cleanup_unconfirmed,
            Some(before) if before.uid != after.uid => {
                // The Service was recreated. Start afresh, but still wait for the patch that is in flight.
                *progress = ServiceProgress {
                    call: progress.call,
                    ..ServiceProgress::default()
                };
            }
            Some(before) => {
                if progress.awaits_newer_version {
                    progress.awaits_newer_version = false;
                    progress.backoff.skip_delay();
                    queue.push(Task::Service(after.key.clone()));
                }
                progress.observe(before, after);
            }
        }
    }

    /// Handles a Service that left the watch, and that `ipam` still has.
    pub(crate) fn remove(&mut self, key: &ServiceKey, ipam: &Ipam, queue: &mut WorkQueue) {
        let Some(progress) = self.progress.remove(key) else {
            return;
        };
        let Some(entry) = ipam.services().get(key) else {
            return;
        };
        // Discard the result of any earlier direct read. `track` queues a new read.
        self.departed.forget(key, ipam.table(), queue);
        if progress.may_need_cleanup(&entry.service) || finalizer::is_ours(ipam.table(), &entry.service) {
            self.departed.track(key, queue);
        }
    }

    /// Lets a rejected patch be retried at once, because its content changed.
    pub(crate) fn desired_changed(&mut self, key: &ServiceKey) {
        if let Some(progress) = self.progress.get_mut(key) {
            progress.backoff.on_new_content();
        }
    }

    /// Allows one more patch that only updates the Service's records.
    pub(crate) fn allow_another_record(&mut self, key: &ServiceKey) {
        if let Some(progress) = self.progress.get_mut(key) {
            progress.has_recorded = false;
        }
    }

    /// The reason code of a Service whose condition should be False.
    pub(crate) fn refusal_reason(
        &self,
        entry: &ServiceEntry,
        ipam: &Ipam,
        claims: &ClaimReconciler,
    ) -> Option<Refused> {
        let progress = self.progress.get(&entry.service.key)?;
        ServiceView { ipam, claims, entry }.reason(progress)
    }

    /// Queues a read of a Service that may need cleanup, unless the watch has it.
    pub(crate) fn track_if_departed(&mut self, key: &ServiceKey, ipam: &Ipam, queue: &mut WorkQueue) {
        if !ipam.services().contains_key(key) {
            self.departed.track(key, queue);
        }
    }

    /// Handles a change to a claim that refers to a departed Service. Requeues the Service, and stops tracking it
    /// once it is clean and no claim waits for it.
    pub(crate) fn claim_changed(&mut self, key: &ServiceKey, table: &AddressTable, queue: &mut WorkQueue) {
        self.departed.prune(key, table, queue);
    }

    /// Returns the next read or cleanup patch for a departed Service.
    pub(crate) fn reconcile_departed(
        &self,
        cx: &mut Context<'_>,
        key: &ServiceKey,
        claims: &ClaimReconciler,
    ) -> Option<Call> {
        self.departed.reconcile(cx, key, claims)
    }

    pub(crate) fn start_departed(&mut self, key: &ServiceKey, id: CallId) {
        self.departed.start(key, id);
    }

    pub(crate) fn finish_departed(
        &mut self,
        cx: &mut Context<'_>,
        id: CallId,
        key: &ServiceKey,
        outcome: Outcome,
    ) {
        self.departed.finish(cx, id, key, outcome);
    }

    pub(crate) fn departed_count(&self) -> usize {
        self.departed.len()
    }
}

impl ReleaseGate for ServiceReconciler {
    /// Whether the claim may stop listing the Service: the address is not in its status, and cannot return there.
    fn may_begin_release(&mut self, cx: &mut Context<'_>, key: &ServiceKey, address: IpAddr) -> bool {
        // A claim that was restored from a backup waits for its Service and its pool.
        if let Some(until) = cx.ipam.awaited_until(key, address)
            && until > cx.now.time
        {
            cx.queue.schedule(Task::Claim(address), until);
            return false;
        }
        match cx.ipam.services().get(key).zip(self.progress.get_mut(key)) {
            Some((entry, progress)) if entry.service.request.eligibility != Eligibility::ForeignClass => {
                // Wait while the address is in the status, or one of our own patches could add it.
                if !progress.has_released(entry, address) {
                    return false;
                }
                // The claim lets any leader write the address to the status, and a previous leader's patch
                // may still be in flight. Any write makes that patch fail its version check.
                let holder = cx
                    .ipam
                    .table()
                    .get(address)
                    .and_then(|state| state.claim_entry_of(key));
                let must_fence = progress.needs_fence(&entry.service, holder);
                if must_fence {
                    progress.must_write = true;
                    cx.queue.push(Task::Service(key.clone()));
                }
                !must_fence
            }
            // The Service is in the watch with another class, and its status may still have the address from us.
            Some((entry, progress)) if progress.may_have_published(entry, address) => false,
            // The Service is departed: it is missing from the watch, or has another class and no longer has the address
            // from us. Only a direct read can rule out that the watch lags and the Service is ours again.
            Some(_) | None => match self.departed.track(key, cx.queue) {
                // The Service is deleted or no longer ours.
                Lookup::Gone | Lookup::Clean | Lookup::NeedsCleanup(_) => true,
                // The read is pending, or has shown that the Service is still ours.
                Lookup::Unread | Lookup::Present => false,
            },
        }
    }

    /// Whether the Service needs no more cleanup. Until then, the claim must keep the Service's name. A new leader may
    /// not see the Service in its watch, and then finds it through the claim.
    fn may_end_release(&mut self, cx: &mut Context<'_>, key: &ServiceKey, address: IpAddr) -> bool {
        match cx.ipam.services().get(key).zip(self.progress.get(key)) {
            Some((entry, progress)) if entry.service.request.eligibility != Eligibility::ForeignClass => {
                let is_eligible = entry.service.request.eligibility == Eligibility::Eligible;
                let awaits_cleanup = !is_eligible && entry.service.has_condition_or_annotation();
                progress.has_released(entry, address)
                    && !awaits_cleanup
                    && !finalizer::blocks_release(cx.ipam.table(), entry, self.uses_finalizer)
            }
            // The Service has another class now, and our condition or annotation has yet to be removed.
            Some((entry, progress)) if progress.may_have_condition_or_annotation(&entry.service) => false,
            // A direct read must confirm that nothing is left to clean up.
            Some(_) | None => self.departed.track(key, cx.queue).is_clean(),
        }
    }
}

impl Written {
    /// `known` is the Service from the watch. If it is newer than the response to our patch, any difference between
    /// the two was written by another client.
    fn new(response: &Service, known: &Service) -> Self {
        let overwritten = if response.resource_version.is_older_than(&known.resource_version) {
            Fields::between(&response.status, &known.status)
        } else {
            Fields::empty()
        };
        let condition = || response.status.condition.clone().map(Box::new);
        Self {
            overwritten,
            reported: overwritten.contains(Fields::CONDITION).then(condition),
        }
    }
}

/// The patch that brings a Service to its desired state, unless none is needed or it has to wait.
fn next_patch(
    cx: &mut Context<'_>,
    view: ServiceView<'_>,
    progress: &mut ServiceProgress,
    uses_finalizer: bool,
) -> Option<Call> {
    let ServiceView { ipam, claims, entry } = view;
    let service = &entry.service;
    let now = cx.now.time;
    if progress.call.is_some() {
        return None;
    }
    let finalizer = if view.are_claims_ready() {
        finalizer::edit(ipam, claims, entry, progress, uses_finalizer)
    } else if view.rejected_claim().is_some() {
        // The API server rejects the claim. The patch only reports that in the condition.
        FinalizerEdit::Keep
    } else {
        // The claims must list the Service before its addresses enter the status.
        return None;
    };
    // `desired` is `None` if the Service needs no patch. `diff` has the fields that the patch would change.
    let mut desired = view.status_to_write(progress, finalizer);
    let mut diff = Fields::FINALIZER.when(finalizer != FinalizerEdit::Keep);
    if let Some(desired) = &desired {
        diff |= desired.diff(&service.status);
    }
    // Find out which of those fields differ because another client has undone our last patch.
    let manager = service.status.other_manager.as_deref();
    let reverted = progress.reverts.detect(diff, manager, now);
    if !reverted.is_empty() {
        // The condition may now have to report the reverts.
        desired = view.status_to_write(progress, finalizer);
    }
    let Some(desired) = desired else {
        // The status is up to date, so former addresses can be released.
        for address in ipam.table().addresses_of(&service.key) {
            if !entry.decision.addresses.contains_key(&address) {
                cx.queue.push(Task::Claim(address));
            }
        }
        return None;
    };
    if let Some(time) = progress
        .backoff
        .blocked_until(now)
        .max(progress.reverts.blocked_until(now))
    {
        return cx.defer(Task::Service(service.key.clone()), time);
    }
    // Save the condition from before the patch, so that `finish` can tell whether to publish an Event.
    progress.remember_condition(service);
    let patch = desired.into_patch(service, progress.must_write, finalizer, cx.now.wall);
    Some(Call::PatchService(Arc::new(patch)))
}

/// Publishes an Event if the condition changed.
fn report_condition(queue: &mut WorkQueue, reported: Option<&Condition>, service: &Service) {
    let Some(after) = &service.status.condition else {
        return;
    };
    if reported.is_some_and(|reported| reported.says_same(after)) {
        return;
    }
    queue.publish(KubernetesEvent {
        regarding: Regarding::Service {
            key: service.key.clone(),
            uid: service.uid.clone(),
        },
        is_warning: !after.status,
        reason: after.reason.clone(),
        message: after.message.clone(),
    });
}
