//! Applies the speakers' eligibility rules to a snapshot.
//!
//! The rules need each node's network interfaces (*links*), which its speaker reports in a NodeState object. For
//! example, if a pool names `eth1` and n3 reports only `eth0`, n3 has the *obstacle* `NoInterface`. If n3 has no
//! NodeState, it is assumed to have a suitable link, and only the other rules apply.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::{IfIndex, Interface, Links, MacAddress};
use ferrolb_core::placement::candidate::{EligibilityRules, network_link};
use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_core::placement::default_route;
use ferrolb_core::placement::rank::Preference;
use ferrolb_core::reason::Reason;
use ferrolb_crds::convert::{claim, endpoints, node};
use ferrolb_crds::node_state::FaultReason;
use ipnet::IpNet;

use crate::snapshot::Snapshot;

/// Tells which nodes can announce an address on layer 2, and why the others cannot.
pub(crate) struct Placement<'a> {
    snapshot: &'a Snapshot,
    cluster: ClusterState,
    /// `cluster` without the pools' interface names, for the nodes whose links are unknown.
    unrestricted: ClusterState,
    /// The links of each node that has a complete NodeState.
    links: BTreeMap<&'a str, NodeLinks>,
}

struct NodeLinks {
    /// The links that work.
    usable: Vec<Interface>,
    /// The subnets of the links that are down.
    away: Vec<IpNet>,
}

/// Where a candidate would announce an address.
pub(crate) struct Attachment {
    pub(crate) interfaces: Vec<String>,
    /// Whether the node is in the address's subnet, or the pool names the node's interface.
    pub(crate) is_near: bool,
}

impl<'a> Placement<'a> {
    /// The placement with the links that the nodes report. A node without a complete NodeState is assumed to have
    /// an interface that can announce.
    pub(crate) fn of(snapshot: &'a Snapshot) -> Self {
        let reports = snapshot.node_states.current.iter();
        let complete = reports.filter(|(_, report)| !report.network.truncated);
        let mut links = BTreeMap::new();
        for (node, report) in complete {
            let (usable, away) = report.network.links();
            links.insert(node.as_str(), NodeLinks { usable, away });
        }
        Self {
            links,
            ..Self::planned(snapshot)
        }
    }

    /// The placement if every node has an interface that can announce. Use it for pools that the speakers may not
    /// have seen, whose interfaces the NodeStates may omit.
    pub(crate) fn planned(snapshot: &'a Snapshot) -> Self {
        let mut cluster = ClusterState::default();
        for (address, mut claim) in snapshot.claims.values().filter_map(claim::claim_info) {
            if snapshot
                .pools
                .get(&claim.pool)
                .is_some_and(|pool| pool.node_addresses().contains_key(&address))
            {
                // The VIP is a node's own address, so only that node is eligible.
                claim.set_node_address();
            }
            cluster.claims.insert(address, claim.into());
        }
        for (name, object) in &snapshot.pools {
            cluster.pools.insert(name.clone(), object.spec.advertisements());
        }
        for (name, object) in &snapshot.nodes {
            cluster.nodes.insert(
                name.as_str().into(),
                node::node_info(object, snapshot.node_rules(name)),
            );
        }
        let slices = snapshot.slices.iter().flatten().flat_map(|(_, slices)| slices);
        let slices: Vec<_> = slices.map(endpoints::Slice::info).collect();
        cluster.local_endpoints = endpoints::serving_nodes(
            &snapshot.services.keys().collect(),
            &Vec::from_iter(&slices),
            &cluster.nodes.keys(),
        );
        let mut unrestricted = cluster.clone();
        for advertisement in unrestricted.pools.values_mut().flatten() {
            advertisement.interfaces.clear();
        }
        Self {
            snapshot,
            cluster,
            unrestricted,
            links: BTreeMap::new(),
        }
    }

    pub(crate) const fn cluster_state(&self) -> &ClusterState {
        &self.cluster
    }

    /// Why a node cannot announce an address. `None` if it is a candidate.
    pub(crate) fn obstacle(&self, address: IpAddr, node: &str) -> Option<Reason> {
        // A made-up link that has the address, for a node whose links are unknown.
        let assumed = [Interface {
            index: IfIndex(1),
            name: "lan".to_owned(),
            mac: MacAddress::BROADCAST,
            port_macs: Vec::new(),
            addresses: vec![address.into()],
            default_routes: Vec::new(),
        }];
        let (cluster, links) = match self.links.get(node) {
            Some(NodeLinks { usable, away }) => (&self.cluster, Links { usable, away }),
            None => (
                &self.unrestricted,
                Links {
                    usable: &assumed,
                    away: &[],
                },
            ),
        };
        match self.rules(cluster).interfaces_of(address, &node.into(), links) {
            Err(withheld) => Some(withheld.reason()),
            Ok(_) => (!self.is_live(node)).then_some(Reason::SpeakerDown),
        }
    }

    /// Where a node would announce an address. `None` if the node is no candidate, or its links are unknown.
    pub(crate) fn attachment(&self, address: IpAddr, node: &str) -> Option<Attachment> {
        let NodeLinks { usable, away } = self.links.get(node)?;
        let rules = self.rules(&self.cluster);
        let node = node.into();
        let links = Links { usable, away };
        let selected = rules.interfaces_of(address, &node, links).ok()?;
        let selected = usable.iter().filter(|link| selected.contains(&link.index));
        Some(Attachment {
            interfaces: selected.map(|link| link.name.clone()).collect(),
            is_near: rules.is_near(address, &node, links),
        })
    }

    /// A node's link to an address's network, and all its links.
    pub(crate) fn network_link(&self, address: IpAddr, node: &str) -> Option<(&Interface, &[Interface])> {
        let NodeLinks { usable, away } = self.links.get(node)?;
        let link = network_link(&self.cluster, address, Links { usable, away })?;
        Some((link, usable))
    }

    /// The name of a node's link to an address's network, if the node reports that this network is unreachable.
    pub(crate) fn cut_off_link(&self, address: IpAddr, node: &str) -> Option<&str> {
        let names = self
            .snapshot
            .node_states
            .fault(node, FaultReason::NetworkUnreachable)?;
        let (link, _) = self.network_link(address, node)?;
        names.contains(&link.name).then_some(&link.name)
    }

    /// The link on which a node lacks the default route that another node has.
    pub(crate) fn unrouted_link(&self, family: Family, node: &str) -> Option<&str> {
        let report = self.snapshot.node_states.current.get(node)?;
        // A default route through a tunnel or by policy routing is enough.
        let has_other_route = report
            .network
            .other_default_routes
            .iter()
            .any(|routed| routed == family.as_str());
        if has_other_route {
            return None;
        }
        let own = &self.links.get(node)?.usable;
        let live = self
            .links
            .iter()
            .filter(|(peer, _)| self.snapshot.is_reachable(peer));
        // A node that has lost its default route may be unable to update its NodeState, but its peers learn of the
        // loss by gossip. If a peer reports the node, return the link on which the outdated NodeState shows the
        // route.
        let reports = live
            .clone()
            .filter_map(|(peer, _)| self.snapshot.node_states.current.get(&**peer));
        let mut reported = reports
            .filter_map(|report| report.gossip.unrouted.get(family.as_str()))
            .flatten();
        if reported.any(|peer| peer == node)
            && let Some(link) = own.iter().find(|link| link.default_routes.contains(&family))
        {
            return Some(&link.name);
        }
        // Otherwise find a peer's link with a default route that this node lacks, and return this node's link on
        // that LAN.
        let peer_uplink = live
            .flat_map(|(_, links)| &links.usable)
            .find(|link| default_route::is_missing(family, own, [*link]))?;
        let link = own.iter().find(|link| {
            Family::ALL
                .iter()
                .any(|family| link.shares_lan(peer_uplink, *family))
        })?;
        Some(&link.name)
    }

    pub(crate) fn has_candidate(&self, address: IpAddr) -> bool {
        let mut nodes = self.snapshot.nodes.keys();
        nodes.any(|node| self.obstacle(address, node).is_none())
    }

    pub(crate) fn preference(&self, address: IpAddr, node: &str) -> Preference {
        self.rules(&self.cluster).preference(address, &node.into())
    }

    fn rules<'b>(&'b self, cluster: &'b ClusterState) -> EligibilityRules<'b, impl Fn(&NodeName) -> bool> {
        EligibilityRules::new(cluster, |node: &NodeName| self.is_live(node.as_str()))
    }

    fn is_live(&self, node: &str) -> bool {
        !self.snapshot.is_speaker_down(node)
    }
}

/// What an obstacle means for a node, as a clause.
pub(crate) fn describe(obstacle: Reason) -> &'static str {
    obstacle.meaning().trim_end_matches('.')
}
