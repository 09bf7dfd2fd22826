//! Measures what unrelated frames cost the speaker and its kernel packet filter.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use ferrolb_core::wire::ethernet::ETHER_TYPE_IPV4;
use tokio::time::sleep;

use super::cable::{CLIENT, NODE, request, resolve};
use crate::bench::table::Table;
use crate::lab::claims::neighbor_of;
use crate::lab::clock;
use crate::lab::frames::FramePort;
use crate::lab::node::Node;
use crate::lab::replay::repeat;

/// The batch size and number of batches for measuring the kernel's cost.
const BATCHES: (u16, usize) = (500, 500);

/// The rate per second and duration of requests for addresses between the VIPs.
const FLOOD: (u32, Duration) = (100_000, Duration::from_secs(5));

/// `port` leads to the node that owns `vips`, and `without` to a node with no speaker.
pub(super) async fn measure(
    table: &mut Table,
    [port, without]: [&FramePort; 2],
    node: &Node,
    vips: &[Ipv4Addr],
) -> Result<()> {
    // Give both kernels a neighbor entry for the client, because each request costs an update of it.
    for port in [port, without] {
        resolve(port, &[NODE.into()])?;
    }
    let mut others = vips.iter().map(|vip| neighbor_of(*vip)).cycle();
    let ((), idle) = load_during(node, sleep(FLOOD.1)).await?;
    let send = || port.send(&request(CLIENT, others.next().context("no VIPs")?));
    let flood = async { repeat(FLOOD.0, |after| after < FLOOD.1, send) };
    let (reached, flooded) = load_during(node, flood).await?;
    let (reached, of_speaker) = (reached?, (flooded - idle).max(0.0));
    table.row(format!("{} VIPs: idle CPU", vips.len()), 100.0 * idle, "%", None);
    // The packet filter runs in the sender's context.
    let mut frame = request(CLIENT, others.next().context("no VIPs")?);
    let of_kernel = extra_time([port, without], &frame)? * f64::from(FLOOD.0);
    let what = format!("extra CPU at {reached} unrelated ARP requests/s");
    table.row(what, 100.0 * (of_speaker + of_kernel), "%", Some(11.0));
    table.row("of which in the kernel filter", 100.0 * of_kernel, "%", None);
    frame.splice(12..14, ETHER_TYPE_IPV4.to_be_bytes());
    let each = extra_time([port, without], &frame)? * 1e9;
    table.row("kernel filter cost per IPv4 packet", each, "ns", Some(500.0));
    Ok(())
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
    let mut more = more.collect::<Result<Vec<_>>>()?;
    let (_, median, _) = more.select_nth_unstable_by(BATCHES.1 / 2, f64::total_cmp);
    Ok(*median)
}

/// Kernel time per frame, in seconds.
fn time_of(port: &FramePort, frame: &[u8]) -> Result<f64> {
    let began = clock::now();
    for _ in 0..BATCHES.0 {
        port.send(frame)?;
    }
    Ok(began.elapsed().as_secs_f64() / f64::from(BATCHES.0))
}
