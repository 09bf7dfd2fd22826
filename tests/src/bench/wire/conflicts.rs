//! Measures conflict detection latency, from another host's gratuitous ARP to the speaker's log line.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Result, ensure};
use k8s_openapi::jiff::Timestamp;
use tokio::time::sleep;

use super::cable::{Links, request};
use super::log_lines;
use crate::bench::baseline::{self, EVENT_BUDGET, Pair};
use crate::bench::percentile;
use crate::bench::table::Table;
use crate::lab::{clock, eventually};

/// The number of conflicts, and the interval between them.
const SAMPLES: usize = 100;
const PAUSE: Duration = Duration::from_millis(10);

/// Each pair needs [`SAMPLES`] VIPs that have no conflict yet.
const PAIRS: usize = 9;

/// The speaker's work for a conflict grows with its VIPs. With few, the latency has an absolute budget. With many, it
/// depends on the processor, and is compared with the baseline's. Does nothing if there are too few VIPs for a p99.
pub(super) async fn measure(table: &mut Table, links: &Pair<Links<'_>>, vips: &[Ipv4Addr]) -> Result<()> {
    let what = format!("{} VIPs: conflict detection, p99", vips.len());
    if vips.len() < PAIRS * SAMPLES {
        if let Some(batch) = vips.get(..SAMPLES) {
            table.row(what, p99_millis(&links.current, batch).await?, "ms", Some(100.0));
        }
        return Ok(());
    }
    let mut pairs = Vec::new();
    for (round, batch) in vips.chunks(SAMPLES).take(PAIRS).enumerate() {
        let sample = async |version| p99_millis(links.of(version), batch).await;
        pairs.push(Pair::in_turn(round, sample).await?);
    }
    baseline::judge(table, &what, "ms", pairs, EVENT_BUDGET)
}

/// Causes a conflict on each VIP in turn.
async fn p99_millis(links: &Links<'_>, vips: &[Ipv4Addr]) -> Result<f64> {
    let mut sent_at = BTreeMap::new();
    for vip in vips {
        sent_at.insert(IpAddr::from(*vip), Timestamp::try_from(clock::wall_clock())?);
        links.to_owner.send(&request(*vip, *vip))?;
        sleep(PAUSE).await;
    }
    let mut latencies = eventually(Duration::from_secs(10), "every conflict is logged", async || {
        let lines = log_lines(links.owner, "address_conflict")?;
        let latencies: Vec<_> = lines
            .iter()
            .filter_map(|line| {
                let sent_at = sent_at.get(&line.vip?)?;
                Some(line.timestamp.duration_since(*sent_at).unsigned_abs())
            })
            .collect();
        ensure!(
            latencies.len() == sent_at.len(),
            "{} of {} logged",
            latencies.len(),
            sent_at.len()
        );
        Ok(latencies)
    })
    .await?;
    latencies.sort_unstable();
    Ok(percentile(&latencies, 99)?.as_secs_f64() * 1e3)
}
