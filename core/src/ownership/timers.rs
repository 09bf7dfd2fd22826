//! The timer queue that the election's components share.
//!
//! [Glossary](crate::glossary): digest, epoch, ownership record, requeue.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::timing::Timing;
use crate::time::Time;

/// Declares [`Timer`] together with the list of its variants.
macro_rules! timers {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A timer that exists once per speaker. It stops when it fires.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Timer {
            $($(#[$doc])* $name,)*
        }

        impl Timer {
            pub(crate) const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

timers! {
    /// Reconcile the next batch of queued VIPs.
    Batch,
    /// A peer that membership does not list has gone silent.
    SilentPeer,
    /// A deadline of one VIP has passed.
    Vip,
    /// A delayed change of cluster state takes effect. Either a deleted pool stops being advertised, or a new endpoint
    /// starts to count because kube-proxy has had time to learn of it.
    Grace,
    /// A Node's readiness becomes stable.
    Readiness,
    /// A speaker has been gone for so long that an excluded or drained node may take its place.
    Substitutes,
    /// Send the periodic digests.
    Digest,
    /// Retransmit the offers with which this node hands VIPs over.
    Offers,
    /// Tell a VIP's owner that this node knows a higher epoch than the one in the owner's record.
    HigherEpochs,
    /// Drop expired state.
    Purge,
    /// Tell the peers which VIPs clients have resolved recently.
    Demand,
    /// Request digests, and retransmit records.
    Replication,
    /// Repeat the request for the highest epoch that a peer knows of each VIP.
    EpochDownload,
    /// Request cluster state from a peer.
    StateTransfer,
    /// Look for a VIP to move to a less loaded peer.
    Rebalance,
    /// Stop delaying takeovers for a peer's missing records.
    MissingRecords,
    /// Stop waiting for peers at startup.
    Startup,
    /// Stop waiting for peers after a stall.
    Resume,
    /// Stop waiting for peers after this node was cut off from them.
    Rejoin,
    /// Stop waiting for handovers at exit.
    Drain,
    /// Repeat `Leave`.
    Leave,
}

/// Pending deadlines, and the durations from which components compute them.
#[derive(Clone, Debug)]
pub(crate) struct Timers {
    timing: Timing,
    /// The deadline of each [`Timer`], indexed by its variant.
    named: [Option<Time>; Timer::ALL.len()],
    /// When to reconcile a VIP again. Never canceled, because an extra pass is harmless.
    vips: BTreeSet<(Time, IpAddr)>,
}

impl Timers {
    pub(crate) const fn new(timing: Timing) -> Self {
        Self {
            timing,
            named: [None; Timer::ALL.len()],
            vips: BTreeSet::new(),
        }
    }

    pub(crate) const fn timing(&self) -> &Timing {
        &self.timing
    }

    pub(crate) fn get(&self, timer: Timer) -> Option<Time> {
        self.named.get(timer as usize).copied().flatten()
    }

    /// Replaces a timer's deadline; `None` stops the timer.
    pub(crate) fn set(&mut self, timer: Timer, at: impl Into<Option<Time>>) {
        if let Some(deadline) = self.named.get_mut(timer as usize) {
            *deadline = at.into();
        }
    }

    pub(crate) fn set_if_stopped(&mut self, timer: Timer, at: Time) {
        self.set(timer, self.get(timer).unwrap_or(at));
    }

    /// Has a VIP reconciled again at the given time.
    pub(crate) fn requeue_at(&mut self, at: Time, vip: IpAddr) {
        self.vips.insert((at, vip));
    }

    /// Returns whether `at` has passed. If not, requeues the VIP for that time.
    pub(crate) fn has_passed_else_requeue(&mut self, now: Time, at: Time, vip: IpAddr) -> bool {
        if now < at {
            self.requeue_at(at, vip);
        }
        at <= now
    }

    pub(crate) fn pop_due_vip(&mut self, now: Time) -> Option<IpAddr> {
        let at = self.next_vip()?;
        if now < at {
            return None;
        }
        self.vips.pop_first().map(|(_, vip)| vip)
    }

    pub(crate) fn next_vip(&self) -> Option<Time> {
        self.vips.first().map(|(at, _)| *at)
    }
}
