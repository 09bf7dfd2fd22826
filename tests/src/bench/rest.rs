//! Measures the CPU use, LAN traffic and API writes of idle speakers.
//!
//! Every node owns a VIP. This is the worst case, because only owners send heartbeats.

use std::time::Duration;

use anyhow::{Context, Result};
use ferrolb_crds::node_state::NodeReport;
use serde_json::{Value, json};
use tokio::time::sleep;

mod traffic;

use super::delivery;
use crate::lab::node::{Node, NodeKind};
use crate::lab::writes::{self, between};
use crate::lab::{Lab, clock};

/// The measurement period.
const PERIOD: Duration = Duration::from_secs(20);

/// The wait before measuring, because joins are gossiped for several seconds.
const WARM_UP: Duration = Duration::from_secs(5);

/// The largest group to which the CPU budget applies.
const LIMITED_GROUP: u8 = 10;

/// The Ethernet header, which the kernel's counters omit with threaded NAPI.
const HEADER: u64 = 14;

/// A node's cumulative CPU time and bytes sent.
#[derive(Clone, Copy)]
struct Usage {
    cpu: Duration,
    sent: u64,
}

/// Benchmark options.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Number of nodes.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(2..=100))]
    nodes: u8,
    /// Cluster sizes for which to simulate gossip traffic.
    #[arg(long, value_delimiter = ',', default_value = "3,10,50,100", value_parser = clap::value_parser!(u8).range(2..=100))]
    members: Vec<u8>,
    /// Maximum CPU use of an idle speaker in percent of one core, for up to ten nodes.
    #[arg(long, default_value_t = 1.0)]
    max_cpu_percent: f64,
}

/// Runs the benchmark and fails if a budget is exceeded.
pub(super) async fn run(args: Args) -> Result<()> {
    let lab = Lab::builder().nodes(args.nodes, NodeKind::Bare).start().await?;
    lab.install_crds().await?;
    let controllers = lab.start_controller(1, &[]).await?;
    lab.create_pool("bench", &["192.0.2.120-192.0.2.219"]).await?;
    lab.start_speakers(&["--failover-profile=auto"]).await?;
    for number in 0..args.nodes {
        let service = format!("rest-{number}");
        let one = json!({ "ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv4"] });
        lab.create_load_balancer(&service, one).await?;
        let vips = lab.wait_addresses(&service, 1).await?;
        lab.wait_owner(*vips.first().context("the Service has no address")?, None)
            .await?;
    }
    for node in lab.nodes() {
        let hears_all = |state: &NodeReport| state.gossip.heard.len() + 1 == lab.nodes().len();
        lab.wait_node_state(&node.name(), hears_all).await?;
    }
    delivery::in_threads(&lab)?;
    sleep(WARM_UP).await;
    let before = writes::count(&lab.client()).await?;
    let max = watch(&lab).await?;
    let written = between(&before, &writes::count(&lab.client()).await?);
    println!("Writes to the API server: {}\n", written.values().sum::<u64>());
    drop((controllers, lab));
    traffic::print(&args.members)?;
    let mut excesses = Vec::new();
    if args.nodes <= LIMITED_GROUP && max * 100.0 > args.max_cpu_percent {
        excesses.push(format!(
            "an idle speaker uses {:.2} % of a core; the budget is {} %",
            max * 100.0,
            args.max_cpu_percent
        ));
    }
    if !written.is_empty() {
        excesses.push(format!("API writes while idle: {written:?}"));
    }
    super::verdict(&excesses)
}

/// Prints resource usage. Returns the busiest speaker's CPU use as a fraction of one core.
async fn watch(lab: &Lab) -> Result<f64> {
    let began = clock::now();
    let before = usage(lab)?;
    sleep(PERIOD).await;
    let after = usage(lab)?;
    let seconds = began.elapsed().as_secs_f64();
    let members = before.len();
    let usage = || before.iter().zip(&after);
    let mut shares: Vec<f64> = usage()
        .map(|(before, after)| (after.cpu - before.cpu).as_secs_f64() / seconds)
        .collect();
    shares.sort_by(f64::total_cmp);
    let [p50, max] = [members / 2, members - 1].map(|place| shares.get(place).copied().unwrap_or_default());
    let sent: u64 = usage().map(|(before, after)| after.sent - before.sent).sum();
    let per_node = sent as f64 / seconds / members as f64 / 1000.0;
    println!(
        "{members} idle speakers: p50 {:.2} % and max {:.2} % of a core; {per_node:.1} kB/s sent per node\n",
        p50 * 100.0,
        max * 100.0
    );
    Ok(max)
}

fn usage(lab: &Lab) -> Result<Vec<Usage>> {
    lab.nodes().iter().map(|node| of(lab, node)).collect()
}

fn of(lab: &Lab, node: &Node) -> Result<Usage> {
    // The bridge port's receive counters measure what the node sends.
    let port = lab
        .bridge()?
        .exec("ip", &["-s", "-j", "link", "show", "dev", &node.name()])?;
    let port: Value = serde_json::from_str(&port)?;
    let count = |what| {
        let count = port.pointer("/0/stats64/rx").and_then(|counts| counts.get(what));
        count
            .and_then(Value::as_u64)
            .context("the port has no receive counters")
    };
    Ok(Usage {
        cpu: node.speaker()?.processor_time()?,
        sent: count("bytes")? + HEADER * count("packets")?,
    })
}
