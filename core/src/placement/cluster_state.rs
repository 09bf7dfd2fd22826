//! A speaker's snapshot of Kubernetes and kernel state, reduced to the inputs of the election.
//!
//! A snapshot is complete and immutable. The driver rebuilds it from its indexes and replaces the previous
//! one. During an API server outage, the last one is marked as outdated.
//!
//! [Glossary](crate::glossary): driver, holder.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::k8s::node::NodeName;
use crate::k8s::selector::Selector;
use crate::k8s::service::{ServiceKey, TrafficPolicy};
use crate::net::address::Family;
use crate::net::interface::{Interface, Links};

/// All inputs of a speaker except gossip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ClusterState {
    /// The initial lists of claims, pools and Nodes have completed.
    pub complete: bool,
    /// Watches have been failing for several seconds, so a peer may have newer state.
    pub is_outdated: bool,
    /// The claims by VIP. Each has holders, or records that another host uses its address.
    pub claims: BTreeMap<IpAddr, Arc<ClaimInfo>>,
    /// The `layer2` advertisements by pool name. The VIPs of a pool that is not here are not announced on layer 2.
    pub pools: BTreeMap<String, Vec<Advertisement>>,
    /// Pools with the rebalance annotation.
    pub rebalanced: BTreeSet<String>,
    /// Nodes by name.
    pub nodes: BTreeMap<NodeName, NodeInfo>,
    /// The nodes with serving endpoints of each Service with policy Local, by the endpoints' IP family.
    pub local_endpoints: BTreeMap<Family, BTreeMap<ServiceKey, Hosts>>,
    /// The initial list of endpoints has completed or is not needed.
    pub are_endpoints_listed: bool,
    /// This node's usable interfaces.
    pub interfaces: Vec<Interface>,
    /// Subnets of this node's links that are down. By default, their VIPs are not announced on other links.
    pub away: Vec<IpNet>,
    /// The optional health check of this node's service proxy is failing, or the node cannot forward. See also
    /// [`StoppedProxies`](super::stopped_proxies::StoppedProxies).
    pub is_proxy_unhealthy: bool,
}

/// The fields of a claim that affect ownership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ClaimInfo {
    /// `metadata.resourceVersion`, or 0 if it is not numeric. Used only to order views of the same claim.
    pub version: u64,
    /// The pool that the address was allocated from.
    pub pool: String,
    /// The Services that the address is allocated to. Empty if another host uses the address: the owner then does not
    /// announce it, but probes until that host is gone.
    pub holders: Vec<HolderInfo>,
    /// Whether to probe for conflicts before first use.
    pub detects_conflicts: bool,
    /// `status.epoch`, a counter that increases with each change of owner. The status is written after the change, so
    /// gossip may already know a higher epoch.
    pub status_epoch: u64,
    /// `status.owner.node`, used to detect a stale owner that must be cleared.
    pub status_owner: Option<NodeName>,
    /// The node named by the move-to annotation.
    pub move_to: Option<NodeName>,
}

/// The fields of a holder that affect ownership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct HolderInfo {
    /// The Service.
    pub service: ServiceKey,
    /// Its traffic policy.
    pub traffic_policy: TrafficPolicy,
    /// Names of the pool's advertisements that apply to it; unknown names are ignored.
    pub advertisements: Vec<String>,
}

/// The nodes with a serving endpoint of a Service, and the state of each node's best endpoint.
pub type Hosts = BTreeMap<NodeName, EndpointState>;

/// The state of an endpoint, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum EndpointState {
    /// Terminating but still serving, or published but not serving yet.
    Terminating,
    /// Ready so recently that the node's proxy may not have it yet.
    Fresh,
    /// Ready.
    Ready,
}

/// One entry of a pool's `layer2` list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Advertisement {
    /// Its name, unique in the pool.
    pub name: String,
    /// Nodes that may announce: any of these; empty = every node.
    pub node_selectors: Vec<Selector>,
    /// Interface patterns (`eth0`, `bond*`, `!eth9`); empty = the default interfaces.
    pub interfaces: Vec<String>,
    /// Weighted preferences among the selected nodes.
    pub preferred_nodes: Vec<PreferredNodes>,
}

/// A weighted preference for a set of nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct PreferredNodes {
    /// From 1 to 100. A node's score is the sum over all matching entries.
    pub weight: u32,
    /// Selects the preferred nodes.
    pub selector: Selector,
}

/// The fields of a Node that affect eligibility.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct NodeInfo {
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Condition `Ready` is True and the Node is not tainted out-of-service. Such nodes are preferred as owners, and a
    /// cold start waits for their speakers.
    pub ready: bool,
    /// Condition `NetworkUnavailable` is True.
    pub network_unavailable: bool,
    /// Its first InternalIP: where its speaker can be reached.
    pub internal_ip: Option<IpAddr>,
    /// All addresses in its status. No other node may announce them.
    pub addresses: BTreeSet<IpAddr>,
    /// The Node is drained, so it owns a VIP only as a last resort.
    pub is_drained: bool,
}

impl ClusterState {
    /// This node's links.
    pub fn links(&self) -> Links<'_> {
        Links {
            usable: &self.interfaces,
            away: &self.away,
        }
    }

    /// Whether a Node exists and is [ready](NodeInfo::ready).
    pub fn is_ready(&self, node: &NodeName) -> bool {
        self.nodes.get(node).is_some_and(|node| node.ready)
    }

    /// The Node whose own address this is. `None` also if several machines list it, as with a shared ExternalIP.
    /// Nodes with the same InternalIP are one machine that was renamed, and the Ready one is returned.
    pub fn node_with_address(&self, address: IpAddr) -> Option<&NodeName> {
        let mut matching = self
            .nodes
            .iter()
            .filter(|(_, node)| node.addresses.contains(&address));
        let (name, host) = matching.clone().max_by_key(|(_, node)| node.ready)?;
        let is_one_machine = matching.all(|(_, node)| node.internal_ip == host.internal_ip);
        is_one_machine.then_some(name)
    }

    /// A node's first InternalIP.
    pub(crate) fn internal_ip(&self, node: &NodeName) -> Option<IpAddr> {
        self.nodes.get(node)?.internal_ip
    }

    /// Identifies a host, given the `addresses` that it answers for. Returns the Node whose InternalIP is among them.
    /// If several Nodes match, the host is a router that replies for them, and the result is `None`.
    pub fn node_at(&self, addresses: &BTreeSet<IpAddr>) -> Option<&NodeName> {
        let has_one = |ip: IpAddr| addresses.contains(&ip);
        let nodes = self.nodes.iter();
        let mut found = nodes.filter(|(_, node)| node.internal_ip.is_some_and(has_one));
        let (name, _) = found.next()?;
        found.next().is_none().then_some(name)
    }

    /// The nodes with a serving endpoint of a Service, in the VIP's family. `None` if the Service's endpoints are not
    /// tracked, as under policy Cluster.
    pub fn hosts_of(&self, service: &ServiceKey, vip: IpAddr) -> Option<&Hosts> {
        self.hosts_in(Family::of(vip), service)
    }

    /// Whether all holders of a VIP are known to have no endpoint. That is known only under traffic policy Local.
    /// Also true for a VIP without holders.
    pub fn lacks_endpoints(&self, vip: IpAddr) -> bool {
        let lacks = |holder: &HolderInfo| {
            holder.traffic_policy == TrafficPolicy::Local
                && self.hosts_of(&holder.service, vip).is_some_and(Hosts::is_empty)
        };
        self.claims
            .get(&vip)
            .is_none_or(|claim| claim.holders.iter().all(lacks))
    }

    /// [`Self::hosts_of`] for an IP family.
    pub fn hosts_in(&self, family: Family, service: &ServiceKey) -> Option<&Hosts> {
        self.local_endpoints.get(&family)?.get(service)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_at_requires_a_unique_match() {
        let [one, other, router] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
        let node = |ip| NodeInfo {
            internal_ip: Some(ip),
            ..NodeInfo::default()
        };
        let cluster = ClusterState {
            nodes: BTreeMap::from([("n1".into(), node(one)), ("n2".into(), node(other))]),
            ..ClusterState::default()
        };
        for (addresses, expected) in [
            (vec![other, router], Some("n2")),
            (vec![router], None),
            (vec![one, other, router], None),
        ] {
            let found = cluster.node_at(&addresses.into_iter().collect());
            assert_eq!(found.map(NodeName::as_str), expected);
        }
    }
}
