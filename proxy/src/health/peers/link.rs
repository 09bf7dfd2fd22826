//! Decides whether silent peers are dead, or this node is the one that was cut off.
//!
//! The connections of a `Down` peer are reset. A node that was only unplugged must not do that when its link returns,
//! so while it doubts its own link, it treats those peers as `Unreachable`, which resets nothing.
//!
//! In a two-node cluster, no third node can settle the question, so stray TCP segments do. They show that the silent
//! peer's clients reach this node.
//!
//! For example, n2 loses power, and its VIP moves to n1. n2's clients now send their segments to n1. One grace period
//! after the first of them, n1 accepts that n2 is `Down`. Had n1 been cut off instead, no stray would have arrived.
//!
//! [Glossary](ferrolb_core::glossary): stray.

use std::time::Duration;

use crate::steering::peers::{PeerState, Peers};

/// What is known about this node's own link.
pub(crate) struct Link {
    /// How long a silent peer may only be paused.
    grace: Duration,
    /// Whether a peer has answered since the process started or the carrier was last lost.
    is_proven: bool,
    strays: Strays,
}

/// Whether clients reach this node while no peer does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Strays {
    /// A peer answers, or there is no grace period.
    Irrelevant,
    /// No peer answers, and no stray has arrived yet.
    Awaited,
    FirstSeen(Duration),
    /// The first stray arrived a whole grace period ago. Had this node's link just come back, a live peer would have
    /// answered by now.
    Conclusive,
}

impl Link {
    pub(crate) const fn new(grace: Duration) -> Self {
        Self {
            grace,
            is_proven: false,
            strays: Strays::Irrelevant,
        }
    }

    pub(crate) const fn reset(&mut self) {
        *self = Self::new(self.grace);
    }

    /// Changes the `Down` peers to `Unreachable` if this node may be the one that was cut off.
    pub(crate) fn evaluate(&mut self, peers: &mut Peers, has_carrier: bool) {
        let hears_peer = peers.values().any(|state| state.is_live());
        if !has_carrier {
            self.is_proven = false;
        } else if hears_peer {
            self.is_proven = true;
        }
        if hears_peer || peers.is_empty() || self.grace.is_zero() {
            self.strays = Strays::Irrelevant;
        } else if self.strays == Strays::Irrelevant {
            self.strays = Strays::Awaited;
        }
        if self.may_be_cut_off(peers, hears_peer) {
            for state in peers.values_mut().filter(|state| **state == PeerState::Down) {
                *state = PeerState::Unreachable;
            }
        }
    }

    fn may_be_cut_off(&self, peers: &Peers, hears_peer: bool) -> bool {
        if !self.is_proven {
            return true;
        }
        if hears_peer {
            return false;
        }
        // One broken link is more likely than several dead nodes.
        if peers.values().filter(|state| **state == PeerState::Down).count() > 1 {
            return true;
        }
        // At most one peer is down. The doubt lasts until the strays are conclusive.
        matches!(self.strays, Strays::Awaited | Strays::FirstSeen(_))
    }

    /// Watches for strays. Returns whether [`Self::evaluate`] should run again.
    pub(crate) fn tick(&mut self, now: Duration, has_strays: impl FnOnce() -> bool) -> bool {
        match self.strays {
            Strays::Awaited if has_strays() => self.strays = Strays::FirstSeen(now),
            Strays::FirstSeen(first) if now >= first + self.grace => {
                self.strays = Strays::Conclusive;
                return true;
            }
            _ => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::PeerState::{Answering, Down, Joining, Unreachable, Up};
    use super::*;

    fn evaluate<const N: usize>(
        link: &mut Link,
        states: [PeerState; N],
        has_carrier: bool,
    ) -> Vec<PeerState> {
        let addresses = (1..=u8::MAX).map(|last| [10, 0, 0, last].into());
        let mut peers = addresses.zip(states).collect();
        link.evaluate(&mut peers, has_carrier);
        peers.into_values().collect()
    }

    #[test]
    fn the_only_peer_is_down_if_it_went_silent_on_a_working_link() {
        let mut link = Link::new(Duration::ZERO);
        assert_eq!(evaluate(&mut link, [Down], true), [Unreachable]);
        assert_eq!(evaluate(&mut link, [Up], true), [Up]);
        assert_eq!(evaluate(&mut link, [Down], true), [Down]);
    }

    #[test]
    fn after_a_loss_of_carrier_peers_are_unreachable_until_one_answers() {
        let mut link = Link::new(Duration::ZERO);
        evaluate(&mut link, [Up], true);
        assert_eq!(evaluate(&mut link, [Down], false), [Unreachable]);
        assert_eq!(evaluate(&mut link, [Down], true), [Unreachable]);
        assert_eq!(evaluate(&mut link, [Joining], true), [Joining]);
        assert_eq!(evaluate(&mut link, [Down], true), [Down]);
    }

    #[test]
    fn the_only_peer_is_down_once_its_clients_have_come_here_for_the_grace_period() {
        let (mut link, seconds) = (Link::new(Duration::from_secs(5)), Duration::from_secs);
        evaluate(&mut link, [Up], true);
        assert_eq!(evaluate(&mut link, [Down], true), [Unreachable]);
        assert!(!link.tick(seconds(100), || false));
        assert!(!link.tick(seconds(101), || true));
        assert!(!link.tick(seconds(105), || true));
        assert_eq!(evaluate(&mut link, [Down], true), [Unreachable]);
        assert!(link.tick(seconds(106), || true));
        assert_eq!(evaluate(&mut link, [Down], true), [Down]);
        evaluate(&mut link, [Up], true);
        assert_eq!(evaluate(&mut link, [Down], true), [Unreachable]);
    }

    #[test]
    fn several_silent_peers_are_down_only_while_another_answers() {
        let mut link = Link::new(Duration::ZERO);
        assert_eq!(evaluate(&mut link, [Down, Down, Up], true), [Down, Down, Up]);
        assert_eq!(evaluate(&mut link, [Down, Down, Down], true), [Unreachable; 3]);
        assert_eq!(
            evaluate(&mut link, [Down, Down, Answering], true),
            [Unreachable, Unreachable, Answering]
        );
    }
}
