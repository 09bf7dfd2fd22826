//! Speakers leave, crash, hang and lose their links during an API server outage. Peers take over, a returning
//! speaker gets the cluster state from them, and the claims are updated afterwards. Each fault occurs once,
//! unless `FERROLB_AWAY_SECONDS` sets a duration.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::owner_fault::Fault;
use ferrolb_tests::lab::{Lab, VIPS, clock, eventually};
use ferrolb_tests::timeouts::REACTION;
use tokio::time::sleep;

use super::failover::Injector;
use super::outage::wait_moved;
use super::{OWNERS, acquisitions, four_monitored_nodes};
use crate::churn::number;

/// The faults applied to an owner: a graceful shutdown or a failure.
const FAULTS: [Fault; 4] = [Fault::Leaves, Fault::Killed, Fault::Frozen, Fault::LinkDown];

/// The longest that a speaker hangs.
const HANGS: Duration = Duration::from_secs(60);

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn speakers_fail_and_rejoin_during_api_outage() -> Result<()> {
        let lasting = Duration::from_secs(number("FERROLB_AWAY_SECONDS")?.unwrap_or_default());
        let lab = four_monitored_nodes().start().await?;
        lab.api_server().stop()?;
        let began = clock::now();
        let (mut rounds, mut injector) = (0, Injector::default());
        while rounds < FAULTS.len() || began.elapsed() < lasting {
            let vip = VIPS[rounds / FAULTS.len() % 2];
            // Each hang is longer than the last, while time remains.
            let away = (began.elapsed() / 4).min(HANGS);
            let is_measured = happens(&lab, &mut injector, FAULTS[rounds % FAULTS.len()], vip, away)
                .await
                .with_context(|| format!("round {rounds}, after {:?}", began.elapsed()))?;
            rounds += usize::from(is_measured);
        }
        let held = lab.held_by(&OWNERS).await?;
        println!(
            "{rounds} owners went, in {:?} without an API server",
            began.elapsed()
        );

        lab.api_server().start().await?;
        for (vip, held) in held {
            eventually(
                REACTION,
                &format!("the claim of {vip} reports {held:?}"),
                async || {
                    let owned = lab.owned(vip).await?;
                    let is_told = owned.node == held.owner && u64::try_from(owned.epoch)? == held.epoch;
                    ensure!(is_told, "the claim reports {owned:?}");
                    let is_logged = acquisitions(&lab, vip, &held.owner)?
                        .iter()
                        .any(|change| change["reason"] == owned.reason);
                    ensure!(is_logged, "{} has logged no such reason: {owned:?}", held.owner);
                    Ok(())
                },
            )
            .await?;
        }
        Ok(())
    }
}

/// Removes and restores the owner. The VIP must move once, without packet loss if the shutdown is graceful.
/// Returns whether the outage could be measured.
async fn happens(
    lab: &Lab,
    injector: &mut Injector,
    fault: Fault,
    vip: IpAddr,
    away: Duration,
) -> Result<bool> {
    let all = lab.held_by(&OWNERS).await?;
    let before = all
        .get(&vip)
        .context("the speakers have no record of the VIP")?
        .owner
        .clone();
    let victim = lab.node(&before)?;
    let others: Vec<_> = OWNERS.into_iter().filter(|node| *node != before).collect();
    let prober = lab.probe(vip).await?;
    let is_measured = injector.inject(lab, fault, &before, vip).await?;
    let after = wait_moved(lab, &others, &all, &before).await?;
    let outage = prober.stop_after_failover().await?.longest_outage();
    ensure!(
        !is_measured || outage.is_zero() == (fault == Fault::Leaves),
        "{fault:?} of {before} cost {outage:?}"
    );
    if fault == Fault::Frozen {
        sleep(away).await;
    }
    fault.repair(victim)?;
    // The speaker's initial lists cannot complete, so it never reports ready.
    lab.wait_candidate(&before).await?;
    let now = lab.wait_agreed(&OWNERS).await?;
    ensure!(now == after, "{after:?} became {now:?} when {before} came back");
    println!("{fault:?} of {before}: {outage:?}");
    Ok(is_measured)
}
