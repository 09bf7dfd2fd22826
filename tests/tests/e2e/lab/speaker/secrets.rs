//! Rotating the gossip secret of running speakers loses no member and moves no VIP.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::{VIPS, eventually};
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::REACTION;
use tokio::time::sleep;

use crate::lab::ownership::{OWNERS, four_nodes};

/// Members that left or were marked down.
const DEPARTURES: &str = "ferrolb_speaker_member_departures_total";

/// How long a speaker waits for peers before it starts alone.
const COLD_START: Duration = Duration::from_secs(3);

const NEW: &str = "a new secret that is long enough to be one";

/// Datagrams encrypted with a secret that the node does not have. A key ID is one byte, so the reason is
/// `Unauthentic` for one random secret in 256.
async fn decrypt_failures(node: &Node) -> Result<u64> {
    let mut count = 0;
    for reason in ["UnknownKey", "Unauthentic"] {
        let name = format!("ferrolb_speaker_gossip_rejected_total{{reason=\"{reason}\"}}");
        count += node.speaker_metric(&name).await?;
    }
    Ok(count)
}

#[tokio::test(flavor = "multi_thread")]
async fn secret_rotation_keeps_members_and_ignores_an_invalid_secret() -> Result<()> {
    let lab = four_nodes().start().await?;
    let file = lab.home().path("gossip-key");
    let old = fs::read_to_string(&file)?;
    let mut owners = Vec::new();
    for vip in VIPS {
        owners.push(lab.wait_owned(vip).await?);
    }
    // All speakers must load each step before the next, or some would encrypt with a key that others lack.
    for (contents, event, times) in [
        ("too short".to_owned(), "gossip_keys_reload_failed", 1),
        (format!("{old}\n{NEW}\n"), "gossip_keys_reloaded", 1),
        (format!("{NEW}\n{old}\n"), "gossip_keys_reloaded", 2),
        (format!("{NEW}\n"), "gossip_keys_reloaded", 3),
    ] {
        fs::write(&file, contents)?;
        for node in lab.nodes() {
            let what = format!("{} has logged {event} {times} times", node.name());
            eventually(REACTION, &what, async || {
                let count = logs::count(&node.speaker()?.read_log()?, event)?;
                ensure!(count == times, "{count} times");
                Ok(())
            })
            .await?;
        }
    }
    for node in OWNERS {
        let departures = lab.node(node)?.speaker_metric(DEPARTURES).await?;
        ensure!(departures == 0, "{node} counted {departures} departures");
        let failures = decrypt_failures(lab.node(node)?).await?;
        ensure!(failures == 0, "{node} could not decrypt {failures} datagrams");
    }
    for (vip, before) in VIPS.into_iter().zip(owners) {
        ensure!(lab.wait_owned(vip).await? == before, "nothing moves");
    }
    // The new secret is active, so a speaker with only the old one cannot authenticate.
    let node = lab.node("n1")?;
    node.term_speaker().await?;
    eventually(REACTION, "a departure is counted", async || {
        let count = lab.node("n2")?.speaker_metric(DEPARTURES).await?;
        ensure!(count == 1, "unexpected count: {count}");
        Ok(())
    })
    .await?;
    let outdated = lab.home().path("outdated-key");
    fs::write(&outdated, &old)?;
    node.start_speaker_with_key(&outdated)?;
    eventually(REACTION, "its peers refuse it", async || {
        let refused = decrypt_failures(lab.node("n2")?).await?;
        ensure!(refused > 0, "n2 has refused nothing");
        let log = lab.node("n2")?.speaker()?.read_log()?;
        let lines = logs::select(&log, "gossip_decrypt_failed")?;
        let line = lines.first().context("no gossip_decrypt_failed event")?;
        // Only the first datagram is logged, and it may come by UDP or in an Ethernet frame.
        let addresses = [node.lan().ipv4().to_string(), node.lan().mac()];
        let names_the_node = addresses.iter().any(|it| logs::mentions(line, "peer", it));
        ensure!(
            names_the_node && logs::mentions(line, "message", "secret"),
            "unexpected log line: {line}"
        );
        Ok(())
    })
    .await?;
    eventually(REACTION, "the speaker reports the error", async || {
        let log = node.speaker()?.read_log()?;
        let lines: Vec<_> = logs::parse(&log).collect();
        let joined = lines.iter().rposition(|line| line["event"] == "gossip_joining");
        let mut since_restart = lines.iter().skip(joined.context("no gossip_joining event")?);
        ensure!(
            since_restart.any(|line| line["event"] == "gossip_decrypt_failed"),
            "{log}"
        );
        Ok(())
    })
    .await?;
    // By then a lone speaker would have taken every VIP.
    sleep(COLD_START + Duration::from_secs(2)).await;
    let answered = node.speaker_metric("ferrolb_speaker_announced_vips ").await?;
    ensure!(answered == 0, "the excluded speaker answers for {answered} VIPs");
    Ok(())
}
