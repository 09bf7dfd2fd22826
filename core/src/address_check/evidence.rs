//! Interprets the outcomes of one check's probes in one round.
//!
//! This node is blamed only if the test through it fails while the control through another candidate passes, and the
//! other probes of the [`Comparison`] rule out every other cause. One round proves little, so `case` waits until
//! several agree.
//!
//! Those other probes go to this node's own address (*link probes*) and its kubelet (the *loss probe*, which measures
//! packet loss). The [`CrossChecks`] look for a NetworkPolicy or a faulty pod. Both run only after an earlier test has failed.
//!
//! A test whose SYNs never reach this node's link needs no cross-check: a switch or hypervisor drops them. This node
//! does not see clients' traffic, so it cannot know whether that filter admits clients. The VIP moves, because a lasting
//! outage is worse than one reconnect.
//!
//! For example, 5 of the test's 16 connections get no answer, all 16 of the control's connections are accepted, and the
//! prober reaches this node and its pods. The round finds `PartlyForwarded`. Had the control lost some too, it would be
//! inconclusive.
//!
//! [Glossary](crate::glossary): comparison, control, prober, round, test.

use super::batch::Batch;
use super::probe_set::{Comparison, CrossChecks, ProbeSet, Task};
use super::wire::Answer;
use super::{FailedPort, Finding, PortAnswer};
use crate::reason::Reason;

/// What one round shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    Passed,
    /// The test needed retransmissions, for which this node cannot be blamed.
    Lossy,
    /// The test failed for no known reason: the round had no comparison, or only one connection made the difference.
    Suspect,
    /// The test of a port with one pod was refused, and the round had no other probe.
    Refused,
    /// The test of a port with one pod was rejected by ICMP or has no usable answer, and the round had no comparison.
    Rejected,
    /// The test of a port with one pod failed, and no cross-check clears this node.
    Corroborated,
    /// The test of a port with one pod failed, but a cross-check shows that the pod or its NetworkPolicy may be the cause.
    Cleared,
    /// The round must be repeated, usually because a prober did not report the outcome of a probe.
    Missing,
    /// The test failed for this reason, which may be `CheckInconclusive`.
    Found(Finding),
}

/// The outcomes of a round in which a port's test did not pass, and had a comparison.
struct ComparedPort<'a> {
    port: u16,
    test: &'a [Answer],
    /// Empty if there is no control.
    control: &'a [Answer],
    comparison: &'a Comparison,
    cross_checks: Option<&'a CrossChecks>,
    batch: &'a Batch,
    /// Whether any port of the VIP accepts connections through this node, so that a move would break some.
    is_serving: bool,
    /// Whether the test's SYNs were dropped in front of this node.
    is_filtered: bool,
}

/// Decides what the outcomes in `batch` show about the check that sent `probes`. `has_working_port` says that some
/// port of the VIP accepts connections through this node.
pub(super) fn judge(probes: &ProbeSet, batch: &Batch, has_working_port: bool) -> Evidence {
    if probes.tasks().any(|task| batch.answers(task).is_empty()) {
        return Evidence::Missing;
    }
    let test = &telling_answers(&probes.test, batch);
    let has_suspicious_retries = has_suspicious_retries(probes, batch);
    if failures(test) == 0 && !has_suspicious_retries {
        return Evidence::Passed;
    }
    if probes.backend.is_one_pod()
        && let Some(evidence) = judge_one_pod(probes, test, batch)
    {
        return evidence;
    }
    let Some(comparison) = &probes.comparison else {
        return Evidence::Suspect;
    };
    let control = &match &comparison.control {
        Some(control) => telling_answers(&control.task, batch),
        None => Vec::new(),
    };
    let Some(&port) = probes.test.probe.ports.first() else {
        // A failure to resolve the VIP is this node's fault only if another node's reply for the same VIP arrives.
        if all_are(control, Answer::Accepted) && prober_reaches_node(comparison, batch) {
            return Evidence::Found(with_passing_node(Finding::new(Reason::Unanswered), comparison));
        }
        return Evidence::Found(Finding::new(Reason::CheckInconclusive));
    };
    let compared = ComparedPort {
        port,
        test,
        control,
        comparison,
        cross_checks: probes.cross_checks.as_ref(),
        batch,
        is_serving: has_working_port || test.contains(&Answer::Accepted),
        is_filtered: is_filtered(&probes.test, batch),
    };
    if let Some(finding) = compared.explain_failures() {
        return Evidence::Found(finding);
    }
    if !has_suspicious_retries {
        // Only one connection failed where the control passed, which may be chance.
        return Evidence::Suspect;
    }
    // Only the retransmissions remain to be explained: either this node drops SYNs, or the network loses packets.
    if compared.is_comparable() && !compared.is_cleared() && rules_out_packet_loss(comparison, batch) {
        return Evidence::Found(compared.only_here(Reason::PartlyForwarded));
    }
    Evidence::Lossy
}

/// A probe's answers. With direct server return, the connections that select a pod on the prober's node are `Unknown`.
/// They are left out if any other connection was answered.
fn telling_answers(task: &Task, batch: &Batch) -> Vec<Answer> {
    let mut answers = batch.answers(task).to_vec();
    if answers.iter().copied().any(is_reply) {
        answers.retain(|answer| *answer != Answer::Unknown);
    }
    answers
}

/// The rules for a port with one pod. Returns `None` if the rules for all ports apply.
fn judge_one_pod(probes: &ProbeSet, test: &[Answer], batch: &Batch) -> Option<Evidence> {
    if test.contains(&Answer::Accepted) {
        return Some(Evidence::Passed);
    }
    if test.contains(&Answer::Unknown) && probes.comparison.is_none() {
        return Some(Evidence::Rejected);
    }
    if let Some(cross_checks) = &probes.cross_checks {
        if !is_filtered(&probes.test, batch) && clear_this_node(cross_checks, test, batch) {
            return Some(Evidence::Cleared);
        }
        return Some(Evidence::Corroborated);
    }
    let Some(comparison) = &probes.comparison else {
        return all_are(test, Answer::Refused).then_some(Evidence::Refused);
    };
    let control = batch.outcome(&comparison.control.as_ref()?.task)?;
    // A pod that accepts only a retransmission may be overloaded, and may have dropped the test by chance.
    let is_unreliable = control.retried > 0 && control.answers.contains(&Answer::Accepted);
    is_unreliable.then_some(Evidence::Missing)
}

/// Whether retransmissions may hide an unreachable pod.
///
/// Suppose that this node has no route to one of two pods, and drops the SYNs for it. Each retransmitted SYN selects
/// a pod again, so the connections succeed in the end. A single retransmitted connection is tolerated.
fn has_suspicious_retries(probes: &ProbeSet, batch: &Batch) -> bool {
    probes.backend.is_several_pods()
        && batch
            .outcome(&probes.test)
            .is_some_and(|outcome| outcome.retried > 1)
}

fn prober_reaches_node(comparison: &Comparison, batch: &Batch) -> bool {
    comparison
        .link_probes
        .iter()
        .any(|task| failures(batch.answers(task)) == 0)
}

/// Whether a filter in front of this node drops the test. Nothing on this node or in a pod can explain that.
fn is_filtered(test: &Task, batch: &Batch) -> bool {
    all_are(batch.answers(test), Answer::Silent) && !batch.arrivals.may_include(&test.probe)
}

/// Whether the cross-checks show a cause of the test's failures that may spare clients, or that lies in a pod.
fn clear_this_node(cross_checks: &CrossChecks, test: &[Answer], batch: &Batch) -> bool {
    // A local pod that ignores the prober may have a NetworkPolicy that still admits clients.
    let mut pods = cross_checks.pod_probes.iter().map(|task| batch.answers(task));
    let has_connected = cross_checks
        .own_to_vip
        .is_some_and(|vip| batch.own_connections.is_accepted(vip));
    if has_connected && all_are(test, Answer::Refused) {
        // The resets depend on the source or the moment, as those of a rate limit do.
        return true;
    }
    if has_connected || test.contains(&Answer::Accepted) {
        return !pods.flatten().copied().all(is_reply);
    }
    // One reply per pod suffices here, so that an unused port does not hide a node that forwards nothing.
    if pods.any(|answers| !answers.iter().copied().any(is_reply)) {
        return true;
    }
    // The network cannot be at fault if the pod is local, or has sent a reset. If this node still cannot connect to it,
    // the pod limits the source address to which this node masquerades.
    let is_pod_in_reach = !cross_checks.pod_probes.is_empty() || test.contains(&Answer::Refused);
    let own_to_pod = &cross_checks.own_to_pod;
    is_pod_in_reach
        && !own_to_pod.is_empty()
        && !own_to_pod
            .iter()
            .any(|pod| batch.own_connections.is_accepted(*pod))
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

fn with_passing_node(mut finding: Finding, comparison: &Comparison) -> Finding {
    finding.passes_through = comparison.control.as_ref().map(|control| control.via.clone());
    finding
}

impl ComparedPort<'_> {
    /// Explains the test's failed connections. Returns `None` if there are none, or chance explains them too.
    fn explain_failures(&self) -> Option<Finding> {
        if failures(self.test) == 0 {
            return None;
        }
        if !all_are(self.control, Answer::Accepted) {
            return Some(self.explain_common_failure());
        }
        if self.is_refused_by_local_pod() {
            let finding = self.with_answer(Reason::PortClosed, PortAnswer::PartlyRefused);
            if self.is_serving || !self.is_comparable() {
                return Some(finding);
            }
            // Under policy Local, the other node's pods would serve the clients. Naming that node moves the VIP.
            return Some(with_passing_node(finding, self.comparison));
        }
        if self.is_filtered && prober_reaches_node(self.comparison, self.batch) {
            let finding = self.with_answer(Reason::NotForwarded, PortAnswer::Filtered);
            return Some(with_passing_node(finding, self.comparison));
        }
        if !self.is_comparable() {
            return Some(Finding::on_port(Reason::CheckInconclusive, Some(self.port)));
        }
        if self.is_cleared() {
            return Some(self.only_here(Reason::CheckInconclusive));
        }
        if !self.is_serving {
            return Some(self.only_here(Reason::NotForwarded));
        }
        if failures(self.test) == 1 && self.test.len() > 1 {
            return None;
        }
        Some(self.only_here(Reason::PartlyForwarded))
    }

    /// Explains a port that fails through the control's node too, or that has no control.
    fn explain_common_failure(&self) -> Finding {
        let both = [self.test, self.control].concat();
        let control_agrees = self.control.is_empty() || self.control.contains(&Answer::Refused);
        if self.test.contains(&Answer::Refused) && control_agrees {
            if both.contains(&Answer::Accepted) {
                return self.with_answer(Reason::PortClosed, PortAnswer::PartlyRefused);
            }
            return self.with_answer(Reason::PortClosed, PortAnswer::Refused);
        }
        // One rejection alone may come from a firewall on this node that admits clients.
        let is_rejected_everywhere = !self.control.is_empty() && all_are(&both, Answer::Unknown);
        let is_unanswered = is_rejected_everywhere || all_are(&both, Answer::Silent);
        if is_unanswered && prober_reaches_node(self.comparison, self.batch) {
            return self.with_answer(Reason::CheckInconclusive, PortAnswer::TimedOut);
        }
        Finding::on_port(Reason::CheckInconclusive, Some(self.port))
    }

    /// Whether the test's failures are all resets that a pod on this node may have sent.
    fn is_refused_by_local_pod(&self) -> bool {
        let Some(cross_checks) = self.cross_checks else {
            return false;
        };
        if !self.test.iter().copied().all(is_reply) {
            return false;
        }
        let is_refused = |task| self.batch.answers(task).contains(&Answer::Refused);
        cross_checks.has_unprobed_pods || cross_checks.pod_probes.iter().any(is_refused)
    }

    /// Whether the prober could run the whole test, and clients would see the same difference from the control.
    fn is_comparable(&self) -> bool {
        self.comparison.represents_clients
            && !self.test.contains(&Answer::Unknown)
            && prober_reaches_node(self.comparison, self.batch)
    }

    fn is_cleared(&self) -> bool {
        self.cross_checks
            .is_some_and(|cross_checks| clear_this_node(cross_checks, self.test, self.batch))
    }

    /// A finding about a port that passes through the control's node.
    fn only_here(&self, reason: Reason) -> Finding {
        with_passing_node(Finding::on_port(reason, Some(self.port)), self.comparison)
    }

    /// A finding that lists the port. The report adds whether the port has worked.
    fn with_answer(&self, reason: Reason, answer: PortAnswer) -> Finding {
        let mut finding = Finding::on_port(reason, Some(self.port));
        finding.ports.push(FailedPort {
            port: self.port,
            answer,
            has_worked: false,
        });
        finding
    }
}

const fn is_reply(answer: Answer) -> bool {
    matches!(answer, Answer::Accepted | Answer::Refused)
}

/// Whether there are answers, and each is `expected`.
fn all_are(answers: &[Answer], expected: Answer) -> bool {
    !answers.is_empty() && answers.iter().all(|answer| *answer == expected)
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
