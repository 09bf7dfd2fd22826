//! The interface through which the rounds control FerroLB and keepalived, and FerroLB's side of it.

use std::net::IpAddr;

use anyhow::{Result, ensure};

use crate::lab::ha::{HaLab, HaNode};

/// The program that announces the VIPs, on all nodes.
pub(super) trait Announcer {
    const NAME: &'static str;

    /// Whether the budgets apply.
    const IS_JUDGED: bool;

    /// Whether an owner that was briefly away gets its VIPs back.
    const RETURNS_VIPS: bool;

    /// Whether a node's program considers its API server healthy.
    async fn is_healthy(&self, node: &HaNode) -> Result<bool>;

    /// Fails unless a node's program has finished starting beside this owner.
    async fn check_joined(&self, node: &HaNode, owner: &HaNode, vip: IpAddr) -> Result<()>;

    /// Sends SIGTERM and waits for the exit.
    async fn stop(&mut self, node: &HaNode) -> Result<()>;

    /// Sends SIGKILL and waits for the exit.
    fn kill(&mut self, node: &HaNode) -> Result<()>;

    /// Starts the programs that were stopped or killed.
    fn revive(&mut self, lab: &HaLab) -> Result<()>;
}

/// `ferrolb-speaker control-plane` with its default settings and a token.
pub(super) struct FerroLb;

impl FerroLb {
    pub(super) fn start(lab: &HaLab) -> Result<Self> {
        lab.start_programs(&[&lab.create_token()?])?;
        Ok(Self)
    }
}

impl Announcer for FerroLb {
    const NAME: &'static str = "FerroLB";
    const IS_JUDGED: bool = true;
    const RETURNS_VIPS: bool = true;

    async fn is_healthy(&self, node: &HaNode) -> Result<bool> {
        node.is_healthy().await
    }

    async fn check_joined(&self, node: &HaNode, owner: &HaNode, vip: IpAddr) -> Result<()> {
        node.check_follows(owner, vip).await
    }

    async fn stop(&mut self, node: &HaNode) -> Result<()> {
        let status = node.program().stop().await?;
        ensure!(
            status.success(),
            "the program on {} exited with {status}",
            node.name()
        );
        Ok(())
    }

    fn kill(&mut self, node: &HaNode) -> Result<()> {
        node.program().kill()
    }

    fn revive(&mut self, lab: &HaLab) -> Result<()> {
        lab.nodes().iter().try_for_each(|node| node.program().revive())
    }
}
