//! Each node's role for one address.
//!
//! These are the rows of the table in `explain`. A node owns the address, advertises it by BGP, could take it over, or
//! is ineligible for a reason such as being drained.
//!
//! [Glossary](ferrolb_core::glossary): last resort.

use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_core::serving::Role;
use ferrolb_crds::node_state::FaultReason;
use serde::{Serialize, Serializer};

use crate::finding::Reason;
use crate::output::list;
use crate::placement::{Placement, describe};
use crate::routing::{Routing, describe_unrouted};
use crate::snapshot::Snapshot;

/// Part of the detail of a candidate that the election passes over.
pub(super) const LAST_RESORT: &str = "only a last resort";

const ADVERTISES: &str = "Advertises the address by BGP";

#[derive(Debug, Serialize)]
pub(super) struct NodeReport {
    pub(super) node: String,
    #[serde(serialize_with = "serialize_role")]
    pub(super) role: Role,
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
        let ineligibility = ineligibility(snapshot, placement, address, node);
        let serving = routing.serving(address, node, ineligibility);
        let is_bgp_only = snapshot.is_bgp_only(address);
        let mut detail = match serving.role {
            Role::Owner => ineligibility.map_or("Answers ARP and NDP", describe).to_owned(),
            Role::Advertiser => ADVERTISES.to_owned(),
            Role::Candidate => describe_candidate(snapshot, placement, address, node),
            Role::Withheld(reason) if is_bgp_only => describe_unrouted(reason).to_owned(),
            Role::Withheld(reason) => describe(reason).to_owned(),
            _ => "See the error above".to_owned(),
        };
        if !is_bgp_only {
            let preference = placement.preference(address, node);
            if preference.is_requested {
                detail += ". Pinned by ferrolb.io/move-to";
            }
            if preference.weight > 0 {
                detail += &format!(". Preferred with weight {}", preference.weight);
            }
            if serving.route.is_ok() {
                detail += &format!(". {ADVERTISES}");
            }
        }
        Self {
            node: node.to_owned(),
            role: serving.role,
            detail,
        }
    }
}

fn serialize_role<S: Serializer>(role: &Role, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(role.as_str())
}

/// Why a node is no candidate on layer 2.
fn ineligibility(
    snapshot: &Snapshot,
    placement: &Placement<'_>,
    address: IpAddr,
    node: &str,
) -> Option<Reason> {
    let family = Family::of(address);
    if snapshot.is_unreachable(node, family) {
        return Some(Reason::NodeUnreachable);
    }
    if !snapshot.node_states.forwards(node, family) {
        return Some(Reason::ForwardingDisabled);
    }
    if let Some(reason) = placement.ineligibility(address, node) {
        return Some(reason);
    }
    if let Some(reason) = snapshot.address_check_ineligibility(address, node) {
        return Some(reason);
    }
    if !placement.cluster_state().is_ready(&node.into()) {
        return Some(Reason::NodeNotReady);
    }
    None
}

fn describe_candidate(snapshot: &Snapshot, placement: &Placement<'_>, address: IpAddr, node: &str) -> String {
    let Some(attachment) = placement.attachment(address, node) else {
        return "Can take over, if it has a matching interface. No NodeState lists its interfaces".to_owned();
    };
    let mut text = format!("Can take over on {}", list(attachment.interfaces));
    if let Some(link) = placement.cut_off_link(address, node) {
        text += &format!(". {link} does not reach the address's network, so it is only a last resort");
    } else if snapshot
        .node_states
        .fault(node, FaultReason::ProxyUnhealthy)
        .is_some()
    {
        text += ". Its service proxy is unhealthy, so it is only a last resort";
    } else if !attachment.is_near {
        text += ". It is not on the address's subnet, so it is only a last resort";
    } else if placement
        .link_without_default_route(Family::of(address), node)
        .is_some()
    {
        text += ". It has no default route, so it is only a last resort";
    }
    text
}
