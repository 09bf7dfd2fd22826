//! Announcement bursts obey the rate limit and send every VIP's first frame before any repeat. Also covers
//! periodic refresh.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use ferrolb_tests::lab::clock;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::timeouts::REACTION;

use super::answers::{is_about_vips, start_announced};
use super::{allocate_all, start};

/// Enough VIPs to saturate the rate limit for three seconds.
const VIPS: u8 = 150;

/// The default rate limit for gratuitous ARP and unsolicited NA.
const RATE: usize = 50;

/// Maximum frame latency from node to client on a busy machine.
const LATENESS: Duration = Duration::from_millis(20);

/// The last byte of the MAC of n1.
const N1: u8 = 0x0b;

/// The kernel receive time and the VIP of n1's next gratuitous ARP frame.
fn next_gratuitous(port: &FramePort) -> Result<(SystemTime, Ipv4Addr)> {
    let began = clock::now();
    loop {
        ensure!(began.elapsed() < REACTION, "nothing is announced");
        let Some(frame) = port.next(REACTION)? else {
            continue;
        };
        let [sender, target] = [28, 38].map(|at| frame.bytes.get(at..at + 4));
        if frame.bytes.get(12..14) == Some(&[8, 6])
            && frame.bytes.get(6..12) == Some(&[2, 0xfe, 0, 0, 0, N1])
            && sender == target
            && let Some(&[a, b, c, d]) = sender
        {
            return Ok((frame.at, Ipv4Addr::new(a, b, c, d)));
        }
    }
}

/// When each gratuitous ARP frame of n1 came, until every VIP has had both forms.
fn watch(port: &FramePort) -> Result<Vec<SystemTime>> {
    let mut times = Vec::new();
    let mut by_vip: BTreeMap<Ipv4Addr, usize> = BTreeMap::new();
    while by_vip.len() < usize::from(VIPS) || by_vip.values().any(|count| *count < 2) {
        let (at, vip) = next_gratuitous(port)?;
        times.push(at);
        *by_vip.entry(vip).or_default() += 1;
    }
    Ok(times)
}

#[tokio::test(flavor = "multi_thread")]
async fn announcements_obey_the_rate_limit() -> Result<()> {
    let lab = start(1).await?;
    let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
    // Captures during allocation, so that frames do not queue up.
    let watching = tokio::task::spawn_blocking(move || watch(&port));
    // 192.0.2.101 and up, past the client.
    let vips: Vec<IpAddr> = (101..101 + VIPS).map(|last| [192, 0, 2, last].into()).collect();
    allocate_all(&lab, &vips).await?;
    // Frames already sent still count towards the rate limit.
    lab.node("n1")?
        .netns()?
        .ip(&["link set eth0 down", "link set eth0 up"])?;
    let times = watching.await??;
    for vip in &vips {
        lab.oracle()?.expect(*vip);
    }
    for window in times.windows(RATE + 1) {
        let lasted = window[RATE].duration_since(window[0])? + LATENESS;
        assert!(
            lasted >= Duration::from_secs(1),
            "{} frames in {lasted:?}",
            RATE + 1
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn periodic_refresh_sends_one_frame_per_vip() -> Result<()> {
    let (_lab, port, _) = start_announced(&["--refresh-interval=10"]).await?;
    let (arp, ndp) = tokio::task::spawn_blocking(move || watch_refresh(&port)).await??;
    for times in [arp, ndp] {
        for pause in times.windows(2).map(|pair| pair[1].duration_since(pair[0])) {
            ensure!(pause? >= Duration::from_secs(5), "{times:?}");
        }
    }
    Ok(())
}

/// Records the announcement times of both VIPs until each has three.
fn watch_refresh(port: &FramePort) -> Result<(Vec<SystemTime>, Vec<SystemTime>)> {
    let (began, mut arp, mut ndp) = (clock::now(), Vec::new(), Vec::new());
    while arp.len() < 3 || ndp.len() < 3 {
        ensure!(began.elapsed() < REACTION * 3, "only {arp:?} and {ndp:?}");
        let Some(frame) = port.next(REACTION)? else {
            continue;
        };
        if !is_about_vips(&frame.bytes) {
            continue;
        }
        match frame.bytes.get(12..14) {
            Some([8, 6]) => {
                let operation = frame.bytes.get(20..22);
                ensure!(operation == Some(&[0, 1]), "a request, and not {operation:?}");
                arp.push(frame.at);
            }
            _ => ndp.push(frame.at),
        }
    }
    Ok((arp, ndp))
}
