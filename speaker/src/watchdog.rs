//! Detects stalls of the protocol thread. A speaker that was stopped or starved of CPU may have been replaced, and
//! must not answer until it has synced again.
//!
//! Tasks wake in no fixed order, so the announcer could answer queued requests before the driver notices the stall. The
//! announcer therefore checks the watchdog before every send. It keeps its VIPs and their multicast groups meanwhile,
//! since the node may still own them.
//!
//! For example, a VM freezes for 2 s, and a peer takes its VIP. On waking, the announcer finds the watchdog expired,
//! and drops the queued requests. The driver's next turn suspends sending until the speaker has learned which VIPs it
//! still owns.
//!
//! [Glossary](ferrolb_core::glossary): announcer, driver, turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ferrolb_core::membership::Detection;
use ferrolb_core::time::Time;
use ferrolb_runtime::clock;

/// The announcer's view of the watchdog.
#[derive(Clone, Debug)]
pub(crate) struct Watchdog {
    /// The time without a turn after which peers may have taken over.
    threshold: Duration,
    /// The start of the last turn in nanoseconds of `CLOCK_BOOTTIME`. A suspension stores 0, which is so long ago
    /// that the watchdog reads as expired.
    turn: Arc<AtomicU64>,
}

/// The driver's side of the watchdog, reset at every turn.
#[derive(Debug)]
pub(crate) struct StallDetector {
    watchdog: Watchdog,
    /// When the last turn began, on `CLOCK_BOOTTIME`.
    began: Duration,
    /// The thread's CPU time when the last turn began.
    cpu_time: Duration,
    /// Sending is suspended until the speaker has synced again.
    is_suspended: bool,
}

impl Watchdog {
    pub(crate) fn new(detection: Detection) -> Self {
        Self {
            threshold: detection.stall_threshold(),
            turn: Arc::default(),
        }
    }

    /// Whether sending is forbidden, because the last turn is too old or stall recovery is in progress.
    pub(crate) fn is_expired(&self) -> bool {
        let last = Duration::from_nanos(self.turn.load(Ordering::Relaxed));
        clock::boottime().saturating_sub(last) >= self.threshold
    }
}

impl StallDetector {
    pub(crate) fn new(watchdog: Watchdog) -> Self {
        Self {
            watchdog,
            began: clock::boottime(),
            cpu_time: clock::thread_time(),
            is_suspended: false,
        }
    }

    /// Records the start of a turn. After a stall, suspends sending until [`Self::resume`] and returns how
    /// long ago the watchdog expired.
    pub(crate) fn begin(&mut self) -> Option<Duration> {
        let began = clock::boottime();
        let cpu_time = clock::thread_time();
        let since_last = began - self.began;
        // Time that the thread spent computing is no stall.
        let idle = since_last.saturating_sub(cpu_time - self.cpu_time);
        self.began = began;
        self.cpu_time = cpu_time;
        let has_stalled = idle >= self.watchdog.threshold;
        self.is_suspended |= has_stalled;
        self.publish();
        has_stalled.then(|| since_last.saturating_sub(self.watchdog.threshold))
    }

    /// Resumes sending once the plan is current. Returns whether it was suspended.
    pub(crate) fn resume(&mut self) -> bool {
        let was_suspended = std::mem::take(&mut self.is_suspended);
        self.publish();
        was_suspended
    }

    /// Whether sending is suspended after a stall.
    pub(crate) const fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// The deadline for the next turn even when idle, so that a long gap always means a stall. An owner's
    /// heartbeats are more frequent anyway.
    pub(crate) fn next(&self) -> Time {
        Time::from_origin(self.began + self.watchdog.threshold / 2)
    }

    fn publish(&self) {
        let turn = if self.is_suspended {
            Duration::ZERO
        } else {
            self.began
        };
        let nanos = u64::try_from(turn.as_nanos()).unwrap_or(u64::MAX);
        self.watchdog.turn.store(nanos, Ordering::Relaxed);
    }
}
