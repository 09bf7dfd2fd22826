//! The policy that all detectors share: when evidence becomes a verdict, and when the verdict ends.
//!
//! 1. Only the proxy's own probes are evidence. A client's failure at most starts an experiment.
//! 2. An experiment fails only if its control passes. A busy link or pod loses both, and then it shows nothing.
//! 3. An answer counts until [`MAX_DELAY`] has passed, so late is not lost.
//! 4. A verdict covers only the [`Scope`] that was tested. The more it changes, the more evidence it needs.
//! 5. Success outweighs failure, also that of real traffic: it discards all failures that are not yet a verdict.
//! 6. A verdict ends when its experiment passes or stops confirming it, and leaves no history. One about a client
//!    also ends when that client has left.

use std::time::Duration;

/// How long a probe may take. A link that queues for a second in each direction stays within it.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(3);

/// How long a verdict stands without being confirmed.
pub(crate) const LIFETIME: Duration = Duration::from_secs(30);

/// What a verdict changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// New flows, or the VIPs, avoid a node.
    Node,
    /// New flows avoid a pod. The experiment has a definite answer: a reset, or the silence of the pod's kernel.
    Pod,
    /// One client of a Service takes a lower step.
    Client,
    /// All clients of a Service do. This adds to a verdict about one of them.
    Service,
    /// The Services that need a peer return to kube-proxy.
    Path,
}

/// The result of one experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome<F> {
    Passed,
    /// It failed with this fault, while its control passed.
    Failed(F),
    Inconclusive,
}

/// The evidence about one subject, and the fault that it has proven.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evidence<F> {
    scope: Scope,
    verdict: Option<F>,
    confirmed: Duration,
    /// An outcome that contradicts the verdict, and how many experiments in a row had it.
    streak: Option<(Option<F>, u32)>,
}

impl Scope {
    /// The consecutive experiments that must fail in the same way.
    pub(crate) const fn confirmations(self) -> u32 {
        match self {
            Self::Pod => 1,
            Self::Service => 3,
            Self::Node | Self::Client => 4,
            Self::Path => 16,
        }
    }

    /// The consecutive experiments that must pass. A firewall that reloads is briefly open.
    const fn recoveries(self) -> u32 {
        match self {
            Self::Node | Self::Pod | Self::Service => 1,
            Self::Client | Self::Path => 3,
        }
    }
}

impl<F: Copy + PartialEq> Evidence<F> {
    pub(crate) const fn new(scope: Scope) -> Self {
        Self {
            scope,
            verdict: None,
            confirmed: Duration::ZERO,
            streak: None,
        }
    }

    /// A verdict that was reached earlier, and counts as just confirmed.
    pub(crate) const fn inherit(scope: Scope, now: Duration, fault: F) -> Self {
        Self {
            scope,
            verdict: Some(fault),
            confirmed: now,
            streak: None,
        }
    }

    pub(crate) const fn verdict(&self) -> Option<F> {
        self.verdict
    }

    /// Whether the latest experiment showed a fault that is not yet the verdict.
    pub(crate) const fn is_mounting(&self) -> bool {
        matches!(self.streak, Some((Some(_), _)))
    }

    pub(crate) fn observe(&mut self, now: Duration, outcome: Outcome<F>) {
        let (seen, needed) = match outcome {
            Outcome::Passed => (None, self.scope.recoveries()),
            Outcome::Failed(fault) => (Some(fault), self.scope.confirmations()),
            Outcome::Inconclusive => {
                self.streak.take_if(|(seen, _)| seen.is_some());
                return self.expire(now);
            }
        };
        let count = match self.streak {
            Some((last, count)) if last == seen => count + 1,
            _ => 1,
        };
        if seen == self.verdict || count >= needed {
            (self.verdict, self.confirmed, self.streak) = (seen, now, None);
        } else {
            self.streak = Some((seen, count));
            self.expire(now);
        }
    }

    pub(crate) fn expire(&mut self, now: Duration) {
        self.verdict.take_if(|_| now >= self.confirmed + LIFETIME);
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::Outcome::{Failed, Inconclusive, Passed};
    use super::*;

    const SCOPES: [Scope; 5] = [
        Scope::Node,
        Scope::Pod,
        Scope::Client,
        Scope::Service,
        Scope::Path,
    ];

    fn outcomes() -> impl Strategy<Value = Vec<Outcome<u8>>> {
        let run = (
            select(&[Passed, Inconclusive, Failed(1), Failed(2)][..]),
            1..20_usize,
        );
        let runs = vec(run.prop_map(|(outcome, count)| vec![outcome; count]), 0..20);
        runs.prop_map(|runs| runs.concat())
    }

    proptest! {
        #[test]
        fn a_verdict_needs_unbroken_failures_and_ends_with_them(scope in select(&SCOPES[..]), all in outcomes()) {
            let mut evidence = Evidence::new(scope);
            for end in 1..=all.len() {
                let before = evidence.verdict();
                evidence.observe(Duration::from_secs(end as u64), all[end - 1]);
                let last = |count: u32| &all[end.saturating_sub(count as usize)..end];
                let has_run = |outcome, count| last(count) == vec![outcome; count as usize];
                for fault in [1, 2] {
                    let is_proven = has_run(Failed(fault), scope.confirmations());
                    let stands = evidence.verdict() == Some(fault);
                    prop_assert!(stands || !is_proven);
                    prop_assert!(!stands || is_proven || before == Some(fault));
                    prop_assert!(!stands || last(LIFETIME.as_secs() as u32).contains(&Failed(fault)));
                }
                prop_assert!(evidence.verdict().is_none() || !has_run(Passed, scope.recoveries()));
            }
        }
    }
}
