//! Connections survive failures and planned changes, with real speakers and proxies. The failover benchmark
//! checks the times.

mod bypass;
mod disturbances;
mod nodes;
mod restart;
pub(crate) mod serving;
mod soak;
mod upgrade;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::survival::{Disturbance, GRACE, Held, Load, Loss, Outcome, Protocol, Scenario, Stage};
use ferrolb_tests::timeouts::SETTLING;
use tokio::time::sleep;

/// Light enough for a busy machine.
const LOAD: Load = Load {
    interval: Duration::from_millis(200),
    held: 8,
    pause: Duration::from_millis(500),
};

#[tokio::test(flavor = "multi_thread")]
async fn connections_survive_a_move_and_a_power_cut() -> Result<()> {
    move_and_cut_power(&[], &[]).await
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn connections_survive_the_return_of_one_of_two_nodes() -> Result<()> {
        return_one_of_two_nodes(Loss::Cable).await
    }

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn connections_survive_with_the_rapid_profile() -> Result<()> {
            move_and_cut_power(&["--failover-profile=rapid"], &["--probe-interval-ms=5"]).await
        }
    }
}

async fn move_and_cut_power(speaker_flags: &[&str], proxy_flags: &[&str]) -> Result<()> {
    let stage = Stage::start_with(3, speaker_flags).await?;
    let proxy_flags = [proxy_flags, &["--reset-grace-ms=0"]].concat();
    stage.enable_datapath_with(&proxy_flags).await?;
    let mut scenario = Scenario::start(&stage, LOAD).await?;
    let (one, other) = (stage.node(0)?, stage.node(1)?);
    scenario.move_vips([other, one, one, other]).await?;
    scenario.move_vips([one, other, other, one]).await?;
    scenario.fail(one, Loss::Power, false).await?;
    // The new process has never heard from the dead node.
    scenario.kill_proxy(other).await?;
    scenario.restore().await?;
    let outcomes = scenario.finish().await?;
    check(&outcomes)?;
    let first = first_reset(&outcomes)?;
    ensure!(first < GRACE, "without a grace, the first reset took {first:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn udp_sessions_stay_with_their_pods_and_a_pause_breaks_nothing() -> Result<()> {
    let stage = stage_with_ready_nodes(3).await?;
    stage.enable_datapath().await?;
    let (one, other, third) = (stage.node(0)?, stage.node(1)?, stage.node(2)?);
    let mut held = Held::open(&stage.lab().remote_host()?, &stage.vips(), &[Protocol::Udp]).await?;
    let mut scenario = Scenario::start(&stage, LOAD).await?;
    scenario.scale_up(other).await?;
    check_held(&held, "a scale-up").await?;
    for owner in [third, one] {
        scenario.move_vips([owner; 4]).await?;
        check_held(&held, "a move").await?;
    }
    scenario
        .disturb(Disturbance::SilentNode("n2"), Duration::from_secs(1))
        .await?;
    check_held(&held, "a pause").await?;
    scenario.fail(third, Loss::Power, false).await?;
    held.forget_node("n3");
    check_held(&held, "another node's death").await?;
    check(&scenario.finish().await?)
}

/// The returning node gets its VIPs back before its proxy hears the other node.
async fn return_one_of_two_nodes(loss: Loss) -> Result<()> {
    let stage = Stage::start(2).await?;
    stage.enable_datapath().await?;
    let mut scenario = Scenario::start(&stage, LOAD).await?;
    let node = stage.node(0)?;
    scenario.move_vips([node; 4]).await?;
    scenario.fail(node, loss, false).await?;
    let mute = "table inet mute { chain out { type filter hook output priority 0; udp dport 7978 drop; }; }";
    node.exec("nft", &[mute])?;
    let unmute = async {
        for vip in stage.vips() {
            stage.lab().wait_owner(vip, Some("n2")).await?;
        }
        // Every held connection sends a request meanwhile.
        sleep(LOAD.pause * 2).await;
        node.exec("nft", &["delete table inet mute"])
    };
    tokio::try_join!(scenario.restore(), unmute)?;
    let outcomes = scenario.finish().await?;
    check(&outcomes)?;
    let first = first_reset(&outcomes)?;
    ensure!(
        first >= GRACE,
        "a connection was reset after {first:?}, within the grace"
    );
    Ok(())
}

/// On busy CPUs, a healthy node could otherwise become NotReady, and its pods would rightly lose their UDP sessions.
async fn stage_with_ready_nodes(nodes: u8) -> Result<Stage> {
    let lab = Lab::builder().process_nodes(nodes).keep_nodes_ready();
    Stage::start_in(lab.start().await?, &[]).await
}

/// The time from a node's failure to the first reset of one of its connections.
fn first_reset(outcomes: &[Outcome]) -> Result<Duration> {
    let resets = outcomes.iter().flat_map(|outcome| &outcome.resets);
    resets
        .min()
        .copied()
        .context("no connection was on the failed node")
}

async fn check_held(held: &Held, event: &str) -> Result<()> {
    let lost = held.lost(SETTLING).await;
    ensure!(lost.is_empty(), "{event} broke sessions: {lost:#?}");
    Ok(())
}

/// Fails if a connection broke although its pod lived, or kube-proxy took over.
fn check(outcomes: &[Outcome]) -> Result<()> {
    let damage: Vec<_> = outcomes.iter().flat_map(Outcome::damage).collect();
    ensure!(damage.is_empty(), "{damage:#?}");
    ensure!(
        outcomes.iter().any(|outcome| outcome.kept > 0),
        "no connection was held"
    );
    for outcome in outcomes {
        ensure!(
            outcome.masqueraded == 0,
            "kube-proxy served connections: {outcome:?}"
        );
    }
    Ok(())
}
