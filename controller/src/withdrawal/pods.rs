//! Withdraws a dead node's pods from their Services by setting their Ready condition to False, and restores them.
//!
//! Endpoints are listed when a node dies instead of being watched, so they take no memory and are never stale.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::reason::Reason;
use ferrolb_runtime::backoff::Backoff;
use ferrolb_runtime::clock;
use ferrolb_runtime::error::{self, ApiError};
use ferrolb_runtime::index::ObjectKey;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Api, ApiResource, DynamicObject, ListParams, Patch, PatchParams};
use kube::{Client, Resource};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{info, warn};

use super::endpoints::Endpoints;
use crate::args::ALL_NAMESPACES;
use crate::events::{EventQueue, Report};
use crate::executor::with_timeout;
use crate::patch::FIELD_MANAGER;
use crate::untyped::{condition, is_true, text};

/// The reason of the condition and the Event. The chart's admission policy requires it.
const REASON: &str = Reason::EndpointWithdrawn.as_str();

/// The most attempts to write one pod. With backoff, they span about 3 s.
const ATTEMPTS: usize = 6;
const PAGE_SIZE: u32 = 250;

/// The most pods that are written at once. Each request in flight needs a connection.
const CONCURRENCY: usize = 16;

pub(super) struct PodWriter {
    client: Client,
    namespaces: Vec<String>,
    events: EventQueue,
    /// The pods to restore, by node.
    withdrawn: BTreeMap<String, BTreeSet<ObjectKey>>,
}

/// A change of one pod's readiness.
struct Write {
    pod: ObjectKey,
    node: String,
    operation: Operation,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    /// Sets the Ready condition to False.
    Withdraw,
    /// Sets the Ready condition back to True.
    Restore,
}

impl PodWriter {
    pub(super) fn new(client: Client, namespaces: Vec<String>, events: EventQueue) -> Self {
        Self {
            client,
            namespaces,
            events,
            withdrawn: BTreeMap::new(),
        }
    }

    /// Marks the node's pods not ready, if their Services have other ready endpoints. Endpoints on the `suspects`,
    /// the nodes that may be dead too, do not count.
    ///
    /// Fails only before the first write. A pod that cannot be written is logged and left to Kubernetes.
    pub(super) async fn withdraw(&mut self, node: &str, suspects: &BTreeSet<&str>) -> Result<(), ApiError> {
        let mut endpoints = Endpoints::default();
        let services = ApiResource::erase::<Service>(&());
        let slices = ApiResource::erase::<EndpointSlice>(&());
        for namespace in &self.namespaces {
            self.list(&services, namespace, |service| endpoints.add_service(service))
                .await?;
            match self
                .list(&slices, namespace, |slice| {
                    endpoints.add_slice(slice, node, suspects);
                })
                .await
            {
                // Deleting a namespace also deletes the controller's Role there. The other namespaces must still work.
                Err(error) if error.reason == error::Reason::Forbidden => {
                    warn!(event = "endpoint_list_failed", node, %error, "Failed to list endpoints");
                }
                result => result?,
            }
        }
        // The dead node's pods that every one of their Services can do without.
        let pods = endpoints.spare_pods();
        info!(
            event = "node_dead",
            node,
            pods = pods.len(),
            "Node is dead; withdrawing its endpoints"
        );
        self.write_all(node, pods.clone(), Operation::Withdraw).await;
        self.withdrawn.insert(node.to_owned(), pods);
        Ok(())
    }

    /// Marks the node's withdrawn pods ready again. The kubelet would do so too, but only once its watch has
    /// recovered from the outage.
    pub(super) async fn restore(&mut self, node: &str) {
        info!(
            event = "node_returned",
            node, "Node is back; restoring its endpoints"
        );
        let pods = self.withdrawn.remove(node).unwrap_or_default();
        self.write_all(node, pods, Operation::Restore).await;
    }

    /// Forgets the withdrawn pods of every node that is not in `nodes`, without restoring them.
    pub(super) fn retain(&mut self, nodes: &BTreeSet<&str>) {
        self.withdrawn.retain(|node, _| nodes.contains(node.as_str()));
    }

    async fn list(
        &self,
        kind: &ApiResource,
        namespace: &str,
        mut visit: impl FnMut(&DynamicObject),
    ) -> Result<(), ApiError> {
        let api: Api<DynamicObject> = match namespace {
            ALL_NAMESPACES => Api::all_with(self.client.clone(), kind),
            _ => Api::namespaced_with(self.client.clone(), namespace, kind),
        };
        let mut params = ListParams::default().limit(PAGE_SIZE);
        loop {
            let page = with_timeout(api.list(&params)).await?;
            page.items.iter().for_each(&mut visit);
            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                return Ok(());
            }
        }
    }

    async fn write_all(&self, node: &str, pods: BTreeSet<ObjectKey>, operation: Operation) {
        let mut writes = JoinSet::new();
        for pod in pods {
            if writes.len() == CONCURRENCY {
                writes.join_next().await;
            }
            let write = Write {
                pod,
                node: node.to_owned(),
                operation,
            };
            writes.spawn(write.run(self.client.clone(), self.events.clone()));
        }
        writes.join_all().await;
    }
}

impl Write {
    async fn run(self, client: Client, events: EventQueue) {
        let mut backoff = Backoff::new();
        let mut events = Some(events);
        for attempt in 1..=ATTEMPTS {
            match self.attempt(client.clone(), &mut events).await {
                Ok(()) => return,
                Err(error) if error.reason == error::Reason::NotFound => return,
                Err(error) if attempt < ATTEMPTS => {
                    sleep(error.wait.unwrap_or_default() + backoff.next_wait()).await;
                }
                Err(error) => {
                    warn!(event = "pod_write_failed", pod = %self.pod, %error, "Failed to set pod readiness");
                }
            }
        }
    }

    /// Reads the pod and patches it if needed. Publishing the Event leaves `None` in `events`, so that a retry cannot
    /// publish a second one.
    async fn attempt(&self, client: Client, events: &mut Option<EventQueue>) -> Result<(), ApiError> {
        let kind = ApiResource::erase::<Pod>(&());
        let api = Api::<DynamicObject>::namespaced_with(client, &self.pod.namespace, &kind);
        let pod = with_timeout(api.get_status(&self.pod.name)).await?;
        if !self.applies_to(&pod) {
            return Ok(());
        }
        let is_withdrawal = self.operation == Operation::Withdraw;
        let message = is_withdrawal.then(|| format!(
            "FerroLB marked the pod not ready: most speakers have lost node {}, and it has not answered for 4 s", self.node
        ));
        let patch: Patch<Value> = Patch::Strategic(json!({
            "metadata": {"resourceVersion": pod.metadata.resource_version},
            "status": {"conditions": [{
                "type": "Ready",
                "status": if is_withdrawal { "False" } else { "True" },
                "reason": is_withdrawal.then_some(REASON),
                "message": message,
                "lastTransitionTime": Time(clock::timestamp()),
            }]},
        }));
        let result =
            with_timeout(api.patch_status(&self.pod.name, &PatchParams::apply(FIELD_MANAGER), &patch)).await;
        // After a timeout the patch may have succeeded. The next attempt would then find nothing to do and publish no
        // Event, so an unknown outcome publishes it now.
        let may_be_written = match &result {
            Ok(_) => true,
            Err(error) => error.reason.is_outcome_unknown(),
        };
        if may_be_written
            && let Some(message) = message
            && let Some(events) = events.take()
        {
            events.report(Report {
                regarding: pod.object_ref(&kind),
                is_warning: true,
                reason: REASON.to_owned(),
                message,
            });
        }
        result.map(drop)
    }

    /// Whether the pod is still on the node and needs this write.
    fn applies_to(&self, pod: &DynamicObject) -> bool {
        if text(&pod.data, "/spec/nodeName") != Some(&self.node) {
            return false;
        }
        let is_ready = is_true(pod, "Ready");
        if self.operation == Operation::Withdraw {
            return is_ready;
        }
        if is_ready {
            return false;
        }
        // Restore only a withdrawal that the kubelet has not overwritten.
        let reason = condition(pod, "Ready").and_then(|ready| text(ready, "/reason"));
        reason == Some(REASON) && is_true(pod, "ContainersReady")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn withdraws_ready_pods_of_the_node_and_restores_only_those() {
        for (node, ready, reason, containers, expected) in [
            ("n1", "True", "", "True", [true, false]),
            ("n2", "True", "", "True", [false, false]),
            ("n1", "False", REASON, "True", [false, true]),
            ("n1", "False", REASON, "False", [false, false]),
            ("n1", "False", "ReadinessGatesNotReady", "True", [false, false]),
        ] {
            let pod = json!({"metadata": {}, "spec": {"nodeName": node}, "status": {"conditions": [
                {"type": "Ready", "status": ready, "reason": reason},
                {"type": "ContainersReady", "status": containers},
            ]}});
            let pod = serde_json::from_value(pod).unwrap();
            let write = |operation| Write {
                pod: ObjectKey::default(),
                node: "n1".to_owned(),
                operation,
            };
            assert_eq!(
                [Operation::Withdraw, Operation::Restore].map(|operation| write(operation).applies_to(&pod)),
                expected,
                "{pod:?}"
            );
        }
    }
}
