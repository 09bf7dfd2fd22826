//! Derives from the BGP objects which VIPs are routed, and the router's address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ipnet::IpNet;

use super::Cluster;
use crate::steering::{Host, Routed, foreign_address};

impl Cluster {
    /// Whether a router spreads a VIP's flows over the nodes, because no node answers for it.
    pub(super) fn is_multipath(&self, holder: &super::view::Holder) -> bool {
        holder.owner.is_none() && self.routers.iter().next().is_some()
    }

    /// Empty without a BGPPeer. `default_source` is the node's address on its default route.
    pub(crate) fn routed(&self, host: &Host, default_source: Option<IpAddr>) -> Routed {
        let family = Family::of(host.address);
        let routers = BTreeSet::from_iter(self.routers.iter().filter_map(|(_, router)| *router));
        let is_routed = |vip: &IpAddr| host.interfaces().all(|link| link.subnet(*vip).is_none());
        let holders = self.holders(family).filter(|holder| self.is_multipath(holder));
        let vips = BTreeSet::from_iter(holders.map(|holder| holder.vip).filter(is_routed));
        // The shortest length applies to all pools. That is safe, because only packets routed back to the LAN are dropped.
        let lengths = self
            .aggregations
            .iter()
            .filter_map(|(_, (ipv4, ipv6))| match family {
                Family::V4 => *ipv4,
                Family::V6 => *ipv6,
            });
        let length = lengths.min();
        let aggregates = vips.iter().filter_map(|vip| IpNet::new(*vip, length?).ok());
        let aggregates = aggregates.filter(|net| net.prefix_len() < net.max_prefix_len());
        // Of several routers, the node cannot tell which one a client uses, or which one is up.
        let (own, other): (Vec<_>, Vec<_>) = routers.iter().partition(|it| Family::of(**it) == family);
        let router = match (own.as_slice(), other.as_slice()) {
            ([router], [] | [_]) => Some(*router),
            ([], [_]) => Some(foreign_address(family)),
            _ => None,
        };
        let is_on_lan = |address: IpAddr| host.primary.subnet(address).is_some();
        Routed {
            aggregates: aggregates.map(|net| net.trunc()).collect(),
            router: router.filter(|it| is_on_lan(*it) || default_source.is_some_and(is_on_lan)),
            vips,
        }
    }
}
