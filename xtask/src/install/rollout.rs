//! Finishes the rollout, also while nodes are down.
//!
//! Kubernetes reports no rollout as complete meanwhile. Without `maxSurge`, the pod of such a node also counts against
//! `maxUnavailable`, so that no other pod is replaced.
//! Deleting the outdated pods, unlike raising the limit, leaves nothing to undo after an interruption.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::cluster::{Cluster, Node, entries, is_ready, text};
use crate::process;

const POD_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a pod that fails after its standby can still count as Ready.
const STANDBY_READINESS: Duration = Duration::from_secs(9);
const HASH: &str = "/metadata/labels/controller-revision-hash";

#[derive(Debug, PartialEq)]
enum Step<'a> {
    Wait,
    /// Delete this outdated pod.
    Replace(&'a str),
    Done,
}

/// Checks the values of `--skip-node`.
pub(super) fn check_skipped(nodes: &[Node], skipped: &[String]) -> Result<()> {
    for name in skipped {
        let Some(node) = nodes.iter().find(|node| node.name == *name) else {
            let names = Vec::from_iter(nodes.iter().map(|node| node.name.as_str()));
            bail!(
                "--skip-node {name:?}: the cluster has no such Linux node. Use one of: {}",
                names.join(", ")
            );
        };
        ensure!(
            !node.is_ready,
            "--skip-node {name}: the node is Ready, so it would get pods without their images. Omit the flag, or \
             if the node has just gone down, wait until `kubectl get nodes` shows NotReady"
        );
    }
    Ok(())
}

/// Returns once the pods of all nodes but the skipped ones are up to date and ready.
#[allow(clippy::disallowed_methods, reason = "xtask has no runtime")]
pub(super) fn finish(cluster: &Cluster, skipped: &[String], is_upgrade: bool) -> Result<()> {
    let wait = || match skipped {
        // Helm 3 does not wait for a DaemonSet's last pod.
        [] => cluster.wait_for_daemon_sets(),
        _ => finish_without(cluster, skipped),
    };
    if is_upgrade {
        wait()?;
        thread::sleep(STANDBY_READINESS);
    }
    wait()
}

fn finish_without(cluster: &Cluster, skipped: &[String]) -> Result<()> {
    cluster.kubectl(&[
        "rollout",
        "status",
        "deployment/ferrolb-controller",
        "--timeout=5m",
    ])?;
    for name in cluster.rolling_daemon_sets()?.split_whitespace() {
        roll(cluster, name, skipped)
            .with_context(|| format!("cannot update the pods of DaemonSet {name}"))?;
    }
    Ok(())
}

#[allow(
    clippy::disallowed_methods,
    reason = "polls with a deadline, and xtask has no runtime"
)]
fn roll(cluster: &Cluster, name: &str, skipped: &[String]) -> Result<()> {
    // kubectl reads them in this order, so the pods are no older than the DaemonSet's status.
    let kinds = "daemonsets,controllerrevisions,pods";
    let (mut progressed, mut updated) = (process::now(), None);
    loop {
        let objects = cluster.kubectl(&["get", kinds, "-l=app.kubernetes.io/name=ferrolb", "-o=json"])?;
        let objects: Value = objects.parse()?;
        let set = entries(&objects, "/items").find(|it| text(it, "/metadata/name") == name);
        let count = set.and_then(|it| it.pointer("/status/updatedNumberScheduled")?.as_u64());
        if count != updated {
            (progressed, updated) = (process::now(), count);
        }
        match next_step(&objects, name, skipped) {
            Step::Done => return Ok(()),
            Step::Replace(pod) => {
                process::note(&format!("replacing pod {pod}"));
                cluster.kubectl(&["delete", "pod", pod, "--ignore-not-found", "--wait=false"])?;
            }
            Step::Wait => {
                ensure!(
                    progressed.elapsed() < POD_TIMEOUT,
                    "a pod is not ready after {POD_TIMEOUT:?}"
                );
                thread::sleep(Duration::from_secs(1));
            }
        }
    }
}

/// A rolling update of the DaemonSet `name` with `maxUnavailable: 1` that ignores the skipped nodes.
fn next_step<'a>(objects: &'a Value, name: &str, skipped: &[String]) -> Step<'a> {
    let number = |object: &Value, pointer: &str| object.pointer(pointer).and_then(Value::as_u64);
    let find = |kind: &str, pointer: &str| {
        let matches = |object: &&Value| text(object, "/kind") == kind && text(object, pointer) == name;
        Vec::from_iter(entries(objects, "/items").filter(matches))
    };
    let owner = "/metadata/ownerReferences/0/name";
    let revisions = find("ControllerRevision", owner).into_iter();
    let newest = revisions.max_by_key(|revision| number(revision, "/revision"));
    let (Some(set), Some(newest)) = (find("DaemonSet", "/metadata/name").pop(), newest) else {
        return Step::Wait;
    };
    let mut pods = find("Pod", owner);
    let is_observed = number(set, "/status/observedGeneration") == number(set, "/metadata/generation");
    // A skipped node's pod counts as misscheduled if it does not tolerate that node's taints.
    let counts = ["/status/desiredNumberScheduled", "/status/numberMisscheduled"].into_iter();
    let is_complete = pods.len() as u64 >= counts.filter_map(|count| number(set, count)).sum();
    pods.retain(|pod| !skipped.iter().any(|node| node == text(pod, "/spec/nodeName")));
    let are_available = pods
        .iter()
        .all(|pod| is_ready(pod) && text(pod, "/metadata/deletionTimestamp").is_empty());
    if !(is_observed && is_complete && are_available) {
        return Step::Wait;
    }
    let surge = set.pointer("/spec/updateStrategy/rollingUpdate/maxSurge");
    match pods.into_iter().find(|pod| text(pod, HASH) != text(newest, HASH)) {
        None => Step::Done,
        Some(_) if surge.is_some_and(|it| it != 0 && it != "0%") => Step::Wait,
        Some(pod) => Step::Replace(text(pod, "/metadata/name")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A DaemonSet at generation 2. Each pod is written as `NODE HASH STATE`.
    fn objects(observed: u64, pods: &[&str]) -> Value {
        let owned = |kind: &str, name: &str, hash: &str| {
            json!({"kind": kind, "metadata": {
                "name": name,
                "labels": {"controller-revision-hash": hash},
                "ownerReferences": [{"name": "speaker"}],
            }})
        };
        let mut items = vec![json!({
            "kind": "DaemonSet",
            "metadata": {"name": "speaker", "generation": 2},
            "status": {"observedGeneration": observed},
        })];
        for (revision, hash) in [(2, "new"), (1, "old")] {
            let mut item = owned("ControllerRevision", hash, hash);
            item["revision"] = json!(revision);
            items.push(item);
        }
        for pod in pods {
            let words = Vec::from_iter(pod.split(' '));
            let mut item = owned("Pod", words[0], words[1]);
            let ready = if words[2] == "unready" { "False" } else { "True" };
            item["spec"] = json!({"nodeName": words[0]});
            item["status"] = json!({"conditions": [{"type": "Ready", "status": ready}]});
            if words[2] == "terminating" {
                item["metadata"]["deletionTimestamp"] = json!("2025-01-01T00:00:00Z");
            }
            items.push(item);
        }
        items.push(json!({"kind": "Pod", "metadata": {"ownerReferences": [{"name": "proxy"}]}}));
        json!({"items": items})
    }

    #[test]
    fn replaces_one_pod_at_a_time_and_ignores_skipped_nodes() {
        let (skipped, down) = (["n3".to_owned()], "n3 old terminating");
        for (observed, pods, step) in [
            (1, vec!["n1 old ready", "n2 old ready", down], Step::Wait),
            (2, vec!["n1 old ready", "n2 old ready", down], Step::Replace("n1")),
            (2, vec!["n1 old terminating", "n2 old ready", down], Step::Wait),
            (2, vec!["n2 old ready", down], Step::Wait),
            (2, vec!["n1 new unready", "n2 old ready", down], Step::Wait),
            (2, vec!["n1 new ready", "n2 old ready", down], Step::Replace("n2")),
            (2, vec!["n1 new ready", "n2 new ready", down], Step::Done),
        ] {
            for (desired, misscheduled) in [(3, 0), (2, 1)] {
                let mut objects = objects(observed, &pods);
                objects["items"][0]["status"]["desiredNumberScheduled"] = json!(desired);
                objects["items"][0]["status"]["numberMisscheduled"] = json!(misscheduled);
                assert_eq!(next_step(&objects, "speaker", &skipped), step, "{pods:?}");
            }
        }
    }

    #[test]
    fn leaves_a_rollout_with_surge_to_kubernetes() {
        let mut objects = objects(2, &["n1 old ready"]);
        objects["items"][0]["spec"] = json!({"updateStrategy": {"rollingUpdate": {"maxSurge": 1}}});
        assert_eq!(next_step(&objects, "speaker", &[]), Step::Wait);
    }

    #[test]
    fn skips_only_known_nodes_that_are_not_ready() {
        let nodes = [("n1", "True"), ("n2", "Unknown")].map(|(name, status)| {
            let conditions =
                json!([{"type": "Other", "status": "True"}, {"type": "Ready", "status": status}]);
            Node::parse(&json!({"metadata": {"name": name}, "status": {"conditions": conditions}}))
        });
        check_skipped(&nodes, &["n2".to_owned()]).unwrap();
        for (name, message) in [("n1", "the node is Ready"), ("n9", "Use one of: n1, n2")] {
            let error = check_skipped(&nodes, &[name.to_owned()]).unwrap_err().to_string();
            assert!(error.contains(name) && error.contains(message), "{error}");
        }
    }
}
