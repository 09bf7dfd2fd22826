//! Measures whether a flood of replayed gossip slows failover. Rounds alternate with and without the flood.

use std::net::IpAddr;

use anyhow::{Context, Result};

use super::summary::{Round, Summary};
use crate::bench::{percentile, rounds};
use crate::lab::Lab;
use crate::lab::node::Node;
use crate::lab::owner_fault::Fault;
use crate::lab::replay::Recording;

/// The maximum relative increase of the p50 outage.
const LIMIT: f64 = 0.1;

/// The fraction of the requested rate that the flood must reach.
const MIN_RATE: f64 = 0.9;

/// Kills the owner's speaker with and without flooding the other candidates, and prints a row for each. Returns the
/// budget violation, if any.
pub(super) async fn measure(
    lab: &Lab,
    vips: &[IpAddr],
    rounds: u32,
    per_second: u32,
) -> Result<Option<String>> {
    let (_, candidates) = lab.nodes().split_last().context("the lab has no nodes")?;
    let first = candidates.first().context("no candidates")?;
    let successors = u32::try_from(candidates.len())? - 1;
    let recording = Recording::of(lab.bridge()?, &first.name())?;
    let (mut quiet, mut flooded) = (Vec::new(), Vec::new());
    let sent = rounds::run("replay flood", rounds::alternate(vips, rounds), async |vip| {
        quiet.push(super::measure(lab, Fault::Killed, vip).await?);
        let owner = lab.wait_owner(vip, None).await?;
        let others = candidates.iter().filter(|node| node.name() != owner);
        let others = others.map(|node: &Node| node.lan().ipv4()).collect();
        let flood = recording.replay(&lab.router()?, others, per_second * successors);
        flooded.push(super::measure(lab, Fault::Killed, vip).await?);
        flood.stop()
    })
    .await?;
    let least = sent.into_iter().min().unwrap_or_default() / u64::from(successors);
    let mut medians = Vec::new();
    for (name, rounds) in [
        ("FerroLB, killed, no flood".to_owned(), &quiet),
        (format!("  flood of {least}/s per node"), &flooded),
    ] {
        println!("{}", Summary::of(name, rounds)?);
        let mut outages: Vec<_> = rounds.iter().map(Round::outage).collect();
        outages.sort();
        medians.push(percentile(&outages, 50)?.as_secs_f64());
    }
    let [quiet, flooded] = medians[..] else {
        return Ok(None);
    };
    let longer = flooded / quiet - 1.0;
    println!("p50 outage with the flood: {:+.1} %\n", longer * 100.0);
    #[allow(clippy::cast_precision_loss, reason = "a rate")]
    let reached = least as f64 / f64::from(per_second);
    Ok(if longer > LIMIT {
        Some(format!(
            "the flood increases the p50 outage by {:.1} %; the budget is {:.0} %",
            longer * 100.0,
            LIMIT * 100.0
        ))
    } else {
        (reached < MIN_RATE)
            .then(|| format!("the flood reached only {least} of {per_second} datagrams per second"))
    })
}
