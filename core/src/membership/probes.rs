//! Connects the heartbeat detector to the network: executes its actions, and answers direct and indirect probes.
//!
//! A probe (`Packet::Ask`) names the latest datagram that the prober has from a member. For example, n1 has had
//! nothing from n2 since counter 40, and asks both n2 and n3. n2 replies with a heartbeat if it can. n3 has received
//! counter 42 from n2, and replies with `Packet::Heard`. Either reply shows n1 that n2 is alive.
//!
//! The *opener*, which decrypts datagrams, knows each peer's latest one. SWIM (the foca crate) is the slower membership
//! protocol that runs beside the heartbeats.
//!
//! [Glossary](crate::glossary): roster.

use std::time::Duration;

use super::heartbeats::Action;
use super::identity::SenderId;
use super::packet::{LastSeen, Packet};
use super::send::Receiver;
use super::{Membership, Output};
use crate::k8s::node::{Boot, NodeName};
use crate::time::Time;

/// An indirect probe is not forwarded if its target was heard within this time, or one heartbeat interval if that
/// is shorter.
const RECENTLY_HEARD: Duration = Duration::from_millis(50);

impl Membership {
    /// Sets whether this member owns any VIP, and therefore sends heartbeats. Call it before answering for the
    /// first VIP, so that failure detection does not depend on SWIM alone.
    pub fn set_owner(&mut self, is_owner: bool, now: Time) {
        if !self.has_left {
            self.heartbeats.set_sending(is_owner, now);
            self.flush(now);
        }
    }

    /// Notes that this node is about to send a member a message that needs an immediate reply.
    ///
    /// If an earlier reply is still missing, UDP may be blocked between the two. Gossip can also travel in raw
    /// Ethernet frames, and a broadcast probe asks the member to use those too.
    pub(crate) fn expect_reply(&mut self, from: &NodeName, now: Time) {
        if self.roster.get(from).is_none() {
            return;
        }
        let is_unresponsive = self.ethernet.note_awaiting_reply(SenderId::of(from), now);
        if is_unresponsive {
            self.broadcast(&Packet::Ask(self.last_seen(from)));
        }
    }

    /// The members that are overdue, and are marked down unless they answer a probe.
    pub(crate) fn suspects(&self) -> impl Iterator<Item = &NodeName> {
        self.heartbeats.suspects()
    }

    /// Asks up to `count` members other than `suspects` for a reply.
    ///
    /// A reply shows that this node's own network works, so that the silence of the suspects is not a local fault.
    pub(crate) fn ping_others(&mut self, suspects: &[NodeName], count: usize) {
        let names = self.roster.members().map(|member| &member.name);
        let others = names.filter(|name| !suspects.contains(name)).take(count);
        for name in Vec::from_iter(others.cloned()) {
            self.send_to_node(&name, &Packet::Ask(self.last_seen(&name)));
        }
    }

    /// Whether a datagram from any member that is up has arrived after `since`.
    pub(crate) fn has_heard_member_after(&self, since: Time) -> bool {
        self.roster
            .members()
            .filter_map(|member| self.opener.last_heard(member.id))
            .any(|heard| heard > since)
    }

    /// Handles a probe for this member or, indirectly, for another.
    pub(super) fn handle_ask(&mut self, from: &NodeName, asked: LastSeen, now: Time) {
        if asked.of == self.own {
            self.heartbeats.send_heartbeat_to(from.clone());
            return;
        }
        if let Some((last_seen, heard)) = self.opener.latest(asked.of)
            && last_seen > asked
        {
            let ago = to_millis(now - heard);
            self.send_to_node(from, &Packet::Heard { last_seen, ago });
            if now - heard < RECENTLY_HEARD.min(self.heartbeats.interval()) {
                return;
            }
        }
        // This member has no recent evidence either, so it probes the target itself. The requester asks again
        // shortly, and then gets the result.
        if let Some(about) = self.roster.name_of(asked.of).cloned() {
            self.send_to_node(&about, &Packet::Ask(asked));
        }
    }

    /// Handles the reply to an indirect probe.
    pub(super) fn handle_heard(&mut self, last_seen: LastSeen, ago: u16, now: Time) {
        let is_newer = self
            .opener
            .latest(last_seen.of)
            .is_none_or(|(latest, _)| latest < last_seen);
        if let Some(name) = self.roster.name_of(last_seen.of)
            && is_newer
        {
            let ago = Duration::from_millis(ago.into());
            self.heartbeats.note_alive(name, ago, now);
        }
    }

    /// Handles a peer's report that a member is down.
    pub(super) fn handle_silent(&mut self, of: SenderId, now: Time) {
        if let Some(name) = self.roster.name_of(of) {
            let heard = self.opener.latest(of);
            let ago = heard.map_or(Duration::MAX, |(_, heard)| now - heard);
            self.heartbeats.suspect(name, ago, now);
        }
    }

    /// Handles SWIM's verdict that a member is down, and returns the roster's event, if any.
    ///
    /// The verdict may come from a peer that cannot receive, so the heartbeat detector verifies it first, unless the
    /// member has announced its exit or was never heard.
    pub(super) fn handle_swim_down(&mut self, name: &NodeName, now: Time) -> Option<Output> {
        if let Some(heard) = self.opener.last_heard(SenderId::of(name))
            && self.roster.get(name).is_some()
            && !self.roster.is_leaving(name)
        {
            self.heartbeats.note_swim_down(name, now - heard, now);
            return None;
        }
        self.roster.mark_down(name)
    }

    /// Executes the heartbeat detector's pending actions.
    pub(super) fn flush_heartbeats(&mut self, now: Time) {
        while let Some(action) = self.heartbeats.poll_action() {
            match action {
                Action::Heartbeat { to, next } => {
                    let members = to.iter().filter_map(|name| self.roster.get(name));
                    let receivers: Vec<_> = members.map(Receiver::from).collect();
                    let next = to_millis(next);
                    self.send_to_members(&receivers, &Packet::Heartbeat { next });
                }
                Action::Ask { peer, about } => {
                    let asked = Packet::Ask(self.last_seen(&about));
                    self.send_to_node(&peer, &asked);
                }
                Action::BroadcastProbe { node } => self.broadcast(&Packet::Ask(self.last_seen(&node))),
                Action::MarkDown { node, notify_peers } => self.mark_down(&node, notify_peers, now),
            }
        }
    }

    /// Marks a member down, and informs all peers if `notify_peers` is set.
    pub(super) fn mark_down(&mut self, name: &NodeName, notify_peers: bool, now: Time) {
        let last_seen = self.last_seen(name);
        let event = self.roster.mark_down(name);
        self.report(event, now);
        if let Some(identity) = self.swim.identity_of(name).cloned() {
            // Cannot fail, because foca knows the identity.
            let _known = self.swim.mark_down(identity, now);
        }
        if notify_peers {
            self.send_to_members(&self.roster.receivers(), &Packet::Silent(last_seen));
        }
    }

    /// A member's latest datagram, or a value below all datagrams if none was received.
    pub(super) fn last_seen(&self, of: &NodeName) -> LastSeen {
        let of = SenderId::of(of);
        let latest = self.opener.latest(of).map(|(last_seen, _)| last_seen);
        latest.unwrap_or(LastSeen {
            of,
            boot: Boot::default(),
            counter: 0,
        })
    }

    /// Sends a packet to a member, if it is up.
    fn send_to_node(&mut self, peer: &NodeName, packet: &Packet<'_>) {
        if let Some(receiver) = self.roster.get(peer).map(Receiver::from) {
            self.send_to_members(&[receiver], packet);
        }
    }
}

/// Converts a duration to wire format, saturating.
fn to_millis(duration: Duration) -> u16 {
    u16::try_from(duration.as_millis()).unwrap_or(u16::MAX)
}
