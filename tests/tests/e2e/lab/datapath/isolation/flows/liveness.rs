//! Answers to liveness probes overtake a node's uploads. `pfifo_fast` reads their priority, and ignores DSCP.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::REACTION;

use super::{OWNER, Run};
use crate::lab::datapath::forwarding::Forwarding;
use crate::lab::datapath::nftables::take_count;

const COUNTERS: &str = "table inet test { counter urgent {}; counter ordinary {}
    chain postrouting { type filter hook postrouting priority 300
        udp sport 7978 meta priority 0:6 counter name urgent
        udp sport 7978 meta priority != 0:6 counter name ordinary; }; }";

pub(super) async fn count_answers(run: &Run<'_>, forwarding: Forwarding) -> Result<String> {
    let (lab, netns) = (run.lab, run.lab.node(OWNER)?.netns()?);
    run.create_with_one_pod(OWNER, serde_json::json!({})).await?;
    for node in lab.nodes() {
        node.term_datapath().await?;
    }
    forwarding.start_proxies(lab, &lab.artifacts().proxy()).await?;
    netns.exec("nft", &[COUNTERS])?;
    let (mut urgent, mut ordinary) = (0, 0);
    eventually(REACTION, "the node has answered 200 probes", async || {
        urgent += take_count(&netns, "urgent")?;
        ordinary += take_count(&netns, "ordinary")?;
        ensure!(urgent + ordinary >= 200);
        Ok(())
    })
    .await?;
    netns.exec("nft", &["delete table inet test"])?;
    let evidence = format!("{urgent} answers with priority 6, and {ordinary} without");
    ensure!(ordinary == 0, evidence);
    Ok(evidence)
}
