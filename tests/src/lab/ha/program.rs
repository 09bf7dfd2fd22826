//! Reads the state of a node's program from its admin endpoints.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use ferrolb_crds::control_plane::{ADMIN_PORT, Fault, METRICS_PREFIX};
use serde_json::Value;

use super::HaNode;
use crate::lab::{http, product};

const ADMIN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), ADMIN_PORT);

#[allow(clippy::indexing_slicing, reason = "reading a missing JSON field gives null")]
impl HaNode {
    /// Fetches `/debug/state`.
    pub async fn state(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.admin("/debug/state").await?)?)
    }

    /// Whether the program considers the node's API server healthy.
    pub async fn is_healthy(&self) -> Result<bool> {
        self.gauge("api_server_healthy").await
    }

    /// Whether the program's metrics report a fault.
    pub async fn has_fault(&self, fault: Fault) -> Result<bool> {
        self.gauge(&format!("fault{{reason={:?}}}", fault.as_str())).await
    }

    /// Reads a gauge that is 0 or 1, given its name without the prefix and with its labels.
    pub async fn gauge(&self, name: &str) -> Result<bool> {
        let (page, series) = (self.admin("/metrics").await?, format!("{METRICS_PREFIX}_{name} "));
        let value = page.lines().find_map(|line| line.strip_prefix(&series));
        Ok(value.with_context(|| format!("{} has no metric {series}", self.name()))? == "1")
    }

    /// Fails with the missing conditions unless the program is ready.
    pub async fn check_ready(&self) -> Result<()> {
        let ready = product::check_ready(self.netns(), ADMIN).await;
        ready.with_context(|| format!("{} is not ready", self.name()))
    }

    /// Fails unless the program is ready, takes `owner` for the VIP's owner, and is a live member in its view.
    pub async fn check_follows(&self, owner: &Self, vip: IpAddr) -> Result<()> {
        let name = self.name();
        let state = self.state().await?;
        self.check_ready().await?;
        let seen = &state["vips"][vip.to_string()];
        ensure!(
            seen["owner"] == owner.name(),
            "{} answers for {vip}, but {name} reports {seen}",
            owner.name()
        );
        if self != owner {
            let state = owner.state().await?;
            let mut members = state["members"].as_array().into_iter().flatten();
            let is_live = members.any(|member| member["name"] == name && member["isLive"] == true);
            ensure!(
                is_live,
                "{} does not see {name}: {}",
                owner.name(),
                state["members"]
            );
        }
        Ok(())
    }

    async fn admin(&self, path: &str) -> Result<String> {
        self.program().process()?.check_running()?;
        let answer = http::request(self.netns(), "GET", ADMIN, path).await?;
        ensure!(
            answer.status == 200,
            "{path} on {} returned {answer:?}",
            self.name()
        );
        Ok(answer.body)
    }
}
