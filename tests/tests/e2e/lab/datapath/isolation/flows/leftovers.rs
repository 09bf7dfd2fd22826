//! Conntrack entries and records that must end with their cause. The Service's only pod starts on n3.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::process::Process;
use ferrolb_tests::lab::{Lab, clock};
use ferrolb_tests::survival::{Disturbance, Protocol};
use serde_json::json;
use tokio::time::sleep;

use super::clients::Clients;
use super::steady::Steady;
use super::{OWNER, Run};
use crate::lab::datapath::nftables::Tables;

/// A time in which the pod is out of reach.
#[derive(Clone, Copy)]
pub(in crate::lab::datapath::isolation) enum Gap {
    /// Its node is silent for longer than the grace period.
    Silence,
    /// kube-proxy learns of its replacement before the proxies do.
    Replacement,
    /// It is replaced on the same node, while that has no proxy.
    ProxyRestart,
}

impl Gap {
    /// A UDP client sends throughout, and must afterward be served with its own address.
    pub(super) async fn cross(self, run: &Run<'_>) -> Result<String> {
        let vips = run.create_with_one_pod("n3", json!({})).await?;
        let clients = Steady::start(run.lab, &vips, 0xf000, Protocol::Udp)?;
        clients.wait_served(true).await.context("before the gap")?;
        self.cause(run.lab, &run.name).await?;
        let ended = clock::now();
        clients.wait_served(true).await?;
        Ok(format!("five direct answers after {:.1?}", ended.elapsed()))
    }

    async fn cause(self, lab: &Lab, app: &str) -> Result<()> {
        match self {
            Self::Silence => {
                Disturbance::SilentNode("n3")
                    .inflict(lab, Duration::from_secs(8))
                    .await
            }
            Self::Replacement => {
                lab.stop_app(app, "n3").await?;
                sleep(Duration::from_secs(3)).await;
                lab.nodes()
                    .iter()
                    .try_for_each(|node| node.with_datapath(Process::freeze))?;
                lab.run_app(app, &["n2"]).await?;
                sleep(Duration::from_secs(3)).await;
                lab.nodes()
                    .iter()
                    .try_for_each(|node| node.with_datapath(Process::thaw))
            }
            Self::ProxyRestart => {
                lab.node("n3")?.term_datapath().await?;
                lab.replace_app(app, "n3").await?;
                sleep(Duration::from_secs(10)).await;
                lab.node("n3")?.start_datapath()?;
                lab.wait_datapath().await
            }
        }
    }
}

/// The pod's resets bypass the owner, so only a timeout ends its records.
pub(super) async fn reset_by_server(run: &Run<'_>) -> Result<String> {
    const RESET: &str = "table inet test { chain input { type filter hook input priority 0
        tcp dport 8080 reject with tcp reset; }; }";
    let vips = run.create_with_one_pod("n3", json!({})).await?;
    let mut clients = Clients::open(run.lab, &vips)?;
    run.lab
        .node("n3")?
        .app_network(&run.name)?
        .0
        .exec("nft", &[RESET])?;
    let resets = clients.exchange().await.len();
    let mut records = 0;
    for vip in vips {
        let tables = Tables::read(run.lab.node(OWNER)?, vip)?;
        for words in tables
            .set("connections")?
            .windows(2)
            .filter(|words| words[0] == "expires")
        {
            ensure!(
                is_within_five_minutes(words[1]),
                "a record expires in {}",
                words[1]
            );
            records += 1;
        }
    }
    let evidence = format!("{resets} resets left {records} records");
    ensure!(resets > 0 && records >= resets, evidence);
    Ok(evidence)
}

/// Takes a time as nft prints it, such as `4m59s996ms`.
fn is_within_five_minutes(time: &str) -> bool {
    let minutes = time.trim_end_matches("ms").split_once('m');
    time == "5m"
        || !time.contains(['d', 'h']) && minutes.is_none_or(|(count, _)| matches!(count.parse(), Ok(0..5_u8)))
}
