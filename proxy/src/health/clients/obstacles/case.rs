//! The trials of one client of one frontend.

use std::net::SocketAddr;
use std::time::Duration;

use super::experiment::{Fault, Purpose};
use crate::backend::probe::Results;
use crate::health::clients::trial::{Progress, Trial};
use crate::health::evidence::{Evidence, Outcome, Scope};

/// How long a cleared client is not suspected again.
const REST: Duration = Duration::from_secs(10);

/// A client without traffic for this long is no longer imitated, and its verdict makes room for any other.
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// Its verdict ends only after this long, because finding the obstacle again would delay it for seconds.
const GONE_AFTER: Duration = Duration::from_secs(600);

/// A suspicion is tried on so many endpoints at most.
const MAX_ENDPOINTS: usize = 8;

/// Inconclusive trials of a suspicion that are repeated.
const RETRIES: usize = 2;

/// After a trial that did not come back, so many bypass the peer. A firewall may admit only the Services' ports.
const LOCAL_TRIALS: u32 = 8;

pub(super) struct Case {
    evidence: Evidence<Fault>,
    /// When the suspicion arose or last grew. That of a verdict is when it was reached.
    since: Duration,
    /// When the client last had traffic.
    active: Duration,
    is_idle: bool,
    trial: Option<Trial<Purpose>>,
    /// When the last trial started; `None` if the next is due at once.
    tried: Option<Duration>,
    is_cleared: bool,
    /// Selects the endpoint.
    round: usize,
    local_trials: u32,
}

impl Case {
    pub(super) const fn new(now: Duration, verdict: Option<Fault>) -> Self {
        Self {
            evidence: match verdict {
                Some(fault) => Evidence::inherit(Scope::Client, now, fault),
                None => Evidence::new(Scope::Client),
            },
            since: now,
            active: now,
            is_idle: false,
            trial: None,
            tried: None,
            is_cleared: false,
            round: 0,
            local_trials: 0,
        }
    }

    pub(super) const fn verdict(&self) -> Option<Fault> {
        self.evidence.verdict()
    }

    pub(super) const fn is_confirming(&self) -> bool {
        self.evidence.is_mounting()
    }

    pub(super) const fn since(&self) -> Duration {
        self.since
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.is_idle
    }

    pub(super) const fn note_active(&mut self, now: Duration) {
        if let (true, Some(fault)) = (self.is_idle, self.verdict()) {
            self.evidence = Evidence::inherit(Scope::Client, now, fault);
        }
        (self.active, self.is_idle) = (now, false);
    }

    pub(super) const fn is_running(&self) -> bool {
        self.trial.is_some()
    }

    pub(super) const fn uses_peer(&self) -> bool {
        self.local_trials == 0
    }

    pub(super) fn endpoint(&self, endpoints: &[SocketAddr]) -> Option<SocketAddr> {
        endpoints.get(self.round % endpoints.len().max(1)).copied()
    }

    /// Since when a trial is due, if a verdict is checked at this interval.
    pub(super) fn due(&self, now: Duration, interval: Duration) -> Option<Duration> {
        let due = self.tried.map_or(self.since, |tried| tried + interval);
        (!self.is_cleared && !self.is_idle && self.trial.is_none() && due <= now).then_some(due)
    }

    pub(super) fn start(&mut self, now: Duration, trial: Trial<Purpose>) {
        (self.trial, self.tried) = (Some(trial), Some(now));
        self.local_trials = self.local_trials.saturating_sub(1);
    }

    /// Returns the running trial once it has ended, and whether it is complete.
    pub(super) fn poll(&mut self, now: Duration, results: &Results) -> Option<(Trial<Purpose>, bool)> {
        let progress = self.trial.as_mut()?.poll(now, results);
        if progress == Progress::Lost {
            self.local_trials = LOCAL_TRIALS;
        }
        let trial = self.trial.take_if(|_| progress != Progress::Waiting)?;
        Some((trial, progress == Progress::Complete))
    }

    /// A fault is confirmed on the endpoint that showed it. Any other outcome moves on to the next of so many.
    pub(super) fn observe(&mut self, now: Duration, outcome: Outcome<Fault>, endpoints: usize) {
        if self.verdict().is_none() && matches!(outcome, Outcome::Failed(_)) {
            self.since = now;
        }
        self.evidence.observe(now, outcome);
        if self.verdict().is_none() || self.is_confirming() {
            self.tried = None;
        }
        let rounds = match outcome {
            Outcome::Failed(_) => return,
            Outcome::Passed => endpoints.min(MAX_ENDPOINTS),
            Outcome::Inconclusive => endpoints.min(MAX_ENDPOINTS) + RETRIES,
        };
        self.round = self.round.wrapping_add(1);
        self.is_cleared = self.verdict().is_none() && self.round >= rounds;
    }

    /// Drops the evidence so far, and starts no further trial.
    pub(super) fn clear(&mut self) {
        (self.evidence, self.trial, self.is_cleared) = (Evidence::new(Scope::Client), None, true);
    }

    /// Returns whether the case goes on.
    pub(super) fn expire(&mut self, now: Duration) -> bool {
        self.is_idle = now >= self.active + IDLE_AFTER;
        if self.is_idle {
            return self.verdict().is_some() && now < self.active + GONE_AFTER;
        }
        self.evidence.expire(now);
        self.verdict().is_some() || self.is_running() || now < self.since + REST
    }
}
