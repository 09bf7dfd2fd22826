//! When an owner fails, another node takes over, the VIP does not fail back, and other VIPs are unaffected.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::owner_fault::Fault;
use ferrolb_tests::lab::prober::Rounds;
use ferrolb_tests::lab::{Lab, VIPS};
use ferrolb_tests::timeouts::FAILOVER;

use super::{check_unmoved, four_monitored_nodes, four_nodes, round_count};

/// Time limit for a handover after link loss, in a profile where failure detection takes 3.5 s.
const AT_ONCE: Duration = Duration::from_secs(2);

/// How soon after a fault the client must lose its neighbor entry. A peer can take over after 125 ms, and the prober
/// counts a reply within 50 ms as served.
const MAX_DELAY: Duration = Duration::from_millis(50);

/// Applies faults to the owner of a VIP, and counts those that reached the client too late to measure.
#[derive(Default)]
pub(super) struct Injector {
    delays: Vec<Duration>,
}

impl Injector {
    /// Returns whether the round can be measured. If not, the caller must repeat it: another lab can hold the kernel's
    /// RTNL lock, and with it the client's neighbor entry, for a whole failover.
    pub(super) async fn inject(&mut self, lab: &Lab, fault: Fault, owner: &str, vip: IpAddr) -> Result<bool> {
        let delay = fault
            .inject_for(lab.node(owner)?, &lab.client_host()?, vip)
            .await?;
        println!("{fault:?} of {owner} reached the client within {delay:.1?}");
        self.delays.extend((delay > MAX_DELAY).then_some(delay));
        ensure!(
            self.delays.len() < 5,
            "the machine is too busy to measure an outage: {:?}",
            self.delays
        );
        Ok(delay <= MAX_DELAY)
    }
}

/// Reverts a fault. The packet oracle checks that a resumed owner sends no further reply.
async fn recover(lab: &Lab, fault: Fault, name: &str) -> Result<()> {
    let node = lab.node(name)?;
    fault.repair(node)?;
    if fault == Fault::NodeGone {
        lab.wait_nodes_ready(&[name.to_owned()], true).await?;
        node.wait_forwards(&VIPS).await?;
    }
    node.wait_speaker_ready().await?;
    // The node must rejoin, because the next round may need it as the successor.
    lab.wait_candidate(name).await
}

/// Fails the owner repeatedly. Each time another node must take over, with no failback and no effect on a
/// client of the other VIP.
async fn fails_over(lab: &Lab, fault: Fault) -> Result<()> {
    let (mut rounds, mut outages) = (Rounds::new(round_count()), Vec::new());
    let (mut late, mut duplicates, mut injector) = (0, 0, Injector::default());
    while let Some(round) = rounds.next() {
        lab.separate().await?;
        let (vip, other) = (VIPS[round % 2], VIPS[(round + 1) % 2]);
        let (before, beside) = (lab.wait_owned(vip).await?, lab.wait_owned(other).await?);
        let (prober, untouched) = (lab.probe(vip).await?, lab.probe_beside(other).await?);
        let is_measured = injector.inject(lab, fault, &before.node, vip).await?;
        let after = lab.wait_moved_from(vip, &before.node).await?;
        let report = prober.stop_after_failover().await?;
        let outage = report.longest_outage();
        ensure!(outage < FAILOVER, "the outage lasted {outage:?}");
        late += report.late();
        duplicates += report.duplicates;
        let aside = untouched.stop_lossless()?;
        check_unmoved(lab, other, &beside).await?;
        assert!(after.epoch > before.epoch, "{before:?} then {after:?}");
        assert_eq!(after.reason, "NodeDown", "{fault:?} of {}", before.node);

        recover(lab, fault, &before.node).await?;
        assert_eq!(
            lab.wait_owned(vip).await?.node,
            after.node,
            "a node that comes back takes nothing back"
        );
        if is_measured {
            outages.push(outage);
            rounds.count([&report, &aside])?;
        }
    }
    outages.sort();
    println!(
        "{fault:?}: {rounds}: outages in ms: {:?}; {late} late replies, {duplicates} twice",
        millis(&outages)
    );
    assert!(
        outages.iter().all(|outage| *outage > Duration::ZERO),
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
    for fault in [Fault::Killed, Fault::Frozen, Fault::LinkDown] {
        fails_over(&lab, fault)
            .await
            .with_context(|| format!("{fault:?}"))?;
    }
    Ok(())
}

mod full {
    use super::*;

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
}

#[tokio::test(flavor = "multi_thread")]
async fn fails_over_on_node_loss() -> Result<()> {
    fails_over(&four_monitored_nodes().start().await?, Fault::NodeGone).await
}
