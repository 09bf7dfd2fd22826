//! Measures the datapath over IPv4. `docs/performance.md` summarizes the results.

use std::panic::{AssertUnwindSafe, resume_unwind};

use anyhow::Result;
use futures::FutureExt;

use super::baseline::Pair;
use super::comparison::Comparison;
use super::median;
use super::table::Table;

mod announced;
mod churn;
mod nodes;
mod proxy;
mod rates;
mod scale;
pub(super) mod service;
mod switch;
pub(super) mod tcp;
mod traffic;

pub(super) use self::switch::frame_rate;
pub(super) use self::traffic::limit_links;

/// In the stages traffic, failure and scale. The first three are measured, and the other two are their baseline.
const NODES: u8 = 5;

const SIDES: [&str; 2] = ["datapath", "kube-proxy"];

/// Benchmark options.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The stages to run.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "traffic,failure,scale,rates,nodes,churn,flows"
    )]
    stages: Vec<Stage>,
    /// Services in the scale stage.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u16).range(1_000..=20_000))]
    services: u16,
    /// Pairs of samples for each rate under policy Cluster. Policy Local gets a third as many.
    #[arg(long, default_value_t = 31, value_parser = clap::value_parser!(u32).range(1..))]
    pairs: u32,
    /// Cluster sizes in the nodes stage. Three nodes are always measured, as the baseline.
    #[arg(long, value_delimiter = ',', default_value = "3,10,40", value_parser = clap::value_parser!(u8).range(3..=100))]
    nodes: Vec<u8>,
    /// UDP flows in the flows stage. They must fit into nf_conntrack_max.
    #[arg(long, default_value_t = 250_000, value_parser = clap::value_parser!(u32).range(10_000..=1_000_000))]
    flows: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Stage {
    /// Throughput and connect latency, compared with kube-proxy.
    Traffic,
    /// Time to remove a dead node, and memory, with 1,000 Services.
    Failure,
    /// Programming time and packet cost with many Services.
    Scale,
    /// Requests, new connections and DNS queries per second, compared with kube-proxy.
    Rates,
    /// Frames per packet, idle traffic and failover by cluster size.
    Nodes,
    /// Time to apply an endpoint change, and memory, with 1,000 different placements.
    Churn,
    /// The same with many flows, whose pod is then removed.
    Flows,
}

/// Measures and prints a table. If a stage fails, the table has the earlier results.
pub(super) async fn run(args: Args) -> Result<()> {
    let mut table = Table::default();
    // A lab panics if its packet oracle finds a violation.
    let result = AssertUnwindSafe(measure(&mut table, &args)).catch_unwind().await;
    print!("\n{table}");
    result.unwrap_or_else(|panic| resume_unwind(panic))?;
    super::verdict(&table.excesses())
}

async fn measure(table: &mut Table, args: &Args) -> Result<()> {
    let has = |stage| args.stages.contains(&stage);
    if has(Stage::Traffic) {
        traffic::measure(table).await?;
    }
    if has(Stage::Failure) || has(Stage::Scale) {
        let mut cluster = scale::Cluster::start().await?;
        if has(Stage::Failure) {
            cluster.measure_failure(table).await?;
        }
        if has(Stage::Scale) {
            cluster.measure_scale(table, args.services).await?;
        }
    }
    if has(Stage::Rates) {
        rates::measure(table, args.pairs).await?;
    }
    if has(Stage::Nodes) {
        nodes::measure(table, &args.nodes).await?;
    }
    if has(Stage::Churn) || has(Stage::Flows) {
        let clusters = Pair::create(churn::Cluster::start).await?;
        if has(Stage::Churn) {
            churn::measure_churn(table, &clusters).await?;
        }
        if has(Stage::Flows) {
            churn::measure_flows(table, &clusters, args.flows).await?;
        }
    }
    Ok(())
}
