//! After an interruption of the whole LAN, each VIP is with its former owner, which has kube-proxy's connection state.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::{eventually, throughout};
use ferrolb_tests::survival::{Load, Scenario, Stage};
use ferrolb_tests::timeouts::REACTION;
use tokio::time::sleep;

const LOAD: Load = Load {
    interval: Duration::from_millis(200),
    held: 8,
    pause: Duration::from_millis(300),
};

/// The time between two ports getting their carrier back.
const STAGGER: Duration = Duration::from_millis(200);

/// Longer than speakers wait for a former owner.
const SETTLED: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
enum Interruption {
    /// The bridge drops all frames for so many seconds.
    Frames(u64),
    /// All nodes lose their carrier for so many seconds.
    Carrier(u64),
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn two_nodes_keep_their_vips_and_connections() -> Result<()> {
        keep_vips_and_connections(2).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn three_nodes_keep_their_vips_and_connections() -> Result<()> {
        keep_vips_and_connections(3).await
    }
}

async fn keep_vips_and_connections(nodes: u8) -> Result<()> {
    use Interruption::{Carrier, Frames};

    let stage = Stage::start(nodes).await?;
    for interruption in [Frames(1), Frames(5), Carrier(2)] {
        let mut scenario = Scenario::start(&stage, LOAD).await?;
        let before = eventually(REACTION, "every VIP has an owner", async || owners(&stage).await).await?;
        scenario.begin("interruption");
        interrupt(&stage, interruption).await?;
        scenario.settle().await?;
        let unchanged = async || {
            let after = owners(&stage).await?;
            ensure!(after == before, "{interruption:?}: {before:?} became {after:?}");
            Ok(())
        };
        eventually(REACTION, "the claims name the former owners", unchanged).await?;
        throughout(SETTLED, "no VIP moves", unchanged).await?;

        let outcomes = scenario.finish().await?;
        let kept: usize = outcomes.iter().map(|outcome| outcome.kept).sum();
        let broken = Vec::from_iter(outcomes.iter().flat_map(|outcome| &outcome.broken));
        println!(
            "{nodes} nodes, {interruption:?}: {kept} connections kept, {} broken",
            broken.len()
        );
        let is_expected = match interruption {
            // Each node took every VIP while alone. A client that resolves one before they meet again is misdirected.
            Frames(_) => kept > broken.len(),
            Carrier(_) => kept > 0 && broken.is_empty(),
        };
        ensure!(is_expected, "{interruption:?}: {kept} kept; broken: {broken:?}");
    }
    Ok(())
}

async fn interrupt(stage: &Stage, interruption: Interruption) -> Result<()> {
    let lab = stage.lab();
    match interruption {
        Interruption::Frames(seconds) => {
            lab.disrupt_lan(100)?;
            sleep(Duration::from_secs(seconds)).await;
            lab.heal_lan()
        }
        Interruption::Carrier(seconds) => {
            lab.cut_all_links()?;
            sleep(Duration::from_secs(seconds)).await;
            for node in lab.nodes() {
                node.restore_link()?;
                sleep(STAGGER).await;
            }
            Ok(())
        }
    }
}

/// The owner in each VIP's claim.
async fn owners(stage: &Stage) -> Result<Vec<String>> {
    let mut owners = Vec::new();
    for vip in stage.vips() {
        owners.push(stage.lab().wait_owner(vip, None).await?);
    }
    Ok(owners)
}
