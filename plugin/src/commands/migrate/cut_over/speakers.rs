//! Finds out whether MetalLB still holds BGP sessions, in its speakers or in frr-k8s.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use tokio::time::{Instant, sleep};

use crate::args::Wait;
use crate::client::{Client, Selector};
use crate::snapshot::workload::Workload;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Speakers {
    /// The speakers run. Holds the commands that stop them.
    Running(Vec<String>),
    /// The speakers are stopping. Holds the pods that remain, and the DaemonSets whose status is out of date.
    Stopping(Vec<String>),
    Stopped,
    /// No DaemonSet or pod was recognized.
    Absent,
}

impl Speakers {
    /// Reads the state of the speakers, and waits while they are stopping. `namespace` is MetalLB's namespace.
    pub(super) async fn read(client: &Client, namespace: &str, wait: Wait) -> Result<Self> {
        let started = Instant::now();
        loop {
            let mut daemon_sets = client.readable::<DaemonSet>(Selector::ALL).await?;
            daemon_sets.retain(|object| has_sessions(&Workload::of_daemon_set(object.clone()), namespace));
            let mut namespaces: BTreeSet<_> = daemon_sets.iter().filter_map(ResourceExt::namespace).collect();
            namespaces.insert(namespace.to_owned());
            let mut pods = Vec::new();
            for namespace in &namespaces {
                let selector =
                    Selector::within(namespace).fields("status.phase!=Succeeded,status.phase!=Failed");
                pods.extend(client.readable::<Pod>(selector).await?);
            }
            let speakers = Self::of(daemon_sets, pods, namespace);
            if !matches!(speakers, Self::Stopping(_)) || started.elapsed() >= wait.timeout {
                return Ok(speakers);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn of(daemon_sets: Vec<DaemonSet>, pods: Vec<Pod>, namespace: &str) -> Self {
        let is_absent = daemon_sets.is_empty();
        let mut commands = Vec::new();
        let mut remaining = Vec::new();
        for daemon_set in daemon_sets {
            // Right after the patch that stops a DaemonSet, its status still asks for pods.
            let observed = daemon_set
                .status
                .as_ref()
                .and_then(|status| status.observed_generation);
            let is_current = observed >= daemon_set.metadata.generation;
            let workload = Workload::of_daemon_set(daemon_set);
            if !is_current {
                remaining.push(workload.to_string());
            } else if workload.desired > 0 {
                commands.push(stop_command(&workload));
            }
        }
        // A DaemonSet's status does not tell when its pods have exited, so look at the pods. Skip the pods of
        // Deployments: frr-k8s has some that use its image but hold no sessions.
        let is_daemon = |pod: &Pod| {
            pod.owner_references()
                .iter()
                .all(|owner| owner.kind != "ReplicaSet")
        };
        let pods = pods.into_iter().filter(is_daemon).map(Workload::of_pod);
        let pods = pods.filter(|pod| has_sessions(pod, namespace));
        remaining.extend(pods.map(|pod| pod.to_string()));
        if !commands.is_empty() {
            Self::Running(commands)
        } else if !remaining.is_empty() {
            Self::Stopping(remaining)
        } else if is_absent {
            Self::Absent
        } else {
            Self::Stopped
        }
    }
}

/// Whether a workload runs MetalLB's BGP sessions. frr-k8s keeps its sessions after the speakers stop, and can have
/// its own namespace.
fn has_sessions(workload: &Workload, namespace: &str) -> bool {
    let is_speaker = workload.is_metallb("speaker") && workload.namespace == namespace;
    let is_frr_k8s = workload.has_image(&["frr-k8s"]) || workload.component == "frr-k8s";
    is_speaker || is_frr_k8s
}

/// The command that stops a DaemonSet's pods, by giving it a node selector that no node matches.
fn stop_command(Workload { namespace, name, .. }: &Workload) -> String {
    let patch = r#"{"spec":{"template":{"spec":{"nodeSelector":{"stopped":"yes"}}}}}"#;
    format!("kubectl -n {namespace} patch daemonset {name} -p '{patch}'")
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn daemon_set(name: &str, desired: i32, observed_generation: i64) -> DaemonSet {
        let object = json!({
            "metadata": {"namespace": "lb", "name": name, "generation": 2},
            "status": {"desiredNumberScheduled": desired, "observedGeneration": observed_generation},
        });
        from_value(object).unwrap()
    }

    fn pod(namespace: &str, image: &str, owner: &str) -> Pod {
        let object = json!({
            "metadata": {"namespace": namespace, "name": "p", "ownerReferences": [{"kind": owner}]},
            "spec": {"containers": [{"image": image}]},
        });
        from_value(object).unwrap()
    }

    #[test]
    fn names_each_daemon_set_that_still_runs() {
        let daemon_sets = vec![daemon_set("speaker", 0, 2), daemon_set("frr-k8s-daemon", 3, 2)];
        let command = r#"kubectl -n lb patch daemonset frr-k8s-daemon -p '{"spec":{"template":{"spec":{"nodeSelector":{"stopped":"yes"}}}}}'"#;
        assert_eq!(
            Speakers::of(daemon_sets, Vec::new(), "lb"),
            Speakers::Running(vec![command.to_owned()])
        );
    }

    #[test]
    fn waits_for_the_status_and_for_the_last_pod() {
        let stopping = |name: &str| Speakers::Stopping(vec![name.to_owned()]);
        let just_patched = vec![daemon_set("speaker", 3, 1)];
        assert_eq!(
            Speakers::of(just_patched, Vec::new(), "lb"),
            stopping("DaemonSet lb/speaker")
        );
        for (pod, expected) in [
            (pod("lb", "metallb/speaker", "DaemonSet"), stopping("Pod lb/p")),
            (pod("frr", "metallb/frr-k8s", "DaemonSet"), stopping("Pod frr/p")),
            (pod("lb", "metallb/frr-k8s", "ReplicaSet"), Speakers::Stopped),
            (pod("other", "metallb/speaker", "DaemonSet"), Speakers::Stopped),
        ] {
            assert_eq!(
                Speakers::of(vec![daemon_set("speaker", 0, 2)], vec![pod], "lb"),
                expected
            );
        }
        assert_eq!(Speakers::of(Vec::new(), Vec::new(), "lb"), Speakers::Absent);
    }
}
