//! Per-object exponential backoff for failed API calls.

use std::time::Duration;

use crate::time::Time;

/// The first delay after a transient failure or an ineffective call.
const INITIAL_DELAY: Duration = Duration::from_millis(100);

/// The cap for transient failures. After an outage, every call is retried within this time.
const MAX_DELAY: Duration = Duration::from_secs(2);

/// The first delay after a rejection.
const INITIAL_REJECTED_DELAY: Duration = Duration::from_secs(1);

/// The cap for rejected and ineffective calls, which need an operator.
const MAX_REJECTED_DELAY: Duration = Duration::from_secs(300);

/// The backoff state of one object. Boxed, because few objects have failures.
#[derive(Clone, Debug, Default)]
pub(crate) struct Backoff(Option<Box<Streak>>);

/// Consecutive failures of one kind.
#[derive(Clone, Debug)]
struct Streak {
    kind: Failure,
    count: u32,
    not_before: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    /// An unknown outcome or a version conflict.
    Transient,
    /// The API server rejected the content of the call.
    Rejected,
    /// The call was accepted, or its object already exists, but the desired state was not reached.
    Ineffective,
}

impl Backoff {
    /// When the next call is allowed, or `None` if it is allowed now.
    pub(crate) fn blocked_until(&self, now: Time) -> Option<Time> {
        self.0.as_ref()?.not_before.filter(|time| *time > now)
    }

    pub(crate) fn reset(&mut self) {
        self.0 = None;
    }

    /// Records a version conflict. The first causes no delay, because the next call is a read.
    pub(crate) fn on_conflict(&mut self, now: Time) {
        self.record(Failure::Transient, now, |count| {
            delay_before_read(MAX_DELAY, count)
        });
    }

    /// Records a creation that failed because the name is taken. The next call reads the existing object. If such
    /// reads keep finding nothing, only an operator can help, so the delay grows longer than after a conflict.
    pub(crate) fn on_already_exists(&mut self, now: Time) {
        self.record(Failure::Ineffective, now, |count| {
            delay_before_read(MAX_REJECTED_DELAY, count)
        });
    }

    /// Records a transient failure, such as an unknown outcome.
    pub(crate) fn on_error(&mut self, now: Time) {
        self.record(Failure::Transient, now, |count| {
            exponential(INITIAL_DELAY, MAX_DELAY, count)
        });
    }

    /// Records an accepted call that did not have the intended effect.
    pub(crate) fn on_ineffective(&mut self, now: Time) {
        self.record(Failure::Ineffective, now, |count| {
            exponential(INITIAL_DELAY, MAX_REJECTED_DELAY, count)
        });
    }

    /// Records a call that the API server accepted. The backoff ends only if the call had its intended effect.
    pub(crate) fn on_accepted(&mut self, is_effective: bool, now: Time) {
        if is_effective {
            self.reset();
        } else {
            self.on_ineffective(now);
        }
    }

    /// Records a rejection. Returns whether it is the first in a row.
    pub(crate) fn on_rejected(&mut self, now: Time) -> bool {
        let delay = |count| exponential(INITIAL_REJECTED_DELAY, MAX_REJECTED_DELAY, count);
        self.record(Failure::Rejected, now, delay) == 0
    }

    /// Forgets rejected and ineffective calls, because the next write has different content.
    pub(crate) fn on_new_content(&mut self) {
        self.0.take_if(|streak| streak.kind != Failure::Transient);
    }

    /// Ends the current delay but keeps the failure count.
    pub(crate) fn skip_delay(&mut self) {
        if let Some(streak) = &mut self.0 {
            streak.not_before = None;
        }
    }

    /// Counts a failure. Returns how many of the same kind directly preceded it.
    fn record(&mut self, kind: Failure, now: Time, delay: impl FnOnce(u32) -> Duration) -> u32 {
        let streak = self.0.as_ref().filter(|streak| streak.kind == kind);
        let before = streak.map_or(0, |streak| streak.count);
        self.0 = Some(Box::new(Streak {
            kind,
            count: before.saturating_add(1),
            not_before: Some(now + delay(before)),
        }));
        before
    }
}

/// The delay before a read, given the number of earlier failures.
fn delay_before_read(longest: Duration, failures: u32) -> Duration {
    match failures {
        0 => Duration::ZERO,
        failures => exponential(INITIAL_DELAY, longest, failures - 1),
    }
}

/// `first` doubled `doublings` times, at most `longest`.
pub(crate) fn exponential(first: Duration, longest: Duration, doublings: u32) -> Duration {
    let factor = 2_u32.saturating_pow(doublings);
    first.saturating_mul(factor).min(longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(mut step: impl FnMut(&mut Backoff, Time)) -> Vec<u64> {
        let mut backoff = Backoff::default();
        (0..12)
            .map(|_| {
                step(&mut backoff, Time::ZERO);
                let blocked_until = backoff
                    .blocked_until(Time::ZERO)
                    .unwrap_or(Time::ZERO)
                    .since_origin();
                u64::try_from(blocked_until.as_millis()).expect("short")
            })
            .collect()
    }

    #[test]
    fn delays_double_up_to_a_cap() {
        let lost = waits(Backoff::on_error);
        assert_eq!(lost[..6], [100, 200, 400, 800, 1600, 2000]);
        let rejected = waits(|backoff, now| {
            backoff.on_rejected(now);
        });
        assert_eq!(rejected[..3], [1000, 2000, 4000]);
        assert_eq!(rejected[11], 300_000);
        let met = waits(Backoff::on_conflict);
        assert_eq!(met[..4], [0, 100, 200, 400]);
        assert_eq!(met[11], 2000);
        let taken = waits(Backoff::on_already_exists);
        assert_eq!(taken[..4], [0, 100, 200, 400]);
        let ineffective = waits(Backoff::on_ineffective);
        assert_eq!(ineffective[..6], [100, 200, 400, 800, 1600, 3200]);
        assert_eq!(ineffective[11], 204_800);
    }

    #[test]
    fn a_different_failure_starts_a_new_streak() {
        let mut backoff = Backoff::default();
        for _ in 0..10 {
            backoff.on_error(Time::ZERO);
        }
        assert!(backoff.on_rejected(Time::ZERO), "first rejection");
        assert_eq!(backoff.blocked_until(Time::ZERO), Some(Time::from_millis(1000)));
        assert!(!backoff.on_rejected(Time::ZERO));
        backoff.on_new_content();
        assert_eq!(backoff.blocked_until(Time::ZERO), None);
        assert!(backoff.on_rejected(Time::ZERO), "first rejection of new content");
        backoff.on_error(Time::ZERO);
        backoff.on_new_content();
        assert_eq!(
            backoff.blocked_until(Time::ZERO),
            Some(Time::from_millis(100)),
            "new content does not reset transient failures"
        );
    }
}
