//! Finds a link that is on another VLAN than its peers' links, although the router answers ARP there.
//!
//! Each node resolves its next peer. If that fails, the network may be split, and the node queries the router over IP. The
//! router routes its reply, so only the right VLAN gets it. A node with a reply tells its peers. A peer is on the wrong side
//! if it reaches neither that node nor the router. NDP is per link, so IPv6 needs none of this.

use std::net::IpAddr;

use super::misplacement::PeerLink;
use crate::net::interface::MacAddress;

/// These count rounds. Linux limits ICMP errors to one a second.
const INTERVAL: u8 = 3;
const CONFIRMATIONS: u8 = 4;

#[derive(Debug, Default)]
pub(super) struct Split {
    /// The next peer is probed when this is 0.
    phase: u8,
    next_peer: Option<PeerLink>,
    has_peer_answered: bool,
    is_split: bool,
    /// For how many more rounds the router's last reply counts.
    proof: u8,
    /// A peer that has reported a reply from the router in this round.
    reported: Option<PeerLink>,
    /// That of an earlier round, until it or the router answers.
    awaited: Option<PeerLink>,
    misses: u8,
}

impl Split {
    pub(super) const fn is_confirmed(&self) -> bool {
        self.misses == CONFIRMATIONS
    }

    /// Whether this node is on the right side of a split.
    pub(super) const fn is_proven(&self) -> bool {
        self.is_split && self.proof > 0
    }

    pub(super) const fn is_query_due(&self) -> bool {
        self.is_split && self.proof <= 1 || self.awaited.is_some()
    }

    /// The peers to probe in this round. Loss on a busy link must not add up to a verdict.
    pub(super) fn probes(&self) -> [Option<PeerLink>; 3] {
        let periodic = |peer: Option<PeerLink>| peer.filter(|_| self.phase == 0);
        match self.is_confirmed() {
            true => [periodic(self.awaited), None, None],
            false => [periodic(self.next_peer), self.awaited, self.awaited],
        }
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.next_peer
            .iter()
            .chain(&self.awaited)
            .map(|peer| peer.address)
    }

    pub(super) const fn note_proven(&mut self, peer: PeerLink) {
        self.reported = Some(peer);
    }

    pub(super) const fn note_router_reply(&mut self) {
        (self.proof, self.awaited, self.misses) = (INTERVAL + 1, None, 0);
    }

    pub(super) fn note_reply(&mut self, mac: MacAddress, address: IpAddr) {
        let is_sender = |peer: PeerLink| peer.address == address && peer.mac == mac;
        self.has_peer_answered |= self.next_peer.is_some_and(is_sender);
        if self.awaited.is_some_and(is_sender) {
            (self.awaited, self.misses) = (None, 0);
        }
    }

    /// `next_peer` is `None` unless the router answers ARP. A verdict outlasts a router's restart.
    pub(super) fn end_round(&mut self, next_peer: Option<PeerLink>) {
        let has_answered = std::mem::take(&mut self.has_peer_answered);
        if self.phase == 0 {
            self.is_split = self.next_peer.is_some() && !has_answered;
        }
        (self.phase, self.next_peer) = ((self.phase + 1) % INTERVAL, next_peer);
        self.proof = self.proof.saturating_sub(1);
        self.misses = match self.awaited {
            Some(_) => CONFIRMATIONS.min(self.misses + 1),
            None => self.misses.saturating_sub(1),
        };
        let reported = self
            .reported
            .take()
            .filter(|_| next_peer.is_some() && self.proof == 0);
        self.awaited = reported.or(self.awaited.filter(|_| self.is_confirmed()));
    }
}
