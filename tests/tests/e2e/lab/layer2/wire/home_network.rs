//! Everyday situations that must cause neither an outage nor a false alarm. They share one lab.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::logs;
use ferrolb_tests::timeouts::REACTION;

use super::conflicts::wait_conflict;
use super::first_use::allocate_new;
use super::{VIP4, VIP6, allocate, resolves_to, start_with};

#[tokio::test(flavor = "multi_thread")]
async fn survives_link_names_pod_churn_and_pool_overlap_with_only_true_alarms() -> Result<()> {
    // The slower profile keeps a busy machine from causing a failover, whose overlap would be a real conflict.
    let flags = [
        "--failover-profile=balanced",
        "--log-level=info,ferrolb_speaker::netlink=debug",
    ];
    let lab = start_with(2, &flags).await?;
    let (n1, n2) = (lab.node("n1")?, lab.node("n2")?);
    n1.netns()?.ip(&["link set eth0 name br-lan"])?;
    n2.netns()?.ip(&["link set eth0 name veth-uplink"])?;
    for vip in [VIP4, VIP6] {
        allocate(&lab, "lan", vip).await?;
        lab.wait_owner(vip.parse()?, None).await?;
    }
    hand_over(&lab, n2, n1).await?;
    let before = [alarms(n1).await?, alarms(n2).await?];
    hand_over(&lab, n1, n2).await?;
    let after = [alarms(n1).await?, alarms(n2).await?];
    ensure!(
        before == after,
        "a handover raised alarms: {before:?}, then {after:?}"
    );

    pod_churn_causes_no_dump(n2).await?;
    client_inside_the_pool_gets_replies(&lab, n2).await?;
    previous_owners_kernel_is_reported(&lab, n1, n2).await
}

fn logged(node: &Node, event: &str) -> Result<usize> {
    logs::count(&node.speaker()?.read_log()?, event)
}

/// The foreign claim counter and the number of conflict warnings.
async fn alarms(node: &Node) -> Result<(u64, usize)> {
    let counted = node
        .speaker_metric("ferrolb_speaker_foreign_claims_total")
        .await?;
    Ok((counted, logged(node, "address_conflict")?))
}

async fn hand_over(lab: &Lab, from: &Node, to: &Node) -> Result<()> {
    lab.kubectl(["annotate", "node", &to.name(), "ferrolb.io/drain-"])?;
    lab.kubectl(["annotate", "node", &from.name(), "ferrolb.io/drain="])?;
    for vip in [VIP4, VIP6] {
        lab.wait_owner(vip.parse()?, Some(&from.name())).await?;
        resolves_to(lab, vip, &to.lan().mac()).await?;
    }
    Ok(())
}

async fn pod_churn_causes_no_dump(node: &Node) -> Result<()> {
    let before = logged(node, "netlink_dump")?;
    ensure!(before > 0, "the initial dump was not logged");
    for name in ["cali-churn1", "cali-churn2"] {
        node.netns()?.ip(&[
            &format!("link add {name} type veth peer name veth-pod"),
            "link set veth-pod up",
            &format!("link set {name} up"),
            &format!("address add 198.18.0.1/32 dev {name}"),
            &format!("route add 198.18.0.2/32 dev {name}"),
        ])?;
        eventually(REACTION, "the speaker sees the pod's link", async || {
            let log = node.speaker()?.read_log()?;
            ensure!(logs::parse(&log).any(|line| logs::mentions(&line, "interfaces", name)));
            Ok(())
        })
        .await?;
        node.netns()?.ip(&[&format!("link del {name}")])?;
    }
    ensure!(logged(node, "netlink_dump")? == before, "pod churn caused a dump");
    ensure!(logged(node, "netlink_decode_failed")? == 0);
    Ok(())
}

async fn client_inside_the_pool_gets_replies(lab: &Lab, owner: &Node) -> Result<()> {
    let client = LanHost::CLIENT;
    for (address, vip) in [(IpAddr::from(client.ipv4()), VIP4), (client.ipv6().into(), VIP6)] {
        lab.oracle()?.leave_alone(address);
        allocate_new(lab, address)?;
        wait_conflict(lab, address, "InUse", &client.mac()).await?;
        // An announcement could also fill the client's cache, so count the replies.
        let replies = async || owner.speaker_metric("ferrolb_speaker_replies_total").await;
        let before = replies().await?;
        eventually(
            REACTION,
            &format!("{address} gets a reply for {vip}"),
            async || {
                resolves_to(lab, vip, &owner.lan().mac()).await?;
                ensure!(replies().await? > before);
                Ok(())
            },
        )
        .await?;
    }
    Ok(())
}

async fn previous_owners_kernel_is_reported(lab: &Lab, previous: &Node, owner: &Node) -> Result<()> {
    for (vip, absent) in [(VIP4, "192.0.2.77"), (VIP6, "2001:db8::77")] {
        let (counted, _) = alarms(owner).await?;
        lab.oracle()?.leave_alone(vip.parse()?);
        previous
            .netns()?
            .ip(&[&format!("address add {vip} dev br-lan nodad")])?;
        eventually(
            REACTION,
            &format!("the conflict on {vip} is reported"),
            async || {
                // Makes the kernel send a request with the VIP as the sender address.
                previous
                    .netns()?
                    .ip(&[&format!("route replace {absent} dev br-lan src {vip}")])?;
                previous.as_host()?.ask_for(absent.parse()?)?;
                let warnings = logs::select(&owner.speaker()?.read_log()?, "address_conflict")?;
                ensure!(
                    warnings
                        .iter()
                        .any(|line| line["vip"] == vip && line["mac"] == previous.lan().mac())
                );
                ensure!(alarms(owner).await?.0 > counted);
                Ok(())
            },
        )
        .await?;
    }
    Ok(())
}
