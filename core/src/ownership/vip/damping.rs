//! Delays optional moves and epoch increases, so that a flapping node or a partition causes little churn.
//!
//! A VIP moves to a preferred node after a *hold-down*: once that node has been a candidate for 10 s without
//! interruption. Each move in the last three minutes doubles the delay, and after four the VIP stays until one ages
//! out. For example, the preferred n1 fails and returns a minute later. The failover was one move, so the owner offers
//! a steered VIP back after 20 s.
//!
//! Two kinds of move can skip the hold-down:
//!
//! - A move that the user has just requested. If the requested node later fails, the VIP's return is no such move.
//! - A move to a new pod's node, or a return before any pod serves. Neither breaks a connection.
//!
//! [Glossary](crate::glossary): epoch, steered.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::k8s::node::NodeName;
use crate::ownership::sparse::Sparse;
use crate::ownership::timers::Timers;
use crate::ownership::timing::Timing;
use crate::time::Time;

/// The number of recent moves that blocks further optional ones.
const MAX_MOVES: usize = 4;
/// Caps the backoff after a declined offer at about three hours.
const MAX_DECLINE_DOUBLINGS: u32 = 10;
/// Caps the backoff between epoch increases at about a minute.
const MAX_RAISE_DOUBLINGS: u32 = 6;

/// The recent moves of a VIP, as seen by this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Moves {
    /// The latest owner, live or not.
    owner: Option<NodeName>,
    /// When the last [`MAX_MOVES`] moves happened, oldest first.
    times: Sparse<Vec<Time>>,
}

impl Moves {
    /// Records the current owner, and counts a move if it differs from the last one.
    pub(super) fn note_owner(&mut self, now: Time, node: &NodeName) {
        let previous = self.owner.replace(node.clone());
        if previous.is_some_and(|previous| previous != *node) {
            self.times.update(|times| {
                if times.len() >= MAX_MOVES {
                    times.remove(0);
                }
                times.push(now);
            });
        }
    }

    /// Whether this speaker has ever seen a live owner.
    pub(super) const fn has_seen_owner(&self) -> bool {
        self.owner.is_some()
    }

    /// When a hold-down that started at `since` ends. Each move in the three minutes before its start doubles it.
    pub(crate) fn allowed_at(&self, since: Time, timing: &Timing) -> Time {
        let times = self.times.get().into_iter().flatten();
        let recent = times.filter(|at| **at + timing.move_memory() > since).count();
        (since + timing.hold_down * (1 << recent)).max(self.blocked_until(timing))
    }

    /// Whether the VIP has moved in the last three minutes.
    pub(crate) fn has_recent(&self, now: Time, timing: &Timing) -> bool {
        let mut times = self.times.get().into_iter().flatten();
        times.any(|at| now < *at + timing.move_memory())
    }

    /// When the oldest of [`MAX_MOVES`] moves stops being recent; `Time::ZERO` if there were fewer moves.
    pub(crate) fn blocked_until(&self, timing: &Timing) -> Time {
        let times = self.times.get().filter(|times| times.len() >= MAX_MOVES);
        times
            .and_then(|times| times.first())
            .map_or(Time::ZERO, |oldest| *oldest + timing.move_memory())
    }
}

/// The delay before an owned VIP moves to a preferred or requested node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct HoldDown {
    /// The node that the user requested.
    request: Option<NodeName>,
    /// The request was made after this node took the VIP.
    is_request_new: bool,
    /// The nodes that the user has preferred to this one ever since it took the VIP. A move to them is a *return*.
    earlier_choices: BTreeSet<NodeName>,
    /// Since when a move to a better candidate has been possible without interruption.
    since: Option<Time>,
    /// The number of offers that were refused or have expired.
    declines: u32,
    retry_at: Time,
}

impl HoldDown {
    /// The state for a VIP that this node has just taken. The existing request and `choices` do not count as new.
    pub(crate) fn new(request: Option<&NodeName>, choices: BTreeSet<NodeName>) -> Self {
        Self {
            request: request.cloned(),
            earlier_choices: choices,
            ..Self::default()
        }
    }

    pub(crate) const fn request(&self) -> Option<&NodeName> {
        self.request.as_ref()
    }

    pub(crate) const fn is_request_new(&self) -> bool {
        self.is_request_new
    }

    /// Whether the user has preferred a node to this one ever since this one took the VIP.
    pub(crate) fn is_earlier_choice(&self, node: &NodeName) -> bool {
        self.earlier_choices.contains(node)
    }

    /// Forgets the nodes that the user no longer prefers, so that choosing them again counts as new.
    pub(crate) fn retain_choices(&mut self, is_chosen: impl Fn(&NodeName) -> bool) {
        self.earlier_choices.retain(is_chosen);
    }

    pub(crate) const fn since(&self) -> Option<Time> {
        self.since
    }

    /// When the backoff after a declined offer ends: 10 s after the first, doubling with each further one.
    pub(crate) const fn retry_at(&self) -> Time {
        self.retry_at
    }

    /// Starts over if the requested node has changed.
    pub(crate) fn set_request(&mut self, request: Option<&NodeName>) {
        if self.request.as_ref() != request {
            *self = Self::new(request, BTreeSet::new());
            self.is_request_new = request.is_some();
        }
    }

    /// Starts the hold-down, unless it is running already.
    pub(crate) fn start_if_stopped(&mut self, now: Time) {
        self.since.get_or_insert(now);
    }

    pub(crate) const fn stop(&mut self) {
        self.since = None;
    }

    /// Backs off after the target node refused the VIP or did not reply. That node sees the cluster differently, and may
    /// do so for a long time.
    pub(crate) fn note_declined(&mut self, now: Time, timing: &Timing) {
        self.retry_at = now + timing.hold_down * (1 << self.declines.min(MAX_DECLINE_DOUBLINGS));
        self.declines += 1;
    }
}

/// The backoff for raising an owner's epoch. An owner that learns of a higher epoch is *outbid*, and raises its own
/// above it. Two owners that cannot reach each other may still see each other's epochs, in the claim's status or
/// through a third peer. Without a backoff, they would raise continuously.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RaiseBackoff {
    raises: u32,
    not_before: Time,
    outbid_since: Option<Time>,
}

impl RaiseBackoff {
    /// Records whether the claim's status outbids this owner, and returns since when it has.
    pub(crate) fn track_outbid(&mut self, now: Time, is_outbid: bool) -> Option<Time> {
        self.outbid_since = is_outbid.then(|| self.outbid_since.unwrap_or(now));
        self.outbid_since
    }

    /// Returns whether the epoch may be raised now, and if so doubles the backoff. Otherwise requeues the VIP for the
    /// end of the backoff.
    pub(crate) fn try_raise(&mut self, now: Time, vip: IpAddr, timers: &mut Timers) -> bool {
        let is_allowed = timers.has_passed_else_requeue(now, self.not_before, vip);
        if is_allowed {
            let delay = timers.timing().raise * (1 << self.raises.min(MAX_RAISE_DOUBLINGS));
            self.not_before = now + delay;
            self.raises += 1;
        }
        is_allowed
    }

    /// Starts over after a membership change. Returns whether there was anything to reset.
    pub(crate) fn reset(&mut self) -> bool {
        let was_active = self.raises > 0 || self.outbid_since.is_some();
        self.raises = 0;
        self.outbid_since = None;
        was_active
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_millis(seconds * 1000)
    }

    #[test]
    fn each_move_doubles_the_delay_and_four_block_further_moves() {
        let (mut vip, timing) = (Moves::default(), Timing::default());
        vip.note_owner(at(0), &"n1".into());
        assert_eq!(
            vip.allowed_at(at(5), &timing),
            at(15),
            "the first owner is not a move"
        );
        let mut dues = Vec::new();
        for moves in 1..=5 {
            let node = if moves % 2 == 0 { "n1" } else { "n2" };
            vip.note_owner(at(100 + moves), &node.into());
            vip.note_owner(at(100 + moves), &node.into());
            dues.push(vip.allowed_at(at(110), &timing));
        }
        assert_eq!(dues, [130, 150, 190, 281, 282].map(at));
        assert_eq!(vip.allowed_at(at(300), &timing), at(310), "all moves aged out");
    }
}
