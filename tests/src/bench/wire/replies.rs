//! Runs the measurements for one speaker on a direct link to the client, including reply throughput.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Result, bail};
use ferrolb_core::net::address::Family;
use tokio::time::sleep;

use super::cable::{LINK, Links, NODE, connect, resolve};
use super::{NO_RATE_LIMIT, conflicts, latency, measure_memory, unrelated};
use crate::bench::baseline::{self, PACKET_BUDGET, Pair, Version};
use crate::bench::table::Table;
use crate::lab::frames::FramePort;
use crate::lab::{Lab, clock};

/// The duration of the initial announcements.
const BURST: Duration = Duration::from_secs(6);

/// Concurrent and total requests in each sample of the throughput.
const IN_FLIGHT: u16 = 64;
const REQUESTS: u32 = 200 * IN_FLIGHT as u32;
const PAIRS: usize = 17;

/// Measures a speaker with `count` VIPs.
pub(super) async fn measure(table: &mut Table, count: u16, rounds: u32) -> Result<()> {
    let (lab, [vips, vips_v6]) = start(count, Version::Current).await?;
    let node = lab.node("n1")?;
    measure_memory(table, node, count)?;
    latency::measure(table, (node, &lab.client_host()?), [&vips, &vips_v6], rounds)?;
    // Both labs have the same VIPs.
    let (baseline_lab, _) = start(count, Version::Baseline).await?;
    // Opened only now, because the earlier traffic would fill their receive queues.
    let links = Pair {
        current: open_links(&lab)?,
        baseline: open_links(&baseline_lab)?,
    };
    measure_rate(table, &links, &vips).await?;
    let vips: Vec<_> = vips.into_iter().filter_map(v4).collect();
    unrelated::measure(table, &links, &vips).await?;
    conflicts::measure(table, &links, &vips).await
}

fn open_links(lab: &Lab) -> Result<Links<'_>> {
    Ok(Links {
        owner: lab.node("n1")?,
        to_owner: FramePort::open(lab.client_host()?.netns(), LINK)?,
        to_idle: FramePort::open(lab.remote_host()?.netns(), LINK)?,
    })
}

/// Returns a lab in which only `n1` has a speaker, and its IPv4 and IPv6 VIPs.
async fn start(count: u16, version: Version) -> Result<(Lab, [Vec<IpAddr>; 2])> {
    let lab = Lab::builder()
        .bare_nodes(2)
        .start_with(version.artifacts()?)
        .await?;
    let [node, idle] = lab.nodes() else {
        bail!("expected two nodes");
    };
    let (client, client_of_idle) = (lab.client_host()?, lab.remote_host()?);
    connect(node, &client)?;
    connect(idle, &client_of_idle)?;
    lab.install_crds().await?;
    lab.start_speakers(&[NO_RATE_LIMIT]).await?;
    idle.kill_speaker()?;
    let vips = lab.create_claims(count).await?;
    let vips_v6 = lab.create_claims_of(Family::V6, 1).await?;
    for vip in vips.iter().chain(&vips_v6) {
        lab.oracle()?.leave_alone(*vip);
    }
    lab.wait_announced(count + 1).await?;
    sleep(BURST).await;
    Ok((lab, [vips, vips_v6]))
}

fn v4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

async fn measure_rate(table: &mut Table, links: &Pair<Links<'_>>, vips: &[IpAddr]) -> Result<()> {
    let what = format!("time per reply, {IN_FLIGHT} in flight, none lost");
    let kernel = time_per_reply(&links.current.to_owner, &[NODE.into()])?;
    table.row(format!("kernel: {what}"), kernel, "µs", None);
    let times = baseline::alternate("replies", PAIRS, async |version| {
        time_per_reply(&links.of(version).to_owner, vips)
    })
    .await?;
    let what = format!("{} VIPs: {what}", vips.len());
    baseline::judge(table, &what, "µs", times, PACKET_BUDGET)
}

/// In microseconds. Fails if a reply is lost.
fn time_per_reply(port: &FramePort, addresses: &[IpAddr]) -> Result<f64> {
    let mut addresses = addresses.iter().copied().cycle();
    let began = clock::now();
    for _ in 0..REQUESTS / u32::from(IN_FLIGHT) {
        let some: Vec<_> = addresses.by_ref().take(IN_FLIGHT.into()).collect();
        resolve(port, &some)?;
    }
    Ok(began.elapsed().as_secs_f64() * 1e6 / f64::from(REQUESTS))
}
