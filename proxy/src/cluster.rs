//! The proxy's cache of the Kubernetes objects that it watches.
//!
//! [`watch`] delivers the changes, [`view`] reduces each object to the fields in use, and [`resolve`] joins them into
//! the Service ports to steer. A *report* is what a proxy has published in its Lease.
//!
//! [Glossary](ferrolb_core::glossary): holder.

pub(crate) mod older_proxies;
mod resolve;
mod routed;
#[cfg(test)]
mod tests;
pub(crate) mod uninstall;
pub(crate) mod view;
pub(crate) mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{FamilyDetails, lease_name};
use ferrolb_runtime::index::{Change, Index, ObjectKey};
use ipnet::IpNet;

pub(crate) use self::resolve::{Resolved, Service};
use crate::steering::gateways::Wanted;

pub(crate) enum Event {
    Node(Change<view::Node>),
    Claim(Change<Vec<view::Holder>>),
    Service(Change<view::Service>),
    Slice(Change<view::Slice>),
    Report(Change<Option<view::Report>>),
    /// A pool's gateways.
    Pool(Change<Vec<IpAddr>>),
    /// A BGPPeer's address.
    Router(Change<Option<IpAddr>>),
    /// A BGPAdvertisement's aggregation lengths.
    Aggregation(Change<view::Aggregation>),
    /// The result of a request that tests, while the watches fail, whether the API server is up. Any response counts
    /// as `true`, even a refusal.
    Answered(bool),
}

#[derive(Default)]
pub(crate) struct Cluster {
    nodes: Index<view::Node>,
    claims: Index<Vec<view::Holder>>,
    services: Index<view::Service>,
    slices: Index<view::Slice>,
    reports: Index<Option<view::Report>>,
    pools: Index<Vec<IpAddr>>,
    routers: Index<Option<IpAddr>>,
    aggregations: Index<view::Aggregation>,
    /// The latest [`Event::Answered`].
    has_answered: bool,
}

/// A Node with an address in one IP family.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member<'a> {
    pub(crate) name: &'a str,
    pub(crate) address: IpAddr,
    /// What the node's proxy has published in its Lease.
    pub(crate) details: Option<&'a FamilyDetails>,
    /// The names of the peers that the node's proxy reports as unreachable.
    unreachable: Option<&'a BTreeSet<String>>,
}

impl Member<'_> {
    /// Whether the node's default route leaves by a LAN that contains `address`.
    pub(crate) fn has_default_route_on_lan_of(&self, address: IpAddr) -> bool {
        let Some(details) = self.details else {
            return false;
        };
        let is_shared_lan = |lan: &IpNet| lan.contains(&self.address) && lan.contains(&address);
        details.has_default_route == Some(true) && details.addresses.iter().any(is_shared_lan)
    }

    /// Whether the node's proxy last reported that it steers: it has rules on an interface, and no blocked path has
    /// made all its Services fall back.
    pub(crate) fn reports_steering(&self) -> bool {
        self.details.is_some_and(|details| !details.interfaces.is_empty()) && !self.reports_isolation()
    }

    /// Whether the node's proxy last reported that a blocked path has made all its Services fall back.
    pub(crate) fn reports_isolation(&self) -> bool {
        // `all` is a fallback that applies to the whole node rather than to one Service.
        self.details.is_some_and(|details| details.all.is_some())
    }

    /// Whether the node's proxy last reported a peer as unreachable. The peer's own Lease cannot show that, because
    /// a removed proxy leaves it behind.
    pub(crate) fn reports_unreachable(&self, peer: &str) -> bool {
        self.unreachable.is_some_and(|nodes| nodes.contains(peer))
    }

    /// The node's address in the subnet of a VIP.
    pub(crate) fn address_on(&self, vip: IpAddr) -> Option<IpAddr> {
        let details = self.details?;
        let subnet = details.addresses.iter().find(|own| own.contains(&vip));
        subnet.map(IpNet::addr)
    }
}

#[cfg(test)]
impl<'a> Member<'a> {
    pub(crate) const fn new(name: &'a str, address: IpAddr, details: Option<&'a FamilyDetails>) -> Self {
        Self {
            name,
            address,
            details,
            unreachable: None,
        }
    }
}

impl Cluster {
    /// Returns whether the event may affect the rules.
    pub(crate) fn absorb(&mut self, event: Event) -> bool {
        match event {
            Event::Node(change) => !self.nodes.absorb(change).is_empty(),
            Event::Claim(change) => !self.claims.absorb(change).is_empty(),
            Event::Service(change) => !self.services.absorb(change).is_empty(),
            Event::Report(change) => !self.reports.absorb(change).is_empty(),
            Event::Pool(change) => {
                // Pools affect only the routes to their gateways, which every tick updates anyway.
                self.pools.absorb(change);
                false
            }
            Event::Router(change) => !self.routers.absorb(change).is_empty(),
            Event::Aggregation(change) => !self.aggregations.absorb(change).is_empty(),
            Event::Answered(has_answered) => {
                self.has_answered = has_answered;
                false
            }
            // Only the slices of LoadBalancer Services matter.
            Event::Slice(change) => self.slices.absorb(change).iter().any(|difference| {
                let mut versions = difference.before.iter().chain(self.slices.get(&difference.key));
                versions.any(|slice| self.services.get(&slice.service).is_some())
            }),
        }
    }

    /// Whether all lists that affect the rules are complete. Rules from an incomplete state would break the connections
    /// that the previous process steered.
    pub(crate) fn is_listed(&self) -> bool {
        self.nodes.is_listed()
            && self.claims.is_listed()
            && self.services.is_listed()
            && self.slices.is_listed()
            && self.reports.is_listed()
            && self.routers.is_listed()
            && self.aggregations.is_listed()
    }

    /// Whether the lists are complete, and the watches of Nodes, claims, Services and EndpointSlices work.
    pub(crate) fn watches_work(&self) -> bool {
        self.is_listed()
            && !self.nodes.is_outdated()
            && !self.claims.is_outdated()
            && !self.services.is_outdated()
            && !self.slices.is_outdated()
    }

    /// Whether the watches fail although the API server is up, as with revoked credentials.
    pub(crate) fn is_locked_out(&self) -> bool {
        self.has_answered && !self.watches_work()
    }

    pub(crate) fn node_uid(&self, name: &str) -> Option<&str> {
        self.nodes.get(&ObjectKey::cluster(name))?.uid.as_deref()
    }

    /// The nodes with an address of this family, oldest first. An address in a proxy's Lease overrides the address in
    /// its Node.
    pub(crate) fn members(&self, family: Family) -> Vec<Member<'_>> {
        let reports: BTreeMap<&str, _> = self
            .reports
            .iter()
            .map(|(key, report)| (key.name.as_str(), report))
            .collect();
        let mut nodes = Vec::from_iter(self.nodes.iter());
        nodes.sort_unstable_by_key(|&(key, node)| (node.created, &key.name));
        let members = nodes.into_iter().filter_map(|(key, node)| {
            let report = reports
                .get(lease_name(&key.name).as_str())
                .copied()
                .and_then(Option::as_ref);
            let details = report.map(|report| report.details.family(family));
            let published = details
                .and_then(|details| details.node_address)
                .filter(|address| Family::of(*address) == family);
            let address = published.or(node.address(family))?;
            Some(Member {
                name: &key.name,
                address,
                details,
                unreachable: report.map(|report| &report.unreachable),
            })
        });
        members.collect()
    }

    /// The address in a Node's status.
    pub(crate) fn listed_address(&self, name: &str, family: Family) -> Option<IpAddr> {
        self.nodes.get(&ObjectKey::cluster(name))?.address(family)
    }

    pub(crate) fn vips(&self, family: Family) -> impl Iterator<Item = IpAddr> {
        self.holders(family).map(|holder| holder.vip)
    }

    /// One entry for each VIP and each gateway of its pool, in this family. `None` until the lists are complete.
    pub(crate) fn gateways(&self, family: Family) -> Option<Vec<Wanted<'_>>> {
        if !self.is_listed() || !self.pools.is_listed() {
            return None;
        }
        let mut wanted = Vec::new();
        for (key, gateways) in self.pools.iter() {
            for &gateway in gateways.iter().filter(|gateway| Family::of(**gateway) == family) {
                // A gateway that is a node's address or a VIP cannot be a router, so it is flagged.
                let nodes = self
                    .members(family)
                    .into_iter()
                    .filter_map(|node| node.address_on(gateway));
                let is_in_cluster = nodes.chain(self.vips(family)).any(|address| address == gateway);
                let holders = self.holders(family).filter(|holder| holder.pool == key.name);
                wanted.extend(holders.map(|holder| Wanted {
                    vip: holder.vip,
                    pool: &holder.pool,
                    gateway,
                    is_in_cluster,
                }));
            }
        }
        Some(wanted)
    }

    /// The name and UID of each Service with a VIP.
    pub(crate) fn service_uids(&self, family: Family) -> impl Iterator<Item = (&ObjectKey, &str)> {
        self.holders(family)
            .map(|holder| (&holder.service, holder.uid.as_str()))
    }

    pub(crate) fn count_services(&self, family: Family) -> usize {
        self.holders(family).count()
    }

    fn holders(&self, family: Family) -> impl Iterator<Item = &view::Holder> {
        let holders = self.claims.iter().flat_map(|(_, holders)| holders);
        holders.filter(move |holder| Family::of(holder.vip) == family)
    }
}
