//! Runs Prometheus on n1, and does the Prometheus Operator's job for the chart's objects.

use anyhow::{Context, Result};
use ferrolb_tests::chart;
use ferrolb_tests::lab::Lab;
use serde_json::{Value, json};

use crate::prometheus::Server;

/// Dropping it stops the server.
pub(super) struct Prometheus<'a> {
    lab: &'a Lab,
    monitor: Value,
    server: Server,
}

/// Installs the operator's two kinds, without schemas.
pub(super) fn install_crds(lab: &Lab) -> Result<()> {
    for kind in ["PodMonitor", "PrometheusRule"] {
        let plural = format!("{}s", kind.to_lowercase());
        let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let crd = json!({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.monitoring.coreos.com")},
            "spec": {
                "group": "monitoring.coreos.com",
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
            },
        });
        lab.apply(&crd.to_string())?;
    }
    lab.kubectl(["wait", "crd", "--all", "--for=condition=Established"])?;
    Ok(())
}

/// Reads an object or a list from the release's namespace.
pub(super) fn get(lab: &Lab, what: &[&str]) -> Result<Value> {
    let text = lab.kubectl(["get", "-n", chart::NAMESPACE, "-o=json"].iter().chain(what))?;
    Ok(serde_json::from_str(&text)?)
}

/// The elements of a JSON array, or none.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

impl<'a> Prometheus<'a> {
    pub(super) fn start(lab: &'a Lab) -> Result<Self> {
        let monitor = get(lab, &["podmonitor/ferrolb"])?["spec"].take();
        let rules = get(lab, &["prometheusrule/ferrolb"])?["spec"].take();
        let jobs: Vec<_> = items(&monitor["podMetricsEndpoints"])
            .enumerate()
            .map(scrape_config)
            .collect();
        let server = Server::start(lab.home(), &lab.node("n1")?.netns()?, &rules, jobs)?;
        Ok(Self { lab, monitor, server })
    }

    /// Updates the targets to the pods and ports that the PodMonitor selects.
    pub(super) fn discover(&self) -> Result<()> {
        let labels = self.monitor["selector"]["matchLabels"].as_object();
        let labels = labels.context("the PodMonitor has no selector")?.iter();
        let selector: Vec<_> = labels
            .map(|(key, value)| format!("{key}={}", text(value)))
            .collect();
        let pods = get(self.lab, &["pods", "-l", &selector.join(",")])?;
        for (job, endpoint) in items(&self.monitor["podMetricsEndpoints"]).enumerate() {
            let targets = items(&pods["items"]).filter_map(|pod| target(pod, &endpoint["port"]));
            self.server.set_targets(&job.to_string(), &targets.collect())?;
        }
        Ok(())
    }

    /// The samples of an instant query.
    pub(super) fn query(&self, query: &str) -> Result<Vec<Value>> {
        self.server.query(query)
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn scrape_config((job, endpoint): (usize, &Value)) -> Value {
    let relabelings = endpoint["relabelings"].to_string();
    let relabelings = relabelings
        .replace("sourceLabels", "source_labels")
        .replace("targetLabel", "target_label");
    json!({
        "job_name": job.to_string(),
        "honor_labels": endpoint["honorLabels"] == true,
        "relabel_configs": serde_json::from_str::<Value>(&relabelings).unwrap(),
    })
}

/// The pod's port of this name, or without a name its bare address, with the labels of Kubernetes service discovery.
fn target(pod: &Value, port: &Value) -> Option<Value> {
    let (container, ip) = (&pod["spec"]["containers"][0], pod["status"]["podIP"].as_str()?);
    let address = match port {
        Value::Null => ip.to_owned(),
        name => {
            let port = items(&container["ports"]).find(|it| it["name"] == *name)?;
            format!("{ip}:{}", port["containerPort"])
        }
    };
    let mut labels = json!({
        "pod": pod["metadata"]["name"],
        "__meta_kubernetes_pod_ip": ip,
        "__meta_kubernetes_pod_container_name": container["name"],
        "__meta_kubernetes_pod_node_name": pod["spec"]["nodeName"],
    });
    for (key, value) in pod["metadata"]["labels"].as_object()? {
        let key = key.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        labels[format!("__meta_kubernetes_pod_label_{key}")] = value.clone();
    }
    Some(json!({"targets": [address], "labels": labels}))
}
