//! Installs real Cilium as a lab's pod network, in place of kube-proxy.
//!
//! The user provides its chart and images, and nothing here builds or downloads them. `cilium/values.yaml` and
//! `node_init.rs` keep each agent from changing the machine that the nodes share.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Pod;
use kube::api::ListParams;
use kube::{Api, ResourceExt};

use super::node::NodeKind;
use super::node_init::CILIUM_CGROUP;
use super::{Lab, LabBuilder, eventually};

mod services;

pub use self::services::web_service;

/// The variable that names the directory of a [`Release`].
const VARIABLE: &str = "FERROLB_CILIUM_DIR";

/// The namespace of Cilium's pods and Leases.
pub const NAMESPACE: &str = "kube-system";

/// A node with this label runs no agent.
pub const NO_AGENT: &str = "ferrolb.test/no-cilium";

/// Every agent compiles its programs at startup, on CPUs that all nodes share.
const ROLLOUT: Duration = Duration::from_secs(600);

/// Cilium's chart and the images of its agent and operator.
#[derive(Clone, Debug)]
pub struct Release {
    chart: PathBuf,
    pub(super) images: Vec<PathBuf>,
}

/// How Cilium forwards packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// The chart's defaults: VXLAN, SNAT and masquerading with iptables.
    Default,
    /// Native routing, DSR, Maglev, BPF masquerading and BPF host routing.
    BpfHostRouting,
    /// The same, with `bpf.hostLegacyRouting=true`.
    LegacyHostRouting,
}

impl Release {
    /// Finds the archives in the directory that `FERROLB_CILIUM_DIR` names.
    pub fn from_env() -> Result<Self> {
        let Some(directory) = env::var_os(VARIABLE) else {
            bail!("{VARIABLE} is not set. Set it to a directory with Cilium's chart and images.");
        };
        let directory = Path::new(&directory);
        Self::find(directory).with_context(|| format!("{VARIABLE} is {}", directory.display()))
    }

    fn find(directory: &Path) -> Result<Self> {
        let (mut charts, mut images) = (Vec::new(), Vec::new());
        for entry in fs::read_dir(fs::canonicalize(directory)?)? {
            let path = entry?.path();
            match path.extension().and_then(|extension| extension.to_str()) {
                Some("tgz") => charts.push(path),
                Some("tar") => images.push(path),
                _ => {}
            }
        }
        let [chart] = charts.as_slice() else {
            bail!("it must hold one chart archive (*.tgz), but has {}", charts.len());
        };
        ensure!(!images.is_empty(), "it holds no image archive (*.tar)");
        let chart = chart.clone();
        Ok(Self { chart, images })
    }
}

impl Mode {
    /// The values that select it, for `--set`.
    fn values(self) -> Vec<&'static str> {
        let direct_server_return = [
            "routingMode=native",
            "autoDirectNodeRoutes=true",
            "ipv4NativeRoutingCIDR=10.244.0.0/16",
            "ipv6NativeRoutingCIDR=fd00:10:244::/56",
            "loadBalancer.mode=dsr",
            "loadBalancer.algorithm=maglev",
            "bpf.masquerade=true",
        ];
        match self {
            Self::Default => Vec::new(),
            Self::BpfHostRouting => direct_server_return.to_vec(),
            Self::LegacyHostRouting => [&direct_server_return[..], &["bpf.hostLegacyRouting=true"]].concat(),
        }
    }
}

impl LabBuilder {
    /// Makes the nodes run pods with Cilium and without kube-proxy, under Kubernetes' default timers.
    #[must_use]
    pub fn cilium(mut self, release: Release, mode: Mode) -> Self {
        self.kind = NodeKind::Pods;
        self.cilium = Some(release);
        self.cilium_values = mode.values();
        self.default_node_timers()
    }

    /// Adds a value to Cilium's chart, as with `--set`.
    #[must_use]
    pub fn cilium_value(mut self, value: &'static str) -> Self {
        self.cilium_values.push(value);
        self
    }
}

impl Lab {
    pub(super) async fn install_cilium(&self, release: &Release, settings: &[&str]) -> Result<()> {
        let values = self.home().path("cilium-values.yaml");
        fs::write(&values, include_str!("cilium/values.yaml"))?;
        let last_node = self.nodes().last().context("Cilium needs a node")?.name();
        let mut arguments = vec![
            "install".to_owned(),
            "cilium".to_owned(),
            release.chart.display().to_string(),
            format!("--namespace={NAMESPACE}"),
            format!("--values={}", values.display()),
            format!("--set=cgroup.hostRoot={CILIUM_CGROUP}"),
            // Tests fail the first nodes.
            format!(r"--set=operator.nodeSelector.kubernetes\.io/hostname={last_node}"),
        ];
        arguments.extend(settings.iter().map(|value| format!("--set={value}")));
        self.helm(arguments)?;
        self.wait_cilium().await
    }

    /// Changes values of the installed chart, as with `--set`, and waits until every agent has restarted.
    pub async fn configure_cilium(&self, values: &[&str]) -> Result<()> {
        let mut arguments = vec![
            "upgrade".to_owned(),
            "cilium".to_owned(),
            Release::from_env()?.chart.display().to_string(),
            format!("--namespace={NAMESPACE}"),
            "--reuse-values".to_owned(),
        ];
        arguments.extend(values.iter().map(|value| format!("--set={value}")));
        self.helm(arguments)?;
        self.wait_cilium().await
    }

    /// Waits until every node runs an agent of the current revision, with its programs loaded.
    pub async fn wait_cilium(&self) -> Result<()> {
        let sets: Api<DaemonSet> = Api::namespaced(self.client(), NAMESPACE);
        let nodes = Some(i32::try_from(self.nodes().len())?);
        let rolled_out = eventually(ROLLOUT, "Cilium's agents are ready", async || {
            if let Some(image) = self.missing_cilium_image().await? {
                return Ok(Err(image));
            }
            let set = sets.get("cilium").await?;
            let status = set.status.unwrap_or_default();
            let is_current = status.observed_generation == set.metadata.generation;
            let is_ready = status.updated_number_scheduled == nodes && status.number_available == nodes;
            ensure!(is_current && is_ready, "{status:?}");
            Ok(Ok(()))
        });
        if let Err(image) = rolled_out.await? {
            bail!("the chart needs the image {image}, but no archive in {VARIABLE} has that name");
        }
        // A restarted agent is Ready while it still compiles, and its predecessor's programs forward.
        let states = ["cilium-dbg", "endpoint", "list", "-o=jsonpath={[*].status.state}"];
        for node in self.nodes() {
            eventually(ROLLOUT, "the agent has loaded its programs", async || {
                let states = self.exec_in_cilium(&node.name(), &states).await?;
                let is_loaded = states.contains("ready") && states.split_whitespace().all(|it| it == "ready");
                ensure!(is_loaded, "the endpoints of {} are {states}", node.name());
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn missing_cilium_image(&self) -> Result<Option<String>> {
        let pods: Api<Pod> = Api::namespaced(self.client(), NAMESPACE);
        for pod in pods.list(&ListParams::default()).await? {
            let status = pod.status.unwrap_or_default();
            let containers = [status.init_container_statuses, status.container_statuses];
            for container in containers.into_iter().flatten().flatten() {
                let waiting = container.state.and_then(|state| state.waiting);
                if waiting.and_then(|waiting| waiting.reason).as_deref() == Some("ErrImageNeverPull") {
                    return Ok(Some(container.image));
                }
            }
        }
        Ok(None)
    }

    /// Runs a command in a node's agent, which is on the host network and has `bash` and `cilium-dbg`.
    pub async fn exec_in_cilium(&self, node: &str, command: &[&str]) -> Result<String> {
        let pods: Api<Pod> = Api::namespaced(self.client(), NAMESPACE);
        let on_node = ListParams::default()
            .labels("k8s-app=cilium")
            .fields(&format!("spec.nodeName={node}"));
        let pods = pods.list(&on_node).await?.items;
        let pod = pods
            .first()
            .with_context(|| format!("{node} has no agent"))?
            .name_any();
        let exec = ["-n", NAMESPACE, "exec", &pod, "-c", "cilium-agent", "--"];
        self.kubectl(exec.iter().chain(command))
    }
}
