//! Converts a snapshot to the [`ClusterState`] that a speaker would build from the same objects.

use ferrolb_core::placement::cluster_state::ClusterState;
use ferrolb_crds::convert::{claim, endpoints, node};

use crate::snapshot::Snapshot;

pub(super) fn of(snapshot: &Snapshot) -> ClusterState {
    let mut cluster = ClusterState::default();
    for (address, mut claim) in snapshot.claims.values().filter_map(claim::claim_info) {
        let pool = snapshot.pools.get(&claim.pool);
        if pool.is_some_and(|pool| pool.node_addresses().contains_key(&address)) {
            // The VIP is a node's own address, so only that node is eligible.
            claim.set_node_address();
        }
        cluster.claims.insert(address, claim.into());
    }
    for (name, pool) in &snapshot.pools {
        cluster.pools.insert(name.clone(), pool.spec.advertisements());
    }
    for (name, object) in &snapshot.nodes {
        let info = node::node_info(object, snapshot.node_rules(name));
        cluster.nodes.insert(name.as_str().into(), info);
    }
    let slices = snapshot.slices.iter().flatten().flat_map(|(_, slices)| slices);
    let slices: Vec<_> = slices.map(endpoints::Slice::info).collect();
    cluster.local_endpoints = endpoints::serving_nodes(
        &snapshot.services.keys().collect(),
        &Vec::from_iter(&slices),
        &cluster.nodes.keys(),
    );
    cluster
}
