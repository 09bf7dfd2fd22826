//! Injects and repairs faults on a VIP's owner.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;

use crate::lab::clock;
use crate::lab::host::Host;
use crate::lab::neighbor::NeighborDeletion;
use crate::lab::node::Node;

/// A fault on the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// Kill the speaker with SIGKILL.
    Killed,
    /// Suspend the speaker with SIGSTOP.
    Frozen,
    /// Disconnect the node from the LAN.
    LinkDown,
    /// Power off the node.
    NodeGone,
    /// Shut the speaker down gracefully with SIGTERM.
    Leaves,
}

impl Fault {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::Frozen => "frozen",
            Self::LinkDown => "link down",
            Self::NodeGone => "power loss",
            Self::Leaves => "shutdown",
        }
    }

    /// Whether the node still forwards, so that the fault affects only clients that must resolve the VIP.
    pub const fn keeps_forwarding(self) -> bool {
        matches!(self, Self::Killed | Self::Frozen)
    }

    /// The speakers' profile. The default would wait for a node that still forwards.
    pub(crate) const fn profile(self) -> &'static str {
        if self.keeps_forwarding() { "fast" } else { "auto" }
    }

    /// Applies the fault.
    pub async fn inject(self, node: &Node) -> Result<()> {
        match self {
            Self::Killed => node.kill_speaker(),
            Self::Frozen => node.freeze_speaker(),
            Self::LinkDown => node.cut_link(),
            Self::NodeGone => node.power_off().await,
            Self::Leaves => node.term_speaker().await,
        }
    }

    /// Applies the fault so that it affects a client: if the node keeps forwarding, the client must resolve the VIP again.
    /// Returns for how long after the fault the client may have used its cached entry, which hides as much of the outage.
    pub async fn inject_for(self, node: &Node, client: &Host, vip: IpAddr) -> Result<Duration> {
        if !self.keeps_forwarding() {
            return self.inject(node).await.map(|()| Duration::ZERO);
        }
        let deletion = NeighborDeletion::prepare(client, vip)?;
        let since = clock::now();
        self.inject(node).await?;
        if self == Self::Frozen {
            node.speaker()?.wait_frozen()?;
        }
        deletion.send()?;
        Ok(since.elapsed())
    }

    /// Reverts the fault, without waiting for the node to recover.
    pub fn repair(self, node: &Node) -> Result<()> {
        match self {
            Self::Killed | Self::Leaves => node.start_speaker(),
            Self::Frozen => node.thaw_speaker(),
            Self::LinkDown => node.restore_link(),
            Self::NodeGone => node.boot(),
        }
    }
}
