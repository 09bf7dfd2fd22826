//! Extracts the cached fields of EndpointSlices, and finds the Services whose pods are all unready.

use std::collections::BTreeSet;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_crds::convert::endpoints::{SliceInfo, slice_info};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};

/// The cached fields of an EndpointSlice.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SliceView {
    pub(super) info: SliceInfo,
    /// The nodes of the unready pods that are not terminating. `None` if an endpoint is ready.
    unready_on: Option<Box<[NodeName]>>,
}

/// Extracts the cached fields of a slice.
pub(crate) fn slice_view(slice: EndpointSlice) -> SliceView {
    let conditions = |endpoint: &Endpoint| endpoint.conditions.clone().unwrap_or_default();
    let is_unready = slice
        .endpoints
        .iter()
        .all(|endpoint| conditions(endpoint).ready == Some(false));
    let staying = slice
        .endpoints
        .iter()
        .filter(|endpoint| conditions(endpoint).terminating != Some(true));
    let nodes = staying.filter_map(|endpoint| endpoint.node_name.as_deref().map(NodeName::from));
    SliceView {
        unready_on: is_unready.then(|| nodes.collect()),
        info: slice_info(slice),
    }
}

/// The Services with no ready endpoint, and an unready pod on a Ready node. Pods on a NotReady node do not count:
/// Kubernetes marks them all as unready, and the node has its own alert.
pub(super) fn unready_services<'a>(
    slices: impl Iterator<Item = &'a SliceView>,
    is_node_ready: impl Fn(&NodeName) -> bool,
) -> BTreeSet<&'a ServiceKey> {
    let mut ready = Vec::new();
    let mut unready = BTreeSet::new();
    for slice in slices {
        match &slice.unready_on {
            None => ready.extend(slice.info.service()),
            Some(nodes) if nodes.iter().any(&is_node_ready) => unready.extend(slice.info.service()),
            Some(_) => {}
        }
    }
    for service in ready {
        unready.remove(service);
    }
    unready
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
        let view = |endpoints: &Value| {
            let metadata = json!({"namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}});
            slice_view(
                from_value(json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}))
                    .unwrap(),
            )
        };
        for (slices, count) in [
            (json!([[failing]]), 1),
            (json!([[terminating, switched_off, failing], []]), 1),
            (json!([[failing, ready]]), 0),
            (json!([[ready], [failing]]), 0),
            (json!([[terminating]]), 0),
            (json!([[switched_off]]), 0),
            (json!([[]]), 0),
        ] {
            let views = Vec::from_iter(slices.as_array().unwrap().iter().map(view));
            let found = unready_services(views.iter(), |node| node.as_str() == "n1");
            assert_eq!(found.len(), count, "{slices}");
        }
    }
}
