//! Finds a link that is on another VLAN than its peers' links, although the router answers ARP there.
//!
//! A Linux router answers ARP for all its addresses on every VLAN, but routes an IP reply only to the right one. NDP is
//! per link, so IPv6 does not have this problem. For example, n2's port is on the wrong VLAN:
//!
//! 1. Each node sends ARP requests to the *next peer* in name order. n1 gets no reply from n2, so the network may be
//!    *split* into two VLANs. That does not yet show which node is on the wrong one.
//! 2. n1 queries the router over IP. The reply *proves* that n1 is on the right VLAN, and n1 tells its peers.
//! 3. n2 then probes n1 and queries the router. A round (400 ms) without a reply from either is a *miss*. After four
//!    misses, n2 declares its link cut off, so that the network's VIPs move away.
//!
//! [Glossary](crate::glossary): cut off, round, second network.

use std::net::IpAddr;

use super::networks::PeerLink;
use crate::net::interface::MacAddress;

/// The rounds between two routine probes of a peer, and between two queries of a router that replies. That reply may be
/// an ICMP error, which Linux limits to one a second.
const INTERVAL_ROUNDS: u8 = 3;

/// The rounds in which neither a proven peer nor the router replies, before the link counts as on the wrong VLAN.
const MISSES_TO_CONFIRM: u8 = 4;

#[derive(Debug, Default)]
pub(super) struct Split {
    /// Counts the rounds modulo [`INTERVAL_ROUNDS`]. Routine probes are sent when it is 0.
    phase: u8,
    next_peer: Option<PeerLink>,
    /// Whether the next peer has replied in the current round.
    has_next_peer_replied: bool,
    /// Whether the next peer ignored its last routine probe.
    is_split: bool,
    /// For how many more rounds the router's last IP reply proves this node's VLAN.
    proof_rounds_left: u8,
    /// A peer that has reported in the current round that it is proven.
    proven_peer: Option<PeerLink>,
    state: State,
}

/// The evidence that this node is the one on the wrong VLAN.
#[derive(Clone, Copy, Debug)]
enum State {
    /// There is no proven peer to compare with. Its report may have been lost, so earlier misses fade one per round.
    Idle { misses: u8 },
    /// The current round probes a proven peer and the router.
    Testing { peer: PeerLink, misses: u8 },
    /// The link is cut off until this proven peer or the router replies.
    WrongVlan { peer: PeerLink },
}

impl Split {
    pub(super) const fn is_confirmed(&self) -> bool {
        matches!(self.state, State::WrongVlan { .. })
    }

    /// Whether this node is on the right side of a split.
    pub(super) const fn is_proven(&self) -> bool {
        self.is_split && self.proof_rounds_left > 0
    }

    /// Whether to query the router over IP in this round.
    pub(super) const fn is_query_due(&self) -> bool {
        // Renew the proof in its last round, so that it does not lapse.
        let needs_new_proof = self.is_split && self.proof_rounds_left <= 1;
        needs_new_proof || self.state.awaited().is_some()
    }

    /// The destination of each ARP request of this round. A peer appears once for each copy that it gets.
    pub(super) fn probes(&self) -> impl Iterator<Item = PeerLink> {
        let routine = match self.state {
            _ if self.phase != 0 => None,
            State::WrongVlan { peer } => Some(peer),
            State::Idle { .. } | State::Testing { .. } => self.next_peer,
        };
        let tested = match self.state {
            State::Testing { peer, .. } => Some(peer),
            State::Idle { .. } | State::WrongVlan { .. } => None,
        };
        // A second copy keeps packet loss on a busy link from adding up to a verdict.
        [routine, tested, tested].into_iter().flatten()
    }

    /// The addresses of the peers whose replies count.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let peers = self.next_peer.into_iter().chain(self.state.awaited());
        peers.map(|peer| peer.address)
    }

    pub(super) const fn note_proven(&mut self, peer: PeerLink) {
        self.proven_peer = Some(peer);
    }

    /// Records the router's reply to an IP query.
    pub(super) fn note_router_reply(&mut self) {
        self.proof_rounds_left = INTERVAL_ROUNDS + 1;
        self.state = State::default();
    }

    /// Records an ARP reply.
    pub(super) fn note_reply(&mut self, mac: MacAddress, address: IpAddr) {
        let is_sender = |peer: PeerLink| peer.address == address && peer.mac == mac;
        if self.next_peer.is_some_and(is_sender) {
            self.has_next_peer_replied = true;
        }
        if self.state.awaited().is_some_and(is_sender) {
            self.state = State::default();
        }
    }

    /// Judges the current round. The caller passes no `next_peer` while the router does not answer ARP. That stops new
    /// tests, but a verdict stands, so that it outlasts a router's restart.
    pub(super) fn end_round(&mut self, next_peer: Option<PeerLink>) {
        if self.phase == 0 {
            self.is_split = self.next_peer.is_some() && !self.has_next_peer_replied;
        }
        self.has_next_peer_replied = false;
        self.phase = (self.phase + 1) % INTERVAL_ROUNDS;
        self.next_peer = next_peer;
        self.proof_rounds_left = self.proof_rounds_left.saturating_sub(1);

        let proven_peer = self.proven_peer.take();
        // A node with a proof of its own cannot be the one on the wrong VLAN.
        let needs_test = next_peer.is_some() && self.proof_rounds_left == 0;
        let peer_to_test = if needs_test { proven_peer } else { None };
        self.state = self.state.in_next_round(peer_to_test);
    }
}

impl Default for State {
    fn default() -> Self {
        Self::Idle { misses: 0 }
    }
}

impl State {
    /// The proven peer whose reply would clear this node.
    const fn awaited(self) -> Option<PeerLink> {
        match self {
            Self::Idle { .. } => None,
            Self::Testing { peer, .. } | Self::WrongVlan { peer } => Some(peer),
        }
    }

    /// A reply resets the state at once, so a round that ends in `Testing` is a miss.
    fn in_next_round(self, peer_to_test: Option<PeerLink>) -> Self {
        let misses = match self {
            Self::Idle { misses } => misses.saturating_sub(1),
            Self::Testing { misses, .. } if misses + 1 < MISSES_TO_CONFIRM => misses + 1,
            Self::Testing { peer, .. } | Self::WrongVlan { peer } => {
                return Self::WrongVlan {
                    peer: peer_to_test.unwrap_or(peer),
                };
            }
        };
        match peer_to_test {
            Some(peer) => Self::Testing { peer, misses },
            None => Self::Idle { misses },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: PeerLink = PeerLink {
        address: IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2)),
        mac: MacAddress([2; 6]),
        is_tagged: false,
    };

    fn after_misses(misses: usize) -> Split {
        let mut split = Split::default();
        for _ in 0..=misses {
            split.note_proven(PEER);
            split.end_round(Some(PEER));
        }
        split
    }

    #[test]
    fn a_silent_next_peer_leads_to_a_query_whose_reply_proves_the_vlan() {
        let mut split = Split::default();
        for _ in 0..4 {
            assert!(!split.is_query_due());
            split.end_round(Some(PEER));
        }
        assert!(split.is_query_due() && !split.is_proven());
        split.note_router_reply();
        assert!(split.is_proven() && !split.is_query_due());
    }

    #[test]
    fn four_misses_of_a_proven_peer_confirm_the_wrong_vlan() {
        assert!(!after_misses(3).is_confirmed());
        assert!(after_misses(4).is_confirmed());
    }

    #[test]
    fn only_a_reply_from_the_peer_or_the_router_ends_the_verdict() {
        let mut split = after_misses(4);
        split.end_round(None);
        assert!(split.is_confirmed());
        split.note_reply(PEER.mac, PEER.address);
        assert!(!split.is_confirmed());

        let mut split = after_misses(4);
        split.note_router_reply();
        assert!(!split.is_confirmed());
    }
}
