//! Caches the BGP objects: the addresses to exclude from allocation, and the pools that are advertised.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::bgp::config::Selection;
use ferrolb_core::k8s::selector::Labels;
use ferrolb_core::time::Time;
use ferrolb_crds::bgp::advertising_nodes;
use ferrolb_runtime::index::{Index, ObjectKey};

use super::list_wait::ListWait;
use crate::bgp::{BgpChange, PodState, Report};

/// The state of BGP for one IP family of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coverage {
    /// There is no peer, or no advertisement selects the pool.
    Uncovered,
    /// A list is pending or outdated.
    Unknown,
    /// No working speaker has a session for it.
    Down,
    /// A working speaker has a session for it.
    Advertised,
}

#[derive(Debug, Default)]
pub(super) struct BgpCache {
    wait: ListWait,
    addresses: BTreeSet<IpAddr>,
    advertisements: Index<Option<Selection>>,
    reports: Index<Report>,
    pods: Index<PodState>,
}

impl BgpCache {
    pub(super) fn new(is_watched: bool) -> Self {
        Self {
            wait: ListWait::new(is_watched),
            ..Self::default()
        }
    }

    /// The addresses of the routers and the next hops.
    pub(super) fn addresses(&self) -> &BTreeSet<IpAddr> {
        &self.addresses
    }

    pub(super) fn absorb(&mut self, change: BgpChange) {
        match change {
            // The other watches have stopped, and list again for the next peer.
            BgpChange::Peers(addresses) if addresses.is_empty() => *self = Self::default(),
            BgpChange::Peers(addresses) => (self.wait, self.addresses) = (ListWait::Over, addresses),
            BgpChange::Advertisements(change) => drop(self.advertisements.absorb(change)),
            BgpChange::Reports(change) => drop(self.reports.absorb(change)),
            BgpChange::Pods(change) => drop(self.pods.absorb(change)),
        }
    }

    /// Whether allocation may start. The first call starts the timeout.
    pub(super) fn poll_listed(&mut self, now: Time) -> bool {
        // The watch logs its own failures.
        self.wait.poll_expired(now) || self.wait.is_over()
    }

    /// The coverage of a pool's addresses that have the family of `address`.
    pub(super) fn coverage(
        &self,
        pool: &str,
        labels: &Labels,
        address: IpAddr,
        is_node_ready: impl Fn(&ObjectKey) -> bool,
    ) -> Coverage {
        if self.addresses.is_empty() && self.wait.is_over() {
            return Coverage::Uncovered;
        }
        if !is_current(&self.advertisements) {
            return Coverage::Unknown;
        }
        let selects = |pools: &Option<Selection>| pools.as_ref().is_some_and(|it| it.includes(pool, labels));
        let covering = self.advertisements.iter().filter(|(_, pools)| selects(pools));
        let covering: Vec<&str> = covering.map(|(key, _)| key.name.as_str()).collect();
        if covering.is_empty() {
            return Coverage::Uncovered;
        }
        if !is_current(&self.reports) || !is_current(&self.pods) {
            return Coverage::Unknown;
        }
        let pods = self.pods.iter().map(|(key, state)| (key.name.as_str(), *state));
        let pods: BTreeMap<&str, PodState> = pods.collect();
        // A NodeState outlives its speaker, and only a pod can tell.
        let is_live = |node: &ObjectKey, report: &Report| {
            report.pod.as_deref().is_none_or(|pod| match pods.get(pod) {
                Some(PodState::Ready) => true,
                // A speaker that stays unready for one session still serves the others.
                Some(PodState::Unready) => report.lacks_session && is_node_ready(node),
                Some(PodState::Stopped) | None => false,
            })
        };
        let reports = self
            .reports
            .iter()
            .filter(|&(node, report)| is_live(node, report));
        let reports = reports.map(|(key, report)| (key.name.as_str(), report.sessions.as_slice()));
        if advertising_nodes(address, &covering, reports).is_empty() {
            Coverage::Down
        } else {
            Coverage::Advertised
        }
    }
}

fn is_current<V: PartialEq>(index: &Index<V>) -> bool {
    index.is_listed() && !index.is_outdated()
}
