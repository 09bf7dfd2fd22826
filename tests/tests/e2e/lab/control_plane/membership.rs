//! The nodes find each other and keep the owner, without an API server.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::ha::{HaLab, VIP4, VIPS};
use ferrolb_tests::lab::throughout;

/// The EtherType of the broadcasts by which the nodes find each other.
const DISCOVERY: u16 = 0x88b6;

#[tokio::test(flavor = "multi_thread")]
async fn nodes_find_each_other_by_seed_where_broadcasts_are_dropped() -> Result<()> {
    let lab = HaLab::create()?;
    lab.drop_frames(&[&format!("ether type {DISCOVERY:#x}")])?;
    lab.start_programs(&[&format!("--seed={}", lab.nodes()[0].lan().ipv4())])?;
    for vip in VIPS {
        lab.wait_owner(vip, None).await?;
    }
    Ok(())
}

/// The restarted node is the one that the first election preferred.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_find_each_other_without_seeds_and_a_restarted_one_leaves_the_vip_alone() -> Result<()> {
    let lab = HaLab::create()?;
    lab.start_programs(&[])?;
    let preferred = lab.wait_owner(VIP4, None).await?;
    preferred.program().kill()?;
    let owner = lab.wait_owner(VIP4, Some(preferred)).await?;
    let epoch =
        async || -> Result<_> { Ok(owner.state().await?["vips"][VIP4.to_string()]["epoch"].as_u64()) };
    let before = epoch().await?;
    ensure!(before.is_some(), "the VIP has no epoch");

    preferred.program().revive()?;
    lab.wait_owner(VIP4, None).await?;
    throughout(Duration::from_secs(2), "the VIP stays", async || {
        let (now, after) = (lab.owner(VIP4).await?, epoch().await?);
        ensure!(
            now == owner && after == before,
            "{} owns it at epoch {after:?}, after {before:?}",
            now.name()
        );
        Ok(())
    })
    .await
}
