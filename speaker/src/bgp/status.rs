//! Publishes a session's state to the API thread, the metrics and the log.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::bgp::bfd;
use ferrolb_core::bgp::config::Peer;
use ferrolb_core::bgp::failure::Failure;
use ferrolb_core::bgp::session::{Close, State};
use ferrolb_core::net::address::Family;
use ferrolb_crds::node_state::BgpError;
use tokio::sync::watch;

use super::BgpMetrics;

/// The sessions by peer.
pub(crate) type Statuses = BTreeMap<String, Status>;

/// The state of one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    /// Stays `Connect` between attempts, so that retries do not change the NodeState.
    pub(crate) state: State,
    /// The negotiated families that have a next hop.
    pub(crate) families: Vec<Family>,
    pub(crate) routes: usize,
    /// All routes have been sent.
    pub(crate) is_synced: bool,
    /// `None` for a peer without BFD.
    pub(crate) bfd: Option<bfd::State>,
    /// The last failure, which outlasts a recovery.
    pub(crate) failure: Option<Failure>,
}

/// Reports on one peer. Dropping it removes the peer's status and metrics.
pub(super) struct Reporter {
    peer: String,
    status: Status,
    /// The last warning since the session went up or down.
    logged: Option<Failure>,
    /// The reasons that have a series in the failure counter, which must be removed with the peer.
    counted: BTreeSet<&'static str>,
    statuses: watch::Sender<Statuses>,
    metrics: BgpMetrics,
}

/// A failure as the NodeState shows it.
pub(crate) fn error_of(failure: &Failure) -> BgpError {
    let mut error = BgpError::default();
    failure.reason().clone_into(&mut error.reason);
    error.message = failure.to_string();
    failure.fix().clone_into(&mut error.fix);
    error
}

impl Status {
    const fn disconnected(state: State, bfd: Option<bfd::State>) -> Self {
        Self {
            state,
            families: Vec::new(),
            routes: 0,
            is_synced: false,
            bfd,
            failure: None,
        }
    }

    pub(super) fn is_established(&self) -> bool {
        self.state == State::Established
    }

    pub(super) fn is_bfd_up(&self) -> bool {
        self.bfd == Some(bfd::State::Up)
    }
}

impl Reporter {
    pub(super) fn new(peer: String, statuses: watch::Sender<Statuses>, metrics: BgpMetrics) -> Self {
        let reporter = Self {
            peer,
            status: Status::disconnected(State::Idle, None),
            logged: None,
            counted: BTreeSet::new(),
            statuses,
            metrics,
        };
        reporter.publish();
        reporter
    }

    pub(super) fn is_established(&self) -> bool {
        self.status.is_established()
    }

    /// Replaces the status. The last failure is kept unless the status has one.
    pub(super) fn update(&mut self, mut status: Status) {
        status.failure = status.failure.or_else(|| self.status.failure.clone());
        if status == self.status {
            return;
        }
        let peer = self.peer.as_str();
        if status.is_established() && !self.is_established() {
            tracing::info!(event = "bgp_session_up", peer, "BGP session established");
            self.logged = None;
        }
        match (self.status.is_bfd_up(), status.is_bfd_up()) {
            (false, true) => tracing::info!(event = "bfd_up", peer, "BFD session up"),
            (true, false) => tracing::info!(event = "bfd_down", peer, "BFD session down"),
            _ => {}
        }
        self.status = status;
        self.publish();
    }

    pub(super) fn disconnected(&mut self, state: State, peer: &Peer) {
        self.update(Status::disconnected(state, peer.bfd.map(|_| bfd::State::Down)));
    }

    /// Reports the end of a session or of an attempt.
    pub(super) fn failed(&mut self, failure: Failure) {
        self.metrics.failed(&self.peer, failure.reason());
        self.counted.insert(failure.reason());
        if self.logged.as_ref() != Some(&failure) {
            self.logged = Some(failure.clone());
            tracing::warn!(
                event = "bgp_session_down",
                peer = self.peer,
                reason = failure.reason(),
                error = %failure,
                fix = failure.fix(),
                "BGP session down"
            );
        }
        self.record(failure);
    }

    /// Reports a fault that an established session survives, or with `None` its end. Unlike other failures, it then
    /// disappears from the status.
    pub(super) fn degraded(&mut self, failure: Option<Failure>) {
        if !self.is_established() {
            return;
        }
        let Some(failure) = failure else {
            let is_survivable = |failure: &mut Failure| Failure::is_survivable(failure.reason());
            if self.status.failure.take_if(is_survivable).is_some() {
                self.logged = None;
                self.publish();
            }
            return;
        };
        if self.logged.as_ref() != Some(&failure) {
            self.logged = Some(failure.clone());
            tracing::warn!(
                event = "bgp_session_degraded",
                peer = self.peer,
                reason = failure.reason(),
                error = %failure,
                fix = failure.fix(),
                "BGP session degraded"
            );
            self.record(failure);
        }
    }

    /// Reports that this speaker ends the session.
    pub(super) fn closed(&self, why: Close) {
        if self.is_established() {
            tracing::info!(event = "bgp_session_closed", peer = self.peer, reason = ?why, "Closing BGP session");
        }
    }

    fn record(&mut self, failure: Failure) {
        self.status.failure = Some(failure);
        self.publish();
    }

    fn publish(&self) {
        self.metrics.set(&self.peer, &self.status);
        self.statuses.send_modify(|statuses| {
            statuses.insert(self.peer.clone(), self.status.clone());
        });
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.metrics.remove(&self.peer, &self.counted);
        self.statuses.send_modify(|statuses| {
            statuses.remove(&self.peer);
        });
    }
}
