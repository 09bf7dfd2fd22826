//! A restartable timer.

use std::time::Duration;

use crate::time::Time;

/// A timer. With a period of zero, which is the default, it never runs.
#[derive(Debug, Default)]
pub(super) struct Timer {
    period: Duration,
    deadline: Option<Time>,
}

impl Timer {
    pub(super) const fn stopped(period: Duration) -> Self {
        Self {
            period,
            deadline: None,
        }
    }

    pub(super) fn started(period: Duration, now: Time) -> Self {
        let mut timer = Self::stopped(period);
        timer.restart(now);
        timer
    }

    pub(super) fn restart(&mut self, now: Time) {
        self.deadline = (!self.period.is_zero()).then_some(now + self.period);
    }

    pub(super) const fn stop(&mut self) {
        self.deadline = None;
    }

    pub(super) const fn period(&self) -> Duration {
        self.period
    }

    pub(super) const fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    pub(super) fn is_due(&self, now: Time) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }
}
