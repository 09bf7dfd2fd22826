//! `ferrolb-lab node-init`: the init process of a pod node.
//!
//! It mounts private directories over the paths that the kubelet, containerd and CNI plugins hard-code, starts the
//! node's daemons, and reaps orphaned processes.

use std::fs::{self, File};
use std::net::IpAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::mount::{MsFlags, mount};
use nix::sys::wait::{WaitStatus, wait};
use nix::unistd::Pid;

use super::cgroups;
use super::pod_node::{KUBELET_DROP_INS, RELEASED};
use crate::lab::eventually::eventually;

/// How long the lab may take to start its control plane.
const CONTROL_PLANE: Duration = Duration::from_secs(180);

/// Host-wide sysctls that the kubelet overwrites at start-up (`setupKernelTunables`).
pub const KUBELET_SYSCTLS: [&str; 6] = [
    "/proc/sys/kernel/keys/root_maxbytes",
    "/proc/sys/kernel/keys/root_maxkeys",
    "/proc/sys/kernel/panic",
    "/proc/sys/kernel/panic_on_oops",
    "/proc/sys/vm/overcommit_memory",
    "/proc/sys/vm/panic_on_oom",
];

/// Host-wide sysctls that Cilium's agent overwrites at start-up. Only a reboot would restore the first.
pub const CILIUM_SYSCTLS: [&str; 2] = [
    "/proc/sys/kernel/unprivileged_bpf_disabled",
    "/proc/sys/kernel/timer_migration",
];

/// Where a Cilium node sees its own cgroup v2 subtree. Cilium attaches its socket programs there.
pub(crate) const CILIUM_CGROUP: &str = "/run/node-cgroup";

/// Options of `ferrolb-lab node-init`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The node's name.
    #[arg(long)]
    name: String,
    /// The node's addresses on the LAN.
    #[arg(long, value_delimiter = ',')]
    addresses: Vec<IpAddr>,
    /// The directory of the node's files.
    #[arg(long)]
    directory: PathBuf,
    /// The node's cgroup, relative to the root of a hierarchy.
    #[arg(long)]
    cgroup: PathBuf,
    /// The log directory.
    #[arg(long)]
    logs: PathBuf,
    /// The multi-call Kubernetes binary.
    #[arg(long)]
    kc: PathBuf,
    /// The directory of containerd's programs.
    #[arg(long)]
    containerd: PathBuf,
    /// Archives of the images that the node should have.
    #[arg(long = "image")]
    images: Vec<PathBuf>,
    #[command(subcommand)]
    cluster: Cluster,
}

/// How the node joins a cluster.
#[derive(Clone, Debug, clap::Subcommand)]
enum Cluster {
    /// Start the kubelet and kube-proxy once the lab's control plane is ready.
    Lab {
        /// The kubelet's kubeconfig.
        #[arg(long)]
        kubeconfig: PathBuf,
        /// kube-proxy's configuration.
        #[arg(long)]
        kube_proxy: PathBuf,
    },
    /// Start only the kubelet. Cilium provides the pod network and replaces kube-proxy.
    Cilium {
        /// The kubelet's kubeconfig.
        #[arg(long)]
        kubeconfig: PathBuf,
    },
    /// Let kubeadm configure and start the kubelet.
    Kubeadm {
        /// The stand-in for the kubelet's systemd unit.
        #[arg(long)]
        service: PathBuf,
    },
}

impl Cluster {
    /// Real nodes have CPUs of their own. With a weight of 1, a speaker could wait hundreds of milliseconds behind the
    /// control planes and kubelets of other labs. With 100, Cilium's compilers would starve their own API server.
    fn cpu_weight(&self) -> u32 {
        match self {
            Self::Lab { .. } | Self::Kubeadm { .. } => 100,
            Self::Cilium { .. } => 2,
        }
    }
}

/// Runs until the node is powered off or one of its daemons exits.
pub async fn main(args: Args) -> Result<()> {
    fs::write("/proc/sys/kernel/hostname", &args.name).context("cannot set the host name")?;
    cgroups::create(&args.cgroup, args.cluster.cpu_weight())?;
    match args.cluster {
        Cluster::Lab { .. } => {
            args.mount()?;
            args.install_cni_config()?;
        }
        Cluster::Cilium { .. } => {
            // Cilium's pods would create /opt/cni and /lib/modules.
            args.overlay(&["/etc", "/opt", "/usr/lib", "/usr/libexec", "/var/lib"])?;
            args.mount()?;
            args.confine_cilium()?;
        }
        Cluster::Kubeadm { .. } => {
            args.mount_for_kubeadm()?;
            args.mount()?;
            args.install_cni_config()?;
        }
    }
    args.shadow_sysctls(&KUBELET_SYSCTLS)?;
    let mut others = vec![("containerd", args.start_containerd().await?)];
    args.import_images()?;
    if !matches!(args.cluster, Cluster::Kubeadm { .. }) {
        let released = args.directory.join(RELEASED);
        eventually(CONTROL_PLANE, "the control plane is ready", async || {
            fs::metadata(&released).context("no marker file yet")?;
            Ok(())
        })
        .await?;
    }
    if let Cluster::Lab { kube_proxy, .. } = &args.cluster {
        let mut command = Command::new(&args.kc);
        command.arg("kube-proxy").arg(flag("--config", kube_proxy));
        others.push(("kube-proxy", args.start("kube-proxy", &mut command)?));
    }
    let kubelet = args.start_kubelet()?;
    tokio::task::spawn_blocking(move || args.supervise(&others, kubelet)).await?
}

impl Args {
    fn mount(&self) -> Result<()> {
        // Pod volumes need mount propagation. It cannot reach the host, because this namespace was created with
        // private mounts.
        share(Path::new("/"))?;
        for path in ["var/lib/cni", "var/log", "run", "etc/cni"] {
            let own = self.directory.join(path);
            let seen = Path::new("/").join(path);
            for directory in [&own, &seen] {
                fs::create_dir_all(directory)
                    .with_context(|| format!("cannot create {}", directory.display()))?;
            }
            bind(&own, &seen)?;
        }
        for path in ["/var/lib/kubelet", "/var/lib/containerd"] {
            mount_new("tmpfs", path, "mode=755")?;
        }
        share(Path::new("/run"))?;
        fs::create_dir_all("/run/lock")?;
        fs::create_dir_all("/etc/cni/net.d")?;
        Ok(())
    }

    fn install_cni_config(&self) -> Result<()> {
        fs::copy(
            self.directory.join("cni.conflist"),
            "/etc/cni/net.d/10-lab.conflist",
        )?;
        Ok(())
    }

    /// Keeps Cilium's maps, socket programs and sysctls within the node.
    fn confine_cilium(&self) -> Result<()> {
        mount_new("bpf", "/sys/fs/bpf", "mode=700")?;
        fs::create_dir_all(CILIUM_CGROUP)?;
        bind(&cgroups::create_v2(&self.cgroup)?, Path::new(CILIUM_CGROUP))?;
        self.shadow_sysctls(&CILIUM_SYSCTLS)
    }

    /// Gives kubeadm empty directories.
    fn mount_for_kubeadm(&self) -> Result<()> {
        self.overlay(&["/etc", "/var/lib", "/usr/libexec"])?;
        for path in ["/etc/kubernetes", "/etc/ferrolb", "/var/lib/etcd"] {
            mount_new("tmpfs", path, "mode=700")?;
        }
        Ok(())
    }

    /// Keeps mount points and other new files under these directories off the host.
    fn overlay(&self, paths: &[&str]) -> Result<()> {
        for path in paths {
            let own = self.directory.join("overlay").join(path.trim_start_matches('/'));
            let (upper, work) = (own.join("upper"), own.join("work"));
            for directory in [&upper, &work] {
                fs::create_dir_all(directory)
                    .with_context(|| format!("cannot create {}", directory.display()))?;
            }
            let (upper, work) = (upper.display(), work.display());
            let layers = format!("lowerdir={path},upperdir={upper},workdir={work}");
            mount_new("overlay", path, &layers)?;
        }
        Ok(())
    }

    /// Mounts plain files over sysctls. Otherwise the host would, for one, reboot on a kernel oops.
    fn shadow_sysctls(&self, sysctls: &[&str]) -> Result<()> {
        for sysctl in sysctls {
            let shadow = self.directory.join(sysctl.trim_start_matches('/'));
            fs::create_dir_all(shadow.parent().unwrap_or(&self.directory))?;
            fs::write(&shadow, "-1").with_context(|| format!("cannot write {}", shadow.display()))?;
            bind(&shadow, Path::new(sysctl))?;
        }
        Ok(())
    }

    async fn start_containerd(&self) -> Result<Child> {
        let mut containerd = Command::new(self.containerd.join("containerd"));
        containerd
            .arg("--config")
            .arg(self.directory.join("containerd.toml"));
        let child = self.start("containerd", &mut containerd)?;
        let socket = "/run/containerd/containerd.sock";
        eventually(Duration::from_secs(60), "containerd listens", async || {
            UnixStream::connect(socket).with_context(|| format!("cannot connect to {socket}"))?;
            Ok(())
        })
        .await?;
        Ok(child)
    }

    fn import_images(&self) -> Result<()> {
        for image in &self.images {
            let mut ctr = Command::new(self.containerd.join("ctr"));
            ctr.args(["--namespace", "k8s.io", "images", "import"]).arg(image);
            let status = self.start("images", &mut ctr)?.wait()?;
            if !status.success() {
                bail!("importing {} failed with {status}", image.display());
            }
        }
        Ok(())
    }

    fn start_kubelet(&self) -> Result<Child> {
        let addresses: Vec<String> = self.addresses.iter().map(IpAddr::to_string).collect();
        let mut kubelet;
        match &self.cluster {
            Cluster::Lab { kubeconfig, .. } | Cluster::Cilium { kubeconfig } => {
                kubelet = Command::new(&self.kc);
                kubelet
                    .arg("kubelet")
                    .arg(flag("--config", &self.directory.join("kubelet.yaml")))
                    .arg(flag("--kubeconfig", kubeconfig));
            }
            Cluster::Kubeadm { service } => {
                kubelet = Command::new(service);
                kubelet
                    .arg(&self.kc)
                    .arg("kubelet")
                    .arg(flag("--config-dir", &self.directory.join(KUBELET_DROP_INS)));
            }
        }
        kubelet
            .arg(format!("--hostname-override={}", self.name))
            .arg(format!("--node-ip={}", addresses.join(",")))
            .arg("--v=2");
        self.start("kubelet", &mut kubelet)
    }

    /// Reaps children until a daemon exits. Restarts a killed kubelet, as a service manager would, and once a
    /// crashed one: in 1.34, a data race in `GetCapacity` occasionally makes the Go runtime abort at startup.
    fn supervise(&self, others: &[(&str, Child)], mut kubelet: Child) -> Result<()> {
        const GO_FATAL_ERROR: i32 = 2;
        let mut has_crashed = false;
        loop {
            let status = wait().context("cannot wait for the node's processes")?;
            let (WaitStatus::Exited(pid, _) | WaitStatus::Signaled(pid, ..)) = status else {
                continue;
            };
            let has_ended =
                |child: &Child| i32::try_from(child.id()).is_ok_and(|id| Pid::from_raw(id) == pid);
            if has_ended(&kubelet) && matches!(status, WaitStatus::Signaled(..)) {
                kubelet = self.start_kubelet()?;
                continue;
            }
            if has_ended(&kubelet) && status == WaitStatus::Exited(pid, GO_FATAL_ERROR) && !has_crashed {
                has_crashed = true;
                kubelet = self.start_kubelet()?;
                continue;
            }
            let programs = others.iter().map(|(name, child)| (*name, child));
            let mut programs = programs.chain([("kubelet", &kubelet)]);
            if let Some((name, _)) = programs.find(|(_, child)| has_ended(child)) {
                bail!("{name} exited ({status:?}); stopping the node");
            }
        }
    }

    /// Starts a program and appends its output to its log.
    fn start(&self, name: &str, command: &mut Command) -> Result<Child> {
        let path = self.logs.join(format!("{name}-{}.log", self.name));
        let log = File::options()
            .create(true)
            .append(true)
            .open(&path)
            .with_context(|| format!("cannot write {}", path.display()))?;
        let mut search = std::ffi::OsString::from(&self.containerd);
        search.push(":");
        search.push(std::env::var_os("PATH").unwrap_or_default());
        command
            // containerd looks for its shims there, kubelet and kube-proxy for nft and mount.
            .env("PATH", search)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .with_context(|| format!("cannot start {name}"))
    }
}

/// Mounts a new file system, and creates its mount point.
fn mount_new(kind: &str, path: &str, options: &str) -> Result<()> {
    fs::create_dir_all(path).with_context(|| format!("cannot create {path}"))?;
    mount(Some("lab"), path, Some(kind), MsFlags::empty(), Some(options))
        .with_context(|| format!("cannot mount {kind} on {path}"))
}

fn bind(source: &Path, target: &Path) -> Result<()> {
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .with_context(|| format!("cannot bind {}", target.display()))
}

/// Makes mounts under `path` propagate to pods.
fn share(path: &Path) -> Result<()> {
    let flags = MsFlags::MS_SHARED | MsFlags::MS_REC;
    mount(None::<&str>, path, None::<&str>, flags, None::<&str>)
        .with_context(|| format!("cannot share {}", path.display()))
}

fn flag(name: &str, path: &Path) -> String {
    format!("{name}={}", path.display())
}
