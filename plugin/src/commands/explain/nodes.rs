//! Each node's role for one address.

use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_core::reason::Withheld;
use ferrolb_crds::convert::claim::ANNOUNCED;
use ferrolb_crds::node_state::FaultReason;
use serde::Serialize;

use crate::finding::UNREACHABLE;
use crate::output::list;
use crate::placement::{Obstacle, Placement};
use crate::routing::Routing;
use crate::snapshot::{Snapshot, claim_condition};

#[derive(Debug, Serialize)]
pub(super) struct NodeReport {
    pub(super) node: String,
    /// `Owner`, `Candidate`, `Advertiser` for a BGP-only address, or the reason why the node is none of these.
    pub(super) role: String,
    pub(super) detail: String,
}

impl NodeReport {
    pub(super) fn of(
        snapshot: &Snapshot,
        placement: &Placement<'_>,
        routing: &Routing<'_>,
        address: IpAddr,
        node: &str,
    ) -> Self {
        let advertises = routing.advertises(address, node);
        if snapshot.is_bgp_only(address) {
            let (role, detail) = match advertises {
                true => ("Advertiser", "Advertises the address by BGP"),
                false => routing.obstacle(address, node),
            };
            return Self {
                node: node.to_owned(),
                role: role.to_owned(),
                detail: detail.to_owned(),
            };
        }
        let mut report = Self::of_layer2(snapshot, placement, address, node);
        if advertises {
            report.detail += ". Advertises the address by BGP";
        }
        report
    }

    fn of_layer2(snapshot: &Snapshot, placement: &Placement<'_>, address: IpAddr, node: &str) -> Self {
        let not_ready = (!placement.cluster_state().is_ready(&node.into()))
            .then_some(Obstacle::Rule(Withheld::NodeNotReady));
        let obstacle = placement.obstacle(address, node).or(not_ready);
        let unannounced = snapshot
            .claims
            .get(&address)
            .and_then(|claim| claim_condition(claim, ANNOUNCED));
        let is_unreachable = snapshot.is_unreachable(node, Family::of(address));
        let (role, mut detail) = match (snapshot.owner(address) == Some(node), obstacle, unannounced) {
            (is_owner, _, _) if is_unreachable => (
                if is_owner { "Owner" } else { UNREACHABLE },
                "The node cannot be reached at its InternalIP".to_owned(),
            ),
            (true, None, _) => ("Owner", "Answers ARP and NDP".to_owned()),
            (true, Some(obstacle), _) => ("Owner", obstacle.meaning().to_owned()),
            (false, Some(obstacle), _) => (obstacle.code(), obstacle.meaning().to_owned()),
            (false, None, Some(condition)) => (condition.reason.as_str(), "See the error above".to_owned()),
            (false, None, None) => (
                "Candidate",
                describe_candidate(snapshot, placement, address, node),
            ),
        };
        let preference = placement.preference(address, node);
        if preference.is_requested {
            detail += ". Pinned by ferrolb.io/move-to";
        }
        if preference.weight > 0 {
            detail += &format!(". Preferred with weight {}", preference.weight);
        }
        Self {
            node: node.to_owned(),
            role: role.to_owned(),
            detail,
        }
    }
}

fn describe_candidate(snapshot: &Snapshot, placement: &Placement<'_>, address: IpAddr, node: &str) -> String {
    let Some(attachment) = placement.attachment(address, node) else {
        return "Can take over, if it has a matching interface. No NodeState lists its interfaces".to_owned();
    };
    let mut text = format!("Can take over on {}", list(attachment.interfaces));
    if snapshot.states.fault(node, FaultReason::ProxyUnhealthy).is_some() {
        text += ". Its service proxy is unhealthy, so it is only a last resort";
    } else if !attachment.is_near {
        text += ". It is not on the address's subnet, so it is only a last resort";
    }
    text
}
