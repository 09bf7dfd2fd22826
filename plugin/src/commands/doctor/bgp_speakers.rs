//! Finds other BGP speakers on the nodes that connect to one of FerroLB's routers.

use std::net::{IpAddr, SocketAddr};

use anyhow::Result;
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::Value;

use crate::client::{Client, Selector};
use crate::finding::{Finding, Reason};
use crate::snapshot::Snapshot;
use crate::snapshot::workload::Workload;

/// Where another product lists its routers.
struct PeerResource {
    product: &'static str,
    /// Whether a workload runs the product.
    runs: fn(&Workload) -> bool,
    group: &'static str,
    /// The resource's API versions, newest first.
    versions: &'static [&'static str],
    kind: &'static str,
    /// The name of the fields with a router's address, at any depth.
    field: &'static str,
}

const CILIUM: PeerResource = PeerResource {
    product: "Cilium",
    runs: |workload| workload.has_image(&["cilium"]),
    group: "cilium.io",
    versions: &["v2", "v2alpha1"],
    kind: "CiliumBGPClusterConfig",
    field: "peerAddress",
};

const PEER_RESOURCES: [PeerResource; 4] = [
    PeerResource {
        product: "MetalLB",
        runs: |workload| workload.is_metallb("speaker"),
        group: "metallb.io",
        versions: &["v1beta2", "v1beta1"],
        kind: "BGPPeer",
        field: "peerAddress",
    },
    PeerResource {
        product: "Calico",
        runs: |workload| workload.has_image(&["calico", "node"]),
        group: "crd.projectcalico.org",
        versions: &["v1"],
        kind: "BGPPeer",
        field: "peerIP",
    },
    CILIUM,
    PeerResource {
        kind: "CiliumBGPPeeringPolicy",
        ..CILIUM
    },
];

pub(super) async fn check(client: &Client, snapshot: &Snapshot) -> Result<Vec<Finding>> {
    if snapshot.bgp.peers.is_empty() {
        return Ok(Vec::new());
    }
    let workloads = Workload::list(client, Selector::ALL).await?;
    let mut findings = Vec::new();
    for resource in PEER_RESOURCES
        .iter()
        .filter(|resource| resource.is_running(&workloads))
    {
        let objects = client.list_foreign(resource.group, resource.kind, resource.versions, Selector::ALL);
        findings.extend(
            objects
                .await?
                .iter()
                .flat_map(|object| resource.clashes(snapshot, object)),
        );
    }
    Ok(findings)
}

impl PeerResource {
    fn is_running(&self, workloads: &[Workload]) -> bool {
        workloads
            .iter()
            .any(|workload| workload.is_running() && (self.runs)(workload))
    }

    /// Reports FerroLB's peers whose router `object` also names. These are only warnings, because the two products
    /// may use different nodes. A peer with a source address is assumed to avoid the clash.
    fn clashes(&self, snapshot: &Snapshot, object: &DynamicObject) -> Vec<Finding> {
        let routers = object
            .data
            .get("spec")
            .map(|spec| self.routers(spec))
            .unwrap_or_default();
        let peers = snapshot.bgp.peers.values();
        let shared =
            peers.filter(|peer| peer.source_address.is_none() && routers.contains(&peer.address.ip()));
        let findings = shared.map(|peer| {
            let product = self.product;
            let router = peer.address.ip();
            let message = format!(
                "{product} also connects to {router}, by its {} {}. A router takes one session per node address, so one of the two fails on every node that has both.",
                self.kind,
                object.name_any()
            );
            let fix = format!(
                "Remove the router from {product}, or give FerroLB a second address on each node with spec.sourceAddress."
            );
            Finding::new(Reason::OtherBGPSpeaker, format!("BGPPeer {}", peer.name), message).with_fix(fix)
        });
        findings.collect()
    }

    fn routers(&self, value: &Value) -> Vec<IpAddr> {
        match value {
            Value::Array(items) => items.iter().flat_map(|item| self.routers(item)).collect(),
            Value::Object(fields) => {
                let own = fields.get(self.field).and_then(Value::as_str).and_then(address);
                own.into_iter()
                    .chain(fields.values().flat_map(|field| self.routers(field)))
                    .collect()
            }
            _ => Vec::new(),
        }
    }
}

/// Parses a router's address, to which Cilium may add a prefix length, and Calico a port.
fn address(text: &str) -> Option<IpAddr> {
    let with_port = text.parse::<SocketAddr>().ok();
    with_port
        .map(|socket| socket.ip())
        .or_else(|| text.split('/').next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::snapshot::fixture::bgp::{ROUTER, peer, routed};
    use crate::snapshot::fixture::workload;

    #[test]
    fn finds_the_router_in_each_products_objects() {
        let cases = |router: &str| {
            [
                ("metallb/speaker", json!({"peerAddress": router})),
                ("calico/node", json!({"peerIP": format!("{router}:179")})),
                (
                    "cilium/cilium",
                    json!({"bgpInstances": [{"peers": [{"peerAddress": router}]}]}),
                ),
                (
                    "cilium/cilium",
                    json!({"virtualRouters": [{"neighbors": [{"peerAddress": format!("{router}/32")}]}]}),
                ),
            ]
        };
        let separate = routed(&[peer(json!({"sourceAddress": "192.0.2.21"}))]);
        for (snapshot, router, count) in [
            (routed(&[]), ROUTER, 1),
            (routed(&[]), "192.0.2.2", 0),
            (separate, ROUTER, 0),
        ] {
            for (resource, (image, spec)) in PEER_RESOURCES.iter().zip(cases(router)) {
                let object: DynamicObject = serde_json::from_value(json!({"spec": spec})).unwrap();
                assert_eq!(resource.clashes(&snapshot, &object).len(), count, "{spec}");
                assert!(resource.is_running(&[workload("a", &json!({"image": image}))]));
                assert!(!resource.is_running(&[workload("a", &json!({"image": "nginx"}))]));
            }
        }
    }
}
