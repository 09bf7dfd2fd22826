//! Controls a node's power and links.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::time::sleep;

use super::{Node, NodeKind, Running};
use crate::lab::nodes::machine::{self, Machine};
use crate::oracle::{Cause, NodeEvent};

/// How long a powered-off node's processes keep running, disconnected. Killing them at once would load the host
/// during the peers' failure detection.
const KILL_DELAY: Duration = Duration::from_millis(500);

impl Node {
    /// Creates a new namespace and starts kube-proxy and everything that ran before.
    pub(crate) fn power_on(&self) -> Result<()> {
        let mut state = self.state.lock();
        if state.running.is_some() {
            bail!("{} is already powered on", self.name());
        }
        let site = &self.site;
        if let Some(dead) = state.dead.take() {
            dead.remove(&site.lan, &site.control_plane)?;
        }
        let machine = Machine::create(site, self.addresses, self.guest)?;
        if site.kind == NodeKind::Bare {
            machine.add_static_neighbors(site.nodes)?;
        }
        let netns = machine.netns.clone();
        self.tell_power_is_on();
        let launches = match site.kind {
            NodeKind::Processes if site.keeps_nodes_ready => vec![self.kube_proxy(&netns)?],
            NodeKind::Processes => vec![self.kube_proxy(&netns)?, self.agent(&netns)?],
            NodeKind::Pods => vec![self.init(&netns)?],
            NodeKind::Bare => Vec::new(),
        };
        for pod in &mut state.pods {
            pod.start(&site.home, &site.artifacts, &netns)?;
        }
        let datapath = state
            .has_datapath
            .then(|| self.spawn_datapath(&netns, &state.proxy));
        let programs = launches.iter().map(|launch| launch.start(&site.home));
        let speaker = state.speaker.as_ref().map(|launch| launch.start(&site.home));
        let running = Running {
            programs: programs.collect::<Result<_>>()?,
            speaker: speaker.transpose()?,
            killed: None,
            datapath: datapath.transpose()?,
            machine,
        };
        if let Some(speaker) = &running.speaker {
            site.oracle.follow_process(&self.name(), speaker.pid());
        }
        state.running = Some(running);
        Ok(())
    }

    /// Boots the node after [`Node::power_off`].
    pub fn boot(&self) -> Result<()> {
        self.power_on()?;
        self.release()
    }

    /// Powers the node off. The links go down first, so that peers receive nothing from the dying processes.
    pub async fn power_off(&self) -> Result<()> {
        let running = self.state.lock().running.take();
        let Running {
            speaker,
            killed,
            datapath,
            programs,
            machine,
        } = running.with_context(|| format!("{} is powered off", self.name()))?;
        self.tell(NodeEvent::Isolated(Cause::Power));
        self.set_port("down")?;
        self.set_management_port("down")?;
        sleep(KILL_DELAY).await;
        drop((speaker, killed, datapath, programs));
        std::fs::write(self.state_file(), "")?;
        for pod in &mut self.state.lock().pods {
            pod.stop()?;
        }
        if self.site.kind == NodeKind::Pods {
            self.pod_node().clean().await?;
        }
        self.tell(NodeEvent::Ended);
        self.state.lock().dead = Some(machine);
        Ok(())
    }

    /// Lets the kubelet start, once the API server is ready and the Node exists.
    pub(crate) fn release(&self) -> Result<()> {
        match self.site.kind {
            NodeKind::Processes | NodeKind::Bare => Ok(()),
            NodeKind::Pods => self.pod_node().release(),
        }
    }

    /// Takes the node's bridge port down, so that it loses carrier on the LAN.
    pub fn cut_link(&self) -> Result<()> {
        self.tell(NodeEvent::Isolated(Cause::Cable));
        self.set_port("down")
    }

    /// Restores the LAN link.
    pub fn restore_link(&self) -> Result<()> {
        self.set_port("up")?;
        self.tell(NodeEvent::Reachable(Cause::Cable));
        Ok(())
    }

    /// Cuts both links. Other hosts cannot tell that from a power cut, and the node needs no time to boot afterward.
    pub fn unplug(&self) -> Result<()> {
        self.cut_link()?;
        self.cut_management()
    }

    /// Undoes [`Node::unplug`].
    pub fn plug_in(&self) -> Result<()> {
        self.restore_management()?;
        self.restore_link()
    }

    /// Removes the LAN's addresses and with them its routes, as systemd-networkd does when the carrier is lost.
    pub fn remove_addresses(&self) -> Result<()> {
        self.netns()?.ip(&["address flush dev eth0 scope global"])?;
        self.exec("ip", &["-6", "route", "flush", "dev", "eth0", "proto", "boot"])
            .map(drop)
    }

    /// Undoes [`Node::remove_addresses`].
    pub fn restore_addresses(&self) -> Result<()> {
        let (netns, lan) = (self.netns()?, self.lan());
        netns.ip(&[
            &format!("address add {}/24 dev eth0", lan.ipv4()),
            &format!("address add {}/64 dev eth0 nodad", lan.ipv6()),
        ])?;
        machine::add_routes(&netns, self.addresses, self.site.routed_nodes())
    }

    /// Plugs or unplugs the cable of a guest's `eth0` or `eth1`.
    pub fn set_carrier(&self, link: &str, has_carrier: bool) -> Result<()> {
        let running = self.running()?;
        let guest = running.machine.guest.as_ref();
        guest
            .context("the node is not a guest")?
            .set_carrier(link, has_carrier)
    }

    /// Disconnects the node from the API server only.
    pub fn cut_management(&self) -> Result<()> {
        self.set_management_port("down")
    }

    /// Lets it reach the API server again.
    pub fn restore_management(&self) -> Result<()> {
        self.set_management_port("up")
    }

    fn set_port(&self, to: &str) -> Result<()> {
        self.site
            .lan
            .bridge
            .ip(&[&format!("link set {} {to}", self.name())])
    }

    fn set_management_port(&self, to: &str) -> Result<()> {
        self.site
            .control_plane
            .ip(&[&format!("link set {} {to}", self.name())])
    }
}
