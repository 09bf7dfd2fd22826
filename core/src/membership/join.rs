//! The join loop: discovers peers at startup and after losing all of them.
//!
//! Gossip reaches only the peers that a speaker already knows. foca, the SWIM library, does not look for peers again
//! once it has none, so one lost datagram could isolate a speaker permanently. This loop therefore keeps sending
//! `Hello` to former members and to the *seeds*, the addresses where speakers may run. A speaker replies with
//! `Welcome`, which lets the sender join through it.
//!
//! For example, n1 starts with the seeds n2 and n3, and sends both a Hello every 300 ms. n2 replies, and n1 is then
//! *connected*: foca has an active peer. n1 still sends n3 a Hello every 500 ms. If n3 has formed a separate group
//! behind a partition, the groups merge when one of those Hellos gets through.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::time::Time;

/// The time between rounds of Hellos while this member has no peer.
const ALONE_INTERVAL: Duration = Duration::from_millis(300);
/// The most addresses contacted per round while this member has no peer.
const ALONE_FANOUT: usize = 32;
/// The time between rounds of Hellos while this member has peers.
const CONNECTED_INTERVAL: Duration = Duration::from_millis(500);
/// The most addresses contacted per round while this member has peers.
const CONNECTED_FANOUT: usize = 3;
/// Minimum time between rounds.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(50);
/// How long the pod's readiness waits for a first peer. After that, peers are assumed to be absent or unreachable.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Decides which addresses get a Hello, and when.
#[derive(Debug)]
pub(super) struct Join {
    seeds: BTreeSet<SocketAddr>,
    /// foca has an active peer.
    is_connected: bool,
    /// Joining has succeeded at least once.
    has_connected: bool,
    /// When the loop started.
    since: Time,
    /// When the next round is due.
    next: Time,
    /// The time of the last round.
    last_round: Option<Time>,
    /// The last address contacted; the next round continues after it.
    last: Option<SocketAddr>,
}

impl Join {
    pub(super) const fn new(now: Time) -> Self {
        Self {
            seeds: BTreeSet::new(),
            is_connected: false,
            has_connected: false,
            since: now,
            next: now,
            last_round: None,
            last: None,
        }
    }

    /// Replaces the seeds.
    pub(super) fn set_seeds(&mut self, seeds: BTreeSet<SocketAddr>, now: Time) {
        let has_new_seeds = !seeds.is_subset(&self.seeds);
        self.seeds = seeds;
        if has_new_seeds && !self.is_connected {
            self.next = self.next.min(now);
        }
    }

    /// Records that foca has an active peer.
    pub(super) const fn note_connected(&mut self) {
        self.is_connected = true;
        self.has_connected = true;
    }

    /// Records that foca has no active peer, or that the peers have declared this member down.
    pub(super) fn note_alone(&mut self, now: Time) {
        // Retry at once, because a member that was wrongly declared down is isolated until it is heard.
        let earliest = self
            .last_round
            .map_or(now, |last_round| last_round + MIN_ROUND_INTERVAL);
        self.next = self.next.min(now.max(earliest));
        self.is_connected = false;
    }

    /// Whether joining has succeeded once or timed out.
    pub(super) fn has_joined_or_timed_out(&self, now: Time) -> bool {
        self.has_connected || now.saturating_since(self.since) >= JOIN_TIMEOUT
    }

    pub(super) const fn poll_timeout(&self) -> Time {
        self.next
    }

    /// The addresses that are due a Hello. `known` lists members' addresses and whether they are active.
    pub(super) fn poll_hellos(
        &mut self,
        known: impl Iterator<Item = (SocketAddr, bool)>,
        now: Time,
    ) -> Vec<SocketAddr> {
        if now < self.next {
            return Vec::new();
        }
        let (interval, fanout) = if self.is_connected {
            (CONNECTED_INTERVAL, CONNECTED_FANOUT)
        } else {
            (ALONE_INTERVAL, ALONE_FANOUT)
        };
        self.next = now + interval;
        self.last_round = Some(now);

        let mut missing = self.seeds.clone();
        let mut active = BTreeSet::new();
        for (address, is_active) in known {
            if is_active {
                active.insert(address);
            } else {
                missing.insert(address);
            }
        }
        let mut missing: Vec<_> = missing.difference(&active).copied().collect();
        // Go on where the last round stopped, so that a long list is worked through.
        let resume_at = missing.partition_point(|address| Some(*address) <= self.last);
        missing.rotate_left(resume_at);
        missing.truncate(fanout);
        if let Some(last) = missing.last() {
            self.last = Some(*last);
        }
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(n: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, n], 7979))
    }

    fn mk_join(seeds: u8) -> Join {
        let mut join = Join::new(Time::ZERO);
        join.set_seeds((1..=seeds).map(address).collect(), Time::ZERO);
        join
    }

    #[test]
    fn contacts_every_seed_every_300_ms_while_alone() {
        let mut join = mk_join(3);
        let all: Vec<_> = (1..=3).map(address).collect();
        for now in [0, 300, 600] {
            let now = Time::from_millis(now);
            assert_eq!(join.poll_timeout(), now);
            let mut targets = join.poll_hellos(std::iter::empty(), now);
            targets.sort();
            assert_eq!(targets, all);
            assert_eq!(join.poll_hellos(std::iter::empty(), now), [], "once per round");
        }
    }

    #[test]
    fn rotates_through_missing_addresses_after_joining() {
        let mut join = mk_join(7);
        join.note_connected();
        let known = || [(address(1), true), (address(9), false)].into_iter();
        let mut rounds = Vec::new();
        for round in 0..4 {
            rounds.push(join.poll_hellos(known(), Time::from_millis(round * 500)));
        }
        let expected = [[2, 3, 4], [5, 6, 7], [9, 2, 3], [4, 5, 6]];
        assert_eq!(rounds, expected.map(|round| round.map(address).to_vec()));
    }

    #[test]
    fn retries_immediately_after_losing_all_peers() {
        let mut join = mk_join(1);
        join.note_connected();
        join.poll_hellos(std::iter::empty(), Time::ZERO);
        join.note_alone(Time::from_millis(70));
        assert_eq!(join.poll_timeout(), Time::from_millis(70));
        join.poll_hellos(std::iter::empty(), Time::from_millis(70));
        join.note_alone(Time::from_millis(80));
        assert_eq!(join.poll_timeout(), Time::from_millis(120), "but not in a storm");
    }

    #[test]
    fn attempt_ends_on_joining_or_after_two_seconds() {
        let mut join = mk_join(1);
        assert!(!join.has_joined_or_timed_out(Time::from_millis(1999)));
        assert!(join.has_joined_or_timed_out(Time::from_millis(2000)));
        join.note_connected();
        join.note_alone(Time::from_millis(6));
        assert!(
            join.has_joined_or_timed_out(Time::from_millis(6)),
            "joined once is joined"
        );
    }
}
