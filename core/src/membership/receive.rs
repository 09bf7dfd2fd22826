//! Authenticates incoming datagrams, performs the handshake and dispatches packets.
//!
//! An authentic datagram may still be a replay from before this speaker started. Each boot of a sender is therefore
//! *unproven* until it completes a handshake: this speaker sends `Hello` with its own boot ID, and the sender echoes
//! that ID in `Welcome`, which no older recording can do.
//!
//! For example, n1 restarts and receives a heartbeat from n2. n1 drops it and sends `Hello`. Once n2's `Welcome` has
//! arrived, n1 accepts n2's packets, and joins the group through n2.
//!
//! The two *transports* are UDP (`Peer::Socket`) and, where UDP is blocked, raw Ethernet frames (`Peer::Neighbor`). The
//! foca library implements the SWIM membership protocol.
//!
//! [Glossary](crate::glossary): boot, roster.

use std::time::Duration;

use super::envelope::{Freshness, Opened};
use super::ethernet::{Feedback, Peer};
use super::identity::{Identity, SenderId};
use super::packet::{LastSeen, Packet};
use super::{Membership, Output, Rejected};
use crate::k8s::node::{Boot, NodeName};
use crate::time::Time;

/// Whether the boot that sent a packet has completed the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Handshake {
    Pending,
    Complete,
}

impl Membership {
    /// Handles a datagram from either transport, decrypting it in place.
    pub fn handle_datagram(&mut self, from: Peer, datagram: &mut [u8], now: Time) -> Result<(), Rejected> {
        let opened = match self.opener.open(&self.keys, datagram, now) {
            Ok(opened) => opened,
            Err(rejected) => {
                if let Rejected::StaleBoot { sender, boot, known } = rejected {
                    self.reply_superseded(from, sender, boot, known, now);
                }
                return Err(rejected);
            }
        };
        if self.has_left {
            return Ok(());
        }
        let handshake = self.check_handshake(&opened, from, now)?;
        if handshake == Handshake::Complete {
            self.record_transport(&opened.packet, opened.sender, from, now);
        }
        let name = self.roster.name_of(opened.sender).cloned();
        // Any new datagram shows that its sender is alive, not only a heartbeat.
        if opened.freshness == Freshness::Latest
            && let Some(name) = &name
            && let Some(member) = self.roster.get(name)
            && member.boot == opened.boot
        {
            self.heartbeats.note_alive(&member.name, Duration::ZERO, now);
        }
        let result = self.dispatch(opened, name, from, handshake, now);
        // Turn the actions that SWIM and the heartbeat detector have queued into outputs.
        self.flush(now);
        result.map_err(|_| Rejected::Malformed)
    }

    /// Tells a sender that its boot ID, `stale`, is below the ID `known` that its node has used before.
    ///
    /// A boot ID is the speaker's start time, and peers reject IDs below the highest that they know. A speaker that
    /// starts after its clock was set back is therefore rejected, and must learn which ID to exceed.
    fn reply_superseded(&mut self, to: Peer, sender: SenderId, stale: Boot, known: Boot, now: Time) {
        // All stale boots of a speaker share the rate limit of its latest boot.
        if self.reply_limiter.may_answer(sender, known, now) {
            let packet = Packet::Superseded {
                target: sender,
                known,
                echo: stale,
            };
            self.send_to_addresses(&[to], &packet);
        }
    }

    /// Advances the handshake with a packet's sender. Fails if the packet must be dropped as a possible replay.
    fn check_handshake(&mut self, opened: &Opened<'_>, from: Peer, now: Time) -> Result<Handshake, Rejected> {
        if opened.freshness != Freshness::Unproven {
            return Ok(Handshake::Complete);
        }
        let Opened { sender, boot, .. } = *opened;
        match opened.packet {
            // A `Hello` changes no state, so it is safe to answer even a replay, within a rate limit.
            Packet::Hello(_) => {
                if self.reply_limiter.may_answer(sender, boot, now) {
                    Ok(Handshake::Pending)
                } else {
                    Err(Rejected::Unproven)
                }
            }
            Packet::Welcome { echo, .. } if echo == self.boot => {
                self.opener.prove(sender, boot, opened.counter, now);
                Ok(Handshake::Complete)
            }
            // The sender rejects this speaker's boot ID as too low (see `reply_superseded`), so no handshake can
            // succeed. None is needed: the packet echoes that ID, which rules out a replay. `dispatch` checks the
            // echo.
            Packet::Superseded { .. } => Ok(Handshake::Pending),
            _ => {
                if self.reply_limiter.may_answer(sender, boot, now) {
                    self.start_handshake(from, sender);
                }
                Err(Rejected::Unproven)
            }
        }
    }

    /// Passes a packet to its handler. `name` is the sender's node, if SWIM has introduced it yet.
    fn dispatch(
        &mut self,
        opened: Opened<'_>,
        name: Option<NodeName>,
        from: Peer,
        handshake: Handshake,
        now: Time,
    ) -> Result<(), foca::Error> {
        let Opened { sender, boot, .. } = opened;
        match opened.packet {
            Packet::Swim(bytes) => self.swim.handle_data(bytes, now)?,
            Packet::Ownership(bytes) => {
                if let Some(from) = name {
                    let bytes = bytes.to_vec();
                    self.outputs.push_back(Output::Message { from, boot, bytes });
                }
            }
            Packet::Hello(identity) => self.handle_hello(&identity, from, handshake),
            Packet::Welcome { identity, .. } => {
                if !self.swim.is_active(&identity) {
                    self.swim.join(identity, now)?;
                }
            }
            Packet::Leave => self.handle_leave(sender, boot, now)?,
            Packet::Superseded { target, known, echo } => {
                // A peer rejects this boot as outdated. The echo of this boot's ID rules out a replay.
                if target == self.own && known >= self.boot && echo == self.boot {
                    self.outputs.push_back(Output::Superseded { known });
                }
            }
            Packet::Heartbeat { next } => {
                if let Some(name) = name {
                    let next = Duration::from_millis(next.into());
                    self.heartbeats.receive_heartbeat(&name, next, now);
                }
            }
            Packet::Ask(asked) => self.handle_probe(asked, name.as_ref(), from, now),
            // The sender reports that a third member is alive (`Heard`) or has timed out (`Silent`).
            Packet::Heard { last_seen, ago } => self.handle_heard(last_seen, ago, now),
            Packet::Silent(last_seen) => self.handle_silent(last_seen.of, now),
            // The sender confirms that this member's UDP packets reach it.
            Packet::Reached => self.ethernet.stop_frames(sender),
        }
        Ok(())
    }

    /// Replies with `Welcome`. An unproven sender also gets a `Hello`, for the handshake in the other direction.
    fn handle_hello(&mut self, sender: &Identity, from: Peer, handshake: Handshake) {
        let identity = self.swim.identity().clone();
        let mut to = vec![Peer::Socket(sender.address)];
        if matches!(from, Peer::Neighbor(_)) {
            to.push(from);
        }
        if handshake == Handshake::Pending {
            self.send_to_addresses(&to, &Packet::Hello(identity.clone()));
        }
        let echo = sender.boot;
        self.send_to_addresses(&to, &Packet::Welcome { identity, echo });
    }

    /// Handles a probe, which asks whether the member `asked.of` is alive.
    fn handle_probe(&mut self, asked: LastSeen, sender: Option<&NodeName>, from: Peer, now: Time) {
        let is_about_us = asked.of == self.own;
        // Ethernet probes are broadcast, so members other than the target receive them too.
        if matches!(from, Peer::Neighbor(_)) && !is_about_us {
            return;
        }
        if let Some(sender) = sender
            && self.roster.get(sender).is_some()
        {
            // Answer with a heartbeat, or handle an indirect probe of a third member.
            self.handle_ask(sender, asked, now);
        } else if is_about_us {
            // Reply even though the sender is considered down here. `next: 0` promises no further heartbeat.
            self.send_to_addresses(&[from], &Packet::Heartbeat { next: 0 });
        }
    }

    /// Sends Hello to an unproven sender, at both its source address and its known address.
    fn start_handshake(&mut self, from: Peer, sender: SenderId) {
        let known = self.roster.name_of(sender).and_then(|name| self.roster.get(name));
        let known = known.map(|member| Peer::Socket(member.address));
        let known = known.filter(|known| *known != from);
        let hello = Packet::Hello(self.swim.identity().clone());
        let to: Vec<_> = [from].into_iter().chain(known).collect();
        self.send_to_addresses(&to, &hello);
    }

    /// Records the transport that a packet arrived on, and negotiates the Ethernet fallback.
    fn record_transport(&mut self, packet: &Packet<'_>, sender: SenderId, from: Peer, now: Time) {
        let may_be_broadcast = matches!(packet, Packet::Hello(_) | Packet::Ask(_));
        let feedback = match self.ethernet.note_heard(sender, from, may_be_broadcast, now) {
            // The sender's Ethernet frames arrive, but its UDP does not, so it must keep sending frames. An `Ask`
            // that arrives over Ethernet doubles as that request: see `requests_frames` below.
            Some(Feedback::SendFrames) => self
                .opener
                .latest(sender)
                .map(|(last_seen, _)| Packet::Ask(last_seen)),
            Some(Feedback::StopFrames) => Some(Packet::Reached),
            None => None,
        };
        if let Some(packet) = feedback {
            self.reply(from, sender, &packet);
        }
        // A handshake or a probe of this member that arrives over Ethernet suggests that the sender gets no UDP from
        // here. Later packets to the sender therefore go over both transports.
        let requests_frames = match packet {
            Packet::Hello(_) | Packet::Welcome { .. } => true,
            Packet::Ask(asked) => asked.of == self.own,
            _ => false,
        };
        if requests_frames && matches!(from, Peer::Neighbor(_)) {
            self.ethernet.start_frames(sender, now);
        }
    }

    fn handle_leave(&mut self, sender: SenderId, boot: Boot, now: Time) -> Result<(), foca::Error> {
        let name = self.roster.name_of(sender);
        let identity = name.and_then(|name| self.swim.identity_of(name));
        let Some(identity) = identity.filter(|identity| identity.boot == boot).cloned() else {
            return Ok(());
        };
        self.roster.note_leaving(&identity.name);
        self.swim.mark_down(identity, now)
    }
}
