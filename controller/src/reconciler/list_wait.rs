//! Limits how long allocation waits at startup for the first list of an optional watch, such as the BGPPeers'.

use std::time::Duration;

use ferrolb_core::time::Time;

/// How long to wait for an optional list once the required lists are complete. It exceeds the watch's retry delay,
/// so that the watch gets another attempt after an API server outage at startup.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The wait for the first list of a watch.
#[derive(Debug, Default)]
pub(super) enum ListWait {
    NotStarted,
    Until(Time),
    #[default]
    Over,
}

impl ListWait {
    pub(super) fn new(is_watched: bool) -> Self {
        if is_watched { Self::NotStarted } else { Self::Over }
    }

    pub(super) fn is_over(&self) -> bool {
        matches!(self, Self::Over)
    }

    /// Returns true once, if the wait times out. The first call starts the timeout.
    pub(super) fn poll_expired(&mut self, now: Time) -> bool {
        match *self {
            Self::NotStarted => *self = Self::Until(now + TIMEOUT),
            Self::Until(deadline) if now >= deadline => {
                *self = Self::Over;
                return true;
            }
            Self::Until(_) | Self::Over => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_counts_from_the_first_poll() {
        let start = Time::from_origin(Duration::from_secs(100));
        assert!(ListWait::new(false).is_over());
        let mut wait = ListWait::new(true);
        let polls = [Duration::ZERO, TIMEOUT / 2, TIMEOUT, TIMEOUT * 2]
            .map(|elapsed| (wait.poll_expired(start + elapsed), wait.is_over()));
        assert_eq!(
            polls,
            [(false, false), (false, false), (true, true), (false, true)]
        );
    }
}
