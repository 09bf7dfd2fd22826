//! Measures how fast a restarted speaker syncs its state from peers while the API server is down.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::jiff::Timestamp;
use serde::Deserialize;
use tokio::time::sleep;

use super::baseline::{self, EVENT_BUDGET, Pair};
use super::table::Table;
use crate::lab::node::Node;
use crate::lab::{Lab, eventually};

/// One node restarts and syncs from the other two.
const NODES: u8 = 3;
const RESTARTED: &str = "n3";

/// The log events that start and end the measurement.
const JOINING: &str = "gossip_joining";
const SYNCED: &str = "state_synced";

/// The wait before reading the log, which would compete with the speaker for CPU.
const LOG_DELAY: Duration = Duration::from_millis(500);

const TIMEOUT: Duration = Duration::from_secs(10);

/// Benchmark options.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Number of VIPs.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(1..))]
    vips: u16,
    /// Number of restarts of each version.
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
    let labs = Pair::create(async |version| {
        let builder = Lab::builder().bare_nodes(NODES).crds();
        let lab = builder.start_with(version.artifacts()?).await?;
        lab.create_claims(args.vips).await?;
        Ok(lab)
    })
    .await?;
    // The speakers start only now, because creating the claims saturates the CPUs.
    for lab in [&labs.baseline, &labs.current] {
        lab.start_speakers(&[]).await?;
        lab.wait_announced(args.vips).await?;
        lab.api_server().stop()?;
    }
    let times = baseline::alternate("restart", usize::try_from(args.rounds)?, async |version| {
        restart(labs.of(version), args.vips).await
    })
    .await?;
    let mut table = Table::default();
    let what = format!("state sync of {} VIPs without the API server", args.vips);
    let longest = times.iter().map(|pair| pair.current).fold(0.0, f64::max);
    baseline::judge(&mut table, &what, "ms", times, EVENT_BUDGET)?;
    table.row(format!("{what}, maximum"), longest, "ms", None);
    let resident = labs.current.node(RESTARTED)?.speaker()?.resident_kib()?;
    table.row("speaker memory", resident as f64 / 1024.0, "MiB", None);
    print!("\n{table}");
    super::verdict(&table.excesses())
}

/// Restarts a speaker, and returns the milliseconds that it took to sync.
async fn restart(lab: &Lab, vips: u16) -> Result<f64> {
    let node = lab.node(RESTARTED)?;
    let log_start = node.speaker()?.read_log()?.len();
    node.kill_speaker()?;
    // Let the peers take over before the speaker returns.
    lab.wait_announced(vips).await?;
    node.start_speaker()?;
    sleep(LOG_DELAY).await;
    let time = eventually(TIMEOUT, "the speaker has synced", async || {
        sync_time(node, log_start, vips)
    })
    .await?;
    Ok(time.as_secs_f64() * 1e3)
}

/// The time from joining to having synced all `vips`, from the speaker's log after `log_start` bytes.
fn sync_time(node: &Node, log_start: usize, vips: u16) -> Result<Duration> {
    let log = node.speaker()?.read_log()?;
    let log = log.get(log_start..).unwrap_or_default();
    let lines = log
        .lines()
        .filter_map(|line| serde_json::from_str::<Line>(line).ok());
    let mut lines = lines.skip_while(|line| line.event != JOINING);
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
