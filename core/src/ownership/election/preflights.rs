//! Delays the handover of a NotReady owner that has lost the API server, and cannot see whether another node has a pod.
//!
//! During such a preflight, the address check connects to the VIP through the destination. If the owner's own pod is
//! probably still ready, a connection would prove nothing, so the owner only waits for that pod's eviction.
//!
//! For example, n1 has a VIP and its only pod, and loses the API server. The pod keeps serving through n1, while the other
//! nodes refuse connections. n1 keeps the VIP until n2 forwards a SYN to the pod's replacement. A VIP with only UDP ports
//! cannot be tried, and moves after 5 minutes.
//!
//! [Glossary](crate::glossary): address check, preflight.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::k8s::node::NodeName;
use crate::ownership::cluster::view::READINESS_DEBOUNCE;
use crate::time::Time;

/// How long a preflight without a result lasts. This equals the default time after which Kubernetes replaces the pods
/// of a NotReady node.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(300);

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
    by_vip: BTreeMap<IpAddr, Preflight>,
}

impl Preflights {
    /// When a VIP may leave an owner that does not know the current pods. Starts a preflight if there is none.
    pub(crate) fn await_pod(&mut self, now: Time, vip: IpAddr, destination: &NodeName) -> Time {
        self.start_or_continue(now, vip, destination, Occasion::UnknownPods)
    }

    /// Like [`Self::await_pod`], for an owner whose own pod is probably still ready.
    pub(crate) fn await_eviction(&mut self, now: Time, vip: IpAddr, destination: &NodeName) -> Time {
        self.start_or_continue(now, vip, destination, Occasion::Eviction)
    }

    fn start_or_continue(
        &mut self,
        now: Time,
        vip: IpAddr,
        destination: &NodeName,
        occasion: Occasion,
    ) -> Time {
        if let Some(preflight) = self.by_vip.get(&vip)
            && preflight.destination == *destination
            && preflight.occasion == occasion
        {
            return preflight.until;
        }
        let until = now + PREFLIGHT_TIMEOUT;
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
            // The pod that answered may be this node's own, whose kubelet is back and about to report the Node Ready.
            (PreflightResult::Serves, Occasion::UnknownPods) => now + READINESS_DEBOUNCE,
            (PreflightResult::OnlyOwnerServes, _) => now + PREFLIGHT_TIMEOUT,
        };
    }
}
