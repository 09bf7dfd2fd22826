//! Runs a Kubernetes cluster and its clients in network namespaces. Start with [`Lab::builder`], which can
//! also deploy FerroLB and a Service. `tests/tests/e2e/lab/ownership/patterns.rs` is a short test to copy.
//!
//! A lab is removed when it is dropped, or when its process panics or is killed ([`reaper`]).
//!
//! *Process* nodes run kube-proxy and FerroLB directly in the node's namespace, so they start quickly and are easy
//! to freeze, kill and inspect. *Pod* nodes run a real kubelet and containerd, for the chart and the images.
//!
//! The source is grouped by feature in private modules. Their public children are exported here, so a test imports
//! `lab::netns` whichever folder holds it.

use std::ffi::OsStr;
use std::ops::Deref;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result, bail};

use self::artifacts::Artifacts;
use self::base::Base;
use self::description::Description;
use self::ferrolb::setup::Setup;
use self::guest::Arch;
use self::host::Host;
use self::kube_proxy::ProxyMode;
use self::kubernetes::control_plane::{self, ApiServer, ControlPlane};
use self::network::{Lan, MAX_NODES, NodeAddresses};
use self::node::{Node, NodeKind, Site};
use self::nodes::timers::Timers;
use self::product::Controller;
use crate::chart;
use crate::oracle::Oracle;

pub mod cilium;
mod clients;
pub mod clock;
mod eventually;
mod ferrolb;
pub mod ha;
pub mod kubeadm;
mod kubernetes;
mod lifecycle;
mod nodes;
pub mod process;
mod wire;

pub(crate) use self::clients::neighbor;
pub use self::clients::{caller, host, http, prober, traffic};
pub use self::eventually::{as_soon_as, eventually, throughout};
pub use self::ferrolb::owners::Owned;
pub use self::ferrolb::setup::{VIPS, WEB};
pub use self::ferrolb::speaker_state::Held;
pub use self::ferrolb::{claims, objects, owner_fault, product};
pub use self::kubernetes::workload::merge;
pub use self::kubernetes::{registry, writes};
pub(crate) use self::lifecycle::lean;
pub use self::lifecycle::shared::SharedLab;
pub use self::lifecycle::{artifacts, base, description, home, reaper, teardown};
pub(crate) use self::nodes::app::APP_PORT;
pub use self::nodes::{agent, guest, kube_proxy, node, node_init, ssh};
pub use self::wire::{frames, keepalived, netns, network, replay};

/// Configures a lab.
#[derive(Clone, Debug, Default)]
pub struct LabBuilder {
    nodes: u8,
    kind: NodeKind,
    proxy: ProxyMode,
    guest: Option<(Arch, ProxyMode)>,
    has_virtual_time: bool,
    omits_product_images: bool,
    keeps_nodes_ready: bool,
    has_default_timers: bool,
    node_timers: Timers,
    runs_workload_controllers: bool,
    cilium: Option<cilium::Release>,
    cilium_values: Vec<&'static str>,
    setup: Setup,
}

/// A running lab. Dropping it removes it.
pub struct Lab {
    base: Base<Option<Lan>>,
    client: kube::Client,
    controllers: Vec<Controller>,
    /// The nodes that may announce the pool `lan`.
    candidates: Vec<String>,
    /// Declared before the control plane, so that the nodes are dropped first.
    nodes: Vec<Node>,
    site: Option<Arc<Site>>,
    control_plane: ControlPlane,
}

impl LabBuilder {
    /// Adds process nodes (`n1`, `n2`, ...), a client and a router.
    #[must_use]
    pub fn process_nodes(self, count: u8) -> Self {
        self.nodes(count, NodeKind::Processes)
    }

    /// Adds nodes with a kubelet that runs pods, a client and a router.
    #[must_use]
    pub fn pod_nodes(self, count: u8) -> Self {
        self.nodes(count, NodeKind::Pods)
    }

    /// Adds nodes that are always Ready and run only a speaker, a client and a router. They start fastest.
    #[must_use]
    pub fn bare_nodes(self, count: u8) -> Self {
        self.nodes(count, NodeKind::Bare)
    }

    /// Adds nodes of the given kind, a client and a router.
    #[must_use]
    pub fn nodes(mut self, count: u8, kind: NodeKind) -> Self {
        self.nodes = count;
        self.kind = kind;
        self
    }

    /// Sets the kube-proxy mode.
    #[must_use]
    pub fn proxy(mut self, mode: ProxyMode) -> Self {
        self.proxy = mode;
        self
    }

    /// Runs `n1` in a QEMU guest, with its own kube-proxy mode.
    #[must_use]
    pub fn guest(mut self, arch: Arch, mode: ProxyMode) -> Self {
        self.guest = Some((arch, mode));
        self
    }

    /// Runs `n1` in a guest whose clock advances by a nanosecond per instruction. Time limits inside the guest then
    /// hold however slow the emulation is, but its clock falls behind the other nodes'.
    #[must_use]
    pub fn guest_in_virtual_time(mut self) -> Self {
        self.has_virtual_time = true;
        self.guest(Arch::HOST, ProxyMode::default())
    }

    /// Leaves it to the nodes to pull FerroLB's images.
    #[must_use]
    pub fn without_product_images(mut self) -> Self {
        self.omits_product_images = true;
        self
    }

    /// Never marks a silent node NotReady. For tests that share the CPUs with many others, where the API server can
    /// be too slow to renew a node's Lease. Process nodes then need no agent, which saves CPU time.
    #[must_use]
    pub fn keep_nodes_ready(mut self) -> Self {
        self.keeps_nodes_ready = true;
        self
    }

    /// Marks a silent node NotReady after Kubernetes' default of 50 s, instead of 8 s.
    #[must_use]
    pub fn default_timers(mut self) -> Self {
        self.has_default_timers = true;
        self
    }

    /// Like [`LabBuilder::default_timers`], and also leaves the kubelets and kube-proxy at their default intervals.
    #[must_use]
    pub fn default_node_timers(mut self) -> Self {
        self.node_timers = Timers::Upstream;
        self.default_timers()
    }

    /// Lets Deployments and DaemonSets have pods and a status without pod nodes. The pods stay Pending.
    #[must_use]
    pub fn workload_controllers(mut self) -> Self {
        self.runs_workload_controllers = true;
        self
    }

    /// Starts the lab and waits until its nodes and FerroLB's programs are ready.
    pub async fn start(self) -> Result<Lab> {
        self.start_with(Artifacts::from_env()?).await
    }

    /// Like [`LabBuilder::start`], with other binaries.
    pub async fn start_with(self, mut artifacts: Artifacts) -> Result<Lab> {
        artifacts.omits_product_images = self.omits_product_images;
        let base = Base::create(artifacts, |_| Ok(None))?;
        let failure = format!("lab {} did not start", base.home.id().as_str());
        self.start_in(base).await.context(failure)
    }

    fn manager_flags(&self) -> Vec<String> {
        // By default a dead node is noticed in 9 s instead of 50.
        let grace_period = match (self.keeps_nodes_ready, self.has_default_timers) {
            (true, _) => "1h",
            (false, true) => "50s",
            (false, false) => "8s",
        };
        let mut flags = vec![format!("--node-monitor-grace-period={grace_period}")];
        if self.runs_workload_controllers && lean::is_requested() {
            flags.push(lean::WORKLOAD_CONTROLLERS.to_owned());
        }
        flags
    }

    async fn start_in(self, mut base: Base<Option<Lan>>) -> Result<Lab> {
        let (home, artifacts) = (&base.home, &base.artifacts);
        if self.nodes > MAX_NODES {
            bail!("a lab supports at most {MAX_NODES} nodes, not {}", self.nodes);
        }
        let addresses: Vec<_> = (1..=self.nodes).map(|index| NodeAddresses { index }).collect();
        let control_plane = ControlPlane::prepare(home, artifacts, &addresses, self.kind).await?;
        // The API server starts meanwhile.
        base.lan = (self.nodes > 0).then(|| Lan::create(home.id())).transpose()?;
        let site = match base.lan.clone() {
            None => None,
            Some(lan) => Some(Arc::new(Site {
                home: home.clone(),
                artifacts: artifacts.clone(),
                oracle: Oracle::start(&lan.bridge)?,
                lan,
                control_plane: control_plane.netns.clone(),
                proxy: self.proxy,
                kind: self.kind,
                nodes: self.nodes,
                has_guest: self.guest.is_some(),
                has_virtual_time: self.has_virtual_time,
                keeps_nodes_ready: self.keeps_nodes_ready,
                timers: self.node_timers,
                cilium_images: self.cilium.as_ref().map(|release| release.images.clone()),
            })),
        };
        let mut lab = Lab {
            client: control_plane::client(&home.kubeconfig()).await?,
            base,
            controllers: Vec::new(),
            candidates: addresses.iter().map(|node| node.name()).collect(),
            nodes: Vec::new(),
            site,
            control_plane,
        };
        // Start pod nodes early, because most of their startup does not need the API server.
        if self.kind == NodeKind::Pods {
            lab.power_on(&addresses, self.guest)?;
        }
        lab.control_plane
            .start(
                &lab.base.home,
                &lab.base.artifacts,
                self.kind,
                &self.manager_flags(),
            )
            .await?;
        Lab::create_node_objects(&lab.client, &addresses).await?;
        if self.kind == NodeKind::Bare || (self.kind == NodeKind::Processes && self.keeps_nodes_ready) {
            Lab::report_nodes_ready(&lab.client, &addresses).await?;
        }
        if self.kind != NodeKind::Pods {
            lab.power_on(&addresses, self.guest)?;
        }
        for node in &lab.nodes {
            node.release()?;
        }
        if let Some(release) = &self.cilium {
            lab.install_cilium(release, &self.cilium_values).await?;
        }
        let names: Vec<_> = lab.nodes.iter().map(Node::name).collect();
        lab.wait_nodes_ready(&names, true).await?;
        lab.describe().write(lab.home.id())?;
        self.setup.deploy(&mut lab).await?;
        Ok(lab)
    }
}

impl Lab {
    /// A builder for a lab that has only a control plane until nodes are added.
    pub fn builder() -> LabBuilder {
        LabBuilder::default()
    }

    /// An admin client, bound to the async runtime that started the lab.
    pub fn client(&self) -> kube::Client {
        self.client.clone()
    }

    /// An admin kubeconfig that works from the host.
    pub fn kubeconfig(&self) -> PathBuf {
        self.home.kubeconfig()
    }

    /// The API server, to stop and start.
    pub fn api_server(&self) -> &ApiServer {
        &self.control_plane.api_server
    }

    /// Restarts the controller manager, as after the loss of its Lease in an API server outage. The lab's has no
    /// Lease, so after repeated outages its watches would back off for a minute or more.
    pub fn restart_controller_manager(&self) -> Result<()> {
        self.control_plane.restart_manager(self.home())
    }

    /// Looks up a node by name.
    pub fn node(&self, name: &str) -> Result<&Node> {
        let node = self.nodes.iter().find(|node| node.name() == name);
        node.with_context(|| format!("the lab has no node {name}"))
    }

    /// All nodes, in numerical order.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The replicas that [`LabBuilder::controllers`] started.
    pub fn controllers(&self) -> &[Controller] {
        &self.controllers
    }

    /// The client on the LAN.
    pub fn client_host(&self) -> Result<Host> {
        Ok(Host::new(&self.site()?.lan.client))
    }

    /// The client behind the router.
    pub fn remote_host(&self) -> Result<Host> {
        Ok(Host::new(&self.site()?.lan.remote))
    }

    /// The router, default gateway of the nodes and of the client.
    pub fn router(&self) -> Result<Host> {
        Ok(Host::new(&self.site()?.lan.router))
    }

    /// The namespace of the bridge `lan0`, for packet captures. Each port is named after its host.
    pub fn bridge(&self) -> Result<&netns::Netns> {
        Ok(&self.site()?.lan.bridge)
    }

    /// The LAN's packet oracle. Dropping the lab always checks it, and a violation fails the test.
    pub fn oracle(&self) -> Result<&Oracle> {
        Ok(&self.site()?.oracle)
    }

    /// Starts controller replicas in the control plane's namespace and waits until all are ready.
    pub async fn start_controller(&self, replicas: u16, flags: &[&str]) -> Result<Vec<Controller>> {
        self.create_namespace(product::NAMESPACE).await?;
        let mut controllers: Vec<_> = (0..replicas).map(|index| self.controller(index, flags)).collect();
        for controller in &mut controllers {
            controller.start()?;
        }
        for controller in &controllers {
            controller.wait_ready().await?;
        }
        Ok(controllers)
    }

    /// Configures a controller replica without starting it, for startup tests.
    pub fn controller(&self, index: u16, flags: &[&str]) -> Controller {
        let mut flags = flags.to_vec();
        if self.nodes.is_empty() {
            // There are no speakers, and reporting that would make write and Event counts depend on timing.
            flags.push("--announce-timeout=0");
        }
        Controller::new(
            &self.home,
            &self.artifacts,
            &self.control_plane.netns,
            index,
            &flags,
        )
    }

    /// Starts our speaker on every node.
    pub fn launch_speakers(&self, flags: &[&str]) -> Result<()> {
        for node in &self.nodes {
            node.launch_speaker(product::speaker(&self.home, node, flags)?)?;
        }
        Ok(())
    }

    /// Starts our speaker on every node and waits until all are ready.
    pub async fn start_speakers(&self, flags: &[&str]) -> Result<()> {
        self.launch_speakers(flags)?;
        for node in &self.nodes {
            node.wait_speaker_ready().await?;
        }
        Ok(())
    }

    /// Runs kubectl and returns stdout. A non-zero exit is an error.
    pub fn kubectl<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Result<String> {
        netns::output(self.cli("kubectl").args(arguments))
    }

    /// kubectl or helm, with the lab's kubeconfig and a discovery cache that is removed with the lab.
    fn cli(&self, program: &str) -> Command {
        let mut command = Command::new(self.artifacts.kc());
        command
            .arg(program)
            .env("KUBECONFIG", self.kubeconfig())
            .env("KUBECACHEDIR", self.home.path("kube-cache"));
        command
    }

    /// Runs helm in the repository root and returns stdout. A non-zero exit is an error.
    pub fn helm<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Result<String> {
        netns::output(
            self.cli("helm")
                .args(arguments)
                .current_dir(chart::source())
                .env("HELM_CACHE_HOME", self.home.path("helm/cache"))
                .env("HELM_CONFIG_HOME", self.home.path("helm/config"))
                .env("HELM_DATA_HOME", self.home.path("helm/data")),
        )
    }

    /// The lab's connection details.
    pub fn describe(&self) -> Description {
        Description::of(self, false)
    }

    /// Leaves the lab running until `cargo xtask cluster down`, and returns its connection details.
    pub fn keep(mut self) -> Result<Description> {
        let description = Description::of(&self, true);
        description.write(self.home.id())?;
        self.base.reaper.keep()?;
        // Dropping the fields would kill their processes.
        std::mem::forget(self);
        Ok(description)
    }

    fn power_on(&mut self, addresses: &[NodeAddresses], mut guest: Option<(Arch, ProxyMode)>) -> Result<()> {
        if addresses.is_empty() {
            return Ok(());
        }
        product::write_gossip_key(&self.home)?;
        let site = Arc::clone(self.site()?);
        for place in addresses {
            let node = Node::new(&site, *place, guest.take());
            node.power_on()?;
            self.nodes.push(node);
        }
        Ok(())
    }

    fn site(&self) -> Result<&Arc<Site>> {
        self.site
            .as_ref()
            .context("this lab has no network because it has no nodes")
    }
}

impl Deref for Lab {
    type Target = Base<Option<Lan>>;

    fn deref(&self) -> &Self::Target {
        &self.base
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // Check before teardown, which the oracle must not see.
        let verdict = self.site.as_ref().map(|site| site.oracle.verdict());
        self.base.tear_down();
        let violations = match verdict {
            None => return,
            Some(Ok(Ok(checked))) => {
                #[allow(clippy::print_stderr, reason = "shows how much the oracle checked")]
                {
                    eprintln!("{checked}");
                }
                return;
            }
            Some(Ok(Err(violations))) => violations.to_string(),
            Some(Err(error)) => format!("the packet oracle failed: {error:#}"),
        };
        if std::thread::panicking() {
            #[allow(clippy::print_stderr, reason = "the test is already panicking")]
            {
                eprintln!("{violations}");
            }
        } else {
            #[allow(
                clippy::panic,
                reason = "a violation must fail the test even if it never checks the oracle"
            )]
            {
                panic!("{violations}");
            }
        }
    }
}
