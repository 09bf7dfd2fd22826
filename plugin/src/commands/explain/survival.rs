//! Whether a Service would survive the loss of any one node.
//!
//! Each of its addresses needs ready pods on two working nodes, and two nodes that can announce it. For example,
//! two replicas on n1 and n2 are not enough if the pool selects only n1.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::address::Family;
use k8s_openapi::api::core::v1::Service;
use serde::Serialize;

use super::nodes::NodeReport;
use crate::placement::Placement;
use crate::routing::Routing;
use crate::snapshot::service::{is_local, is_steered};
use crate::snapshot::{Snapshot, ingress};

#[derive(Debug, Serialize)]
pub(super) struct Survival {
    survives: bool,
    /// The verdict as text, with the cause and the fix.
    pub(super) message: String,
}

impl Survival {
    /// Looks for a node on which one of the Service's addresses depends. `None` if the Service does not work now,
    /// or if that is unknown.
    pub(super) fn of(snapshot: &Snapshot, key: &ServiceKey, service: &Service) -> Option<Self> {
        let slices = snapshot.slices.as_ref()?.get(key)?;
        let addresses = ingress(service);
        if addresses.is_empty() {
            return None;
        }
        for address in addresses {
            let family = Family::of(address);
            let endpoints = slices
                .iter()
                .filter(|slice| slice.family == Some(family))
                .flat_map(|slice| &slice.endpoints);
            let endpoint_nodes =
                BTreeSet::from_iter(endpoints.clone().filter_map(|endpoint| endpoint.node.as_deref()));
            // A node with a pod has failed if it is unreachable or has IP forwarding turned off.
            let failed_node = endpoint_nodes.into_iter().find(|node| {
                snapshot.is_unreachable(node, family) || !snapshot.node_states.forwards(node, family)
            });
            // The working nodes with a ready pod. `None` stands for an endpoint outside the cluster.
            let mut hosts: BTreeSet<_> = endpoints
                .filter(|endpoint| endpoint.is_ready)
                .map(|endpoint| endpoint.node.as_deref())
                .collect();
            hosts.retain(|node| node.is_none_or(|node| !snapshot.is_unreachable(node, family)));
            hosts.retain(|node| node.is_none_or(|node| snapshot.node_states.forwards(node, family)));
            // Remove one node that can announce the address, to see whether another remains.
            let mut without_entry_node = snapshot.clone();
            let entry = entry_node(&without_entry_node, address)?;
            without_entry_node.nodes.remove(&entry);
            without_entry_node.node_states.current.remove(&entry);
            // Without any host, the Service does not work now, and there is no verdict.
            let first_host = *hosts.first()?;
            // The one node that has all ready pods, if there is such a node.
            let only_host = if hosts.len() == 1 { first_host } else { None };
            let weakness = match (only_host, failed_node) {
                (Some(node), Some(failed_node)) => Some(format!("All its ready pods are on {node} until {failed_node} recovers")),
                (Some(node), None) => Some(format!(
                    "All its ready pods are on {node}, and Kubernetes takes about six minutes to replace them. Run 2 replicas with topologySpreadConstraints on kubernetes.io/hostname. If only one may run, set tolerationSeconds: 10 for node.kubernetes.io/unreachable and not-ready, which takes about a minute, and needs a surviving control plane node and storage that other nodes reach"
                )),
                _ => entry_node(&without_entry_node, address).is_none().then(|| format!(
                    "Only {entry} can announce {address}. Make another node eligible; each one's reason is listed for the address"
                )),
            };
            if let Some(weakness) = weakness {
                let message = format!("Would not survive the loss of a node. {weakness}");
                return Some(Self {
                    survives: false,
                    message,
                });
            }
        }
        let mut message = "Survives the loss of any one node".to_owned();
        if !is_steered(service) && !is_local(service) {
            message += ". Without the datapath, some new connections go to a dead node until it is NotReady";
        }
        message += ". Failover ends at this Service's own pods. Backends of an ingress need retries or withdrawEndpoints; see docs/ingress.md";
        Some(Self {
            survives: true,
            message,
        })
    }
}

/// A node at which the address's traffic enters the cluster, or could after a failover. A node that serves only if
/// no other can, such as a drained one, is found once the others are removed from the snapshot.
fn entry_node(snapshot: &Snapshot, address: IpAddr) -> Option<String> {
    let placement = Placement::of(snapshot);
    let routing = Routing::of(snapshot);
    let nodes = snapshot
        .nodes
        .keys()
        .filter(|node| placement.cut_off_link(address, node).is_none());
    let mut reports = nodes.map(|node| NodeReport::of(snapshot, &placement, &routing, address, node));
    let found = reports.find(|report| report.role.can_serve());
    Some(found?.node)
}
