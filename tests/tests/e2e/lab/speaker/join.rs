//! Peer discovery, and readiness only after joining.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::{Lab, eventually, http};
use ferrolb_tests::timeouts::REACTION;
use serde_json::Value;

use crate::lab::speaker::start::{start_beside, wait_missing};

/// An advertised address and port that peers could not guess.
const ELSEWHERE: &str = "[2001:db8::12]:17979";

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn speaker_is_ready_after_joining_and_syncing_ownership() -> Result<()> {
        let lab = Lab::builder().bare_nodes(2).crds().start().await?;
        // The peer is a Ready node whose speaker never starts.
        let alone = start_beside(&lab, "n1", "alone", &[], &[])?;
        let missed = missed_until_ready(&lab, "n1").await?;
        for words in [
            ["missing: gossip join (up to 2 s)", "contacting seed addresses"],
            ["missing: ownership records from peers", "waiting for n2"],
        ] {
            let is_said = |line: &String| words.iter().all(|word| line.contains(word));
            ensure!(missed.iter().any(is_said), "never {words:?}, but {missed:#?}");
        }
        wait_members(&lab, "n1", 0).await?;
        drop(alone);

        lab.api_server().stop()?;
        let lost = start_beside(&lab, "n1", "lost", &[], &[])?;
        wait_missing(&lab, "n1", &["missing: gossip join", "--gossip-advertise"]).await?;
        lost.check_running()?;
        drop(lost);
        flags_are_enough_without_the_api_server(&lab).await
    }
}

async fn flags_are_enough_without_the_api_server(lab: &Lab) -> Result<()> {
    let flags = |list: &[(&'static str, &str)]| -> Vec<_> {
        list.iter()
            .map(|(flag, value)| (*flag, (*value).to_owned()))
            .collect()
    };
    let first = flags(&[("--gossip-advertise", "192.0.2.11")]);
    let _first = start_beside(lab, "n1", "first", &first, &[])?;
    let second = flags(&[
        ("--gossip-bind", "[::]:17979"),
        ("--gossip-advertise", ELSEWHERE),
        ("--seed", "192.0.2.11:7979"),
        ("--metrics-bind", "[::]:7982"),
    ]);
    let _second = start_beside(lab, "n2", "second", &second, &[])?;
    for node in ["n1", "n2"] {
        wait_members(lab, node, 1).await?;
    }
    let state = lab.node("n1")?.speaker_admin("/debug/state").await?.body;
    let state: Value = serde_json::from_str(&state)?;
    ensure!(
        state["members"].to_string().contains(ELSEWHERE),
        "n1 should use n2's advertised address: {state}"
    );
    eventually(REACTION, "both have joined, and miss their lists", async || {
        for node in ["n1", "n2"] {
            let page = lab.node(node)?.speaker_admin("/readyz").await?;
            let has_joined = !page.body.contains("missing: gossip join");
            let lists = page.body.matches("missing: list of ").count();
            ensure!(page.status == 503 && has_joined && lists == 3, "{node}: {page:?}");
        }
        Ok(())
    })
    .await?;

    metrics_alone_are_at(lab, SocketAddr::new(lab.node("n2")?.lan().ipv4().into(), 7982)).await?;
    metrics_alone_are_at(lab, SocketAddr::new(lab.node("n2")?.lan().ipv6().into(), 7982)).await?;
    let nowhere = SocketAddr::new(lab.node("n1")?.lan().ipv4().into(), 7982);
    let off = http::request(lab.client_host()?.netns(), "GET", nowhere, "/metrics").await;
    ensure!(
        off.is_err(),
        "should be disabled without an address flag: {off:?}"
    );

    lab.api_server().start().await?;
    for node in ["n1", "n2"] {
        wait_ready(lab, node).await?;
        wait_members(lab, node, 1).await?;
    }
    Ok(())
}

async fn metrics_alone_are_at(lab: &Lab, server: SocketAddr) -> Result<()> {
    let client = lab.client_host()?;
    let metrics = http::request(client.netns(), "GET", server, "/metrics").await?;
    ensure!(
        metrics.status == 200 && metrics.body.contains("\nferrolb_speaker_members 1\n"),
        "{metrics:?}"
    );
    for page in ["/debug/state", "/readyz", "/livez"] {
        let page = http::request(client.netns(), "GET", server, page).await?;
        ensure!(page.status == 404, "{page:?}");
    }
    Ok(())
}

/// Collects every line that a speaker reports until it is ready. Some appear for only two seconds.
async fn missed_until_ready(lab: &Lab, node: &str) -> Result<BTreeSet<String>> {
    let mut missed = BTreeSet::new();
    eventually(REACTION, &format!("{node} is ready"), async || {
        let page = lab.node(node)?.speaker_admin("/readyz").await?;
        let is_ready = page.status == 200;
        if !is_ready {
            missed.extend(page.body.lines().map(str::to_owned));
        }
        ensure!(is_ready, "unexpected response: {page:?}");
        Ok(())
    })
    .await?;
    Ok(missed)
}

async fn wait_ready(lab: &Lab, node: &str) -> Result<()> {
    eventually(REACTION, &format!("{node} is ready"), async || {
        let page = lab.node(node)?.speaker_admin("/readyz").await?;
        ensure!(page.status == 200, "unexpected response: {page:?}");
        Ok(())
    })
    .await
}

/// Waits until a speaker has this many peers.
async fn wait_members(lab: &Lab, node: &str, count: u64) -> Result<()> {
    eventually(REACTION, &format!("{node} knows {count} others"), async || {
        let known = lab.node(node)?.speaker_metric("ferrolb_speaker_members ").await?;
        ensure!(known == count, "the speaker has {known} peers");
        Ok(())
    })
    .await
}
