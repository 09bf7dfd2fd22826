//! Peers periodically probe VIPs to find conflicting hosts whose replies the owner cannot see.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_core::net::address::Family;
use ferrolb_crds::{AddressClaim, NodeState};
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::{Lab, VIPS, eventually};
use ferrolb_tests::logs;
use kube::Api;
use kube::api::ListParams;
use serde_json::json;

use super::{allocate_all, start};

/// The VIPs per family.
const EACH: u8 = 100;

/// Covers two cycles of checks and the resulting reports.
const TWO_ROUNDS: Duration = Duration::from_secs(150);

/// The duration of the announcement bursts.
const BURSTS: Duration = Duration::from_secs(30);

/// Allocates addresses and waits until they resolve.
async fn allocate_some(lab: &Lab, families: &[Family]) -> Result<Vec<IpAddr>> {
    let of = |family| {
        (101..=100 + EACH).map(move |last| match family {
            Family::V4 => IpAddr::from([192, 0, 2, last]),
            Family::V6 => IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 1, u16::from(last)]),
        })
    };
    let vips: Vec<IpAddr> = families.iter().copied().flat_map(of).collect();
    allocate_all(lab, &vips).await?;
    lab.wait_announced(vips.len().try_into()?).await?;
    Ok(vips)
}

/// Adds addresses to a host without announcing them.
fn add(host: &Netns, interface: &str, vips: &[IpAddr]) -> Result<()> {
    let commands = vips.iter().map(|vip| match vip {
        IpAddr::V4(_) => format!("address add {vip}/32 dev {interface}"),
        IpAddr::V6(_) => format!("address add {vip}/128 dev {interface} nodad"),
    });
    let commands: Vec<_> = commands.collect();
    host.ip(&commands.iter().map(String::as_str).collect::<Vec<_>>())
}

/// How often the nodes received this probe result.
async fn count(lab: &Lab, reason: &str) -> Result<u64> {
    let metric = format!("ferrolb_speaker_unconfirmed_checks_total{{reason=\"{reason}\"}}");
    let mut counted = 0;
    for node in lab.nodes() {
        counted += node.speaker_metric(&metric).await?;
    }
    Ok(counted)
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_probe_detects_a_silent_conflicting_host() -> Result<()> {
    let lab = start(2).await?;
    let vips = allocate_some(&lab, &Family::ALL).await?;
    add(lab.client_host()?.netns(), "eth0", &vips)?;

    let claims: Api<AddressClaim> = Api::all(lab.client());
    for family in Family::ALL {
        let condition = eventually(TWO_ROUNDS, "a claim names the host", async || {
            let claims = claims.list(&ListParams::default()).await?.items.into_iter();
            let mut conditions = claims
                .filter(|claim| {
                    claim
                        .spec
                        .address
                        .parse()
                        .is_ok_and(|vip| Family::of(vip) == family)
                })
                .filter_map(|claim| claim.status)
                .flat_map(|status| status.conditions);
            conditions
                .next()
                .with_context(|| format!("no claim of {} has a condition", family.as_str()))
        })
        .await?;
        ensure!(
            condition.reason == "ForeignHost" && condition.message.contains(&LanHost::CLIENT.mac()),
            "{condition:?}"
        );
    }
    ensure!(
        count(&lab, "ForeignHost").await? > 0,
        "no ForeignHost result from a peer"
    );
    Ok(())
}

mod full {
    use super::*;

    /// The peer's kernel stands for Cilium's L2 announcements. With two nodes, that peer is always the prober.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_owner_reports_its_prober_if_that_answers_too() -> Result<()> {
        let lab = Lab::builder()
            .process_nodes(2)
            .keep_nodes_ready()
            .web(&["n1"])
            .speakers(&[])
            .start()
            .await?;
        for vip in VIPS {
            eventually(TWO_ROUNDS, "the address is with its pod", async || {
                let owner = lab.wait_served(vip).await?.node;
                ensure!(owner == "n1", "it is on {owner}");
                Ok(())
            })
            .await?;
            lab.oracle()?.leave_alone(vip);
        }
        add(&lab.node("n2")?.netns()?, "eth0", &VIPS)?;
        let states: Api<NodeState> = Api::all(lab.client());
        eventually(TWO_ROUNDS, "n1 names n2 for both addresses", async || {
            let state = json!(states.get("n1").await?);
            let checks = state["checks"].as_array().into_iter().flatten();
            let naming =
                checks.filter(|check| check["reason"] == "OtherNode" && check["passesThrough"] == "n2");
            ensure!(naming.count() == VIPS.len(), "{state}");
            Ok(())
        })
        .await
    }

    /// Mimics kube-proxy in IPVS mode without strictARP.
    #[tokio::test(flavor = "multi_thread")]
    async fn kernel_replies_for_vips_trigger_a_warning_and_reannouncement() -> Result<()> {
        let lab = start(3).await?;
        let vips = allocate_some(&lab, &[Family::V4]).await?;
        tokio::time::sleep(BURSTS).await;
        let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
        let proxied = lab.node("n2")?;
        for vip in &vips {
            lab.oracle()?.leave_alone(*vip);
        }
        add(&proxied.netns()?, "lo", &vips)?;

        eventually(TWO_ROUNDS, "the node reports the fix", async || {
            let log = proxied.speaker()?.read_log()?;
            let lines = logs::select(&log, "kernel_answers_vip")?;
            ensure!(
                lines
                    .iter()
                    .any(|line| logs::mentions(line, "message", "strictARP")),
                "{log}"
            );
            Ok(())
        })
        .await?;
        eventually(
            TWO_ROUNDS,
            "an owner learns of the conflicting node",
            async || {
                ensure!(count(&lab, "OtherNode").await? > 0, "none is");
                Ok(())
            },
        )
        .await?;
        // Only a burst has this form.
        let is_gratuitous_reply = |frame: &[u8]| {
            frame.get(12..14) == Some(&[8, 6])
                && frame.get(20..22) == Some(&[0, 2])
                && frame.get(28..32) == frame.get(38..42)
        };
        port.receive(TWO_ROUNDS, is_gratuitous_reply, |kept| !kept.is_empty())?;
        Ok(())
    }
}
