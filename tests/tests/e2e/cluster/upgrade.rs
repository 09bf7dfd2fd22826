//! A rolling upgrade from each release to the working tree and back, under traffic.

use std::net::IpAddr;

use anyhow::{Context, Result};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::release::Release;

use self::rollout::Version::{New, Old};
use self::workload::Workload;

mod connections;
mod failover;
mod owners;
pub(super) mod rollout;
mod workload;

mod full {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn upgrade_mixed_failover_and_rollback_keep_every_address() -> Result<()> {
            for release in &Release::select(Release::all())? {
                println!("upgrading from {}", release.name);
                upgrade_and_roll_back(release).await.context(release.name)?;
            }
            Ok(())
        }

        #[tokio::test(flavor = "multi_thread")]
        async fn upgrade_and_rollback_keep_connections_with_the_datapath() -> Result<()> {
            connections::upgrade_and_roll_back(true).await
        }

        #[tokio::test(flavor = "multi_thread")]
        async fn upgrade_and_rollback_keep_connections_to_one_pod_without_the_datapath() -> Result<()> {
            connections::upgrade_and_roll_back(false).await
        }
    }
}

async fn upgrade_and_roll_back(release: &Release) -> Result<()> {
    let lab = Lab::builder().pod_nodes(3).start().await?;
    rollout::install(&lab, release, &[])?;
    let mut workload = Workload::start(&lab).await?;
    check(&lab, &workload.vips(), Old, [Old, Old, Old]).await?;

    rollout::hold_speakers(&lab).await?;
    // A pod in standby would replace the killed speaker.
    let no_surge = "--set=speaker.updateStrategy.rollingUpdate.maxUnavailable=1";
    rollout::upgrade(&lab, &[rollout::VALUES, no_surge])?;
    // The victim is the only speaker of its version, so every move crosses versions.
    for (upgraded, speakers, victim) in [("n1", [New, Old, Old], "n1"), ("n2", [New, New, Old], "n3")] {
        rollout::replace_speaker(&lab, upgraded).await?;
        check(&lab, &workload.vips(), New, speakers).await?;
        workload.add_service(&lab, &format!("after-{upgraded}")).await?;
        failover::hand_over(&lab, &workload.vips(), victim).await?;
        failover::kill_owner(&lab, &workload.vips(), victim).await?;
        check(&lab, &workload.vips(), New, speakers).await?;
    }
    rollout::resume(&lab)?;
    check(&lab, &workload.vips(), New, [New, New, New]).await?;

    rollout::roll_back(&lab)?;
    check(&lab, &workload.vips(), Old, [Old, Old, Old]).await?;
    workload.add_service(&lab, "after-rollback").await?;
    workload.finish(&lab).await
}

/// Waits until these versions run, the speakers agree, and each VIP has exactly one owner.
async fn check(
    lab: &Lab,
    vips: &[IpAddr],
    controller: rollout::Version,
    speakers: [rollout::Version; 3],
) -> Result<()> {
    println!("expecting controller {controller:?}, speakers {speakers:?}");
    rollout::wait_versions(lab, "controller", &[controller; 2]).await?;
    rollout::wait_versions(lab, "speaker", &speakers).await?;
    owners::wait_speakers_agree(lab, vips).await?;
    owners::wait_single_owners(lab, vips).await
}
