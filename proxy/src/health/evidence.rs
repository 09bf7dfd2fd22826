//! The policy that the detectors share: when probe results become a verdict, and when the verdict ends.
//!
//! An *experiment* is one round of probes. It includes a *control*: a probe that the suspected fault would not affect.
//! A *verdict* is the conclusion that the fault exists.
//!
//! 1. Only the proxy's own probes are evidence. A client's failure at most starts an experiment.
//! 2. An experiment fails only if its control passes. A busy link or pod loses both probes, which is inconclusive.
//! 3. An answer counts until [`MAX_DELAY`] has passed, so a slow link does not look like a blocked one.
//! 4. A verdict covers only the [`Scope`] that was tested. The more traffic it affects, the more evidence it needs.
//! 5. One success, of a probe or of real traffic, discards all failures that are not yet a verdict.
//! 6. A verdict ends when its experiments pass or stop confirming it, and leaves no history. A verdict about a client
//!    also ends when that client has left.
//!
//! For example, a verdict about a client needs four failures in a row. It ends after three passes, or 30 s after the
//! last failure.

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
    /// One client of a Service falls back to masquerading or to kube-proxy.
    Client,
    /// All clients of a Service fall back. This needs a verdict about one of them first.
    Service,
    /// The network between this node and a peer drops steered packets. The Services that depend on that path fall
    /// back to kube-proxy.
    Path,
    /// Cilium sends the replies of this node's pods past netfilter. The Services with such a pod stay with Cilium.
    HostRouting,
}

/// The result of one experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome<F> {
    Passed,
    /// The experiment showed this fault, while its control passed.
    Failed(F),
    Inconclusive,
}

/// The evidence about one node, pod, client, Service or path. `F` describes a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evidence<F> {
    scope: Scope,
    verdict: Option<F>,
    /// When an experiment last agreed with the verdict.
    confirmed_at: Duration,
    streak: Streak<F>,
}

/// The latest experiments in a row that contradict the verdict, but are still too few to change it.
#[derive(Clone, Copy, Debug)]
enum Streak<F> {
    None,
    Failing { fault: F, count: u32 },
    Passing { count: u32 },
}

impl Scope {
    /// How many consecutive experiments must fail in the same way to reach a verdict.
    pub(crate) const fn confirmations(self) -> u32 {
        match self {
            Self::Pod => 1,
            Self::Service => 3,
            Self::Node | Self::Client | Self::HostRouting => 4,
            Self::Path => 16,
        }
    }

    /// How many experiments must pass to end a verdict. A firewall lets everything through while it reloads, so one
    /// pass does not show that a client or a path is unblocked.
    const fn recoveries(self) -> u32 {
        match self {
            Self::Node | Self::Pod | Self::Service => 1,
            Self::Client | Self::Path => 3,
            // After a change of its mode, Cilium updates the node's interfaces first, and then one pod after another.
            Self::HostRouting => 30,
        }
    }
}

impl<F: Copy + PartialEq> Evidence<F> {
    pub(crate) const fn new(scope: Scope) -> Self {
        Self {
            scope,
            verdict: None,
            confirmed_at: Duration::ZERO,
            streak: Streak::None,
        }
    }

    /// A verdict that was reached earlier, and counts as just confirmed.
    pub(crate) const fn inherit(scope: Scope, now: Duration, fault: F) -> Self {
        Self {
            scope,
            verdict: Some(fault),
            confirmed_at: now,
            streak: Streak::None,
        }
    }

    pub(crate) const fn verdict(&self) -> Option<F> {
        self.verdict
    }

    /// Whether the latest experiment showed a fault that is not yet the verdict.
    pub(crate) const fn is_confirming(&self) -> bool {
        matches!(self.streak, Streak::Failing { .. })
    }

    /// Records the outcome of an experiment.
    pub(crate) fn observe(&mut self, now: Duration, outcome: Outcome<F>) {
        match outcome {
            Outcome::Passed => self.observe_pass(now),
            Outcome::Failed(fault) => self.observe_failure(now, fault),
            // An inconclusive experiment interrupts a streak of failures, but not a recovery.
            Outcome::Inconclusive if self.is_confirming() => self.streak = Streak::None,
            Outcome::Inconclusive => {}
        }
        self.expire(now);
    }

    /// Ends a verdict that no experiment has confirmed for [`LIFETIME`].
    pub(crate) fn expire(&mut self, now: Duration) {
        if now >= self.confirmed_at + LIFETIME {
            self.verdict = None;
        }
    }

    fn observe_pass(&mut self, now: Duration) {
        let count = match self.streak {
            Streak::Passing { count } => count + 1,
            _ => 1,
        };
        if self.verdict.is_none() || count >= self.scope.recoveries() {
            self.conclude(now, None);
        } else {
            self.streak = Streak::Passing { count };
        }
    }

    fn observe_failure(&mut self, now: Duration, fault: F) {
        let count = match self.streak {
            Streak::Failing {
                fault: previous,
                count,
            } if previous == fault => count + 1,
            _ => 1,
        };
        if self.verdict == Some(fault) || count >= self.scope.confirmations() {
            self.conclude(now, Some(fault));
        } else {
            self.streak = Streak::Failing { fault, count };
        }
    }

    fn conclude(&mut self, now: Duration, verdict: Option<F>) {
        self.verdict = verdict;
        self.confirmed_at = now;
        self.streak = Streak::None;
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
