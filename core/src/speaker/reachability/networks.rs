//! Lists this node's second networks, with their routers and peers.
//!
//! The main link is left out, because gossip already shows whether it works.
//!
//! For example, a node has its InternalIP on eth0, and 10.0.20.5/24 on eth1. The VIP 10.0.20.100 makes eth1's LAN a second
//! network. Unless the pool lists gateways, the speaker tests eth1 by probing the likely routers 10.0.20.1 and 10.0.20.254.
//!
//! [Glossary](crate::glossary): main link, second network, stance.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

use crate::k8s::node::NodeName;
use crate::net::address::Family;
use crate::net::interface::{IfIndex, Interface, Links, MacAddress};
use crate::net::subnet;
use crate::ownership::Ownership;
use crate::placement::candidate::network_link;
use crate::placement::interfaces::contains;

/// The most networks that are checked. A report about all of them fits in one message.
pub(super) const MAX_NETWORKS: usize = 16;

/// The most VIPs per network whose ARP and NDP requests are overheard to discover clients.
const MAX_VIPS: usize = 32;

/// The most router addresses that are probed per network.
const MAX_ROUTERS: usize = 4;

/// The `spec.gateways` of each pool that has any.
pub type Gateways = BTreeMap<String, Vec<IpAddr>>;

#[derive(Debug)]
pub(super) struct Network {
    /// This node's link to the network.
    pub(super) interface: Interface,
    /// The main link, to which `interface` sends a test frame to find out whether both are plugged into the same LAN.
    /// `None` if there is no main link, or if both have the same MAC address, like eth0 and its tagged VLAN eth0.10.
    pub(super) main: Option<MainLink>,
    /// The network's VIPs. The first VIP identifies the network in reports to peers.
    pub(super) vips: Vec<IpAddr>,
    /// The pools' gateways, or else the addresses that routers usually have.
    pub(super) routers: BTreeSet<IpAddr>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct MainLink {
    pub(super) index: IfIndex,
    pub(super) mac: MacAddress,
}

/// A peer's link to a second network.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerLink {
    pub(super) address: IpAddr,
    pub(super) mac: MacAddress,
    /// Whether the link has the MAC address of the peer's main link, as a tagged VLAN on that link does.
    pub(super) is_tagged: bool,
}

impl Network {
    fn new(link: &Interface, main_link: Option<&Interface>) -> Self {
        let separate_main_link = main_link.filter(|main| main.mac != link.mac);
        Self {
            interface: link.clone(),
            main: separate_main_link.map(|main| MainLink {
                index: main.index,
                mac: main.mac,
            }),
            vips: Vec::new(),
            routers: BTreeSet::new(),
        }
    }

    /// The live peers with a link to this network, and their addresses on it. They are ordered by name, starting after
    /// this node and wrapping around.
    pub(super) fn peers<'a>(&self, ownership: &'a Ownership) -> Vec<(&'a NodeName, Vec<IpAddr>)> {
        let cluster = ownership.cluster_state();
        let mut peers = Vec::new();
        for (node, usable) in ownership.peer_interfaces() {
            let links = only_usable(usable);
            if let Some(link) = self
                .vips
                .iter()
                .find_map(|vip| network_link(cluster, *vip, links))
            {
                peers.push((node, host_addresses(link).collect()));
            }
        }
        // The peers are in name order. This stable sort moves those before this node to the end.
        peers.sort_by_key(|(node, _)| *node < ownership.node());
        peers
    }
}

/// A node's links that are up, without the subnets of those that are down (`away`), which cannot be probed.
const fn only_usable(usable: &[Interface]) -> Links<'_> {
    Links { usable, away: &[] }
}

/// A peer's own addresses on a link. The peer publishes them as host prefixes, beside the link's subnets.
fn host_addresses(link: &Interface) -> impl Iterator<Item = IpAddr> {
    let hosts = link
        .addresses
        .iter()
        .filter(|net| net.prefix_len() == net.max_prefix_len());
    hosts.map(IpNet::addr)
}

/// A live peer's link to a VIP's network, if the peer has an address of the VIP's family there.
pub(super) fn peer_link(ownership: &Ownership, peer: &NodeName, vip: IpAddr) -> Option<PeerLink> {
    let cluster = ownership.cluster_state();
    let (_, usable) = ownership.peer_interfaces().find(|(node, _)| *node == peer)?;
    let link = network_link(cluster, vip, only_usable(usable))?;
    let node_ip = cluster.internal_ip(peer)?;
    let address = host_addresses(link).find(|address| Family::of(*address) == Family::of(vip))?;
    let is_tagged = usable
        .iter()
        .any(|other| other.mac == link.mac && contains(other, node_ip));
    Some(PeerLink {
        address,
        mac: link.mac,
        is_tagged,
    })
}

/// This node's link to a VIP's network.
pub(super) fn link_of(ownership: &Ownership, vip: IpAddr) -> Option<&Interface> {
    let cluster = ownership.cluster_state();
    network_link(cluster, vip, cluster.links())
}

/// This node's second networks, by the index of its link to each.
pub(super) fn find(ownership: &Ownership, gateways: &Gateways) -> BTreeMap<IfIndex, Network> {
    let cluster = ownership.cluster_state();
    let mut networks = BTreeMap::new();
    let Some(node_ip) = cluster.internal_ip(ownership.node()) else {
        return networks;
    };
    if ownership.announcing_links().count() <= 1 {
        return networks;
    }
    let is_main = |link: &&Interface| contains(link, node_ip);
    let main_links = Vec::from_iter(ownership.announcing_links().filter(is_main));
    for (&vip, claim) in &cluster.claims {
        let is_on_main_lan = main_links.iter().any(|link| contains(link, vip));
        if is_on_main_lan || is_control_plane_vip(vip, ownership) {
            continue;
        }
        let Some(link) = link_of(ownership, vip).filter(|link| !is_main(link)) else {
            continue;
        };
        if networks.len() >= MAX_NETWORKS && !networks.contains_key(&link.index) {
            continue;
        }
        let network = networks
            .entry(link.index)
            .or_insert_with(|| Network::new(link, main_links.first().copied()));
        if network.vips.len() < MAX_VIPS {
            network.vips.push(vip);
        }
        let pool_gateways = gateways.get(&claim.pool).into_iter().flatten();
        network
            .routers
            .extend(pool_gateways.filter(|gateway| Family::of(**gateway) == Family::of(vip)));
    }
    for network in networks.values_mut() {
        if network.routers.is_empty() {
            let subnets = subnet::of_lans(&network.interface.addresses);
            network.routers.extend(subnets.flat_map(usual_routers).flatten());
        }
        let non_vips = network
            .routers
            .iter()
            .filter(|router| !cluster.claims.contains_key(router));
        network.routers = non_vips.copied().take(MAX_ROUTERS).collect();
    }
    networks
}

/// Only the control plane VIP has a stance.
fn is_control_plane_vip(vip: IpAddr, ownership: &Ownership) -> bool {
    ownership.has_stance(vip)
}

/// Guesses a subnet's router: its first or last host with IPv4, and its `::1` or `fe80::1` with IPv6.
fn usual_routers(subnet: IpNet) -> [Option<IpAddr>; 2] {
    match subnet {
        IpNet::V4(_) => [subnet.hosts().next(), subnet.hosts().next_back()],
        IpNet::V6(_) => [
            subnet.hosts().nth(1),
            Some(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1).into()),
        ],
    }
}
