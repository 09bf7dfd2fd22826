//! Runs Debian's Prometheus on n1, and does the Prometheus Operator's job for the chart's objects.
//!
//! Debian's build has no Kubernetes service discovery, so the test lists the pods and passes them in files.

use std::fs;

use anyhow::{Context, Result};
use ferrolb_tests::chart;
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::process::{Launch, Process};
use serde_json::{Value, json};

const ADDRESS: &str = "127.0.0.1:9090";

/// Dropping it stops the server.
pub(super) struct Prometheus<'a> {
    lab: &'a Lab,
    monitor: Value,
    process: Process,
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
        let home = lab.home();
        let monitor = get(lab, &["podmonitor/ferrolb"])?["spec"].take();
        let rules = get(lab, &["prometheusrule/ferrolb"])?["spec"].take();
        fs::write(home.path("rules.yaml"), rules.to_string())?;
        let jobs: Vec<_> = items(&monitor["podMetricsEndpoints"])
            .map(scrape_config)
            .collect();
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yaml"],
            "scrape_configs": jobs,
        });
        fs::write(home.path("prometheus.yaml"), config.to_string())?;
        let program = lab.artifacts().prometheus().join("prometheus");
        let launch = Launch::new("prometheus", &lab.node("n1")?.netns()?, program).args([
            format!("--config.file={}", home.path("prometheus.yaml").display()),
            format!("--storage.tsdb.path={}", home.path("prometheus").display()),
            format!("--web.listen-address={ADDRESS}"),
        ]);
        let process = launch.start(home)?;
        Ok(Self {
            lab,
            monitor,
            process,
        })
    }

    /// Updates the targets to the pods and ports that the PodMonitor selects.
    pub(super) fn discover(&self) -> Result<()> {
        let labels = self.monitor["selector"]["matchLabels"].as_object();
        let labels = labels.context("the PodMonitor has no selector")?.iter();
        let selector: Vec<_> = labels
            .map(|(key, value)| format!("{key}={}", text(value)))
            .collect();
        let pods = get(self.lab, &["pods", "-l", &selector.join(",")])?;
        for endpoint in items(&self.monitor["podMetricsEndpoints"]) {
            let targets = items(&pods["items"]).filter_map(|pod| target(pod, &endpoint["port"]));
            let draft = self.lab.home().path("targets.new");
            fs::write(&draft, targets.collect::<Value>().to_string())?;
            fs::rename(draft, self.lab.home().path(&targets_file(endpoint)))?;
        }
        Ok(())
    }

    /// The samples of an instant query.
    pub(super) fn query(&self, query: &str) -> Result<Vec<Value>> {
        self.process.check_running()?;
        let (url, query) = (format!("http://{ADDRESS}/api/v1/query"), format!("query={query}"));
        let arguments = [
            "-sS",
            "--noproxy",
            "*",
            "--max-time",
            "20",
            "--data-urlencode",
            &query,
            &url,
        ];
        let text = self.lab.node("n1")?.exec("curl", &arguments)?;
        let answer: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
        let samples = answer["data"]["result"].as_array().cloned();
        samples.with_context(|| format!("{query}: {text}"))
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn targets_file(endpoint: &Value) -> String {
    format!("targets-{}.json", text(&endpoint["port"]))
}

fn scrape_config(endpoint: &Value) -> Value {
    let relabelings = endpoint["relabelings"].to_string();
    let relabelings = relabelings
        .replace("sourceLabels", "source_labels")
        .replace("targetLabel", "target_label");
    json!({
        "job_name": endpoint["port"],
        "honor_labels": endpoint["honorLabels"] == true,
        "file_sd_configs": [{"files": [targets_file(endpoint)], "refresh_interval": "1s"}],
        "relabel_configs": serde_json::from_str::<Value>(&relabelings).unwrap(),
    })
}

/// The pod's port of this name, with the labels of Kubernetes service discovery.
fn target(pod: &Value, port: &Value) -> Option<Value> {
    let mut ports = items(&pod["spec"]["containers"]).flat_map(|container| items(&container["ports"]));
    let port = &ports.find(|other| other["name"] == *port)?["containerPort"];
    let mut labels = json!({
        "pod": pod["metadata"]["name"],
        "__meta_kubernetes_pod_node_name": pod["spec"]["nodeName"],
    });
    for (key, value) in pod["metadata"]["labels"].as_object()? {
        let key = key.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        labels[format!("__meta_kubernetes_pod_label_{key}")] = value.clone();
    }
    let address = pod["status"]["podIP"].as_str()?;
    Some(json!({"targets": [format!("{address}:{port}")], "labels": labels}))
}
