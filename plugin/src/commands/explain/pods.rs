//! Why an address is on a node without any of its pods.
//!
//! Speakers prefer a node with a pod. The causes are tried in this order: no such node can own the address, the
//! user pinned it, or the pool prefers the owner. Otherwise the address is about to move (with the datapath), or
//! stays to keep its connections (without it).

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::serving::Role;

use super::nodes::{LAST_RESORT, NodeReport};
use crate::placement::Placement;
use crate::snapshot::Snapshot;
use crate::snapshot::service::is_steered;

/// The cause and the fix; `None` if the owner has a pod, or there is no owner or no pod.
pub(super) fn away_from_pods(
    snapshot: &Snapshot,
    placement: &Placement<'_>,
    address: IpAddr,
    nodes: &[NodeReport],
) -> Option<String> {
    let cluster = placement.cluster_state();
    let claim = cluster.claims.get(&address)?;
    let services = claim.holders.iter().map(|holder| &holder.service);
    let pod_nodes = services
        .clone()
        .filter_map(|service| cluster.hosts_of(service, address));
    let pod_nodes =
        BTreeSet::from_iter(pod_nodes.flat_map(|pod_nodes| pod_nodes.keys().map(NodeName::as_str)));
    let owner = &nodes
        .iter()
        .find(|report| report.role == Role::Owner && !pod_nodes.contains(report.node.as_str()))?
        .node;
    let can_own =
        |report: &NodeReport| report.role == Role::Candidate && !report.detail.contains(LAST_RESORT);
    let with_pods = nodes
        .iter()
        .filter(|report| pod_nodes.contains(report.node.as_str()));
    // The pod's node that would be the best owner. `rev` makes the first of equal nodes win.
    let best = with_pods
        .rev()
        .max_by_key(|report| (can_own(report), placement.preference(address, &report.node)))?;
    let node = &best.node;
    let preference = placement.preference(address, owner);
    let command = format!("kubectl ferrolb move {address} {node}");
    let cause = if !can_own(best) {
        format!("The table below says why {node} is passed over. Fix that, or run the pod on {owner}")
    } else if preference.is_requested {
        format!(
            "ferrolb.io/move-to pins it. To unpin and move it, which can break connections, run: {command}"
        )
    } else if preference > placement.preference(address, node) {
        format!(
            "The preferredNodes of pool {} favor {owner}. Change them, or run: {command} --pin",
            claim.pool
        )
    } else if services
        .clone()
        .all(|key| snapshot.services.get(key).is_some_and(is_steered))
    {
        format!(
            "It moves there within three minutes, and keeps its connections. To move it now, run: {command}"
        )
    } else {
        format!(
            "A move would break its open connections, so it stays while any pod that has served may still run. To move it now, run: {command}"
        )
    };
    Some(format!(
        "The address is on {owner}, but its pod runs on {node}. {cause}"
    ))
}
