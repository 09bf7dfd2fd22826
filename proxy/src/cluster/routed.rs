//! Derives from the BGP objects which VIPs are *routed*: advertised only by BGP, and outside the node's subnets.
//!
//! A client on the nodes' own LAN reaches such a VIP through the router. The rules need the router's address to send
//! the replies the same way. They also need the advertised aggregates, because packets for an aggregate's unused
//! addresses would otherwise loop between the node and the router.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ipnet::IpNet;

use super::Cluster;
use crate::steering::{Host, Routed, dummy_address};

impl Cluster {
    /// Whether a BGP router spreads a VIP's flows over the nodes: there is a BGPPeer, and the VIP has no layer 2 owner.
    pub(super) fn is_multipath(&self, holder: &super::view::Holder) -> bool {
        holder.owner.is_none() && self.routers.iter().next().is_some()
    }

    /// The routed VIPs, which are none without a BGPPeer. `default_source` is the node's address on its default route.
    pub(crate) fn routed(&self, host: &Host, default_source: Option<IpAddr>) -> Routed {
        let family = Family::of(host.address);
        let is_routed = |vip: &IpAddr| host.interfaces().all(|link| link.subnet(*vip).is_none());
        let holders = self.holders(family).filter(|holder| self.is_multipath(holder));
        let vips = BTreeSet::from_iter(holders.map(|holder| holder.vip).filter(is_routed));
        let is_on_lan = |address: IpAddr| host.primary.subnet(address).is_some();
        // The router must be on the nodes' LAN, or be reached by a default route through that LAN.
        let router = self
            .only_router(family)
            .filter(|router| is_on_lan(*router) || default_source.is_some_and(is_on_lan));
        Routed {
            aggregates: self.aggregates(family, &vips),
            router,
            vips,
        }
    }

    /// The aggregate prefixes that may be advertised for `vips`.
    fn aggregates(&self, family: Family, vips: &BTreeSet<IpAddr>) -> BTreeSet<IpNet> {
        let lengths = self.aggregations.iter().filter_map(|(_, lengths)| match family {
            Family::V4 => lengths.ipv4,
            Family::V6 => lengths.ipv6,
        });
        // The shortest length is used for all pools. Too wide a prefix is safe, because the rules drop only the
        // packets that the node would route back to the LAN.
        let Some(length) = lengths.min() else {
            return BTreeSet::new();
        };
        vips.iter()
            .filter_map(|vip| IpNet::new(*vip, length).ok())
            .filter(|net| net.prefix_len() < net.max_prefix_len())
            .map(|net| net.trunc())
            .collect()
    }

    /// An address that leads to the BGP router. `None` if there are several routers, because the node cannot tell
    /// which one a client uses, or which one is up. One BGPPeer in each IP family counts as a single router.
    fn only_router(&self, family: Family) -> Option<IpAddr> {
        let routers = BTreeSet::from_iter(self.routers.iter().filter_map(|(_, router)| *router));
        let (same_family, other_family): (Vec<_>, Vec<_>) =
            routers.iter().partition(|router| Family::of(**router) == family);
        match (same_family.as_slice(), other_family.as_slice()) {
            ([router], [] | [_]) => Some(*router),
            // The router's address in this family is unknown. An address that no host has takes the default route.
            ([], [_]) => Some(dummy_address(family)),
            _ => None,
        }
    }
}
