//! Measures allocation speed and controller memory. `docs/performance.md` summarizes the results.
//!
//! The baseline takes turns with FerroLB on the same API server. It makes the same writes without a controller: a Service, a
//! claim and a status patch.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use kube::Api;
use kube::api::PostParams;
use serde_json::json;

use super::{percentile, rounds};
use crate::bench::baseline::{self, EVENT_BUDGET};
use crate::bench::table::Table;
use crate::lab::Lab;
use crate::lab::artifacts::Artifacts;
use crate::lab::product::Controller;

mod bulk;
mod latency;
mod objects;
mod pure;

const POOL_NAME: &str = "bench";
/// Part of 198.18.0.0/15, which is reserved for benchmarks (RFC 2544).
const POOL: &str = "198.18.0.0/16";
/// The API server's speed varies so much that a single pair of runs can give a ratio of 0.8 or 1.3.
const BULK_ROUNDS: u8 = 3;
const RESTART_PAIRS: usize = 9;

/// Benchmark options.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Services to create in bulk; a comma-separated list runs each size.
    #[arg(long, value_delimiter = ',', default_value = "1000", value_parser = clap::value_parser!(u32).range(1..=20_000))]
    services: Vec<u32>,
    /// Concurrent requests during bulk creation.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u8).range(1..=64))]
    connections: u8,
    /// Services to create sequentially for the latency measurement.
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(10..=5_000))]
    rounds: u32,
}

/// Services that are created at once.
#[derive(Clone, Copy, Debug)]
struct Bulk {
    services: u32,
    connections: u8,
    round: u8,
}

/// Runs the benchmark and fails if a budget is exceeded.
pub(super) async fn run(args: Args) -> Result<()> {
    let mut table = Table::default();
    println!("Allocator only, without an API server.");
    measure_allocator(&mut table, &Artifacts::from_env()?.allocations())?;

    let lab = Lab::builder().process_nodes(1).start().await?;
    lab.install_crds().await?;
    create_pool(&lab).await?;
    // Leader election is off, because waiting for the Lease after a restart has a separate budget. No speaker runs,
    // and reporting that would add writes that a healthy cluster does not have.
    let mut controllers = lab
        .start_controller(1, &["--leader-elect=false", "--announce-timeout=0"])
        .await?;
    let controller = controllers.first_mut().context("no controller")?;
    measure_memory(&mut table, controller, "0 Services", None)?;
    println!("FerroLB: creating {} Services sequentially.", args.rounds);
    measure_latency(&lab, &mut table, args.rounds).await?;
    for services in args.services {
        println!("Baseline and FerroLB: creating {services} Services in bulk, {BULK_ROUNDS} times each.");
        let bulk = Bulk {
            services,
            connections: args.connections,
            round: 0,
        };
        measure_bulk(&lab, &mut table, controller, bulk).await?;
    }
    println!();
    print!("{table}");
    super::verdict(&table.excesses())
}

fn measure_allocator(table: &mut Table, program: &Path) -> Result<()> {
    let ten = pure::milliseconds(program, &["10000"])?;
    let hundred = pure::milliseconds(program, &["100000"])?;
    table.row("allocator only, 10,000 Services", ten, "ms", None);
    // A balanced tree ten times as large is 20% deeper and does not fit in the CPU caches.
    table.row(
        "allocator only, time per Service, 100,000 vs. 10,000",
        hundred / ten / 10.0,
        "x",
        Some(2.0),
    );
    let small = pure::milliseconds(program, &["10000", "500"])?;
    table.row(
        "allocator only, 10,000 Services exhausting 500 pools",
        small,
        "ms",
        None,
    );
    Ok(())
}

async fn measure_latency(lab: &Lab, table: &mut Table, rounds: u32) -> Result<()> {
    let latency = latency::measure(lab, rounds).await?;
    let of = |sorted: &[_], percent| anyhow::Ok(percentile(sorted, percent)?.as_secs_f64() * 1e3);
    // The API server's own p99 exceeds any useful absolute limit, so the budgets are ratios.
    for (percent, budget) in [(50, 2.0), (99, 3.0)] {
        let (served, baseline) = (of(&latency.served, percent)?, of(&latency.baseline, percent)?);
        let mut row = |what, measured, unit, budget| {
            table.row(format!("{what}, p{percent}"), measured, unit, budget);
        };
        row("create to EXTERNAL-IP, idle", served, "ms", None);
        row("baseline create and patch", baseline, "ms", None);
        row(
            "create to EXTERNAL-IP vs. baseline",
            served / baseline,
            "x",
            Some(budget),
        );
    }
    Ok(())
}

async fn measure_bulk(
    lab: &Lab,
    table: &mut Table,
    controller: &mut Controller,
    mut bulk: Bulk,
) -> Result<()> {
    let services = bulk.services;
    let [baseline, changed, served] = take_turns(lab, controller, &mut bulk).await?;
    table.row(
        format!("baseline writes for {services} Services"),
        baseline.as_secs_f64(),
        "s",
        None,
    );
    table.row(
        format!("create and allocate {services} Services"),
        served.as_secs_f64(),
        "s",
        None,
    );
    let ratio = served.as_secs_f64() / baseline.as_secs_f64();
    table.row(
        format!("create and allocate {services} Services vs. baseline"),
        ratio,
        "x",
        Some(1.3),
    );
    let budget = match services {
        0..=1000 => Some(15.0),
        1001..=10_000 => Some(60.0),
        _ => None,
    };
    measure_memory(table, controller, &format!("{services} Services"), budget)?;
    measure_restarts(lab, table, controller, bulk).await?;
    measure_memory(
        table,
        controller,
        &format!("{services} Services, after a restart"),
        budget,
    )?;
    let edited = bulk::edit_pool(lab, controller).await?;
    table.row(
        format!("baseline patches of {services} claims"),
        changed.as_secs_f64(),
        "s",
        None,
    );
    table.row(
        format!("pool edit that changes {services} claims"),
        edited.as_secs_f64(),
        "s",
        None,
    );
    table.row(
        format!("pool edit vs. baseline, {services} claims"),
        edited.as_secs_f64() / changed.as_secs_f64(),
        "x",
        None,
    );
    bulk::remove(lab, bulk).await
}

async fn measure_restarts(
    lab: &Lab,
    table: &mut Table,
    controller: &mut Controller,
    bulk: Bulk,
) -> Result<()> {
    let mut restarts = 0_u32;
    let times = baseline::alternate("restart", RESTART_PAIRS, async |version| {
        restarts += 1;
        controller.set_program(version.artifacts()?.controller());
        let time = bulk::restart(lab, controller, bulk, &format!("late-{restarts}")).await?;
        Ok(time.as_secs_f64())
    })
    .await?;
    let what = format!("restart to first allocation with {} Services", bulk.services);
    baseline::judge(table, &what, "s", times, EVENT_BUDGET)
}

/// Returns the mean times of the baseline's creations, its patches, and FerroLB. The last round's Services remain.
async fn take_turns(lab: &Lab, controller: &mut Controller, bulk: &mut Bulk) -> Result<[Duration; 3]> {
    let mut means = [Duration::ZERO; 3];
    rounds::run("bulk allocation", 0..BULK_ROUNDS, async |round| {
        if round > 0 {
            bulk::remove(lab, *bulk).await?;
        }
        bulk.round = round;
        controller.kill()?;
        let [created, changed] = bulk::baseline(lab, *bulk).await?;
        controller.start()?;
        controller.wait_ready().await?;
        let served = bulk::allocate(lab, controller, *bulk).await?;
        for (mean, time) in means.iter_mut().zip([created, changed, served]) {
            *mean += time / u32::from(BULK_ROUNDS);
        }
        Ok(())
    })
    .await?;
    Ok(means)
}

fn measure_memory(table: &mut Table, controller: &Controller, when: &str, budget: Option<f64>) -> Result<()> {
    let resident = mebibytes(controller.process()?.resident_kib()?);
    table.row(format!("controller memory with {when}"), resident, "MiB", budget);
    Ok(())
}

/// Quarantine is off, so that a measurement does not wait for the previous one's addresses.
async fn create_pool(lab: &Lab) -> Result<()> {
    let pool = json!({
        "apiVersion": "ferrolb.io/v1alpha1",
        "kind": "AddressPool",
        "metadata": { "name": POOL_NAME },
        "spec": { "addresses": [POOL], "quarantine": "0s" },
    });
    Api::<ferrolb_crds::pool::AddressPool>::all(lab.client())
        .create(&PostParams::default(), &serde_json::from_value(pool)?)
        .await?;
    Ok(())
}

/// Exact as long as it is below 4 TiB.
fn mebibytes(kib: u64) -> f64 {
    f64::from(u32::try_from(kib).unwrap_or(u32::MAX)) / 1024.0
}
