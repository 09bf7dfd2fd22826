//! Repeatedly kills the leader of two controller replicas while Services are created, announced and deleted.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::product::leader;

use crate::churn::Churn;
use crate::tenant::Tenant;

/// Each kill waits for the Lease to expire. The API tier's crash test avoids that wait and runs more kills.
const KILLS: usize = 5;

/// Allocations between kills: enough for addresses to be released and reused under one leader.
const CHANGES: Range<usize> = 100..150;

/// Outside the LAN's subnet, and large enough for all quarantined addresses.
const POOL: &str = "198.18.0.0/19";

/// Long enough to span a leader change.
const QUARANTINE: Duration = Duration::from_secs(6);

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn leader_kills_cause_no_duplicate_early_reuse_or_leak() -> Result<()> {
        let lab = Lab::builder()
            .process_nodes(2)
            .keep_nodes_ready()
            .crds()
            .start()
            .await?;
        let mut controllers = lab.start_controller(2, &[]).await?;
        lab.start_speakers(&[]).await?;
        let churn = Churn::start(&lab, &Tenant::new(&lab, "crash").await?, POOL, QUARANTINE).await?;
        let mut random = churn.random();
        for _ in 0..KILLS {
            let leader = leader(&controllers).await?;
            churn.goes_on(&mut random, CHANGES).await?;
            controllers[leader].kill()?;
            controllers[leader].start()?;
        }
        churn.settle(&mut controllers).await?;
        let verdict = lab.oracle()?.verdict()?;
        let checked = verdict.map_err(|violations| anyhow!("{violations:?}"))?;
        // A short-lived VIP may never have had an owner.
        ensure!(checked.takes > KILLS * CHANGES.start / 2, "{checked:?}");
        Ok(())
    }
}
