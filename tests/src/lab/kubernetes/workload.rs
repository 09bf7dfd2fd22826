//! Creates applications, Services, Nodes and other objects in a lab.

use std::io::Write;
use std::net::IpAddr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::{Node as NodeObject, Pod, Service, ServiceAccount};
use k8s_openapi::api::discovery::v1::{EndpointConditions, EndpointSlice};
use kube::Api;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use super::control_plane::START;
use crate::lab::eventually::eventually;
use crate::lab::network::NodeAddresses;
use crate::lab::nodes::app::APP_PORT;
use crate::lab::{Lab, agent};
use crate::timeouts::SETTLING;

impl Lab {
    /// Waits until the controller manager has started and created a namespace's default ServiceAccount.
    pub async fn wait_service_account(&self, namespace: &str) -> Result<()> {
        let accounts: Api<ServiceAccount> = Api::namespaced(self.client(), namespace);
        let exists = async || Ok(accounts.get("default").await.map(drop)?);
        eventually(START, "the default ServiceAccount exists", exists).await
    }

    /// Starts a server on each named process node, with a Pod labeled `app: NAME`.
    pub async fn run_app(&self, app: &str, nodes: &[&str]) -> Result<()> {
        self.wait_service_account("default").await?;
        let pods: Api<Pod> = Api::default_namespaced(self.client());
        for name in nodes {
            let node = self.node(name)?;
            let pod: Pod = serde_json::from_value(node.start_app(app)?)?;
            let created = pods.create(&PostParams::default(), &pod).await?;
            let lan = node.lan();
            agent::report_running(&self.client(), &created, &[lan.ipv4().into(), lan.ipv6().into()]).await?;
        }
        Ok(())
    }

    /// Makes an application's Pods on one node pass or fail their readiness probe, and waits for the EndpointSlices of
    /// the Service of the same name.
    pub async fn set_app_ready(&self, app: &str, node: &str, is_ready: bool) -> Result<()> {
        let pods: Api<Pod> = Api::default_namespaced(self.client());
        let patch = json!({"metadata": {"annotations": {agent::POD_UNREADY: (!is_ready).then_some("true")}}});
        for name in self.node(node)?.app_pods(app) {
            pods.patch(&name, &PatchParams::default(), &Patch::Merge(&patch))
                .await?;
        }
        self.wait_endpoints(app, node, |it| it.serving == Some(is_ready))
            .await
    }

    /// Waits until a Service has endpoints on a node, and all have the expected conditions.
    pub async fn wait_endpoints(
        &self,
        service: &str,
        node: &str,
        is_expected: impl Fn(&EndpointConditions) -> bool,
    ) -> Result<()> {
        let api = Api::<EndpointSlice>::default_namespaced(self.client());
        let params = ListParams::default().labels(&format!("kubernetes.io/service-name={service}"));
        eventually(
            SETTLING,
            &format!("the endpoints of {service} on {node} are as expected"),
            async || {
                let endpoints = api
                    .list(&params)
                    .await?
                    .into_iter()
                    .flat_map(|slice| slice.endpoints);
                let local = endpoints.filter(|it| it.node_name.as_deref() == Some(node));
                let conditions = Vec::from_iter(local.filter_map(|it| it.conditions));
                ensure!(
                    !conditions.is_empty() && conditions.iter().all(&is_expected),
                    "{conditions:?}"
                );
                Ok(())
            },
        )
        .await
    }

    /// Marks an application's Pods on one node as terminating.
    pub async fn terminate_app(&self, app: &str, node: &str) -> Result<()> {
        for name in self.node(node)?.app_pods(app) {
            self.terminate_pod(&name).await?;
        }
        Ok(())
    }

    /// Marks a Pod as terminating. Its server keeps serving old and new connections.
    pub(crate) async fn terminate_pod(&self, name: &str) -> Result<()> {
        let pods: Api<Pod> = Api::default_namespaced(self.client());
        pods.delete(name, &DeleteParams::default()).await?;
        Ok(())
    }

    /// Kills the servers of an application on one node and removes their Pods. Without [`Lab::terminate_app`] first, that
    /// is a forced deletion: the endpoints vanish as if the pods had lost their label.
    pub async fn stop_app(&self, app: &str, node: &str) -> Result<()> {
        for name in self.node(node)?.app_pods(app) {
            self.stop_pod(&name, node).await?;
        }
        Ok(())
    }

    /// Replaces an application's pods on one node with a new one, which has other addresses.
    pub async fn replace_app(&self, app: &str, node: &str) -> Result<()> {
        let old = self.node(node)?.app_pods(app);
        self.run_app(app, &[node]).await?;
        for name in old {
            self.stop_pod(&name, node).await?;
        }
        Ok(())
    }

    /// Kills a Pod's server and removes the Pod.
    pub(crate) async fn stop_pod(&self, name: &str, node: &str) -> Result<()> {
        self.node(node)?.stop_pod(name)?;
        let pods: Api<Pod> = Api::default_namespaced(self.client());
        pods.delete(name, &DeleteParams::default().grace_period(0))
            .await?;
        Ok(())
    }

    /// Creates a Service of type LoadBalancer for the application of the same name, with port 80 over
    /// TCP and UDP, for both families. `spec` adds fields or replaces them.
    pub async fn create_load_balancer(&self, name: &str, spec: Value) -> Result<Service> {
        let mut service = json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": { "name": name },
            "spec": {
                "type": "LoadBalancer",
                "ipFamilyPolicy": "PreferDualStack",
                "selector": { "app": name },
                "ports": [
                    { "name": "tcp", "protocol": "TCP", "port": 80, "targetPort": APP_PORT },
                    { "name": "udp", "protocol": "UDP", "port": 80, "targetPort": APP_PORT },
                ],
            },
        });
        merge(&mut service, json!({ "spec": spec }));
        let services: Api<Service> = Api::default_namespaced(self.client());
        let service: Service = serde_json::from_value(service)?;
        Ok(services.create(&PostParams::default(), &service).await?)
    }

    /// Applies manifests with kubectl.
    pub fn apply(&self, manifests: &str) -> Result<()> {
        let mut child = self
            .cli("kubectl")
            .args(["apply", "-f", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot start kubectl")?;
        if let Some(mut stdin) = child.stdin.take() {
            stdin.write_all(manifests.as_bytes())?;
        }
        let done = child.wait_with_output()?;
        if !done.status.success() {
            bail!("kubectl apply: {}", String::from_utf8_lossy(&done.stderr).trim());
        }
        Ok(())
    }

    /// Creates the objects of all nodes, with the pod networks that the lab has routes for.
    pub(crate) async fn create_node_objects(client: &kube::Client, nodes: &[NodeAddresses]) -> Result<()> {
        let api: Api<NodeObject> = Api::all(client.clone());
        for node in nodes {
            let object = json!({
                "apiVersion": "v1",
                "kind": "Node",
                "metadata": {
                    "name": node.name(),
                    "labels": {
                        "kubernetes.io/hostname": node.name(),
                        "kubernetes.io/os": "linux",
                    },
                },
                "spec": {
                    "podCIDR": node.pod_network_v4(),
                    "podCIDRs": [node.pod_network_v4(), node.pod_network_v6()],
                },
            });
            let object: NodeObject = serde_json::from_value(object)?;
            api.create(&PostParams::default(), &object).await?;
        }
        Ok(())
    }

    /// Marks nodes Ready that have no agent.
    pub(crate) async fn report_nodes_ready(client: &kube::Client, nodes: &[NodeAddresses]) -> Result<()> {
        let api: Api<NodeObject> = Api::all(client.clone());
        for node in nodes {
            let lan = node.lan();
            let addresses = [lan.ipv4().into(), lan.ipv6().into()];
            agent::report_ready(&api, &node.name(), &addresses).await?;
        }
        Ok(())
    }

    /// Adds a Node object with these InternalIPs and no machine.
    pub async fn add_node_object(&self, name: &str, addresses: &[IpAddr]) -> Result<()> {
        let api: Api<NodeObject> = Api::all(self.client());
        let object = serde_json::from_value(json!({ "metadata": { "name": name } }))?;
        api.create(&PostParams::default(), &object).await?;
        agent::report_ready(&api, name, addresses).await
    }

    /// Applies a merge patch to a Service in `default`.
    pub async fn patch_service(&self, name: &str, patch: &Value) -> Result<()> {
        let services: Api<Service> = Api::default_namespaced(self.client());
        services
            .patch(name, &PatchParams::default(), &Patch::Merge(patch))
            .await?;
        Ok(())
    }

    /// Writes the addresses to a Service's status, for kube-proxy.
    pub async fn set_ingress(&self, service: &str, vips: &[IpAddr]) -> Result<()> {
        let ingress: Vec<_> = vips.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP"})).collect();
        let status = json!({"status": {"loadBalancer": {"ingress": ingress}}});
        let services: Api<Service> = Api::default_namespaced(self.client());
        let patch = Patch::Merge(status);
        services
            .patch_status(service, &PatchParams::default(), &patch)
            .await?;
        Ok(())
    }

    /// Sets or removes a label of a node.
    pub async fn label_node(&self, node: &str, label: &str, value: Option<&str>) -> Result<()> {
        let api: Api<NodeObject> = Api::all(self.client());
        let patch = json!({ "metadata": { "labels": { label: value } } });
        api.patch(node, &PatchParams::default(), &Patch::Merge(patch))
            .await?;
        Ok(())
    }

    /// Waits until the readiness of each named node equals `want`.
    pub async fn wait_nodes_ready(&self, names: &[String], want: bool) -> Result<()> {
        let api: Api<NodeObject> = Api::all(self.client());
        let what = format!(
            "{} {} Ready",
            names.join(", "),
            if want { "is" } else { "is not" }
        );
        let is_emulated = self.site.as_ref().is_some_and(|site| site.has_guest);
        eventually(
            Duration::from_secs(if is_emulated { 600 } else { 60 }),
            &what,
            async || {
                for name in names {
                    let node = api.get(name).await?;
                    let conditions = node
                        .status
                        .and_then(|status| status.conditions)
                        .unwrap_or_default();
                    let is_ready = conditions
                        .iter()
                        .any(|c| c.type_ == "Ready" && c.status == "True");
                    if is_ready != want {
                        bail!("{name} has the conditions {conditions:?}");
                    }
                }
                Ok(())
            },
        )
        .await
    }
}

/// Recursively merges `from` into `into`.
pub fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (key, value) in from {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (into, from) => *into = from,
    }
}
