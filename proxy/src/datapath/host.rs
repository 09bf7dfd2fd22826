//! Derives from the node's network configuration the [`Host`]: the address and interfaces that the rules use.
//!
//! The *primary* interface has the node's address, and carries the traffic between nodes. *Secondary* interfaces are
//! others on which traffic for a VIP can arrive. If there is no usable host, the datapath is *off* for this IP family.
//!
//! An *exit* is an interface by which a reply can reach a client. The proxy tests the way to its pods with probes
//! that imitate clients. If the reply to one leaves by any other interface, such as a tunnel, that client falls back.
//!
//! For example, a node has its address on `eth0`, a VLAN `eth0.20` whose subnet contains a VIP, and `wlan0`. `eth0`
//! is primary, `eth0.20` is secondary, and `wlan0` is not steered. All three are exits.
//!
//! Each proxy publishes details of its node, such as its addresses, in a Lease that all proxies watch. A *member* is
//! a Node together with those details.

use std::mem;
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::Fallback;
use ipnet::IpNet;

use super::{Config, node_address};
use crate::backend::{CILIUM_INTERFACE, Network};
use crate::cluster::{Cluster, Member};
use crate::health::RoutingFault;
use crate::health::default_route::{DefaultRoute, Replies};
use crate::steering::peers::{PeerState, Peers};
use crate::steering::{Host, Interface};

/// The most addresses that a node publishes in its Lease.
const MAX_ADDRESSES: usize = 16;

#[derive(Default)]
pub(super) struct LocalNode {
    network: Network,
    /// The latest host, also while the datapath is off.
    host: Option<Host>,
    is_on: bool,
    /// The address to use in place of the one that the Node lists, as after an IPv6 renumbering. It is published in
    /// the Lease, and every node, including this one, starts to use it when its watch delivers that Lease.
    substitute: Option<IpAddr>,
    default_route: DefaultRoute,
}

/// What an update has changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    None,
    /// Only the published addresses or the default route changed.
    Addresses,
    /// The [`Host`] changed, or the datapath has just turned on.
    Host,
}

impl LocalNode {
    /// `None` while the datapath is off.
    pub(super) fn host(&self) -> Option<&Host> {
        if self.is_on { self.host.as_ref() } else { None }
    }

    pub(super) const fn network(&self) -> &Network {
        &self.network
    }

    pub(super) const fn substitute(&self) -> Option<IpAddr> {
        self.substitute
    }

    /// Why this node cannot route clients' packets, if so. A missing default route counts only while a serving peer
    /// on the same LAN is known to have one.
    pub(super) fn routing_fault(&self, cluster: &Cluster, peers: &Peers) -> Option<RoutingFault> {
        let host = self.host()?;
        if self.network.not_forwarding.contains(&host.primary.index) {
            return Some(RoutingFault::ForwardingOff);
        }
        // The peers' routes come from their Leases, which are current only while the watches work.
        if self.network.default_source.is_some() || !cluster.watches_work() {
            return None;
        }
        let is_up_with_route = |peer: &Member<'_>| {
            peers.get(&peer.address) == Some(&PeerState::Up) && peer.has_default_route_on_lan_of(host.address)
        };
        let members = cluster.members(Family::of(host.address));
        members
            .iter()
            .any(is_up_with_route)
            .then_some(RoutingFault::NoDefaultRoute)
    }

    /// `Some(true)` if the default route uses the primary interface, and `Some(false)` if there is no default route.
    /// `None` if it uses another interface, or the datapath is off. The Lease has the same format.
    pub(super) fn has_default_route(&self) -> Option<bool> {
        let primary = &self.host()?.primary;
        match self.network.default_source {
            None => Some(false),
            Some(source) if primary.subnet(source).is_some() => Some(true),
            Some(_) => None,
        }
    }

    /// Whether clients get the replies that take the default route. `None` if that is unknown or not in question.
    pub(super) fn default_route_works(&self) -> Option<bool> {
        self.default_route.works()
    }

    pub(super) fn restore_default_route(&mut self, now: Duration, works: bool) {
        self.default_route.restore(now, works);
    }

    /// Records whether clients get their replies. The next [`Self::update`] adjusts the exits.
    pub(super) fn observe(&mut self, now: Duration, replies: &Replies) {
        self.default_route.observe(now, replies);
    }

    pub(super) fn addresses(&self, host: &Host) -> Vec<IpNet> {
        addresses(host, &self.network)
    }

    /// Derives the host from a new reading of the network. The error says why the datapath is off.
    pub(super) fn update(
        &mut self,
        config: &Config,
        network: Network,
        cluster: &Cluster,
        family: Family,
    ) -> Result<Change, Fallback> {
        let has_vip = |matches: &dyn Fn(IpAddr) -> bool| cluster.vips(family).any(matches);
        let members = cluster.members(family);
        let own = members.iter().find(|member| member.name == config.node);
        // The Node object may list an address that this node no longer has. Choose another in that case, to be
        // published in the Lease. It takes effect in a later update: `build_host` reads the address from `members`,
        // which changes only when the watch delivers that Lease.
        let listed = cluster.listed_address(&config.node, family);
        let last_link = self.host.as_ref().map(|host| host.primary.index);
        let in_use = own.map(|own| own.address);
        let chosen = node_address::choose(&network, in_use, listed, last_link, has_vip);
        self.substitute = if chosen == listed { None } else { chosen };
        let found = build_host(config, &network, &members, has_vip);
        let before = mem::replace(&mut self.network, network);
        let was_on = mem::replace(&mut self.is_on, found.is_ok());
        let mut host = found?;
        // This removes the default route's interface from the exits if clients' handshakes stall on it.
        self.default_route.update(&mut host, &self.network, &members);
        if let Some(last) = &self.host {
            host.away = links_without_address(last, &self.network);
        }
        let have_addresses_changed = addresses(&host, &before) != self.addresses(&host)
            || before.default_source != self.network.default_source;
        let is_new_host = !was_on || self.host.as_ref() != Some(&host);
        self.host = Some(host);
        Ok(if is_new_host {
            Change::Host
        } else if have_addresses_changed {
            Change::Addresses
        } else {
            Change::None
        })
    }
}

/// Builds the host, or returns why this node cannot steer. `has_vip` tells whether any VIP matches a predicate.
fn build_host(
    config: &Config,
    network: &Network,
    members: &[Member<'_>],
    has_vip: impl Fn(&dyn Fn(IpAddr) -> bool) -> bool,
) -> Result<Host, Fallback> {
    let own = members.iter().find(|member| member.name == config.node);
    let own = own.ok_or(Fallback::NoNodeAddress)?;
    // An eBPF program, such as Cilium's, may take packets before they reach the rules. Probes between the nodes
    // normally show whether it does. A single node cannot test that, so it assumes the worst.
    if let Some(name) = &network.ebpf_interface
        && members.len() == 1
    {
        return Err(Fallback::EbpfDatapath(name.clone()));
    }
    let has_address = |link: &&Interface| link.addresses.iter().any(|net| net.addr() == own.address);
    let primary = network.interfaces.iter().find(has_address);
    let primary = primary.ok_or(Fallback::NoNodeAddress)?;
    let is_secondary = |link: &&Interface| {
        if link.index == primary.index || !link.addresses.iter().any(is_subnet) {
            return false;
        }
        // Linux answers ARP for the node's address on every interface, so peers may send to a second interface on
        // the same LAN.
        let is_on_primary_lan = link.subnet(own.address).is_some();
        is_on_primary_lan || has_vip(&|vip| link.subnet(vip).is_some() && primary.subnet(vip).is_none())
    };
    let is_exit = |link: &&Interface| link.index == primary.index || link.addresses.iter().any(is_subnet);
    let secondary = Vec::from_iter(network.interfaces.iter().filter(is_secondary).cloned());
    let is_on_link = |address: &IpAddr| {
        secondary
            .iter()
            .chain([primary])
            .any(|link| link.subnet(*address).is_some())
    };
    let nodes = members.iter().map(|member| member.address);
    let published = members.iter().filter_map(|member| member.details);
    let published = published.flat_map(|details| &details.addresses).map(IpNet::addr);
    Ok(Host {
        address: own.address,
        primary: primary.clone(),
        // The addresses from which speakers may send their test connections to VIPs.
        checkers: published.filter(is_on_link).chain(nodes.clone()).collect(),
        secondary,
        away: Vec::new(),
        exits: network
            .interfaces
            .iter()
            .filter(is_exit)
            .map(|link| link.index)
            .collect(),
        unproven_exit: None,
        nodes: nodes.collect(),
        probe_port: config.probe_port,
        heartbeat_timeout: config.heartbeat_timeout,
        masquerade_mark: config.masquerade_mark,
        is_tracking_loose: network.is_tracking_loose,
        has_ipvs: network.has_ipvs,
        has_cilium: network.ebpf_interface.as_deref() == Some(CILIUM_INTERFACE),
        bypasses_cilium: config.bypasses_cilium,
    })
}

/// The indexes of the former secondary interfaces that have no address now. Some network managers remove addresses
/// along with the carrier. Such an interface stays steered, so that its connections continue when it returns.
fn links_without_address(before: &Host, network: &Network) -> Vec<u32> {
    let steered = before
        .secondary
        .iter()
        .map(|link| &link.index)
        .chain(&before.away);
    let is_away = |index: &u32| network.interfaces.iter().all(|link| link.index != *index);
    steered.copied().filter(is_away).collect()
}

/// The addresses to publish in the Lease: one in each of the node's subnets, starting with the steered interfaces.
/// The primary interface's other addresses follow, because the speaker may check VIPs from any of them.
fn addresses(host: &Host, network: &Network) -> Vec<IpNet> {
    let links = host.interfaces().chain(&network.interfaces);
    let mut addresses: Vec<IpNet> = Vec::new();
    for address in links
        .flat_map(|link| &link.addresses)
        .filter(|net| is_subnet(net))
    {
        if addresses.len() < MAX_ADDRESSES && !addresses.iter().any(|known| known.trunc() == address.trunc())
        {
            addresses.push(*address);
        }
    }
    for address in host.primary.addresses.iter().filter(|net| is_subnet(net)) {
        if addresses.len() < MAX_ADDRESSES && !addresses.contains(address) {
            addresses.push(*address);
        }
    }
    addresses
}

/// False for a /32 or /128 address.
fn is_subnet(address: &IpNet) -> bool {
    address.prefix_len() < address.max_prefix_len()
}
