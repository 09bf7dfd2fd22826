//! A *case*: the investigation of whether a firewall or route keeps one client from this node's pods, for one port of a
//! VIP.
//!
//! A case opens when a flow of the client gets no reply. That is only a *suspicion*, because a port scan looks the
//! same. The proxy then runs *trials*: probes with the client's address, to one local endpoint after another. If none
//! fails, the client is *cleared*.
//!
//! If four trials in a row fail in the same way, the case has a *verdict*, and the client falls back to masquerading or
//! kube-proxy. Further trials recheck the verdict until they pass or the client goes idle.
//!
//! For example, with two local pods, the first trial passes, so the second tries the other pod. That trial fails, and
//! so do three more of the same pod, which makes the verdict. [`Evidence`] does the counting.
//!
//! A trial's probes go to a peer, which sends them back, so that they arrive like a client's steered packets.

use std::mem;
use std::net::SocketAddr;
use std::time::Duration;

use super::experiment::{Fault, Purpose};
use crate::backend::probe::Results;
use crate::health::clients::trial::{Progress, Trial};
use crate::health::evidence::{Evidence, Outcome, Scope};

/// How long a case without a verdict is kept. A cleared client gets no new case until then.
const SUSPICION_LIFETIME: Duration = Duration::from_secs(10);

/// The time without traffic after which a client's trials stop. Its verdict may then be evicted to make room for
/// another client's verdict.
const IDLE_AFTER: Duration = Duration::from_secs(60);

/// The time without traffic after which a client's verdict ends. It is long, because finding the obstacle again would
/// delay the client for seconds.
const GONE_AFTER: Duration = Duration::from_secs(600);

/// The most endpoints that must pass before a client is cleared.
const MAX_ENDPOINTS: usize = 8;

/// The number of extra trials that a suspicion gets while they are inconclusive.
const INCONCLUSIVE_RETRIES: usize = 2;

/// The number of trials that this node sends to itself after one did not come back from the peer. A firewall between
/// the nodes may admit only the Services' ports, and not the probe port.
const TRIALS_WITHOUT_PEER: u32 = 8;

pub(super) struct Case {
    evidence: Evidence<Fault>,
    state: State,
    activity: Activity,
    /// With a verdict, when it was reached. Before that, when the case was opened or a trial last failed.
    since: Duration,
    /// The number of trials that passed or were inconclusive. Each moves the case on to the next endpoint.
    trials_without_fault: usize,
    /// How many of the next trials bypass the peer.
    trials_without_peer: u32,
}

/// Where a case is in its cycle of trials.
enum State {
    /// The next trial should start as soon as possible.
    Due,
    Running {
        trial: Trial<Purpose>,
        started: Duration,
    },
    /// The verdict is rechecked one interval after the last trial started.
    AwaitingRecheck { last_started: Duration },
    /// No further trial starts.
    Cleared,
}

/// Whether the real client still sends. Both variants have the time of its last traffic.
#[derive(Clone, Copy)]
enum Activity {
    Active(Duration),
    Idle(Duration),
}

/// How a trial has ended.
pub(super) enum TrialEnd {
    Complete(Trial<Purpose>),
    /// Not all probes reached this node, so the trial shows nothing.
    ProbesLost,
}

impl Case {
    /// Opens a case. `verdict` is what the previous process had concluded, if anything.
    pub(super) const fn new(now: Duration, verdict: Option<Fault>) -> Self {
        Self {
            evidence: match verdict {
                Some(fault) => Evidence::inherit(Scope::Client, now, fault),
                None => Evidence::new(Scope::Client),
            },
            state: State::Due,
            activity: Activity::Active(now),
            since: now,
            trials_without_fault: 0,
            trials_without_peer: 0,
        }
    }

    pub(super) const fn verdict(&self) -> Option<Fault> {
        self.evidence.verdict()
    }

    /// Whether the latest trial showed a fault that is not yet the verdict.
    pub(super) const fn is_confirming(&self) -> bool {
        self.evidence.is_confirming()
    }

    pub(super) const fn since(&self) -> Duration {
        self.since
    }

    pub(super) const fn is_idle(&self) -> bool {
        matches!(self.activity, Activity::Idle(_))
    }

    /// Records that the real client has had traffic.
    pub(super) fn note_active(&mut self, now: Duration) {
        // A verdict expires 30 s after a trial last confirmed it, and an idle client gets no trials. Restart that time,
        // or the verdict would expire as soon as the client returns.
        if self.is_idle()
            && let Some(fault) = self.verdict()
        {
            self.evidence = Evidence::inherit(Scope::Client, now, fault);
        }
        self.activity = Activity::Active(now);
    }

    pub(super) const fn is_running(&self) -> bool {
        matches!(self.state, State::Running { .. })
    }

    /// Whether the next trial should go through a peer.
    pub(super) const fn uses_peer(&self) -> bool {
        self.trials_without_peer == 0
    }

    /// The endpoint for the next trial.
    pub(super) fn endpoint(&self, endpoints: &[SocketAddr]) -> Option<SocketAddr> {
        endpoints
            .get(self.trials_without_fault % endpoints.len().max(1))
            .copied()
    }

    /// When the next trial became due; `None` if none is due.
    pub(super) fn due_since(&self, now: Duration, recheck_interval: Duration) -> Option<Duration> {
        if self.is_idle() {
            return None;
        }
        let due = match self.state {
            State::Due => self.since,
            State::AwaitingRecheck { last_started } => last_started + recheck_interval,
            State::Running { .. } | State::Cleared => return None,
        };
        (due <= now).then_some(due)
    }

    pub(super) fn start(&mut self, now: Duration, trial: Trial<Purpose>) {
        self.state = State::Running { trial, started: now };
        self.trials_without_peer = self.trials_without_peer.saturating_sub(1);
    }

    /// Takes the running trial once it has ended. The caller then passes its outcome to [`Self::observe`].
    pub(super) fn poll(&mut self, now: Duration, results: &Results) -> Option<TrialEnd> {
        let State::Running { trial, started } = &mut self.state else {
            return None;
        };
        let progress = trial.poll(now, results);
        if progress == Progress::Waiting {
            return None;
        }
        if progress == Progress::Lost {
            self.trials_without_peer = TRIALS_WITHOUT_PEER;
        }
        let next = State::AwaitingRecheck {
            last_started: *started,
        };
        match mem::replace(&mut self.state, next) {
            State::Running { trial, .. } if progress == Progress::Complete => Some(TrialEnd::Complete(trial)),
            _ => Some(TrialEnd::ProbesLost),
        }
    }

    /// Records a trial's outcome. After a failure, the next trial uses the same endpoint, to confirm the fault there.
    pub(super) fn observe(&mut self, now: Duration, outcome: Outcome<Fault>, endpoint_count: usize) {
        if !matches!(outcome, Outcome::Failed(_)) {
            self.trials_without_fault = self.trials_without_fault.wrapping_add(1);
        } else if self.verdict().is_none() {
            self.since = now;
        }
        self.evidence.observe(now, outcome);
        if self.should_clear(outcome, endpoint_count) {
            self.state = State::Cleared;
        } else if self.verdict().is_none() || self.is_confirming() {
            self.state = State::Due;
        }
    }

    /// Whether enough endpoints were tried without finding a fault.
    fn should_clear(&self, latest: Outcome<Fault>, endpoint_count: usize) -> bool {
        if self.verdict().is_some() {
            return false;
        }
        let needed = endpoint_count.min(MAX_ENDPOINTS);
        match latest {
            Outcome::Failed(_) => false,
            Outcome::Passed => self.trials_without_fault >= needed,
            Outcome::Inconclusive => self.trials_without_fault >= needed + INCONCLUSIVE_RETRIES,
        }
    }

    /// Drops the evidence so far, and starts no further trial.
    pub(super) fn clear(&mut self) {
        self.evidence = Evidence::new(Scope::Client);
        self.state = State::Cleared;
    }

    /// Applies the timeouts. An idle client's verdict does not expire, because no trial could confirm it.
    pub(super) fn expire(&mut self, now: Duration) {
        let Activity::Active(last_traffic) = self.activity else {
            return;
        };
        if now >= last_traffic + IDLE_AFTER {
            self.activity = Activity::Idle(last_traffic);
        } else {
            self.evidence.expire(now);
        }
    }

    /// Whether the case can be forgotten.
    pub(super) fn is_over(&self, now: Duration) -> bool {
        if let Activity::Idle(last_traffic) = self.activity {
            return self.verdict().is_none() || now >= last_traffic + GONE_AFTER;
        }
        if self.verdict().is_some() || self.is_running() {
            return false;
        }
        now >= self.since + SUSPICION_LIFETIME
    }
}

#[cfg(test)]
mod tests {
    use ferrolb_crds::datapath::{Cause, Step};

    use super::*;

    const START: Duration = Duration::ZERO;

    #[test]
    fn a_client_is_cleared_once_each_endpoint_was_tried() {
        for (outcome, endpoints, trials) in [
            (Outcome::Passed, 3, 3),
            (Outcome::Passed, 20, 8),
            (Outcome::Inconclusive, 3, 5),
        ] {
            let mut case = Case::new(START, None);
            for _ in 0..trials {
                assert!(matches!(case.state, State::Due));
                case.observe(START, outcome, endpoints);
            }
            assert!(matches!(case.state, State::Cleared));
            assert!(!case.is_over(START));
            assert!(case.is_over(SUSPICION_LIFETIME));
        }
    }

    #[test]
    fn an_idle_client_keeps_its_verdict_without_trials_until_it_is_gone() {
        let fault = Fault {
            step: Step::Masquerade,
            cause: Cause::ForwardFilter,
        };
        let mut case = Case::new(START, Some(fault));
        case.expire(IDLE_AFTER);
        assert_eq!(case.due_since(IDLE_AFTER, Duration::ZERO), None);
        assert!(!case.is_over(GONE_AFTER / 2));
        assert!(case.is_over(GONE_AFTER));

        case.note_active(GONE_AFTER / 2);
        case.expire(GONE_AFTER / 2);
        assert_eq!(case.verdict(), Some(fault));
    }
}
