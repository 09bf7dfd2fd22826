//! Network partitions. A blocked gossip port moves no VIP, and a split LAN is served on both sides and
//! converges to one owner after it heals.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::owner_fault::Fault;
use ferrolb_tests::lab::prober::ProberOptions;
use ferrolb_tests::lab::{Lab, VIPS, eventually, throughout};
use ferrolb_tests::timeouts::{FAILOVER, REACTION};

use super::{OWNERS, four_nodes};
use crate::suite::sized;

/// The probe interval while no change is expected.
const PROBE_INTERVAL: ProberOptions = ProberOptions {
    interval: Duration::from_millis(5),
    tolerance: Duration::from_millis(200),
};

/// Datagrams in the 10 s for which the port is blocked, many times the failure detection time.
const WHILE_CLOSED: u64 = 2_000;

/// The longest outage that a node unable to receive may cause. If the owner yielded to it, the outage would
/// last seconds.
const DEFENDED: Duration = Duration::from_secs(2);

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn blocked_gossip_port_falls_back_to_layer2_frames() -> Result<()> {
        let lab = four_nodes().start().await?;
        lab.separate().await?;
        let before = lab.held_by(&OWNERS).await?;
        let client = lab.client_host()?;
        let mut probers = Vec::new();
        for vip in VIPS {
            probers.push(client.probe(vip, 80, PROBE_INTERVAL)?);
        }
        lab.close_gossip_port()?;
        for prober in &probers {
            prober.wait_for_answers(WHILE_CLOSED, REACTION).await?;
        }
        assert_eq!(
            lab.held_by(&OWNERS).await?,
            before,
            "gossip continues over layer 2, so no VIP should move"
        );
        for prober in probers {
            prober.stop_lossless()?;
        }

        let [vip, _] = VIPS;
        let owner = before[&vip].owner.clone();
        let prober = lab.probe(vip).await?;
        Fault::Killed.inject_for(lab.node(&owner)?, &client, vip).await?;
        let after = lab.wait_moved_from(vip, &owner).await?;
        assert_eq!(after.reason, "NodeDown");
        println!(
            "failover by frames: {:?}",
            prober.stop_after_failover().await?.longest_outage()
        );
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn split_brain_without_gossip_converges_to_one_owner() -> Result<()> {
        let lab = four_nodes().start().await?;
        lab.close_all_gossip()?;
        eventually(FAILOVER, "every speaker believes to be alone", async || {
            for node in OWNERS {
                ensure!(lab.is_alone(node).await?, "{node} still has peers");
            }
            Ok(())
        })
        .await?;
        // The packet oracle checks how long two nodes answer.
        stays_one(&lab, Duration::from_secs(sized(4, 10))).await?;
        // A speaker that starts now has had no contact with its peers.
        for &name in sized(&OWNERS[..1], &OWNERS) {
            let node = lab.node(name)?;
            node.kill_speaker()?;
            node.start_speaker()?;
            node.wait_speaker_ready().await?;
            stays_one(&lab, Duration::from_secs(2)).await?;
        }
        lab.heal_lan()?;
        lab.wait_agreed(&OWNERS).await?;
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn node_that_cannot_receive_takes_vips_only_briefly() -> Result<()> {
        let lab = four_nodes().start().await?;
        // The tie-break depends on both owners.
        for &deaf in sized(&["n1", "n3"][..], &OWNERS) {
            for vip in VIPS {
                if lab.wait_owned(vip).await?.node == deaf {
                    lab.move_off_owner(vip, deaf).await?;
                }
            }
            takes_for_a_moment_only(&lab, deaf).await?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_lan_is_served_on_both_sides_and_heals_to_one_owner() -> Result<()> {
    let lab = four_nodes().start().await?;
    let [vip, ipv6] = VIPS;
    let (client, router) = (lab.client_host()?, lab.router()?);
    for _ in 0..sized(1, 3) {
        let apart = lab.wait_owned(vip).await?.node;
        let rest: Vec<_> = OWNERS.into_iter().filter(|node| *node != apart).collect();
        lab.split_lan(&[&apart])?;
        client.forget_neighbor(vip)?;
        router.forget_neighbor(vip)?;
        eventually(FAILOVER, "the larger side has an owner of its own", async || {
            let held = lab.held_by(&rest).await?;
            ensure!(held[&vip].owner != apart, "{held:?}");
            client.http_get(vip, 80).await
        })
        .await?;
        let served = [answered_by(&router, vip).await?, answered_by(&client, vip).await?];
        for host in [&router, &client] {
            answered_by(host, ipv6).await?;
        }
        assert_eq!(
            served[0],
            lab.node(&apart)?.lan().mac(),
            "the owner stays on its side"
        );
        assert_ne!(served[0], served[1], "each side has its own");

        lab.heal_lan()?;
        let held = lab.wait_agreed(&OWNERS).await?;
        // The packet oracle checks that the split brain ends within a second and does not recur.
        for (vip, held) in &held {
            let owner = lab.node(&held.owner)?.lan().mac();
            for host in [&router, &client] {
                eventually(
                    FAILOVER,
                    "every host has learned the remaining owner",
                    async || {
                        let neighbor = host.neighbor(*vip)?;
                        ensure!(neighbor.as_deref() == Some(owner.as_str()), "{vip}: {neighbor:?}");
                        Ok(())
                    },
                )
                .await?;
            }
        }
    }
    Ok(())
}

async fn takes_for_a_moment_only(lab: &Lab, deaf: &str) -> Result<()> {
    let owners = async |nodes: &[&str]| {
        let held = lab.held_by(nodes).await?;
        anyhow::Ok(held.into_values().map(|held| held.owner).collect::<Vec<_>>())
    };
    let before = eventually(REACTION, "all speakers agree on the owners", async || {
        owners(&OWNERS).await
    })
    .await?;
    let hearing: Vec<_> = OWNERS.into_iter().filter(|node| *node != deaf).collect();
    let client = lab.client_host()?;
    let mut probers = Vec::new();
    for vip in VIPS {
        probers.push(client.probe(vip, 80, PROBE_INTERVAL)?);
    }
    // The node considers all peers dead and announces their VIPs.
    lab.deafen(&[deaf])?;
    for prober in probers {
        prober.wait_for_answers(WHILE_CLOSED, REACTION).await?;
        let outage = prober.stop()?.longest_outage();
        println!("{deaf} could not receive; the client's outage lasted {outage:?}");
        ensure!(
            outage < DEFENDED,
            "the owners did not defend themselves for {outage:?}"
        );
    }
    assert_eq!(owners(&hearing).await?, before);
    lab.heal_lan()?;
    eventually(FAILOVER, "the owners are who they were", async || {
        let now = owners(&OWNERS).await?;
        ensure!(now == before, "{before:?} became {now:?}");
        Ok(())
    })
    .await
}

/// Waits until one node answers for each VIP, and fails if that changes meanwhile.
async fn stays_one(lab: &Lab, time: Duration) -> Result<()> {
    for vip in VIPS {
        let settled = async || {
            let answering = lab.answering(vip).await?;
            ensure!(answering.len() == 1, "{answering:?} answer for {vip}");
            Ok(answering)
        };
        let owner = eventually(FAILOVER, "one node answers", settled).await?;
        throughout(time, "the owner is stable", async || {
            let answering = lab.answering(vip).await?;
            ensure!(answering == owner, "{owner:?} became {answering:?}");
            lab.client_host()?.http_get(vip, 80).await.map(drop)
        })
        .await?;
    }
    Ok(())
}

/// The MAC that a host reaches a VIP at.
async fn answered_by(host: &Host, vip: IpAddr) -> Result<String> {
    eventually(FAILOVER, &format!("a node answers for {vip}"), async || {
        host.ask_for(vip)?;
        host.neighbor(vip)?
            .ok_or_else(|| anyhow::anyhow!("no node answers"))
    })
    .await
}
