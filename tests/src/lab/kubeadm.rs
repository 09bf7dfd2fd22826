//! A lab whose cluster the real kubeadm creates: three pod nodes and a client on the LAN.
//!
//! It has no other control plane and no management network, so the client reaches the API only through kubeadm's
//! control plane endpoint. The scripts in `kubeadm/bin` replace systemd.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Instant, UNIX_EPOCH};

use anyhow::{Context, Result};

pub use self::node::Node;
use super::artifacts::Artifacts;
use super::base::Base;
use super::clock;
use super::netns;
use super::network::{Lan, NodeAddresses};
use crate::chart;

mod config;
mod node;

const NODES: u8 = 3;

/// A running lab. Dropping it removes it.
#[derive(Debug)]
pub struct KubeadmLab {
    base: Base,
    nodes: Vec<Node>,
    started: Instant,
}

impl KubeadmLab {
    /// Boots the nodes and waits until they are ready for kubeadm.
    pub async fn start() -> Result<Self> {
        let mut lab = Self {
            base: Base::create(Artifacts::from_env()?, Lan::create)?,
            nodes: Vec::new(),
            started: clock::now(),
        };
        lab.stage("booting the nodes")?;
        for index in 1..=NODES {
            let node = Node::boot(&lab.home, &lab.artifacts, &lab.lan, NodeAddresses { index })?;
            lab.nodes.push(node);
        }
        for node in &lab.nodes {
            node.wait_booted().await?;
        }
        Ok(lab)
    }

    /// The nodes that are powered on.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Looks up a node that is powered on.
    pub fn node(&self, name: &str) -> Result<&Node> {
        let node = self.nodes.iter().find(|node| node.name() == name);
        node.with_context(|| format!("the lab has no running node {name}"))
    }

    /// Writes the configuration file of `kubeadm init`, and returns its path.
    pub fn write_configuration(&self, control_plane_endpoint: SocketAddr) -> Result<PathBuf> {
        let version =
            netns::output(Command::new(self.artifacts.kc()).args(["kubeadm", "version", "--output=short"]))?;
        let path = self.home.path("kubeadm.yaml");
        write(
            &path,
            &config::cluster_configuration(version.trim(), control_plane_endpoint),
        )?;
        Ok(path)
    }

    /// Copies a node's `admin.conf` to the client.
    pub fn copy_kubeconfig(&self, node: &str) -> Result<()> {
        let kubeconfig = self.node(node)?.exec(&["cat", "/etc/kubernetes/admin.conf"])?;
        fs::create_dir_all(self.home.path("pki"))?;
        write(&self.home.kubeconfig(), &kubeconfig)
    }

    /// Starts kube-proxy on every node, with the client's kubeconfig.
    pub fn start_kube_proxy(&mut self) -> Result<()> {
        fs::copy(self.home.kubeconfig(), self.home.pki("kube-proxy.kubeconfig"))
            .context("cannot copy the client's kubeconfig")?;
        for node in &mut self.nodes {
            node.start_kube_proxy(&self.base.artifacts)?;
        }
        Ok(())
    }

    /// Powers a node off. The link goes down first, so that peers receive nothing from the dying processes.
    pub fn power_off(&mut self, name: &str) -> Result<()> {
        self.lan.bridge.ip(&[&format!("link set {name} down")])?;
        self.nodes.retain(|node| node.name() != name);
        Ok(())
    }

    /// Fails if a program of a powered-on node has exited.
    pub fn check_running(&self) -> Result<()> {
        self.nodes.iter().try_for_each(Node::check_running)
    }

    /// kubectl or helm on the client, in the repository root.
    pub fn cli(&self, program: &str) -> Result<Command> {
        let tools = self.artifacts.tools();
        let mut command = self.lan.client.command(tools.join(program))?;
        command
            .current_dir(chart::source())
            .env_clear()
            .env("PATH", format!("{}:/usr/bin:/bin", tools.display()))
            .env("HOME", self.home.path("client"))
            .env("KUBECONFIG", self.home.kubeconfig());
        Ok(command)
    }

    /// Runs kubectl on the client and returns stdout. A non-zero exit is an error.
    pub fn kubectl<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Result<String> {
        netns::output(self.cli("kubectl")?.args(arguments))
    }

    /// Runs helm on the client and returns stdout. A non-zero exit is an error.
    pub fn helm<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Result<String> {
        netns::output(self.cli("helm")?.args(arguments))
    }

    /// Applies manifests with kubectl.
    pub fn apply(&self, manifests: &str) -> Result<()> {
        let path = self.home.path("applied.yaml");
        write(&path, manifests)?;
        netns::run(self.cli("kubectl")?.args(["apply", "--filename"]).arg(path))
    }

    /// Prints a line of progress with the time in UTC, and appends it to `stages.log`.
    #[allow(clippy::print_stderr, reason = "shows how far a failed test got")]
    pub fn stage(&self, text: &str) -> Result<()> {
        let now = clock::wall_clock().duration_since(UNIX_EPOCH)?.as_secs();
        let (hour, minute, second) = (now / 3600 % 24, now / 60 % 60, now % 60);
        let elapsed = self.started.elapsed().as_secs_f64();
        let line = format!("{hour:02}:{minute:02}:{second:02} {elapsed:6.1} s  {text}");
        eprintln!("{line}");
        let mut log = File::options()
            .create(true)
            .append(true)
            .open(self.home.log("stages"))?;
        Ok(writeln!(log, "{line}")?)
    }

    /// Writes the cluster's objects and each node's network state to `state.log`, or the errors in their place.
    pub fn save_state(&self) -> Result<()> {
        let kinds = "nodes,pods,services,endpointslices,leases,events";
        let objects = self.kubectl([
            "get",
            kinds,
            "--all-namespaces",
            "--output=wide",
            "--request-timeout=3s",
        ]);
        let script = "hostname; ip address; ip neighbor; nft list ruleset";
        let nodes = self.nodes.iter().map(|node| node.exec(&["sh", "-c", script]));
        let parts: Vec<_> = std::iter::once(objects)
            .chain(nodes)
            .map(|part| part.unwrap_or_else(|error| format!("{error:#}")))
            .collect();
        write(&self.home.log("state"), &parts.join("\n\n"))
    }
}

impl Deref for KubeadmLab {
    type Target = Base;

    fn deref(&self) -> &Self::Target {
        &self.base
    }
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}
