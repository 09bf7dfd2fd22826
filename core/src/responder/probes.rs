//! Tracks the replies and deadlines of the ARP and NDP probes that ask whether any host answers for a VIP.
//!
//! `burst.rs` schedules the frames. A VIP's first frame starts a deadline here, at which its result is reported.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use crate::responder::burst::CONFLICT_PROBE_TIMEOUT;
use crate::responder::plan::ProbePurpose;
use crate::time::Time;

/// A timer that is later than this indicates a stalled process.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);

/// The probes in progress on one interface.
#[derive(Debug, Default)]
pub(super) struct Probes {
    by_vip: BTreeMap<IpAddr, Probe>,
    /// Reply deadlines, earliest first.
    deadlines: VecDeque<(Time, IpAddr)>,
}

/// The probe state of one VIP.
#[derive(Clone, Copy, Debug)]
struct Probe {
    purpose: ProbePurpose,
    /// A probe was sent, and its deadline is pending.
    is_sent: bool,
    /// A host replied.
    is_answered: bool,
}

/// The result of probing one VIP.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProbeResult {
    pub(super) vip: IpAddr,
    pub(super) purpose: ProbePurpose,
    pub(super) is_answered: bool,
    /// The process stalled and may have missed replies.
    pub(super) is_late: bool,
}

impl Probes {
    /// Why a VIP is being probed, if it is.
    pub(super) fn purpose(&self, vip: IpAddr) -> Option<ProbePurpose> {
        self.by_vip.get(&vip).map(|probe| probe.purpose)
    }

    /// Replaces the set of VIPs. Returns the removed and the added ones.
    pub(super) fn replace(&mut self, wanted: &BTreeMap<IpAddr, ProbePurpose>) -> (Vec<IpAddr>, Vec<IpAddr>) {
        let is_over = |vip: &IpAddr, probe: &mut Probe| wanted.get(vip) != Some(&probe.purpose);
        let ended = self.by_vip.extract_if(.., is_over);
        let ended = ended.map(|(vip, _)| vip).collect();
        self.deadlines.retain(|(_, vip)| self.by_vip.contains_key(vip));
        let mut added = Vec::new();
        for (&vip, &purpose) in wanted {
            if let Entry::Vacant(entry) = self.by_vip.entry(vip) {
                entry.insert(Probe::new(purpose));
                added.push(vip);
            }
        }
        (ended, added)
    }

    /// Starts the reply deadline, unless one is pending.
    pub(super) fn note_sent(&mut self, now: Time, vip: IpAddr) {
        if let Some(probe) = self.by_vip.get_mut(&vip)
            && !probe.is_sent
        {
            probe.is_sent = true;
            probe.is_answered = false;
            self.deadlines.push_back((now + CONFLICT_PROBE_TIMEOUT, vip));
        }
    }

    /// Records a reply.
    pub(super) fn note_answered(&mut self, vip: IpAddr) {
        if let Some(probe) = self.by_vip.get_mut(&vip) {
            probe.is_answered = true;
        }
    }

    /// When to call [`Self::poll_result`] next.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.deadlines.front().map(|(at, _)| *at)
    }

    /// The result for the next VIP whose deadline has passed.
    pub(super) fn poll_result(&mut self, now: Time) -> Option<ProbeResult> {
        let (at, vip) = self.deadlines.pop_front_if(|(at, _)| *at <= now)?;
        let probe = self.by_vip.get_mut(&vip)?;
        probe.is_sent = false;
        Some(ProbeResult {
            vip,
            purpose: probe.purpose,
            is_answered: probe.is_answered,
            is_late: now > at + STALL_THRESHOLD,
        })
    }
}

impl Probe {
    const fn new(purpose: ProbePurpose) -> Self {
        Self {
            purpose,
            is_sent: false,
            is_answered: false,
        }
    }
}
