//! A lab node. The submodules control its power, links, speaker and pods.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::app::AppPod;
use super::guest::Arch;
use super::kube_proxy::{self, ProxyMode};
use super::machine::Machine;
use super::pod_node::PodNode;
use super::timers::Timers;
use crate::lab::artifacts::{Artifacts, lab_program};
use crate::lab::home::Home;
use crate::lab::host::Host;
use crate::lab::netns::Netns;
use crate::lab::network::{Lan, LanHost, NodeAddresses};
use crate::lab::process::{Launch, Process};
use crate::oracle::{Cause, NodeEvent, Oracle, Watched};

mod apps;
mod datapath;
mod power;
mod programs;
mod speaker;

pub use self::programs::Program;

/// State shared by all nodes of a lab.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) home: Home,
    pub(crate) artifacts: Artifacts,
    pub(crate) lan: Lan,
    pub(crate) control_plane: Netns,
    pub(crate) proxy: ProxyMode,
    pub(crate) kind: NodeKind,
    pub(crate) nodes: u8,
    pub(crate) has_guest: bool,
    pub(crate) has_virtual_time: bool,
    pub(crate) keeps_nodes_ready: bool,
    pub(crate) timers: Timers,
    /// The images of Cilium, if it is the pod network.
    pub(crate) cilium_images: Option<Vec<PathBuf>>,
    pub(crate) oracle: Oracle,
}

impl Site {
    /// The number of nodes whose pods the lab routes itself. Cilium adds its own routes.
    pub(crate) fn routed_nodes(&self) -> u8 {
        if self.cilium_images.is_some() {
            0
        } else {
            self.nodes
        }
    }
}

/// How a node runs programs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum NodeKind {
    /// As plain processes in the node's namespace; quick to start and easy to freeze, kill and inspect.
    #[default]
    Processes,
    /// As pods, with a real kubelet and containerd.
    Pods,
    /// Only a speaker. Nodes are always Ready and have no kube-proxy.
    Bare,
}

/// One node of a lab.
#[derive(Debug)]
pub struct Node {
    site: Arc<Site>,
    pub(crate) addresses: NodeAddresses,
    guest: Option<Arch>,
    proxy_mode: Mutex<ProxyMode>,
    state: Mutex<State>,
}

/// A node's current state. The definitions of FerroLB's programs and of pods survive a power loss.
#[derive(Debug, Default)]
struct State {
    running: Option<Running>,
    /// The powered-off machine, kept until the next boot. Removing a namespace takes a global kernel lock, which
    /// would slow the peers' failure detection.
    dead: Option<Machine>,
    speaker: Option<Launch>,
    has_datapath: bool,
    proxy: datapath::Settings,
    pods: Vec<AppPod>,
}

/// A powered-on node. The processes are declared before the machine, so that they are dropped first.
#[derive(Debug)]
struct Running {
    speaker: Option<Process>,
    /// A killed speaker whose sockets the kernel may still be closing: it takes half a second.
    killed: Option<Process>,
    /// `ferrolb-proxy`.
    datapath: Option<Process>,
    /// kube-proxy and agent, or the init of a node that runs pods.
    programs: Vec<Process>,
    machine: Machine,
}

impl Node {
    pub(crate) fn new(site: &Arc<Site>, addresses: NodeAddresses, guest: Option<(Arch, ProxyMode)>) -> Self {
        Self {
            site: Arc::clone(site),
            addresses,
            guest: guest.map(|(arch, _)| arch),
            proxy_mode: Mutex::new(guest.map_or(site.proxy, |(_, mode)| mode)),
            state: Mutex::default(),
        }
    }

    /// Its name: `n1` and so on.
    pub fn name(&self) -> String {
        self.addresses.name()
    }

    /// Its IP and MAC addresses on the LAN.
    pub fn lan(&self) -> LanHost {
        self.addresses.lan()
    }

    /// The binaries that it can run.
    pub fn artifacts(&self) -> Artifacts {
        self.site.artifacts.for_arch(self.guest.unwrap_or(Arch::HOST))
    }

    /// Its address on the management network.
    pub fn management(&self) -> Ipv4Addr {
        self.addresses.management()
    }

    /// Its namespace; fails while the power is off.
    pub fn netns(&self) -> Result<Netns> {
        Ok(self.running()?.machine.netns.clone())
    }

    /// The node as a client, for requests that originate on it.
    pub fn as_host(&self) -> Result<Host> {
        Ok(Host::new(&self.netns()?))
    }

    /// Runs a command on the node and returns stdout. A non-zero exit is an error.
    pub fn exec(&self, program: &str, arguments: &[&str]) -> Result<String> {
        self.netns()?.exec(program, arguments)
    }

    /// Imports an image archive into a node that runs pods.
    pub fn load_image(&self, archive: &Path) -> Result<()> {
        self.pod_node().load_image(&self.site.artifacts, archive)
    }

    /// A process of one of its pods whose command line contains the text.
    pub fn pod_process(&self, text: &str) -> Result<Pid> {
        self.pod_node().pod_process(text)
    }

    /// The directory in which a pod node's kubelet keeps the logs of its current pods.
    pub fn pod_logs(&self) -> PathBuf {
        self.pod_node().pod_logs()
    }

    /// Restarts a pod node's kubelet, which then requests new tokens.
    pub fn restart_kubelet(&self) -> Result<()> {
        self.pod_node().signal_kubelet(Signal::SIGKILL)
    }

    /// Removes a pod node's CNI configuration. Its kubelet then reports NotReady itself, as when containerd fails.
    pub fn break_runtime(&self) -> Result<()> {
        let path = self.pod_node().directory().join("etc/cni/net.d/10-lab.conflist");
        std::fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))
    }

    /// Fails if one of its programs has exited.
    pub fn check_running(&self) -> Result<()> {
        let running = self.running()?;
        running.programs.iter().try_for_each(Process::check_running)
    }

    fn pod_node(&self) -> PodNode {
        PodNode::new(&self.site.home, self.addresses)
    }

    fn tell(&self, node_event: NodeEvent) {
        self.site.oracle.tell(&self.name(), node_event);
    }

    /// Registers the node with the oracle and clears the faults that a reboot repairs.
    fn tell_power_is_on(&self) {
        // The oracle compares the times of log lines and frames, but a guest has its own clock.
        if self.guest.is_some() {
            return;
        }
        let lan = self.lan();
        // The kernel's ARP requests carry the pods' gateway address if a connection to a deleted pod takes the
        // default route.
        let (gateway4, gateway6) = self.addresses.pod(1);
        self.site.oracle.watch(Watched {
            node: self.name(),
            port: self.name(),
            own: vec![
                lan.ipv4().into(),
                lan.ipv6().into(),
                gateway4.into(),
                gateway6.into(),
            ],
            log: match self.site.kind {
                NodeKind::Processes | NodeKind::Bare => {
                    self.site.home.log(&format!("speaker-{}", self.name()))
                }
                NodeKind::Pods => self.pod_node().pod_logs(),
            },
        });
        for cause in [Cause::Power, Cause::Cable, Cause::Freeze] {
            self.tell(NodeEvent::Reachable(cause));
        }
    }

    /// The init process of a node that runs pods.
    fn init(&self, netns: &Netns) -> Result<Launch> {
        let (site, node) = (&self.site, self.pod_node());
        match &site.cilium_images {
            Some(images) => node.prepare_for_cilium(&site.artifacts, netns, images, site.timers),
            None => node.prepare(&site.artifacts, netns, *self.proxy_mode.lock(), site.timers),
        }
    }

    fn kube_proxy(&self, netns: &Netns) -> Result<Launch> {
        let Site { home, artifacts, .. } = &*self.site;
        let config = kube_proxy::configure(home, self.addresses, *self.proxy_mode.lock(), self.site.timers)?;
        let name = format!("kube-proxy-{}", self.name());
        Ok(Launch::new(name, netns, artifacts.kc())
            .args(["kube-proxy".to_owned(), format!("--config={}", config.display())]))
    }

    fn agent(&self, netns: &Netns) -> Result<Launch> {
        // An emulated CPU would miss heartbeats.
        let netns = self.guest.map_or(netns, |_| &self.site.control_plane);
        let kubeconfig = self.site.home.pki(&format!("node-{}.kubeconfig", self.name()));
        let lan = self.addresses.lan();
        Ok(
            Launch::new(format!("agent-{}", self.name()), netns, lab_program()?).args([
                "agent".to_owned(),
                format!("--node={}", self.name()),
                format!("--kubeconfig={}", kubeconfig.display()),
                format!("--address={}", lan.ipv4()),
                format!("--address={}", lan.ipv6()),
            ]),
        )
    }

    fn running(&self) -> Result<MappedMutexGuard<'_, Running>> {
        MutexGuard::try_map(self.state.lock(), |state| state.running.as_mut())
            .ok()
            .with_context(|| format!("{} is powered off", self.name()))
    }
}
