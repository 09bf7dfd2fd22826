//! Reduces a Node to the fields that determine its eligibility.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::placement::candidate::EXCLUDE_LABEL;
use ferrolb_core::placement::cluster_state::NodeInfo;
use k8s_openapi::api::core::v1::Node;

use crate::annotation::{DRAIN, is_set};

/// Set by an administrator or a fencing agent on a node that is shut down or broken.
const OUT_OF_SERVICE_TAINT: &str = "node.kubernetes.io/out-of-service";

/// Options for interpreting cordons and the exclude label.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct NodeRules {
    /// A cordoned Node counts as drained.
    pub drains_cordoned: bool,
    /// Ignore the `exclude-from-external-load-balancers` label.
    pub ignores_exclude_label: bool,
}

/// Extracts a Node's eligibility and addresses.
pub fn node_info(node: &Node, rules: NodeRules) -> NodeInfo {
    let status = node.status.as_ref();
    let conditions = status
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default();
    let is_true = |type_: &str| {
        conditions
            .iter()
            .any(|condition| condition.type_ == type_ && condition.status == "True")
    };
    let internal_ip = status
        .and_then(|status| status.addresses.as_ref())
        .and_then(|addresses| {
            addresses
                .iter()
                .filter(|address| address.type_ == "InternalIP")
                .find_map(|address| address.address.parse().ok())
        });
    let mut labels = node.metadata.labels.clone().unwrap_or_default();
    if rules.ignores_exclude_label {
        labels.remove(EXCLUDE_LABEL);
    }
    let is_annotated = is_set(&node.metadata, DRAIN);
    let is_cordoned = node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true);
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    NodeInfo {
        labels,
        ready: is_true("Ready") && !taints.any(|taint| taint.key == OUT_OF_SERVICE_TAINT),
        network_unavailable: is_true("NetworkUnavailable"),
        internal_ip,
        addresses: own_addresses(node),
        is_drained: is_annotated || (rules.drains_cordoned && is_cordoned),
    }
}

/// All internal and external IP addresses of a Node.
pub fn own_addresses(node: &Node) -> BTreeSet<IpAddr> {
    let status = node.status.as_ref();
    let addresses = status.and_then(|status| status.addresses.as_deref());
    // Hostnames fail to parse and are skipped.
    let parsed = addresses.unwrap_or_default().iter();
    parsed
        .filter_map(|address| address.address.parse().ok())
        .collect()
}

/// Renamed to [`node_info`].
#[deprecated(note = "use `node_info`")]
pub fn node_facts(node: &Node, rules: NodeRules) -> NodeInfo {
    node_info(node, rules)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn extracts_labels_conditions_and_addresses() {
        let node: Node = serde_json::from_value(serde_json::json!({
            "metadata": {"name": "n1", "labels": {"zone": "a"}},
            "status": {
                "addresses": [
                    {"type": "Hostname", "address": "n1"},
                    {"type": "InternalIP", "address": "192.0.2.11"},
                    {"type": "InternalIP", "address": "2001:db8::11"},
                ],
                "conditions": [
                    {"type": "NetworkUnavailable", "status": "True"},
                    {"type": "MemoryPressure", "status": "True"},
                    {"type": "Ready", "status": "True"},
                ],
            },
        }))
        .expect("a node");
        let own = ["192.0.2.11", "2001:db8::11"].map(|text| text.parse().expect("an address"));
        let expected = NodeInfo {
            labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
            ready: true,
            network_unavailable: true,
            internal_ip: Some("192.0.2.11".parse().expect("an address")),
            addresses: own.into(),
            is_drained: false,
        };
        assert_eq!(node_info(&node, NodeRules::default()), expected);
    }

    #[test]
    fn node_without_status_is_neither_ready_nor_network_unavailable() {
        assert_eq!(
            node_info(&Node::default(), NodeRules::default()),
            NodeInfo::default()
        );
    }

    #[test]
    fn annotation_drains_and_cordon_drains_only_if_enabled() {
        let mk_node = |annotations: serde_json::Value, unschedulable: bool| -> Node {
            let node = serde_json::json!({
                "metadata": {"annotations": annotations},
                "spec": {"unschedulable": unschedulable},
            });
            serde_json::from_value(node).expect("a node")
        };
        let obeying = NodeRules {
            drains_cordoned: true,
            ..NodeRules::default()
        };
        for (value, unschedulable, rules, expected) in [
            (Some(""), false, NodeRules::default(), true),
            (Some("true"), false, NodeRules::default(), true),
            (Some("false"), false, NodeRules::default(), false),
            (Some("False"), false, NodeRules::default(), false),
            (None, true, NodeRules::default(), false),
            (None, true, obeying, true),
            (None, false, obeying, false),
        ] {
            let annotations = match value {
                Some(value) => serde_json::json!({"ferrolb.io/drain": value}),
                None => serde_json::json!({}),
            };
            let info = node_info(&mk_node(annotations, unschedulable), rules);
            assert_eq!(info.is_drained, expected, "{value:?} {unschedulable} {rules:?}");
        }
    }

    #[test]
    fn only_the_out_of_service_taint_overrides_the_ready_condition() {
        for (key, expected) in [(OUT_OF_SERVICE_TAINT, false), ("dedicated", true)] {
            let node = serde_json::json!({
                "spec": {"taints": [{"key": key, "effect": "NoExecute"}]},
                "status": {"conditions": [{"type": "Ready", "status": "True"}]},
            });
            let node: Node = serde_json::from_value(node).expect("a node");
            assert_eq!(node_info(&node, NodeRules::default()).ready, expected, "{key}");
        }
    }

    #[test]
    fn the_exclude_label_can_be_ignored() {
        let node = serde_json::json!({"metadata": {"labels": {EXCLUDE_LABEL: "", "zone": "a"}}});
        let node: Node = serde_json::from_value(node).expect("a node");
        let ignoring = NodeRules {
            ignores_exclude_label: true,
            ..NodeRules::default()
        };
        assert_eq!(node_info(&node, NodeRules::default()).labels.len(), 2);
        assert_eq!(node_info(&node, ignoring).labels.len(), 1);
    }
}
