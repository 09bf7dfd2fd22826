//! Decides from health check results whether the proxy can forward.

use std::time::Duration;

use tokio::time::Instant;

/// Consecutive failures that make a healthy proxy unhealthy. One success makes it healthy.
const FAILURES: u32 = 3;

/// How long a restart may take, image pull included. The proxy's rules stay in the kernel meanwhile.
const RESTART_GRACE: Duration = Duration::from_secs(60);

/// The result of one health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Passed,
    /// An error status or a timeout.
    Failed,
    /// The connection was refused or reset, or a proxy whose rules work without it did not answer.
    Closed,
}

/// The results since the last successful check.
#[derive(Debug, Default)]
pub(super) struct Tracker {
    /// Whether any check has passed. Until then, as after a node boot, the kernel may have no rules.
    has_passed: bool,
    failures: u32,
    /// Until when failures are excused, because the proxy seems to be restarting.
    restart_deadline: Option<Instant>,
}

impl Tracker {
    /// Records a result and returns whether the proxy is unhealthy.
    pub(super) fn record(&mut self, now: Instant, check: Check) -> bool {
        if check == Check::Passed {
            *self = Self {
                has_passed: true,
                ..Self::default()
            };
            return false;
        }
        let was_healthy = self.has_passed && self.failures < FAILURES;
        if check == Check::Closed && was_healthy {
            self.restart_deadline.get_or_insert(now + RESTART_GRACE);
        }
        self.failures = self.failures.saturating_add(1);
        let is_failing = self.failures >= FAILURES || !self.has_passed;
        is_failing && self.restart_deadline.is_none_or(|deadline| deadline <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::Check::{Closed, Failed, Passed};
    use super::*;

    /// Runs one check a second and counts the unhealthy verdicts.
    fn unhealthy_seconds(runs: &[(Check, usize)]) -> usize {
        let (mut tracker, start) = (Tracker::default(), Instant::now());
        let checks = runs
            .iter()
            .flat_map(|(check, count)| std::iter::repeat_n(*check, *count));
        checks
            .zip(0..)
            .filter(|(check, second)| tracker.record(start + Duration::from_secs(*second), *check))
            .count()
    }

    #[test]
    fn tolerates_restarts_including_errors_during_startup() {
        let restart = [(Passed, 1), (Closed, 30), (Failed, 20)];
        assert_eq!(unhealthy_seconds(&restart.repeat(2)), 0);
    }

    #[test]
    fn a_proxy_that_stays_down_becomes_unhealthy() {
        assert_eq!(unhealthy_seconds(&[(Passed, 1), (Closed, 65), (Passed, 1)]), 5);
    }

    #[test]
    fn only_a_healthy_proxy_gets_time_to_restart() {
        assert_eq!(unhealthy_seconds(&[(Closed, 3)]), 3);
        assert_eq!(unhealthy_seconds(&[(Passed, 1), (Failed, 3), (Closed, 4)]), 5);
    }
}
