//! Extracts the cached fields of EndpointSlices, and finds the Services that no pod can serve.

use std::collections::BTreeSet;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_crds::convert::endpoints::{SliceInfo, slice_info};
use k8s_openapi::api::discovery::v1::EndpointSlice;

/// The cached fields of an EndpointSlice.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SliceView {
    pub(super) info: SliceInfo,
    state: SliceState,
}

#[derive(Clone, Debug, PartialEq)]
enum SliceState {
    /// An endpoint is ready.
    Ready,
    /// A pod is ready, but the slice lists no port, because the pod has none that a `targetPort` names.
    WithoutPorts,
    /// No endpoint is ready.
    Unready(Box<[UnreadyPod]>),
}

#[derive(Clone, Debug, PartialEq)]
struct UnreadyPod {
    node: NodeName,
    is_terminating: bool,
}

/// A Service that has a pod, but no ready endpoint that its clients can reach.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UnreadyService {
    pub(crate) service: ServiceKey,
    /// The pod's node, if that is NotReady.
    pub(crate) down_node: Option<NodeName>,
}

/// Extracts the cached fields of a slice.
pub(crate) fn slice_view(slice: EndpointSlice) -> SliceView {
    SliceView {
        state: slice_state(&slice),
        info: slice_info(slice),
    }
}

fn slice_state(slice: &EndpointSlice) -> SliceState {
    let mut unready = Vec::new();
    for endpoint in &slice.endpoints {
        let conditions = endpoint.conditions.clone().unwrap_or_default();
        if conditions.ready != Some(false) {
            // An endpoint without a pod may be a placeholder, as Cilium writes for a Gateway.
            if endpoint.target_ref.is_some() && slice.ports.as_ref().is_none_or(Vec::is_empty) {
                return SliceState::WithoutPorts;
            }
            return SliceState::Ready;
        }
        if let Some(node) = endpoint.node_name.as_deref() {
            unready.push(UnreadyPod {
                node: node.into(),
                is_terminating: conditions.terminating == Some(true),
            });
        }
    }
    SliceState::Unready(unready.into())
}

/// The Services with a pod, but no ready endpoint.
pub(super) fn unready_services<'a>(
    slices: impl Iterator<Item = &'a SliceView>,
    is_node_ready: impl Fn(&NodeName) -> bool,
) -> BTreeSet<UnreadyService> {
    let mut ready = BTreeSet::new();
    let mut unready = BTreeSet::new();
    for slice in slices {
        let Some(service) = slice.info.service() else {
            continue;
        };
        let SliceState::Unready(pods) = &slice.state else {
            ready.insert(service);
            continue;
        };
        for pod in pods {
            let is_down = !is_node_ready(&pod.node);
            // Kubernetes evicts a dead node's pods after five minutes, and they stay terminating until it returns.
            // On a Ready node, a terminating pod may mean that the application is being scaled to zero.
            if is_down || !pod.is_terminating {
                unready.insert(UnreadyService {
                    service: service.clone(),
                    down_node: is_down.then(|| pod.node.clone()),
                });
            }
        }
    }
    unready.retain(|entry| !ready.contains(&entry.service));
    unready
}

/// The Services whose ready pods have none of the ports that the Service names.
pub(super) fn services_without_ports<'a>(
    slices: impl Iterator<Item = &'a SliceView>,
) -> BTreeSet<&'a ServiceKey> {
    let mut with_ports = Vec::new();
    let mut without_ports = BTreeSet::new();
    for slice in slices {
        match slice.state {
            SliceState::Ready => with_ports.extend(slice.info.service()),
            SliceState::WithoutPorts => without_ports.extend(slice.info.service()),
            SliceState::Unready(_) => {}
        }
    }
    for service in with_ports {
        without_ports.remove(service);
    }
    without_ports
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn tells_failing_pods_from_absent_ones() {
        let pod =
            |node, conditions| json!({"addresses": ["10.0.0.1"], "nodeName": node, "conditions": conditions});
        let ready = pod("n1", json!({}));
        let failing = pod("n1", json!({"ready": false}));
        let terminating = pod("n1", json!({"ready": false, "terminating": true}));
        let switched_off = pod("n2", json!({"ready": false}));
        let evicted = pod("n2", json!({"ready": false, "terminating": true}));
        for (slices, down_nodes) in [
            (json!([[failing]]), &[None][..]),
            (
                json!([[terminating, switched_off, failing], []]),
                &[None, Some("n2")],
            ),
            (json!([[failing, ready]]), &[]),
            (json!([[ready], [failing, evicted]]), &[]),
            (json!([[terminating]]), &[]),
            (json!([[switched_off]]), &[Some("n2")]),
            (json!([[evicted]]), &[Some("n2")]),
            (json!([[]]), &[]),
        ] {
            let views = Vec::from_iter(
                slices
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|it| view(it, &json!([{"port": 80}]))),
            );
            let found = unready_services(views.iter(), |node| node.as_str() == "n1");
            let found = found.iter().map(|it| it.down_node.as_ref().map(NodeName::as_str));
            assert_eq!(Vec::from_iter(found), down_nodes, "{slices}");
        }
    }

    #[test]
    fn a_service_lacks_ports_only_if_all_its_ready_pods_do() {
        let pod = json!([{"addresses": ["10.0.0.1"], "targetRef": {"name": "web"}}]);
        let misspelled = view(&pod, &Value::Null);
        let working = view(&pod, &json!([{"port": 80}]));
        let empty = view(&json!([]), &Value::Null);
        let placeholder = view(&json!([{"addresses": ["10.0.0.1"]}]), &Value::Null);
        let count = |slices: &[&SliceView]| services_without_ports(slices.iter().copied()).len();
        assert_eq!(count(&[&misspelled, &empty]), 1);
        assert_eq!(count(&[&misspelled, &working]), 0);
        assert_eq!(count(&[&empty, &placeholder]), 0);
    }

    fn view(endpoints: &Value, ports: &Value) -> SliceView {
        let metadata = json!({"namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}});
        let slice =
            json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints, "ports": ports});
        slice_view(from_value(slice).unwrap())
    }
}
