//! Decides how long the owner keeps the connections of the previous owner alive, and when it returns the VIP.
//!
//! The control plane VIP moves as soon as its owner is silent, so that new requests succeed. The open TCP connections
//! still end at the API server of that *previous owner*, which may only have paused or restarted its speaker. The new
//! owner does not know those connections, and would reset them. Instead it relays their segments to the previous owner.
//!
//! A hypervisor's filter may drop relayed segments. The new owner therefore also returns the VIP once the previous
//! owner is healthy.
//!
//! For example, the VM of n1 pauses for 2 s. n2 takes the VIP, and relays the segments of connections that it does
//! not know to n1. When n1 is healthy again, n2 returns the VIP. Had n1 stayed silent for 5 s, n2 would have reset
//! those connections.
//!
//! [Glossary](ferrolb_core::glossary): epoch, relay.

use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::reason::MoveReason;
use ferrolb_core::responder::plan::Announcement;
use ferrolb_core::time::Time;

/// How long the previous owner may be silent or unhealthy.
const GRACE: Duration = Duration::from_secs(5);

/// How long the previous owner's pod may take to be replaced after a clean stop.
const RESTART: Duration = Duration::from_secs(30);

/// How long the previous owner may take to become healthy once it is back. Its etcd member must first rejoin.
pub(super) const RECOVERY: Duration = Duration::from_secs(10);

/// Whether gossip reaches a peer, and whether that peer could serve the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Absent,
    /// The peer is starting or stopping, or its API server is unhealthy.
    Unready,
    Healthy,
}

/// The previous owner of one VIP.
///
/// Non-owners remember it too, because the VIP can move again before it is back. For example, n1 pauses and n2 takes
/// the VIP. Without n1, etcd may have no leader, so all API servers fail for a moment. If n3 recovers first, it gets
/// the VIP, and must know that the connections are on n1.
#[derive(Debug, Default)]
pub(super) struct Previous {
    /// The previous owner, while its connections are kept.
    node: Option<Node>,
    role: Role,
    /// The last epoch at which this node owned the VIP.
    epoch: u64,
    /// This node hears no peer, and its own API server is failing.
    is_cut_off: bool,
}

/// This node's relation to the VIP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    #[default]
    NonOwner,
    /// A non-owner that still remembers the previous owner.
    Remembering {
        until: Time,
    },
    Owner,
    /// An owner that has lost a peer, which may have taken the VIP and accepted connections.
    Contested {
        until: Time,
    },
}

#[derive(Debug)]
struct Node {
    name: NodeName,
    owed: Owed,
    progress: Progress,
    /// When the wait ends, unless the node is healthy.
    until: Time,
}

/// What the current owner must pass to the previous owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owed {
    /// The segments of its connections.
    Segments,
    /// Also the VIP, which it lost only because it was away.
    Vip,
}

/// How far the previous owner is on its way back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// The node has lost the VIP or its health, and has not been seen absent since.
    Leaving,
    /// The node is absent from the gossip.
    Away,
    /// The node is back, but not healthy yet. This state lasts through further absences, so that a program that
    /// keeps crashing does not prolong the wait.
    Recovering,
    Healthy,
}

impl Previous {
    /// Records whether this node has lost all peers and its API server. In each update, call this before the other
    /// methods.
    ///
    /// While this node is cut off, as by a rebooting switch, it could not hear even a healthy previous owner. The
    /// switch may also bring that node's port up last. The wait is therefore extended until [`GRACE`] after this node's
    /// isolation ends.
    pub(super) fn set_cut_off(&mut self, now: Time, is_cut_off: bool) {
        let was_cut_off = self.is_cut_off;
        self.is_cut_off = is_cut_off;
        if was_cut_off && let Some(node) = &mut self.node {
            node.until = node.until.max(now + GRACE);
            if !self.is_owner() {
                self.remember_as_non_owner(now);
            }
        }
    }

    /// Records whether this node, named `own`, announces the VIP. An announcement that resumes with the same epoch,
    /// as when a partition heals, keeps its previous owner.
    pub(super) fn set_announcement(
        &mut self,
        now: Time,
        own: &NodeName,
        announcement: Option<&Announcement>,
    ) {
        let was_owner = self.is_owner();
        match self.role {
            Role::Remembering { until } if until <= now => {
                self.role = Role::NonOwner;
                self.node = None;
            }
            Role::Contested { until } if until <= now => self.role = Role::Owner,
            _ => {}
        }
        match (was_owner, announcement) {
            (false, Some(_)) => self.role = Role::Owner,
            (true, None) => self.remember_as_non_owner(now),
            _ => {}
        }
        let Some(announcement) = announcement else {
            return;
        };
        let is_new_epoch = self.epoch != announcement.epoch;
        self.epoch = announcement.epoch;
        if is_new_epoch && !was_owner {
            let from = announcement.from.as_ref().filter(|from| *from != own);
            self.record_takeover(now, from, announcement.reason);
        }
    }

    /// Chooses the previous owner after this node has taken the VIP `from` a peer.
    ///
    /// For example, n1 pauses, and the VIP moves to n2 and then here. If n2 handed it over and is still running, n1
    /// stays the previous owner. If n2 has failed or stopped too, n2 replaces n1, because it has the newer connections.
    fn record_takeover(&mut self, now: Time, from: Option<&NodeName>, reason: MoveReason) {
        let is_away = matches!(reason, MoveReason::NodeDown | MoveReason::Leave);
        if !is_away && self.owes_vip_to_other_than(from) {
            return;
        }
        self.node = from.and_then(|from| Node::new(now, from.clone(), reason));
    }

    fn owes_vip_to_other_than(&self, peer: Option<&NodeName>) -> bool {
        self.node
            .as_ref()
            .is_some_and(|node| node.owed == Owed::Vip && Some(&node.name) != peer)
    }

    /// Records that a peer has disappeared, and whether it owned the VIP.
    pub(super) fn note_lost_peer(&mut self, now: Time, name: &NodeName, was_owner: bool) {
        // This owner may itself be the unreachable node, in which case the peer is taking the VIP.
        if self.is_owner() && self.node.is_none() {
            self.role = Role::Contested { until: now + GRACE };
        }
        // A non-owner remembers the lost owner, in case the VIP comes here later. An earlier owner that is still owed
        // the VIP takes precedence.
        if was_owner && !self.is_owner() && !self.owes_vip_to_other_than(Some(name)) {
            self.node = Node::new(now, name.clone(), MoveReason::NodeDown);
            self.remember_as_non_owner(now);
        }
    }

    /// Forgets the previous owner once its time is up. On the VIP's owner, returns the forgotten node, whose
    /// connections should now be reset. Call it when a presence changes, and at [`Self::poll_timeout`].
    pub(super) fn update(&mut self, now: Time, presence: impl Fn(&NodeName) -> Presence) -> Option<NodeName> {
        let node = self.node.as_mut()?;
        node.update(now, presence(&node.name));
        if now < node.until {
            return None;
        }
        let gone = self.node.take()?;
        self.is_owner().then_some(gone.name)
    }

    /// Cancels the return of the VIP to the previous owner. Its segments are still relayed.
    pub(super) const fn keep_vip(&mut self) {
        if let Some(node) = &mut self.node {
            node.owed = Owed::Segments;
        }
    }

    /// The node to which this owner relays unknown connections. The flag is true while that node is not healthy. It may
    /// then never return, so the relayed connections are recorded for a later reset.
    pub(super) fn relay(&self) -> Option<(&NodeName, bool)> {
        if !self.is_owner() {
            return None;
        }
        let node = self.node.as_ref()?;
        Some((&node.name, node.progress != Progress::Healthy))
    }

    /// Whether this owner has just lost a peer, and may itself be the node that was unreachable. That peer has then
    /// taken the VIP and accepted connections. Their segments can arrive here before gossip reveals the takeover,
    /// and must not be answered with resets.
    pub(super) const fn is_contested(&self) -> bool {
        matches!(self.role, Role::Contested { .. })
    }

    /// The node to which this owner should return the VIP now.
    pub(super) fn return_to(&self) -> Option<&NodeName> {
        if !self.is_owner() {
            return None;
        }
        let node = self.node.as_ref()?;
        (node.owed == Owed::Vip && node.progress == Progress::Healthy).then_some(&node.name)
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let role = match self.role {
            Role::Remembering { until } | Role::Contested { until } => Some(until),
            Role::NonOwner | Role::Owner => None,
        };
        let awaited = self.node.iter().filter(|node| node.progress != Progress::Healthy);
        awaited.map(|node| node.until).chain(role).min()
    }

    const fn is_owner(&self) -> bool {
        matches!(self.role, Role::Owner | Role::Contested { .. })
    }

    fn remember_as_non_owner(&mut self, now: Time) {
        self.role = Role::Remembering {
            until: now + GRACE + RECOVERY,
        };
    }
}

impl Node {
    /// Starts waiting for a node that lost the VIP for `reason`. Returns `None` if the node gave the VIP up because
    /// it cannot serve, so that its clients should reconnect at once.
    fn new(now: Time, name: NodeName, reason: MoveReason) -> Option<Self> {
        let (grace, owed) = match reason {
            MoveReason::NodeDown | MoveReason::Unowned => (GRACE, Owed::Vip),
            MoveReason::Leave => (RESTART, Owed::Vip),
            MoveReason::Requested => (GRACE, Owed::Segments),
            _ => return None,
        };
        Some(Self {
            name,
            progress: Progress::Leaving,
            until: now + grace,
            owed,
        })
    }

    /// Advances `progress`, and extends the wait as far as the new state allows.
    fn update(&mut self, now: Time, presence: Presence) {
        let (progress, wait) = match (self.progress, presence) {
            (_, Presence::Healthy) => (Progress::Healthy, GRACE),
            (Progress::Healthy, Presence::Unready) => (Progress::Leaving, GRACE),
            (Progress::Healthy, Presence::Absent) => (Progress::Away, GRACE),
            (Progress::Leaving, Presence::Absent) => (Progress::Away, Duration::ZERO),
            (Progress::Away, Presence::Unready) => (Progress::Recovering, RECOVERY),
            (progress, _) => (progress, Duration::ZERO),
        };
        self.progress = progress;
        self.until = self.until.max(now + wait);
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

    fn return_to(previous: &mut Previous, second: u64) -> Option<&str> {
        previous.update(at(second), |_| Healthy);
        previous.return_to().map(NodeName::as_str)
    }

    #[test]
    fn interrupted_announcement_keeps_the_previous_owner() {
        let (mut previous, taken) = (Previous::default(), Some((2, "n1", MoveReason::NodeDown)));
        answer(&mut previous, 20, taken);
        answer(&mut previous, 21, None);
        assert_eq!(return_to(&mut previous, 21), None);
        answer(&mut previous, 22, taken);
        assert_eq!(return_to(&mut previous, 22), Some("n1"));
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
            assert_eq!(return_to(&mut previous, 1), None);
            answer(&mut previous, second, Some((3, from, reason)));
            let return_to = return_to(&mut previous, second);
            assert_eq!(return_to, expected, "{second} {from} {reason:?}");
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
            for (second, expected) in [(5, expected), (6, false)] {
                answer(&mut previous, second, announcement);
                assert_eq!(previous.is_contested(), expected, "{announcement:?} {second}");
            }
            previous.note_lost_peer(at(6), &"n2".into(), false);
            answer(&mut previous, 7, None);
            assert!(!previous.is_contested());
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
            let is_returned = previous.return_to().is_some();
            assert_eq!((reset_at, is_returned), expected, "{reason:?} {changes:?}");
        }
    }
}
