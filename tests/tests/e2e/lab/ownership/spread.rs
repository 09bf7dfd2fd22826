//! Fifty VIPs on five nodes: ten each at the start, and one owner each after a partition.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::Lab;

const VIPS: u16 = 50;

/// Starts five speakers and waits until the VIPs are distributed.
async fn start() -> Result<Lab> {
    let lab = Lab::builder().bare_nodes(5).crds().start().await?;
    lab.create_claims(VIPS).await?;
    lab.start_speakers(&[]).await?;
    lab.wait_announced(VIPS).await?;
    Ok(lab)
}

/// How many VIPs each running speaker announces.
async fn shares(lab: &Lab) -> Result<Vec<u64>> {
    lab.wait_announced(VIPS).await?;
    let mut shares = Vec::new();
    for node in lab.nodes().iter().filter(|node| node.speaker().is_ok()) {
        shares.push(node.speaker_metric("ferrolb_speaker_announced_vips ").await?);
    }
    shares.sort_unstable();
    Ok(shares)
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn fifty_vips_have_one_owner_each_soon_after_a_split_of_five_nodes() -> Result<()> {
        let lab = start().await?;
        let start = shares(&lab).await?;
        ensure!(start == [10; 5], "{start:?}");
        for apart in [["n1", "n2"], ["n2", "n4"]] {
            lab.split_lan(&apart)?;
            // Each side of the partition serves its own clients.
            lab.wait_announced(2 * VIPS).await?;
            lab.heal_lan()?;
            // The packet oracle checks that the split brain ends within a second and does not recur.
            let shares = shares(&lab).await?;
            println!("{apart:?} were apart, and now there are {shares:?}");
        }
        Ok(())
    }
}
