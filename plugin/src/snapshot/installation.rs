//! FerroLB's own workloads and pods, and the flags that the plugin needs to predict their decisions.

use anyhow::Result;
use ferrolb_crds::annotation::DEFAULT_LOAD_BALANCER_CLASS;
use ferrolb_crds::convert::node::NodeRules;
use ferrolb_crds::convert::service::Classes;
use futures::future::join;
use k8s_openapi::api::core::v1 as core;
use kube::ResourceExt;

use super::workload::{COMPONENT, Workload};
use crate::client::{Client, Selector, is_forbidden};
use crate::finding::Finding;

const OURS: Selector<'_> = Selector::ALL.labels("app.kubernetes.io/name=ferrolb");

#[derive(Clone, Debug, Default)]
pub(crate) struct Installation {
    pub(crate) workloads: Vec<Workload>,
    pub(crate) pods: Vec<Pod>,
    /// A warning if the user may not list the workloads and pods. Default settings are then assumed.
    pub(crate) skipped: Option<Finding>,
}

#[derive(Clone, Debug)]
pub(crate) struct Pod {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) component: String,
    pub(crate) node: String,
    pub(crate) is_ready: bool,
    /// Whether its container runs, as its kubelet last reported.
    pub(crate) is_running: bool,
    /// Whether the pod's init container is running. In a rollout, that container waits for the pods of other nodes.
    pub(crate) awaits_turn: bool,
    /// Why its container has not started, such as `ImagePullBackOff`.
    pub(crate) waiting: String,
}

impl Installation {
    pub(super) async fn read(client: &Client) -> Result<Self> {
        let (workloads, pods) = join(Workload::list(client, OURS), client.list(OURS)).await;
        match (workloads, pods) {
            (Ok(workloads), Ok(pods)) => Ok(Self {
                workloads,
                pods: pods.into_iter().flatten().map(Pod::of).collect(),
                skipped: None,
            }),
            (Err(error), _) | (_, Err(error)) => {
                if !is_forbidden(&error) {
                    return Err(error);
                }
                Ok(Self {
                    skipped: Some(Finding::skipped("FerroLB's pods and settings", &error)),
                    ..Self::default()
                })
            }
        }
    }

    pub(crate) fn workload(&self, component: &str) -> Option<&Workload> {
        self.workloads
            .iter()
            .find(|workload| workload.component == component)
    }

    pub(crate) fn speakers(&self) -> impl Iterator<Item = &Pod> {
        self.pods.iter().filter(|pod| pod.component == "speaker")
    }

    /// Whether a node has a ready speaker pod. `None` if the DaemonSet is unknown.
    pub(crate) fn has_ready_speaker(&self, node: &str) -> Option<bool> {
        self.workload("speaker")?;
        Some(self.speakers().any(|pod| pod.node == node && pod.is_ready))
    }

    /// The load balancer classes that the controller handles.
    pub(crate) fn classes(&self) -> Classes {
        let mut handled = self.setting("controller", "load-balancer-class");
        if handled.is_empty() {
            handled.push(DEFAULT_LOAD_BALANCER_CLASS);
        }
        let handled = handled.iter().flat_map(|list| list.split(','));
        Classes {
            handled: handled.map(|class| class.trim().to_owned()).collect(),
            handle_unset: self.setting("controller", "handle-unset-class").last() != Some(&"false"),
        }
    }

    pub(crate) fn watches_control_plane(&self) -> bool {
        self.setting("controller", "watch-control-plane").last() != Some(&"false")
    }

    pub(crate) fn node_rules(&self) -> NodeRules {
        let is_set = |flag| self.setting("speaker", flag).last() == Some(&"true");
        NodeRules {
            drains_cordoned: is_set("drain-cordoned"),
            ignores_exclude_label: is_set("ignore-exclude-label"),
        }
    }

    fn setting(&self, component: &str, flag: &str) -> Vec<&str> {
        let workload = self.workload(component);
        workload
            .map(|workload| workload.setting(flag))
            .unwrap_or_default()
    }
}

impl Pod {
    /// Whether the kubelet mounts its volumes or pulls its image, without an error so far.
    pub(crate) fn is_starting(&self) -> bool {
        !self.awaits_turn && ["ContainerCreating", "PodInitializing"].contains(&self.waiting.as_str())
    }

    fn of(mut pod: core::Pod) -> Self {
        let status = pod.status.take().unwrap_or_default();
        let mut conditions = status.conditions.iter().flatten();
        let first_state = |containers: Option<Vec<core::ContainerStatus>>| {
            let first = containers.into_iter().flatten().next();
            first.and_then(|container| container.state).unwrap_or_default()
        };
        let init = first_state(status.init_container_statuses);
        let state = first_state(status.container_statuses);
        Self {
            namespace: pod.namespace().unwrap_or_default(),
            name: pod.name_any(),
            component: pod.labels().get(COMPONENT).cloned().unwrap_or_default(),
            node: pod.spec.and_then(|spec| spec.node_name).unwrap_or_default(),
            is_ready: conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
            is_running: state.running.is_some(),
            awaits_turn: init.running.is_some(),
            waiting: init
                .waiting
                .or(state.waiting)
                .and_then(|waiting| waiting.reason)
                .unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::snapshot::fixture::workload;

    #[test]
    fn reads_settings_from_flags_and_variables() {
        let args = [
            "--load-balancer-class=a,b",
            "--load-balancer-class",
            "c",
            "--handle-unset-class=false",
        ];
        let env = json!([{"name": "FERROLB_IGNORE_EXCLUDE_LABEL", "value": "true"}]);
        let installation = Installation {
            workloads: vec![
                workload("controller", &json!({"args": args})),
                workload(
                    "speaker",
                    &json!({"args": ["--drain-cordoned", "--answer-ping"], "env": env}),
                ),
            ],
            ..Installation::default()
        };
        let classes = installation.classes();
        assert!(classes.handled.iter().eq(["a", "b", "c"]) && !classes.handle_unset);
        let rules = installation.node_rules();
        assert!(rules.drains_cordoned && rules.ignores_exclude_label);
        assert!(Installation::default().classes().handles(None));
        assert_eq!(Installation::default().node_rules(), NodeRules::default());
    }
}
