//! Counts the frames that enter the lab's switch. The kernel does the counting, because a capture could drop some.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use tokio::time::sleep;

use super::announced::CLIENT;
use crate::lab::{Lab, clock};

/// Longer than a delayed ACK, so that no packet is in flight when counting starts or ends.
const QUIET: Duration = Duration::from_millis(250);

/// The frames that the average node sends per second.
pub(in crate::bench) async fn frame_rate(lab: &Lab, period: Duration) -> Result<f64> {
    let sample = || {
        let links = lab
            .bridge()?
            .run(|| Ok(std::fs::read_to_string("/proc/thread-self/net/dev")?))?;
        let ports = links.lines().filter(|line| line.trim().starts_with('n'));
        let received = ports.map(|line| line.split_whitespace().nth(2)?.parse::<f64>().ok());
        received.sum::<Option<f64>>().context("invalid link statistics")
    };
    let (before, started) = (sample()?, clock::now());
    sleep(period).await;
    Ok((sample()? - before) / started.elapsed().as_secs_f64() / lab.nodes().len() as f64)
}

/// The frames that carry a packet of the client, including the router's, for the worst flow of `traffic`.
pub(super) async fn frames_per_packet<T>(
    lab: &Lab,
    protocol: &str,
    traffic: impl FnOnce() -> Result<T>,
) -> Result<f64> {
    let set = "{ type inet_service; flags dynamic; counter; }";
    let from_client = format!("ip saddr {CLIENT} meta l4proto {protocol}");
    let table = format!(
        "table bridge bench {{
            set carried {set}
            set sent {set}
            chain prerouting {{
                type filter hook prerouting priority 0
                {from_client} add @carried {{ th sport }}
                {from_client} iifname router add @sent {{ th sport }}
            }}
        }}"
    );
    sleep(QUIET).await;
    lab.bridge()?.exec("nft", &[&table])?;
    traffic()?;
    sleep(QUIET).await;
    let (carried, sent) = (counters(lab, "carried")?, counters(lab, "sent")?);
    lab.bridge()?.exec("nft", &["delete table bridge bench"])?;
    let ratios = sent
        .iter()
        .filter_map(|(port, packets)| Some(carried.get(port)? / packets));
    ratios
        .reduce(f64::max)
        .context("the switch saw no packet of the client")
}

/// Packets by source port.
fn counters(lab: &Lab, set: &str) -> Result<BTreeMap<u64, f64>> {
    let listing = lab.bridge()?.exec("nft", &["-j", "list set bridge bench", set])?;
    let parsed: Value = serde_json::from_str(&listing)?;
    let counter = |element: &Value| {
        let packets = element.pointer("/elem/counter/packets")?.as_f64()?;
        Some((element.pointer("/elem/val")?.as_u64()?, packets))
    };
    let elements = parsed.pointer("/nftables/1/set/elem").and_then(Value::as_array);
    let counters = elements.and_then(|elements| elements.iter().map(counter).collect());
    counters.with_context(|| format!("no counters in {listing}"))
}
