//! keepalived with a script that checks the local API server.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, Result};

use super::announcer::Announcer;
use crate::lab::ha::{HaLab, HaNode, VIPS};
use crate::lab::keepalived::{Daemon, virtual_routers};

/// States [`script`] and [`SETTINGS`] in the output.
pub(super) const DESCRIPTION: &str = "\
keepalived: VRRPv3, advert_int 1, priority 100 on every node. Its script fetches the local /readyz with curl
(--max-time 0.9, admin certificate), with interval 1, fall 2, rise 1 and weight -20.";

/// With a weight, the VIPs stay up when all scripts fail.
fn script(lab: &HaLab) -> String {
    let admin = lab.home().pki("admin");
    format!(
        "vrrp_script readyz {{\n \
         script \"curl --silent --fail --insecure --max-time 0.9 --noproxy 127.0.0.1 --output /dev/null \
         --cert {0}.crt --key {0}.key https://127.0.0.1:6443/readyz\"\n \
         user root\n interval 1\n fall 2\n rise 1\n weight -20\n}}\n",
        admin.display()
    )
}

/// A weight needs preemption. With equal priorities, a recovered node still does not take the VIPs back.
const SETTINGS: &str = "priority 100\n advert_int 1\n track_script {\n readyz\n }";

/// The running daemons, by node name.
pub(super) struct Keepalived(BTreeMap<String, Daemon>);

impl Keepalived {
    pub(super) fn start(lab: &HaLab) -> Result<Self> {
        let mut keepalived = Self(BTreeMap::new());
        keepalived.revive(lab)?;
        Ok(keepalived)
    }

    /// The script's result, which keepalived logs after the first run and on every change.
    fn script_succeeds(&self, node: &HaNode) -> Result<bool> {
        let daemon = self.0.get(&node.name()).context("keepalived is not running")?;
        daemon.check_running()?;
        let log = daemon.log()?;
        let (_, result) = log
            .rsplit_once("VRRP_Script(readyz) ")
            .context("the script has no result yet")?;
        Ok(result.starts_with("succeeded"))
    }

    fn take(&mut self, node: &HaNode) -> Result<Daemon> {
        self.0.remove(&node.name()).context("keepalived is not running")
    }
}

impl Announcer for Keepalived {
    const NAME: &'static str = "keepalived";
    const IS_JUDGED: bool = false;
    const RETURNS_VIPS: bool = false;

    async fn is_healthy(&self, node: &HaNode) -> Result<bool> {
        self.script_succeeds(node)
    }

    async fn check_joined(&self, node: &HaNode, _: &HaNode, _: IpAddr) -> Result<()> {
        self.script_succeeds(node).map(drop)
    }

    async fn stop(&mut self, node: &HaNode) -> Result<()> {
        self.take(node)?.stop().await
    }

    fn kill(&mut self, node: &HaNode) -> Result<()> {
        self.take(node)?.kill()
    }

    fn revive(&mut self, lab: &HaLab) -> Result<()> {
        let configuration = script(lab) + &virtual_routers(VIPS, SETTINGS);
        let stopped = Vec::from_iter(
            lab.nodes()
                .iter()
                .filter(|node| !self.0.contains_key(&node.name())),
        );
        for node in stopped {
            // A killed daemon leaves its addresses behind.
            for vip in node.vips_on_interfaces()? {
                node.netns().ip(&[&format!("addr flush dev eth0 to {vip}")])?;
            }
            let daemon = Daemon::start(lab.home(), &node.name(), node.netns(), &configuration)?;
            self.0.insert(node.name(), daemon);
        }
        Ok(())
    }
}
