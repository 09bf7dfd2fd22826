//! The failure detection timeouts for one member.
//!
//! Probing starts after 2.5 of the member's heartbeat intervals, and the member is down after 3.5. By then three
//! heartbeats are missing, and direct and indirect probes have failed for a full interval.
//!
//! A member is monitored for any of three reasons: it sends heartbeats to this node, the slower SWIM membership
//! protocol has declared it down, or a peer has reported that its heartbeats stopped.

use std::time::Duration;

use crate::time::Time;

/// Probe rounds within the one interval of probing.
const PROBE_ROUNDS: u32 = 5;

/// Monitors one member. Its times are on a clock that stops while this process is stalled, so that a local stall does
/// not count as the member's silence.
#[derive(Debug)]
pub(super) struct Monitor {
    /// The member's heartbeat interval.
    interval: Duration,
    /// Another heartbeat is expected.
    is_sending: bool,
    /// SWIM considers the member down.
    pub(super) is_down_in_swim: bool,
    /// When the member was last known to be alive.
    alive: Time,
    probe: Option<Probe>,
}

/// A probe in progress.
#[derive(Clone, Copy, Debug)]
struct Probe {
    since: Time,
    /// When the next round is due.
    next: Time,
    /// The number of rounds sent.
    rounds: usize,
}

impl Monitor {
    pub(super) const fn new(alive: Time, interval: Duration) -> Self {
        Self {
            interval,
            is_sending: false,
            is_down_in_swim: false,
            alive,
            probe: None,
        }
    }

    /// Starts monitoring a member that was last alive at `alive`. Probes at once if it is overdue.
    pub(super) fn since(alive: Time, now: Time, interval: Duration) -> Self {
        let mut monitor = Self::new(alive, interval);
        if monitor.probes_at() <= now {
            monitor.probe = Some(Probe {
                since: now,
                next: now,
                rounds: 0,
            });
        }
        monitor
    }

    /// Records the time until the next heartbeat; zero means that none follows.
    pub(super) fn expect_next(&mut self, next: Duration) {
        self.is_sending = !next.is_zero();
        if self.is_sending {
            self.interval = next;
        }
    }

    /// Records that the member was alive at `at`. Ends the probe if that is recent enough.
    pub(super) fn note_alive(&mut self, at: Time, now: Time) {
        self.alive = self.alive.max(at);
        if now < self.probes_at() {
            self.probe = None;
        }
    }

    /// Whether another heartbeat is expected.
    pub(super) const fn is_sending(&self) -> bool {
        self.is_sending
    }

    /// Whether the member is monitored only because a peer reported it down.
    pub(super) const fn is_only_reported(&self) -> bool {
        !self.is_sending && !self.is_down_in_swim
    }

    /// Whether the monitor can be removed: no heartbeat is expected and the member is not suspected.
    pub(super) const fn is_idle(&self) -> bool {
        !self.is_sending && !self.is_down_in_swim && self.probe.is_none()
    }

    pub(super) const fn is_probing(&self) -> bool {
        self.probe.is_some()
    }

    /// Whether the probe timed out, so that the member is down.
    pub(super) fn has_timed_out(&self, now: Time) -> bool {
        self.probe.is_some_and(|probe| self.ends_at(probe) <= now)
    }

    /// The next deadline.
    pub(super) fn due(&self) -> Time {
        match self.probe {
            Some(probe) => probe.next.min(self.ends_at(probe)),
            None => self.probes_at(),
        }
    }

    /// Returns the index of the probe round that is due, if any.
    pub(super) fn poll_probe(&mut self, now: Time) -> Option<usize> {
        if now < self.due() {
            return None;
        }
        let probe = self.probe.get_or_insert(Probe {
            since: now,
            next: now,
            rounds: 0,
        });
        probe.next = now + self.interval / PROBE_ROUNDS;
        probe.rounds += 1;
        Some(probe.rounds - 1)
    }

    /// When a probe times out. The member gets a full interval to reply, even if probing started late.
    fn ends_at(&self, probe: Probe) -> Time {
        probe.since.max(self.probes_at()) + self.interval
    }

    /// When the member is overdue, and probing starts.
    fn probes_at(&self) -> Time {
        self.alive + self.interval * 5 / 2
    }
}
