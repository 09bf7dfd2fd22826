//! Injects packet loss and partitions at the bridge while all links stay up. Each fault replaces the previous one.

use anyhow::Result;
use ferrolb_core::wire::gossip::ETHER_TYPE_GOSSIP;

use super::netns::Netns;
use crate::lab::Lab;
use crate::oracle::{Cause, NodeEvent};

/// The nftables rule that drops UDP gossip.
const DROP_UDP_GOSSIP: &str = "udp dport 7979 drop";

impl Lab {
    /// Drops only UDP gossip, like a firewall between the nodes. No VIP should move.
    pub fn close_gossip_port(&self) -> Result<()> {
        self.set_drop_rules(&[DROP_UDP_GOSSIP.to_owned()])
    }

    /// Drops UDP and Ethernet gossip. ARP, NDP and Service traffic still pass.
    pub fn close_all_gossip(&self) -> Result<()> {
        for node in self.nodes() {
            self.oracle()?
                .tell(&node.name(), NodeEvent::Isolated(Cause::Gossip));
        }
        self.set_drop_rules(&[
            DROP_UDP_GOSSIP.to_owned(),
            format!("ether type {ETHER_TYPE_GOSSIP:#x} drop"),
        ])
    }

    /// Drops a random percentage of all frames.
    pub fn lose_percent(&self, percent: u8) -> Result<()> {
        self.set_drop_rules(&[format!("numgen random mod 100 < {percent} drop")])
    }

    /// Drops so many frames that any node may lose contact with the others: 100 is a switch that restarts.
    pub fn disrupt_lan(&self, percent: u8) -> Result<()> {
        for node in self.nodes() {
            self.oracle()?
                .tell(&node.name(), NodeEvent::Isolated(Cause::Partition));
        }
        match percent {
            100.. => self.set_drop_rules(&["drop".to_owned()]),
            _ => self.lose_percent(percent),
        }
    }

    /// Drops all frames to these nodes. They can still send.
    pub fn deafen(&self, nodes: &[&str]) -> Result<()> {
        for node in nodes {
            self.oracle()?.tell(node, NodeEvent::Isolated(Cause::Partition));
        }
        self.set_drop_rules(&[format!("oifname {{ {} }} drop", nodes.join(", "))])
    }

    /// Drops everything from and to a node whose link keeps its carrier, like a blocking spanning tree port.
    pub fn block_port(&self, node: &str) -> Result<()> {
        self.oracle()?.tell(node, NodeEvent::Isolated(Cause::Partition));
        self.set_drop_rules(&[format!("iifname {node} drop"), format!("oifname {node} drop")])
    }

    /// Separates some nodes, and the router with them, from the others and the client.
    pub fn split_lan(&self, apart: &[&str]) -> Result<()> {
        for node in apart {
            self.oracle()?.tell(node, NodeEvent::Isolated(Cause::Partition));
        }
        let side = apart
            .iter()
            .copied()
            .chain(["router"])
            .collect::<Vec<_>>()
            .join(", ");
        self.set_drop_rules(&[
            format!("iifname {{ {side} }} oifname != {{ {side} }} drop"),
            format!("iifname != {{ {side} }} oifname {{ {side} }} drop"),
        ])
    }

    /// Removes the current fault.
    pub fn heal_lan(&self) -> Result<()> {
        self.set_drop_rules(&[])?;
        for cause in [Cause::Partition, Cause::Gossip] {
            for node in self.nodes() {
                self.oracle()?.tell(&node.name(), NodeEvent::Reachable(cause));
            }
        }
        Ok(())
    }

    /// Takes every node's port down in one command, as a restarting switch does.
    pub fn cut_all_links(&self) -> Result<()> {
        let mut commands = Vec::new();
        for node in self.nodes() {
            self.oracle()?
                .tell(&node.name(), NodeEvent::Isolated(Cause::Cable));
            commands.push(format!("link set {} down", node.name()));
        }
        self.bridge()?
            .ip(&Vec::from_iter(commands.iter().map(String::as_str)))
    }

    fn set_drop_rules(&self, rules: &[String]) -> Result<()> {
        set_drop_rules(self.bridge()?, rules)
    }
}

/// Replaces the bridge's drop rules.
pub(crate) fn set_drop_rules(bridge: &Netns, rules: &[String]) -> Result<()> {
    let rules = rules.join("\n");
    let table = format!(
        "table bridge faults {{}}\ndelete table bridge faults\n\
         table bridge faults {{ chain forward {{\ntype filter hook forward priority 0\n{rules}\n}}\n}}\n"
    );
    bridge.exec("nft", &[&table]).map(drop)
}
