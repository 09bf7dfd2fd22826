//! Settings that several products have, and that belong in FerroLB's chart values instead of a pool.

use k8s_openapi::api::core::v1::{Container, Node, Taint};
use kube::ResourceExt;
use kube::api::ObjectMeta;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::finding::{Finding, Reason};
use crate::manifests::{items, text};
use crate::output::list;
use crate::snapshot::Snapshot;
use crate::snapshot::workload::Workload;

/// A message and its fix.
pub(super) type Setting = (String, String);

const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";

pub(super) fn findings(origin: &str, settings: Vec<Setting>) -> impl Iterator<Item = Finding> {
    let finding = move |(message, fix)| Finding::new(Reason::NotCarriedOver, origin, message).with_fix(fix);
    settings.into_iter().map(finding)
}

/// The pod spec of a Pod or of a workload's template.
pub(super) fn pod_spec(object: &Value) -> &Value {
    let template = object.pointer("/spec/template/spec");
    template.or(object.get("spec")).unwrap_or(&Value::Null)
}

/// Reads only what identifies a workload, because other fields of a file may be invalid.
pub(super) fn workload(object: &Value) -> Workload {
    let string = |value: &Value| Some(value.as_str()?.to_owned());
    let labels = object.pointer("/metadata/labels").and_then(Value::as_object);
    let labels = labels.into_iter().flatten();
    let metadata = ObjectMeta {
        labels: Some(
            labels
                .filter_map(|(key, value)| Some((key.clone(), string(value)?)))
                .collect(),
        ),
        ..ObjectMeta::default()
    };
    let containers = items(pod_spec(object), "/containers").iter().map(|container| {
        let words = items(container, "/command")
            .iter()
            .chain(items(container, "/args"));
        Container {
            image: container.get("image").and_then(string),
            args: Some(words.filter_map(string).collect()),
            ..Container::default()
        }
    });
    let pods = ["desiredNumberScheduled", "currentNumberScheduled", "numberReady"]
        .map(|field| i32::deserialize(object.get("status")?.get(field)?).ok());
    Workload::new(
        "Workload",
        metadata,
        containers.collect(),
        pods.map(Option::unwrap_or_default),
    )
}

/// Reports the class that the product `title` serves, unless it is unset or FerroLB already handles it.
pub(super) fn class(title: &str, class: &str, snapshot: &Snapshot) -> Option<Setting> {
    if class.is_empty() || snapshot.installation.classes().handles(Some(class)) {
        return None;
    }
    let fix = "Add it to FerroLB's chart value loadBalancerClasses. If another load balancer serves Services without a class, disable handleUnsetClass.";
    Some((format!("{title} serves the class {class}."), fix.to_owned()))
}

/// Reports a node selector or affinity of the announcing pods. `pods` is their name in messages, and `spec` is
/// their pod spec or the chart's values for it.
pub(super) fn placement(pods: &str, spec: &Value) -> Vec<Setting> {
    let defaults = [Value::Null, json!({}), json!({"kubernetes.io/os": "linux"})];
    let restriction = |field: &str| {
        let value = spec.get(field).filter(|value| !defaults.contains(value))?;
        Some((
            format!("{pods} have the {field} {value}, so other nodes never announce."),
            format!("Set FerroLB's chart value speaker.{field} to the same."),
        ))
    };
    ["nodeSelector", "affinity"]
        .into_iter()
        .filter_map(restriction)
        .collect()
}

/// Reports taints that keep the product's pods off nodes, because FerroLB's speakers tolerate every taint by
/// default. If the input has no Nodes, only unusual tolerations are reported.
pub(super) fn tolerations(pods: &str, tolerations: &[Value], snapshot: &Snapshot) -> Option<Setting> {
    let avoided = if snapshot.nodes.is_empty() {
        let keys: Vec<_> = tolerations
            .iter()
            .map(|toleration| text(toleration, "/key"))
            .collect();
        let is_role = |key: &&str| key.starts_with("node-role.kubernetes.io/");
        // A toleration without a key matches every taint.
        let tolerates_all = keys.contains(&"");
        let tolerates_only_roles = keys.contains(&CONTROL_PLANE) && keys.iter().all(is_role);
        if tolerates_all || tolerates_only_roles {
            return None;
        }
        "every taint".to_owned()
    } else {
        let nodes = tainted_nodes(tolerations, snapshot);
        if nodes.is_empty() {
            return None;
        }
        format!("the taints of {}", list(nodes))
    };
    Some((
        format!("{pods} do not tolerate {avoided}, but FerroLB's speakers would announce on such nodes."),
        format!(
            "Set FerroLB's chart value speaker.tolerations to {}.",
            json!(tolerations)
        ),
    ))
}

/// What the charts and manifests of MetalLB and kube-vip tolerate by default.
pub(super) fn control_plane_toleration() -> Value {
    json!({"key": CONTROL_PLANE, "operator": "Exists", "effect": "NoSchedule"})
}

fn tainted_nodes(tolerations: &[Value], snapshot: &Snapshot) -> Vec<String> {
    let repels = |taint: &Taint| {
        // Kubernetes' own taints mark temporary conditions, which DaemonSets tolerate implicitly.
        !taint.key.starts_with("node.kubernetes.io/")
            && taint.effect != "PreferNoSchedule"
            && !tolerations.iter().any(|toleration| tolerates(toleration, taint))
    };
    let is_avoided = |node: &&Node| {
        node.spec
            .iter()
            .flat_map(|spec| spec.taints.iter().flatten())
            .any(repels)
    };
    snapshot
        .nodes
        .values()
        .filter(is_avoided)
        .map(ResourceExt::name_any)
        .collect()
}

/// Kubernetes' matching rule, in which an empty key or effect matches any.
fn tolerates(toleration: &Value, taint: &Taint) -> bool {
    let field = |pointer| text(toleration, pointer);
    ["", &taint.key].contains(&field("/key"))
        && ["", &taint.effect].contains(&field("/effect"))
        && (field("/operator") == "Exists" || field("/value") == taint.value.as_deref().unwrap_or_default())
}
