//! Measures how fast a restarted speaker syncs its state from peers while the API server is down.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;
use tokio::time::sleep;

use super::{percentile, rounds};
use crate::lab::node::{Node, NodeKind};
use crate::lab::{Lab, eventually};

/// One node restarts and syncs from the other two.
const NODES: u8 = 3;

/// The log events that start and end the measurement.
const JOINING: &str = "gossip_joining";
const SYNCED: &str = "state_synced";

/// The p50 budget.
const LIMIT: Duration = Duration::from_millis(200);

/// The wait before reading the log, which would compete with the speaker for CPU.
const LOG_DELAY: Duration = Duration::from_millis(500);

const TIMEOUT: Duration = Duration::from_secs(10);

/// Benchmark options.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Number of VIPs.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(1..))]
    vips: u16,
    /// Number of restarts.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

/// A line of a speaker's log.
#[derive(Deserialize)]
struct Line {
    timestamp: Timestamp,
    event: String,
    /// The number of known VIPs.
    vips: Option<u16>,
}

/// Runs the benchmark and fails if the budget is exceeded.
pub(super) async fn run(args: Args) -> Result<()> {
    let lab = Lab::builder().nodes(NODES, NodeKind::Bare).start().await?;
    lab.install_crds().await?;
    lab.create_claims(args.vips).await?;
    lab.start_speakers(&[]).await?;
    lab.wait_announced(args.vips).await?;
    lab.api_server().stop()?;
    let node = lab.nodes().last().context("the lab has no nodes")?;
    let samples = rounds::times("restart", 0..args.rounds, async |round| {
        node.kill_speaker()?;
        // Let the peers take over before the speaker returns.
        lab.wait_announced(args.vips).await?;
        node.start_speaker()?;
        sleep(LOG_DELAY).await;
        eventually(TIMEOUT, "the speaker has synced", async || {
            sync_time(node, round, args.vips)
        })
        .await
    })
    .await?;
    let p50 = percentile(&samples, 50)?;
    println!(
        "State sync of {} VIPs after a restart without the API server: p50 {p50:?}, max {:?}; memory {} KiB",
        args.vips,
        percentile(&samples, 100)?,
        node.speaker()?.resident_kib()?
    );
    ensure!(p50 <= LIMIT, "budget exceeded: p50 is above {LIMIT:?}");
    Ok(())
}

/// The time from joining to having synced all `vips` in the given restart, from the speaker's log.
fn sync_time(node: &Node, restarts: u32, vips: u16) -> Result<Duration> {
    let log = node.speaker()?.read_log()?;
    let lines = log
        .lines()
        .filter_map(|line| serde_json::from_str::<Line>(line).ok());
    let mut lines = lines.skip_while({
        // Skip the initial start and earlier restarts.
        let mut starts = 0;
        move |line| {
            starts += u32::from(line.event == JOINING);
            starts <= restarts + 1
        }
    });
    let first = lines.next().context("the speaker has not started joining")?;
    let last = lines.find(|line| line.event == SYNCED);
    let last = last.context("the speaker has not synced yet")?;
    ensure!(
        last.vips == Some(vips),
        "the speaker knows {:?} of {vips} VIPs",
        last.vips
    );
    Ok(last.timestamp.duration_since(first.timestamp).unsigned_abs())
}
