//! Applies the speakers' eligibility rules to a snapshot.
//!
//! Speakers do not publish their interfaces, so every node is assumed to have one that can announce.

use std::net::IpAddr;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::net::interface::{IfIndex, Interface, Links, MacAddress};
use ferrolb_core::placement::candidate::EligibilityRules;
use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_core::placement::rank::Preference;
use ferrolb_core::reason::Withheld;
use ferrolb_crds::convert::{claim, endpoints, node, pool};

use crate::snapshot::Snapshot;

pub(crate) struct Placement<'a> {
    snapshot: &'a Snapshot,
    cluster: ClusterState,
}

/// Why a node cannot announce an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Rule(Withheld),
    SpeakerDown,
}

impl<'a> Placement<'a> {
    pub(crate) fn of(snapshot: &'a Snapshot) -> Self {
        let rules = snapshot.installation.node_rules();
        let mut cluster = ClusterState::default();
        for (address, claim) in snapshot.claims.values().filter_map(claim::claim_info) {
            cluster.claims.insert(address, claim.into());
        }
        for (name, object) in &snapshot.pools {
            let mut advertisements = pool::advertisements(&object.spec);
            for advertisement in &mut advertisements {
                advertisement.interfaces.clear();
            }
            cluster.pools.insert(name.clone(), advertisements);
        }
        for (name, object) in &snapshot.nodes {
            cluster
                .nodes
                .insert(name.as_str().into(), node::node_info(object, rules));
        }
        let slices = snapshot.slices.iter().flatten().flat_map(|(_, slices)| slices);
        let slices: Vec<_> = slices.map(endpoints::Slice::info).collect();
        cluster.local_endpoints = endpoints::nodes_of(&snapshot.services.keys().collect(), slices.iter());
        Self { snapshot, cluster }
    }

    pub(crate) const fn cluster_state(&self) -> &ClusterState {
        &self.cluster
    }

    /// `None` if the node is a candidate.
    pub(crate) fn obstacle(&self, address: IpAddr, node: &str) -> Option<Obstacle> {
        let link = Interface {
            index: IfIndex(1),
            name: "lan".to_owned(),
            mac: MacAddress::BROADCAST,
            port_macs: Vec::new(),
            addresses: vec![address.into()],
            default_routes: Vec::new(),
        };
        let links = Links {
            usable: &[link],
            away: &[],
        };
        match self.rules().interfaces_of(address, &node.into(), links) {
            Err(withheld) => Some(Obstacle::Rule(withheld)),
            Ok(_) => (!self.is_live(node)).then_some(Obstacle::SpeakerDown),
        }
    }

    pub(crate) fn has_candidate(&self, address: IpAddr) -> bool {
        let mut nodes = self.snapshot.nodes.keys();
        nodes.any(|node| self.obstacle(address, node).is_none())
    }

    pub(crate) fn preference(&self, address: IpAddr, node: &str) -> Preference {
        self.rules().preference(address, &node.into())
    }

    fn rules(&self) -> EligibilityRules<'_, impl Fn(&NodeName) -> bool> {
        EligibilityRules::new(&self.cluster, |node: &NodeName| self.is_live(node.as_str()))
    }

    fn is_live(&self, node: &str) -> bool {
        self.snapshot.has_ready_speaker(node) != Some(false)
    }
}

impl Obstacle {
    pub(crate) const fn code(self) -> &'static str {
        match self {
            Self::Rule(withheld) => withheld.as_str(),
            Self::SpeakerDown => "SpeakerDown",
        }
    }

    pub(crate) const fn meaning(self) -> &'static str {
        let Self::Rule(withheld) = self else {
            return "The node has no ready speaker pod";
        };
        match withheld {
            Withheld::NoHolder => "No Service has the address",
            Withheld::NoAdvertisement => "The pool is missing or has no layer2 entry",
            Withheld::NodeNotSelected => "The pool's nodeSelectors do not match the node",
            Withheld::InvalidSelector => "One of the pool's nodeSelectors is invalid",
            Withheld::NodeUnknown => "The Node does not exist",
            Withheld::NodeExcluded => {
                "The node has the label node.kubernetes.io/exclude-from-external-load-balancers"
            }
            Withheld::NodeDrained => "The node is drained. To end that, run kubectl ferrolb undrain",
            Withheld::NodeNotReady => "The node is NotReady or out of service, so it is only a last resort",
            Withheld::NetworkUnavailable => "The node has the condition NetworkUnavailable",
            Withheld::NoLocalEndpoint => "externalTrafficPolicy is Local, and the node has no ready endpoint",
            Withheld::OtherNodesAddress => "The address belongs to another node",
            _ => "The node is not eligible",
        }
    }
}
