//! Decides from probes whether the network between this node and each peer carries steered traffic.
//!
//! A network that carries ordinary traffic may still drop steered packets. They keep the client's source address, which
//! looks spoofed. They bypass conntrack in the output hook. And a firewall between the nodes sees only one direction of
//! their connection, because replies go straight to the client.
//!
//! A round imitates such packets: it sends a SYN and an ACK for a VIP's port to the peer, whose rules send both back.
//! Separate liveness probes, which are ordinary UDP, show whether the peer is up. A lost round counts against the path
//! only while the peer answers those.
//!
//! For example, a hypervisor's stateful firewall passes the SYN, but drops the ACK because it saw no SYN-ACK. The
//! rounds then speed up from one to four a second, and the 16th failure blocks the path with the cause
//! `StatefulFirewall`. Had the SYN vanished too, the cause would be `SourceFilter`: an IP filter or an eBPF datapath.
//!
//! [Glossary](ferrolb_core::glossary): liveness probe, path probe, round, verdict.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::Cause;

use super::evidence::{Evidence, MAX_DELAY, Outcome, Scope};
use crate::backend::SendError;
use crate::backend::probe::{Checkpoint, Ids, Probe, ProbeKind, Results};
use crate::steering::{Protocol, dummy_address};

/// The interval between rounds on a path whose state is not in doubt. Other paths are probed at every tick.
const INTERVAL: Duration = Duration::from_secs(1);

/// How long the other end of a blocked path may take to notice that too, and to publish it.
const REPORTED_WITHIN: Duration = Duration::from_secs(5);

/// What the liveness probes say about the peer at the far end of a path.
#[derive(Clone, Debug)]
pub(super) struct Target {
    /// Whether the peer answers. The silence of a dead node says nothing about the path.
    pub(super) is_alive: bool,
    /// Whether the peer has been silent for the whole grace period. It then gets no traffic, so its path does not
    /// matter.
    pub(super) is_dead: bool,
    /// The source address for probes to a peer that seems to have no FerroLB rules. Such a peer answers with resets, so
    /// this is the node's real address. `None` for all other peers, whose probes come from an address that no host has.
    ///
    /// A peer without rules cannot return probes. It is probed anyway, because the real fault may be an output filter
    /// on this node, which shows as an error in sending.
    pub(super) own_source: Option<IpAddr>,
}

impl Target {
    const fn has_rules(&self) -> bool {
        self.own_source.is_none()
    }
}

/// A path that does not carry steered traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Blocked {
    pub(crate) cause: Cause,
    /// Whether the peer has had time to react: the path has been blocked for [`REPORTED_WITHIN`], and its latest round
    /// did not pass.
    pub(super) is_settled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// No round has shown the path to be open or blocked.
    New,
    Open,
    Blocked(Blocked),
}

struct Path {
    /// The latest value of [`Target::is_dead`].
    is_dead: bool,
    state: State,
    /// Counts the rounds' outcomes. It has a verdict, the cause, once enough rounds in a row have failed.
    evidence: Evidence<Cause>,
    /// When the path was last seen without a verdict.
    last_unblocked: Duration,
    /// Selects the port to probe. A firewall may admit only some Services.
    server_index: usize,
    /// The rounds that may still return, the latest last.
    rounds: Vec<Round>,
    awaits_results: bool,
    /// When to start the next round.
    due: Duration,
}

/// One SYN and one ACK.
#[derive(Clone, Copy)]
struct Round {
    /// The source port of both probes, which identifies their results.
    id: u16,
    started: Duration,
    server_index: usize,
    /// Whether the peer was alive when the round started.
    was_alive: bool,
    /// Why a probe could not be sent.
    error: Option<SendError>,
}

impl Round {
    fn syn_returned(&self, results: &Results) -> bool {
        results.contains(&(self.id, Checkpoint::Returned))
    }

    fn both_returned(&self, results: &Results) -> bool {
        self.syn_returned(results) && results.contains(&(self.id, Checkpoint::AckReturned))
    }
}

/// The most that came back of any recent round.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Returned {
    Nothing,
    OnlySyn,
    Both,
}

#[derive(Default)]
pub(crate) struct Paths {
    /// By the peer's address, called `via`. A peer on several steered networks has a path on each.
    paths: BTreeMap<IpAddr, Path>,
}

impl Paths {
    pub(super) fn awaits_results(&self) -> bool {
        self.paths.values().any(|path| path.awaits_results)
    }

    /// Ends the previous round. Returns whether any path changed state.
    pub(super) fn evaluate(
        &mut self,
        now: Duration,
        targets: &BTreeMap<IpAddr, Target>,
        results: &Results,
    ) -> bool {
        let before = self.snapshot();
        self.paths.retain(|via, _| targets.contains_key(via));
        for (via, target) in targets {
            let path = self.paths.entry(*via).or_insert_with(|| Path::new(now));
            path.is_dead = target.is_dead;
            if path.awaits_results {
                path.evaluate(now, target, results);
            }
            if path.is_in_doubt(target) {
                path.due = Duration::ZERO;
            }
        }
        self.snapshot() != before
    }

    /// Everything that callers can observe about the paths, for detecting a change.
    fn snapshot(&self) -> impl PartialEq + use<> {
        Vec::from_iter(
            self.paths
                .iter()
                .map(|(via, path)| (*via, path.state, path.is_dead)),
        )
    }

    /// Starts the rounds that are due, and returns their probes. These are addressed to one of `servers`, which are
    /// ports of VIPs, or else to the peer's own `probe_port`.
    pub(super) fn probe(
        &mut self,
        now: Duration,
        targets: &BTreeMap<IpAddr, Target>,
        ids: &mut Ids,
        servers: &[SocketAddr],
        probe_port: u16,
    ) -> Vec<Probe> {
        let mut probes = Vec::new();
        for (via, path) in self.paths.iter_mut().filter(|(_, path)| path.due <= now) {
            let Some(target) = targets.get(via) else {
                continue;
            };
            let id = ids.next();
            path.start_round(now, id, target);
            let source = target.own_source.unwrap_or(dummy_address(Family::of(*via)));
            let destination = match servers.get(path.server_index % servers.len().max(1)) {
                Some(server) if target.has_rules() => *server,
                _ => SocketAddr::new(*via, probe_port),
            };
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

    /// Records that a probe of the latest round could not be sent.
    pub(super) fn note_unsent(&mut self, via: IpAddr, error: SendError) {
        if let Some(round) = self.paths.get_mut(&via).and_then(|path| path.rounds.last_mut()) {
            round.error = Some(error);
        }
    }

    /// Whether no round has decided about the path yet.
    pub(crate) fn is_untested(&self, via: IpAddr) -> bool {
        self.paths.get(&via).is_none_or(|path| path.state == State::New)
    }

    pub(crate) fn is_open(&self, via: IpAddr) -> bool {
        self.paths.get(&via).is_some_and(|path| path.state == State::Open)
    }

    /// Why a path is blocked. The path to a dead peer counts only if the cause is on this node.
    pub(crate) fn blocked(&self, via: IpAddr) -> Option<Blocked> {
        let path = self.paths.get(&via)?;
        match path.state {
            State::Blocked(blocked) if is_on_this_node(blocked.cause) || !path.is_dead => Some(blocked),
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
            last_unblocked: now,
            server_index: 0,
            rounds: Vec::new(),
            awaits_results: false,
            due: Duration::ZERO,
        }
    }

    /// Whether to probe at every tick: the path has begun to fail, or a live peer waits for its first result.
    fn is_in_doubt(&self, target: &Target) -> bool {
        self.evidence.is_confirming() || (target.is_alive && self.state == State::New)
    }

    fn start_round(&mut self, now: Duration, id: u16, target: &Target) {
        self.rounds.retain(|round| now < round.started + MAX_DELAY);
        self.rounds.push(Round {
            id,
            started: now,
            server_index: self.server_index,
            was_alive: target.is_alive,
            error: None,
        });
        self.awaits_results = true;
        self.due = now + INTERVAL;
    }

    fn evaluate(&mut self, now: Duration, target: &Target, results: &Results) {
        self.awaits_results = false;
        let Some(latest) = self.rounds.last().copied() else {
            return;
        };
        self.choose_server(results);
        let returned = self.take_returned(results);
        let outcome = self.judge(latest, returned, target);
        self.evidence.observe(now, outcome);
        self.state = self.next_state(now, outcome, returned, target);
        if self.evidence.verdict().is_none() {
            self.last_unblocked = now;
        }
    }

    /// Stays with a port whose SYN has returned, and otherwise tries the next one.
    fn choose_server(&mut self, results: &Results) {
        self.server_index = match self.rounds.iter().rfind(|round| round.syn_returned(results)) {
            Some(round) => round.server_index,
            None => self.server_index.wrapping_add(1),
        };
    }

    /// Looks at all recent rounds, because a link may be slow. A complete round is removed with those before it, so
    /// that it counts only once.
    fn take_returned(&mut self, results: &Results) -> Returned {
        if let Some(complete) = self.rounds.iter().rposition(|round| round.both_returned(results)) {
            self.rounds.drain(..=complete);
            return Returned::Both;
        }
        if self.rounds.iter().any(|round| round.syn_returned(results)) {
            return Returned::OnlySyn;
        }
        Returned::Nothing
    }

    /// What the latest round says about the path.
    fn judge(&self, latest: Round, returned: Returned, target: &Target) -> Outcome<Cause> {
        match latest.error {
            Some(SendError::Forbidden) => return Outcome::Failed(Cause::ProbesUnavailable),
            Some(SendError::Filtered) => return Outcome::Failed(Cause::OutputFilter),
            Some(SendError::Other) | None => {}
        }
        if returned == Returned::Both {
            return Outcome::Passed;
        }
        // A silent peer returns nothing, but a successful send shows that a fault on this node is gone.
        let had_local_fault = self.evidence.verdict().is_some_and(is_on_this_node);
        if had_local_fault && latest.error.is_none() && !target.is_alive {
            return Outcome::Passed;
        }
        if !latest.was_alive || !target.is_alive {
            return Outcome::Inconclusive;
        }
        if returned == Returned::OnlySyn {
            return Outcome::Failed(Cause::StatefulFirewall);
        }
        Outcome::Failed(Cause::SourceFilter)
    }

    /// The state after a round. A peer without rules returns no probes, so only a local fault can block its path.
    fn next_state(
        &self,
        now: Duration,
        outcome: Outcome<Cause>,
        returned: Returned,
        target: &Target,
    ) -> State {
        if let Some(cause) = self.evidence.verdict()
            && (target.has_rules() || is_on_this_node(cause))
        {
            // One end of a blocked path must stop steering, so that all nodes agree on which node to skip (see
            // `partition`). If the path is settled and the peer still steers, this node may be the one to stop.
            //
            // Suppose that n2 has stopped, and the firewall is then removed. n2 may resume before n1 has the three
            // passed rounds that end its verdict. n1 would then stop needlessly. To prevent that, the first passed
            // round already clears `is_settled`.
            let is_settled = now >= self.last_unblocked + REPORTED_WITHIN && outcome != Outcome::Passed;
            return State::Blocked(Blocked { cause, is_settled });
        }
        if !target.has_rules() {
            return State::New;
        }
        if returned == Returned::Both || self.state == State::Open {
            return State::Open;
        }
        State::New
    }
}

/// Whether a cause lies on this node rather than on the way to the peer.
pub(crate) const fn is_on_this_node(cause: Cause) -> bool {
    matches!(cause, Cause::OutputFilter | Cause::ProbesUnavailable)
}

/// Whether steered datagrams cross a path that is blocked for this cause. `StatefulFirewall` concerns only TCP's
/// handshake, and `ProbesUnavailable` only means that this node may not send probes.
pub(crate) const fn passes_udp(cause: Cause) -> bool {
    matches!(cause, Cause::StatefulFirewall | Cause::ProbesUnavailable)
}

#[cfg(test)]
impl Paths {
    /// Makes a path blocked, or else open, without probing it.
    pub(super) fn set(&mut self, via: IpAddr, blocked: Option<Blocked>) {
        let mut path = Path::new(Duration::ZERO);
        path.state = blocked.map_or(State::Open, State::Blocked);
        self.paths.insert(via, path);
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Failed, Inconclusive, Passed};
    use super::*;

    const ALIVE: Target = Target {
        is_alive: true,
        is_dead: false,
        own_source: None,
    };
    const SILENT: Target = Target {
        is_alive: false,
        ..ALIVE
    };
    const SENT: Round = Round {
        id: 1,
        started: Duration::ZERO,
        server_index: 0,
        was_alive: true,
        error: None,
    };

    #[test]
    fn the_missing_probe_names_the_cause_while_the_peer_is_alive() {
        let judge = |returned, target| Path::new(Duration::ZERO).judge(SENT, returned, target);
        assert_eq!(judge(Returned::Both, &ALIVE), Passed);
        assert_eq!(judge(Returned::OnlySyn, &ALIVE), Failed(Cause::StatefulFirewall));
        assert_eq!(judge(Returned::Nothing, &ALIVE), Failed(Cause::SourceFilter));
        assert_eq!(judge(Returned::Nothing, &SILENT), Inconclusive);
    }

    #[test]
    fn a_local_fault_is_found_and_cleared_without_the_peer() {
        let mut path = Path::new(Duration::ZERO);
        let filtered = Round {
            error: Some(SendError::Filtered),
            ..SENT
        };
        assert_eq!(
            path.judge(filtered, Returned::Nothing, &SILENT),
            Failed(Cause::OutputFilter)
        );
        path.evidence = Evidence::inherit(Scope::Path, Duration::ZERO, Cause::OutputFilter);
        assert_eq!(path.judge(SENT, Returned::Nothing, &SILENT), Passed);
    }
}
