//! Decides how long the owner keeps the connections of the previous owner alive, and when it returns the VIP.
//!
//! A VIP moves as soon as its owner is silent, so that new requests succeed. That node may only have paused or
//! restarted its program, so the new owner passes its connections' segments on instead of resetting them. It also
//! returns the VIP, because a hypervisor's filter may drop the segments that it passes on.

use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::reason::MoveReason;
use ferrolb_core::responder::plan::Announcement;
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

/// The previous owner of one VIP.
///
/// A standby remembers it too, because the VIP can move again before that node is back: while it is away, etcd may have no
/// leader, and the nodes recover in any order.
#[derive(Debug, Default)]
pub(super) struct Previous {
    node: Option<Node>,
    is_owner: bool,
    /// The last epoch at which this node owned the VIP.
    epoch: u64,
    /// When a standby forgets the node.
    standby_until: Time,
    /// Until this time, a peer that this owner has lost may have taken the VIP and accepted connections.
    contested_until: Time,
}

#[derive(Debug)]
struct Node {
    name: NodeName,
    presence: Presence,
    until: Time,
    /// It lost the VIP only because it was away.
    is_owed: bool,
    has_returned: bool,
}

impl Previous {
    /// Records this node's announcement, if it answers for the VIP. One can be interrupted, as when a partition heals.
    pub(super) fn set_announcement(
        &mut self,
        now: Time,
        own: &NodeName,
        announcement: Option<&Announcement>,
    ) {
        let was_owner = std::mem::replace(&mut self.is_owner, announcement.is_some());
        if was_owner {
            self.standby_until = now + GRACE + RECOVERY;
        }
        if !self.is_owner {
            self.contested_until = Time::ZERO;
        }
        self.node.take_if(|_| self.standby_until <= now);
        if let Some(announcement) = announcement
            && std::mem::replace(&mut self.epoch, announcement.epoch) != announcement.epoch
            && !was_owner
        {
            let from = announcement.from.as_ref().filter(|from| *from != own);
            // An owner that has just gone away has the newer connections.
            let is_away = matches!(announcement.reason, MoveReason::NodeDown | MoveReason::Leave);
            let earlier = self.node.take().filter(|it| it.is_owed && !is_away);
            let earlier = earlier.filter(|it| Some(&it.name) != from);
            self.node = earlier.or_else(|| Node::new(now, from?.clone(), announcement.reason));
        }
    }

    /// Records that a peer has disappeared, and whether it owned a VIP.
    pub(super) fn note_lost_peer(&mut self, now: Time, name: &NodeName, was_owner: bool) {
        if self.is_owner && self.node.is_none() {
            self.contested_until = now + GRACE;
        }
        if was_owner
            && !self.is_owner
            && self
                .node
                .as_ref()
                .is_none_or(|it| !it.is_owed || it.name == *name)
        {
            self.node = Node::new(now, name.clone(), MoveReason::NodeDown);
            self.standby_until = now + GRACE + RECOVERY;
        }
    }

    /// Returns the node once this owner should reset its connections. Call it when a presence changes, and at
    /// [`Self::poll_timeout`].
    pub(super) fn update(&mut self, now: Time, presence: impl Fn(&NodeName) -> Presence) -> Option<NodeName> {
        let gone = self.node.take_if(|it| !it.update(now, presence(&it.name)))?;
        self.is_owner.then_some(gone.name)
    }

    /// Cancels the return of the VIP, because its clients belong to this node.
    pub(super) const fn keep_vip(&mut self) {
        if let Some(node) = &mut self.node {
            node.is_owed = false;
        }
    }

    pub(super) const fn is_owner(&self) -> bool {
        self.is_owner
    }

    /// The node to which this owner passes unknown connections, and whether it may not come back.
    pub(super) fn relay(&self) -> Option<(&NodeName, bool)> {
        let node = self.node.as_ref().filter(|_| self.is_owner)?;
        Some((&node.name, node.presence != Presence::Healthy))
    }

    /// Whether this owner may be the one that was silent. Clients can reach it again before gossip does, so it must
    /// not reset the connections of its successor.
    pub(super) fn is_contested(&self, now: Time) -> bool {
        now < self.contested_until
    }

    pub(super) fn is_owed(&self) -> bool {
        self.node.as_ref().is_some_and(|it| it.is_owed)
    }

    /// The node to which this owner should return the VIP now.
    pub(super) fn claimant(&self) -> Option<&NodeName> {
        let (name, is_in_doubt) = self.relay()?;
        (self.is_owed() && !is_in_doubt).then_some(name)
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let node = self.node.as_ref()?;
        (node.presence != Presence::Healthy).then_some(node.until)
    }
}

impl Node {
    /// `None` if the node gave the VIP up because it cannot serve, so that its clients should reconnect at once.
    fn new(now: Time, name: NodeName, reason: MoveReason) -> Option<Self> {
        let (grace, is_owed) = match reason {
            MoveReason::NodeDown | MoveReason::Unowned => (GRACE, true),
            MoveReason::Leave => (RESTART, true),
            MoveReason::Requested => (GRACE, false),
            _ => return None,
        };
        Some(Self {
            name,
            presence: Presence::Unready,
            until: now + grace,
            is_owed,
            has_returned: false,
        })
    }

    /// Returns whether it is still awaited.
    fn update(&mut self, now: Time, presence: Presence) -> bool {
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
}

#[cfg(test)]
mod tests {
    use ferrolb_core::net::interface::IfIndex;
    use ferrolb_core::responder::plan::AnnounceTrigger;

    use super::Presence::{Absent, Healthy, Unready};
    use super::*;

    fn at(second: u64) -> Time {
        Time::from_millis(second * 1_000)
    }

    /// This node is n3. The announcement has this epoch, previous owner and reason.
    fn answer(previous: &mut Previous, second: u64, announcement: Option<(u64, &str, MoveReason)>) {
        let announcement = announcement.map(|(epoch, from, reason)| Announcement {
            interfaces: [IfIndex(1)].into_iter().collect(),
            notice: AnnounceTrigger::default(),
            epoch,
            reason,
            from: Some(from.into()),
        });
        previous.set_announcement(at(second), &"n3".into(), announcement.as_ref());
    }

    fn claimant(previous: &mut Previous, second: u64) -> Option<&str> {
        previous.update(at(second), |_| Healthy);
        previous.claimant().map(NodeName::as_str)
    }

    #[test]
    fn interrupted_announcement_keeps_the_previous_owner() {
        let (mut previous, taken) = (Previous::default(), Some((2, "n1", MoveReason::NodeDown)));
        answer(&mut previous, 20, taken);
        answer(&mut previous, 21, None);
        assert_eq!(claimant(&mut previous, 21), None);
        answer(&mut previous, 22, taken);
        assert_eq!(claimant(&mut previous, 22), Some("n1"));
    }

    #[test]
    fn second_move_keeps_the_first_owner_only_if_the_second_cannot_serve() {
        use MoveReason::{Ineligible, Leave, NodeDown};
        for (second, from, reason, expected) in [
            (2, "n2", Ineligible, Some("n1")),
            (2, "n1", Ineligible, None),
            (15, "n2", Ineligible, None),
            (2, "n2", Leave, Some("n2")),
            (2, "n2", NodeDown, Some("n2")),
        ] {
            let mut previous = Previous::default();
            previous.note_lost_peer(Time::ZERO, &"n1".into(), true);
            assert_eq!(claimant(&mut previous, 1), None);
            answer(&mut previous, second, Some((3, from, reason)));
            let claimant = claimant(&mut previous, second);
            assert_eq!(claimant, expected, "{second} {from} {reason:?}");
        }
    }

    #[test]
    fn only_an_owner_without_a_predecessor_spares_a_possible_successor() {
        use MoveReason::{Ineligible, NodeDown};
        for (announcement, expected) in [
            (Some((1, "n1", Ineligible)), true),
            (Some((1, "n1", NodeDown)), false),
            (None, false),
        ] {
            let mut previous = Previous::default();
            answer(&mut previous, 0, announcement);
            previous.note_lost_peer(at(1), &"n2".into(), false);
            assert_eq!(previous.is_contested(at(5)), expected, "{announcement:?}");
            assert!(!previous.is_contested(at(6)));
            answer(&mut previous, 2, None);
            assert!(!previous.is_contested(at(2)));
        }
    }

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
            let mut previous = Previous::default();
            answer(&mut previous, 0, Some((2, "n1", reason)));
            let reset_at = (0..60).find(|second| {
                let (_, presence) = changes.iter().rfind(|(at, _)| at <= second).unwrap();
                answer(&mut previous, *second, Some((2, "n1", reason)));
                previous.update(at(*second), |_| *presence);
                previous.relay().is_none()
            });
            let is_returned = previous.claimant().is_some();
            assert_eq!((reset_at, is_returned), expected, "{reason:?} {changes:?}");
        }
    }
}
