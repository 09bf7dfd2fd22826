//! Tracks the controller's API calls for one claim, to tell whether the cached claim can be relied on.
//!
//! A write that timed out, or one from a previous leader, may still reach the API server and change the claim. Every
//! update names the resource version that it applies to, so a newer write makes the delayed one fail. The claim is
//! then *fenced*, and only then may its address enter a Service's status.
//!
//! For example, an update times out. It may still be applied later, so the reconciler sets `must_read` and clears
//! `is_fenced`. A successful read clears `must_read`. The next stored write sets `is_fenced` again, because it
//! changes the resource version that the lost update depends on.

use crate::allocator::call::{Call, Stored};
use crate::allocator::ipam::table::address::AddressState;
use crate::allocator::queue::backoff::Backoff;
use crate::allocator::reconcile::reverts::RevertTracker;
use crate::allocator::reconcile::reverts::fields::Fields;
use crate::resources::claim::Claim;
use crate::time::Time;

/// What the controller remembers about its own calls for a claim.
#[derive(Clone, Debug, Default)]
pub(super) struct ClaimProgress {
    pub(super) is_in_flight: bool,
    /// One of our writes was the last to be applied, so no delayed write can succeed.
    pub(super) is_fenced: bool,
    /// The cached version came from a direct read, and the watch has not delivered it yet. This replica's watches may
    /// have stalled, and another replica may be the leader by now. Nothing is released until the watch catches up.
    pub(super) is_ahead_of_watch: bool,
    /// A call failed in a way that requires reading the claim before the next write.
    pub(super) must_read: bool,
    /// An Event has reported that the claim reserves an address outside its pool.
    pub(super) is_misplaced: bool,
    /// While the claim is Releasing, the deadline for the owner node to stop announcing the address.
    pub(super) withdraw_by: Option<Time>,
    /// The owner has withdrawn, or the deadline has passed.
    pub(super) is_withdrawn: bool,
    pub(super) backoff: Backoff,
    /// Detects another client that keeps undoing our writes.
    pub(super) reverts: RevertTracker,
}

/// What a successful call achieved.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effect {
    is_read: bool,
    /// The API server stored a new version. It stores none for an update that changes nothing, such as one that
    /// only refreshes the timestamp within the same second.
    is_written: bool,
    /// The call had its intended result. A webhook may drop fields, and a finalizer may block a deletion.
    is_effective: bool,
    /// The fields that another client changed after our write, if the watch delivered that change before the response.
    overwritten: Fields,
}

impl ClaimProgress {
    /// Handles the creation, deletion or spec change of the claim. `state` already has the new version.
    pub(super) fn observe(&mut self, before: Option<&Claim>, state: &AddressState) {
        let after = state.claim.as_deref();
        if before.map(|claim| &claim.uid) != after.map(|claim| &claim.uid) {
            self.is_fenced = false;
            // This is a different object, so earlier rejections should not delay the next write.
            self.backoff.on_new_content();
        }
        if after.is_none() {
            self.is_ahead_of_watch = false;
        }
        self.reverts.on_change(match before.zip(after) {
            Some((before, after)) => Fields::between_claims(&before.spec, &after.spec),
            // The claim as a whole was created or deleted.
            None => Fields::CLAIM,
        });
        if !state.is_releasing() {
            self.withdraw_by = None;
            self.is_withdrawn = false;
        }
    }

    /// Handles a successful call.
    pub(super) fn succeed(&mut self, effect: Effect, now: Time) {
        self.is_in_flight = false;
        self.must_read = false;
        if effect.is_written {
            self.is_fenced = true;
            self.reverts.on_write(effect.overwritten, now);
        }
        // A read that finds nothing new leaves the backoff of earlier writes unchanged.
        let is_read_without_news = effect.is_read && !effect.is_effective;
        if !is_read_without_news {
            self.backoff.on_accepted(effect.is_effective, now);
        }
    }
}

impl Effect {
    /// Compares a response with its call and with the claim that was known before it.
    pub(crate) fn of(call: &Call, stored: &Stored, known: Option<&Claim>) -> Self {
        let is_read = matches!(call, Call::ReadClaim(_));
        let Stored::Claim(claim) = stored else {
            // The claim does not exist. That is the goal of a deletion, and news to a read if a claim was known.
            let is_effective = match call {
                Call::DeleteClaim { .. } => true,
                Call::ReadClaim(_) => known.is_some(),
                _ => false,
            };
            return Self {
                is_read,
                is_written: matches!(call, Call::CreateClaim(_)),
                is_effective,
                overwritten: Fields::empty(),
            };
        };
        let version = &claim.resource_version;
        let written = match call {
            Call::CreateClaim(spec) => Some(spec),
            Call::UpdateClaim {
                resource_version,
                spec,
            } if resource_version != version => Some(spec),
            _ => None,
        };
        let known = known.filter(|known| known.uid == claim.uid);
        // The watch may already have delivered a later version than the one in this response.
        let newer = known.filter(|known| version.is_older_than(&known.resource_version));
        Self {
            is_read,
            is_written: written.is_some(),
            is_effective: match written {
                Some(spec) => Fields::between_claims(spec, &claim.spec).is_empty(),
                // A read is effective if it finds a version that was not known.
                None => is_read && known.is_none_or(|known| known.resource_version != *version),
            },
            overwritten: newer.map_or(Fields::empty(), |newer| {
                Fields::between_claims(&claim.spec, &newer.spec)
            }),
        }
    }
}
