//! Decides when to clear the owner from the status of a claim whose VIP has no live owner.
//!
//! For example, n1 fails and no other node can take its VIP. After 1 s, the status that names n1 is *stale*, and a
//! speaker clears it. If n1's name then comes back, n1 is alive and reaches the API server, and only its gossip is
//! blocked. The status is then left alone for ten minutes, so that the two speakers do not keep overwriting each other.

use std::net::IpAddr;

use crate::ownership::timers::Timers;
use crate::placement::cluster_state::ClaimInfo;
use crate::time::Time;

/// A period in which this speaker knows no live owner of a VIP.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Vacancy {
    /// The time of the first [`Self::advance`].
    since: Option<Time>,
    /// The vacancy has lasted for 1 s, which is longer than a takeover needs.
    is_overdue: bool,
    status: StatusOwner,
}

/// What has happened to the owner in the claim's status during the vacancy.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum StatusOwner {
    /// The status has not named an owner.
    #[default]
    NotSeen,
    /// The status has named an owner.
    Seen,
    /// The status has named an owner, and was empty when the vacancy was overdue.
    Cleared,
    /// An owner that this node cannot hear has written the status again. It counts as alive until the given time.
    Restored { until: Time },
}

impl Vacancy {
    /// Whether an owner in the claim's status should be cleared.
    pub(super) const fn is_status_stale(&self) -> bool {
        self.is_overdue && self.restored_until().is_none()
    }

    /// Follows the time and the claim's status, and schedules the VIP's next reconciliation. Returns whether
    /// [`Self::is_status_stale`] may have changed.
    pub(super) fn advance(
        &mut self,
        now: Time,
        vip: IpAddr,
        claim: Option<&ClaimInfo>,
        timers: &mut Timers,
    ) -> bool {
        let before = (self.is_overdue, self.restored_until());
        let since = *self.since.get_or_insert(now);
        let overdue_at = since + timers.timing().abandon;
        self.is_overdue = timers.has_passed_else_requeue(now, overdue_at, vip);

        if claim.is_some_and(|claim| claim.status_owner.is_none()) {
            self.note_empty_status();
        } else if self.restored_until().is_some_and(|until| until <= now) {
            // The owner that restored the status may have died since. Start over, which clears the status once more.
            self.status = StatusOwner::NotSeen;
        }
        if claim.is_some_and(|claim| claim.status_owner.is_some()) {
            self.note_named_owner(now, vip, timers);
        }
        before != (self.is_overdue, self.restored_until())
    }

    const fn note_empty_status(&mut self) {
        self.status = match self.status {
            StatusOwner::NotSeen => StatusOwner::NotSeen,
            _ if self.is_overdue => StatusOwner::Cleared,
            _ => StatusOwner::Seen,
        };
    }

    fn note_named_owner(&mut self, now: Time, vip: IpAddr, timers: &mut Timers) {
        match self.status {
            StatusOwner::NotSeen | StatusOwner::Seen => self.status = StatusOwner::Seen,
            StatusOwner::Cleared => {
                // The name is back after it was cleared, so its owner is alive. Leave it for ten minutes.
                let until = now + timers.timing().defended;
                self.status = StatusOwner::Restored { until };
                timers.requeue_at(until, vip);
            }
            StatusOwner::Restored { until } => timers.requeue_at(until, vip),
        }
    }

    const fn restored_until(&self) -> Option<Time> {
        match self.status {
            StatusOwner::Restored { until } => Some(until),
            _ => None,
        }
    }
}
