//! Derives one peer's state from rounds of probes.
//!
//! Time is the sum of the rounds' planned lengths, so a stall of the local process does not count against a peer.

use std::time::Duration;

use crate::health::evidence::Scope;
use crate::steering::Permit;
use crate::steering::peers::PeerState;

/// A peer gets no new flows once the probes of so many consecutive intervals are unanswered. The last one has half an
/// interval to return.
const MAX_MISSED: u32 = Scope::Node.confirmations();

/// The probes of a round after an unanswered one. On a link that loses 10% in each direction, four single probes
/// would all be lost about once a minute, and these once a year.
const REPEATED: [Permit; 4] = [
    Permit::New,
    Permit::Established,
    Permit::Established,
    Permit::Established,
];

/// [`Permit::New`] is probed in one of so many intervals.
const NEW_PERMIT_INTERVALS: u32 = 10;

const SEARCHED_AFTER: Duration = Duration::from_millis(500);

/// Other nodes may notice the peer a second later, when they repeat their ARP request.
const UP_AFTER: Duration = Duration::from_secs(2);

/// Longer than Kubernetes takes to remove the endpoints of a dead node.
const ABSENT_AFTER: Duration = Duration::from_secs(120);

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(120);

/// The length of a round. While all peers answer, longer rounds save wake-ups. Shorter ones then make up for that, so
/// that a dead peer is still removed within five intervals.
pub(super) fn round_length(interval: Duration, is_any_in_doubt: bool) -> Duration {
    match is_any_in_doubt {
        true => interval / 2,
        false if interval * 3 <= HEARTBEAT_INTERVAL => interval * 3 / 2,
        // Longer rounds would delay the heartbeats.
        false => interval,
    }
}

/// The interval between heartbeats, given that between probes.
pub(crate) fn heartbeat_interval(probe_interval: Duration) -> Duration {
    HEARTBEAT_INTERVAL.max(probe_interval)
}

/// How long a heartbeat, or the answer to one, stays valid. That allows for two lost ones.
pub(crate) fn heartbeat_timeout(probe_interval: Duration) -> Duration {
    heartbeat_interval(probe_interval) * 7 / 2
}

/// What a round of probes returned.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    pub(crate) permits: Vec<Permit>,
    /// An ICMP Port Unreachable: the peer is alive, but has no rules or is behind a router.
    pub(crate) is_refused: bool,
    /// An answer to a heartbeat.
    pub(crate) is_standby: bool,
}

pub(crate) struct Liveness {
    interval: Duration,
    grace: Duration,
    /// The time since the last answer.
    silent: Duration,
    /// The part of it that counts toward [`ABSENT_AFTER`].
    missed: Duration,
    /// The time since the peer was last down.
    alive: Duration,
    /// The part of it since the last answer for [`Permit::New`].
    unpermitted: Duration,
    /// The time since the last answer to a heartbeat.
    serving: Duration,
    has_answered: bool,
    /// False if the peer had a proxy when last heard. Its silence then means that it is dead.
    may_lack_proxy: bool,
    /// The peer had rules before this process started.
    had_rules: bool,
}

impl Liveness {
    /// A peer that answers the first probes was up before this process started, and skips the joining stages.
    pub(crate) const fn new(interval: Duration, grace: Duration, had_rules: bool) -> Self {
        Self {
            interval,
            grace,
            silent: Duration::ZERO,
            missed: Duration::ZERO,
            alive: Duration::MAX,
            unpermitted: Duration::MAX,
            serving: Duration::MAX,
            has_answered: false,
            may_lack_proxy: true,
            had_rules,
        }
    }

    /// The probes to send in this round.
    pub(crate) fn probes(&self) -> &'static [Permit] {
        if self.is_in_doubt() {
            &REPEATED
        } else if self.unpermitted >= self.interval * (NEW_PERMIT_INTERVALS - 1) {
            &Permit::ALL
        } else {
            &[Permit::Established]
        }
    }

    /// Whether the peer has missed enough probes to get no new flows.
    pub(crate) fn is_removed(&self) -> bool {
        self.missed >= self.interval * MAX_MISSED - self.interval / 2
    }

    /// Whether the peer has missed a probe, but not enough of them.
    pub(super) fn is_in_doubt(&self) -> bool {
        !self.missed.is_zero() && !self.is_removed()
    }

    /// Ends a round. During an API server outage a dead node keeps its endpoints, so it must not become absent.
    pub(crate) fn record(&mut self, replies: &Replies, length: Duration, is_api_current: bool) {
        let is_answered = !replies.permits.is_empty();
        if is_answered && self.state() == Some(PeerState::Suspect) {
            // Within the grace period it resets nothing either, so it can be searched at once.
            self.alive = SEARCHED_AFTER;
        }
        self.silent = if is_answered {
            Duration::ZERO
        } else {
            self.silent.saturating_add(length)
        };
        if is_answered {
            self.missed = Duration::ZERO;
        } else if replies.is_refused && self.state().is_none() && !self.had_rules {
            // A peer that was silent first, or had rules, is booting, and its proxy is about to start.
            self.missed = Duration::MAX;
        } else if !self.is_removed() || (self.may_lack_proxy && is_api_current) {
            self.missed = self.missed.saturating_add(length);
        }
        let is_down = self.is_removed();
        self.alive = if is_down {
            Duration::ZERO
        } else {
            self.alive.saturating_add(length)
        };
        self.unpermitted = if is_down || replies.permits.contains(&Permit::New) {
            Duration::ZERO
        } else {
            self.unpermitted.saturating_add(length)
        };
        self.serving = if replies.is_standby {
            Duration::ZERO
        } else {
            self.serving.saturating_add(length)
        };
        self.has_answered |= is_answered;
        self.may_lack_proxy |= replies.is_refused;
        if is_answered {
            self.may_lack_proxy = self.state() == Some(PeerState::Expired);
        }
    }

    /// `None` until the peer has replied or missed its first probes.
    pub(crate) fn state(&self) -> Option<PeerState> {
        Some(match self.alive {
            _ if self.missed >= ABSENT_AFTER => PeerState::Absent,
            Duration::ZERO if self.silent < self.grace => PeerState::Suspect,
            Duration::ZERO => PeerState::Down,
            _ if !self.has_answered => return None,
            alive if alive < SEARCHED_AFTER => PeerState::Answering,
            alive if alive < UP_AFTER => PeerState::Joining,
            _ if self.unpermitted > self.interval * NEW_PERMIT_INTERVALS * MAX_MISSED => PeerState::Expired,
            _ if self.serving < heartbeat_timeout(self.interval) => PeerState::Standby,
            _ => PeerState::Up,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::PeerState::{Absent, Answering, Down, Expired, Joining, Standby, Suspect, Up};
    use super::*;

    const DEAD: Option<&[Permit]> = Some(&[]);
    const HEALTHY: Option<&[Permit]> = Some(&Permit::ALL);
    const PROXY_GONE: Option<&[Permit]> = Some(&[Permit::Established]);
    const NO_RULES: Option<&[Permit]> = None;

    /// The states that a peer with these permits passes through.
    fn run(
        peer: &mut Liveness,
        rounds: u32,
        permits: Option<&[Permit]>,
        is_api_current: bool,
    ) -> Vec<PeerState> {
        let mut states = Vec::from_iter(peer.state());
        for _ in 0..rounds {
            let probes = peer.probes().iter().copied();
            let replies = Replies {
                permits: probes
                    .filter(|permit| permits.unwrap_or_default().contains(permit))
                    .collect(),
                is_refused: permits.is_none(),
                is_standby: false,
            };
            peer.record(&replies, peer.interval, is_api_current);
            states.extend(peer.state());
        }
        states.dedup();
        states
    }

    fn new() -> Liveness {
        Liveness::new(Duration::from_millis(40), Duration::ZERO, false)
    }

    fn up() -> Liveness {
        let mut peer = new();
        assert_eq!(run(&mut peer, 500, HEALTHY, true), [Up]);
        peer
    }

    #[test]
    fn a_new_process_learns_each_state_within_four_rounds() {
        assert_eq!(run(&mut new(), 1, HEALTHY, true), [Up]);
        assert_eq!(run(&mut new(), 1, PROXY_GONE, true), [Expired]);
        assert_eq!(run(&mut new(), 1, NO_RULES, true), [Absent]);
        assert_eq!(run(&mut new(), 3, DEAD, true), []);
        assert_eq!(run(&mut new(), 4, DEAD, true), [Down]);
    }

    #[test]
    fn the_fourth_missed_probe_removes_a_peer_and_it_returns_in_stages() {
        let mut peer = up();
        assert_eq!(run(&mut peer, 3, DEAD, true), [Up]);
        assert!(!peer.is_removed());
        assert_eq!(run(&mut peer, 1, DEAD, true), [Up, Down]);
        assert!(peer.is_removed());
        assert_eq!(run(&mut peer, 50, HEALTHY, true), [Down, Answering, Joining, Up]);
    }

    #[test]
    fn a_peer_outlasts_a_silence_of_three_intervals_and_is_removed_within_five() {
        for interval in (5..=1000).map(Duration::from_millis) {
            let (mut peer, mut last_probe, mut now) = (
                Liveness::new(interval, Duration::ZERO, true),
                None,
                Duration::ZERO,
            );
            while !peer.is_removed() {
                let length = round_length(interval, peer.is_in_doubt());
                peer.record(&Replies::default(), length, true);
                (last_probe, now) = (Some(now), now + length);
            }
            assert!(last_probe >= Some(interval * 3), "{interval:?}");
            // At worst, it died just after it had answered the round before.
            assert!(
                round_length(interval, false) + now <= interval * 5,
                "{interval:?}"
            );
        }
    }

    #[test]
    fn a_silent_peer_is_suspect_for_the_grace_period_and_searched_as_soon_as_it_answers() {
        let mut peer = Liveness::new(Duration::from_millis(40), Duration::from_secs(5), false);
        assert_eq!(run(&mut peer, 1, HEALTHY, true), [Up]);
        assert_eq!(run(&mut peer, 124, DEAD, false), [Up, Suspect]);
        assert_eq!(run(&mut peer, 50, HEALTHY, true), [Suspect, Joining, Up]);
        assert_eq!(run(&mut peer, 125, DEAD, false), [Up, Suspect, Down]);
        assert_eq!(run(&mut peer, 50, HEALTHY, true), [Down, Answering, Joining, Up]);
    }

    #[test]
    fn a_peer_without_a_proxy_expires_until_it_has_one_again() {
        let mut peer = up();
        assert_eq!(run(&mut peer, 50, PROXY_GONE, true), [Up, Expired]);
        assert_eq!(run(&mut peer, 1, HEALTHY, true), [Expired, Up]);
        assert_eq!(run(&mut peer, 50, PROXY_GONE, true), [Up, Expired]);
        assert_eq!(run(&mut peer, 3_000, DEAD, true), [Expired, Down, Absent]);
    }

    #[test]
    fn a_peer_is_on_standby_while_it_answers_heartbeats() {
        let mut peer = up();
        let replies = Replies {
            permits: Permit::ALL.into(),
            is_standby: true,
            ..Replies::default()
        };
        peer.record(&replies, peer.interval, true);
        assert_eq!(run(&mut peer, 10, HEALTHY, true), [Standby]);
        assert_eq!(run(&mut peer, 1, HEALTHY, true), [Standby, Up]);
    }

    #[test]
    fn a_dead_peer_stays_down_until_it_has_run_without_rules_for_minutes() {
        let mut peer = up();
        assert_eq!(run(&mut peer, 10_000, DEAD, true), [Up, Down]);
        assert_eq!(run(&mut peer, 2_900, NO_RULES, true), [Down]);
        assert_eq!(run(&mut peer, 100, NO_RULES, true), [Down, Absent]);
    }

    #[test]
    fn a_peer_that_was_dead_when_this_process_started_stays_down_while_it_boots() {
        let mut peer = new();
        assert_eq!(run(&mut peer, 4, DEAD, true), [Down]);
        assert_eq!(run(&mut peer, 1_000, NO_RULES, true), [Down]);
        assert_eq!(run(&mut peer, 50, HEALTHY, true), [Down, Answering, Joining, Up]);
    }

    /// A firewall may hide that it is alive.
    #[test]
    fn a_peer_that_never_replied_becomes_absent_only_while_the_api_server_is_reachable() {
        let mut peer = new();
        assert_eq!(run(&mut peer, 10_000, DEAD, false), [Down]);
        assert_eq!(run(&mut peer, 2_900, DEAD, true), [Down]);
        assert_eq!(run(&mut peer, 100, DEAD, true), [Down, Absent]);
    }
}
