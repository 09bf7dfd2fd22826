//! Short runs of the benchmarks, which exit non-zero when they miss a budget.
//!
//! These tests need release binaries and an otherwise idle machine.

use std::time::Duration;

use anyhow::Result;

use super::terminal::Terminal;

/// Detects a hang. The API server alone needs up to five minutes for the objects of the largest benchmarks, and
/// as long again for the baseline release.
const TIMEOUT: Duration = Duration::from_secs(1200);

/// Runs a benchmark, which must succeed and remove its lab.
#[allow(clippy::print_stdout, reason = "the figures belong in the test's output")]
async fn run(arguments: &[&str]) -> Result<()> {
    let terminal = Terminal::open()?;
    let bench = terminal.start(&[&["bench"], arguments].concat())?;
    let lab = bench.lab().await?;
    println!("{}", bench.end_within(TIMEOUT).await?.success()?.output);
    terminal.check_gone(&lab)
}

/// For each fault, p50 is at most 200 ms and p99 at most 300 ms. Handovers lose no datagrams. With the
/// datapath, connections survive.
#[tokio::test(flavor = "multi_thread")]
async fn failover_meets_its_budget() -> Result<()> {
    // With fewer than three rounds, p50 would not be a median.
    run(&[
        "failover",
        "--rounds=3",
        "--nodes=2",
        "--moves=4",
        "--keepalived-rounds=0",
        "--datapath-rounds=2",
        "--kube-proxy-rounds=0",
        // `lab::ownership::one_pod` runs those events.
        "--one-pod=false",
    ])
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_speakers_meet_their_budget() -> Result<()> {
    run(&["rest", "--nodes=2", "--members=3"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_nodes_meet_their_budget() -> Result<()> {
    run(&["idle", "--services=2", "--seconds=15"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_meets_its_budget() -> Result<()> {
    run(&["restart", "--rounds=11"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn allocation_meets_its_budget() -> Result<()> {
    run(&["allocate", "--services=1000"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_for_10000_vips_meet_their_budget() -> Result<()> {
    run(&["wire", "--vips=10000", "--takeovers=1"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn datapath_traffic_meets_its_budget() -> Result<()> {
    run(&["datapath", "--stages=traffic"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn datapath_node_failure_meets_its_budget() -> Result<()> {
    run(&["datapath", "--stages=failure"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn datapath_scale_meets_its_budget() -> Result<()> {
    run(&["datapath", "--stages=scale"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn datapath_rates_meet_their_budget() -> Result<()> {
    run(&["datapath", "--stages=rates"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn datapath_on_40_nodes_meets_its_budget() -> Result<()> {
    run(&["datapath", "--stages=nodes"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn datapath_churn_meets_its_budget() -> Result<()> {
    run(&["datapath", "--stages=churn,flows"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn control_plane_vip_meets_its_budget() -> Result<()> {
    // With four rounds, each event meets both IP families.
    run(&["control-plane", "--rounds=4", "--keepalived-rounds=1"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn bgp_meets_its_budget() -> Result<()> {
    // With four rounds, each router sees a node lose its power and its link.
    run(&["bgp", "--rounds=4", "--bird-rounds=1"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn ingress_meets_its_budget() -> Result<()> {
    run(&["ingress"]).await
}
