//! The rate limiter for announcements and probes.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::time::Duration;

use crate::time::Time;

/// The length of the sliding window.
const WINDOW: Duration = Duration::from_secs(1);

/// Allows at most `rate` frames in any one second.
///
/// Switches count frames per second. A token bucket deep enough for a whole burst would allow twice its rate
/// within one second, so this is a sliding window.
///
/// Switches also count replies, so non-urgent frames yield to them. Replies use at most half of the limit, so
/// that a flood of requests cannot starve announcements.
#[derive(Debug)]
pub(super) struct RateLimit {
    rate: usize,
    /// Send times of the last `rate` frames, oldest first.
    sent: VecDeque<Time>,
    /// The number of entries in `sent` whose transmission is not confirmed yet.
    unconfirmed: usize,
    /// Send times of the last `rate / 2` replies.
    answered: VecDeque<Time>,
}

impl RateLimit {
    pub(super) fn new(rate: NonZeroU32) -> Self {
        Self {
            rate: usize::try_from(rate.get()).unwrap_or(usize::MAX),
            sent: VecDeque::new(),
            unconfirmed: 0,
            answered: VecDeque::new(),
        }
    }

    /// The earliest time for an urgent frame, which does not yield to replies.
    pub(super) fn next_urgent_at(&self) -> Time {
        self.free_at(&VecDeque::new())
    }

    /// The earliest time for a frame that yields to replies.
    pub(super) fn next_non_urgent_at(&self) -> Time {
        self.free_at(&self.answered)
    }

    /// When enough of the sent frames and these `replies` have left the window to make room for one more frame.
    fn free_at(&self, replies: &VecDeque<Time>) -> Time {
        let count = self.sent.len() + replies.len();
        let Some(excess) = count.checked_sub(self.rate) else {
            return Time::ZERO;
        };
        // The oldest `excess + 1` entries must expire.
        let mut times: Vec<_> = self.sent.iter().chain(replies).copied().collect();
        let (_, last_to_expire, _) = times.select_nth_unstable(excess);
        *last_to_expire + WINDOW
    }

    /// Counts a frame that is about to be sent.
    pub(super) fn note_sent(&mut self, now: Time) {
        note(&mut self.sent, now, self.rate);
        self.unconfirmed += 1;
    }

    /// Updates the unconfirmed frames with their actual transmission time.
    pub(super) fn note_left(&mut self, now: Time) {
        for sent_at in self.sent.iter_mut().rev().take(self.unconfirmed) {
            *sent_at = now;
        }
        self.unconfirmed = 0;
    }

    /// Counts replies against the rate limit.
    pub(super) fn note_answered(&mut self, now: Time, count: u64) {
        let limit = self.rate / 2;
        let count = usize::try_from(count).map_or(limit, |count| count.min(limit));
        for _ in 0..count {
            note(&mut self.answered, now, limit);
        }
    }
}

/// Appends a send time, keeping at most `limit` entries and dropping those outside the window.
fn note(frames: &mut VecDeque<Time>, now: Time, limit: usize) {
    while frames.len() >= limit || frames.front().is_some_and(|at| *at + WINDOW <= now) {
        frames.pop_front();
    }
    frames.push_back(now);
}
