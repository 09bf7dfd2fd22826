//! Measures what an API client sees of the control plane VIP when a node, an API server or etcd fails.
//!
//! FerroLB and then keepalived announce the same addresses for the same three API servers.

use anyhow::{Context, Result};
use clap::ValueEnum;

mod announcer;
mod event;
mod keepalived;
mod round;
mod summary;

use self::announcer::{Announcer, FerroLb};
use self::event::{Event, STAGES};
use self::keepalived::Keepalived;
use self::round::Testbed;
use self::summary::Summary;
use super::rounds;
use super::table::Table;
use crate::lab::clock;
use crate::lab::ha::{HaLab, VIPS};

/// The budget for one node's program.
const MAX_RESIDENT_MIB: f64 = 12.1;

/// After this many rounds that did not finish, the rest of their stage is skipped.
const MAX_ERRORS: usize = 2;

const METHOD: &str = "\
Three nodes each run etcd and an API server without anonymous access. Every 20 ms, a client on the LAN starts a read that
needs an etcd quorum, on a new TLS connection and without retries. The gap lasts from the fault to the first success of a
request that started after it; in an outage of all nodes, it starts at the recovery. A delayed request succeeded after more
than 500 ms. Rounds alternate between IPv4 and IPv6.";

/// Benchmark options.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Rounds per event; the two link cuts take half of them each, as do the two outages; 0 skips FerroLB.
    #[arg(long, default_value_t = 20)]
    rounds: usize,
    /// Rounds per event with keepalived, for comparison; 0 skips them.
    #[arg(long, default_value_t = 5)]
    keepalived_rounds: usize,
    /// The API servers' --shutdown-delay-duration. With 0s, they reset connections that they have just accepted.
    #[arg(long, default_value = "1s")]
    shutdown_delay: String,
    /// The events to measure.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Event::value_variants().to_vec())]
    events: Vec<Event>,
}

/// The results of both announcers.
#[derive(Default)]
struct Results {
    summaries: Vec<Summary>,
    /// Missed budgets, and rounds that did not finish.
    excesses: Vec<String>,
}

/// Runs the benchmark and fails if a budget is exceeded.
pub(super) async fn run(args: Args) -> Result<()> {
    let began = clock::now();
    println!("{METHOD}\n{}\n", keepalived::DESCRIPTION);
    let lab = start_cluster(&args.shutdown_delay).await?;
    let (mut results, mut memory) = (Results::default(), Table::default());
    println!("{}", Summary::HEADING);
    if args.rounds > 0 {
        let mut testbed = Testbed::new(&lab, FerroLb::start(&lab)?);
        let mut resident_kib = 0;
        for stage in args.stages() {
            results.measure(&mut testbed, &stage, args.rounds).await?;
            for node in lab.nodes() {
                resident_kib = resident_kib.max(node.program().process()?.resident_kib()?);
            }
        }
        let name = "FerroLB's resident memory per node, maximum";
        memory.row(name, resident_kib as f64 / 1024.0, "MiB", Some(MAX_RESIDENT_MIB));
        for node in lab.nodes() {
            node.program().kill()?;
        }
    }
    if args.keepalived_rounds > 0 {
        let mut testbed = Testbed::new(&lab, Keepalived::start(&lab)?);
        for stage in args.stages() {
            results
                .measure(&mut testbed, &stage, args.keepalived_rounds)
                .await?;
        }
    }
    results.summaries.sort_by_key(Summary::event);
    println!(
        "\nAll results, after {} s:\n\n{}",
        began.elapsed().as_secs(),
        Summary::HEADING
    );
    for summary in &results.summaries {
        println!("{summary}");
    }
    println!("\n{memory}");
    super::verdict(&[results.excesses, memory.excesses()].concat())
}

async fn start_cluster(shutdown_delay: &str) -> Result<HaLab> {
    let flags = [format!("--shutdown-delay-duration={shutdown_delay}")];
    let lab = HaLab::create()?;
    lab.start_etcd()?;
    // As with kubeadm, the first API server initializes the cluster alone.
    let first = lab.wait_etcd_leader().await?;
    first.start_api_server(&flags)?;
    lab.wait_api_server(first).await?;
    for node in lab.others(first)? {
        node.start_api_server(&flags)?;
    }
    for node in lab.others(first)? {
        lab.wait_api_server(node).await?;
    }
    Ok(lab)
}

impl Args {
    /// The selected events of each stage.
    fn stages(&self) -> impl Iterator<Item = Vec<Event>> {
        STAGES.into_iter().map(|stage| {
            let selected = stage.iter().filter(|event| self.events.contains(event));
            selected.copied().collect()
        })
    }
}

impl Results {
    /// Measures the events of one stage in turn, and prints their rows.
    async fn measure<A: Announcer>(
        &mut self,
        testbed: &mut Testbed<'_, A>,
        stage: &[Event],
        rounds: usize,
    ) -> Result<()> {
        let mut summaries = Vec::from_iter(stage.iter().map(|event| Summary::new::<A>(*event)));
        let mut errors = 0;
        let inputs = (1..=rounds).zip(VIPS.into_iter().cycle());
        rounds::run("control plane", inputs, async |(number, vip)| {
            for summary in &mut summaries {
                if number > summary.event().share_of(rounds) || errors >= MAX_ERRORS {
                    continue;
                }
                let name = format!("{}, round {number} on {vip}", summary.name());
                match testbed.measure(summary.event(), vip).await {
                    Ok(round) => {
                        if summary.is_suspect(&round) {
                            println!("{name}: {round}");
                        }
                        summary.add(&round);
                    }
                    Err(error) => {
                        println!("{name}: {error:#}");
                        self.excesses.push(format!("{name} did not finish"));
                        errors += 1;
                        testbed.repair().context("the lab cannot be repaired")?;
                    }
                }
            }
            Ok(())
        })
        .await?;
        for summary in summaries {
            println!("{summary}");
            self.excesses.extend(summary.excesses());
            self.summaries.push(summary);
        }
        Ok(())
    }
}
