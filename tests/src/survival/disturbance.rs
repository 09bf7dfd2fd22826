//! Faults of the LAN that end by themselves.

use std::fmt;
use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use crate::lab::Lab;

/// Frames that the switch drops while every link keeps its carrier.
#[derive(Clone, Copy, Debug)]
pub enum Disturbance<'a> {
    /// Those from and to this node, as if it were a paused VM.
    SilentNode(&'a str),
    /// All of them.
    SilentSwitch,
    /// This percentage.
    Loss(u8),
}

impl Disturbance<'_> {
    /// Drops the frames for a while.
    pub async fn inflict(self, lab: &Lab, length: Duration) -> Result<()> {
        match self {
            Self::SilentNode(node) => lab.block_port(node)?,
            Self::SilentSwitch => lab.disrupt_lan(100)?,
            Self::Loss(percent) => lab.disrupt_lan(percent)?,
        }
        sleep(length).await;
        lab.heal_lan()
    }
}

impl fmt::Display for Disturbance<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SilentNode(node) => write!(f, "{node} is silent"),
            Self::SilentSwitch => write!(f, "the switch is silent"),
            Self::Loss(percent) => write!(f, "{percent} % loss"),
        }
    }
}
