//! Decides which nodes may serve a VIP, independently of how it is announced.
//!
//! A Node that has the exclude label or was drained of its VIPs is a last resort: it is eligible only if it has no
//! substitute. A substitute needs a speaker, and a service proxy (such as kube-proxy) that is at least as healthy.
//!
//! So is a Node on which Cilium does not expose the Service. The Service's annotations say that, but they have no effect
//! unless Cilium replaces kube-proxy.
//!
//! A VIP can be a Node's own address. Only that Node is then eligible, because its kernel answers for the address
//! anyway. The claim can mark a VIP as such an address. If the Node loses a marked address, no Node is eligible,
//! because DHCP may give it to another host.
//!
//! Traffic policy Local requires a local endpoint, because proxies without one drop the traffic. If the
//! Service has no endpoints at all, any node is eligible, so that clients get a fast rejection instead of a
//! timeout; BGP withdraws such a route before it checks eligibility. A terminating endpoint suffices until a
//! live member has a ready one.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::k8s::node::NodeName;
use crate::k8s::service::TrafficPolicy;
use crate::placement::cluster_state::{ClaimInfo, ClusterState, EndpointState, Hosts, NodeInfo};
use crate::reason::Withheld;
use crate::resources::selection::node_name;

/// The standard Kubernetes label that excludes a node from load balancers.
pub const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The eligibility of nodes for one VIP.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Eligibility<'a> {
    pub(crate) cluster: &'a ClusterState,
    pub(crate) vip: IpAddr,
    pub(crate) claim: &'a ClaimInfo,
    /// The Node whose own address the VIP is, if any. [`ClusterState::node_with_address`] scans all Nodes, so the
    /// caller looks it up once.
    pub(crate) host: Option<&'a NodeName>,
    /// The speakers that can stand in for an excluded or drained Node, each with whether its node is healthy. With
    /// `None`, every live speaker can.
    pub(crate) substitutes: Option<&'a BTreeMap<NodeName, bool>>,
}

impl Eligibility<'_> {
    /// Checks that a node may serve the VIP. `is_selected` applies the node selectors of the VIP's advertisements.
    pub(crate) fn check(
        &self,
        node: &NodeName,
        is_selected: impl Fn(&NodeInfo) -> bool,
        is_live: impl Fn(&NodeName) -> bool,
    ) -> Result<(), Withheld> {
        // Either a Node lists the VIP as its own address now, or the claim says that a Node should.
        let is_node_address = self.host.is_some() || self.claim.is_node_address();
        let info = self.cluster.nodes.get(node).ok_or(Withheld::NodeUnknown)?;
        if is_node_address && !info.addresses.contains(&self.vip) {
            return Err(Withheld::OtherNodesAddress);
        }
        if let Some(withheld) = out_of_service(info)
            && !is_node_address
            && self.has_substitute(node, &is_selected, &is_live)
        {
            return Err(withheld);
        }
        if info.network_unavailable {
            return Err(Withheld::NetworkUnavailable);
        }
        if !is_selected(info) {
            return Err(Withheld::NodeNotSelected);
        }
        if !self.is_exposed_on(node) && !is_node_address && self.has_substitute(node, &is_selected, &is_live)
        {
            return Err(Withheld::NodeNotSelected);
        }
        if !self
            .local_endpoints()
            .all(|hosts| can_forward(node, hosts, &is_live))
        {
            return Err(Withheld::NoLocalEndpoint);
        }
        Ok(())
    }

    /// Whether a node's local endpoint became ready so recently that its service proxy may not have programmed it
    /// yet.
    pub(crate) fn is_fresh(&self, node: &NodeName) -> bool {
        self.local_endpoints()
            .any(|hosts| hosts.get(node) == Some(&EndpointState::Fresh))
    }

    /// Whether the claim lists this node among the only ones that serve its Services, or lists none.
    fn is_exposed_on(&self, node: &NodeName) -> bool {
        let items = self
            .claim
            .holders
            .iter()
            .flat_map(|holder| &holder.advertisements);
        let mut listed = items.filter_map(|item| node_name(item)).peekable();
        listed.peek().is_none() || listed.any(|name| name == node.as_str())
    }

    /// Whether an in-service Node could serve the VIP in place of `own`.
    fn has_substitute(
        &self,
        own: &NodeName,
        is_selected: impl Fn(&NodeInfo) -> bool,
        is_live: impl Fn(&NodeName) -> bool,
    ) -> bool {
        let has_fit_speaker = |node: &NodeName| {
            let Some(health) = self.substitutes else {
                return is_live(node);
            };
            let Some(&is_healthy) = health.get(node) else {
                return false;
            };
            // An unhealthy node does not replace a healthy one.
            let is_own_healthy = || health.get(own) == Some(&true);
            is_healthy || !is_own_healthy()
        };
        self.cluster.nodes.iter().any(|(node, other)| {
            let can_serve =
                |hosts: &Hosts| hosts.is_empty() || hosts.get(node) == Some(&EndpointState::Ready);
            out_of_service(other).is_none()
                && !other.network_unavailable
                && has_fit_speaker(node)
                && is_selected(other)
                && self.is_exposed_on(node)
                && self.local_endpoints().all(can_serve)
        })
    }

    /// For each of the VIP's Services with traffic policy Local, the nodes that have its endpoints.
    fn local_endpoints(&self) -> impl Iterator<Item = &Hosts> {
        let holders = self.claim.holders.iter();
        holders
            .filter(|holder| holder.traffic_policy == TrafficPolicy::Local)
            .filter_map(|holder| self.cluster.hosts_of(&holder.service, self.vip))
    }
}

/// Whether a node can serve a Service with policy Local and these endpoints.
fn can_forward(node: &NodeName, hosts: &Hosts, is_live: impl Fn(&NodeName) -> bool) -> bool {
    match hosts.get(node) {
        Some(EndpointState::Ready | EndpointState::Fresh) => true,
        // The endpoint still serves, so keep the VIP until another proxy is sure to have one.
        Some(EndpointState::Terminating) => !hosts
            .iter()
            .any(|(host, state)| *state == EndpointState::Ready && is_live(host)),
        None => hosts.is_empty(),
    }
}

/// Why a Node is only a last resort, if it is.
pub(crate) fn out_of_service(node: &NodeInfo) -> Option<Withheld> {
    if node.labels.contains_key(EXCLUDE_LABEL) {
        Some(Withheld::NodeExcluded)
    } else {
        node.is_drained.then_some(Withheld::NodeDrained)
    }
}
