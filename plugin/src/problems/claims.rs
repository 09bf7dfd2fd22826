//! Finds addresses that clients cannot resolve to a node.

use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_crds::AddressClaim;
use ferrolb_crds::convert::claim::{ANNOUNCED, CONFLICT};
use ferrolb_crds::convert::node::{NodeRules, node_info};
use ferrolb_crds::convert::pool::advertisements;

use crate::finding::{Finding, Severity};
use crate::output::list;
use crate::snapshot::{self, Snapshot, claim_condition};

pub(crate) fn of_claim(snapshot: &Snapshot, address: IpAddr, claim: &AddressClaim) -> Vec<Finding> {
    let is_held = !claim.spec.holders.is_empty();
    let object = match is_held {
        true => format!("Address {address} of {}", list(snapshot::holders(claim))),
        false => format!("Address {address}"),
    };
    let severity = if is_held {
        Severity::Error
    } else {
        Severity::Warning
    };
    if let Some(conflict) = claim_condition(claim, CONFLICT).filter(|it| it.status == "True") {
        return vec![Finding::of_condition(severity, &object, conflict)];
    }
    let has_owner = claim.status.as_ref().is_some_and(|status| status.owner.is_some());
    match claim_condition(claim, ANNOUNCED) {
        Some(condition) if condition.status == "False" => {
            let pool = claim.spec.pool.as_ref().and_then(|name| snapshot.pools.get(name));
            let is_intended = pool.is_some_and(|pool| advertisements(&pool.spec).is_empty());
            let severity = if is_intended { Severity::Warning } else { severity };
            vec![Finding::of_condition(severity, &object, condition)]
        }
        None if is_held && !has_owner => {
            vec![Finding::warning(
                "NoOwner",
                object,
                "No node announces the address yet.",
            )]
        }
        Some(_) | None => Vec::from_iter(of_owner(snapshot, address, object)),
    }
}

/// Only a warning, because a speaker keeps announcing while its kubelet or the API server is down.
fn of_owner(snapshot: &Snapshot, address: IpAddr, object: String) -> Option<Finding> {
    let owner = snapshot.owner(address)?;
    let rules = NodeRules::default();
    let state = match snapshot.nodes.get(owner) {
        None => "is not a Node of the cluster",
        Some(node) if !node_info(node, rules).ready => "is NotReady",
        Some(_) if snapshot.has_ready_speaker(owner) == Some(false) => "has no ready speaker pod",
        Some(_) => return None,
    };
    let message = format!("Its owner {owner} {state}, and no other node has taken over.");
    let fix =
        format!("Repair that node, or see what keeps the others from it: kubectl ferrolb explain {address}");
    Some(Finding::warning("OwnerNotReady", object, message).with_fix(fix))
}

/// An owner reports the subnet of its interface that contains the address, if there is one.
pub(crate) fn of_subnet(address: IpAddr, claim: &AddressClaim) -> Option<Finding> {
    let owner = claim
        .status
        .as_ref()
        .filter(|status| status.subnet.is_none())?
        .owner
        .as_ref()?;
    let message = format!(
        "{address} is in no {} subnet of the interface on which {} announces it, so hosts send its traffic to their router.",
        Family::of(address).as_str(),
        owner.node
    );
    let object = format!("AddressPool {}", claim.spec.pool.as_ref()?);
    let fix = "Use addresses of the nodes' subnet, unless the router has an on-link route for this range.";
    Some(Finding::warning("OutsideSubnet", object, message).with_fix(fix))
}
