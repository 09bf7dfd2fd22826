//! BIRD on each node as a conventional speaker, the benchmark's baseline. It advertises static routes with the node's
//! own address as next hop.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};

use super::bird::Bird;
use super::{BFD_INTERVAL, BFD_MULTIPLIER, LOCAL_ASN, ROUTER_ASN};
use crate::lab::Lab;
use crate::lab::network::LanHost;
use crate::lab::node::Node;
use crate::timeouts::RECONCILE;

/// BIRD on every node. Dropping it kills the daemons.
#[derive(Debug)]
pub struct Fleet {
    daemons: BTreeMap<String, Bird>,
    vips: Vec<IpAddr>,
    has_bfd: bool,
    /// The second half of the routes' community.
    tag: u16,
}

impl Fleet {
    /// Starts the daemons.
    pub(crate) async fn start(lab: &Lab, vips: &[IpAddr], has_bfd: bool) -> Result<Self> {
        let mut fleet = Self {
            daemons: BTreeMap::new(),
            vips: vips.to_vec(),
            has_bfd,
            tag: 0,
        };
        for node in lab.nodes() {
            fleet.start_on(lab, node).await?;
        }
        Ok(fleet)
    }

    /// Starts a node's daemon.
    pub(super) async fn start_on(&mut self, lab: &Lab, node: &Node) -> Result<()> {
        let name = format!("bird-{}", node.name());
        let bird = Bird::start(lab, &node.netns()?, &name, &self.configuration(node)).await?;
        self.daemons.insert(node.name(), bird);
        Ok(())
    }

    /// Shuts a node's daemon down.
    pub(super) async fn stop_on(&mut self, node: &Node) -> Result<()> {
        let process = &self.on(node)?.process;
        process.term()?;
        process.wait(RECONCILE).await?;
        self.kill_on(node);
        Ok(())
    }

    pub(super) fn kill_on(&mut self, node: &Node) {
        self.daemons.remove(&node.name());
    }

    /// Withdraws or advertises a node's routes.
    pub(super) fn drain(&self, node: &Node, is_drained: bool) -> Result<()> {
        let verb = if is_drained { "disable" } else { "enable" };
        self.on(node)?.command(&format!("{verb} \"vips*\"")).map(drop)
    }

    /// Closes or opens a node's session.
    pub(crate) fn connect(&self, node: &Node, is_connected: bool) -> Result<()> {
        let verb = if is_connected { "enable" } else { "disable" };
        self.on(node)?.command(&format!("{verb} uplink")).map(drop)
    }

    pub(super) fn set_tag(&mut self, lab: &Lab, tag: u16) -> Result<()> {
        self.tag = tag;
        let mut nodes = lab.nodes().iter();
        nodes.try_for_each(|node| self.on(node)?.configure(&self.configuration(node)))
    }

    /// Fails unless a node's session and its BFD are up.
    pub(super) fn check_connected(&self, node: &Node) -> Result<()> {
        let bird = self.on(node)?;
        let received = bird.received(LanHost::ROUTER.ipv4().into())?;
        ensure!(received.is_some(), "{} has no session", node.name());
        if self.has_bfd {
            let sessions = bird.command("show bfd sessions")?;
            ensure!(sessions.contains(" Up "), "{}: {sessions}", node.name());
        }
        Ok(())
    }

    pub(crate) fn on(&self, node: &Node) -> Result<&Bird> {
        let bird = self.daemons.get(&node.name());
        bird.with_context(|| format!("BIRD does not run on {}", node.name()))
    }

    /// The hold time is FerroLB's default, and BIRD retries as quickly as it can.
    fn configuration(&self, node: &Node) -> String {
        let routes = |is_ipv4: bool, length: u8| -> String {
            let vips = self.vips.iter().filter(|vip| vip.is_ipv4() == is_ipv4);
            vips.map(|vip| format!("route {vip}/{length} blackhole;\n"))
                .collect()
        };
        let (routes4, routes6) = (routes(true, 32), routes(false, 128));
        let (ipv4, ipv6, router) = (node.lan().ipv4(), node.lan().ipv6(), LanHost::ROUTER.ipv4());
        let (interval, tag) = (BFD_INTERVAL.as_millis(), self.tag);
        let bfd = if self.has_bfd { "on" } else { "off" };
        format!(
            r#"router id {ipv4};
protocol device {{}}
protocol bfd {{ interface "*" {{ interval {interval} ms; multiplier {BFD_MULTIPLIER}; }}; }}
protocol static vips4 {{ ipv4; {routes4} }}
protocol static vips6 {{ ipv6; {routes6} }}
filter tagged {{ bgp_community.add(({LOCAL_ASN}, {tag})); accept; }}
protocol bgp uplink {{
  local {ipv4} as {LOCAL_ASN};
  neighbor {router} as {ROUTER_ASN};
  hold time 9;
  bfd {bfd};
  connect delay time 1;
  connect retry time 1;
  error wait time 1, 1;
  ipv4 {{ import none; export filter tagged; }};
  ipv6 {{ import none; export filter tagged; next hop address {ipv6}; }};
}}
"#
        )
    }
}
