//! Caches the BGP objects: the addresses to exclude from allocation, and the pools that are advertised.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::allocator::Allocator;
use ferrolb_core::bgp::config::Advertisement;
use ferrolb_core::resources::selection::ServiceSelectors;
use ferrolb_core::time::Time;
use ferrolb_crds::bgp::advertising_nodes;
use ferrolb_runtime::index::{Index, ObjectKey};

use super::list_wait::ListWait;
use crate::bgp::{BgpChange, PodState, Report};

/// Whether BGP advertises one IP family of a pool. If several advertisements apply, the last variant wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Coverage {
    /// There is no peer, or no advertisement selects the pool.
    Uncovered,
    /// A list is pending or outdated.
    Unknown,
    /// An advertisement selects the pool, but no working speaker has a session that carries it.
    Down,
    /// A working speaker has an established session that carries an advertisement of the pool.
    Advertised,
}

#[derive(Debug, Default)]
pub(super) struct BgpCache {
    /// The wait for the first list of BGPPeers.
    wait: ListWait,
    /// The addresses of the routers and next hops. Empty if there is no BGPPeer.
    addresses: BTreeSet<IpAddr>,
    advertisements: Index<Option<Advertisement>>,
    /// The advertisements that select Services; `None` until that is known.
    selective: Option<ServiceSelectors>,
    /// The BGP sessions of each node's speaker.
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

    /// Passes on the addresses of the routers and next hops, and the Service selectors.
    pub(super) fn configure(&self, allocator: &mut Allocator) {
        allocator.set_bgp_addresses(&self.addresses);
        if let Some(selective) = &self.selective {
            allocator.set_bgp_selectors(selective.clone());
        }
    }

    /// The addresses of the routers and the next hops.
    pub(super) fn addresses(&self) -> &BTreeSet<IpAddr> {
        &self.addresses
    }

    /// The names of the advertisements that select Services.
    pub(super) fn selective(&self) -> impl Iterator<Item = &str> {
        self.selective.iter().flatten().map(|(name, _)| name.as_str())
    }

    fn advertisements(&self) -> impl Iterator<Item = &Advertisement> {
        self.advertisements
            .iter()
            .filter_map(|(_, advertisement)| advertisement.as_ref())
    }

    pub(super) fn absorb(&mut self, change: BgpChange) {
        match change {
            // Without a peer the other watches stop, so their objects are forgotten. A new peer restarts them.
            BgpChange::Peers(addresses) if addresses.is_empty() => {
                *self = Self::default();
                self.selective = Some(Vec::new());
            }
            BgpChange::Peers(addresses) => {
                self.wait = ListWait::Over;
                self.addresses = addresses;
            }
            BgpChange::Advertisements(change) => {
                self.advertisements.absorb(change);
                let selective = self
                    .advertisements()
                    .filter(|advertisement| !advertisement.service_selectors.is_empty());
                let selective = selective
                    .map(|advertisement| {
                        (
                            advertisement.name.clone(),
                            advertisement.service_selectors.clone(),
                        )
                    })
                    .collect();
                self.selective = self.advertisements.is_listed().then_some(selective);
            }
            BgpChange::Reports(change) => drop(self.reports.absorb(change)),
            BgpChange::Pods(change) => drop(self.pods.absorb(change)),
        }
    }

    /// Whether allocation may start. The first call starts the timeout.
    pub(super) fn poll_listed(&mut self, now: Time) -> bool {
        // A timeout needs no warning here, because the watch logs its own failures.
        self.wait.poll_expired(now);
        self.wait.is_over()
    }

    /// Whether BGP advertises the IP family of `address`, counting only the advertisements that `applies` accepts.
    pub(super) fn coverage(
        &self,
        applies: impl Fn(&Advertisement) -> bool,
        address: IpAddr,
        is_node_ready: impl Fn(&ObjectKey) -> bool,
    ) -> Coverage {
        if self.addresses.is_empty() && self.wait.is_over() {
            return Coverage::Uncovered;
        }
        if !is_current(&self.advertisements) {
            return Coverage::Unknown;
        }
        let covering = self
            .advertisements()
            .filter(|advertisement| applies(advertisement));
        let covering: Vec<&str> = covering
            .map(|advertisement| advertisement.name.as_str())
            .collect();
        if covering.is_empty() {
            return Coverage::Uncovered;
        }
        if !is_current(&self.reports) || !is_current(&self.pods) {
            return Coverage::Unknown;
        }
        let pods = self.pods.iter().map(|(key, state)| (key.name.as_str(), *state));
        let pods: BTreeMap<&str, PodState> = pods.collect();
        let reports = self
            .reports
            .iter()
            .filter(|&(node, report)| report.is_live(&pods, is_node_ready(node)));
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
