//! Finds out whether Cilium sends the replies of this node's pods through netfilter.
//!
//! The rules translate a steered packet to a pod's address, and conntrack must translate the reply back. With Cilium's
//! *BPF host routing*, the reply goes from the pod straight to the network interface, and the client ignores it. The
//! same happens if Cilium exempts pods from conntrack. Cilium's ConfigMap cannot tell, because each agent applies it
//! only when it restarts.
//!
//! A probe that waits for a pod's reply would mistake a network policy for this fault. But both settings also apply
//! to the packets that *arrive* for a pod, before any policy does. So a peer sends this node path probes that are
//! addressed to its pods:
//!
//! | Probe | Passes Cilium | With BPF host routing | Without conntrack |
//! |---|---|---|---|
//! | The test, to the probe port | Yes | Goes to the pod, and is never recorded | Is recorded as untracked |
//! | The control, to another port | No | Is recorded | Is recorded |
//!
//! This node steers no new flow to its pods until a round has passed.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::Cause;

use super::evidence::{Evidence, MAX_DELAY, Outcome, Scope};
use crate::backend::probe::{Checkpoint, Ids, Probe, ProbeKind, Results};
use crate::steering::{Host, Protocol, ServicePort, dummy_address};

/// The interval between rounds, unless the result is in doubt.
const INTERVAL: Duration = Duration::from_secs(1);

/// The most pods that a round tests. One is not enough, because a probe for a pod that has just been deleted is
/// recorded in every mode.
const MAX_PODS: usize = 4;

pub(super) struct HostRouting {
    evidence: Evidence<Cause>,
    has_passed: bool,
    pods: Vec<IpAddr>,
    round: Option<Round>,
    due: Duration,
}

/// The IDs of one round's probes.
struct Round {
    tests: Vec<u16>,
    /// It is sent last, so the tests have had time to return once it has.
    control: u16,
    started: Duration,
}

impl HostRouting {
    pub(super) const fn new() -> Self {
        Self {
            evidence: Evidence::new(Scope::HostRouting),
            has_passed: false,
            pods: Vec::new(),
            round: None,
            due: Duration::ZERO,
        }
    }

    /// Why replies would not be translated, if that is known. A node without pods has no replies, and no way to learn
    /// that the fault has ended.
    pub(super) const fn fault(&self) -> Option<Cause> {
        if self.pods.is_empty() {
            return None;
        }
        self.evidence.verdict()
    }

    /// Whether replies are known to be translated.
    pub(super) const fn works(&self) -> bool {
        self.has_passed && self.fault().is_none()
    }

    /// Takes over the previous process's result.
    pub(super) const fn restore(&mut self, now: Duration, result: Result<(), Cause>) {
        match result {
            Ok(()) => self.has_passed = true,
            Err(cause) => self.evidence = Evidence::inherit(Scope::HostRouting, now, cause),
        }
    }

    /// Chooses the pods to test. Those on the host network are left out, because Cilium does not route their replies.
    pub(super) fn choose_pods(&mut self, host: &Host, ports: &[ServicePort]) {
        let endpoints = ports.iter().flat_map(|port| &port.endpoints);
        let pods = BTreeSet::from_iter(endpoints.filter_map(|endpoint| host.routed_pod(endpoint)));
        self.pods = pods.into_iter().take(MAX_PODS).collect();
        if self.pods.is_empty() {
            // Cilium's mode may change before this node has a pod again.
            self.has_passed = false;
            self.round = None;
        }
    }

    pub(super) const fn awaits_results(&self) -> bool {
        self.round.is_some()
    }

    /// Ends the round if its control has returned or is lost. Returns whether the result changed.
    pub(super) fn evaluate(&mut self, now: Duration, results: &Results) -> bool {
        let is_over = |round: &mut Round| {
            results.contains(&(round.control, Checkpoint::Returned)) || now >= round.started + MAX_DELAY
        };
        let Some(round) = self.round.take_if(is_over) else {
            return false;
        };
        let before = (self.works(), self.fault());
        let outcome = self.judge(&round, results);
        self.evidence.observe(now, outcome);
        self.has_passed |= outcome == Outcome::Passed;
        if self.evidence.is_confirming() {
            self.due = now;
        }
        before != (self.works(), self.fault())
    }

    /// Starts a round if one is due, and returns its probes. `peer` is the node that sends them back.
    pub(super) fn probe(
        &mut self,
        now: Duration,
        peer: IpAddr,
        probe_port: u16,
        ids: &mut Ids,
    ) -> Vec<Probe> {
        let Some(&first_pod) = self.pods.first() else {
            return Vec::new();
        };
        if self.round.is_some() || now < self.due {
            return Vec::new();
        }
        let mut probe_to = |pod, port| Probe {
            kind: ProbeKind::Syn,
            protocol: Protocol::Tcp,
            source: SocketAddr::new(dummy_address(Family::of(peer)), ids.next()),
            destination: SocketAddr::new(pod, port),
            via: peer,
            endpoint: None,
        };
        let mut probes = Vec::from_iter(self.pods.iter().map(|pod| probe_to(*pod, probe_port)));
        let control = probe_to(first_pod, probe_port ^ 1);
        self.round = Some(Round {
            tests: probes.iter().map(|probe| probe.source.port()).collect(),
            control: control.source.port(),
            started: now,
        });
        self.due = now + INTERVAL;
        probes.push(control);
        probes
    }

    fn judge(&self, round: &Round, results: &Results) -> Outcome<Cause> {
        let has_reached = |id: &u16, checkpoint| results.contains(&(*id, checkpoint));
        if !has_reached(&round.control, Checkpoint::Returned) {
            if self.has_passed {
                return Outcome::Inconclusive;
            }
            // If the network drops these probes, this node can never start to steer. That must be reported.
            return Outcome::Failed(Cause::SourceFilter);
        }
        if !round.tests.iter().all(|id| has_reached(id, Checkpoint::Returned)) {
            return Outcome::Failed(Cause::BpfHostRouting);
        }
        if round
            .tests
            .iter()
            .any(|id| has_reached(id, Checkpoint::Untracked))
        {
            return Outcome::Failed(Cause::UntrackedPods);
        }
        Outcome::Passed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::TICK;
    use crate::rules::plan::fixtures;

    #[derive(Clone, Copy, PartialEq)]
    enum Mode {
        Legacy,
        BpfHostRouting,
        NoConntrack,
        LosesAll,
    }

    struct Node {
        detector: HostRouting,
        now: Duration,
    }

    impl Node {
        fn new() -> Self {
            let mut detector = HostRouting::new();
            let ports = [fixtures::port(Family::V4, 0, &[2, 1])];
            detector.choose_pods(&fixtures::host(Family::V4, 0), &ports);
            let now = Duration::from_secs(1000);
            Self { detector, now }
        }

        fn run(&mut self, mode: Mode, duration: Duration) {
            let end = self.now + duration;
            let peer = fixtures::address(Family::V4, 0, 1);
            while self.now < end {
                let mut results = Results::new();
                for probe in self.detector.probe(self.now, peer, 7978, &mut Ids::new(0)) {
                    let id = probe.source.port();
                    let is_taken = mode == Mode::BpfHostRouting && probe.destination.port() == 7978;
                    if mode != Mode::LosesAll && !is_taken {
                        results.insert((id, Checkpoint::Returned));
                    }
                    if mode == Mode::NoConntrack {
                        results.insert((id, Checkpoint::Untracked));
                    }
                }
                self.now += TICK;
                self.detector.evaluate(self.now, &results);
            }
        }
    }

    #[test]
    fn steers_only_after_a_round_has_passed() {
        for (mode, fault) in [
            (Mode::Legacy, None),
            (Mode::BpfHostRouting, Some(Cause::BpfHostRouting)),
            (Mode::NoConntrack, Some(Cause::UntrackedPods)),
            (Mode::LosesAll, Some(Cause::SourceFilter)),
        ] {
            let mut node = Node::new();
            assert!(!node.detector.works());
            node.run(mode, TICK);
            assert_eq!(node.detector.works(), fault.is_none());
            node.run(mode, MAX_DELAY * 5);
            assert_eq!(node.detector.fault(), fault);
        }
    }

    #[test]
    fn follows_a_change_of_mode_quickly_one_way_and_slowly_the_other() {
        let mut node = Node::new();
        node.run(Mode::Legacy, Duration::from_secs(5));
        node.run(Mode::BpfHostRouting, Duration::from_secs(2));
        assert_eq!(node.detector.fault(), Some(Cause::BpfHostRouting));
        node.run(Mode::Legacy, Duration::from_secs(25));
        assert!(!node.detector.works());
        node.run(Mode::Legacy, Duration::from_secs(6));
        assert!(node.detector.works());
    }

    #[test]
    fn no_result_outlasts_the_last_pod() {
        let host = fixtures::host(Family::V4, 0);
        for (before, after) in [
            (Mode::Legacy, Mode::BpfHostRouting),
            (Mode::BpfHostRouting, Mode::Legacy),
        ] {
            let mut node = Node::new();
            node.run(before, Duration::from_secs(5));
            node.detector.choose_pods(&host, &[]);
            assert_eq!(node.detector.fault(), None);
            node.run(after, Duration::from_secs(60));
            node.detector
                .choose_pods(&host, &[fixtures::port(Family::V4, 0, &[1])]);
            assert!(!node.detector.works());
            node.run(after, TICK);
            assert_eq!(node.detector.works(), after == Mode::Legacy);
        }
    }

    #[test]
    fn a_lossy_link_does_not_stop_the_steering() {
        let mut node = Node::new();
        node.run(Mode::Legacy, TICK);
        node.run(Mode::LosesAll, Duration::from_secs(60));
        assert!(node.detector.works());
    }
}
