//! The user's cluster, through kubectl.

use std::io::{self, Write};
use std::net::IpAddr;
use std::process::Command;

use anyhow::{Context, Result, anyhow};
use clap::ValueEnum;
use serde_json::Value;

use crate::packaging::arch::Arch;
use crate::packaging::chart::NAMESPACE;
use crate::process;

pub(super) struct Cluster {
    /// Read once, because the user may switch contexts during the build.
    pub(super) context: String,
    pub(super) version: String,
}

/// What a Node's status says about its machine.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) architecture: String,
    /// Its IP addresses, the internal ones first.
    pub(super) addresses: Vec<String>,
    pub(super) boot_id: String,
    pub(super) is_ready: bool,
    /// As in `containerd://2.1.4`.
    pub(super) runtime: String,
    pub(super) system: String,
}

impl Node {
    pub(super) fn parse(node: &Value) -> Self {
        let info = |field: &str| text(node, &format!("/status/nodeInfo/{field}")).to_owned();
        let of_type =
            |kind| entries(node, "/status/addresses").filter(move |entry| text(entry, "/type") == kind);
        let addresses = of_type("InternalIP").chain(of_type("ExternalIP"));
        let addresses = addresses.filter_map(|entry| text(entry, "/address").parse::<IpAddr>().ok());
        Self {
            name: text(node, "/metadata/name").to_owned(),
            architecture: info("architecture"),
            addresses: addresses.map(|address| address.to_string()).collect(),
            boot_id: info("bootID"),
            is_ready: is_ready(node),
            runtime: info("containerRuntimeVersion"),
            system: info("osImage"),
        }
    }

    pub(super) fn arch(&self) -> Result<Arch> {
        let Self {
            name, architecture, ..
        } = self;
        Arch::from_str(architecture, false).map_err(|_| {
            anyhow!(
                "node {name} has the architecture {architecture:?}, and FerroLB needs amd64 or arm64. Pass --arch, and keep \
                 the pods off that node with speaker.nodeSelector and controller.nodeSelector"
            )
        })
    }
}

impl Cluster {
    pub(super) fn current() -> Result<Self> {
        process::require("kubectl", "Install it, and point it to your cluster")?;
        let context = process::output(Command::new("kubectl").args(["config", "current-context"]));
        let context = context
            .context("kubectl has no current context. Set KUBECONFIG")?
            .trim()
            .to_owned();
        let version =
            process::output(Command::new("kubectl").args(["get", "--raw=/version", "--request-timeout=15s"]));
        let version: Value = version
            .with_context(|| format!("cannot reach the cluster of context {context}"))?
            .parse()?;
        let version = version
            .get("gitVersion")
            .and_then(Value::as_str)
            .context("the API server reports no version")?;
        Ok(Self {
            context,
            version: version.to_owned(),
        })
    }

    /// Runs kubectl and returns stdout.
    pub(super) fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        process::output(self.command().args(arguments))
    }

    /// Applies a manifest, which must fit into a pipe's buffer.
    pub(super) fn apply(&self, manifest: &str) -> Result<()> {
        let (reader, mut writer) = io::pipe()?;
        writer.write_all(manifest.as_bytes())?;
        drop(writer);
        let arguments = [
            "apply",
            "--server-side",
            "--force-conflicts",
            "--field-manager=ferrolb-install",
            "-f",
            "-",
        ];
        process::output(self.command().args(arguments).stdin(reader)).map(drop)
    }

    /// The nodes that run Linux.
    pub(super) fn nodes(&self) -> Result<Vec<Node>> {
        let nodes = self.kubectl(&["get", "nodes", "--selector=kubernetes.io/os=linux", "-o=json"])?;
        Ok(entries(&nodes.parse()?, "/items").map(Node::parse).collect())
    }

    /// The image tag of the speakers; empty before the first installation.
    pub(super) fn running_tag(&self) -> Result<String> {
        let path = "-o=jsonpath={.spec.template.spec.containers[0].image}";
        let image = self.kubectl(&["get", "daemonset", "ferrolb-speaker", "--ignore-not-found", path])?;
        Ok(image.rsplit(':').next().unwrap_or_default().to_owned())
    }

    /// Their names, separated by spaces. Omits those with the strategy OnDelete, which have no rollout.
    pub(super) fn rolling_daemon_sets(&self) -> Result<String> {
        let rolling = r#"-o=jsonpath={.items[?(@.spec.updateStrategy.type=="RollingUpdate")].metadata.name}"#;
        self.kubectl(&["get", "daemonsets", "-l=app.kubernetes.io/name=ferrolb", rolling])
    }

    pub(super) fn wait_for_daemon_sets(&self) -> Result<()> {
        for name in self.rolling_daemon_sets()?.split_whitespace() {
            self.kubectl(&["rollout", "status", "daemonset", name, "--timeout=5m"])?;
        }
        Ok(())
    }

    fn command(&self) -> Command {
        let mut kubectl = Command::new("kubectl");
        kubectl.args(["--context", &self.context, "--namespace", NAMESPACE]);
        kubectl
    }
}

/// Whether a Node or a Pod has the condition Ready.
pub(super) fn is_ready(object: &Value) -> bool {
    entries(object, "/status/conditions")
        .any(|condition| text(condition, "/type") == "Ready" && text(condition, "/status") == "True")
}

/// The elements of an array in an object; none if it is missing.
pub(super) fn entries<'a>(object: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    object
        .pointer(pointer)
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
}

/// A string in an object; empty if it is missing.
pub(super) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}
