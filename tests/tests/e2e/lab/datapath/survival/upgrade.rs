//! Each released proxy and the working tree's forward for each other.

use std::slice;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::throughout;
use ferrolb_tests::release::Release;
use ferrolb_tests::survival::{Held, Protocol, Scenario};

use super::{LOAD, check, check_held, stage_with_ready_nodes};

const OLDEST: &str = "0.2.0-early";

const CHECK_CYCLE: Duration = Duration::from_secs(30);

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn proxies_are_upgraded_and_rolled_back_under_traffic() -> Result<()> {
        let releases = Release::all().filter(|release| release.has("proxy") && release.name != OLDEST);
        for release in &Release::select(releases)? {
            upgrade_and_roll_back(release).await.context(release.name)?;
        }
        Ok(())
    }

    /// The speakers may finish their rollout first. An older proxy takes their address checks for a failing client.
    #[tokio::test(flavor = "multi_thread")]
    async fn older_proxies_keep_steering_beside_current_speakers() -> Result<()> {
        let releases = Release::all().filter(|it| ["0.2.0", "0.4.0", "0.6.0"].contains(&it.name));
        for release in &Release::select(releases)? {
            keep_steering(release).await.context(release.name)?;
        }
        Ok(())
    }

    /// That proxy returns no path probes, so kube-proxy serves meanwhile, and open connections may break.
    #[tokio::test(flavor = "multi_thread")]
    async fn services_stay_reachable_while_the_oldest_proxies_are_upgraded() -> Result<()> {
        let release = Release::all().find(|it| it.name == OLDEST).context(OLDEST)?;
        let stage = stage_with_ready_nodes(3).await?;
        let (lab, client) = (stage.lab(), stage.lab().remote_host()?);
        for node in lab.nodes() {
            node.set_datapath_program(lab.artifacts().release(&release)?.join("ferrolb-proxy"));
        }
        stage.enable_datapath().await?;
        for node in lab.nodes() {
            node.set_datapath_program(lab.artifacts().proxy());
            node.term_datapath().await?;
            node.start_datapath()?;
            node.wait_datapath(2).await?;
            for (owner, vip) in lab.nodes().iter().cycle().zip(stage.vips().repeat(3)) {
                stage.hand_over(vip, owner).await?;
                for _ in 0..10 {
                    client.http_get(vip, 80).await?;
                }
            }
        }
        Ok(())
    }
}

async fn keep_steering(release: &Release) -> Result<()> {
    let stage = stage_with_ready_nodes(3).await?;
    let lab = stage.lab();
    for node in lab.nodes() {
        node.set_datapath_program(lab.artifacts().release(release)?.join("ferrolb-proxy"));
    }
    stage.enable_datapath().await?;
    let held = Held::open(
        &lab.remote_host()?,
        &stage.vips(),
        &[Protocol::Tcp, Protocol::Udp],
    )
    .await?;
    throughout(CHECK_CYCLE * 2, "no proxy finds an obstacle", async || {
        let leases = lab.kubectl(["get", "leases", "-A", "-o=jsonpath={..annotations}"])?;
        ensure!(!leases.contains("ForwardFilter"), "{leases}");
        check_held(&held, "the address check").await
    })
    .await
}

async fn upgrade_and_roll_back(release: &Release) -> Result<()> {
    let stage = stage_with_ready_nodes(3).await?;
    let (lab, nodes) = (stage.lab(), stage.lab().nodes());
    let released = lab.artifacts().release(release)?.join("ferrolb-proxy");
    let current = lab.artifacts().proxy();
    for node in nodes {
        node.set_datapath_program(released.clone());
    }
    stage.enable_datapath().await?;
    let (client, vips) = (lab.remote_host()?, stage.vips());
    let open = || Held::open(&client, &vips, &[Protocol::Tcp, Protocol::Udp]);
    let from_the_start = open().await?;
    let mut scenario = Scenario::start(&stage, LOAD).await?;
    for (change, program) in [("upgrade", current), ("rollback", released)] {
        for (number, node) in nodes.iter().enumerate() {
            let recent = open().await?;
            node.set_datapath_program(program.clone());
            scenario.restart(slice::from_ref(node)).await?;
            // Each VIP enters at the node that has just changed, and at the next one, which has not.
            let next = stage.node(number + 1)?;
            for owners in [[node, next, next, node], [next, node, node, next]] {
                scenario.move_vips(owners).await?;
                scenario.reach_every_pod().await?;
                for held in [&from_the_start, &recent] {
                    check_held(held, &format!("the {change} of {}", node.name())).await?;
                }
            }
        }
    }
    check(&scenario.finish().await?)
}
