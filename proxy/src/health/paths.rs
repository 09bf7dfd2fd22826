//! Decides from probes whether the network between this node and each peer carries steered traffic.
//!
//! A round is a SYN and then an ACK to a port of a VIP. Like steered traffic, they have a foreign source, are untracked
//! in the output hook, and show a firewall one direction only. If only the SYN returns, the cause is a stateful
//! firewall. If it does not, the cause is a source filter or an eBPF datapath. The liveness probes are the control.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::Cause;

use super::evidence::{Evidence, MAX_DELAY, Outcome, Scope};
use crate::backend::SendError;
use crate::backend::probe::{Checkpoint, Ids, Probe, ProbeKind, Results};
use crate::steering::{Protocol, foreign_address};

/// The interval between rounds on a path whose state is not in doubt. Other paths are probed at every tick.
const INTERVAL: Duration = Duration::from_secs(1);

/// By this time, the other end of a blocked path has found out too, and has published what it found.
const REPORTED_WITHIN: Duration = Duration::from_secs(5);

/// A peer's address on one network.
#[derive(Clone, Debug)]
pub(super) struct Target {
    /// Whether it answers liveness probes. The silence of a dead node says nothing about the path.
    pub(super) is_alive: bool,
    /// Whether it has been silent for the grace period. It then gets no traffic, so its path does not matter.
    pub(super) is_dead: bool,
    /// Set if it seems to have no rules. Probes then only test this node's output filter, which could be hiding the
    /// peer's answers too, and come from this address so that a refusal goes nowhere else.
    pub(super) own_source: Option<IpAddr>,
}

/// A path that does not carry steered traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Blocked {
    pub(crate) cause: Cause,
    /// Whether it has been blocked for [`REPORTED_WITHIN`], and is not recovering.
    pub(super) is_settled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    New,
    Open,
    Blocked(Blocked),
}

struct Path {
    is_dead: bool,
    state: State,
    evidence: Evidence<Cause>,
    /// When the path was last seen without a verdict.
    unblocked: Duration,
    /// Selects the port to probe. A firewall may admit only some Services.
    server: usize,
    /// The rounds that may still return, the latest last.
    rounds: Vec<Round>,
    is_waiting: bool,
    due: Duration,
}

#[derive(Clone, Copy)]
struct Round {
    id: u16,
    started: Duration,
    server: usize,
    was_alive: bool,
    error: Option<SendError>,
}

/// The paths to the peers, by their addresses.
#[derive(Default)]
pub(crate) struct Paths(BTreeMap<IpAddr, Path>);

impl Paths {
    pub(super) fn awaits_results(&self) -> bool {
        self.0.values().any(|path| path.is_waiting)
    }

    /// Ends the previous round. Returns whether any path changed state.
    pub(super) fn evaluate(
        &mut self,
        now: Duration,
        targets: &BTreeMap<IpAddr, Target>,
        results: &Results,
    ) -> bool {
        let states =
            |paths: &Self| Vec::from_iter(paths.0.iter().map(|(via, path)| (*via, path.state, path.is_dead)));
        let before = states(self);
        self.0.retain(|via, _| targets.contains_key(via));
        for (via, target) in targets {
            let path = self.0.entry(*via).or_insert_with(|| Path::new(now));
            path.is_dead = target.is_dead;
            if path.is_waiting {
                path.evaluate(now, target, results);
            }
            if path.evidence.is_mounting() || target.is_alive && path.state == State::New {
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
            path.rounds.retain(|round| now < round.started + MAX_DELAY);
            path.rounds.push(Round {
                id,
                started: now,
                server: path.server,
                was_alive: target.is_alive,
                error: None,
            });
            (path.is_waiting, path.due) = (true, now + INTERVAL);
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
        if let Some(round) = self.0.get_mut(&via).and_then(|path| path.rounds.last_mut()) {
            round.error = Some(error);
        }
    }

    /// Whether no round has decided about the path yet.
    pub(crate) fn is_new(&self, via: IpAddr) -> bool {
        self.0.get(&via).is_none_or(|path| path.state == State::New)
    }

    pub(crate) fn is_open(&self, via: IpAddr) -> bool {
        self.0.get(&via).is_some_and(|path| path.state == State::Open)
    }

    pub(crate) fn blocked(&self, via: IpAddr) -> Option<Blocked> {
        let path = self.0.get(&via)?;
        match path.state {
            State::Blocked(blocked) if is_local(blocked.cause) || !path.is_dead => Some(blocked),
            _ => None,
        }
    }
}

impl Path {
    const fn new(now: Duration) -> Self {
        Self {
            is_dead: false,
            state: State::New,
            evidence: Evidence::new(Scope::Path),
            unblocked: now,
            server: 0,
            rounds: Vec::new(),
            is_waiting: false,
            due: Duration::ZERO,
        }
    }

    fn evaluate(&mut self, now: Duration, target: &Target, results: &Results) {
        self.is_waiting = false;
        let Some(latest) = self.rounds.last().copied() else {
            return;
        };
        let passed = |round: &Round, checkpoint| results.contains(&(round.id, checkpoint));
        let has_syn = |round: &Round| passed(round, Checkpoint::Returned);
        let has_both = |round: &Round| has_syn(round) && passed(round, Checkpoint::AckReturned);
        let (syn, both) = (
            self.rounds.iter().rfind(|round| has_syn(round)),
            self.rounds.iter().rposition(has_both),
        );
        self.server = syn.map_or(self.server.wrapping_add(1), |round| round.server);
        // Each round counts once.
        self.rounds.drain(..both.map_or(0, |index| index + 1));
        let outcome = match latest.error {
            Some(SendError::Forbidden) => Outcome::Failed(Cause::ProbesUnavailable),
            Some(SendError::Filtered) => Outcome::Failed(Cause::OutputFilter),
            _ if both.is_some() => Outcome::Passed,
            None if !target.is_alive && self.evidence.verdict().is_some_and(is_local) => Outcome::Passed,
            _ if !(latest.was_alive && target.is_alive) => Outcome::Inconclusive,
            _ if self.rounds.iter().any(has_syn) => Outcome::Failed(Cause::StatefulFirewall),
            _ => Outcome::Failed(Cause::SourceFilter),
        };
        self.evidence.observe(now, outcome);
        let has_rules = target.own_source.is_none();
        let verdict = self.evidence.verdict();
        self.state = match verdict.filter(|cause| has_rules || is_local(*cause)) {
            Some(cause) => State::Blocked(Blocked {
                cause,
                // The other end may find the path open first, and end its isolation.
                is_settled: now >= self.unblocked + REPORTED_WITHIN && outcome != Outcome::Passed,
            }),
            None if has_rules && (both.is_some() || self.state == State::Open) => State::Open,
            None => State::New,
        };
        if verdict.is_none() {
            self.unblocked = now;
        }
    }
}

/// Whether a cause lies on this node rather than on the way to the peer.
pub(crate) const fn is_local(cause: Cause) -> bool {
    matches!(cause, Cause::OutputFilter | Cause::ProbesUnavailable)
}

/// Whether steered datagrams cross a path that is blocked for this cause.
pub(crate) const fn passes_udp(cause: Cause) -> bool {
    matches!(cause, Cause::StatefulFirewall | Cause::ProbesUnavailable)
}
