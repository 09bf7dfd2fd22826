//! A lab for the control plane VIP: three nodes on the LAN, each with an etcd member, an API server and
//! `ferrolb-speaker control-plane`.
//!
//! As with kubeadm, an API server uses only the etcd member on its node. There is no kubelet, controller manager or
//! management network. A new lab runs no program, so a test starts only those that it needs.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Deref;
use std::process::Command;

use anyhow::{Context, Result};
use ferrolb_crds::control_plane::{API_SERVER_PORT, NAME, NAMESPACE};

pub use self::client::{ApiClient, Requests};
pub use self::held::HeldConnection;
pub use self::node::HaNode;
pub use self::report::{Mark, Report};
pub use self::services::Services;
pub use self::unit::Unit;
use super::artifacts::Artifacts;
use super::base::Base;
use super::home::Home;
use super::kubernetes::control_plane::{API_SERVER_NAMES, START};
use super::netns::{self, Netns};
use super::network::{Lan, NodeAddresses};
use super::wire::faults;
use super::{eventually, product};

mod client;
mod etcd;
mod held;
mod node;
mod owner;
mod program;
mod report;
mod services;
mod unit;

/// The IPv4 control plane VIP.
pub const VIP4: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 10));

/// The IPv6 control plane VIP.
pub const VIP6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x10));

/// Both control plane VIPs.
pub const VIPS: [IpAddr; 2] = [VIP4, VIP6];

const NODES: u8 = 3;

/// A running lab. Dropping it removes it.
#[derive(Debug)]
pub struct HaLab {
    base: Base,
    nodes: Vec<HaNode>,
}

impl HaLab {
    /// Creates the LAN, the nodes, the certificates and the gossip key.
    pub fn create() -> Result<Self> {
        let base = Base::create(Artifacts::from_env()?, Lan::create)?;
        write_certificates(&base.home, &base.artifacts)?;
        product::write_gossip_key(&base.home)?;
        let nodes = addresses().map(|node| HaNode::create(&base.home, &base.artifacts, &base.lan, node));
        let nodes = nodes.collect::<Result<_>>()?;
        Ok(Self { base, nodes })
    }

    /// `n1`, `n2` and `n3`.
    pub fn nodes(&self) -> &[HaNode] {
        &self.nodes
    }

    /// The other two nodes.
    pub fn others(&self, node: &HaNode) -> Result<[&HaNode; 2]> {
        let others = Vec::from_iter(self.nodes.iter().filter(|other| *other != node));
        others.try_into().ok().context("the node is in another lab")
    }

    /// Creates a ServiceAccount without any role, and returns the program's flag for its token.
    pub fn create_token(&self) -> Result<String> {
        let server = self.nodes.iter().find(|node| node.api_server().is_started());
        let server = server.context("no API server is running")?.lan().ipv4();
        let create = |kind| {
            netns::output(
                (self.lan.client.command(self.artifacts.kc())?)
                    .args(["kubectl", "create", kind, NAME, "--namespace", NAMESPACE])
                    .args((kind == "token").then_some("--duration=24h"))
                    .arg(format!("--server=https://{server}:{API_SERVER_PORT}"))
                    .env("KUBECONFIG", self.home.pki("admin.kubeconfig"))
                    .env("NO_PROXY", "*"),
            )
        };
        create("serviceaccount")?;
        let file = self.home.path("token");
        fs::write(&file, create("token")?)?;
        Ok(format!("--token-file={}", file.display()))
    }

    /// An API client in a namespace of this lab.
    pub fn api_client(&self, netns: &Netns) -> Result<ApiClient> {
        ApiClient::new(&self.home, netns)
    }

    /// Starts the program on every node, without waiting.
    pub fn start_programs(&self, flags: &[&str]) -> Result<()> {
        self.nodes.iter().try_for_each(|node| node.start_program(flags))
    }

    /// Waits until a node's API server serves the client at the node's own address.
    pub async fn wait_api_server(&self, node: &HaNode) -> Result<()> {
        let what = format!("the API server of {} is ready", node.name());
        eventually(START, &what, async || self.check_api_server(node).await).await
    }

    /// Fails unless a node's API server is ready and reaches an etcd quorum.
    pub async fn check_api_server(&self, node: &HaNode) -> Result<()> {
        node.api_server().process()?.check_running()?;
        let (client, address) = (self.api_client(&self.lan.client)?, node.lan().ipv4().into());
        // `/readyz` alone can report an etcd check that is 1 s old.
        client.read(address).await?;
        client.get(address, "/readyz").await
    }

    /// Drops the LAN's frames that match any of these nftables expressions, and no others.
    pub fn drop_frames(&self, matches: &[&str]) -> Result<()> {
        let rules = Vec::from_iter(matches.iter().map(|frames| format!("{frames} drop")));
        faults::set_drop_rules(&self.lan.bridge, &rules)
    }
}

impl Deref for HaLab {
    type Target = Base;

    fn deref(&self) -> &Self::Target {
        &self.base
    }
}

fn addresses() -> impl Iterator<Item = NodeAddresses> {
    (1..=NODES).map(|index| NodeAddresses { index })
}

/// The API servers share a certificate that lists all addresses. Each node also gets one without the IPv6 VIP.
fn write_certificates(home: &Home, artifacts: &Artifacts) -> Result<()> {
    let own = Vec::from_iter(addresses().map(|node| node.lan().ipv4().to_string())).join(",");
    let nodes = addresses().map(|node| format!("{}={}+{VIP4}", node.name(), node.lan().ipv4()));
    netns::run(
        Command::new(artifacts.kctools())
            .args(["certs", "-dir"])
            .arg(home.path("pki"))
            .args(["-server", &format!("https://{VIP4}:{API_SERVER_PORT}")])
            .args(["-san", &format!("{VIP4},{VIP6},{own},{API_SERVER_NAMES}")])
            .args(["-nodes", &Vec::from_iter(nodes).join(",")]),
    )
}
