//! When an owner fails, another node takes over, the VIP does not fail back, and other VIPs are unaffected.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::prober::Rounds;
use ferrolb_tests::lab::{Lab, VIPS};
use ferrolb_tests::timeouts::FAILOVER;

use super::{check_unmoved, four_monitored_nodes, four_nodes, round_count};

/// Time limit for a handover after link loss, in a profile where failure detection takes 3.5 s.
const AT_ONCE: Duration = Duration::from_secs(2);

/// A fault that can be applied to an owner and repaired.
#[derive(Clone, Copy, Debug)]
pub(super) enum Loss {
    Killed,
    Frozen,
    Unplugged,
    PoweredOff,
}

impl Loss {
    pub(super) async fn begin(self, lab: &Lab, node: &str, vip: IpAddr) -> Result<()> {
        let node = lab.node(node)?;
        match self {
            Self::Killed => {
                node.kill_speaker()?;
                // The node keeps forwarding, so only a client that must resolve the VIP sees the failure.
                lab.client_host()?.forget_neighbor(vip)
            }
            Self::Frozen => {
                node.freeze_speaker()?;
                lab.client_host()?.forget_neighbor(vip)
            }
            Self::Unplugged => node.cut_link(),
            Self::PoweredOff => node.power_off().await,
        }
    }

    /// Reverts the fault.
    pub(super) fn repair(self, lab: &Lab, name: &str) -> Result<()> {
        let node = lab.node(name)?;
        match self {
            Self::Killed => node.start_speaker(),
            // The packet oracle checks that the old owner sends no further reply.
            Self::Frozen => node.thaw_speaker(),
            Self::Unplugged => node.restore_link(),
            Self::PoweredOff => node.boot(),
        }
    }

    async fn end(self, lab: &Lab, name: &str) -> Result<()> {
        self.repair(lab, name)?;
        if matches!(self, Self::PoweredOff) {
            lab.wait_nodes_ready(&[name.to_owned()], true).await?;
            lab.node(name)?.wait_forwards(&VIPS).await?;
        }
        lab.node(name)?.wait_speaker_ready().await?;
        // The node must rejoin, because the next round may need it as the successor.
        lab.wait_candidate(name).await
    }
}

/// Fails the owner repeatedly. Each time another node must take over, with no failback and no effect on a
/// client of the other VIP.
async fn fails_over(lab: &Lab, loss: Loss) -> Result<()> {
    let (mut rounds, mut outages) = (Rounds::new(round_count()), Vec::new());
    let (mut late, mut duplicates) = (0, 0);
    while let Some(round) = rounds.next() {
        lab.separate().await?;
        let (vip, other) = (VIPS[round % 2], VIPS[(round + 1) % 2]);
        let (before, beside) = (lab.wait_owned(vip).await?, lab.wait_owned(other).await?);
        let (prober, untouched) = (lab.probe(vip).await?, lab.probe_beside(other).await?);
        loss.begin(lab, &before.node, vip).await?;
        let after = lab.wait_moved_from(vip, &before.node).await?;
        let report = prober.stop_after_failover().await?;
        outages.push(report.longest_outage());
        late += report.late();
        duplicates += report.duplicates;
        let aside = untouched.stop_lossless()?;
        check_unmoved(lab, other, &beside).await?;
        assert!(after.epoch > before.epoch, "{before:?} then {after:?}");
        assert_eq!(after.reason, "NodeDown", "{loss:?} of {}", before.node);

        loss.end(lab, &before.node).await?;
        assert_eq!(
            lab.wait_owned(vip).await?.node,
            after.node,
            "a node that comes back takes nothing back"
        );
        rounds.count([&report, &aside])?;
    }
    outages.sort();
    println!(
        "{loss:?}: {rounds}: outages in ms: {:?}; {late} late replies, {duplicates} twice",
        millis(&outages)
    );
    assert!(
        outages
            .iter()
            .all(|outage| *outage > Duration::ZERO && *outage < FAILOVER),
        "{outages:?}"
    );
    Ok(())
}

fn millis(durations: &[Duration]) -> Vec<u128> {
    durations.iter().map(Duration::as_millis).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn fails_over_when_the_speaker_dies_hangs_or_loses_its_link() -> Result<()> {
    let lab = four_nodes().start().await?;
    for loss in [Loss::Killed, Loss::Frozen, Loss::Unplugged] {
        fails_over(&lab, loss)
            .await
            .with_context(|| format!("{loss:?}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_hands_over_on_link_loss_if_gossip_still_works() -> Result<()> {
    let flags = ["--gossip-advertise=MANAGEMENT", "--failover-profile=relaxed"];
    let lab = four_nodes().speakers(&flags).start().await?;
    let [vip, _] = VIPS;
    let before = lab.wait_owned(vip).await?;
    let prober = lab.probe(vip).await?;
    let node = lab.node(&before.node)?;
    node.cut_link()?;
    let after = lab.wait_moved_from(vip, &before.node).await?;
    assert_eq!(
        after.reason, "Ineligible",
        "expected a handover rather than a failover"
    );
    let outage = prober.stop_after_failover().await?.longest_outage();
    ensure!(outage < AT_ONCE, "the outage lasted {outage:?}");
    node.restore_link()?;
    lab.wait_candidate(&before.node).await?;
    assert_eq!(lab.wait_owned(vip).await?, after, "the VIP must not fail back");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn fails_over_on_node_loss() -> Result<()> {
    fails_over(&four_monitored_nodes().start().await?, Loss::PoweredOff).await
}
