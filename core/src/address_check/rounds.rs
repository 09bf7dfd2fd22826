//! Decides which of this node's checks run in each round, and records their results.
//!
//! A node can send heartbeats and still fail its clients, as when a filter drops its ARP replies. Each speaker
//! therefore asks a peer, the *prober*, to try its VIPs. A VIP has one *check* in the stage `Resolve`, which uses ARP
//! or NDP, and one per TCP port in the stage `Connect`, which opens connections through this node.
//!
//! The probe through this node is the *test*. Its failure does not show that this node is at fault, because the pod or
//! the prober could be. Later rounds therefore add a *comparison*, mainly the same probe through another node. A
//! [`Case`] collects the results of a failing check. The check is *under review* until they suffice for a verdict.
//!
//! Every 1.5 s, [`Rounds::finish`] judges the last round and [`Rounds::start`] starts the next. A round first repeats the
//! checks under review, and then adds the VIPs that are due for their routine check.
//!
//! For example, a VIP's routine `Connect` check fails, so `finish` opens a case. `start` repeats the check in the next eight
//! rounds, which confirm the failure, and the VIP moves to another node. It still gets its routine `Connect` check here,
//! and the first pass closes the case.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound::Unbounded;

use super::batch::Batch;
use super::case::{Case, Disposition};
use super::evidence::{self, Evidence};
use super::other_nodes::OtherNodes;
use super::pacing::{self, ReviewBudget, Rotation};
use super::ports::Ports;
use super::probe_set::{Extent, Network, ProbeSet, RunnableCheck, connect_target};
use super::wire::{Answer, Check, Message, Outcome, Stage, Subject};
use super::{Finding, PortAnswer, WrongReply, report};
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::Ownership;
use crate::reason::Reason;
use crate::wire::Frame;
use crate::wire::neighbor::Reply;

#[derive(Debug, Default)]
pub(super) struct Rounds {
    cases: BTreeMap<Subject, Case>,
    /// The verdicts of `cases`, by VIP, as of the start of the round.
    findings: BTreeMap<IpAddr, Finding>,
    ports: Ports,
    other_nodes: OtherNodes,
    /// The checks that run in the next round, without waiting for their turn.
    urgent: BTreeSet<Subject>,
    /// Cycles through the VIPs, a few per round, for their routine checks.
    rotation: Rotation,
    /// The checks of the current round.
    running: BTreeMap<Subject, ProbeSet>,
    /// The probes of the running checks, and their outcomes.
    batch: Batch,
}

impl Rounds {
    /// One finding per VIP.
    pub(super) fn findings(&self) -> BTreeMap<IpAddr, &Finding> {
        self.findings
            .iter()
            .map(|(vip, finding)| (*vip, finding))
            .collect()
    }

    /// Whether a port has failed its last check.
    pub(super) fn has_case(&self, vip: IpAddr, port: u16) -> bool {
        self.cases.contains_key(&Subject::port(vip, port))
    }

    /// The stages with a verdict that keeps their VIP away from this node.
    pub(super) fn failed(&self) -> impl Iterator<Item = Check> {
        let failed = self.cases.iter().filter(|(_, case)| case.disqualifies());
        BTreeSet::from_iter(failed.map(|(&Subject { vip, stage, .. }, _)| Check { vip, stage })).into_iter()
    }

    /// Adopts a failure that an earlier speaker on this node found, unless this speaker knows of it or has seen a port
    /// of the VIP work.
    pub(super) fn restore(&mut self, check: Check) {
        let reason = match check.stage {
            Stage::Resolve => Reason::Unanswered,
            Stage::Connect if self.has_working_port(check.vip) => return,
            Stage::Connect => Reason::NotForwarded,
        };
        let subject = Subject::stage(check.vip, check.stage);
        let mut cases = self
            .cases
            .range(subject..)
            .take_while(|(other, _)| other.vip == check.vip && other.stage == check.stage);
        if !cases.any(|(_, case)| case.disqualifies()) {
            self.cases.insert(subject, Case::decided(Finding::new(reason)));
            self.findings.insert(check.vip, Finding::new(reason));
        }
    }

    /// Peers remember neither the port nor the reason of a failure to connect. Once the VIP's ports are known, a restored
    /// failure applies to each of them, and a recheck finds the reason.
    fn assign_restored_failures(&mut self, ownership: &Ownership) {
        let is_restored = |check: &Subject| check.stage == Stage::Connect && check.port.is_none();
        for restored in Vec::from_iter(self.cases.keys().copied().filter(is_restored)) {
            let Some(target) = connect_target(restored.vip, ownership) else {
                continue;
            };
            if ownership.checked_link(restored.vip).is_none() {
                continue;
            }
            self.cases.remove(&restored);
            for port in &target.ports {
                let check = Subject::port(restored.vip, *port);
                self.cases
                    .insert(check, Case::decided(Finding::new(Reason::NotForwarded)));
                self.urgent.insert(check);
            }
        }
    }

    fn has_working_port(&self, vip: IpAddr) -> bool {
        self.ports.working(vip).next().is_some()
    }

    /// The next address to which the driver should connect through this node's IP stack.
    pub(super) fn poll_own_connection(&mut self) -> Option<SocketAddr> {
        self.batch.own_connections.poll_unopened()
    }

    /// Notes that a peer's SYN has reached this node's link.
    pub(super) fn handle_arrival(&mut self, to: SocketAddr) {
        self.batch.arrivals.handle_syn(to);
    }

    pub(super) const fn handle_overflow(&mut self) {
        self.batch.arrivals.handle_overflow();
    }

    pub(super) fn handle_own_connection(&mut self, to: SocketAddr) {
        self.batch.own_connections.handle_accepted(to);
    }

    pub(super) fn handle_outcomes(&mut self, from: &NodeName, first: u32, outcomes: Vec<Outcome>) {
        self.batch.handle_outcomes(from, first, outcomes);
    }

    pub(super) fn handle_reply(&mut self, reply: Reply) {
        self.other_nodes.handle_reply(reply);
    }

    /// Records that another node has answered a VIP's resolution, and repeats that in the next round if it is the first time.
    pub(super) fn note_other_node(&mut self, vip: IpAddr, node: Option<NodeName>) {
        self.other_nodes.note(vip, node);
        if self.other_nodes.needs_confirmation(vip) {
            self.urgent.insert(Subject::stage(vip, Stage::Resolve));
        }
    }

    /// Discards the current round without judging it.
    pub(super) fn cancel(&mut self) {
        self.running.clear();
    }

    /// The VIPs that did not resolve, and are being compared with another node in the current round.
    pub(super) fn unresolved(&self) -> impl Iterator<Item = IpAddr> {
        self.running
            .iter()
            .filter(|(check, probes)| check.stage == Stage::Resolve && probes.comparison.is_some())
            .map(|(check, _)| check.vip)
    }

    /// Starts a round, and returns the requests to send.
    pub(super) fn start(&mut self, ownership: &Ownership) -> Vec<(NodeName, Message)> {
        self.assign_restored_failures(ownership);
        self.start_reviews(ownership);
        self.start_routine_checks(ownership);
        self.batch.start(self.running.values().flat_map(ProbeSet::tasks));
        self.batch
            .own_connections
            .start(self.running.values().flat_map(ProbeSet::own_connections));
        self.findings = report::findings(&self.cases, &self.ports, &self.other_nodes);

        // Only a VIP's owner normally answers ARP or NDP for it. To probe the VIP through a non-owner, that node must
        // be asked to answer, as a *stand-in*. These requests go first, so that they arrive before the probes.
        let mut requests = Vec::new();
        for probes in self.running.values_mut() {
            requests.append(&mut probes.stand_in_requests);
        }
        self.batch.append_requests(&mut requests);
        requests
    }

    /// Returns a request to the prober of each routine resolution, which cannot notice that its own node answers.
    /// `rechecked` has the VIPs for which it may answer as a stand-in.
    pub(super) fn ask_probers(
        &mut self,
        rechecked: &BTreeSet<IpAddr>,
        ownership: &Ownership,
    ) -> Vec<(IfIndex, Frame)> {
        self.other_nodes.start_round();
        let mut requests = Vec::new();
        for (check, probes) in &self.running {
            let is_routine = check.stage == Stage::Resolve && !self.cases.contains_key(check);
            if is_routine && !rechecked.contains(&check.vip) {
                requests.extend(self.other_nodes.ask(check.vip, &probes.test.prober, ownership));
            }
        }
        requests
    }

    /// Repeats the checks that are under review, and starts the urgent ones, as far as the budget allows.
    fn start_reviews(&mut self, ownership: &Ownership) {
        // A network is *filtered* if one of its VIPs is known not to resolve. The budget allows several ARP or NDP
        // checks per round on such a network, and one on any other.
        let mut budget = ReviewBudget::new(self.filtered_networks(ownership));
        for check in self.checks_under_review().into_iter().chain(self.urgent.clone()) {
            // ARP and NDP probes reach the whole network, so they are limited per network. The other checks share a
            // limit on connections.
            let is_admitted = match network_of(check, ownership) {
                Some(network) if check.stage == Stage::Resolve => budget.admit_resolution(network),
                _ => budget.has_connections_left() && self.has_syns_left(check, ownership),
            };
            if !is_admitted {
                continue;
            }
            self.urgent.remove(&check);
            if !self.running.contains_key(&check)
                && let Some(probes) = self.prepare(check, ownership)
            {
                budget.spend_connections(probes.connections());
                self.running.insert(check, probes);
            }
        }
    }

    /// Whether the ceiling of a Service's only pod admits a check. It does not hold up a review that suspects this node,
    /// whose tests do not reach the pod.
    fn has_syns_left(&self, check: Subject, ownership: &Ownership) -> bool {
        let Some(target) = connect_target(check.vip, ownership) else {
            return true;
        };
        let mut cases = self.cases.range(Subject::all_ports(check.vip));
        cases.any(|(_, case)| case.suspects_node())
            || self
                .ports
                .has_syns_left(check, target, |other| self.running.contains_key(&other))
    }

    /// The checks under review. The longest review comes first, so that it ends even if the budget is short.
    fn checks_under_review(&self) -> Vec<Subject> {
        let mut reviews = Vec::new();
        for (check, case) in &self.cases {
            if let Some(rounds) = case.review_rounds() {
                reviews.push((Reverse(rounds), *check));
            }
        }
        reviews.sort_unstable();
        reviews.into_iter().map(|(_, check)| check).collect()
    }

    fn start_routine_checks(&mut self, ownership: &Ownership) {
        for vip in self.next_vips(ownership) {
            for check in self.start_cycle(vip, ownership) {
                // A port's review decides by itself in which rounds it sends SYNs.
                let is_under_review = self.cases.get(&check).and_then(Case::review_rounds).is_some();
                if self.running.contains_key(&check) || (is_under_review && check.stage == Stage::Connect) {
                    continue;
                }
                if self.cases.contains_key(&check) && !self.has_syns_left(check, ownership) {
                    self.urgent.insert(check);
                    continue;
                }
                self.urgent.remove(&check);
                if let Some(probes) = self.prepare(check, ownership) {
                    self.running.insert(check, probes);
                }
            }
        }
    }

    /// The checks of a VIP that is due: both stages of an owned VIP, and otherwise only the stages that have a case.
    fn start_cycle(&mut self, vip: IpAddr, ownership: &Ownership) -> BTreeSet<Subject> {
        let is_owned = ownership.plan().announcements.contains_key(&vip);
        let mut due = BTreeSet::from_iter(self.cases.range(Subject::all_ports(vip)).map(|(check, _)| *check));
        if (is_owned || !due.is_empty())
            && let Some(target) = connect_target(vip, ownership)
        {
            due.extend(self.ports.start_cycle(
                vip,
                target,
                |check| self.cases.contains_key(&check),
                |pod| has_other_owned_vip(pod, vip, ownership),
            ));
        }
        let resolution = Subject::stage(vip, Stage::Resolve);
        if is_owned || self.cases.contains_key(&resolution) {
            due.insert(resolution);
        }
        due
    }

    /// Advances the rotation, which covers the VIPs that this node owns and those that failed here and moved away.
    fn next_vips(&mut self, ownership: &Ownership) -> Vec<IpAddr> {
        let owned = &ownership.plan().announcements;
        let failed = self.failed().map(|check| check.vip);
        let moved = BTreeSet::from_iter(failed.filter(|vip| !owned.contains_key(vip)));
        // The lowest VIP of either kind from the bound `start` on.
        let first_from = |start| {
            let first_owned = owned.range((start, Unbounded)).next().map(|(vip, _)| *vip);
            let first_moved = moved.range((start, Unbounded)).next().copied();
            first_owned.into_iter().chain(first_moved).min()
        };
        let claims = ownership.cluster_state().claims.len();
        // The number of rounds that it takes to check every VIP once.
        let rounds = pacing::rounds_per_cycle(claims, ownership.conflict_lifetime());
        self.rotation
            .next_vips(owned.len() + moved.len(), rounds, first_from)
    }

    /// Suspends or resumes the case of a check that is due, and returns its probes; `None` if it sends none this time.
    fn prepare(&mut self, check: Subject, ownership: &Ownership) -> Option<ProbeSet> {
        let Some(runnable) = RunnableCheck::new(check, ownership) else {
            self.suspend(check);
            return None;
        };
        if !runnable.has_prober(ownership) {
            self.suspend(check);
            self.report_lack_of_probers(check, ownership);
            return None;
        }
        let Some(case) = self.cases.get_mut(&check) else {
            // A check that has been passing needs only the test, from the first prober.
            return runnable.probes(0, Extent::TestOnly, ownership);
        };
        let backend = runnable.backend();
        let extent = case.resume(backend, self.ports.has_worked(check, backend))?;
        runnable.probes(case.prober_index(), extent, ownership)
    }

    /// Tells a check's case, if it has one, that the check cannot run at present.
    fn suspend(&mut self, check: Subject) {
        let Some(case) = self.cases.get_mut(&check) else {
            return;
        };
        if case.suspend() == Disposition::Close {
            self.cases.remove(&check);
        }
    }

    /// Makes a check inconclusive because no peer is on its VIP's network.
    fn report_lack_of_probers(&mut self, check: Subject, ownership: &Ownership) {
        let speakers = ownership.speakers().count();
        if speakers < 2 || is_control_plane_vip(check.vip, ownership) {
            return;
        }
        if speakers < ownership.cluster_state().nodes.len() {
            // Some node has no live speaker. That speaker may be able to probe the VIP once it is back, so the lack of
            // probers may be temporary, and is not worth a write to the API server.
            return;
        }
        self.cases
            .entry(check)
            .or_insert_with(|| Case::decided(Finding::new(Reason::CheckInconclusive)));
    }

    /// Judges the current round. Returns the VIPs that did not resolve, or for which another host answered.
    /// `rechecked` has the VIPs for which other nodes may answer as stand-ins.
    pub(super) fn finish(&mut self, rechecked: &BTreeSet<IpAddr>, ownership: &Ownership) -> Vec<WrongReply> {
        // A failure normally takes eight rounds to confirm. A network is *filtered* if one of its VIPs is already known
        // not to resolve. There, one round suffices for each further VIP that does not resolve.
        let filtered = self.filtered_networks(ownership);
        let mut wrong_replies = Vec::new();
        let serving = self.record_port_tests();
        let mut newly_failed = Vec::new();
        for (check, probes) in std::mem::take(&mut self.running) {
            let evidence = evidence::judge(&probes, &self.batch, self.has_working_port(check.vip));
            let has_verdict = self.cases.get(&check).and_then(Case::finding).is_some();
            if !has_verdict && matches!(evidence, Evidence::Suspect | Evidence::Refused) {
                newly_failed.push(check);
            }
            let is_unanswered = if is_control_plane_vip(check.vip, ownership) {
                // A comparison makes a second node answer the prober's ARP or NDP request. Nodes are themselves clients
                // of the control plane VIP, so the prober's kernel could then send its API traffic to the wrong node.
                // This VIP therefore gets no case: a failed test (`Suspect`) is reported at once, and moves nothing.
                evidence == Evidence::Suspect
            } else {
                let is_network_filtered = !filtered.is_empty()
                    && network_of(check, ownership).is_some_and(|network| filtered.contains(&network));
                self.record(check, &probes, evidence, is_network_filtered);
                check.stage == Stage::Resolve && self.cases.get(&check).is_some_and(Case::disqualifies)
            };
            let other_host = self.other_host(&probes);
            if check.stage == Stage::Resolve {
                match other_host {
                    Some(mac) if !rechecked.contains(&check.vip) => {
                        if let Some(node) = ownership.node_with_mac(mac) {
                            self.note_other_node(check.vip, Some(node.clone()));
                        }
                    }
                    _ => self.other_nodes.forget(check.vip),
                }
            }
            if is_unanswered || other_host.is_some() {
                wrong_replies.push(WrongReply {
                    vip: check.vip,
                    prober: probes.test.prober,
                    mac: other_host,
                });
            }
        }
        for vip in serving {
            self.close_failures_of_serving_vip(vip);
        }
        self.close_obsolete_cases(ownership);
        for check in newly_failed {
            self.try_remaining_ports(check, ownership);
        }
        wrong_replies
    }

    /// Notes which ports work, and returns the VIPs that have accepted a connection through this node.
    fn record_port_tests(&mut self) -> BTreeSet<IpAddr> {
        let mut serving = BTreeSet::new();
        for (check, probes) in &self.running {
            if probes.backend.is_one_pod() && probes.cross_checks.is_none() {
                let syns = probes.tasks().map(|task| self.batch.max_syns_sent(task)).sum();
                self.ports.count_syns(*check, syns);
            }
            let answers = self.batch.answers(&probes.test);
            if check.stage == Stage::Resolve || answers.is_empty() {
                continue;
            }
            let is_accepted = answers.contains(&Answer::Accepted);
            self.ports.record_test(*check, probes.backend, is_accepted);
            if is_accepted {
                serving.insert(check.vip);
            }
        }
        serving
    }

    /// One accepted connection ends the failures that keep its VIP away from this node. A port that is filtered in front
    /// of this node must pass by itself.
    fn close_failures_of_serving_vip(&mut self, vip: IpAddr) {
        let cases = self.cases.range(Subject::all_ports(vip));
        let failed = cases
            .filter(|(_, case)| case.disqualifies() && !case.has_answer(PortAnswer::Filtered))
            .map(|(check, _)| *check);
        for check in Vec::from_iter(failed) {
            self.cases.remove(&check);
        }
    }

    /// The ports of a Service's only pod take turns. If one fails and none is known to work, the others run at once.
    fn try_remaining_ports(&mut self, failed: Subject, ownership: &Ownership) {
        let (Some(port), Some(target)) = (failed.port, connect_target(failed.vip, ownership)) else {
            return;
        };
        let pod_of = |port| target.only_pod_behind(port).map(|pod| pod.address);
        let has_same_pod = |other: &u16| pod_of(*other).is_some() && pod_of(*other) == pod_of(port);
        if !self.cases.contains_key(&failed)
            || self.ports.working(failed.vip).any(|other| has_same_pod(&other))
        {
            return;
        }
        let others = target.ports.iter().copied().filter(has_same_pod);
        let checks = others.map(|other| Subject::port(failed.vip, other));
        self.urgent
            .extend(checks.filter(|check| !self.cases.contains_key(check)));
    }

    /// Passes a round's evidence to the check's case, which it opens or closes as needed.
    fn record(&mut self, check: Subject, probes: &ProbeSet, evidence: Evidence, is_network_filtered: bool) {
        let mut case = self
            .cases
            .remove(&check)
            .unwrap_or_else(|| Case::new(probes.backend));
        if case.record(evidence, is_network_filtered) == Disposition::Keep {
            // A peer can become a candidate at any time, and a resolution puts no load on the pods.
            let lacks_control = probes.comparison.as_ref().is_some_and(|it| it.control.is_none());
            if check.stage == Stage::Resolve && lacks_control {
                case.end_backoff();
            }
            self.cases.insert(check, case);
        }
    }

    /// A host other than this node that answered the test's ARP or NDP request, or this node's request to the prober.
    fn other_host(&self, probes: &ProbeSet) -> Option<MacAddress> {
        if probes.comparison.is_some() {
            // The comparison asks a second node to answer, so another reply is no conflict.
            return None;
        }
        if !probes.test.probe.is_resolution() {
            return None;
        }
        let seen_by_prober = self.batch.outcome(&probes.test).and_then(|outcome| outcome.other);
        seen_by_prober.or_else(|| self.other_nodes.answering_prober(probes.test.probe.address))
    }

    /// Closes the cases that no longer matter. A case that keeps its VIP away from this node stays while the VIP
    /// exists, or the VIP could move back. Any other case ends when this node stops announcing the VIP.
    fn close_obsolete_cases(&mut self, ownership: &Ownership) {
        self.urgent.retain(|check| {
            self.cases.contains_key(check) || ownership.plan().announcements.contains_key(&check.vip)
        });
        self.other_nodes
            .retain(|vip| ownership.plan().announcements.contains_key(vip));
        self.ports
            .prune(|vip| ownership.cluster_state().claims.contains_key(&vip));
        self.cases.retain(|check, case| {
            if case.disqualifies() {
                ownership.cluster_state().claims.contains_key(&check.vip)
            } else {
                ownership.plan().announcements.contains_key(&check.vip)
            }
        });
    }

    /// The networks on which some VIP is known not to resolve to this node.
    fn filtered_networks(&self, ownership: &Ownership) -> BTreeSet<Network> {
        let unanswered = self.failed().filter(|check| check.stage == Stage::Resolve);
        unanswered
            .filter_map(|check| network_of(Subject::stage(check.vip, check.stage), ownership))
            .collect()
    }
}

/// The network on which a check runs; `None` while it cannot run.
fn network_of(check: Subject, ownership: &Ownership) -> Option<Network> {
    RunnableCheck::new(check, ownership).map(RunnableCheck::network)
}

/// Whether this node also checks the pod through another VIP than `vip`.
fn has_other_owned_vip(pod: IpAddr, vip: IpAddr, ownership: &Ownership) -> bool {
    let others = ownership
        .plan()
        .announcements
        .keys()
        .filter(|other| **other != vip);
    others
        .filter_map(|other| ownership.pods().target(*other))
        .filter(|target| !target.ports.is_empty())
        .any(|target| target.pods.iter().any(|ready| ready.address == pod))
}

/// Recognizes the API server's VIP by its *stance*, which no Service's VIP has. A stance is the control plane speaker's
/// instruction to the election to keep the VIP, give it up, or not take it.
fn is_control_plane_vip(vip: IpAddr, ownership: &Ownership) -> bool {
    ownership.has_stance(vip)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address_check::FailedPort;
    use crate::k8s::node::Boot;
    use crate::ownership::{Config, Timing};
    use crate::simulator::fixtures::{mk_cluster, mk_node, mk_vip};
    use crate::time::Time;

    fn check(vip: u8, stage: Stage) -> Subject {
        Subject::stage(mk_vip(vip), stage)
    }

    fn failure(vip: u8, stage: Stage) -> Check {
        Check {
            vip: mk_vip(vip),
            stage,
        }
    }

    fn decided(reason: Reason) -> Case {
        Case::decided(Finding::new(reason))
    }

    /// The only node of a cluster with the VIPs 0 and 1. It announces neither.
    fn lone_node() -> Ownership {
        let config = Config {
            node: mk_node(0),
            boot: Boot(1),
            timing: Timing::default(),
        };
        let mut ownership = Ownership::new(config, Time::ZERO);
        let cluster = mk_cluster((0..1).map(mk_node), (0..2).map(mk_vip));
        ownership.handle_cluster_state(Time::ZERO, cluster.into());
        ownership
    }

    #[test]
    fn the_first_conclusive_stage_is_reported() {
        for (resolve, expected) in [
            (Reason::Unanswered, Reason::Unanswered),
            (Reason::CheckInconclusive, Reason::PortClosed),
        ] {
            let mut rounds = Rounds::default();
            rounds.cases.insert(check(0, Stage::Resolve), decided(resolve));
            rounds
                .cases
                .insert(check(0, Stage::Connect), decided(Reason::PortClosed));
            assert_eq!(
                report::findings(&rounds.cases, &rounds.ports, &rounds.other_nodes)[&mk_vip(0)].reason,
                expected
            );
        }
    }

    #[test]
    fn the_longest_review_goes_first() {
        let mut rounds = Rounds::default();
        for vip in [0, 1, 1] {
            let case = rounds.cases.entry(check(vip, Stage::Connect)).or_default();
            assert_eq!(case.record(Evidence::Suspect, false), Disposition::Keep);
        }
        assert_eq!(
            rounds.checks_under_review(),
            [1, 0].map(|vip| check(vip, Stage::Connect))
        );
    }

    #[test]
    fn only_the_failure_of_an_existing_vip_outlasts_its_move() {
        let mut rounds = Rounds::default();
        rounds.restore(failure(0, Stage::Connect));
        rounds
            .cases
            .insert(check(1, Stage::Connect), decided(Reason::PortClosed));
        rounds.restore(failure(2, Stage::Connect));
        rounds.close_obsolete_cases(&lone_node());
        assert_eq!(
            Vec::from_iter(rounds.cases.into_keys()),
            [check(0, Stage::Connect)]
        );
    }

    #[test]
    fn a_working_port_ends_the_failures_of_other_ports_unless_they_are_filtered() {
        let [broken, filtered] = [80, 443].map(|port| Subject::port(mk_vip(0), port));
        let mut finding = Finding::new(Reason::NotForwarded);
        finding.ports.push(FailedPort {
            port: 443,
            answer: PortAnswer::Filtered,
            has_worked: true,
        });
        let mut rounds = Rounds::default();
        rounds.cases.insert(broken, decided(Reason::NotForwarded));
        rounds.cases.insert(filtered, Case::decided(finding));
        rounds.close_failures_of_serving_vip(mk_vip(0));
        assert_eq!(Vec::from_iter(rounds.cases.into_keys()), [filtered]);
    }

    #[test]
    fn a_lone_node_does_not_report_its_lack_of_probers() {
        let mut rounds = Rounds::default();
        rounds.report_lack_of_probers(check(0, Stage::Resolve), &lone_node());
        assert!(rounds.cases.is_empty());
    }

    #[test]
    fn a_failure_is_restored_although_a_case_is_open() {
        for stage in [Stage::Resolve, Stage::Connect] {
            let mut rounds = Rounds::default();
            rounds.cases.insert(check(0, stage), Case::default());
            rounds.restore(failure(0, stage));
            assert_eq!(Vec::from_iter(rounds.failed()), [failure(0, stage)]);
        }
    }
}
