//! Delays a handover until its destination is known to serve the VIP.
//!
//! During such a *preflight*, the address check connects to the VIP through the destination. That works with any service
//! proxy, and needs no settings. There are two occasions:
//!
//! - A VIP should return to a preferred node that may have just booted.
//! - A NotReady owner has lost the API server, and cannot see whether another node has a pod. If its own pod is
//!   probably still ready, a connection would prove nothing, so the owner only waits for that pod's eviction.
//!
//! For example, the preferred n1 reboots, and its speaker starts 70 s before its kube-proxy. The owner n2 keeps the VIP
//! until n1 forwards a SYN. A VIP with only UDP ports cannot be tried, and returns 5 minutes after the speaker's start.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::k8s::node::{Boot, NodeName};
use crate::ownership::cluster::view::READINESS_DEBOUNCE;
use crate::ownership::peers::{Peer, Peers};
use crate::time::Time;

/// How long a preflight without a result lasts. This outlasts a slow start of a service proxy, and equals the default time
/// after which Kubernetes replaces the pods of a NotReady node.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(300);

/// If a speaker is replaced within this time of its exit, its node has not rebooted in between.
const LONGEST_RESTART: Duration = Duration::from_secs(10);

/// What the address check has found out about a preflight's destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PreflightResult {
    /// A connection through the destination was accepted.
    Serves,
    /// A connection through the destination failed, while one through the owner was accepted.
    OnlyOwnerServes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Occasion {
    Boot,
    UnknownPods,
    /// Like `UnknownPods`, but a connection would prove nothing, so only the timeout applies.
    Eviction,
}

/// The preflight of one owned VIP.
#[derive(Clone, Debug)]
pub(crate) struct Preflight {
    pub(crate) destination: NodeName,
    /// When the VIP may move.
    pub(crate) until: Time,
    occasion: Occasion,
    has_passed: bool,
}

impl Preflight {
    fn is_running(&self, now: Time) -> bool {
        self.occasion != Occasion::Eviction && !self.has_passed && now < self.until
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Preflights {
    /// The peers that may have booted, and until when their service proxy may still be starting.
    booting_until: BTreeMap<NodeName, Time>,
    by_vip: BTreeMap<IpAddr, Preflight>,
}

impl Preflights {
    /// Notes whether a peer may have booted. Call it before `peers` registers this instance of the peer's speaker.
    pub(crate) fn note_contact(&mut self, now: Time, node: &NodeName, boot: Boot, peers: &Peers) {
        let peer = peers.get(node);
        if peer.is_some_and(|peer| peer.received().boot == boot) {
            return;
        }
        if peer
            .and_then(Peer::left_at)
            .is_some_and(|at| now < at + LONGEST_RESTART)
        {
            return;
        }
        self.booting_until.retain(|_, until| now < *until);
        self.booting_until.insert(node.clone(), now + PREFLIGHT_TIMEOUT);
    }

    /// When a VIP may return to a preferred node. Starts a preflight if that node may have booted recently.
    pub(crate) fn await_boot(&mut self, vip: IpAddr, destination: &NodeName) -> Time {
        let until = self.booting_until.get(destination).copied().unwrap_or(Time::ZERO);
        self.start_or_continue(vip, destination, Occasion::Boot, until)
    }

    /// When a VIP may leave an owner that does not know the current pods. Starts a preflight if there is none.
    pub(crate) fn await_pod(&mut self, now: Time, vip: IpAddr, destination: &NodeName) -> Time {
        self.start_or_continue(vip, destination, Occasion::UnknownPods, now + PREFLIGHT_TIMEOUT)
    }

    /// Like [`Self::await_pod`], for an owner whose own pod is probably still ready.
    pub(crate) fn await_eviction(&mut self, now: Time, vip: IpAddr, destination: &NodeName) -> Time {
        self.start_or_continue(vip, destination, Occasion::Eviction, now + PREFLIGHT_TIMEOUT)
    }

    fn start_or_continue(
        &mut self,
        vip: IpAddr,
        destination: &NodeName,
        occasion: Occasion,
        until: Time,
    ) -> Time {
        if let Some(preflight) = self.by_vip.get(&vip)
            && preflight.destination == *destination
            && preflight.occasion == occasion
        {
            return preflight.until;
        }
        let preflight = Preflight {
            destination: destination.clone(),
            until,
            occasion,
            has_passed: false,
        };
        self.by_vip.insert(vip, preflight);
        until
    }

    pub(crate) fn cancel(&mut self, vip: IpAddr) {
        self.by_vip.remove(&vip);
    }

    /// The preflights that still need a result.
    pub(crate) fn running(&self, now: Time) -> impl Iterator<Item = (IpAddr, &Preflight)> {
        let preflights = self.by_vip.iter().map(|(vip, preflight)| (*vip, preflight));
        preflights.filter(move |(_, preflight)| preflight.is_running(now))
    }

    /// Ends or prolongs a preflight.
    pub(crate) fn record(&mut self, now: Time, vip: IpAddr, destination: &NodeName, result: PreflightResult) {
        let Some(preflight) = self
            .by_vip
            .get_mut(&vip)
            .filter(|preflight| preflight.destination == *destination)
        else {
            return;
        };
        preflight.has_passed = result == PreflightResult::Serves;
        preflight.until = match (result, preflight.occasion) {
            (_, Occasion::Eviction) => preflight.until,
            (PreflightResult::Serves, Occasion::Boot) => now,
            // The pod that answered may be this node's own, whose kubelet is back and about to report the Node Ready.
            (PreflightResult::Serves, Occasion::UnknownPods) => now + READINESS_DEBOUNCE,
            (PreflightResult::OnlyOwnerServes, _) => now + PREFLIGHT_TIMEOUT,
        };
        if !preflight.has_passed && preflight.occasion == Occasion::Boot {
            // The finding must outlast this preflight, which a restart of the destination's speaker would cancel.
            self.booting_until.insert(destination.clone(), preflight.until);
        }
    }

    pub(crate) fn confidence(&self, now: Time, vip: IpAddr, node: &NodeName) -> Confidence {
        match self
            .by_vip
            .get(&vip)
            .filter(|preflight| preflight.destination == *node)
        {
            Some(preflight) if preflight.occasion == Occasion::Boot && preflight.is_running(now) => {
                Confidence::InPreflight
            }
            Some(preflight) if preflight.has_passed => Confidence::Trusted,
            _ if self.booting_until.get(node).is_some_and(|until| now < *until) => Confidence::Untried,
            _ => Confidence::Trusted,
        }
    }
}

/// How sure an owner is that a peer would forward a VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confidence {
    /// The peer may have booted recently, and has not passed the VIP's preflight yet.
    InPreflight,
    /// The peer may have booted recently, and has had no preflight for this VIP.
    Untried,
    Trusted,
}
