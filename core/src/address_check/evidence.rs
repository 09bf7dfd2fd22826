//! Interprets the outcomes of one check's probes in one round.
//!
//! In the address check, a peer (the *prober*) resolves a VIP by ARP or NDP, or opens TCP connections to it.
//! The *test* goes to the VIP through this node, and the *control* goes there through another candidate. This node is
//! blamed only if the test fails where the control passes, and the other probes of the [`Comparison`] rule out every
//! other cause. One round proves little, so `case` waits until several agree.
//!
//! Those other probes go to this node's own address (*link probes*), its pods (*pod probes*) and its kubelet (the *loss
//! probe*, which measures packet loss). A round has a comparison only after an earlier test has failed.
//!
//! For example, 5 of the test's 16 connections get no answer, all 16 of the control's connections are accepted, and the
//! prober reaches this node and its pods. The round finds `PartlyForwarded`. Had the control lost some too, it would be
//! inconclusive.

use super::Finding;
use super::batch::Batch;
use super::probe_set::{Comparison, ProbeSet, Task};
use super::wire::{Answer, Outcome, Probe};
use crate::reason::Reason;

/// What one round shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    Passed,
    /// The test needed retransmissions, for which this node cannot be blamed.
    Lossy,
    /// The test failed for no known reason: the round had no comparison, or only one connection made the difference.
    Suspect,
    /// A prober did not report the outcome of a probe.
    Missing,
    /// The test failed, and the comparison gives this reason, which may be `CheckInconclusive`.
    Found(Finding),
}

/// The answers to the connections to one port.
#[derive(Debug)]
struct PortAnswers<'a> {
    port: u16,
    test: &'a [Answer],
    /// Empty if there is no control.
    control: &'a [Answer],
}

/// Decides what the outcomes in `batch` show about the check that sent `probes`.
pub(super) fn judge(probes: &ProbeSet, batch: &Batch) -> Evidence {
    if probes.tasks().any(|task| batch.answers(task).is_empty()) {
        return Evidence::Missing;
    }
    let test = batch.answers(&probes.test);
    let has_failures = failures(test) > 0;
    let has_suspicious_retries = has_suspicious_retries(probes, batch);
    if !has_failures && !has_suspicious_retries {
        return Evidence::Passed;
    }
    let Some(comparison) = &probes.comparison else {
        return Evidence::Suspect;
    };

    let may_blame = may_blame_this_node(test, comparison, batch);
    let control = match &comparison.control {
        Some(control) => batch.answers(&control.task),
        None => &[],
    };
    if has_failures && let Some(finding) = compare(&probes.test.probe, test, control, may_blame) {
        return Evidence::Found(with_passing_node(finding, comparison));
    }
    if !has_suspicious_retries {
        // Only one connection failed where the control passed, which may be chance.
        return Evidence::Suspect;
    }
    // Only the retransmissions remain to be explained: either this node drops SYNs, or the network loses packets.
    if may_blame && rules_out_packet_loss(comparison, batch) {
        let first_port = probes.test.probe.ports.first().copied();
        let finding = Finding::on_port(Reason::PartlyForwarded, first_port);
        return Evidence::Found(with_passing_node(finding, comparison));
    }
    Evidence::Lossy
}

/// Whether retransmissions may hide an unreachable pod.
///
/// Suppose that this node has no route to one of two pods, and drops the SYNs for it. Each retransmitted SYN selects
/// a pod again, so the connections succeed in the end. A single retransmitted connection is tolerated.
fn has_suspicious_retries(probes: &ProbeSet, batch: &Batch) -> bool {
    probes.has_several_pods
        && batch
            .outcome(&probes.test)
            .is_some_and(|outcome| outcome.retried > 1)
}

/// Whether a difference between the test and the control would be this node's fault.
fn may_blame_this_node(test: &[Answer], comparison: &Comparison, batch: &Batch) -> bool {
    if !comparison.represents_clients {
        // Clients may not see the same failure, for example because the datapath steers them but not the probes.
        return false;
    }
    if test.contains(&Answer::Unknown) {
        // The prober could not run the whole test.
        return false;
    }
    let prober_reaches_node = comparison
        .link_probes
        .iter()
        .any(|task| failures(batch.answers(task)) == 0);
    if !prober_reaches_node {
        return false;
    }
    // A local pod that ignores the prober may have a NetworkPolicy that still admits clients.
    let mut pod_answers = comparison.pod_probes.iter().flat_map(|task| batch.answers(task));
    pod_answers.all(|answer| matches!(answer, Answer::Accepted | Answer::Refused))
}

/// Whether both the loss probe and the control ran without a retransmission.
fn rules_out_packet_loss(comparison: &Comparison, batch: &Batch) -> bool {
    let (Some(loss_probe), Some(control)) = (&comparison.loss_probe, &comparison.control) else {
        return false;
    };
    let is_lossless = |task: &Task| {
        batch
            .outcome(task)
            .is_some_and(|outcome| outcome.retried == 0 && !outcome.answers.contains(&Answer::Unknown))
    };
    is_lossless(loss_probe) && is_lossless(&control.task)
}

/// Adds the control's node to a finding that blames this node.
fn with_passing_node(mut finding: Finding, comparison: &Comparison) -> Finding {
    let blames_this_node = !matches!(finding.reason, Reason::PortClosed | Reason::CheckInconclusive);
    if blames_this_node && let Some(control) = &comparison.control {
        finding.passes_through = Some(control.via.clone());
    }
    finding
}

/// Explains a failed test by comparing its answers with the control's. Returns `None` if chance explains it too.
fn compare(probe: &Probe, test: &[Answer], control: &[Answer], may_blame: bool) -> Option<Finding> {
    if probe.is_resolution() {
        return Some(compare_resolutions(control, may_blame));
    }
    let ports = answers_by_port(probe, test, control);
    if may_blame && let Some(port) = port_failing_only_here(&ports) {
        let reason = forwarding_fault(test, &ports)?;
        return Some(Finding::on_port(reason, Some(port)));
    }
    if let Some(closed) = ports.iter().find(|answers| answers.is_closed()) {
        return Some(Finding::on_port(Reason::PortClosed, Some(closed.port)));
    }
    let first_failed = ports.iter().find(|answers| failures(answers.test) > 0);
    Some(Finding::on_port(
        Reason::CheckInconclusive,
        first_failed.map(|answers| answers.port),
    ))
}

/// A failure to resolve the VIP is this node's fault only if another node's reply for the same VIP arrives.
fn compare_resolutions(control: &[Answer], may_blame: bool) -> Finding {
    if may_blame && control == [Answer::Accepted] {
        return Finding::new(Reason::Unanswered);
    }
    Finding::new(Reason::CheckInconclusive)
}

/// The first port that fails through this node and works through the control's node. Returns `None` if any port works
/// only in part through the control's node, because that suggests a faulty pod.
fn port_failing_only_here(ports: &[PortAnswers<'_>]) -> Option<u16> {
    let comparable = || ports.iter().filter(|answers| answers.is_comparable());
    if comparable().any(|answers| failures(answers.control) > 0) {
        return None;
    }
    let failing = comparable().find(|answers| failures(answers.test) > 0)?;
    Some(failing.port)
}

/// Whether this node drops all connections or only some. Returns `None` for one failure among successes.
fn forwarding_fault(test: &[Answer], ports: &[PortAnswers<'_>]) -> Option<Reason> {
    if failures(test) == test.len() {
        return Some(Reason::NotForwarded);
    }
    let comparable = ports.iter().filter(|answers| answers.is_comparable());
    let failed_connections: usize = comparable.map(|answers| failures(answers.test)).sum();
    if failed_connections == 1 {
        return None;
    }
    Some(Reason::PartlyForwarded)
}

impl PortAnswers<'_> {
    /// Whether the control reached the port at all. A port that fails through both nodes says nothing about this node.
    fn is_comparable(&self) -> bool {
        self.control.contains(&Answer::Accepted)
    }

    /// Whether connections were refused through this node and, if there is a control, through its node too.
    fn is_closed(&self) -> bool {
        let control_agrees = self.control.is_empty() || self.control.contains(&Answer::Refused);
        self.test.contains(&Answer::Refused) && control_agrees
    }
}

fn answers_by_port<'a>(probe: &Probe, test: &'a [Answer], control: &'a [Answer]) -> Vec<PortAnswers<'a>> {
    let per_port = usize::from(probe.per_port);
    let mut controls = control.chunks(per_port);
    let mut ports = Vec::new();
    for (&port, test) in probe.ports.iter().zip(test.chunks(per_port)) {
        let control = controls.next().unwrap_or_default();
        ports.push(PortAnswers { port, test, control });
    }
    ports
}

/// The first port on which every connection of a probe was accepted.
pub(super) fn open_port(probe: &Probe, outcome: &Outcome) -> Option<u16> {
    let mut ports = probe
        .ports
        .iter()
        .zip(outcome.answers.chunks(probe.per_port.into()));
    let (port, _) = ports.find(|(_, answers)| failures(answers) == 0)?;
    Some(*port)
}

/// The number of answers other than `Accepted`.
fn failures(answers: &[Answer]) -> usize {
    answers
        .iter()
        .filter(|answer| **answer != Answer::Accepted)
        .count()
}

#[cfg(test)]
mod tests;
