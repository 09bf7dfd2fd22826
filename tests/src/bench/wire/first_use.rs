//! Measures the delay that conflict probes add between taking a new VIP and announcing it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, Result};
use k8s_openapi::jiff::Timestamp;

use super::{log_lines, micros};
use crate::bench::table::Table;
use crate::lab::Lab;
use crate::lab::node::{Node, NodeKind};

/// The number of probes per second at the default rate limit.
const VIPS: u16 = 50;

pub(super) async fn measure(table: &mut Table) -> Result<()> {
    let lab = Lab::builder().nodes(1, NodeKind::Bare).start().await?;
    lab.install_crds().await?;
    lab.start_speakers(&[]).await?;
    lab.create_probed_claims(VIPS).await?;
    lab.wait_announced(VIPS).await?;
    let node = lab.nodes().first().context("the lab has no nodes")?;
    let taken = times_of(node, "owner_changed")?;
    let delays = times_of(node, "vip_announced")?
        .into_iter()
        .map(|(vip, answered)| {
            let taken = taken.get(&vip).context("no owner_changed event for the VIP")?;
            Ok(answered.duration_since(*taken).unsigned_abs())
        });
    let mut delays = delays.collect::<Result<Vec<_>>>()?;
    delays.sort_unstable();
    // The rate limit may have delayed the last probes.
    for (percent, which, budget) in [(50, "p50", Some(700.0)), (100, "max", None)] {
        let what = format!("conflict probe delay with {VIPS} new VIPs, {which}");
        table.row(what, micros(&delays, percent)? / 1e3, "ms", budget);
    }
    Ok(())
}

/// The time of this log event for each VIP.
fn times_of(node: &Node, event: &str) -> Result<BTreeMap<IpAddr, Timestamp>> {
    let lines = log_lines(node, event)?.into_iter();
    Ok(lines
        .filter_map(|line| Some((line.vip?, line.timestamp)))
        .collect())
}
