//! The netlink buffer overflows while the speaker is not reading it.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::lab::frames::FramePort;
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::REACTION;

use super::{allocate, answers_alone, asks, start};

/// The number of addresses to add, each with a route. Their events take 2 MB, and the default buffer is under
/// 1 MB.
const EVENTS: u16 = 1500;

#[tokio::test(flavor = "multi_thread")]
async fn resyncs_links_after_netlink_overrun() -> Result<()> {
    let lab = start(1).await?;
    let (node, client) = (lab.node("n1")?, lab.client_host()?);
    lab.oracle()?.leave_alone("203.0.113.200".parse()?);
    lab.create_pool("second", &["203.0.113.0/24"]).await?;
    allocate(&lab, "second", "203.0.113.200").await?;
    let plug = |name: &str, last: u8| {
        node.netns()?.ip(&[
            &format!(
                "link add {name} address 02:fe:00:00:0{last}:0b type veth peer name {name} netns {}",
                client.netns().name()
            ),
            &format!("addr add 203.0.113.1{last}/24 dev {name}"),
            &format!("link set {name} up"),
        ])?;
        client.netns().ip(&[&format!("link set {name} up")])
    };
    plug("eth1", 1)?;
    answers_alone(&lab, "eth1").await?;

    node.freeze_speaker()?;
    let addresses = (0..EVENTS).map(|number| {
        let [high, low] = number.to_be_bytes();
        format!("addr add 198.18.{high}.{low}/32 dev lo")
    });
    let addresses: Vec<_> = addresses.collect();
    node.netns()?
        .ip(&addresses.iter().map(String::as_str).collect::<Vec<_>>())?;
    node.netns()?.ip(&["link del eth1"])?;
    plug("eth2", 2)?;
    node.thaw_speaker()?;

    answers_alone(&lab, "eth2").await?;
    asks(&FramePort::open(client.netns(), "eth2")?, "02fe0000020b")?;
    eventually(REACTION, "the speaker reports lost events", async || {
        let log = node.speaker()?.read_log()?;
        let is_told = logs::count(&log, "netlink_overrun")? > 0;
        ensure!(is_told, "its log does not name them");
        Ok(())
    })
    .await
}
