//! Turns the rounds of one failing check into a verdict about this node.
//!
//! A case opens with the first round in which a check does not pass, and closes when the check passes again. A check
//! normally runs every 30 s. While its evidence differs from the verdict, the case is under review, and the check runs
//! in every round (1.5 s).
//!
//! For example, a test fails without a comparison (`Suspect`), which opens a case and starts a review. The next eight rounds each find
//! `NotForwarded`, so the state becomes `Failed` and the review ends. The first later cycle that passes closes the case.
//!
//! A pod may limit the rate of SYNs, and count the check's together with those of masqueraded clients. The review of a
//! port with one pod therefore has a comparison only in the first and the last of those eight rounds. In the *interlude*
//! between them, the test repeats only if it seems to fail before it reaches the pod.
//!
//! [Glossary](crate::glossary): case, check, comparison, review, round, test.

use super::evidence::Evidence;
use super::probe_set::{Backend, Extent};
use super::{Finding, PortAnswer};
use crate::reason::Reason;

/// The rounds that must find the same reason for a verdict. Their 12 s outlast a service proxy's delay after a change.
const ROUNDS_TO_CONFIRM: u8 = 8;

/// The comparisons that must find the same reason for a port with one pod, and the rounds between them.
const ONE_POD_COMPARISONS: u8 = 2;
const INTERLUDE_ROUNDS: u8 = ROUNDS_TO_CONFIRM - ONE_POD_COMPARISONS;

/// How many rounds with missing evidence a review of a port with one pod repeats without an interlude.
const ONE_POD_PROMPT_RETRIES: u8 = 2;

/// The inconclusive rounds after which a case without a verdict becomes inconclusive. Each round uses the next prober.
const ROUNDS_UNTIL_INCONCLUSIVE: u8 = 3;

/// The consecutive passes that close the case of a fault that may affect only some pods.
const PASSES_TO_CLEAR_PARTIAL_FAULT: u8 = 3;

/// The rounds after which a review gives up, because the evidence is missing or keeps changing.
const MAX_REVIEW_ROUNDS: u8 = 3 * ROUNDS_TO_CONFIRM;

/// The most cycles that an inconclusive check skips, which take about half an hour.
const MAX_SKIPPED_CYCLES: u8 = 63;

/// The consecutive cycles after which a failure is dropped because the check cannot run.
const MAX_SUSPENDED_CYCLES: u8 = 20;

/// The consecutive inconclusive rechecks after which a failure is dropped.
const MAX_INCONCLUSIVE_RECHECKS: u8 = 20;

/// A check that has not passed.
#[derive(Debug, Default)]
pub(super) struct Case {
    state: State,
    /// Present while the evidence differs from the verdict. The old verdict applies until the review replaces it.
    review: Option<Review>,
    /// Selects the peer that probes. It advances after each round with missing or inconclusive evidence.
    prober_index: usize,
    /// The pods when the case last resumed.
    backend: Backend,
}

/// The verdict of a case.
#[derive(Debug, Default)]
enum State {
    /// There is no verdict yet.
    #[default]
    Confirming,
    /// The finding is reported, and the VIP moves away from this node.
    Failed(Failure),
    /// The check has failed, and has been unable to run for `cycles`. The VIP stays away, but nothing is reported.
    Suspended { failure: Failure, cycles: u8 },
    /// `PartlyForwarded` or `PortClosed`: the finding is reported, and the VIP stays.
    Degraded(Finding),
    /// `CheckInconclusive`: the finding is reported, the VIP stays, and the check runs less and less often.
    Inconclusive { finding: Finding, backoff: Backoff },
}

#[derive(Clone, Debug)]
struct Failure {
    finding: Finding,
    /// The consecutive rechecks that could neither confirm nor clear the failure.
    inconclusive_rechecks: u8,
}

/// The evidence that has been collected for a new verdict.
#[derive(Debug, Default)]
struct Review {
    /// The latest finding.
    finding: Option<Finding>,
    /// How many findings in a row agree with `finding`. A round without a finding leaves the streak as it is.
    streak: u8,
    /// The rounds that did not pass.
    rounds: u8,
    consecutive_passes: u8,
    /// Whether the test has failed in any round, as opposed to its outcome being missing.
    has_test_failed: bool,
    /// The rounds whose evidence was missing.
    missing: u8,
    /// For a port with one pod, the rounds until the next comparison.
    interlude: u8,
    /// For a port with one pod, whether the cross-checks have run without clearing this node.
    is_corroborated: bool,
}

/// How many cycles an inconclusive check skips between two runs.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    cycles_to_skip: u8,
    /// The cycles skipped since the last run, including the current cycle.
    skipped: u8,
}

/// What the caller must do with a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Disposition {
    Keep,
    /// Drop the case with its verdict. The check counts as passing again.
    Close,
}

impl Case {
    pub(super) fn new(backend: Backend) -> Self {
        Self {
            backend,
            ..Self::default()
        }
    }

    /// Opens a case whose verdict is already known.
    pub(super) fn decided(verdict: Finding) -> Self {
        Self {
            state: State::with_verdict(verdict, Backend::Speaker),
            ..Self::default()
        }
    }

    /// The finding to report to users.
    pub(super) const fn finding(&self) -> Option<&Finding> {
        match &self.state {
            State::Confirming | State::Suspended { .. } => None,
            State::Failed(failure) => Some(&failure.finding),
            State::Degraded(finding) | State::Inconclusive { finding, .. } => Some(finding),
        }
    }

    /// The reason of the current verdict.
    const fn reason(&self) -> Option<Reason> {
        match &self.state {
            State::Confirming => None,
            State::Failed(failure) | State::Suspended { failure, .. } => Some(failure.finding.reason),
            State::Degraded(finding) | State::Inconclusive { finding, .. } => Some(finding.reason),
        }
    }

    /// Whether this node may own the VIP only as a last resort.
    pub(super) const fn disqualifies(&self) -> bool {
        matches!(self.state, State::Failed(_) | State::Suspended { .. })
    }

    /// How many rounds of the current review did not pass; `None` unless the case is under review.
    pub(super) fn review_rounds(&self) -> Option<u8> {
        self.review.as_ref().map(|review| review.rounds)
    }

    /// Whether the next round needs the probes that explain a failure, besides the test.
    fn needs_comparison(&self) -> bool {
        let has_test_failed = self.review.as_ref().is_some_and(|review| review.has_test_failed);
        match self.reason() {
            None => has_test_failed,
            // A confirmed failure to resolve is only retested, which keeps the rate of broadcasts low.
            Some(Reason::Unanswered) => false,
            Some(_) if self.backend.is_one_pod() => has_test_failed || self.disqualifies(),
            Some(_) => true,
        }
    }

    /// Whether a review has found that the port fails only through this node.
    pub(super) fn suspects_node(&self) -> bool {
        self.review.as_ref().is_some_and(Review::blames_node)
    }

    pub(super) const fn backend(&self) -> Backend {
        self.backend
    }

    pub(super) const fn prober_index(&self) -> usize {
        self.prober_index
    }

    /// Records that the check is due but cannot run, as while the node is drained or no pod is ready. Only a failure
    /// survives that, so that the VIP does not return to a node that is probably still broken.
    pub(super) fn suspend(&mut self) -> Disposition {
        let (failure, cycles) = match &self.state {
            State::Failed(failure) => (failure.clone(), 1),
            State::Suspended { failure, cycles } => (failure.clone(), cycles + 1),
            State::Confirming | State::Degraded(_) | State::Inconclusive { .. } => return Disposition::Close,
        };
        if cycles >= MAX_SUSPENDED_CYCLES {
            return Disposition::Close;
        }
        self.state = State::Suspended { failure, cycles };
        self.review = None;
        Disposition::Keep
    }

    /// Records that the check is due and can run, and returns which probes it sends, if any. Call it once before each
    /// such round. `has_worked` says that the same pods have accepted a connection on the port.
    pub(super) fn resume(&mut self, backend: Backend, has_worked: bool) -> Option<Extent> {
        if let State::Suspended { failure, .. } = &self.state {
            self.state = State::Failed(failure.clone());
        }
        if backend != self.backend {
            self.backend = backend;
            self.handle_target_change();
        }
        if let State::Inconclusive { backoff, .. } = &mut self.state {
            if has_worked {
                // Such a port is likely to work again, and users may have a warning until it passes.
                backoff.cycles_to_skip = backoff.cycles_to_skip.min(1);
            }
            if self.review.is_none() && backoff.skipped < backoff.cycles_to_skip {
                backoff.skipped += 1;
                return None;
            }
            backoff.skipped = 0;
        }
        if let Some(review) = &mut self.review
            && review.interlude > 0
        {
            return review.advance_interlude();
        }
        if self.needs_comparison() {
            return Some(Extent::WithComparison);
        }
        Some(Extent::TestOnly)
    }

    /// Lets an inconclusive check run again in the next cycle.
    pub(super) const fn end_backoff(&mut self) {
        if let State::Inconclusive { backoff, .. } = &mut self.state {
            backoff.cycles_to_skip = 0;
        }
    }

    /// New pods or ports end the backoff, because they may have fixed the fault. They also restart the streak, because
    /// the service proxies need time to apply them.
    const fn handle_target_change(&mut self) {
        self.end_backoff();
        if let Some(review) = &mut self.review {
            review.streak = 0;
            review.interlude = 0;
            review.is_corroborated = false;
        }
    }

    /// Records the evidence of one round. `is_network_filtered` says that a VIP of the same link and IP family already
    /// has the verdict `Unanswered` on this node.
    pub(super) fn record(&mut self, evidence: Evidence, is_network_filtered: bool) -> Disposition {
        match evidence {
            Evidence::Passed => return self.record_pass(),
            Evidence::Lossy => return self.record_packet_loss(),
            Evidence::Missing => self.record_missing_outcome(),
            // A port that is known to be closed needs no new comparison.
            Evidence::Refused if self.has_answer(PortAnswer::Refused) => self.review = None,
            Evidence::Suspect | Evidence::Refused => self.record_unexplained_failure(),
            Evidence::Corroborated => self.count_review_round().is_corroborated = true,
            Evidence::Rejected => self.record_rejection(),
            Evidence::Cleared => self.record_clearance(),
            Evidence::Found(finding) => {
                let rounds_needed = self.rounds_to_confirm(&finding, is_network_filtered);
                self.record_finding(finding, rounds_needed);
            }
        }
        match &self.state {
            State::Failed(failure) if failure.inconclusive_rechecks >= MAX_INCONCLUSIVE_RECHECKS => {
                Disposition::Close
            }
            _ => Disposition::Keep,
        }
    }

    /// Whether the verdict lists the port with this answer.
    pub(super) fn has_answer(&self, answer: PortAnswer) -> bool {
        let mut ports = self.finding().into_iter().flat_map(|finding| &finding.ports);
        ports.any(|port| port.answer == answer)
    }

    /// How many rounds must agree on a finding before it becomes the verdict.
    fn rounds_to_confirm(&self, finding: &Finding, is_network_filtered: bool) -> u8 {
        if finding.reason == Reason::Unanswered && is_network_filtered {
            // Another VIP has already shown that this node's ARP or NDP replies are filtered.
            return 1;
        }
        if self.disqualifies() && finding.disqualifies() {
            // Only the reported reason changes.
            return 1;
        }
        if self.backend.is_one_pod() {
            return ONE_POD_COMPARISONS;
        }
        if finding.reason == Reason::CheckInconclusive && matches!(self.state, State::Confirming) {
            return ROUNDS_UNTIL_INCONCLUSIVE;
        }
        ROUNDS_TO_CONFIRM
    }

    /// A pass closes the case, unless the round may have missed the fault.
    fn record_pass(&mut self) -> Disposition {
        if !self.is_partial_fault() {
            return Disposition::Close;
        }
        let review = self.review.get_or_insert_default();
        review.consecutive_passes += 1;
        if review.consecutive_passes >= PASSES_TO_CLEAR_PARTIAL_FAULT {
            return Disposition::Close;
        }
        Disposition::Keep
    }

    /// Whether the fault may affect only some pods, which the connections of one round can miss by chance.
    fn is_partial_fault(&self) -> bool {
        let reason = match self.state {
            State::Confirming => self
                .review
                .as_ref()
                .and_then(|review| review.finding.as_ref())
                .map(|finding| finding.reason),
            _ => self.reason(),
        };
        !self.backend.is_one_pod() && matches!(reason, Some(Reason::PartlyForwarded | Reason::PortClosed))
    }

    /// Packet loss explains the failures of a case that has no verdict yet. After a verdict, it counts as a pass.
    fn record_packet_loss(&mut self) -> Disposition {
        if matches!(self.state, State::Confirming) {
            return Disposition::Close;
        }
        self.record_pass()
    }

    /// A prober did not reply, so the next peer probes. The check repeats in the next round, unless its rate is being
    /// kept low: an `Unanswered` check broadcasts, and an inconclusive check that is not under review is backing off.
    fn record_missing_outcome(&mut self) {
        self.prober_index += 1;
        let can_wait_for_next_cycle = match self.reason() {
            Some(Reason::Unanswered) => true,
            Some(Reason::CheckInconclusive) => self.review.is_none(),
            _ => false,
        };
        if can_wait_for_next_cycle {
            return;
        }
        let is_one_pod = self.backend.is_one_pod();
        let review = self.count_review_round();
        review.missing += 1;
        if is_one_pod && review.missing > ONE_POD_PROMPT_RETRIES && review.interlude == 0 {
            // The SYNs may have reached the pod, although their outcome was lost.
            review.interlude = INTERLUDE_ROUNDS;
        }
        self.end_review_if_exhausted();
    }

    /// A failed test without a reason starts or continues a review, whose next round looks for the reason.
    fn record_unexplained_failure(&mut self) {
        if self.reason() == Some(Reason::Unanswered) {
            // This verdict is rechecked without a comparison, so a failed test agrees with it.
            return;
        }
        let review = self.count_review_round();
        review.has_test_failed = true;
        self.end_review_if_exhausted();
    }

    /// A firewall that has rejected a SYN may count further ones. A rejection therefore takes the place of a review's
    /// first comparison, and renews an inconclusive verdict without any.
    fn record_rejection(&mut self) {
        let finding = match &self.state {
            State::Inconclusive { finding, .. } => finding.clone(),
            _ => Finding::new(Reason::CheckInconclusive),
        };
        self.record_finding(finding, ONE_POD_COMPARISONS);
    }

    /// One cross-check that clears this node ends the review, because further tests might reach the pod.
    fn record_clearance(&mut self) {
        let Some(mut finding) = self.review.as_mut().and_then(|review| review.finding.take()) else {
            return;
        };
        finding.reason = Reason::CheckInconclusive;
        finding.ports.clear();
        self.record_finding(finding, 1);
    }

    /// A finding that differs from the verdict replaces it once `rounds_needed` rounds agree. Inconclusive rounds never
    /// replace a failure, but enough of them close its case.
    fn record_finding(&mut self, finding: Finding, rounds_needed: u8) {
        if finding.reason == Reason::CheckInconclusive {
            // The prober may be at fault.
            self.prober_index += 1;
            if let State::Failed(failure) = &mut self.state {
                failure.inconclusive_rechecks += 1;
                self.review = None;
                return;
            }
        }
        if self.finding().is_some_and(|verdict| agree(verdict, &finding)) {
            self.renew_verdict(finding);
            return;
        }
        let backend = self.backend;
        let review = self.count_review_round();
        review.has_test_failed = true;
        if review.finding.as_ref().is_some_and(|last| agree(last, &finding)) {
            review.streak += 1;
        } else {
            review.streak = 1;
        }
        if review.streak >= rounds_needed {
            self.state = State::with_verdict(finding, backend);
            self.review = None;
            return;
        }
        review.finding = Some(finding);
        if backend.is_one_pod() {
            review.interlude = INTERLUDE_ROUNDS;
        }
        self.end_review_if_exhausted();
    }

    /// A finding with the verdict's own reason ends any review, and makes an inconclusive check back off further.
    fn renew_verdict(&mut self, latest: Finding) {
        self.review = None;
        match &mut self.state {
            State::Confirming => {}
            State::Failed(failure) | State::Suspended { failure, .. } => {
                failure.inconclusive_rechecks = 0;
                update_details(&mut failure.finding, latest);
            }
            State::Degraded(finding) => update_details(finding, latest),
            State::Inconclusive { finding, backoff } => {
                backoff.increase();
                update_details(finding, latest);
            }
        }
    }

    /// Counts a round that did not pass, and starts a review if there is none.
    fn count_review_round(&mut self) -> &mut Review {
        let review = self.review.get_or_insert_default();
        review.rounds += 1;
        review.consecutive_passes = 0;
        review
    }

    /// Ends a review that has not reached a verdict in time. For a failure, that counts as an inconclusive recheck. Any
    /// other case becomes inconclusive.
    fn end_review_if_exhausted(&mut self) {
        let Some(review) = self.review.take_if(|review| review.rounds >= MAX_REVIEW_ROUNDS) else {
            return;
        };
        let mut backoff = match &mut self.state {
            State::Failed(failure) | State::Suspended { failure, .. } => {
                failure.inconclusive_rechecks += 1;
                return;
            }
            State::Inconclusive { backoff, .. } => *backoff,
            State::Confirming | State::Degraded(_) => Backoff::default(),
        };
        if review.has_test_failed {
            backoff.increase();
        } else {
            // Only outcomes were missing, so nothing suggests that the probes are blocked.
            backoff.cycles_to_skip = 0;
        }
        let finding = Finding::new(Reason::CheckInconclusive);
        self.state = State::Inconclusive { finding, backoff };
    }
}

impl Review {
    fn blames_node(&self) -> bool {
        self.finding
            .as_ref()
            .is_some_and(|finding| matches!(finding.reason, Reason::NotForwarded | Reason::PartlyForwarded))
    }

    /// Starts a round of the interlude, and returns which probes it sends, if any.
    fn advance_interlude(&mut self) -> Option<Extent> {
        let blames_node = self.blames_node();
        if blames_node && !self.is_corroborated {
            // The interlude does not end before the cross-checks have an outcome.
            self.interlude = (self.interlude - 1).max(1);
            return Some(Extent::WithCrossChecks);
        }
        self.interlude -= 1;
        if blames_node {
            return Some(Extent::Retest);
        }
        self.rounds += 1;
        None
    }
}

impl State {
    fn with_verdict(finding: Finding, backend: Backend) -> Self {
        if finding.disqualifies() {
            return Self::Failed(Failure {
                finding,
                inconclusive_rechecks: 0,
            });
        }
        if finding.reason != Reason::CheckInconclusive {
            return Self::Degraded(finding);
        }
        let mut backoff = Backoff::default();
        if backend.is_one_pod() {
            // More than 30 s without a SYN let a rate limit forget the review.
            backoff.increase();
        }
        Self::Inconclusive { finding, backoff }
    }
}

impl Backoff {
    /// Doubles the interval between runs: the check skips 1 cycle, then 3, then 7, and so on.
    fn increase(&mut self) {
        self.cycles_to_skip = MAX_SKIPPED_CYCLES.min(2 * self.cycles_to_skip + 1);
    }
}

/// Whether two findings amount to the same verdict.
fn agree(a: &Finding, b: &Finding) -> bool {
    a.reason == b.reason && a.disqualifies() == b.disqualifies()
}

/// Updates a verdict's details. It keeps the passing node that it names, because that varies with the prober, and each
/// change would cost a write to the API server.
fn update_details(verdict: &mut Finding, mut latest: Finding) {
    if latest.passes_through.is_some() && verdict.passes_through.is_some() {
        latest.passes_through = verdict.passes_through.take();
    }
    *verdict = latest;
}

#[cfg(test)]
mod tests;
