//! Slows down all calls after an HTTP 429.
//!
//! A 429 concerns the client rather than an object, and guarantees that nothing was written, so it causes
//! no read and no per-object backoff. All calls pause for the Retry-After delay. Concurrency then
//! restarts at one and doubles with each outcome other than a 429.

use std::time::Duration;

use crate::time::Time;

/// The pause after a 429 without Retry-After, as in other Kubernetes clients.
const DEFAULT_DELAY: Duration = Duration::from_secs(1);
/// The shortest pause, which prevents a busy loop on `Retry-After: 0`.
const MIN_DELAY: Duration = Duration::from_millis(100);
/// The longest pause, so that an HTTP proxy cannot stall the controller with a very long Retry-After.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// The concurrency at which throttling ends. It is above any driver's own limit.
const MAX_CONCURRENCY: usize = 64;

/// The global limit on calls.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Throttle {
    /// The end of the pause.
    not_before: Option<Time>,
    /// The limit on in-flight calls, if any.
    concurrency: Option<usize>,
}

impl Throttle {
    /// Records a 429.
    pub(crate) fn slow_down(&mut self, retry_after: Option<Duration>, now: Time) {
        let end = now + retry_after.unwrap_or(DEFAULT_DELAY).clamp(MIN_DELAY, MAX_DELAY);
        self.not_before = self.not_before.max(Some(end));
        self.concurrency = Some(1);
    }

    /// Records an outcome other than a 429.
    pub(crate) fn speed_up(&mut self) {
        self.concurrency = self
            .concurrency
            .map(|concurrency| concurrency * 2)
            .filter(|concurrency| *concurrency < MAX_CONCURRENCY);
    }

    /// Whether another call may start.
    pub(crate) fn admits(&mut self, in_flight: usize, now: Time) -> bool {
        self.not_before = self.not_before.filter(|time| *time > now);
        self.not_before.is_none() && self.concurrency.is_none_or(|concurrency| in_flight < concurrency)
    }

    /// The end of the pause, until [`Self::admits`] finds it over.
    pub(crate) fn pause_ends(&self) -> Option<Time> {
        self.not_before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    #[test]
    fn pauses_for_the_clamped_retry_after() {
        let seconds = Duration::from_secs;
        let table = [
            (Some(seconds(3)), 3000),
            (None, 1000),
            (Some(seconds(0)), 100),
            (Some(seconds(3600)), 10_000),
        ];
        for (asked, pause) in table {
            let mut throttle = Throttle::default();
            assert!(throttle.admits(15, at(0)), "not throttled yet");
            throttle.slow_down(asked, at(0));
            assert!(!throttle.admits(0, at(pause - 1)), "{asked:?}");
            assert_eq!(throttle.pause_ends(), Some(at(pause)), "{asked:?}");
            assert!(throttle.admits(0, at(pause)), "{asked:?}");
            assert_eq!(throttle.pause_ends(), None, "{asked:?}");
        }
    }

    #[test]
    fn concurrency_restarts_at_one_and_doubles() {
        let mut throttle = Throttle::default();
        throttle.slow_down(None, at(0));
        assert!(throttle.admits(0, at(1000)));
        assert!(!throttle.admits(1, at(1000)));
        throttle.speed_up();
        assert!(throttle.admits(1, at(1001)) && !throttle.admits(2, at(1001)));
        for _ in 0..5 {
            throttle.speed_up();
        }
        assert!(throttle.admits(1000, at(1002)), "only the driver bounds it");
    }
}
