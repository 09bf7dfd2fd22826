//! A control plane node: its namespace, its link and the processes on it.

use std::net::IpAddr;

use anyhow::{Context, Result};
use ferrolb_crds::control_plane::NAME;
use parking_lot::Mutex;

use super::{NODES, Services, Unit, VIP4, VIP6, VIPS, addresses};
use crate::lab::artifacts::Artifacts;
use crate::lab::home::Home;
use crate::lab::kubernetes::control_plane;
use crate::lab::netns::Netns;
use crate::lab::network::{Lan, LanHost, NodeAddresses};
use crate::lab::node::NodeKind;
use crate::lab::nodes::app::AppPod;
use crate::lab::nodes::machine;
use crate::lab::process::{Launch, Process};

/// The capabilities of the program's pod, as `setpriv` takes them.
const CAPABILITIES: &str = "+net_raw,+net_admin,+ipc_lock";

/// A control plane node.
#[derive(Debug)]
pub struct HaNode {
    home: Home,
    artifacts: Artifacts,
    addresses: NodeAddresses,
    netns: Netns,
    bridge: Netns,
    etcd: Unit,
    api_server: Unit,
    program: Unit,
    pod: Mutex<AppPod>,
}

impl PartialEq for HaNode {
    fn eq(&self, other: &Self) -> bool {
        self.netns == other.netns
    }
}

impl HaNode {
    pub(super) fn create(
        home: &Home,
        artifacts: &Artifacts,
        lan: &Lan,
        addresses: NodeAddresses,
    ) -> Result<Self> {
        let name = addresses.name();
        let netns = Netns::create(home.id(), &name)?;
        machine::set_sysctls(&netns)?;
        lan.plug(&netns, &name, addresses.lan())?;
        machine::add_routes(&netns, addresses, NODES)?;
        let unit = |program: &str| Unit::new(home, format!("{program}-{name}"));
        Ok(Self {
            home: home.clone(),
            artifacts: artifacts.clone(),
            addresses,
            netns,
            bridge: lan.bridge.clone(),
            etcd: unit("etcd"),
            api_server: unit("kube-apiserver"),
            program: unit(NAME),
            pod: Mutex::new(AppPod::new("app", addresses, 2)),
        })
    }

    /// `n1`, `n2` or `n3`.
    pub fn name(&self) -> String {
        self.addresses.name()
    }

    /// Its own addresses.
    pub fn lan(&self) -> LanHost {
        self.addresses.lan()
    }

    /// Its namespace.
    pub fn netns(&self) -> &Netns {
        &self.netns
    }

    /// Its etcd member.
    pub fn etcd(&self) -> &Unit {
        &self.etcd
    }

    /// Its API server.
    pub fn api_server(&self) -> &Unit {
        &self.api_server
    }

    /// Its `ferrolb-speaker control-plane`.
    pub fn program(&self) -> &Unit {
        &self.program
    }

    /// Starts the etcd member. It runs at normal priority, because a delayed heartbeat would cause an election.
    pub(super) fn start_etcd(&self) -> Result<()> {
        let nodes = Vec::from_iter(addresses().map(|node| (node.name(), node.lan().ipv4())));
        let members = Vec::from_iter(nodes.iter().map(|(name, address)| (name.as_str(), *address)));
        let launch = Launch::new("etcd", &self.netns, self.artifacts.kc()).args(["etcd"]);
        let name = self.name();
        let data = self.home.path(&format!("etcd-{name}"));
        let launch = control_plane::etcd(launch, (&name, self.lan().ipv4()), &members)
            .args([format!("--data-dir={}", data.display())])
            .args(["--listen-metrics-urls=http://127.0.0.1:2381"])
            // etcd would reach its peers through the host's HTTP proxy.
            .env("NO_PROXY", "*");
        self.etcd.start(launch)
    }

    /// Starts the API server without waiting. Anonymous access is off, as on k3s. The flags override the defaults.
    pub fn start_api_server(&self, flags: &[String]) -> Result<()> {
        let launch =
            control_plane::component_of(&self.artifacts, &self.netns, "kube-apiserver", NodeKind::Bare);
        let launch = control_plane::api_server(launch, &self.home, self.lan().ipv4());
        self.api_server
            .start(launch.args(["--anonymous-auth=false"]).args(flags))
    }

    /// The API server flags for a certificate that lists the IPv4 VIP but not the IPv6 VIP.
    pub fn ipv4_only_certificate(&self) -> [String; 2] {
        [("tls-cert-file", "crt"), ("tls-private-key-file", "key")].map(|(flag, extension)| {
            let file = self.home.pki(&format!("kubelet-{}.{extension}", self.name()));
            format!("--{flag}={}", file.display())
        })
    }

    /// Starts the program with the capabilities of its pod, without waiting. The flags override the defaults.
    pub fn start_program(&self, flags: &[&str]) -> Result<()> {
        self.program.start(self.program_launch(CAPABILITIES, flags))
    }

    /// Defines the program with only these capabilities, such as `+net_raw`.
    pub fn program_launch(&self, capabilities: &str, flags: &[&str]) -> Launch {
        let defaults = [
            ("--address=", format!("{VIP4},{VIP6}")),
            ("--node-name=", self.name()),
            (
                "--gossip-key-file=",
                self.home.path("gossip-key").display().to_string(),
            ),
            ("--log-format=", "json".to_owned()),
        ];
        let defaults = defaults
            .into_iter()
            .filter(|(name, _)| !flags.iter().any(|flag| flag.starts_with(*name)))
            .map(|(name, value)| format!("{name}{value}"));
        Launch::new(NAME, &self.netns, "setpriv")
            .args([format!("--bounding-set=-all,{capabilities}")])
            .args(["--no-new-privs", "--"])
            .args([self.artifacts.speaker()])
            .args(["control-plane"])
            .args(defaults)
            .args(flags)
    }

    /// Starts the test server on a port of the node itself.
    pub fn start_server(&self, port: u16) -> Result<Process> {
        Launch::new(
            format!("server-{}-{port}", self.name()),
            &self.netns,
            self.artifacts.testapp(),
        )
        .args(["serve", &format!("-http=:{port}"), &format!("-udp=:{port}")])
        .env("NODE_NAME", self.name())
        .start(&self.home)
    }

    /// Makes firewalld, ufw and HAProxy available on this node. Call it once.
    pub async fn install_services(&self) -> Result<Services> {
        Services::install(&self.home, &self.artifacts, self).await
    }

    /// The namespace of a pod on this node, which the first call creates.
    pub fn pod(&self) -> Result<Netns> {
        let mut pod = self.pod.lock();
        if pod.network().is_none() {
            pod.start(&self.home, &self.artifacts, &self.netns)?;
        }
        Ok(pod.network().context("the pod has no network")?.0)
    }

    /// Takes the node's bridge port down. To the LAN, this is the same as a power loss.
    pub fn cut_link(&self) -> Result<()> {
        self.bridge.ip(&[&format!("link set {} down", self.name())])
    }

    /// Restores the link.
    pub fn restore_link(&self) -> Result<()> {
        self.bridge.ip(&[&format!("link set {} up", self.name())])
    }

    /// The VIPs that are on any of the node's interfaces.
    pub fn vips_on_interfaces(&self) -> Result<Vec<IpAddr>> {
        let addresses = self.netns.exec("ip", &["-o", "addr", "show"])?;
        let is_listed = |vip: &IpAddr| addresses.contains(&format!(" {vip}/"));
        Ok(VIPS.into_iter().filter(is_listed).collect())
    }

    /// The nftables rules that name a VIP. The JSON of nft 1.0.6 is sometimes corrupt for a table with an owner.
    pub fn rules(&self) -> Result<Vec<String>> {
        let ruleset = self.netns.exec("nft", &["list", "ruleset"])?;
        let names_vip = |line: &&str| VIPS.iter().any(|vip| line.contains(&format!("addr {vip} ")));
        Ok(ruleset.lines().filter(names_vip).map(str::to_owned).collect())
    }
}
