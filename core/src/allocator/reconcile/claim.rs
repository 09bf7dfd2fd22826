//! Reconciles AddressClaims.
//!
//! The write order prevents double allocation: an address enters a Service's status only after the
//! claim lists the Service, and the claim drops the Service only after the address left its status.
//!
//! A write that timed out, or one from a previous leader, may still arrive at the API server. It could release a claim
//! whose address a Service has just been given. The controller therefore first fences the claim by writing to it, so
//! that the delayed write fails.
//!
//! For example, the creation of a claim times out. The next reconcile reads the claim, and finds that it exists.
//! The one after that updates its timestamp to fence it. Only then may the address enter the Service's status.
//!
//! `state.holders` has the holders that the allocator has decided on, and this module makes `claim.spec.holders` match.
//! The `gate` tells when a former holder may be dropped.
//!
//! A replica can lose the leadership unawares while its watches have stalled. It then does not know the newest
//! Services, and would take their claims for unused. The sign of this is a direct read that returns a version of a
//! claim which the watch has not delivered (`is_ahead_of_watch`). That claim is not released until the watch catches
//! up.
//!
//! [Glossary](crate::glossary): fence, holder.

pub(crate) mod events;
mod held;
pub(crate) mod progress;
pub(super) mod release;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::Context;
use super::reverts::RevertTracker;
use super::reverts::fields::Fields;
use crate::allocator::call::{Call, Outcome};
use crate::allocator::event::Regarding;
use crate::allocator::ipam::table::AddressTable;
use crate::allocator::ipam::table::address::AddressState;
use crate::allocator::queue::{Task, WorkQueue};
use crate::allocator::registry::Registry;
use crate::k8s::object::Uid;
use crate::reason::Reason;
use crate::reason::Refused;
use crate::resources::claim::{Claim, Holder};
use crate::time::Time;
use progress::{ClaimProgress, Effect};
use release::ReleaseGate;

/// The write state of all claims.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClaimReconciler {
    /// Created on demand, and removed when the address leaves the table.
    progress: Registry<IpAddr, ClaimProgress>,
    /// The API server's message for a rejected call, until a call succeeds.
    rejections: BTreeMap<IpAddr, String>,
    /// Deleted claims, whose late watch events are ignored. An entry is removed when the watch reports
    /// the deletion, or a new claim for the same address.
    tombstones: BTreeMap<IpAddr, Uid>,
}

impl ClaimReconciler {
    /// Returns the next call for an address, if its claim differs from the desired state.
    pub(crate) fn reconcile(
        &mut self,
        cx: &mut Context<'_>,
        address: IpAddr,
        gate: &mut impl ReleaseGate,
    ) -> Option<Call> {
        let state = cx.ipam.table().get(address)?;
        let progress = self.progress.get_or_default(&address);
        // Warn if the claim reserves an address that is in no pool, or in the wrong one.
        events::report_misplaced(cx, address, &mut progress.is_misplaced);
        if progress.is_in_flight {
            return None;
        }
        if let Some(time) = progress.backoff.blocked_until(cx.now.time) {
            return cx.defer(Task::Claim(address), time);
        }
        let call = if progress.must_read {
            Call::ReadClaim(address)
        } else {
            let write = match &state.claim {
                None => {
                    // Without holders there is no spec, and no claim to create.
                    let spec = held::spec(cx, address, state, &[])?;
                    Call::CreateClaim(Arc::new(spec))
                }
                Some(claim) => next_write(cx, claim, state, progress, gate)?,
            };
            if let Some(time) = check_reverts(cx, address, &mut progress.reverts) {
                return cx.defer(Task::Claim(address), time);
            }
            write
        };
        progress.is_in_flight = true;
        Some(call)
    }

    /// Handles a successful call, after the response has been stored.
    pub(crate) fn succeed(&mut self, address: IpAddr, effect: Effect, now: Time) {
        self.rejections.remove(&address);
        self.progress.get_or_default(&address).succeed(effect, now);
    }

    /// Handles a failed call.
    pub(crate) fn fail(&mut self, cx: &mut Context<'_>, address: IpAddr, call: &Call, outcome: Outcome) {
        let now = cx.now.time;
        let progress = self.progress.get_or_default(&address);
        progress.is_in_flight = false;
        match outcome {
            Outcome::NotFound => {
                progress.must_read = false;
                progress.backoff.on_conflict(now);
            }
            Outcome::AlreadyExists => {
                progress.must_read = true;
                progress.backoff.on_already_exists(now);
            }
            Outcome::Conflict => {
                progress.must_read = true;
                progress.backoff.on_conflict(now);
            }
            Outcome::Unknown => {
                progress.must_read = true;
                // An update or deletion that may still be applied has to be fenced again.
                if !matches!(call, Call::ReadClaim(_) | Call::CreateClaim(_)) {
                    progress.is_fenced = false;
                }
                if !matches!(call, Call::ReadClaim(_)) {
                    // The next change may be this write, and must not be blamed on another client.
                    progress.reverts.on_unknown_outcome();
                }
                progress.backoff.on_error(now);
            }
            // The Service reports this in its condition. The claim, if it exists, gets an Event.
            Outcome::Rejected(message) => {
                let is_first_rejection = progress.backoff.on_rejected(now);
                if is_first_rejection && cx.ipam.claim(address).is_some() {
                    let reason = Refused::ClaimRejected.as_str();
                    cx.queue
                        .warn(Regarding::Claim { address }, reason, message.clone());
                }
                self.rejections.insert(address, message);
            }
            // A throttled call had no effect, and is repeated after the global pause.
            Outcome::Throttled(_) | Outcome::Done(_) => {}
        }
    }

    /// Handles the creation, deletion or spec change of a claim. The table already has the new version.
    pub(crate) fn observe(&mut self, address: IpAddr, before: Option<&Claim>, table: &AddressTable) {
        if let Some(progress) = self.progress.get_mut(&address)
            && let Some(state) = table.get(address)
        {
            progress.observe(before, state);
        }
    }

    /// Avoids repeating a warning after a change of leader. A claim that reserves an address outside its pool gets
    /// one Event. If it does so already at startup, the previous leader is assumed to have published that Event.
    pub(crate) fn adopt_at_startup(&mut self, address: IpAddr, table: &AddressTable) {
        if events::misplaced(table, address).is_some() {
            self.progress.get_or_default(&address).is_misplaced = true;
        }
    }

    /// Lets a rejected write be retried at once, because its content changed.
    pub(crate) fn desired_changed(&mut self, address: IpAddr) {
        if let Some(progress) = self.progress.get_mut(&address) {
            progress.backoff.on_new_content();
        }
    }

    /// Drops the write state of an address that became free.
    pub(crate) fn remove(&mut self, address: IpAddr) {
        self.progress.remove(&address);
        self.rejections.remove(&address);
    }

    /// Blocks the release of a claim until the watch delivers the version that a read returned.
    pub(crate) fn await_watch(&mut self, address: IpAddr) {
        self.progress.get_or_default(&address).is_ahead_of_watch = true;
    }

    /// Ends the wait that [`Self::await_watch`] began.
    pub(crate) fn watch_caught_up(&mut self, address: IpAddr, queue: &mut WorkQueue) {
        if let Some(progress) = self.progress.get_mut(&address)
            && progress.is_ahead_of_watch
        {
            progress.is_ahead_of_watch = false;
            queue.push(Task::Claim(address));
        }
    }

    pub(crate) fn add_tombstone(&mut self, address: IpAddr, uid: Uid) {
        self.tombstones.insert(address, uid);
    }

    /// Whether this claim was deleted. A different UID removes the tombstone.
    pub(crate) fn check_tombstone(&mut self, address: IpAddr, uid: &Uid) -> bool {
        let is_deleted = self.tombstones.get(&address) == Some(uid);
        if !is_deleted {
            self.tombstones.remove(&address);
        }
        is_deleted
    }

    pub(crate) fn remove_tombstone(&mut self, address: IpAddr) {
        self.tombstones.remove(&address);
    }

    /// Whether the claim on the API server may differ from the last known version because of our own call.
    pub(crate) fn is_uncertain(&self, address: IpAddr) -> bool {
        self.progress
            .get(&address)
            .is_some_and(|progress| progress.is_in_flight || progress.must_read)
    }

    pub(super) fn is_fenced(&self, address: IpAddr) -> bool {
        self.progress
            .get(&address)
            .is_some_and(|progress| progress.is_fenced)
    }

    /// Whether the owner of a released address has stopped announcing it, or the wait for that has timed out.
    pub(super) fn is_withdrawn(&self, address: IpAddr) -> bool {
        self.progress
            .get(&address)
            .is_some_and(|progress| progress.is_withdrawn)
    }

    pub(super) fn rejection(&self, address: IpAddr) -> Option<&str> {
        self.rejections.get(&address).map(String::as_str)
    }
}

/// The next update or deletion of an existing claim.
fn next_write(
    cx: &mut Context<'_>,
    claim: &Claim,
    state: &AddressState,
    progress: &mut ClaimProgress,
    gate: &mut impl ReleaseGate,
) -> Option<Call> {
    let address = claim.spec.address;
    let staying = staying_holders(cx, claim, state, progress, gate);
    if !state.holders.is_empty() {
        let mut spec = held::spec(cx, address, state, &staying)?;
        let is_published = || {
            state
                .holders
                .keys()
                .all(|key| cx.ipam.has_in_status(key, address))
        };
        let must_fence = !progress.is_fenced && !is_published();
        if must_fence {
            // The address is about to enter a Service's status, while an earlier release of the claim may still be
            // in flight. Changing the timestamp makes that release fail its version check.
            spec.state_since = Some(cx.now.wall);
        }
        (must_fence || spec != claim.spec).then(|| Call::update_claim(claim, spec))
    } else if progress.is_ahead_of_watch {
        // A direct read found a version that the watch has not delivered. The Service watch may lag too, so
        // the claim may belong to a Service that this replica does not know. Release nothing yet.
        None
    } else if claim.is_vacant() {
        // The claim lists no holders: continue from Releasing to Quarantined to deletion.
        release::advance(cx, claim, progress, gate)
    } else {
        release::remove_holders(cx, claim, &staying, gate)
    }
}

/// The former holders that the claim must keep listing, until they have released the address and been cleaned up.
fn staying_holders(
    cx: &mut Context<'_>,
    claim: &Claim,
    state: &AddressState,
    progress: &ClaimProgress,
    gate: &mut impl ReleaseGate,
) -> Vec<Holder> {
    let address = claim.spec.address;
    let mut staying = Vec::new();
    for holder in &claim.spec.holders {
        let key = &holder.service;
        if state.holders.contains_key(key) {
            continue;
        }
        // A former holder leaves once the address is out of its status (`may_begin_release`) and it needs no more
        // cleanup (`may_end_release`). While the watch lags, this replica's view of the Services may be outdated, so
        // all stay.
        let may_leave = !progress.is_ahead_of_watch
            && gate.may_begin_release(cx, key, address)
            && gate.may_end_release(cx, key, address);
        if !may_leave {
            staying.push(holder.clone());
        }
    }
    staying
}

/// Checks whether another client has undone our last write. If that keeps happening, warns and returns until when
/// to delay the next write, which avoids a write loop.
///
/// The delay cannot cause a double allocation. The address stays in use in the allocator's table, and it enters a
/// Service's status only once the claim lists that Service.
fn check_reverts(cx: &mut Context<'_>, address: IpAddr, reverts: &mut RevertTracker) -> Option<Time> {
    let now = cx.now.time;
    reverts.expire(now);
    let reverted = reverts.detect(Fields::CLAIM, None, now);
    if !reverted.is_empty()
        && reverts.just_became_contested()
        && let Some(message) = reverts.warning()
    {
        cx.queue.warn(
            Regarding::Claim { address },
            Reason::ClaimContested.as_str(),
            message,
        );
    }
    reverts.blocked_until(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tombstone_lasts_until_the_watch_reports_a_deletion_or_successor() {
        let mut claims = ClaimReconciler::default();
        let (address, old, new) = ([10, 0, 0, 0].into(), Uid::from("old"), Uid::from("new"));
        claims.add_tombstone(address, old.clone());
        assert!(claims.check_tombstone(address, &old));
        assert!(!claims.check_tombstone(address, &new));
        assert!(!claims.check_tombstone(address, &old), "removed by the successor");
        claims.add_tombstone(address, old.clone());
        claims.remove_tombstone(address);
        assert!(!claims.check_tombstone(address, &old));
    }
}
