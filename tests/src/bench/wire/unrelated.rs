//! Measures what unrelated frames cost the speaker and its kernel packet filter.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use ferrolb_core::wire::ethernet::ETHER_TYPE_IPV4;
use tokio::time::sleep;

use super::cable::{CLIENT, Links, NODE, request, resolve};
use crate::bench::baseline::{self, PACKET_BUDGET, Pair};
use crate::bench::median;
use crate::bench::table::Table;
use crate::lab::claims::neighbor_of;
use crate::lab::clock;
use crate::lab::frames::FramePort;
use crate::lab::node::Node;
use crate::lab::replay::repeat;

/// The batch size and number of batches for measuring the kernel's cost.
const BATCHES: (u16, usize) = (500, 75);

/// The rate per second and duration of requests for addresses between the VIPs.
const FLOOD: (u32, Duration) = (100_000, Duration::from_secs(1));

const PAIRS: usize = 9;

/// One sample. CPU use is in percent of a core.
struct Cost {
    idle: f64,
    /// What the flood adds in the speaker, and in the kernel.
    speaker: f64,
    kernel: f64,
    requests_per_second: f64,
    nanos_per_ipv4_packet: f64,
}

pub(super) async fn measure(table: &mut Table, links: &Pair<Links<'_>>, vips: &[Ipv4Addr]) -> Result<()> {
    // Give every kernel a neighbor entry for the client, because each request costs an update of it.
    for links in [&links.current, &links.baseline] {
        resolve(&links.to_owner, &[NODE.into()])?;
        resolve(&links.to_idle, &[NODE.into()])?;
    }
    let costs = baseline::alternate("unrelated frames", PAIRS, async |version| {
        sample(links.of(version), vips).await
    })
    .await?;
    let idle = median(costs.iter().map(|pair| pair.current.idle))?;
    table.row(format!("{} VIPs: idle CPU", vips.len()), idle, "%", None);
    let reached = median(costs.iter().map(|pair| pair.current.requests_per_second))?;
    let what = format!("extra CPU at {reached} unrelated ARP requests/s");
    let extra = costs
        .iter()
        .map(|pair| pair.map(|cost| cost.speaker + cost.kernel));
    baseline::judge(table, &what, "%", extra, PACKET_BUDGET)?;
    let kernel = median(costs.iter().map(|pair| pair.current.kernel))?;
    table.row("of that CPU, in the kernel filter", kernel, "%", None);
    let each = costs
        .iter()
        .map(|pair| pair.map(|cost| cost.nanos_per_ipv4_packet));
    baseline::judge(
        table,
        "kernel filter cost per IPv4 packet",
        "ns",
        each,
        PACKET_BUDGET,
    )
}

async fn sample(links: &Links<'_>, vips: &[Ipv4Addr]) -> Result<Cost> {
    let Links {
        owner: node,
        to_owner: port,
        to_idle: without,
    } = links;
    let mut others = vips.iter().map(|vip| neighbor_of(*vip)).cycle();
    let ((), idle) = load_during(node, sleep(FLOOD.1)).await?;
    let send = || port.send(&request(CLIENT, others.next().context("no VIPs")?));
    let flood = async { repeat(FLOOD.0, |after| after < FLOOD.1, send) };
    let (reached, flooded) = load_during(node, flood).await?;
    // The packet filter runs in the sender's context.
    let mut frame = request(CLIENT, others.next().context("no VIPs")?);
    let of_kernel = extra_time([port, without], &frame)? * f64::from(FLOOD.0);
    frame.splice(12..14, ETHER_TYPE_IPV4.to_be_bytes());
    Ok(Cost {
        idle: 100.0 * idle,
        speaker: 100.0 * (flooded - idle).max(0.0),
        kernel: 100.0 * of_kernel,
        requests_per_second: reached? as f64,
        nanos_per_ipv4_packet: extra_time([port, without], &frame)? * 1e9,
    })
}

/// Runs `work` and also returns the speaker's CPU use during it, as a fraction of one core.
async fn load_during<T>(node: &Node, work: impl Future<Output = T>) -> Result<(T, f64)> {
    let (began, before) = (clock::now(), node.speaker()?.processor_time()?);
    let done = work.await;
    let spent = node.speaker()?.processor_time()? - before;
    Ok((done, spent.div_duration_f64(began.elapsed())))
}

/// The median extra seconds per frame on the first port. Batches alternate, because machine speed drifts by more
/// than the difference.
fn extra_time([one, other]: [&FramePort; 2], frame: &[u8]) -> Result<f64> {
    let more = (0..BATCHES.1).map(|_| Ok(time_of(one, frame)? - time_of(other, frame)?));
    median(more.collect::<Result<Vec<_>>>()?)
}

/// Kernel time per frame, in seconds.
fn time_of(port: &FramePort, frame: &[u8]) -> Result<f64> {
    let began = clock::now();
    for _ in 0..BATCHES.0 {
        port.send(frame)?;
    }
    Ok(began.elapsed().as_secs_f64() / f64::from(BATCHES.0))
}
