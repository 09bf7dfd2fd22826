//! What a router must be told, independently of its software.
//!
//! For example, a BGPPeer for the router 192.0.2.1 selects two nodes in 192.0.2.0/24. The [`Plan`] then has one
//! [`Group`], with both nodes as neighbors, that subnet as a listen range for future nodes, and the advertised
//! pools as the accepted prefixes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result, bail};
use ferrolb_core::bgp::config::Peer;
use ferrolb_core::net::address::Family;
use ferrolb_core::net::subnet;
use ferrolb_crds::convert::node::own_addresses;
use ipnet::IpNet;

use super::prefixes::{self, Prefix};
use crate::finding::{Finding, Reason};
use crate::output::{list, short_list};
use crate::snapshot::target::is_name;
use crate::snapshot::{Snapshot, internal_ips};

/// The maximum number of names that a message lists.
const MAX_NAMES: usize = 8;

pub(super) struct Plan<'a> {
    pub(super) asn: u32,
    /// The router ID to configure. `None` if the router can choose one, since changing its ID would restart all its
    /// sessions.
    pub(super) router_id: Option<Ipv4Addr>,
    pub(super) groups: Vec<Group<'a>>,
    pub(super) notes: Vec<Finding>,
}

/// The sessions of one BGPPeer.
pub(super) struct Group<'a> {
    /// An identifier in the configuration.
    pub(super) name: String,
    pub(super) peer: &'a Peer,
    /// Whether the nodes may be more than one hop away.
    pub(super) is_multihop: bool,
    pub(super) password: Option<String>,
    /// The node at each address.
    pub(super) neighbors: BTreeMap<IpAddr, &'a str>,
    /// The subnets from which other nodes may connect, so that a new node needs no new configuration.
    pub(super) ranges: BTreeSet<IpNet>,
    prefixes: BTreeSet<Prefix>,
    /// The selected nodes that neither `neighbors` nor `ranges` admit.
    unlisted: Vec<&'a str>,
}

impl<'a> Plan<'a> {
    /// The peers must describe one router.
    pub(super) fn of(snapshot: &'a Snapshot, peers: &[&'a Peer]) -> Result<Self> {
        let first = peers.first().context("no BGPPeer is chosen")?;
        let addresses = peers.iter().map(|peer| peer.address.ip());
        let mut plan = Self {
            asn: first.asn,
            router_id: router_id(addresses.min().unwrap_or(first.address.ip())),
            groups: Vec::new(),
            notes: Vec::new(),
        };
        for peer in peers {
            plan.add(Group::of(snapshot, peer, plan.groups.len()))?;
        }
        // Without the datapath, packets for unserved ports can loop between a node and the router.
        if snapshot.installation.workload("proxy").is_none() {
            plan.notes.extend(
                Family::ALL
                    .map(|family| plan.routing_loop(family))
                    .into_iter()
                    .flatten(),
            );
        }
        plan.notes.push(Finding::new(Reason::MultipathHash,
            "Router",
            "Linux sends all connections of one client to one node, unless the sysctls net.ipv4.fib_multipath_hash_policy and net.ipv6.fib_multipath_hash_policy are 1.",
        ));
        Ok(plan)
    }

    fn add(&mut self, mut group: Group<'a>) -> Result<()> {
        for other in &self.groups {
            let both = format!("the BGPPeers {} and {}", other.peer.name, group.peer.name);
            if other.peer.asn != group.peer.asn {
                bail!("{both} differ in spec.asn, so they are not one router. Choose one of them");
            }
            let mut shared = group.neighbors.keys();
            if let Some(address) = shared.find(|address| other.neighbors.contains_key(*address)) {
                bail!(
                    "{both} both connect from {address}, and a router takes one session per address. Choose one of them"
                );
            }
            // FRR rejects overlapping ranges.
            let overlaps = |range: &IpNet| {
                let mut taken = other.ranges.iter();
                taken.any(|taken| taken.contains(range) || range.contains(taken))
            };
            group.ranges.retain(|range| !overlaps(range));
        }
        self.notes.extend(group.notes());
        self.groups.push(group);
        Ok(())
    }

    /// Suggests a rule that keeps nodes from sending the pools' unserved traffic back to the router. In the forward
    /// chain, only packets that kube-proxy has not translated still have a pool address.
    fn routing_loop(&self, family: Family) -> Option<Finding> {
        let prefixes = self.groups.iter().flat_map(|group| group.prefixes(family));
        let prefixes = IpNet::aggregate(&prefixes.map(|prefix| prefix.net).collect());
        let prefixes: Vec<_> = prefixes.iter().map(IpNet::to_string).collect();
        let program = if family == Family::V4 {
            "iptables"
        } else {
            "ip6tables"
        };
        let fix = format!(
            "Enable the datapath, or else run this at boot on each node, with its interface to the router: {program} -I FORWARD -i INTERFACE -d {} -j DROP",
            prefixes.join(",")
        );
        let finding = Finding::new(Reason::RoutingLoop, "Nodes", Reason::RoutingLoop.meaning());
        (!prefixes.is_empty()).then(|| finding.with_fix(fix))
    }

    /// Whether the nodes use several AS numbers. Routers compare the routes of different AS numbers only if told
    /// to.
    pub(super) fn has_several_node_asns(&self) -> bool {
        let asns: BTreeSet<_> = self.groups.iter().map(|group| group.peer.local_asn).collect();
        asns.len() > 1
    }
}

impl<'a> Group<'a> {
    fn of(snapshot: &'a Snapshot, peer: &'a Peer, index: usize) -> Self {
        let mut group = Self {
            name: match index {
                0 => "ferrolb".to_owned(),
                _ => format!("ferrolb{}", index + 1),
            },
            peer,
            is_multihop: peer.is_multihop,
            password: None,
            neighbors: BTreeMap::new(),
            ranges: BTreeSet::new(),
            prefixes: prefixes::of(snapshot, peer),
            unlisted: Vec::new(),
        };
        for node in snapshot.nodes_of(peer) {
            group.add_node(snapshot, node);
        }
        group
    }

    /// A node connects from its address on the router's subnet, and is otherwise assumed to use its InternalIP.
    fn add_node(&mut self, snapshot: &Snapshot, node: &'a str) {
        let router = self.peer.address.ip();
        let subnets = snapshot.lans(node);
        let subnet_of = |address| subnet::smallest(subnets.iter().copied(), address);
        let shared = subnet_of(router);
        // The node's subnets are known, and the router is in none of them.
        self.is_multihop |= shared.is_none() && !subnets.is_empty();
        if let Some(source) = self.peer.source_address {
            self.neighbors.insert(source, node);
            return;
        }
        let object = snapshot.nodes.get(node);
        let internal = object.into_iter().flat_map(internal_ips);
        let mut addresses = internal.chain(object.into_iter().flat_map(own_addresses));
        let address = addresses.find(|address| match shared {
            Some(subnet) => subnet.contains(address),
            None => Family::of(*address) == Family::of(router),
        });
        // No range with a password, which the router would demand from its other neighbors in the range too.
        let range = if self.peer.password_key.is_some() {
            None
        } else {
            shared.or_else(|| address.and_then(subnet_of))
        };
        self.neighbors.extend(address.map(|address| (address, node)));
        self.ranges.extend(range);
        if address.is_none() && range.is_none() {
            self.unlisted.push(node);
        }
    }

    /// Whether the sessions carry a family: one with an advertised pool, or any of the peer's families if no pool
    /// is advertised, so that the sessions still come up.
    pub(super) fn carries(&self, family: Family) -> bool {
        self.peer.families.contains(&family)
            && (self.prefixes.is_empty() || self.prefixes(family).next().is_some())
    }

    pub(super) fn prefixes(&self, family: Family) -> impl Iterator<Item = &Prefix> {
        let all = self.prefixes.iter();
        all.filter(move |prefix| Family::of(prefix.net.addr()) == family)
    }

    fn notes(&self) -> Vec<Finding> {
        let object = format!("BGPPeer {}", self.peer.name);
        let mut notes = Vec::new();
        if self.prefixes.is_empty() {
            let message = "No pool is advertised to it, so the router will accept no route.";
            notes.push(Finding::new(Reason::NothingAdvertised, &object, message));
        }
        if !self.unlisted.is_empty() {
            let message = format!(
                "No {} address is known for {}, so the router will refuse their sessions.",
                Family::of(self.peer.address.ip()).as_str(),
                short_list(&self.unlisted, MAX_NAMES)
            );
            notes.push(Finding::new(Reason::NodeAddressUnknown, &object, message));
        } else if self.neighbors.is_empty() && self.ranges.is_empty() {
            notes.push(Finding::new(
                Reason::NoNodeSelected,
                &object,
                "It selects no node.",
            ));
        }
        let message = if self.ranges.is_empty() {
            "Run this again after adding a node, or changing the advertised pools.".to_owned()
        } else {
            format!(
                "Any host in {} may connect, so a new node there needs no change. Run this again after changing the advertised pools.",
                list(&self.ranges)
            )
        };
        notes.push(Finding::new(Reason::Updates, object, message));
        notes
    }
}

/// A router ID from the last four bytes of an IPv6 address. An IPv6-only router cannot derive one by itself.
fn router_id(address: IpAddr) -> Option<Ipv4Addr> {
    let IpAddr::V6(address) = address else { return None };
    let [.., a, b, c, d] = address.octets();
    // 0.0.0.0 is not a valid router ID.
    Some(Ipv4Addr::new(a, b, c, d).max(Ipv4Addr::new(0, 0, 0, 1)))
}

/// An object's name for a comment.
pub(super) fn printable(name: &str) -> &str {
    if is_name(name) { name } else { "<unprintable>" }
}
