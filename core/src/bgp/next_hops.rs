//! Chooses the next hops of a node's routes, and enters floating next hops in the election.
//!
//! A node advertises a floating next hop in place of its own address. If the node fails, another one answers ARP and
//! NDP for that address, so the router's existing routes keep working.
//!
//! The speakers elect its owner as for a VIP. Each floating next hop has a *home*: a node that it requests as if by
//! `ferrolb.io/move-to`. That spreads the next hops one per node, and returns each to its home after a failure.
//!
//! For example, n1 advertises its routes via 192.0.2.201, and n2 via 192.0.2.202. When n1 fails, n2 answers for both
//! addresses. When n1 returns, 192.0.2.201 moves back to it.
//!
//! Homes depend only on API objects, so all speakers agree on them. A speaker that has not seen a new next hop yet
//! takes no part in its election.
//!
//! [Glossary](crate::glossary): floating next hop.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;

use crate::bgp::config::Peer;
use crate::bgp::plan::{Config, NextHops};
use crate::bgp::routes::Attributes;
use crate::k8s::node::NodeName;
use crate::k8s::selector::Selector;
use crate::net::address::Family;
use crate::net::interface::Interface;
use crate::net::subnet::is_link_local;
use crate::placement::address::Address;
use crate::placement::cluster_state::{ClusterState, NodeInfo};
use crate::placement::eligibility::out_of_service;
use crate::placement::rank::hash;

/// The `MULTI_EXIT_DISC` (MED) of a node without a floating next hop. The other nodes send no MED, which counts as 0,
/// so routers prefer their routes.
const BACKUP_METRIC: u32 = 100;

/// Enters each floating next hop that is not a VIP in the election, and returns these addresses.
pub fn add_claims(config: &Config, cluster: &mut ClusterState) -> BTreeSet<IpAddr> {
    // Group the routers by their list of next hops, which routers on one segment can share.
    let mut groups = BTreeMap::<_, Vec<&Peer>>::new();
    for peer in config.peers.iter().filter(|peer| !peer.next_hops.is_empty()) {
        groups.entry(&peer.next_hops).or_default().push(peer);
    }
    let mut added = BTreeSet::new();
    for (addresses, peers) in groups {
        let Some(first) = peers.first() else {
            continue;
        };
        for family in Family::ALL {
            let is_new = |address: &IpAddr| !cluster.claims.contains_key(address);
            let of_family = addresses
                .iter()
                .copied()
                .filter(|address| Family::of(*address) == family);
            let new: Vec<_> = of_family.filter(is_new).collect();
            let mut homes = homes(&new, config, &peers, cluster);
            for address in new {
                let next_hop = Address::NextHop {
                    peer: first.name.clone(),
                    node_selectors: node_selectors(&peers),
                    home: homes.remove(&address),
                };
                cluster.insert(address, next_hop);
                added.insert(address);
            }
        }
    }
    added
}

/// The floating next hops that a node answers for. Those whose home is this node come first, because the others will
/// move away again.
pub fn answered(
    peer: &Peer,
    node: &NodeName,
    cluster: &ClusterState,
    is_answered: impl Fn(&IpAddr) -> bool,
) -> Vec<IpAddr> {
    let home = |address: &IpAddr| cluster.claims.get(address)?.move_to.as_ref();
    let mut answered: Vec<_> = peer.next_hops.iter().copied().filter(is_answered).collect();
    answered.sort_by_key(|address| home(address) != Some(node));
    answered
}

/// A session's local address, and an address of the other family on the same interface.
///
/// An address in the Node's status is preferred, since it is not temporary. Next comes one with a subnet, since a /32
/// or /128 may be a VIP.
pub fn own_addresses(local: IpAddr, interfaces: &[Interface], node: Option<&NodeInfo>) -> Vec<IpAddr> {
    let is_listed = |address: IpAddr| node.is_some_and(|node| node.addresses.contains(&address));
    let other = addresses_on_same_interface(local, interfaces)
        .iter()
        .filter(|net| Family::of(net.addr()) != Family::of(local) && !is_link_local(net.addr()))
        // Take the first of the best addresses. `max_by_key` would take the last.
        .min_by_key(|net| Reverse((is_listed(net.addr()), net.prefix_len() < net.max_prefix_len())));
    std::iter::once(local).chain(other.map(IpNet::addr)).collect()
}

/// The first floating next hop of each family, or else the node's own address.
pub fn select(peer: &Peer, floating: &[IpAddr], own: &[IpAddr]) -> NextHops {
    let select = |family: Family| {
        let is_of_family = |address: &&IpAddr| Family::of(**address) == family;
        if let Some(address) = floating.iter().find(is_of_family) {
            return Some((family, Attributes::via(*address)));
        }
        let own_address = own.iter().find(is_of_family)?;
        let mut attributes = Attributes::via(*own_address);
        // Other nodes have a floating next hop, and their routes should win because they can fail over.
        if peer.next_hops.iter().any(|hop| Family::of(*hop) == family) {
            attributes.metric = Some(BACKUP_METRIC);
        }
        Some((family, attributes))
    };
    Family::ALL.into_iter().filter_map(select).collect()
}

/// Adds the MED and the link-local next hop to the result of [`select`].
///
/// Families without floating next hops fail over by MED instead, and get `metric`. The surviving speakers lower that
/// shared value after a failure, so that the router prefers their routes to the failed node's.
///
/// An IPv6 next hop that is the node's own address on the router's segment gets the interface's link-local address
/// (RFC 2545, section 3).
pub fn complete(next_hops: &mut NextHops, peer: &Peer, metric: Option<u32>, interfaces: &[Interface]) {
    for (family, attributes) in next_hops {
        let has_floating = |family| peer.next_hops.iter().any(|hop| Family::of(*hop) == family);
        if peer.has_med_failover && !has_floating(*family) {
            attributes.metric = metric;
        }
        let own = addresses_on_same_interface(attributes.next_hop, interfaces);
        if *family == Family::V6
            && !peer.is_multihop
            && own.iter().any(|net| net.contains(&peer.address.ip()))
        {
            attributes.link_local = own.iter().find_map(|net| match net.addr() {
                IpAddr::V6(address) => address.is_unicast_link_local().then_some(address),
                IpAddr::V4(_) => None,
            });
        }
    }
}

/// Whether the peer is configured as multihop, or is outside the subnets of the interface that has the address
/// `local`. If `local` is a /32 or /128, even neighbors are outside its subnet, so only the configuration counts.
pub fn is_multihop(peer: &Peer, local: IpAddr, interfaces: &[Interface]) -> bool {
    let own = addresses_on_same_interface(local, interfaces);
    let has_subnet = own
        .iter()
        .any(|net| net.addr() == local && net.prefix_len() < net.max_prefix_len());
    peer.is_multihop || (has_subnet && !own.iter().any(|net| net.contains(&peer.address.ip())))
}

/// All addresses of the interface that has `address`.
fn addresses_on_same_interface(address: IpAddr, interfaces: &[Interface]) -> &[IpNet] {
    let mut all = interfaces.iter().map(|link| link.addresses.as_slice());
    let found = all.find(|own| own.iter().any(|net| net.addr() == address));
    found.unwrap_or_default()
}

/// The default BGP identifier: the node's own IPv4 address, or else a hash of its name (RFC 6286).
pub fn router_id(own: &[IpAddr], node: &NodeName) -> Ipv4Addr {
    let ipv4 = own.iter().find_map(|address| match address {
        IpAddr::V4(address) => Some(*address),
        IpAddr::V6(_) => None,
    });
    ipv4.unwrap_or_else(|| {
        let [first, b, c, d, ..] = hash(Ipv4Addr::UNSPECIFIED.into(), node).to_be_bytes();
        // Some routers reject an identifier that is not a unicast address.
        Ipv4Addr::new(128 + first % 64, b, c, d)
    })
}

/// Chooses the home of each floating next hop, and gives each node at most one.
///
/// There are two rounds. The first assigns next hops to all nodes, even drained or failed ones, so that one node's
/// outage changes no other node's next hop. The second gives the next hops of the drained or failed nodes to working
/// nodes that got none.
fn homes(
    addresses: &[IpAddr],
    config: &Config,
    peers: &[&Peer],
    cluster: &ClusterState,
) -> BTreeMap<IpAddr, NodeName> {
    let advertises = |node: &NodeInfo| {
        let mut peers = peers.iter();
        peers.any(|peer| config.advertisements_of(node, peer).next().is_some())
    };
    let is_in_service = |name: &NodeName| {
        let node = cluster.nodes.get(name);
        node.is_some_and(|node| node.ready && !node.network_unavailable && out_of_service(node).is_none())
    };
    let mut pairs = Vec::new();
    for (name, _) in cluster.nodes.iter().filter(|(_, node)| advertises(node)) {
        pairs.extend(
            addresses
                .iter()
                .map(|&address| (hash(address, name), address, name)),
        );
    }
    pairs.sort_unstable();
    let mut homes = BTreeMap::new();
    assign(&pairs, &mut homes);
    homes.retain(|_, node| is_in_service(node));
    pairs.retain(|(_, _, node)| is_in_service(node));
    assign(&pairs, &mut homes);
    homes
}

/// Goes through `(hash, address, node)` in order, and accepts each pair whose address and node are both free. As in
/// rendezvous hashing, few homes change when a node is added or removed.
fn assign(pairs: &[(u64, IpAddr, &NodeName)], homes: &mut BTreeMap<IpAddr, NodeName>) {
    let mut taken: BTreeSet<NodeName> = homes.values().cloned().collect();
    for &(_, address, node) in pairs {
        if !homes.contains_key(&address) && taken.insert(node.clone()) {
            homes.insert(address, node.clone());
        }
    }
}

/// Selects the nodes of any of the peers.
fn node_selectors(peers: &[&Peer]) -> Vec<Selector> {
    let of_peer = |peer: &&Peer| match peer.node_selectors.as_slice() {
        // A peer without selectors applies to all nodes, as the empty selector does.
        [] => vec![Selector::default()],
        selectors => selectors.to_vec(),
    };
    peers.iter().flat_map(of_peer).collect()
}

#[cfg(test)]
mod tests;
