//! Prepares the files of a pod node, which runs the upstream kubelet with Debian's containerd, runc and
//! CNI plugins.
//!
//! The node has its own mount, UTS and PID namespaces, with `node_init.rs` as PID 1. Killing that process emulates
//! a power loss, because the kernel then kills all others, including pods.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::cgroups;
use super::kube_proxy::{self, ProxyMode};
use super::timers::Timers;
use crate::lab::artifacts::{Artifacts, lab_program};
use crate::lab::home::Home;
use crate::lab::netns::{self, Netns};
use crate::lab::network::NodeAddresses;
use crate::lab::process::Launch;
use crate::lab::teardown;

/// The files of one node.
#[derive(Clone, Debug)]
pub(crate) struct PodNode {
    home: Home,
    node: NodeAddresses,
}

impl PodNode {
    pub(crate) fn new(home: &Home, node: NodeAddresses) -> Self {
        Self {
            home: home.clone(),
            node,
        }
    }

    /// Writes the configuration and returns the init command.
    pub(crate) fn prepare(
        &self,
        artifacts: &Artifacts,
        netns: &Netns,
        proxy: ProxyMode,
        timers: Timers,
    ) -> Result<Launch> {
        let init = self.prepare_runtime(artifacts, netns, DEBIAN_CNI_PLUGINS)?;
        let kubeconfig = self.configure_kubelet(timers)?;
        let kube_proxy = kube_proxy::configure(&self.home, self.node, proxy, timers)?;
        Ok(init.args([
            "lab".to_owned(),
            flag("kubeconfig", &kubeconfig),
            flag("kube-proxy", &kube_proxy),
        ]))
    }

    /// Like [`PodNode::prepare`], for a node that gets its CNI plugin from Cilium and has no kube-proxy.
    pub(crate) fn prepare_for_cilium(
        &self,
        artifacts: &Artifacts,
        netns: &Netns,
        images: &[PathBuf],
        timers: Timers,
    ) -> Result<Launch> {
        let init = self.prepare_runtime(artifacts, netns, "/opt/cni/bin")?;
        let kubeconfig = self.configure_kubelet(timers)?;
        Ok(init
            .args(images.iter().map(|image| flag("image", image)))
            .args(["cilium".to_owned(), flag("kubeconfig", &kubeconfig)]))
    }

    /// Writes the kubelet's configuration, and returns the path of its kubeconfig.
    fn configure_kubelet(&self, timers: Timers) -> Result<PathBuf> {
        self.write(
            "kubelet.yaml",
            &(self.kubelet_settings(timers) + &self.kubelet_security()),
        )?;
        Ok(self.home.pki(&format!("node-{}.kubeconfig", self.node.name())))
    }

    /// Like [`PodNode::prepare`], for a node whose kubelet kubeadm configures and `service` runs.
    pub(crate) fn prepare_for_kubeadm(
        &self,
        artifacts: &Artifacts,
        netns: &Netns,
        service: &Path,
    ) -> Result<Launch> {
        let init = self.prepare_runtime(artifacts, netns, DEBIAN_CNI_PLUGINS)?;
        // A drop-in, because kubeadm gives all nodes the same configuration and each needs its own `cgroupRoot`.
        fs::create_dir_all(self.directory().join(KUBELET_DROP_INS))?;
        self.write(
            &format!("{KUBELET_DROP_INS}/lab.conf"),
            &self.kubelet_settings(Timers::Short),
        )?;
        let images = artifacts.kubeadm_images()?;
        Ok(init
            .args(images.iter().map(|image| flag("image", image)))
            .args(["kubeadm".to_owned(), flag("service", service)]))
    }

    /// Writes the configuration of containerd and CNI, and returns the init command without its subcommand.
    fn prepare_runtime(&self, artifacts: &Artifacts, netns: &Netns, cni_plugins: &str) -> Result<Launch> {
        fs::create_dir_all(self.directory())
            .with_context(|| format!("cannot create {}", self.directory().display()))?;
        if netns.is_in_guest() {
            // Sockets and FIFOs do not work on the shared directory.
            let run = self.directory().join("run").display().to_string();
            netns.exec("mount", &["--mkdir", "--types=tmpfs", "run", &run])?;
        }
        self.write("containerd.toml", &containerd_config(cni_plugins))?;
        // containerd replaces an empty file with the host's, which may link into the hidden /run.
        self.write("resolv.conf", "nameserver 127.0.0.1\n")?;
        self.write("cni.conflist", &self.cni_config())?;
        let lan = self.node.lan();
        let mut launch = Launch::new(format!("node-{}", self.node.name()), netns, "unshare")
            .args(["--mount", "--uts", "--pid", "--fork", "--kill-child"])
            .args(["--mount-proc", "--propagation=private"])
            .args([lab_program()?.into_os_string(), "node-init".into()])
            .args([
                format!("--name={}", self.node.name()),
                format!("--addresses={},{}", lan.ipv4(), lan.ipv6()),
                flag("directory", &self.directory()),
                flag("cgroup", &self.cgroup()),
                flag("logs", self.home.logs()),
                flag("kc", &artifacts.kc()),
                flag("containerd", &artifacts.containerd()),
            ]);
        for image in artifacts.images()? {
            launch = launch.args([flag("image", &image)]);
        }
        Ok(launch)
    }

    /// Signals to init that the API server is ready and the Node exists.
    pub(crate) fn release(&self) -> Result<()> {
        let path = self.directory().join(RELEASED);
        fs::write(&path, "").with_context(|| format!("cannot write {}", path.display()))
    }

    /// Removes a powered-off node's cgroups and files.
    pub(crate) async fn clean(&self) -> Result<()> {
        for cgroup in cgroups::directories(&self.cgroup()) {
            teardown::remove_cgroup(&cgroup).await?;
        }
        fs::remove_dir_all(self.directory())
            .with_context(|| format!("cannot remove {}", self.directory().display()))
    }

    /// Imports an image archive into the running node.
    pub(crate) fn load_image(&self, artifacts: &Artifacts, archive: &Path) -> Result<()> {
        netns::run(
            Command::new(artifacts.containerd().join("ctr"))
                .arg("--address")
                .arg(self.directory().join("run/containerd/containerd.sock"))
                .args(["--namespace", "k8s.io", "images", "import"])
                .arg(archive),
        )
    }

    /// Sends a signal to every process of every pod.
    pub(crate) fn signal_pods(&self, signal: Signal) -> Result<()> {
        for pid in cgroups::processes(&self.cgroup().join("kubepods"))? {
            // A container's other processes end with its first.
            let _ = kill(Pid::from_raw(pid), signal);
        }
        Ok(())
    }

    /// Sends a signal to the speaker in its pod.
    pub(crate) fn signal_speaker(&self, signal: Signal) -> Result<()> {
        Ok(kill(self.pod_process("ferrolb-speaker")?, signal)?)
    }

    /// A pod's process whose command line contains the text.
    pub(crate) fn pod_process(&self, text: &str) -> Result<Pid> {
        let matches = |pid: &i32| {
            let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            command.replace('\0', " ").contains(text)
        };
        let pid = cgroups::processes(&self.cgroup().join("kubepods"))?
            .into_iter()
            .find(matches);
        let pid = pid.with_context(|| format!("no pod on {} runs {text}", self.node.name()))?;
        Ok(Pid::from_raw(pid))
    }

    /// Sends the kubelet a signal. If it exits, the node's init starts another.
    pub(crate) fn signal_kubelet(&self, signal: Signal) -> Result<()> {
        let kubeconfig = self.home.pki(&format!("node-{}.kubeconfig", self.node.name()));
        let kubeconfig = format!("--kubeconfig={}", kubeconfig.display());
        for process in fs::read_dir("/proc")? {
            let process = process?;
            // The file is missing for non-process entries and for processes that have exited.
            let command = fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
            let mut words = command.split('\0');
            if words.any(|word| Path::new(word).ends_with("kubelet")) && words.any(|word| word == kubeconfig)
            {
                let pid = process.file_name().to_string_lossy().parse()?;
                return kill(Pid::from_raw(pid), signal).context("cannot signal the kubelet");
            }
        }
        bail!("{} has no kubelet", self.node.name());
    }

    /// The kubelet's pod log directory. Logs are deleted with their pod.
    pub(crate) fn pod_logs(&self) -> PathBuf {
        self.directory().join("var/log/pods")
    }

    /// The node's files. Its `run` is the node's `/run`.
    pub(crate) fn directory(&self) -> PathBuf {
        self.home.path("node").join(self.node.name())
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        let path = self.directory().join(name);
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
    }

    fn cgroup(&self) -> PathBuf {
        Path::new(&self.home.id().cgroup()).join(self.node.name())
    }

    /// `cgroupsPerQOS` puts pod cgroups under the node's instead of containerd's default, so that they are removed
    /// with the node.
    fn kubelet_settings(&self, timers: Timers) -> String {
        format!(
            "\
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
cgroupRoot: /{cgroup}
failCgroupV1: false
cgroupsPerQOS: true
enforceNodeAllocatable: []
failSwapOn: false
address: 0.0.0.0
resolvConf: {resolv}
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: {{memory.available: 10Mi, nodefs.available: \"0%\", imagefs.available: \"0%\", \
             nodefs.inodesFree: \"0%\", imagefs.inodesFree: \"0%\"}}
{timers}
maxPods: 50
oomScoreAdj: 0
maxOpenFiles: 20000
",
            timers = timers.kubelet(),
            cgroup = self.cgroup().display(),
            resolv = self.directory().join("resolv.conf").display(),
        )
    }

    /// The rest of the kubelet's configuration, with the lab's certificates.
    fn kubelet_security(&self) -> String {
        let name = self.node.name();
        format!(
            "\
authentication: {{anonymous: {{enabled: false}}, webhook: {{enabled: true}}, x509: {{clientCAFile: {ca}}}}}
authorization: {{mode: Webhook}}
tlsCertFile: {crt}
tlsPrivateKeyFile: {key}
",
            ca = self.home.pki("ca.crt").display(),
            crt = self.home.pki(&format!("kubelet-{name}.crt")).display(),
            key = self.home.pki(&format!("kubelet-{name}.key")).display(),
        )
    }

    fn cni_config(&self) -> String {
        let (ipv4, ipv6) = (self.node.pod_network_v4(), self.node.pod_network_v6());
        serde_json::json!({
            "cniVersion": "1.0.0",
            "name": "lab",
            "plugins": [
                { "type": "ptp", "ipMasq": false, "mtu": 1500, "ipam": {
                    "type": "host-local",
                    "ranges": [[{ "subnet": ipv4 }], [{ "subnet": ipv6 }]],
                    "routes": [{ "dst": "0.0.0.0/0" }, { "dst": "::/0" }],
                }},
                { "type": "portmap", "capabilities": { "portMappings": true } },
            ],
        })
        .to_string()
    }
}

const DEBIAN_CNI_PLUGINS: &str = "/usr/lib/cni";

/// The file whose presence lets the kubelet start.
pub(crate) const RELEASED: &str = "released";

/// The directory of the settings that override kubeadm's.
pub(crate) const KUBELET_DROP_INS: &str = "kubelet.d";

fn flag(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}

/// Accepted by containerd 1.6 and 2.
fn containerd_config(cni_plugins: &str) -> String {
    format!(
        "\
version = 2
disabled_plugins = [\"io.containerd.snapshotter.v1.btrfs\", \"io.containerd.snapshotter.v1.zfs\", \
     \"io.containerd.snapshotter.v1.devmapper\", \"io.containerd.snapshotter.v1.aufs\"]
[grpc]
  address = \"/run/containerd/containerd.sock\"
[plugins.\"io.containerd.grpc.v1.cri\"]
  sandbox_image = \"ferrolb.test/pause:1\"
  # Lowering a score needs a capability that a container or a small machine's root may lack.
  restrict_oom_score_adj = true
  [plugins.\"io.containerd.grpc.v1.cri\".containerd]
    snapshotter = \"overlayfs\"
    [plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.runc]
      runtime_type = \"io.containerd.runc.v2\"
      [plugins.\"io.containerd.grpc.v1.cri\".containerd.runtimes.runc.options]
        SystemdCgroup = false
  [plugins.\"io.containerd.grpc.v1.cri\".cni]
    bin_dir = \"{cni_plugins}\"
    conf_dir = \"/etc/cni/net.d\"
"
    )
}
