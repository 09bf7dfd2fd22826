//! Measures the speaker's packet path: reply latency compared with the kernel, the cost of unrelated traffic, and
//! announcement and conflict detection latency. `docs/performance.md` summarizes the results.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use k8s_openapi::jiff::Timestamp;
use nix::unistd::Pid;
use serde::Deserialize;

use crate::bench::percentile;
use crate::bench::table::Table;
use crate::lab::node::Node;
use crate::logs;

mod cable;
mod conflicts;
mod first_use;
mod latency;
mod minimal_responder;
mod placement;
mod replies;
mod takeover;
mod unrelated;

/// Lifts the announcement rate limit, to measure the speaker's own speed.
const NO_RATE_LIMIT: &str = "--burst-rate=1000000";

const THIS_THREAD: Pid = Pid::from_raw(0);

/// Benchmark options.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Number of VIPs; a comma-separated list runs each size.
    #[arg(long, value_delimiter = ',', default_value = "1,100,10000", value_parser = clap::value_parser!(u16).range(1..=20_000))]
    vips: Vec<u16>,
    /// Requests per latency measurement.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(100..))]
    rounds: u32,
    /// Takeovers to measure. One VIP is taken over at least 15 times, and 1,000 VIPs at most ten times.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    takeovers: u16,
}

/// A line of a speaker's log.
#[derive(Deserialize)]
struct Line {
    timestamp: Timestamp,
    vip: Option<IpAddr>,
}

/// Runs the benchmark and fails if a budget is exceeded.
pub(super) async fn run(args: Args) -> Result<()> {
    let mut table = Table::default();
    println!("Takeover.");
    takeover::measure(&mut table, args.takeovers.into()).await?;
    println!("Conflict probes before first use.");
    first_use::measure(&mut table).await?;
    for vips in args.vips {
        println!("Replies with {vips} VIPs.");
        replies::measure(&mut table, vips, args.rounds).await?;
    }
    print!("{table}");
    super::verdict(&table.excesses())
}

/// The log lines of a node's speaker with this event, newest first.
fn log_lines(node: &Node, event: &str) -> Result<Vec<Line>> {
    let lines = logs::select(&node.speaker()?.read_log()?, event)?;
    let lines = lines.into_iter().rev().map(serde_json::from_value);
    Ok(lines.collect::<Result<_, _>>()?)
}

fn measure_memory(table: &mut Table, node: &Node, vips: u16) -> Result<()> {
    let resident = f64::from(u32::try_from(node.speaker()?.resident_kib()?)?) / 1024.0;
    table.row(
        format!("speaker memory with {vips} VIPs"),
        resident,
        "MiB",
        match vips {
            1000 => Some(16.6),
            // Each VIP has a claim, an ownership record and a responder entry.
            10_000 => Some(43.0),
            _ => None,
        },
    );
    Ok(())
}

/// A percentile in microseconds.
fn micros(sorted: &[Duration], percent: usize) -> Result<f64> {
    Ok(percentile(sorted, percent)?.as_secs_f64() * 1e6)
}
