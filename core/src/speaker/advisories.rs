//! Delivers advisories, and repeats them until they are acknowledged. An advisory holds what the peers must already
//! know when this speaker fails: how long to wait for it, and the state of its BGP routes.
//!
//! For example, n1's BGP session comes up, so n1 sends version 7 of its advisory. The datagram is lost, and n1 repeats it
//! after 50 ms. n2 then replies with `ack: 7`, and nothing more is sent until the content changes or n2 rejoins.
//!
//! A node that has paused asks for an extra grace period. Its own clock may not show the pause, so its peers tell it in
//! their advisories.
//!
//! [Glossary](crate::glossary): advisory, boot, grace period, pause.

mod wire;

use std::collections::BTreeMap;
use std::time::Duration;

pub(super) use self::wire::{Advisory, EXTENSION};
use super::grace::Periods;
use super::route_metric::Report;
use crate::k8s::node::{Boot, NodeName};
use crate::time::Time;

/// The delay before each repetition of an unacknowledged advisory. The list ends because older releases never acknowledge.
const RESEND_MILLIS: [u64; 5] = [50, 200, 800, 3_200, 12_800];

/// The unanswered copies after which a peer counts as running a release without advisories. Sending them takes 1 s.
const LEGACY_COPIES: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Advisories {
    content: Content,
    /// The last version given to an advisory.
    version: u32,
    peers: BTreeMap<NodeName, Peer>,
}

/// What every peer is told. Peers assume the default (no grace periods and no BGP), so it needs no advisory.
#[derive(Debug, Default, PartialEq, Eq)]
struct Content {
    periods: Periods,
    /// This speaker's BGP metric and sessions; `None` without BGP.
    report: Option<Report>,
}

/// The exchange with one boot of a peer.
#[derive(Debug, Default)]
struct Peer {
    boot: Boot,
    is_up: bool,
    /// Whether the peer has sent an advisory or an acknowledgment, which shows that its release knows advisories.
    supports_advisories: bool,
    /// The highest version received from the peer. Versions start at 1.
    received_version: u32,
    /// Whether this speaker has yet to acknowledge the peer's last advisory.
    is_ack_due: bool,
    /// This speaker's advisory, until the peer acknowledges it.
    unacknowledged: Option<Delivery>,
    /// When the peer's node began a pause. It is kept until the peer acknowledges an advisory that says so.
    paused_at: Option<Time>,
}

/// The transmissions of one version to one peer.
#[derive(Clone, Copy, Debug)]
struct Delivery {
    version: u32,
    /// How many copies have been sent.
    copies: usize,
    /// When the next copy is due; `None` after the last.
    next: Option<Time>,
}

impl Advisories {
    /// Notifies all peers if the content has changed.
    pub(super) fn publish(&mut self, now: Time, periods: &Periods, report: Option<Report>) {
        if self.content.periods == *periods && self.content.report == report {
            return;
        }
        self.content = Content {
            periods: periods.clone(),
            report,
        };
        self.version += 1;
        // A speaker with the default content sends no advisories.
        if self.content != Content::default() {
            for peer in self.peers.values_mut().filter(|peer| peer.is_up) {
                peer.notify(now, self.version);
            }
        }
    }

    /// Starts over with a new boot of a peer.
    pub(super) fn handle_boot(&mut self, node: &NodeName, boot: Boot) {
        let peer = self.peers.entry(node.clone()).or_default();
        *peer = Peer {
            boot,
            is_up: peer.is_up,
            ..Peer::default()
        };
    }

    /// Sends the current content to a peer that has come up. `paused_at` is the start of a pause to report to it.
    pub(super) fn handle_up(&mut self, now: Time, node: &NodeName, paused_at: Option<Time>) {
        let peer = self.peers.entry(node.clone()).or_default();
        peer.is_up = true;
        peer.paused_at = paused_at.or(peer.paused_at);
        if self.content != Content::default() || peer.paused_at.is_some() {
            self.version += 1;
            peer.notify(now, self.version);
        }
    }

    pub(super) fn handle_down(&mut self, node: &NodeName) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.is_up = false;
        }
    }

    pub(super) fn retain(&mut self, is_known: impl Fn(&NodeName) -> bool) {
        self.peers.retain(|node, _| is_known(node));
    }

    /// Handles an advisory's acknowledgment, and returns the advisory if its content is new. `boot` is the sender's
    /// boot ID.
    pub(super) fn receive(
        &mut self,
        from: &NodeName,
        boot: Boot,
        own_boot: Boot,
        advisory: Advisory,
    ) -> Option<Advisory> {
        let peer = self.peers.get_mut(from).filter(|peer| peer.boot == boot)?;
        peer.supports_advisories = true;
        if advisory.to != own_boot {
            // The message was meant for another run of this speaker.
            return None;
        }
        if peer
            .unacknowledged
            .is_some_and(|delivery| delivery.version <= advisory.ack)
        {
            peer.unacknowledged = None;
            peer.paused_at = None;
        }
        // A message without a version is only an acknowledgment.
        let version = advisory.version?;
        peer.is_ack_due = true;
        if version <= peer.received_version {
            return None;
        }
        peer.received_version = version;
        Some(advisory)
    }

    /// Sends the advisories and acknowledgments that are due.
    pub(super) fn transmit(&mut self, now: Time, mut send: impl FnMut(&NodeName, &[u8])) {
        for (node, peer) in &mut self.peers {
            if let Some(advisory) = peer.poll(now, &self.content) {
                send(node, &advisory.encode());
            }
        }
    }

    /// Whether a peer runs a release without advisories; `None` until that is known for its current boot.
    pub(super) fn is_legacy(&self, node: &NodeName) -> Option<bool> {
        let peer = self.peers.get(node)?;
        if peer.supports_advisories {
            return Some(false);
        }
        let delivery = peer.unacknowledged?;
        if peer.is_up && delivery.copies >= LEGACY_COPIES {
            return Some(true);
        }
        None
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.peers
            .values()
            .filter_map(|peer| peer.unacknowledged?.next)
            .min()
    }
}

impl Peer {
    const fn notify(&mut self, now: Time, version: u32) {
        self.unacknowledged = Some(Delivery {
            version,
            copies: 0,
            next: Some(now),
        });
    }

    /// The advisory to send, if a copy or an acknowledgment is due.
    fn poll(&mut self, now: Time, content: &Content) -> Option<Advisory> {
        let version = self.take_due_copy(now);
        if version.is_none() && !self.is_ack_due {
            return None;
        }
        self.is_ack_due = false;
        Some(Advisory {
            to: self.boot,
            ack: self.received_version,
            version,
            periods: content.periods.clone(),
            report: content.report,
            paused_ms_ago: self
                .paused_at
                .and_then(|at| (now - at).as_millis().try_into().ok()),
        })
    }

    /// If a copy is due, schedules the next one and returns the version to send.
    fn take_due_copy(&mut self, now: Time) -> Option<u32> {
        let delivery = self.unacknowledged.as_mut()?;
        let due = delivery.next?;
        if now < due {
            return None;
        }
        let delay = RESEND_MILLIS.get(delivery.copies);
        delivery.next = delay.map(|millis| now + Duration::from_millis(*millis));
        delivery.copies += 1;
        Some(delivery.version)
    }
}
