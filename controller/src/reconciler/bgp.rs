//! Caches the BGP objects: the addresses to exclude from allocation, and the pools that are advertised.
//!
//! For example, a BGPAdvertisement selects the pool `lan`, and the NodeState of n1 lists an established IPv4 session
//! that carries this advertisement. The pool's IPv4 [`Coverage`] is then `Advertised`. If n1's speaker pod stops, its
//! NodeState no longer counts, and without another session the coverage is `Down`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::allocator::Allocator;
use ferrolb_core::bgp::config::Advertisement;
use ferrolb_core::net::address::Family;
use ferrolb_core::resources::selection::ServiceSelectors;
use ferrolb_core::time::Time;
use ferrolb_runtime::index::{Index, ObjectKey};

use super::list_wait::ListWait;
use crate::bgp::{BgpChange, PodState, Report};

/// Whether BGP advertises one IP family of a pool. Callers combine several results by taking the maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Coverage {
    /// There is no peer, or no advertisement selects the pool.
    Uncovered,
    /// A watch has not delivered its first list yet, or is failing.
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
    /// `None` stands for a malformed BGPAdvertisement.
    advertisements: Index<Option<Advertisement>>,
    /// The name and Service selectors of each advertisement that has any. `None` until that is known.
    service_selectors: Option<ServiceSelectors>,
    /// The BGP sessions of each node's speaker.
    reports: Index<Report>,
    /// The speaker pods. A NodeState can outlive its speaker, so its sessions count only while the pod works.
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
        if let Some(service_selectors) = &self.service_selectors {
            allocator.set_bgp_selectors(service_selectors.clone());
        }
    }

    /// The addresses of the routers and the next hops.
    pub(super) fn addresses(&self) -> &BTreeSet<IpAddr> {
        &self.addresses
    }

    /// The names of the advertisements that select Services.
    pub(super) fn names_with_service_selectors(&self) -> impl Iterator<Item = &str> {
        self.service_selectors
            .iter()
            .flatten()
            .map(|(name, _)| name.as_str())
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
                // This also ends the wait, whose default is `ListWait::Over`.
                *self = Self::default();
                self.service_selectors = Some(Vec::new());
            }
            BgpChange::Peers(addresses) => {
                self.wait = ListWait::Over;
                self.addresses = addresses;
            }
            BgpChange::Advertisements(change) => {
                self.advertisements.absorb(change);
                let service_selectors = self
                    .advertisements()
                    .filter(|advertisement| !advertisement.service_selectors.is_empty());
                let service_selectors = service_selectors
                    .map(|advertisement| {
                        (
                            advertisement.name.clone(),
                            advertisement.service_selectors.clone(),
                        )
                    })
                    .collect();
                self.service_selectors = self.advertisements.is_listed().then_some(service_selectors);
            }
            BgpChange::Reports(change) => drop(self.reports.absorb(change)),
            BgpChange::Pods(change) => drop(self.pods.absorb(change)),
        }
    }

    /// Whether the BGPPeers are listed or the wait has timed out, so that allocation may start. The first call starts
    /// the timeout.
    pub(super) fn poll_listed(&mut self, now: Time) -> bool {
        // A timeout needs no warning here, because the watch logs its own failures.
        self.wait.poll_expired(now);
        self.wait.is_over()
    }

    /// Whether BGP advertises an IP family, counting only the advertisements that `applies` accepts.
    pub(super) fn coverage(
        &self,
        applies: impl Fn(&Advertisement) -> bool,
        family: Family,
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
        let mut sessions = reports.flat_map(|(_, report)| &report.sessions);
        if sessions.any(|session| session.carries(family, &covering)) {
            Coverage::Advertised
        } else {
            Coverage::Down
        }
    }
}

fn is_current<V: PartialEq>(index: &Index<V>) -> bool {
    index.is_listed() && !index.is_outdated()
}
