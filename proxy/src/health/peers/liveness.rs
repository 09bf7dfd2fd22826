//! Derives one peer's [`PeerState`] from rounds of liveness probes.
//!
//! A peer's nftables rules answer the probes, not its proxy. Rules outlive their proxy, so an answer alone shows only
//! that the peer's kernel runs. Two mechanisms reveal a stopped proxy:
//!
//! - Proxy heartbeats reveal it within a second. Rules that hear their own proxy answer none. Once they stop hearing
//!   it, they are on standby, and signal that by answering the peers' heartbeats.
//! - Permits reveal a long absence. Without a proxy to renew it, the [`Permit`] to steer `New` flows expires after
//!   30 s, and the one for `Established` flows ten minutes later. Each probe names a permit, and the rules answer only
//!   while they have it.
//!
//! | The peer | Its state |
//! |---|---|
//! | Answers for both permits | `Up` |
//! | Also answers proxy heartbeats | `Standby` |
//! | Answers only for `Established` | `Expired` |
//! | Has missed four probe intervals, and is *removed* | `Suspect`, and `Down` after the grace period |
//! | Answers again after being `Down` | `Answering`, then `Joining`, then `Up` |
//! | Has no rules | `Absent` |
//!
//! In a round, this proxy sends probes and collects the replies. The configured *probe interval* is the unit of the
//! thresholds, and a round lasts from half to one and a half intervals. A proxy heartbeat that is due goes out at the
//! start of a round.
//!
//! This module reads no clock. It adds up the rounds' planned lengths, so a stall of the local process does not count
//! against a peer.
//!
//! For example, with the default settings, a peer reboots. It is `Suspect` within 200 ms, and `Down` after 5 s. Its new
//! kernel has no rules, and *refuses* probes with an ICMP error. If its proxy starts within two minutes, the peer
//! returns through `Answering`. Otherwise it is `Absent`, and the Services with pods on it fall back to kube-proxy.
//!
//! [Glossary](ferrolb_core::glossary): liveness probe, permit, proxy heartbeat, round, standby.

use std::time::Duration;

use crate::health::evidence::Scope;
use crate::steering::Permit;
use crate::steering::peers::PeerState;

/// The number of consecutive probe intervals without an answer after which a peer gets no new flows. The last probe has
/// half an interval to return.
const MISSED_INTERVALS_TO_REMOVE: u32 = Scope::Node.confirmations();

/// The probes of a round that follows an unanswered one. On a link that loses 10% in each direction, single probes
/// would remove a live peer about once a minute. With four per round, that happens about once a year.
const PROBES_AFTER_A_MISS: [Permit; 4] = [
    Permit::New,
    Permit::Established,
    Permit::Established,
    Permit::Established,
];

/// The number of probe intervals between two probes for [`Permit::New`].
const NEW_PERMIT_INTERVALS: u32 = 10;

/// How long a returning peer must answer before it gets packets. At first it may believe that all other nodes are down,
/// and would reset their connections.
const JOINING_AFTER: Duration = Duration::from_millis(500);

/// How long a returning peer must answer before it gets its share of new flows. Other nodes may notice it a second
/// later than this one, when they repeat their ARP request.
const UP_AFTER: Duration = Duration::from_secs(2);

/// How long a peer that may lack a proxy stays `Down` before it is `Absent`. This is longer than Kubernetes takes to
/// remove the endpoints of a dead node.
const ABSENT_AFTER: Duration = Duration::from_secs(120);

/// The time between proxy heartbeats, unless the probe interval is longer.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(120);

/// The length of a round. While all peers answer, longer rounds save wake-ups. Shorter rounds after a missed probe make
/// up for that, so that a dead peer is still removed within five intervals.
pub(super) fn round_length(interval: Duration, is_any_in_doubt: bool) -> Duration {
    if is_any_in_doubt {
        return interval / 2;
    }
    // Proxy heartbeats go out only at the start of a round. Use long rounds only if two of them fit between two
    // heartbeats.
    if interval * 3 > HEARTBEAT_INTERVAL {
        return interval;
    }
    interval * 3 / 2
}

/// The interval between proxy heartbeats.
pub(crate) fn heartbeat_interval(probe_interval: Duration) -> Duration {
    HEARTBEAT_INTERVAL.max(probe_interval)
}

/// How long a proxy heartbeat, or the answer to one, stays valid. That allows for two lost ones.
pub(crate) fn heartbeat_timeout(probe_interval: Duration) -> Duration {
    heartbeat_interval(probe_interval) * 7 / 2
}

/// What a round of probes returned.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    /// The permits whose probes were answered.
    pub(crate) permits: Vec<Permit>,
    /// An ICMP Port Unreachable: the peer is alive, but has no rules or is behind a router.
    pub(crate) is_refused: bool,
    /// Whether the peer's rules answered a proxy heartbeat, which they do only on standby.
    pub(crate) is_standby: bool,
}

/// The probe history of one peer. A time since an event is [`Duration::MAX`] if the event was never seen.
pub(crate) struct Liveness {
    /// The configured interval between probes.
    interval: Duration,
    /// How long a silent peer stays `Suspect`. Its connections are kept meanwhile, in case it is only paused.
    grace: Duration,
    presence: Presence,
    proxy: PeerProxy,
    since_answer: Duration,
    /// Like `since_answer`, but this is the clock that removes the peer and later makes it `Absent`. After the
    /// removal, it runs only while [`Self::may_become_absent`] holds.
    missed: Duration,
    /// The time since the peer last answered for [`Permit::New`], or since it returned if that was later.
    since_new_permit: Duration,
    since_standby_answer: Duration,
}

#[derive(Clone, Copy)]
enum Presence {
    /// The peer has missed too many probes.
    Removed,
    /// The peer has been back for this long since its last removal.
    AliveFor(Duration),
}

/// What the replies so far say about the peer's proxy. That decides what the peer's silence means.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PeerProxy {
    /// The peer has never answered. `had_rules` tells whether it had rules before this process started.
    Unknown { had_rules: bool },
    /// The proxy ran at the last answer, so silence means that the node is dead.
    Running,
    /// The peer's permit for new flows had expired at the last answer, or it has refused a probe since.
    Missing,
}

impl Liveness {
    /// A peer that answers the first probes was up before this process started, and skips the joining stages.
    pub(crate) const fn new(interval: Duration, grace: Duration, had_rules: bool) -> Self {
        Self {
            interval,
            grace,
            presence: Presence::AliveFor(Duration::MAX),
            proxy: PeerProxy::Unknown { had_rules },
            since_answer: Duration::ZERO,
            missed: Duration::ZERO,
            since_new_permit: Duration::MAX,
            since_standby_answer: Duration::MAX,
        }
    }

    /// The probes to send in this round.
    pub(crate) fn probes(&self) -> &'static [Permit] {
        if self.is_in_doubt() {
            &PROBES_AFTER_A_MISS
        } else if self.since_new_permit >= self.interval * (NEW_PERMIT_INTERVALS - 1) {
            &Permit::ALL
        } else {
            &[Permit::Established]
        }
    }

    /// Whether the peer has missed enough probes to get no new flows.
    pub(crate) fn is_removed(&self) -> bool {
        self.missed >= self.interval * MISSED_INTERVALS_TO_REMOVE - self.interval / 2
    }

    /// Whether the peer has missed a probe, but is not removed yet.
    pub(super) fn is_in_doubt(&self) -> bool {
        !self.missed.is_zero() && !self.is_removed()
    }

    /// Ends a round of this length. `watches_work` is false while this proxy's watches of the API server fail.
    pub(crate) fn record(&mut self, replies: &Replies, length: Duration, watches_work: bool) {
        let is_answered = !replies.permits.is_empty();
        if is_answered {
            self.record_answer();
        } else {
            self.record_miss(replies.is_refused, length, watches_work);
        }
        self.advance_timers(replies, length);

        if is_answered {
            // Set this first, because `state` returns `None` while the proxy is unknown.
            self.proxy = PeerProxy::Running;
            if self.state() == Some(PeerState::Expired) {
                self.proxy = PeerProxy::Missing;
            }
        } else if replies.is_refused && self.proxy == PeerProxy::Running {
            self.proxy = PeerProxy::Missing;
        }
    }

    fn record_answer(&mut self) {
        if self.state() == Some(PeerState::Suspect) {
            // The outage was shorter than the grace period, so the peer cannot have declared the other nodes down. It
            // will reset none of their connections, and can skip `Answering`.
            self.presence = Presence::AliveFor(JOINING_AFTER);
        }
        self.since_answer = Duration::ZERO;
        self.missed = Duration::ZERO;
    }

    fn record_miss(&mut self, is_refused: bool, length: Duration, watches_work: bool) {
        self.since_answer = self.since_answer.saturating_add(length);
        if is_refused && self.is_absent_on_refusal() {
            // This exceeds `ABSENT_AFTER`, so the peer is absent at once.
            self.missed = Duration::MAX;
        } else if !self.is_removed() || self.may_become_absent(watches_work) {
            self.missed = self.missed.saturating_add(length);
        }
    }

    /// Whether a refused probe makes the peer absent at once. That holds if the refusal is the first result for a peer
    /// that had no rules. Any other peer that refuses is probably rebooting, and gets time to start its proxy.
    fn is_absent_on_refusal(&self) -> bool {
        self.state().is_none() && self.proxy == PeerProxy::Unknown { had_rules: false }
    }

    /// Whether a removed peer's silence counts toward [`ABSENT_AFTER`].
    ///
    /// An absent peer's Services fall back to kube-proxy, which would send traffic to a dead node's remaining endpoints.
    /// Silence therefore counts only if both of these hold:
    /// - The peer may merely lack a proxy. If its proxy ran until the silence began, the node is probably dead.
    /// - The API server works, so Kubernetes can remove the endpoints of a dead node.
    fn may_become_absent(&self, watches_work: bool) -> bool {
        self.proxy != PeerProxy::Running && watches_work
    }

    fn advance_timers(&mut self, replies: &Replies, length: Duration) {
        let is_removed = self.is_removed();
        self.presence = match self.presence {
            _ if is_removed => Presence::Removed,
            Presence::Removed => Presence::AliveFor(length),
            Presence::AliveFor(time) => Presence::AliveFor(time.saturating_add(length)),
        };
        // This timer stays at zero while the peer is removed, so that a returning peer does not appear `Expired`.
        self.since_new_permit = if is_removed || replies.permits.contains(&Permit::New) {
            Duration::ZERO
        } else {
            self.since_new_permit.saturating_add(length)
        };
        self.since_standby_answer = if replies.is_standby {
            Duration::ZERO
        } else {
            self.since_standby_answer.saturating_add(length)
        };
    }

    /// `None` until the peer has replied or missed its first probes.
    pub(crate) fn state(&self) -> Option<PeerState> {
        if self.missed >= ABSENT_AFTER {
            return Some(PeerState::Absent);
        }
        match self.presence {
            Presence::Removed if self.since_answer < self.grace => Some(PeerState::Suspect),
            Presence::Removed => Some(PeerState::Down),
            Presence::AliveFor(_) if matches!(self.proxy, PeerProxy::Unknown { .. }) => None,
            Presence::AliveFor(time) => Some(self.state_while_alive(time)),
        }
    }

    fn state_while_alive(&self, alive_for: Duration) -> PeerState {
        if alive_for < JOINING_AFTER {
            return PeerState::Answering;
        }
        if alive_for < UP_AFTER {
            return PeerState::Joining;
        }
        if self.since_new_permit > self.interval * NEW_PERMIT_INTERVALS * MISSED_INTERVALS_TO_REMOVE {
            return PeerState::Expired;
        }
        if self.since_standby_answer < heartbeat_timeout(self.interval) {
            return PeerState::Standby;
        }
        PeerState::Up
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
        watches_work: bool,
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
            peer.record(&replies, peer.interval, watches_work);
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
