//! Finds a link that is meant for another network but attached to the main LAN (the one that carries gossip), as when a
//! virtual machine's interface lacks its VLAN tag.
//!
//! A speaker normally tests a link by sending ARP requests to the network's router. A misplaced link can pass that
//! test, because a Linux router answers ARP for all its addresses on every interface. The network's clients still
//! cannot reach the link.
//!
//! For example, n1's eth1 should be on a VLAN, but shares the main LAN with its eth0:
//!
//! 1. n1 sends a frame, the *echo*, from eth1 to eth0. It arrives, so both are on one segment, which may be intended.
//! 2. n2 reports that its own link to the VLAN *works*: a router or a client answers there.
//! 3. n1 probes n2's link from eth1, once per round of 400 ms. A reply would show that n2 is wired the same way.
//! 4. Four rounds pass without a reply. The working network is thus on a segment that eth1 does not reach. eth1 counts
//!    as cut off, so that the network's VIPs move away.
//!
//! [Glossary](crate::glossary): cut off, main link, round, second network.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::networks::PeerLink;
use crate::net::interface::MacAddress;

/// The rounds between two echoes.
const ECHO_INTERVAL_ROUNDS: u32 = 3;

/// The rounds without an echo after which the links count as separate again. Two echoes in a row may be lost.
const ECHO_LIFETIME_ROUNDS: u32 = 3 * ECHO_INTERVAL_ROUNDS + 1;

/// The rounds after which the peers that have replied are probed again.
const RECHECK_INTERVAL_ROUNDS: u32 = 20;

/// The unanswered probes of working peers at which the link counts as misplaced. A round without a miss takes one off
/// the count.
const MISSES_TO_CONFIRM: u8 = 4;

#[derive(Debug, Default)]
pub(super) struct Misplacement {
    round: u32,
    /// Present while echoes arrive.
    shared_segment: Option<SharedSegment>,
}

/// Tests whether the peers' links are also on the segment that this link shares with the main link.
#[derive(Debug, Default)]
struct SharedSegment {
    rounds_since_echo: u32,
    /// The peers that have replied on this segment.
    reached: BTreeSet<IpAddr>,
    /// The peer to probe in the next round.
    next: Option<PeerLink>,
    /// The peer that is probed in the current round, until it replies.
    awaited: Option<PeerLink>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Testing {
        misses: u8,
    },
    /// The link is cut off until a probed peer replies or the echoes stop.
    Misplaced,
}

impl Misplacement {
    pub(super) const fn is_suspected(&self) -> bool {
        self.shared_segment.is_some()
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.shared_segment
            .as_ref()
            .is_some_and(|segment| segment.state == State::Misplaced)
    }

    pub(super) const fn is_echo_due(&self) -> bool {
        self.round.is_multiple_of(ECHO_INTERVAL_ROUNDS)
    }

    /// The peer to probe in this round.
    pub(super) fn awaited(&self) -> Option<PeerLink> {
        self.shared_segment.as_ref()?.awaited
    }

    pub(super) fn note_echo(&mut self) {
        self.shared_segment.get_or_insert_default().rounds_since_echo = 0;
    }

    /// Records that a peer's link works, which makes it worth a probe.
    pub(super) fn note_working(&mut self, peer: PeerLink) {
        if let Some(segment) = &mut self.shared_segment
            && !segment.reached.contains(&peer.address)
        {
            segment.next = Some(peer);
        }
    }

    /// Records an ARP or NDP reply. One from the awaited peer shows that its link is on the main LAN too.
    pub(super) fn note_reply(&mut self, mac: MacAddress, address: IpAddr) {
        let Some(segment) = &mut self.shared_segment else {
            return;
        };
        // A peer's tagged VLAN link (eth0.10) shares the MAC address of its main link (eth0), and Linux answers ARP for
        // any local address there. Such a peer replies on the main LAN although its VLAN is elsewhere, so ignore it.
        let is_sender = |peer: PeerLink| peer.mac == mac && peer.address == address && !peer.is_tagged;
        if !segment.awaited.is_some_and(is_sender) {
            return;
        }
        segment.awaited = None;
        if segment.next.is_some_and(is_sender) {
            segment.next = None;
        }
        segment.reached.insert(address);
        segment.state = State::default();
    }

    pub(super) fn end_round(&mut self) {
        self.round = self.round.wrapping_add(1);
        let Some(segment) = &mut self.shared_segment else {
            return;
        };
        if segment.rounds_since_echo >= ECHO_LIFETIME_ROUNDS {
            self.shared_segment = None;
            return;
        }
        segment.rounds_since_echo += 1;
        let is_miss = segment.awaited.is_some();
        segment.state = segment.state.in_next_round(is_miss);
        segment.awaited = segment.next.take();

        let has_no_misses = segment.state == State::default();
        if has_no_misses && self.round.is_multiple_of(RECHECK_INTERVAL_ROUNDS) {
            segment.reached.clear();
        }
    }
}

impl Default for State {
    fn default() -> Self {
        Self::Testing { misses: 0 }
    }
}

impl State {
    const fn in_next_round(self, is_miss: bool) -> Self {
        let Self::Testing { misses } = self else {
            // A round without a miss does not prove a repair, because it may have had no probe. While a router
            // restarts, for example, no peer's link is known to work, so none is probed.
            return Self::Misplaced;
        };
        let misses = if is_miss {
            misses + 1
        } else {
            misses.saturating_sub(1)
        };
        if misses >= MISSES_TO_CONFIRM {
            return Self::Misplaced;
        }
        Self::Testing { misses }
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

    fn after_misses(misses: usize, peer: PeerLink) -> Misplacement {
        let mut misplacement = Misplacement::default();
        for _ in 0..=misses {
            misplacement.note_echo();
            misplacement.note_working(peer);
            misplacement.end_round();
        }
        misplacement
    }

    #[test]
    fn an_echo_and_four_misses_of_a_working_peer_confirm_a_misplacement() {
        assert!(!after_misses(3, PEER).is_confirmed());
        assert!(after_misses(4, PEER).is_confirmed());
    }

    #[test]
    fn a_reply_ends_the_verdict_unless_the_peers_link_is_tagged() {
        for is_tagged in [false, true] {
            let mut misplacement = after_misses(4, PeerLink { is_tagged, ..PEER });
            misplacement.note_reply(PEER.mac, PEER.address);
            assert_eq!(misplacement.is_confirmed(), is_tagged);
        }
    }

    #[test]
    fn the_verdict_ends_ten_rounds_after_the_last_echo() {
        let mut misplacement = after_misses(4, PEER);
        for _ in 0..10 {
            assert!(misplacement.is_confirmed());
            misplacement.end_round();
        }
        assert!(!misplacement.is_suspected());
    }
}
