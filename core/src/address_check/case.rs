//! Turns the rounds of one failing check into a verdict.

use super::Finding;
use super::trial::Evidence;
use crate::reason::Reason;

/// The rounds that must agree. Their 12 s outlast the delay of a service proxy after a change.
const AGREEMENT: u8 = 8;

/// The rounds after which a check is inconclusive, each with another peer. As many end a fault that a sample can miss.
const DOUBT: u8 = 3;

/// The rounds after which missing or changing evidence is inconclusive too.
const PATIENCE: u8 = 3 * AGREEMENT;

/// An inconclusive check skips twice as many cycles each time, up to half an hour's.
const MAX_BACKOFF: u8 = 63;

/// For so many cycles a node stays failed while it cannot be checked, as during a drain or while no pod is ready.
const MAX_DORMANCY: u8 = 20;

/// A check that has not passed.
#[derive(Debug, Default)]
pub(super) struct Case {
    verdict: Option<Finding>,
    /// Present while the evidence differs from the verdict, and each round repeats the check.
    review: Option<Review>,
    turn: usize,
    version: u64,
    backoff: u8,
    skipped: u8,
    dormancy: u8,
    /// The consecutive cycles in which the recheck of a failed node was inconclusive.
    doubts: u8,
    /// A port that works, and is still checked while the others back off.
    pub(super) open_port: Option<u16>,
}

#[derive(Debug, Default)]
struct Review {
    reason: Option<Reason>,
    streak: u8,
    rounds: u8,
    passes: u8,
    has_failed: bool,
}

impl Case {
    pub(super) fn decided(verdict: Finding) -> Self {
        Self {
            verdict: Some(verdict),
            ..Self::default()
        }
    }

    /// The verdict, unless it cannot be checked at present.
    pub(super) fn finding(&self) -> Option<&Finding> {
        self.verdict.as_ref().filter(|_| self.dormancy == 0)
    }

    fn reason(&self) -> Option<Reason> {
        self.verdict.as_ref().map(|it| it.reason)
    }

    /// Whether the VIP must stay away from this node.
    pub(super) fn disqualifies(&self) -> bool {
        matches!(self.reason(), Some(Reason::Unanswered | Reason::NotForwarded))
    }

    /// While the check should run in each round, how many it has had.
    pub(super) fn urgency(&self) -> Option<u8> {
        self.review.as_ref().map(|review| review.rounds)
    }

    /// Whether the test has failed, and has no verdict yet.
    fn is_suspect(&self) -> bool {
        self.verdict.is_none() && self.review.as_ref().is_some_and(|review| review.has_failed)
    }

    /// A failed resolution is only retested, which keeps the rate of broadcasts low.
    pub(super) fn needs_control(&self) -> bool {
        self.reason()
            .map_or(self.is_suspect(), |reason| reason != Reason::Unanswered)
    }

    pub(super) const fn turn(&self) -> usize {
        self.turn
    }

    /// Records that the check cannot run. Returns whether to keep the case.
    pub(super) fn suspend(&mut self) -> bool {
        (self.review, self.dormancy) = (None, self.dormancy + 1);
        self.disqualifies() && self.dormancy < MAX_DORMANCY
    }

    /// Records that the check can run, with this version of its pods. Returns false while it backs off.
    pub(super) fn resume(&mut self, version: u64) -> bool {
        if std::mem::replace(&mut self.version, version) != version {
            self.backoff = 0;
            self.review.iter_mut().for_each(|review| review.streak = 0);
        }
        let is_due = self.review.is_some() || self.skipped >= self.backoff;
        (self.dormancy, self.skipped) = (0, if is_due { 0 } else { self.skipped + 1 });
        is_due
    }

    /// Returns whether to keep the case. One failure suffices if the link `is_filtered` for another VIP.
    pub(super) fn record(&mut self, evidence: Evidence, is_filtered: bool) -> bool {
        let has_failed = evidence != Evidence::Missing;
        let is_resting = self.review.is_none() && self.reason() == Some(Reason::CheckInconclusive);
        let found = match evidence {
            Evidence::Lossy if self.verdict.is_none() => return false,
            Evidence::Passed | Evidence::Lossy => return self.skipped > 0 || self.record_pass(),
            Evidence::Found(found) => Some(found),
            Evidence::Suspect if self.reason() == Some(Reason::Unanswered) => return true,
            Evidence::Suspect | Evidence::Missing => None,
        };
        let reason = found.as_ref().map(|it| it.reason);
        let is_doubtful = reason == Some(Reason::CheckInconclusive);
        self.turn += usize::from(is_doubtful || !has_failed);
        if !has_failed && (is_resting || self.reason() == Some(Reason::Unanswered)) {
            return true;
        }
        let mut review = self.review.take().unwrap_or_default();
        self.doubts = (self.doubts + 1) * u8::from(is_doubtful && self.disqualifies());
        if self.doubts > 0 {
            return self.doubts < MAX_DORMANCY;
        }
        (review.rounds, review.passes) = (review.rounds + 1, 0);
        review.has_failed |= has_failed;
        if reason.is_some() {
            review.streak = 1 + review.streak * u8::from(review.reason == reason);
            review.reason = reason;
        }
        let needed = match reason {
            Some(Reason::Unanswered) if is_filtered => 1,
            Some(Reason::CheckInconclusive) if self.verdict.is_none() => DOUBT,
            _ => AGREEMENT,
        };
        if reason.is_some() && reason == self.reason() {
            self.back_off(is_doubtful);
            // Another prober or sample would change the other details, and each change costs a write.
            if reason == Some(Reason::PortClosed) || self.verdict.as_ref().is_some_and(|it| it.port.is_none())
            {
                self.verdict = found;
            }
        } else if reason.is_some() && review.streak >= needed {
            (self.verdict, self.backoff) = (found, 0);
        } else if review.rounds < PATIENCE {
            self.review = Some(review);
        } else if !self.disqualifies() {
            self.verdict = Some(Finding::new(Reason::CheckInconclusive));
            self.back_off(review.has_failed);
        }
        true
    }

    /// The connections of one round can miss the pod at fault.
    fn record_pass(&mut self) -> bool {
        let verdict = self.reason();
        let review = self.review.get_or_insert_default();
        review.passes += 1;
        matches!(
            verdict.or(review.reason),
            Some(Reason::PartlyForwarded | Reason::PortClosed)
        ) && review.passes < DOUBT
    }

    fn back_off(&mut self, is_blocked: bool) {
        self.backoff = MAX_BACKOFF.min(2 * self.backoff + 1) * u8::from(is_blocked);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays one round per letter. `None` if the case has ended.
    fn play(rounds: &str) -> Option<Case> {
        let mut case = Case::default();
        let found = |reason| Evidence::Found(Finding::new(reason));
        for letter in rounds.chars() {
            let evidence = match letter {
                '+' => Evidence::Passed,
                'L' => Evidence::Lossy,
                '-' => Evidence::Suspect,
                'N' => found(Reason::NotForwarded),
                'P' => found(Reason::PartlyForwarded),
                'U' | 'u' => found(Reason::Unanswered),
                '?' => found(Reason::CheckInconclusive),
                _ => Evidence::Missing,
            };
            case.resume(0);
            case.record(evidence, letter == 'u').then_some(())?;
        }
        Some(case)
    }

    #[test]
    fn a_verdict_needs_agreement_and_ends_with_its_evidence() {
        for (rounds, expected) in [
            ("-NNNNNNN", "open"),
            ("-NNNN..NNNN", "NotForwarded"),
            ("-NNNN?NNNN", "open"),
            ("-NNNNNNNN+", "ended"),
            ("-NNNNNNNN???????????????????", "NotForwarded"),
            ("-NNNNNNNN????????????????????", "ended"),
            ("-PPPP++PPPP++", "PartlyForwarded"),
            ("-PPPPPPPP+++", "ended"),
            ("-PPPPPPPL", "ended"),
            ("-U", "open"),
            ("-u-.-", "Unanswered"),
            ("-???", "CheckInconclusive"),
            ("........................", "CheckInconclusive"),
            // During the backoff, only the open port passes or fails.
            ("-????+", "CheckInconclusive"),
            ("-????-NNNNNNNN", "NotForwarded"),
            ("-????++", "ended"),
        ] {
            let result = play(rounds).map_or("ended", |it| it.reason().map_or("open", Reason::as_str));
            assert_eq!(result, expected, "{rounds}");
        }
    }
}
