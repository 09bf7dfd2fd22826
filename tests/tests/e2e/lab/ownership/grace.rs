//! With the default profile, a slow owner keeps its connections through kube-proxy, and a failed one loses its VIPs in
//! time. The benchmark and the speaker model check the 300 ms of a takeover without a wait.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::{Lab, VIPS, WEB, clock};
use ferrolb_tests::survival::{DATAPATH_SPEAKER_FLAGS, Held, Protocol};
use ferrolb_tests::timeouts::REACTION;
use futures::future::try_join_all;
use k8s_openapi::jiff::Timestamp;
use tokio::time::sleep;

use super::{acquisitions, check_unmoved};

const OWNER: &str = "n1";

/// The faults of [`OWNER`], with their length in seconds.
#[derive(Clone, Copy, Debug)]
enum Fault {
    SpeakerStalls(u64),
    SpeakerRestarts(u64),
    SpeakerStaysDown,
    /// The switch drops its frames.
    Silent(u64),
    /// Its speaker does not run either.
    Frozen(u64),
    Dies,
}

#[derive(Clone, Copy, Debug)]
enum Expect {
    /// The VIPs stay, and no connection breaks.
    Kept,
    /// Peers take the VIPs within so many seconds. 1 is shorter than any grace period.
    MovedWithin(u64),
    /// The NodeState shows the pause.
    Recorded,
}

const UNPROTECTED: [(Fault, Expect); 9] = [
    (Fault::SpeakerStalls(4), Expect::Kept),
    (Fault::SpeakerRestarts(4), Expect::Kept),
    (Fault::SpeakerStaysDown, Expect::MovedWithin(5)),
    (Fault::Dies, Expect::MovedWithin(1)),
    (Fault::Silent(1), Expect::Recorded),
    (Fault::Silent(3), Expect::Kept),
    (Fault::SpeakerRestarts(0), Expect::Kept),
    (Fault::Frozen(3), Expect::Kept),
    (Fault::Dies, Expect::MovedWithin(4)),
];

/// The owner has paused by then.
const PROTECTED: [(Fault, Expect); 2] = [
    (Fault::SpeakerStaysDown, Expect::MovedWithin(1)),
    (Fault::Dies, Expect::MovedWithin(1)),
];

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn slow_owner_keeps_its_connections_on_three_nodes() -> Result<()> {
        check(&start(3, &[]).await?, &UNPROTECTED, None).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn slow_owner_keeps_its_connections_on_two_nodes() -> Result<()> {
        check(&start(2, &[]).await?, &UNPROTECTED, None).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn slow_owner_is_awaited_only_after_a_step_down_on_three_nodes() -> Result<()> {
        check_with_datapath(3).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn slow_owner_is_awaited_only_after_a_step_down_on_two_nodes() -> Result<()> {
        check_with_datapath(2).await
    }
}

async fn start(nodes: u8, flags: &[&str]) -> Result<Lab> {
    Lab::builder()
        .process_nodes(nodes)
        .keep_nodes_ready()
        .candidates(&super::OWNERS[..nodes.into()])
        .web(&["n2"])
        .speakers(&[&["--failover-profile=auto"], flags].concat())
        .start()
        .await
}

async fn check_with_datapath(nodes: u8) -> Result<()> {
    let lab = start(nodes, &DATAPATH_SPEAKER_FLAGS).await?;
    lab.start_datapath(&[]).await?;
    let filter = include_str!("../datapath/networks/scripts/source_filter.sh");
    lab.bridge()?.exec("sh", &["-ec", filter])?;
    check(&lab, &UNPROTECTED, Some("kube-proxy")).await?;
    lab.bridge()?.exec("nft", &["delete table bridge imitation"])?;
    // The loss of a pod's node must not look like a step down.
    lab.run_app(WEB, &[OWNER]).await?;
    check(&lab, &PROTECTED, Some("direct")).await
}

/// `path` is the datapath's step before each fault.
async fn check(lab: &Lab, rows: &[(Fault, Expect)], path: Option<&str>) -> Result<()> {
    for &(fault, expect) in rows {
        if let Some(path) = path {
            wait_path(lab, path).await?;
        }
        let result = check_row(lab, fault, expect).await;
        result.with_context(|| format!("{fault:?}, expecting {expect:?}"))?;
    }
    Ok(())
}

async fn wait_path(lab: &Lab, path: &str) -> Result<()> {
    lab.wait_datapath().await?;
    for node in lab.nodes() {
        lab.wait_node_state(&node.name(), |report| report.summary.path == path)
            .await?;
    }
    Ok(())
}

async fn check_row(lab: &Lab, fault: Fault, expect: Expect) -> Result<()> {
    let owner = lab.node(OWNER)?;
    try_join_all(VIPS.map(|vip| lab.hand_over(vip, owner))).await?;
    let before = try_join_all(VIPS.map(|vip| lab.wait_served(vip))).await?;
    let client = lab.client_host()?;
    let held = Held::open(&client, &VIPS, &[Protocol::Tcp]).await?;
    let began = inflict(lab, fault).await?;
    match expect {
        Expect::Kept => {
            owner.wait_speaker_ready().await?;
            for vip in VIPS {
                client.forget_neighbor(vip)?;
                lab.wait_served(vip).await?;
                ensure!(
                    client.neighbor(vip)? == Some(owner.lan().mac()),
                    "a peer answers for {vip}"
                );
            }
            let lost = held.lost(REACTION).await;
            ensure!(lost.is_empty(), "{lost:#?}");
            for (vip, before) in VIPS.into_iter().zip(before) {
                ensure!(first_takeover(lab, vip, began)?.is_none(), "a peer took {vip}");
                if !matches!(fault, Fault::SpeakerRestarts(_)) && lab.nodes().len() > 2 {
                    check_unmoved(lab, vip, &before).await?;
                }
            }
        }
        Expect::MovedWithin(seconds) => {
            for vip in VIPS {
                lab.wait_moved_from(vip, OWNER).await?;
                let elapsed = first_takeover(lab, vip, began)?.context("no peer logged a takeover")?;
                println!("{fault:?}: {vip} moved after {elapsed:.2?}");
                ensure!(
                    elapsed <= Duration::from_secs(seconds),
                    "{vip} moved after {elapsed:?}"
                );
            }
            match fault {
                Fault::Dies => owner.boot()?,
                _ => owner.start_speaker()?,
            }
            owner.wait_speaker_ready().await?;
            owner.wait_forwards(&VIPS).await?;
        }
        Expect::Recorded => {
            lab.wait_node_state(OWNER, |report| report.pause_grace.is_some())
                .await?;
        }
    }
    Ok(())
}

/// Returns when the fault began. A fault with a length has ended by then.
async fn inflict(lab: &Lab, fault: Fault) -> Result<Timestamp> {
    let (owner, now) = (lab.node(OWNER)?, || Timestamp::try_from(clock::wall_clock()));
    let (began, wait) = (now()?, |seconds| sleep(Duration::from_secs(seconds)));
    match fault {
        Fault::SpeakerStalls(seconds) => {
            owner.freeze_speaker()?;
            wait(seconds).await;
            owner.thaw_speaker()?;
        }
        Fault::SpeakerRestarts(seconds) => {
            owner.kill_speaker()?;
            wait(seconds).await;
            owner.start_speaker()?;
        }
        Fault::SpeakerStaysDown => owner.kill_speaker()?,
        Fault::Silent(seconds) => {
            lab.block_port(OWNER)?;
            wait(seconds).await;
            lab.heal_lan()?;
        }
        Fault::Frozen(seconds) => {
            lab.block_port(OWNER)?;
            owner.freeze_speaker()?;
            wait(seconds).await;
            lab.heal_lan()?;
            owner.thaw_speaker()?;
        }
        Fault::Dies => {
            // Starting the command that cuts the link takes long on a busy machine.
            owner.cut_link()?;
            let began = now()?;
            owner.power_off().await?;
            return Ok(began);
        }
    }
    Ok(began)
}

/// How long after a time a peer first took a VIP from [`OWNER`].
fn first_takeover(lab: &Lab, vip: std::net::IpAddr, since: Timestamp) -> Result<Option<Duration>> {
    let mut delays = Vec::new();
    for node in lab.nodes().iter().filter(|node| node.name() != OWNER) {
        for change in acquisitions(lab, vip, &node.name())? {
            let at: Timestamp = change["timestamp"].as_str().context("no timestamp")?.parse()?;
            delays.extend(Duration::try_from(at.duration_since(since)));
        }
    }
    Ok(delays.into_iter().min())
}
