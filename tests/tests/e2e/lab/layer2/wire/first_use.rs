//! An address is probed for conflicts before its first use, but not on failover.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::claims::claim;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::timeouts::REACTION;
use serde_json::json;

use super::conflicts::wait_conflict;
use super::{VIP4, VIP6, hex, start};

const VIP: &[u8] = &[192, 0, 2, 200];

#[tokio::test(flavor = "multi_thread")]
async fn probes_before_first_use_but_not_on_failover() -> Result<()> {
    let lab = start(2).await?;
    let vip: IpAddr = VIP4.parse()?;
    let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
    allocate_new(&lab, vip)?;
    let first = lab.wait_owner(vip, None).await?;
    ensure!(
        probes_of(lab.node(&first)?, &port)? > 0,
        "the address was announced without a probe"
    );

    let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
    lab.node(&first)?.kill_speaker()?;
    let second = lab.wait_owner(vip, Some(&first)).await?;
    assert_eq!(probes_of(lab.node(&second)?, &port)?, 0, "in a failover");
    Ok(())
}

/// Mimics an API server VIP of keepalived or kube-vip. With several addresses, each node probes some.
#[tokio::test(flavor = "multi_thread")]
async fn an_address_on_a_link_of_a_node_is_in_use() -> Result<()> {
    let lab = start(2).await?;
    let node = lab.node("n1")?;
    let mut vips = vec![node.lan().ipv6().into(), node.lan().ipv4().into()];
    for last in 200..204 {
        let vip = IpAddr::from([192, 0, 2, last]);
        node.netns()?.ip(&[&format!("address add {vip} dev eth0")])?;
        vips.push(vip);
    }
    for vip in vips {
        lab.oracle()?.leave_alone(vip);
        allocate_new(&lab, vip)?;
        wait_conflict(&lab, vip, "InUse", &node.lan().mac()).await?;
    }
    Ok(())
}

/// Another host that runs DAD for the address sends to its solicited-node group.
#[tokio::test(flavor = "multi_thread")]
async fn the_group_of_an_address_is_joined_before_it_is_probed_for() -> Result<()> {
    let lab = start(1).await?;
    let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
    allocate_new(&lab, VIP6.parse()?)?;
    let target = hex("20010db8000000000000000000000200");
    let is_probe = |frame: &[u8]| frame.get(54) == Some(&135) && frame.get(62..78) == Some(&target);
    port.receive(REACTION, is_probe, |kept| !kept.is_empty())?;
    let groups = lab.node("n1")?.exec("ip", &["maddr", "show", "dev", "eth0"])?;
    ensure!(groups.contains("ff02::1:ff00:200"), "{groups}");
    Ok(())
}

/// Allocates an address that the cluster has never used.
pub(super) fn allocate_new(lab: &Lab, vip: IpAddr) -> Result<()> {
    let mut claim = claim("web", vip, "Cluster");
    claim["spec"]["conflictDetection"] = "Probe".into();
    claim["spec"]["holders"][0]["advertisements"] = json!(["default"]);
    lab.apply(&claim.to_string())
}

/// The number of probes that a node sends before it announces the VIP (RFC 5227, 1.1).
fn probes_of(node: &Node, port: &FramePort) -> Result<usize> {
    let mac = hex(&node.lan().mac());
    let is_request_for_vip = |frame: &[u8]| {
        frame.get(6..12) == Some(&mac)
            && frame.get(12..14) == Some(&[8, 6])
            && frame.get(20..22) == Some(&[0, 1])
            && frame.get(38..42) == Some(VIP)
    };
    let is_announcement = |frame: &Vec<u8>| frame.get(28..32) == Some(VIP);
    let frames = port
        .receive(REACTION, is_request_for_vip, |kept| {
            kept.last().is_some_and(is_announcement)
        })
        .context("until the VIP is announced")?;
    let probes = frames.iter().filter(|frame| frame.get(28..32) == Some(&[0; 4]));
    Ok(probes.count())
}
