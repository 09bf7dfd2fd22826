//! Finds nodes that the other nodes cannot reach.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::finding::Finding;
use crate::output::list;
use crate::snapshot::{Snapshot, internal_ips};

pub(crate) const UNREACHABLE: &str = "NodeUnreachable";

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let lost = snapshot.health.lost_addresses.keys();
    let lost = lost.filter_map(|node| unreachable(snapshot, node));
    lost.chain(duplicate_addresses(snapshot)).collect()
}

pub(crate) fn unreachable(snapshot: &Snapshot, node: &str) -> Option<Finding> {
    let message = format!(
        "It cannot be reached at its InternalIP {}: its ferrolb-proxy finds that address on none of its interfaces. The likely cause is a new DHCP lease.",
        list(snapshot.health.lost_addresses.get(node)?)
    );
    let fix = "Give the node that address again, as a static one. Or set the kubelet's --node-ip to the new address and restart the kubelet.";
    Some(Finding::error(UNREACHABLE, format!("Node {node}"), message).with_fix(fix))
}

fn duplicate_addresses(snapshot: &Snapshot) -> impl Iterator<Item = Finding> {
    let mut nodes = BTreeMap::<IpAddr, Vec<&str>>::new();
    for (name, node) in &snapshot.nodes {
        for address in internal_ips(node) {
            nodes.entry(address).or_default().push(name);
        }
    }
    nodes.into_iter().filter_map(|(address, mut names)| {
        names.dedup();
        let message = format!("They have the same InternalIP, {address}, so they cannot reach each other's pods.");
        let fix = "Set each kubelet's --node-ip to the node's address on the LAN, or delete the Node of a machine that is gone.";
        (names.len() > 1)
            .then(|| Finding::warning("DuplicateNodeAddress", format!("Nodes {}", list(names)), message).with_fix(fix))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::fixture::{node_at, with};

    #[test]
    fn names_the_nodes_that_share_an_internal_ip() {
        let nodes = [("n1", "10.0.2.15"), ("n2", "192.0.2.12"), ("n3", "10.0.2.15")];
        let findings = check(&with(&nodes.map(|(name, address)| node_at(name, address))));
        assert!(
            findings.iter().map(|it| &it.object).eq(["Nodes n1, n3"]),
            "{findings:?}"
        );
    }
}
