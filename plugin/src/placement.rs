//! Tells which nodes can announce an address on layer 2, and why the others cannot.
//!
//! The speakers do not publish that, so the plugin runs their [`EligibilityRules`] itself. The rules take two inputs:
//!
//! - The Nodes, pools, claims and endpoints, which [`cluster_state`] converts from the snapshot.
//! - A node's network interfaces, or links, which its speaker reports in a NodeState.
//!
//! For example, if a pool names `eth1` and n3 reports only `eth0`, n3 is ineligible with the reason `NoInterface`.
//! If n3 has no NodeState, the rules about interfaces are skipped for it.

mod cluster_state;
mod default_route;

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::net::interface::{Interface, Links};
use ferrolb_core::placement::candidate::{EligibilityRules, network_link};
use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_core::placement::rank::Preference;
use ferrolb_core::reason::Reason;
use ferrolb_crds::node_state::FaultReason;
use ipnet::IpNet;

use crate::snapshot::Snapshot;

/// The inputs of the eligibility rules, as of one snapshot.
pub(crate) struct Placement<'a> {
    snapshot: &'a Snapshot,
    cluster: ClusterState,
    /// By node name. A node is missing if its links are unknown.
    links: BTreeMap<&'a str, NodeLinks>,
}

/// The owned form of [`Links`].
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
    /// Uses the links of each node whose NodeState lists all of them.
    pub(crate) fn of(snapshot: &'a Snapshot) -> Self {
        let mut placement = Self::planned(snapshot);
        for (node, report) in &snapshot.node_states.current {
            if !report.network.truncated {
                let (usable, away) = report.network.links();
                placement.links.insert(node, NodeLinks { usable, away });
            }
        }
        placement
    }

    /// Treats the links of all nodes as unknown. Use it for pools that the speakers may not have seen, whose
    /// interfaces the NodeStates may omit.
    pub(crate) fn planned(snapshot: &'a Snapshot) -> Self {
        Self {
            snapshot,
            cluster: cluster_state::of(snapshot),
            links: BTreeMap::new(),
        }
    }

    pub(crate) const fn cluster_state(&self) -> &ClusterState {
        &self.cluster
    }

    /// Why a node cannot announce an address. `None` if it is a candidate.
    pub(crate) fn ineligibility(&self, address: IpAddr, node: &str) -> Option<Reason> {
        let rules = self.rules();
        let withheld = match self.links_of(node) {
            Some(links) => rules.interfaces_of(address, &node.into(), links).err(),
            None => rules.check_without_links(address, &node.into()).err(),
        };
        if let Some(withheld) = withheld {
            return Some(withheld.reason());
        }
        self.snapshot.is_speaker_down(node).then_some(Reason::SpeakerDown)
    }

    pub(crate) fn has_candidate(&self, address: IpAddr) -> bool {
        let mut nodes = self.snapshot.nodes.keys();
        nodes.any(|node| self.ineligibility(address, node).is_none())
    }

    pub(crate) fn preference(&self, address: IpAddr, node: &str) -> Preference {
        self.rules().preference(address, &node.into())
    }

    /// Where a node would announce an address. `None` if the node is no candidate, or its links are unknown.
    pub(crate) fn attachment(&self, address: IpAddr, node: &str) -> Option<Attachment> {
        let links = self.links_of(node)?;
        let rules = self.rules();
        let node = node.into();
        let indexes = rules.interfaces_of(address, &node, links).ok()?;
        let selected = links.usable.iter().filter(|link| indexes.contains(&link.index));
        Some(Attachment {
            interfaces: selected.map(|link| link.name.clone()).collect(),
            is_near: rules.is_near(address, &node, links),
        })
    }

    /// A node's link to an address's network, and all its working links.
    pub(crate) fn network_link(&self, address: IpAddr, node: &str) -> Option<(&Interface, &[Interface])> {
        let links = self.links_of(node)?;
        let link = network_link(&self.cluster, address, links)?;
        Some((link, links.usable))
    }

    /// The name of a node's link to an address's network, if the node reports that this network is unreachable.
    pub(crate) fn cut_off_link(&self, address: IpAddr, node: &str) -> Option<&str> {
        let reported = self
            .snapshot
            .node_states
            .fault(node, FaultReason::NetworkUnreachable)?;
        let (link, _) = self.network_link(address, node)?;
        reported.contains(&link.name).then_some(&link.name)
    }

    /// `None` if the node's links are unknown.
    fn links_of(&self, node: &str) -> Option<Links<'_>> {
        let NodeLinks { usable, away } = self.links.get(node)?;
        Some(Links { usable, away })
    }

    fn rules(&self) -> EligibilityRules<'_, impl Fn(&NodeName) -> bool> {
        let is_live = |node: &NodeName| !self.snapshot.is_speaker_down(node.as_str());
        EligibilityRules::new(&self.cluster, is_live)
    }
}

/// What a reason for ineligibility means for a node, as a clause.
pub(crate) fn describe(reason: Reason) -> &'static str {
    reason.meaning().trim_end_matches('.')
}
