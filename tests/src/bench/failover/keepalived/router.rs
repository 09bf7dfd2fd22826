//! Runs keepalived on a node and injects faults into it.

use std::net::IpAddr;

use anyhow::Result;
use nix::sys::signal::Signal;

use super::VIPS;
use crate::lab::Lab;
use crate::lab::keepalived::{Daemon, virtual_routers};
use crate::lab::node::Node;
use crate::lab::owner_fault::Fault;

/// A node with a VRRP daemon.
pub(super) struct Router<'a> {
    node: &'a Node,
    configuration: String,
    pub(super) daemon: Daemon,
}

impl<'a> Router<'a> {
    pub(super) fn start(lab: &Lab, node: &'a Node, advert: &str) -> Result<Self> {
        let priority = node.lan().ipv4().octets()[3];
        let settings = format!("nopreempt\n priority {priority}\n advert_int {advert}");
        let configuration = virtual_routers(VIPS, &settings);
        Ok(Self {
            node,
            daemon: Daemon::start(lab.home(), &node.name(), &node.netns()?, &configuration)?,
            configuration,
        })
    }

    pub(super) fn has(&self, vip: IpAddr) -> bool {
        let addresses = self.node.exec("ip", &["-o", "addr", "show", "dev", "eth0"]);
        addresses.is_ok_and(|addresses| addresses.contains(&format!(" {vip}/")))
    }

    pub(super) async fn inject_fault(&self, fault: Fault) -> Result<()> {
        match fault {
            Fault::Killed => self.daemon.kill(),
            Fault::Frozen => self.daemon.signal(Signal::SIGSTOP),
            Fault::Leaves => self.daemon.stop().await,
            Fault::LinkDown => fault.inject(self.node).await,
            Fault::NodeGone => {
                fault.inject(self.node).await?;
                self.daemon.kill()
            }
        }
    }

    /// Repairs the fault.
    pub(super) async fn recover(&mut self, lab: &Lab, fault: Fault) -> Result<()> {
        match fault {
            Fault::Frozen => return self.daemon.signal(Signal::SIGCONT),
            Fault::LinkDown => return fault.repair(self.node),
            Fault::Leaves => {}
            Fault::Killed => {
                for vip in VIPS.into_iter().filter(|vip| self.has(*vip)) {
                    self.node
                        .exec("ip", &["addr", "del", &vip.to_string(), "dev", "eth0"])?;
                }
            }
            Fault::NodeGone => {
                fault.repair(self.node)?;
                self.node.wait_forwards(&VIPS).await?;
            }
        }
        let netns = self.node.netns()?;
        self.daemon = Daemon::start(lab.home(), &self.node.name(), &netns, &self.configuration)?;
        Ok(())
    }
}
