//! Compares the owner in each claim with the speakers' views and with the replies on the LAN.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_core::wire::arp::ArpPacket;
use ferrolb_core::wire::ethernet::{ETHER_TYPE_ARP, ETHER_TYPE_IPV6, EthernetFrame};
use ferrolb_core::wire::ndp::NdpMessage;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::SETTLING;
use serde_json::Value;

/// How long replies are collected, so that a second owner has time to answer.
const REPLY_WINDOW: Duration = Duration::from_millis(300);

/// Waits until all speakers see each other and the same owners, with no unreadable gossip.
pub(super) async fn wait_speakers_agree(lab: &Lab, vips: &[IpAddr]) -> Result<()> {
    for node in lab.nodes() {
        eventually(
            SETTLING,
            &format!("{} agrees with its peers", node.name()),
            async || {
                let peers = node.speaker_metric("ferrolb_speaker_members ").await?;
                ensure!(
                    usize::try_from(peers)? == lab.nodes().len() - 1,
                    "got {peers} peers"
                );
                let state: Value = serde_json::from_str(&node.speaker_admin("/debug/state").await?.body)?;
                ensure!(state["isSynced"] == true, "not synced: {state}");
                for vip in vips {
                    let owner = lab
                        .owner(*vip)
                        .await?
                        .with_context(|| format!("{vip} has no owner"))?;
                    let view = &state["vips"][vip.to_string()];
                    ensure!(
                        view["owner"] == owner,
                        "{owner} owns {vip}, but its view is {view}"
                    );
                }
                Ok(())
            },
        )
        .await?;
        let unreadable = node
            .speaker_metric("ferrolb_speaker_gossip_unreadable_total")
            .await?;
        ensure!(
            unreadable == 0,
            "{} could not decode {unreadable} messages",
            node.name()
        );
        // Release 0.1.0 counts extensions as Malformed (docs/contributing/gossip.md).
        let state: Value = serde_json::from_str(&node.speaker_admin("/debug/state").await?.body)?;
        let version = state["version"].as_str().context("no version")?;
        let malformed = (!version.starts_with("0.1.0")).then_some("Malformed");
        for reason in ["Truncated", "Version", "UnknownKey", "Unauthentic"]
            .into_iter()
            .chain(malformed)
        {
            let metric = format!("ferrolb_speaker_gossip_rejected_total{{reason=\"{reason}\"");
            let count = node.speaker_metric(&metric).await?;
            ensure!(
                count == 0,
                "{} rejected {count} datagrams as {reason}",
                node.name()
            );
        }
    }
    Ok(())
}

/// Waits until only the owner in its claim answers ARP or NDP for each VIP.
pub(super) async fn wait_single_owners(lab: &Lab, vips: &[IpAddr]) -> Result<()> {
    eventually(SETTLING, "exactly one node answers for each VIP", async || {
        let mut replies = resolve(lab, vips).await?;
        for vip in vips {
            let owner = lab
                .owner(*vip)
                .await?
                .with_context(|| format!("{vip} has no owner"))?;
            let macs = replies.remove(vip).unwrap_or_default();
            ensure!(
                macs == [lab.node(&owner)?.lan().mac()].into(),
                "{owner} owns {vip}, but {macs:?} answered"
            );
        }
        Ok(())
    })
    .await
}

/// Resolves the VIPs and returns the MACs that answered. Uses the router, to leave the neighbor
/// cache of the client that sends traffic alone.
async fn resolve(lab: &Lab, vips: &[IpAddr]) -> Result<BTreeMap<IpAddr, BTreeSet<String>>> {
    let router = lab.router()?;
    let port = FramePort::open(router.netns(), "eth0")?;
    for vip in vips {
        router.forget_neighbor(*vip)?;
        router.ask_for(*vip)?;
    }
    tokio::time::sleep(REPLY_WINDOW).await;
    let mut replies: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    while let Some(frame) = port.next_queued()? {
        if let Some((address, mac)) = parse_reply(&frame.bytes) {
            replies.entry(address).or_default().insert(mac);
        }
    }
    Ok(replies)
}

fn parse_reply(bytes: &[u8]) -> Option<(IpAddr, String)> {
    // Announcements are broadcast or multicast, and do not show that a node answers requests.
    let frame = EthernetFrame::parse(bytes)
        .ok()
        .filter(|frame| frame.destination.is_unicast())?;
    let address = match frame.ether_type {
        ETHER_TYPE_ARP => ArpPacket::parse(frame.payload).ok()?.sender_ip.into(),
        ETHER_TYPE_IPV6 => match NdpMessage::parse(frame.payload).ok()? {
            NdpMessage::Advertisement(advertisement) => advertisement.target.into(),
            NdpMessage::Solicitation(_) => return None,
        },
        _ => return None,
    };
    Some((address, frame.source.to_string()))
}
