//! A machine that is prepared for kubeadm: containerd, the images, and a kubelet service that is not started.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::NODES;
use crate::chart;
use crate::lab::artifacts::Artifacts;
use crate::lab::eventually;
use crate::lab::home::Home;
use crate::lab::kube_proxy::{self, ProxyMode};
use crate::lab::netns::Netns;
use crate::lab::network::{Lan, LanHost, NodeAddresses};
use crate::lab::nodes::machine::Machine;
use crate::lab::nodes::pod_node::PodNode;
use crate::lab::nodes::timers::Timers;
use crate::lab::process::{Launch, Process};

/// How long containerd may take to start and import the images.
const BOOT: Duration = Duration::from_secs(180);

/// Longer than kubeadm's own timeouts, whose errors name the cause.
const KUBEADM: Duration = Duration::from_secs(600);

/// One node of a [`super::KubeadmLab`]. Dropping it kills its processes.
#[derive(Debug)]
pub struct Node {
    home: Home,
    addresses: NodeAddresses,
    netns: Netns,
    /// The PATH of the node's commands.
    search_path: String,
    init: Process,
    kube_proxy: Option<Process>,
}

impl Node {
    /// Plugs the node in and starts its init.
    pub(super) fn boot(
        home: &Home,
        artifacts: &Artifacts,
        lan: &Lan,
        addresses: NodeAddresses,
    ) -> Result<Self> {
        let programs = artifacts.kubeadm_programs()?;
        let netns = Machine::on_lan(home.id(), lan, addresses, NODES)?.netns;
        let files = PodNode::new(home, addresses);
        let init = files.prepare_for_kubeadm(artifacts, &netns, &stand_ins().join("kubelet-service"))?;
        keep_pod_logs(&files, &home.logs().join(format!("pods-{}", addresses.name())))?;
        Ok(Self {
            home: home.clone(),
            addresses,
            netns,
            search_path: format!(
                "{}:{}:/usr/sbin:/usr/bin:/sbin:/bin",
                stand_ins().display(),
                programs.display()
            ),
            init: init.start(home)?,
            kube_proxy: None,
        })
    }

    /// Waits until the node is ready for kubeadm.
    pub(super) async fn wait_booted(&self) -> Result<()> {
        let service = PodNode::new(&self.home, self.addresses)
            .directory()
            .join("run/kubelet.pid");
        eventually(BOOT, &format!("{} has booted", self.name()), async || {
            let has_exited = self.init.exit_status()?.is_some();
            ensure!(
                has_exited || service.exists(),
                "the kubelet service is not running"
            );
            Ok(())
        })
        .await?;
        self.init.check_running()?;
        // kubeadm resolves the host name, and the lab has no DNS server.
        let hosts = format!("127.0.0.1 localhost\n{} {}", self.lan().ipv4(), self.name());
        self.exec(&["sh", "-c", &format!("echo '{hosts}' > /etc/hosts")])
            .map(drop)
    }

    /// Its name: `n1` and so on.
    pub fn name(&self) -> String {
        self.addresses.name()
    }

    /// Its IP and MAC addresses on the LAN.
    pub fn lan(&self) -> LanHost {
        self.addresses.lan()
    }

    /// Runs a command as root on the node and returns stdout. A non-zero exit is an error.
    pub fn exec(&self, command: &[&str]) -> Result<String> {
        let arguments = self.nsenter_arguments(command);
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        self.netns.exec("nsenter", &arguments)
    }

    /// Runs `kubeadm init` or `kubeadm join`, and returns its log.
    pub async fn kubeadm(&self, arguments: &[&str]) -> Result<String> {
        let kubeadm = Launch::new(format!("kubeadm-{}", self.name()), &self.netns, "nsenter")
            .args(self.nsenter_arguments(&["kubeadm"]))
            .args(arguments.iter().copied())
            // That check is about the host's kernel and cgroups. Level 5 logs the errors that kubeadm retries.
            .args(["--ignore-preflight-errors=SystemVerification", "--v=5"])
            .start(&self.home)?;
        let status = kubeadm.wait(KUBEADM).await?;
        self.init.check_running()?;
        ensure!(
            status.success(),
            "kubeadm exited with {status}; end of {}:\n{}",
            kubeadm.log().display(),
            kubeadm.last_lines(60)
        );
        kubeadm.read_log()
    }

    pub(super) fn start_kube_proxy(&mut self, artifacts: &Artifacts) -> Result<()> {
        let config = kube_proxy::configure(&self.home, self.addresses, ProxyMode::default(), Timers::Short)?;
        let launch = Launch::new(format!("kube-proxy-{}", self.name()), &self.netns, artifacts.kc())
            .args(["kube-proxy".to_owned(), format!("--config={}", config.display())]);
        self.kube_proxy = Some(launch.start(&self.home)?);
        Ok(())
    }

    /// Fails if its init or kube-proxy has exited.
    pub(super) fn check_running(&self) -> Result<()> {
        self.init.check_running()?;
        self.kube_proxy.iter().try_for_each(Process::check_running)
    }

    /// The environment is empty, because kubeadm would copy the host's proxy variables into its static pods.
    fn nsenter_arguments(&self, command: &[&str]) -> Vec<String> {
        // This is `unshare`, which stays outside the PID namespace of its child.
        let pid = self.init.pid();
        let enter = [
            format!("--mount=/proc/{pid}/ns/mnt"),
            format!("--uts=/proc/{pid}/ns/uts"),
            format!("--pid=/proc/{pid}/ns/pid_for_children"),
            "env".to_owned(),
            "--ignore-environment".to_owned(),
            format!("PATH={}", self.search_path),
        ];
        let command = command.iter().map(|word| (*word).to_owned());
        enter.into_iter().chain(command).collect()
    }
}

/// The directory of the scripts that replace systemd.
fn stand_ins() -> PathBuf {
    chart::source().join("tests/src/lab/kubeadm/bin")
}

/// Makes the kubelet write pod logs to `directory`, where they outlive the lab.
fn keep_pod_logs(files: &PodNode, directory: &Path) -> Result<()> {
    let link = files.pod_logs();
    fs::create_dir_all(link.parent().context("the pod logs have no parent")?)?;
    fs::create_dir_all(directory)
        .and_then(|()| symlink(directory, &link))
        .with_context(|| format!("cannot link {} to {}", link.display(), directory.display()))
}
