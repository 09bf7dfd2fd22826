//! Version 1 wire format of the API state snapshot that `Facts` messages carry: a map from VIP to
//! [`Claim`], then a [`Cluster`]. Frozen: see `docs/contributing/gossip.md`.
//!
//! In `wire_types!`, `struct A for B` declares the postcard layout `A`, and its conversions from and to the internal type `B`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Deserialize;

use crate::codec::{Family, Wire, append, wire_types};
use crate::k8s::{selector, service};
use crate::placement::cluster_state::{self, ClusterState};

/// Namespace and name.
type Service = (String, String);

wire_types! {
    struct Claim for cluster_state::ClaimInfo {
        version: u64,
        pool: String,
        holders: Vec<Holder>,
        detects_conflicts: bool,
        status_epoch: u64,
        status_owner: Option<String>,
        move_to: Option<String>,
    }
    struct Holder for cluster_state::HolderInfo {
        service: Service,
        traffic_policy: TrafficPolicy,
        advertisements: Vec<String>,
    }
    enum TrafficPolicy for service::TrafficPolicy { Cluster, Local }

    struct Cluster {
        pools: BTreeMap<String, Vec<Advertisement>>,
        rebalanced: BTreeSet<String>,
        nodes: BTreeMap<String, Node>,
        local_endpoints: BTreeMap<Family, BTreeMap<Service, BTreeMap<String, EndpointState>>>,
        are_endpoints_listed: bool,
    }
    struct Advertisement for cluster_state::Advertisement {
        name: String,
        node_selectors: Vec<Selector>,
        interfaces: Vec<String>,
        preferred_nodes: Vec<PreferredNodes>,
    }
    struct PreferredNodes for cluster_state::PreferredNodes { weight: u32, selector: Selector }
    struct Selector for selector::Selector { requirements: Vec<Requirement> }
    enum Requirement for selector::Requirement {
        In(key: String, values: BTreeSet<String>),
        NotIn(key: String, values: BTreeSet<String>),
        Exists(key: String),
        DoesNotExist(key: String),
        Invalid,
    }
    struct Node for cluster_state::NodeInfo {
        labels: BTreeMap<String, String>,
        ready: bool,
        network_unavailable: bool,
        internal_ip: Option<IpAddr>,
        addresses: BTreeSet<IpAddr>,
        is_drained: bool,
    }
    enum EndpointState for cluster_state::EndpointState { Terminating, Fresh, Ready }
}

impl Wire<ClusterState> for Cluster {
    fn from_internal(cluster: &ClusterState) -> Self {
        Self {
            pools: Wire::from_internal(&cluster.pools),
            rebalanced: Wire::from_internal(&cluster.rebalanced),
            nodes: Wire::from_internal(&cluster.nodes),
            local_endpoints: Wire::from_internal(&cluster.local_endpoints),
            are_endpoints_listed: cluster.are_endpoints_listed,
        }
    }

    fn into_internal(self) -> ClusterState {
        ClusterState {
            pools: self.pools.into_internal(),
            rebalanced: self.rebalanced.into_internal(),
            nodes: self.nodes.into_internal(),
            local_endpoints: self.local_endpoints.into_internal(),
            are_endpoints_listed: self.are_endpoints_listed,
            claims: BTreeMap::new(),
            // The remaining fields describe the local node and are not sent.
            complete: true,
            is_outdated: false,
            interfaces: Vec::new(),
            away: Vec::new(),
            is_proxy_unhealthy: false,
        }
    }
}

/// Encodes a snapshot. Claims are converted one at a time to avoid a second copy of up to 100,000.
pub(super) fn encode(cluster: &ClusterState) -> Vec<u8> {
    let mut bytes = append(Vec::new(), &cluster.claims.len());
    for (vip, claim) in &cluster.claims {
        bytes = append(bytes, &(vip, Claim::from_internal(claim)));
    }
    append(bytes, &Cluster::from_internal(cluster))
}

/// Decodes a snapshot. Trailing bytes are ignored, so a later release can append data.
pub(super) fn decode(bytes: &[u8]) -> postcard::Result<ClusterState> {
    let input = &mut postcard::Deserializer::from_bytes(bytes);
    let mut claims = BTreeMap::new();
    let claim_count = usize::deserialize(&mut *input)?;
    for _ in 0..claim_count {
        let (vip, claim) = <(IpAddr, Claim)>::deserialize(&mut *input)?;
        claims.insert(vip, claim.into_internal().into());
    }
    let cluster = Cluster::deserialize(input)?;
    Ok(ClusterState {
        claims,
        ..cluster.into_internal()
    })
}

#[cfg(test)]
mod tests;
