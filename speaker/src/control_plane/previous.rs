//! Decides how long the owner keeps the connections of the previous owner alive, and when it returns the VIP.
//!
//! A VIP moves as soon as its owner is silent, so that new requests succeed. That node may only have paused or
//! restarted its program, so the new owner passes its connections' segments on instead of resetting them. It also
//! returns the VIP, because a hypervisor's filter may drop the segments that it passes on.

use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::reason::MoveReason;
use ferrolb_core::time::Time;

/// How long the previous owner may be silent or unhealthy.
const GRACE: Duration = Duration::from_secs(5);

/// How long its pod may take to be replaced after a clean stop.
const RESTART: Duration = Duration::from_secs(30);

/// How long it may take to become healthy once it is back. Its etcd member must first rejoin.
const RECOVERY: Duration = Duration::from_secs(10);

/// The state of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Absent,
    /// It is starting or stopping, or its API server is unhealthy.
    Unready,
    Healthy,
}

/// The node that this one took a VIP from.
#[derive(Clone, Debug)]
pub(super) struct Previous {
    node: NodeName,
    presence: Presence,
    until: Time,
    /// It lost the VIP only because it was away.
    is_owed: bool,
    has_returned: bool,
}

impl Previous {
    /// `None` if the node gave the VIP up because it cannot serve, so that its clients should reconnect at once.
    pub(super) fn new(now: Time, node: NodeName, reason: MoveReason) -> Option<Self> {
        let (grace, is_owed) = match reason {
            MoveReason::NodeDown | MoveReason::Unowned => (GRACE, true),
            MoveReason::Leave => (RESTART, true),
            MoveReason::Requested => (GRACE, false),
            _ => return None,
        };
        Some(Self {
            node,
            presence: Presence::Unready,
            until: now + grace,
            is_owed,
            has_returned: false,
        })
    }

    pub(super) const fn node(&self) -> &NodeName {
        &self.node
    }

    /// Returns false once its connections should be reset. Call it when the presence changes, and at
    /// [`Self::poll_timeout`].
    pub(super) fn update(&mut self, now: Time, presence: Presence) -> bool {
        match (std::mem::replace(&mut self.presence, presence), presence) {
            (Presence::Healthy, _) | (_, Presence::Healthy) => self.until = self.until.max(now + GRACE),
            // Only once, so that a program that keeps crashing does not prolong the wait.
            (Presence::Absent, Presence::Unready) if !self.has_returned => {
                (self.until, self.has_returned) = (self.until.max(now + RECOVERY), true);
            }
            _ => {}
        }
        now < self.until
    }

    /// Cancels the return of the VIP, because its clients belong to this node.
    pub(super) const fn keep_vip(&mut self) {
        self.is_owed = false;
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.presence != Presence::Healthy
    }

    /// The node that should get the VIP back now.
    pub(super) fn claimant(&self) -> Option<&NodeName> {
        (self.is_owed && !self.is_in_doubt()).then_some(&self.node)
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.is_in_doubt().then_some(self.until)
    }
}

#[cfg(test)]
mod tests {
    use super::Presence::{Absent, Healthy, Unready};
    use super::*;

    #[test]
    fn waits_for_a_node_that_may_come_back() {
        use MoveReason::{Ineligible, Leave, NodeDown, Requested};
        // The presence from each second on; the second of the reset; whether the VIP is returned.
        for (reason, changes, expected) in [
            (NodeDown, &[(0, Absent)][..], (Some(5), false)),
            (
                NodeDown,
                &[(0, Absent), (4, Unready), (13, Healthy)],
                (None, true),
            ),
            (
                NodeDown,
                &[(0, Absent), (4, Unready), (6, Absent), (9, Unready)],
                (Some(14), false),
            ),
            (Leave, &[(0, Unready), (1, Absent)], (Some(30), false)),
            (Leave, &[(0, Absent), (29, Healthy)], (None, true)),
            (Requested, &[(0, Healthy)], (None, false)),
            (Requested, &[(0, Healthy), (40, Absent)], (Some(45), false)),
            (Ineligible, &[(0, Healthy)], (Some(0), false)),
        ] {
            let mut previous = Previous::new(Time::ZERO, "n1".into(), reason);
            let reset_at = (0..60).find(|second| {
                let (_, presence) = changes.iter().rfind(|(at, _)| at <= second).unwrap();
                previous.take_if(|it| !it.update(Time::from_millis(second * 1_000), *presence));
                previous.is_none()
            });
            let is_returned = previous.is_some_and(|it| it.claimant().is_some());
            assert_eq!((reset_at, is_returned), expected, "{reason:?} {changes:?}");
        }
    }
}
