//! Decides whether silent peers are dead, or this node is the one that was cut off.

use std::time::Duration;

use crate::steering::peers::{PeerState, Peers};

/// What is known about this node's own link.
pub(crate) struct Link {
    grace: Duration,
    /// Whether a peer has answered since the process started or the carrier was last lost.
    is_proven: bool,
    clients: Clients,
}

/// Whether clients reach this node while no peer does.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Clients {
    /// A peer answers, or there is no grace period.
    Irrelevant,
    Awaited,
    Since(Duration),
    /// For the whole grace period. Had the link just come back, a live peer would have answered by now.
    Lasting,
}

impl Link {
    pub(crate) const fn new(grace: Duration) -> Self {
        Self {
            grace,
            is_proven: false,
            clients: Clients::Irrelevant,
        }
    }

    pub(crate) const fn reset(&mut self) {
        *self = Self::new(self.grace);
    }

    /// Marks down peers as unreachable if no peer answers, and either the link is unproven or several went
    /// silent. With a single peer, only the carrier and the clients tell its failure from ours.
    pub(crate) fn evaluate(&mut self, peers: &mut Peers, has_carrier: bool) {
        let hears_any = peers.values().any(|state| state.is_searched());
        self.is_proven = has_carrier && (self.is_proven || hears_any);
        if hears_any || peers.is_empty() || self.grace.is_zero() {
            self.clients = Clients::Irrelevant;
        } else if self.clients == Clients::Irrelevant {
            self.clients = Clients::Awaited;
        }
        let is_down = |state: &PeerState| *state == PeerState::Down;
        let lost_several = peers.values().filter(|state| is_down(state)).count() > 1;
        let may_be_cut_off = lost_several || matches!(self.clients, Clients::Awaited | Clients::Since(_));
        if !self.is_proven || (may_be_cut_off && !hears_any) {
            for state in peers.values_mut().filter(|state| is_down(state)) {
                *state = PeerState::Unreachable;
            }
        }
    }

    /// Watches for clients of a silent peer. Returns whether to evaluate again.
    pub(crate) fn tick(&mut self, now: Duration, has_strays: impl FnOnce() -> bool) -> bool {
        match self.clients {
            Clients::Awaited if has_strays() => self.clients = Clients::Since(now),
            Clients::Since(first) if now >= first + self.grace => {
                self.clients = Clients::Lasting;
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
