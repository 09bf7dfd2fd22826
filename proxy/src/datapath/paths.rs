//! Decides from probes whether the network between this node and each peer carries steered traffic.
//!
//! A round is a SYN and then an ACK to a port of a VIP. Like steered traffic, they have a foreign source, are untracked
//! in the output hook, and show a firewall one direction only. If only the SYN returns, the cause is a stateful
//! firewall. If it does not, the cause is a source filter or an eBPF datapath.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::Cause;

use crate::backend::SendError;
use crate::probe::{Checkpoint, Ids, Probe, ProbeKind, Results};
use crate::steering::{Protocol, foreign_address};

/// The interval between rounds on a path whose state is not in doubt. Other paths are probed at every tick.
const INTERVAL: Duration = Duration::from_secs(1);

/// Consecutive failed rounds that block a new path, and an open one. Random loss must not reach the second.
const FAILURES_IF_NEW: u32 = 6;
const FAILURES_IF_OPEN: u32 = 24;

/// Passed rounds that open a blocked path, before any relapse.
const PASSES: u32 = 10;
const MAX_DOUBLINGS: u32 = 5;

/// A peer's address on one network.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) node: String,
    /// Whether it answers liveness probes. The silence of a dead node says nothing about the path.
    pub(super) is_alive: bool,
    /// Whether it has been silent for the grace period. It then gets no traffic, so its path does not matter.
    pub(super) is_dead: bool,
    /// Set if it seems to have no rules. Probes then only test this node's output filter, which could be hiding the
    /// peer's answers too, and come from this address so that a refusal goes nowhere else.
    pub(super) own_source: Option<IpAddr>,
    /// Whether its proxy is too old to return probes. The path then counts as open.
    pub(super) is_legacy: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    New,
    Open,
    Blocked(Cause),
}

#[derive(Default)]
struct Path {
    node: String,
    is_dead: bool,
    /// Selects the port to probe. A firewall may admit only some Services.
    server: usize,
    state: State,
    round: Option<Round>,
    due: Duration,
    failures: u32,
    /// The cause of the last failure, and how many failures in a row had it.
    cause: Option<(Cause, u32)>,
    passes: u32,
    /// How often the path has opened after being blocked.
    recoveries: u32,
}

#[derive(Clone, Copy)]
struct Round {
    id: u16,
    was_alive: bool,
    error: Option<SendError>,
}

/// The paths to the peers, by their addresses.
#[derive(Default)]
pub(super) struct Paths(BTreeMap<IpAddr, Path>);

impl Paths {
    pub(super) fn awaits_results(&self) -> bool {
        self.0.values().any(|path| path.round.is_some())
    }

    /// Ends the previous round. Returns whether any path changed state.
    pub(super) fn evaluate(&mut self, targets: &BTreeMap<IpAddr, Target>, results: &Results) -> bool {
        let states =
            |paths: &Self| Vec::from_iter(paths.0.iter().map(|(via, path)| (*via, path.state, path.is_dead)));
        let before = states(self);
        self.0.retain(|via, _| targets.contains_key(via));
        for (via, target) in targets {
            let path = self.0.entry(*via).or_default();
            path.node.clone_from(&target.node);
            path.is_dead = target.is_dead;
            if target.is_legacy {
                (path.state, path.round, path.due) = (State::Open, None, Duration::MAX);
            } else if let Some(round) = path.round.take() {
                path.evaluate(round, target.is_alive, results);
            }
            if target.own_source.is_some() && !path.is_blocked_here() {
                path.state = State::New;
            }
            if !target.is_legacy && (path.due == Duration::MAX || target.is_alive && path.state == State::New)
            {
                path.due = Duration::ZERO;
            }
        }
        states(self) != before
    }

    /// Starts the rounds that are due. Without `servers`, probes go to the peer itself.
    pub(super) fn probe(
        &mut self,
        now: Duration,
        targets: &BTreeMap<IpAddr, Target>,
        ids: &mut Ids,
        (servers, probe_port): (&[SocketAddr], u16),
    ) -> Vec<Probe> {
        let mut probes = Vec::new();
        for (via, path) in self.0.iter_mut().filter(|(_, path)| path.due <= now) {
            let Some(target) = targets.get(via) else {
                continue;
            };
            let id = ids.next();
            path.round = Some(Round {
                id,
                was_alive: target.is_alive,
                error: None,
            });
            path.due = now + INTERVAL;
            let source = target.own_source.unwrap_or(foreign_address(Family::of(*via)));
            let server = servers.get(path.server % servers.len().max(1)).copied();
            let server = server.filter(|_| target.own_source.is_none());
            let destination = server.unwrap_or(SocketAddr::new(*via, probe_port));
            probes.extend([ProbeKind::Syn, ProbeKind::Ack].map(|kind| Probe {
                kind,
                protocol: Protocol::Tcp,
                source: SocketAddr::new(source, id),
                destination,
                via: *via,
                endpoint: None,
            }));
        }
        probes
    }

    pub(super) fn note_unsent(&mut self, via: IpAddr, error: SendError) {
        if let Some(round) = self.0.get_mut(&via).and_then(|path| path.round.as_mut()) {
            round.error = Some(error);
        }
    }

    /// Whether no round has decided about the path yet.
    pub(super) fn is_new(&self, via: IpAddr) -> bool {
        self.0.get(&via).is_none_or(|path| path.state == State::New)
    }

    pub(super) fn is_open(&self, via: IpAddr) -> bool {
        self.0.get(&via).is_some_and(|path| path.state == State::Open)
    }

    /// The cause and the peer's name for the first blocked path to one of these addresses.
    pub(super) fn blocked(&self, among: impl Fn(IpAddr) -> bool) -> Option<(Cause, &str)> {
        self.0.iter().find_map(|(via, path)| match path.state {
            State::Blocked(cause) if among(*via) && (is_local(cause) || !path.is_dead) => {
                Some((cause, path.node.as_str()))
            }
            _ => None,
        })
    }
}

impl Path {
    fn evaluate(&mut self, round: Round, is_alive: bool, results: &Results) {
        let passed = |checkpoint| results.contains(&(round.id, checkpoint));
        let outcome = (passed(Checkpoint::Returned), passed(Checkpoint::AckReturned));
        match (round.error, outcome) {
            (Some(SendError::Forbidden), _) => self.fail(Cause::ProbesUnavailable),
            (Some(SendError::Filtered), _) => self.fail(Cause::OutputFilter),
            (_, (true, true)) => self.pass(State::Open),
            (None, _) if !is_alive && self.is_blocked_here() => self.pass(State::New),
            _ if !(round.was_alive && is_alive) => self.failures = 0,
            (_, (true, false)) => self.fail(Cause::StatefulFirewall),
            (_, (false, _)) => {
                self.server = self.server.wrapping_add(1);
                self.fail(Cause::SourceFilter);
            }
        }
    }

    fn is_blocked_here(&self) -> bool {
        matches!(self.state, State::Blocked(cause) if is_local(cause))
    }

    fn pass(&mut self, next: State) {
        (self.failures, self.passes) = (0, self.passes.saturating_add(1));
        match self.state {
            State::Blocked(_) if self.passes < PASSES << self.recoveries.min(MAX_DOUBLINGS) => {}
            State::Blocked(_) => (self.state, self.recoveries) = (next, self.recoveries + 1),
            State::New | State::Open => self.state = next,
        }
    }

    fn fail(&mut self, cause: Cause) {
        let repeats = self
            .cause
            .filter(|(last, _)| *last == cause)
            .map_or(0, |(_, count)| count);
        self.cause = Some((cause, repeats.saturating_add(1)));
        self.failures = self.failures.saturating_add(1);
        let limit = match self.state {
            State::Open => FAILURES_IF_OPEN,
            State::New | State::Blocked(_) => FAILURES_IF_NEW,
        };
        match self.state {
            State::Blocked(_) if self.failures < limit => {}
            // One lost SYN must not change the reported cause.
            State::Blocked(_) if repeats < limit => self.passes = 0,
            _ if self.failures < limit => self.due = Duration::ZERO,
            _ => (self.state, self.passes) = (State::Blocked(cause), 0),
        }
    }
}

/// Whether a cause lies on this node rather than on the way to the peer.
pub(super) const fn is_local(cause: Cause) -> bool {
    matches!(cause, Cause::OutputFilter | Cause::ProbesUnavailable)
}
