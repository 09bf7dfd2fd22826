//! Exports how many nodes each rollout of FerroLB has yet to update, so that an alert can report a stall.

use std::collections::BTreeSet;

use ferrolb_runtime::index::{Change, Index};
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow_dynamic};
use k8s_openapi::api::{apps, core};
use kube::api::{Api, ApiResource, DynamicObject};
use kube::{Client, ResourceExt};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use serde_json::Value;
use tokio::sync::mpsc;

use crate::untyped::text;

const COMPONENT: &str = "app.kubernetes.io/component";

#[derive(Debug, PartialEq)]
struct Pod {
    component: String,
    node: String,
    /// The hash of the pod's template.
    revision: String,
    /// The generation of the DaemonSet's template when the pod was created. A rollback repeats an earlier revision
    /// under a new generation.
    generation: String,
    is_terminating: bool,
}

/// A DaemonSet's unfinished rolling update.
#[derive(Debug, PartialEq)]
struct Rollout {
    component: String,
    generation: String,
}

enum Update {
    Pods(Change<Pod>),
    DaemonSets(Change<Option<Rollout>>),
}

#[derive(Default)]
pub(crate) struct Rollouts {
    pending: Family<[(&'static str, &'static str); 1], Gauge>,
}

impl Rollouts {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let rollouts = Self::default();
        registry.register(
            "rollout_pending_nodes",
            "Running nodes that a rolling update of a component has yet to update",
            rollouts.pending.clone(),
        );
        rollouts
    }

    /// Runs until dropped.
    pub(crate) async fn run(self, client: Client, namespace: String) {
        let (sink, mut updates) = mpsc::channel(8);
        let watch = |kind: &ApiResource| {
            let api = Api::namespaced_with(client.clone(), &namespace, kind);
            // The guard belongs to a throwaway `Readiness`, so these watches never keep the controller unready.
            Watch::new(api, Readiness::new().guard("list"), &WatchMetrics::default())
                .labels("app.kubernetes.io/name=ferrolb")
                .optional()
        };
        let kind = ApiResource::erase::<core::v1::Pod>(&());
        let pods = follow_dynamic(watch(&kind), kind, pod, Update::Pods, sink.clone());
        let kind = ApiResource::erase::<apps::v1::DaemonSet>(&());
        let daemon_sets = follow_dynamic(watch(&kind), kind, rollout, Update::DaemonSets, sink);
        let export = async {
            let mut pods = Index::new();
            let mut rollouts = Index::new();
            while let Some(update) = updates.recv().await {
                match update {
                    Update::Pods(change) => drop(pods.absorb(change)),
                    Update::DaemonSets(change) => drop(rollouts.absorb(change)),
                }
                if !pods.is_listed() || !rollouts.is_listed() {
                    continue;
                }
                for component in ["controller", "speaker", "proxy"] {
                    let pods = pods.iter().map(|(_, pod)| pod);
                    let count = pending(component, pods, rollouts.iter().flat_map(|(_, rollout)| rollout));
                    let gauge = self.pending.get_or_create(&[("component", component)]);
                    gauge.set(count.try_into().unwrap_or(i64::MAX));
                }
            }
        };
        tokio::join!(pods, daemon_sets, export);
    }
}

/// Counts the nodes that run an outdated pod of a DaemonSet. The controller is a Deployment, and counts as 1 while
/// its pods have different revisions.
fn pending<'a>(
    component: &str,
    pods: impl Iterator<Item = &'a Pod>,
    mut rollouts: impl Iterator<Item = &'a Rollout>,
) -> usize {
    // Terminating pods are ignored. On a node that is down they never go away, which is also why the DaemonSet's
    // own count cannot be used.
    let pods = Vec::from_iter(pods.filter(|pod| pod.component == component && !pod.is_terminating));
    if component == "controller" {
        let revisions = BTreeSet::from_iter(pods.iter().map(|pod| &pod.revision));
        return if revisions.len() > 1 { 1 } else { 0 };
    }
    let Some(rollout) = rollouts.find(|rollout| rollout.component == component) else {
        return 0;
    };
    // The DaemonSet names only its generation, so a pod of that generation supplies the target revision. Pods are
    // compared by revision, because after a rollback pods of an old generation can be up to date. Until the first
    // pod of the new generation exists, all pods count as outdated.
    let updated = pods.iter().find(|pod| pod.generation == rollout.generation);
    let target_revision = updated.map(|pod| &pod.revision);
    let outdated = pods.iter().filter(|pod| Some(&pod.revision) != target_revision);
    BTreeSet::from_iter(outdated.map(|pod| &pod.node)).len()
}

fn label(object: &DynamicObject, key: &str) -> String {
    object.labels().get(key).cloned().unwrap_or_default()
}

fn pod(pod: &DynamicObject) -> Pod {
    Pod {
        component: label(pod, COMPONENT),
        node: text(&pod.data, "/spec/nodeName").unwrap_or_default().to_owned(),
        // A DaemonSet's pod has only the first label, and a Deployment's pod only the second.
        revision: label(pod, "controller-revision-hash") + &label(pod, "pod-template-hash"),
        generation: label(pod, "pod-template-generation"),
        // Evictions and node shutdowns leave a Deployment's finished pods behind.
        is_terminating: pod.metadata.deletion_timestamp.is_some()
            || matches!(text(&pod.data, "/status/phase"), Some("Failed" | "Succeeded")),
    }
}

fn rollout(set: &DynamicObject) -> Option<Rollout> {
    let count = |pointer| {
        set.data
            .pointer(pointer)
            .and_then(Value::as_u64)
            .unwrap_or_default()
    };
    let is_rolling = text(&set.data, "/spec/updateStrategy/type") == Some("RollingUpdate")
        && count("/status/updatedNumberScheduled") < count("/status/desiredNumberScheduled");
    let generation = set
        .annotations()
        .get("deprecated.daemonset.template.generation")?;
    is_rolling.then(|| Rollout {
        component: label(set, COMPONENT),
        generation: generation.clone(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// Each pod is `NODE REVISION GENERATION PHASE`. The DaemonSet is at generation 3.
    fn count(component: &str, strategy: &str, pods: &[&str]) -> usize {
        let pods = Vec::from_iter(pods.iter().map(|text| {
            let words = Vec::from_iter(text.split(' '));
            let labels = json!({
                COMPONENT: component, "controller-revision-hash": words[1], "pod-template-generation": words[2],
            });
            let deleted = (words[3] == "Terminating").then_some("2025-01-01T00:00:00Z");
            let object = json!({
                "metadata": {"labels": labels, "deletionTimestamp": deleted},
                "spec": {"nodeName": words[0]}, "status": {"phase": words[3]},
            });
            pod(&from_value(object).unwrap())
        }));
        let set = json!({
            "metadata": {
                "labels": {COMPONENT: "speaker"},
                "annotations": {"deprecated.daemonset.template.generation": "3"},
            },
            "spec": {"updateStrategy": {"type": strategy}}, "status": {"desiredNumberScheduled": 2},
        });
        pending(component, pods.iter(), rollout(&from_value(set).unwrap()).iter())
    }

    #[test]
    fn counts_running_nodes_with_an_outdated_pod() {
        for (case, pods, expected) in [
            (
                "no pod can be created",
                &["n1 a 2 Running", "n2 a 2 Running"][..],
                2,
            ),
            (
                "broken image",
                &["n1 a 2 Running", "n1 b 3 Pending", "n2 a 2 Running"],
                2,
            ),
            (
                "node down",
                &["n1 b 3 Running", "n2 a 2 Terminating", "n2 b 3 Pending"],
                0,
            ),
            (
                "rolled back",
                &["n1 a 1 Running", "n2 b 2 Terminating", "n2 a 3 Pending"],
                0,
            ),
        ] {
            assert_eq!(count("speaker", "RollingUpdate", pods), expected, "{case}");
            assert_eq!(count("speaker", "OnDelete", pods), 0, "{case}");
        }
    }

    #[test]
    fn controllers_are_pending_while_two_revisions_run() {
        for (old, expected) in [
            ("n1 a  Running", 1),
            ("n1 a  Terminating", 0),
            ("n1 a  Failed", 0),
        ] {
            assert_eq!(
                count("controller", "", &[old, "n2 b  Pending"]),
                expected,
                "{old}"
            );
        }
    }
}
