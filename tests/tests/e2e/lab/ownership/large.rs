//! 10,000 VIPs of both families are distributed at startup and after a failure, and synced from peers.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_core::net::address::Family;
use ferrolb_tests::lab::{Lab, eventually};

use super::OWNERS;

const VIPS: u16 = 10_000;

/// Timeout for the state transfer. `cargo xtask bench restart` measures the actual time.
const LEARNED: Duration = Duration::from_secs(10);

mod full {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn ten_thousand_vips_survive_speaker_restart_during_api_outage() -> Result<()> {
            let nodes = u8::try_from(OWNERS.len())?;
            let lab = Lab::builder().bare_nodes(nodes).crds().start().await?;
            for family in Family::ALL {
                lab.create_claims_of(family, VIPS / 2).await?;
            }
            lab.start_speakers(&[]).await?;
            lab.wait_announced(VIPS).await?;

            lab.api_server().stop()?;
            let [.., restarted] = OWNERS;
            let node = lab.node(restarted)?;
            node.kill_speaker()?;
            lab.wait_announced(VIPS).await?;
            node.start_speaker()?;
            let held = eventually(
                LEARNED,
                "the restarted speaker has synced ownership",
                async || {
                    let held = lab.held_by(&OWNERS).await?;
                    ensure!(
                        held.len() == usize::from(VIPS),
                        "unexpected VIP count: {}",
                        held.len()
                    );
                    Ok(held)
                },
            );
            let held = held.await?;
            assert!(
                held.values().all(|held| held.owner != restarted),
                "the restarted speaker must not take owned VIPs"
            );
            Ok(())
        }
    }
}
