//! A VIP is not announced if its solicited-node group cannot be joined, because later solicitations would get
//! no reply.

use std::net::Ipv6Addr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::lab::{eventually, throughout};
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::REACTION;

use super::answers::is_about_vips;
use super::first_use::allocate_new;
use super::{VIP4, VIP6, allocate, resolves_to, start};

#[tokio::test(flavor = "multi_thread")]
async fn a_vip_is_not_announced_until_its_group_can_be_joined() -> Result<()> {
    let lab = start(1).await?;
    let node = lab.node("n1")?;
    allocate(&lab, "lan", VIP4).await?;
    resolves_to(&lab, VIP4, &node.lan().mac()).await?;
    // A membership takes a socket, and none can be opened.
    let pid = format!("--pid={}", node.speaker()?.pid());
    let as_speaker = ["--reuid=65534", "--regid=65534", "--clear-groups"];
    let limit = |files| node.exec("setpriv", &[as_speaker, ["prlimit", &pid, files]].concat());
    limit("--nofile=3:")?;
    let port = FramePort::open(lab.client_host()?.netns(), "eth0")?;
    allocate(&lab, "lan", VIP6).await?;
    let new: Ipv6Addr = "2001:db8::201".parse()?;
    allocate_new(&lab, new.into())?;
    eventually(REACTION, "the speaker reports the failed join", async || {
        ensure!(logs::count(&node.speaker()?.read_log()?, "multicast_join_failed")? > 0);
        Ok(())
    })
    .await?;
    let is_advertisement = |frame: &[u8]| is_about_vips(frame) && frame.get(54) == Some(&136);
    let is_probe = |frame: &[u8]| frame.get(54) == Some(&135) && frame.get(62..78) == Some(&new.octets());
    throughout(Duration::from_secs(2), "the VIPs are not announced", async || {
        while let Some(frame) = port.next_queued()? {
            ensure!(!is_advertisement(&frame.bytes) && !is_probe(&frame.bytes));
        }
        Ok(())
    })
    .await?;
    limit("--nofile=1024:")?;
    port.receive(REACTION, is_advertisement, |kept| !kept.is_empty())?;
    port.receive(REACTION, is_probe, |kept| !kept.is_empty())?;
    Ok(())
}
