//! Four routers misbehave toward `n1` at once, while it serves ARP, gossip and a session with BIRD.

mod router;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use ferrolb_core::net::address::Family;
use ferrolb_crds::{BGPAdvertisement, BGPPeer};
use ferrolb_tests::bgp::{self, NAME, Router, Software};
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::SETTLING;
use serde_json::json;
use tokio::task::JoinSet;

use self::router::{END_OF_TABLE, Script};
use super::{only, wait_error, wait_session};
use crate::suite::sized;

const NEXT_HOP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 51);

/// 34 KB of UPDATEs, so that a few changes fill the socket to a router that does not read.
const ROUTES: u16 = 2_000;

/// Less than one copy of the full table, which has 8 MB.
const MAX_GROWTH_KIB: u64 = 6 << 10;

/// The time between two ARP requests, and how many in a row may go unanswered on a busy machine.
const ARP_INTERVAL: Duration = Duration::from_millis(100);
const ARP_ATTEMPTS: usize = 10;

#[tokio::test(flavor = "multi_thread")]
async fn misbehaving_routers_disturb_neither_arp_nor_gossip_nor_another_session() -> Result<()> {
    let lab = Lab::builder().bare_nodes(2).crds().start().await?;
    let vips = lab.store_routed_claims(Family::V6, ROUTES).await?;
    let healthy = connect_healthy_router(&lab).await?;
    let (n1, client) = (lab.node("n1")?, lab.client_host()?);
    let before = n1.speaker()?.resident_kib()?;
    let (running, stopped) = mpsc::channel();
    let port = FramePort::open(client.netns(), "eth0")?;
    let arp = std::thread::spawn(move || keep_resolving(&port, &stopped));

    let mut routers = JoinSet::new();
    for script in Script::ALL {
        routers.spawn(script.serve(script.listen(&client)?));
        let mut spec = bgp::peer();
        spec["address"] = json!(script.address());
        spec["nodeSelectors"] = only("n1");
        lab.put::<BGPPeer>(script.name(), spec).await?;
    }
    change_routes_until_blocked(&lab, &healthy, &vips).await?;
    wait_failures(&lab).await?;

    drop(running);
    arp.join().expect("the ARP client does not panic")?;
    lab.oracle()?.expect(NEXT_HOP.into());
    let growth = n1.speaker()?.resident_kib()?.saturating_sub(before);
    ensure!(growth <= MAX_GROWTH_KIB, "the speaker grew by {growth} KiB");
    let sessions = logs::select(&n1.speaker()?.read_log()?, "bgp_session_up")?;
    let count = sessions.iter().filter(|line| line["peer"] == NAME).count();
    ensure!(count == 1, "the session with BIRD came up {count} times");
    let suspicions = logs::select(&lab.node("n2")?.speaker()?.read_log()?, "member_down")?;
    ensure!(suspicions.is_empty(), "n2 lost n1: {suspicions:?}");
    Ok(())
}

/// Starts the speakers and BIRD. The floating next hop gives `n1` an address to answer ARP for.
async fn connect_healthy_router(lab: &Lab) -> Result<Router> {
    let mut spec = bgp::peer();
    spec["nodeSelectors"] = only("n1");
    spec["nextHops"] = json!([NEXT_HOP]);
    lab.put::<BGPPeer>(NAME, spec).await?;
    lab.put::<BGPAdvertisement>(NAME, json!({})).await?;
    let router = Router::start(lab, lab.router()?, Software::Bird, NAME).await?;
    lab.start_speakers(&["--failover-profile=relaxed"]).await?;
    wait_session(lab, "n1", NAME, |session| {
        session.routes == i64::from(ROUTES) && !session.next_hops.is_empty()
    })
    .await?;
    lab.wait_node_state("n2", |report| report.gossip.heard == ["n1"])
        .await?;
    Ok(router)
}

/// Changes all routes until a change reaches BIRD although the socket to the deaf router takes no more.
async fn change_routes_until_blocked(lab: &Lab, healthy: &Router, vips: &[IpAddr]) -> Result<()> {
    wait_session(lab, "n1", Script::Deaf.name(), |session| session.routes > 0).await?;
    let (deaf, mut last) = (Script::Deaf.address().to_string(), 0);
    for tag in 1..=40 {
        let community = format!("65000:{tag}");
        lab.put::<BGPAdvertisement>(NAME, json!({"communities": [community]}))
            .await?;
        eventually(SETTLING, &format!("BIRD has {community}"), async || {
            let paths = healthy.paths(vips.last().context("no VIPs")?)?;
            ensure!(
                paths.iter().any(|path| path.communities.contains(&community)),
                "{paths:?}"
            );
            Ok(())
        })
        .await?;
        let socket = lab
            .node("n1")?
            .exec("ss", &["-Htn", "state", "established", "dst", &deaf])?;
        let queued: u64 = socket.split_whitespace().nth(1).unwrap_or("0").parse()?;
        if queued > 0 && queued == last {
            return Ok(());
        }
        last = queued;
    }
    bail!("the queue to the deaf router still grows, and has {last} bytes")
}

async fn wait_failures(lab: &Lab) -> Result<()> {
    // The text follows the table, so the speaker has read all of it in one session.
    let error = wait_error(lab, "n1", Script::FullTable.name(), "Notification").await?;
    ensure!(error.message.contains(END_OF_TABLE), "{error:?}");
    wait_error(lab, "n1", Script::Garbage.name(), "ProtocolError").await?;
    let flaps = r#"ferrolb_speaker_bgp_session_failures_total{peer="flapping",reason="ConnectionLost"}"#;
    eventually(SETTLING, "the session flaps three times", async || {
        let count = lab.node("n1")?.speaker_metric(flaps).await?;
        ensure!(count >= 3, "it has flapped {count} times");
        Ok(())
    })
    .await?;
    // The send hold time is 30 s.
    if sized(false, true) {
        wait_error(lab, "n1", Script::Deaf.name(), "SendStalled").await?;
    }
    Ok(())
}

/// Asks for the next hop until the channel closes.
fn keep_resolving(port: &FramePort, stopped: &Receiver<()>) -> Result<()> {
    let (client, mac) = (LanHost::CLIENT.ipv4(), [0x02, 0xfe, 0, 0, 0, 100]);
    let request = [
        &[0xff; 6][..],
        &mac,
        &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1],
        &mac,
        &client.octets(),
        &[0; 6],
        &NEXT_HOP.octets(),
    ]
    .concat();
    let is_reply = |frame: &[u8]| {
        let is_arp = frame.starts_with(&mac) && frame.get(12..14) == Some(&[8, 6]);
        is_arp && frame.get(28..32) == Some(&NEXT_HOP.octets())
    };
    while stopped.recv_timeout(ARP_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let is_answered = (0..ARP_ATTEMPTS).any(|_| {
            let reply = || port.receive(ARP_INTERVAL, is_reply, |replies| !replies.is_empty());
            port.send(&request).is_ok() && reply().is_ok()
        });
        ensure!(is_answered, "{ARP_ATTEMPTS} ARP requests in a row got no reply");
    }
    Ok(())
}
