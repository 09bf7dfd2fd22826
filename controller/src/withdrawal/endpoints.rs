//! Chooses which pods of a dead node may be marked not ready, without I/O.
//!
//! A Service can spare a pod if each port that the pod serves has a *survivor*: a ready endpoint on a healthy node.
//! A false alarm therefore never takes a Service's last endpoint.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_runtime::index::ObjectKey;
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde_json::Value;

use crate::untyped::{items, text};

/// Collects the ready endpoints from Services and EndpointSlices, in any order.
#[derive(Default)]
pub(super) struct Endpoints {
    /// The ready endpoints, grouped by Service, address type and port name.
    backends: BTreeMap<(ObjectKey, String, String), Backends>,
    /// The Services with `internalTrafficPolicy: Local`. They can spare no pod, because clients on its node cannot
    /// use the survivors.
    node_local: BTreeSet<ObjectKey>,
}

#[derive(Default)]
struct Backends {
    on_dead_node: Vec<ObjectKey>,
    has_survivor: bool,
}

impl Endpoints {
    pub(super) fn add_service(&mut self, service: &DynamicObject) {
        if text(&service.data, "/spec/internalTrafficPolicy") == Some("Local") {
            self.node_local.insert(ObjectKey::of(&service.metadata));
        }
    }

    /// Adds an EndpointSlice. `suspects` are the nodes that may be dead too, so their endpoints are not survivors.
    pub(super) fn add_slice(&mut self, slice: &DynamicObject, dead: &str, suspects: &BTreeSet<&str>) {
        let Some(service) = slice.labels().get("kubernetes.io/service-name") else {
            return;
        };
        let key = |name: &str| ObjectKey::namespaced(slice.namespace().unwrap_or_default(), name);
        let family = text(&slice.data, "/addressType").unwrap_or_default();
        // Every slice also joins the group with the empty port name, so that a headless Service without ports has
        // one.
        for port in items(slice, "/ports")
            .filter_map(|port| text(port, "/name"))
            .chain([""])
        {
            let group = (key(service), family.to_owned(), port.to_owned());
            let backends = self.backends.entry(group).or_default();
            for endpoint in items(slice, "/endpoints").filter(|endpoint| is_ready(endpoint)) {
                let node = text(endpoint, "/nodeName");
                if node != Some(dead) {
                    if node.is_none_or(|node| !suspects.contains(node)) {
                        backends.has_survivor = true;
                    }
                } else if text(endpoint, "/targetRef/kind") == Some("Pod") {
                    backends
                        .on_dead_node
                        .extend(text(endpoint, "/targetRef/name").map(key));
                }
            }
        }
    }

    /// The dead node's pods that no Service needs. Marking a pod not ready removes it from all its Services, so
    /// every one of them must be able to spare it.
    pub(super) fn spare_pods(self) -> BTreeSet<ObjectKey> {
        let mut spare = BTreeSet::new();
        let mut needed = BTreeSet::new();
        for ((service, ..), backends) in self.backends {
            if backends.has_survivor && !self.node_local.contains(&service) {
                spare.extend(backends.on_dead_node);
            } else {
                needed.extend(backends.on_dead_node);
            }
        }
        &spare - &needed
    }
}

/// Whether an endpoint's pod is ready. An absent condition counts as true. `serving` is checked too, because
/// `ready` is always true with `publishNotReadyAddresses`.
fn is_ready(endpoint: &Value) -> bool {
    let holds = |pointer| endpoint.pointer(pointer) != Some(&Value::Bool(false));
    holds("/conditions/ready") && holds("/conditions/serving")
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn slice(node: &str) -> Value {
        json!({
            "metadata": {"namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv4",
            "ports": [{"name": "http"}],
            "endpoints": [{"nodeName": node, "conditions": {}, "targetRef": {"kind": "Pod", "name": node}}],
        })
    }

    fn with(mut slice: Value, pointer: &str, value: Value) -> Value {
        *slice.pointer_mut(pointer).unwrap() = value;
        slice
    }

    fn spare(policy: &str, others: &[Value]) -> Vec<String> {
        let mut endpoints = Endpoints::default();
        let service = json!({"metadata": {"namespace": "shop", "name": "web"}, "spec": {"internalTrafficPolicy": policy}});
        endpoints.add_service(&from_value(service).unwrap());
        for slice in others.iter().cloned().chain([slice("dead")]) {
            endpoints.add_slice(&from_value(slice).unwrap(), "dead", &["dead", "suspect"].into());
        }
        endpoints.spare_pods().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn withdraws_a_pod_only_if_another_serves_the_same_traffic() {
        assert_eq!(spare("Cluster", &[slice("live")]), ["shop/dead"]);
        assert!(spare("Local", &[slice("live")]).is_empty());
        for (pointer, value) in [
            ("/endpoints", json!(null)),
            ("/endpoints/0/nodeName", json!("dead")),
            ("/endpoints/0/nodeName", json!("suspect")),
            ("/endpoints/0/conditions", json!({"ready": false})),
            (
                "/endpoints/0/conditions",
                json!({"ready": true, "serving": false}),
            ),
            ("/addressType", json!("IPv6")),
            ("/ports/0/name", json!("metrics")),
            ("/metadata/namespace", json!("blog")),
        ] {
            let other = [with(slice("live"), pointer, value)];
            assert!(spare("Cluster", &other).is_empty(), "{other:?}");
        }
    }

    #[test]
    fn keeps_the_last_pod_of_another_service() {
        let primary = with(
            slice("dead"),
            "/metadata/labels",
            json!({"kubernetes.io/service-name": "primary"}),
        );
        assert!(spare("Cluster", &[slice("live"), primary]).is_empty());
    }
}
