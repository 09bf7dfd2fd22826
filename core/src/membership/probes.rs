//! Connects the heartbeat detector to the network: executes its actions, and answers direct and indirect probes.

use std::time::Duration;

use super::Membership;
use super::heartbeats::Action;
use super::identity::SenderId;
use super::packet::{LastSeen, Packet};
use super::send::Receiver;
use crate::k8s::node::{Boot, NodeName};
use crate::time::Time;

/// An indirect probe is not forwarded if its target was heard within this time, or one heartbeat interval if that
/// is shorter.
const FRESH: Duration = Duration::from_millis(50);

impl Membership {
    /// Sets whether this member owns any VIP, and therefore sends heartbeats. Call it before answering for the
    /// first VIP, so that failure detection does not depend on SWIM alone.
    pub fn set_owner(&mut self, is_owner: bool, now: Time) {
        if !self.has_left {
            self.heartbeats.set_sending(is_owner, now);
            self.settle(now);
        }
    }

    /// Notes that a member must reply to the next message at once. If it has not replied to an earlier one, UDP from
    /// it may be blocked, and a probe by broadcast makes it send frames.
    pub(crate) fn expect_reply(&mut self, from: &NodeName, now: Time) {
        if self.roster.get(from).is_some() && self.ethernet.note_request(SenderId::of(from), now) {
            self.broadcast(&Packet::Ask(self.last_seen(from)));
        }
    }

    /// The members that are overdue, and are marked down unless they answer a probe.
    pub(crate) fn suspects(&self) -> impl Iterator<Item = &NodeName> {
        self.heartbeats.suspects()
    }

    /// Asks up to `count` members other than `suspects` for a reply.
    pub(crate) fn ping_others(&mut self, suspects: &[NodeName], count: usize) {
        let names = self.roster.members().map(|member| &member.name);
        let others = names.filter(|name| !suspects.contains(name)).take(count);
        for name in Vec::from_iter(others.cloned()) {
            self.tell(&name, &Packet::Ask(self.last_seen(&name)));
        }
    }

    /// Whether a datagram from any member that is up has arrived after `since`.
    pub(crate) fn has_heard_member_after(&self, since: Time) -> bool {
        let mut latest = self
            .roster
            .members()
            .filter_map(|member| self.opener.latest(member.id));
        latest.any(|(_, heard)| heard > since)
    }

    /// Handles a probe for this member or, indirectly, for another.
    pub(super) fn handle_ask(&mut self, from: &NodeName, asked: LastSeen, now: Time) {
        if asked.of == self.own {
            self.heartbeats.answer(from.clone());
            return;
        }
        match self.opener.latest(asked.of) {
            Some((sign, heard)) if sign > asked => {
                let ago = to_millis(now - heard);
                self.tell(from, &Packet::Heard { sign, ago });
                if now - heard < FRESH.min(self.heartbeats.interval()) {
                    return;
                }
            }
            _ => {}
        }
        // Forward the probe, so that the result is here when the request is repeated.
        if let Some(about) = self.roster.name_of(asked.of).cloned() {
            self.tell(&about, &Packet::Ask(asked));
        }
    }

    /// Handles the reply to an indirect probe.
    pub(super) fn handle_heard(&mut self, sign: LastSeen, ago: u16, now: Time) {
        let is_news = self
            .opener
            .latest(sign.of)
            .is_none_or(|(latest, _)| latest < sign);
        if let Some(name) = self.roster.name_of(sign.of)
            && is_news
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

    /// Whether SWIM's verdict that a member is down needs no verification. Otherwise starts monitoring the member.
    pub(super) fn confirm_down(&mut self, name: &NodeName, now: Time) -> bool {
        let heard = self.opener.latest(SenderId::of(name)).map(|(_, heard)| heard);
        match heard {
            Some(heard) if self.roster.get(name).is_some() && !self.roster.is_leaving(name) => {
                self.heartbeats.dispute(name, now - heard, now);
                false
            }
            _ => true,
        }
    }

    /// Executes the heartbeat detector's pending actions.
    pub(super) fn flush_heartbeats(&mut self, now: Time) {
        while let Some(action) = self.heartbeats.poll_action() {
            match action {
                Action::Heartbeat { to, next } => {
                    let members = to.iter().filter_map(|name| self.roster.get(name));
                    let receivers: Vec<_> = members.map(Receiver::from).collect();
                    let next = to_millis(next);
                    self.send_to(&receivers, &Packet::Heartbeat { next });
                }
                Action::Ask { peer, about } => {
                    let asked = Packet::Ask(self.last_seen(&about));
                    self.tell(&peer, &asked);
                }
                Action::BroadcastProbe { node } => self.broadcast(&Packet::Ask(self.last_seen(&node))),
                Action::MarkDown { node, notify_peers } => self.mark_down(&node, notify_peers, now),
            }
        }
    }

    /// Marks a member down, and informs all peers if `notify_peers` is set.
    pub(super) fn mark_down(&mut self, name: &NodeName, notify_peers: bool, now: Time) {
        let sign = self.last_seen(name);
        let news = self.roster.mark_down(name);
        self.report(news, now);
        if let Some(identity) = self.swim.identity_of(name).cloned() {
            // Cannot fail, because foca knows the identity.
            let _known = self.swim.mark_down(identity, now);
        }
        if notify_peers {
            self.send_to(&self.roster.receivers(), &Packet::Silent(sign));
        }
    }

    /// A member's latest datagram, or a value below all datagrams if none was received.
    pub(super) fn last_seen(&self, of: &NodeName) -> LastSeen {
        let of = SenderId::of(of);
        let latest = self.opener.latest(of).map(|(sign, _)| sign);
        latest.unwrap_or(LastSeen {
            of,
            boot: Boot::default(),
            counter: 0,
        })
    }

    fn tell(&mut self, peer: &NodeName, packet: &Packet<'_>) {
        if let Some(receiver) = self.roster.get(peer).map(Receiver::from) {
            self.send_to(&[receiver], packet);
        }
    }
}

/// Converts a duration to wire format, saturating.
fn to_millis(duration: Duration) -> u16 {
    u16::try_from(duration.as_millis()).unwrap_or(u16::MAX)
}
