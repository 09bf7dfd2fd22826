//! Planned speaker replacement loses no traffic at 1,000 datagrams per second.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use ferrolb_core::net::address::claim_name;
use ferrolb_crds::AddressClaim;
use ferrolb_tests::chart;
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::prober::{ProbeReport, Prober, ProberOptions, Rounds};
use ferrolb_tests::timeouts::SETTLING;
use kube::Api;
use serde_json::json;

use super::fixtures;
use crate::suite::sized;

mod readiness;

/// How many times each address's owner is deleted.
fn rounds_per_address() -> usize {
    sized(1, 2)
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn updates_lose_no_datagram_and_wait_for_readiness() -> Result<()> {
        let lab = fixtures::installed().await?;
        readiness::one_leads_and_both_are_ready(&lab).await?;
        let addresses = serve(&lab).await?;
        deleting_owner_pod_loses_no_datagram(&lab, &addresses).await?;
        helm_upgrade_loses_no_datagram(&lab, &addresses).await?;
        readiness::a_speaker_without_its_lists_holds_an_update_up(&lab).await
    }
}

async fn deleting_owner_pod_loses_no_datagram(lab: &Lab, addresses: &[IpAddr]) -> Result<()> {
    let claims: Api<AddressClaim> = Api::all(lab.client());
    let mut rounds = Rounds::new(addresses.len() * rounds_per_address());
    while let Some(round) = rounds.next() {
        let address = &addresses[round % addresses.len()];
        let owner = lab.wait_owner(*address, None).await?;
        let pod = fixtures::speaker_pod(lab, &owner).await?;
        let probers = probe(lab, addresses).await?;
        lab.kubectl(["-n", chart::NAMESPACE, "delete", "pod", &pod, "--timeout=30s"])?;
        lab.wait_owner(*address, Some(&owner)).await?;
        let [one, other] = nothing_is_lost(probers).await?;
        rounds.count([&one, &other])?;
        let claim = claims.get(&claim_name(*address)).await?;
        let last = claim.status.and_then(|status| status.last_move);
        ensure!(
            last.as_ref().is_some_and(|last| last.reason == "Leave"),
            "{address} moved from {owner}, and the claim says {last:?}"
        );
        fixtures::wait_rolled_out(lab, "daemonset/ferrolb-speaker")?;
    }
    Ok(())
}

async fn helm_upgrade_loses_no_datagram(lab: &Lab, addresses: &[IpAddr]) -> Result<()> {
    let chart = chart::directory().display().to_string();
    let upgrade = [
        "upgrade",
        chart::RELEASE,
        &chart,
        "-n",
        chart::NAMESPACE,
        "--reuse-values",
    ];
    let mut rounds = Rounds::new(1);
    while let Some(round) = rounds.next() {
        let probers = probe(lab, addresses).await?;
        // Any change to the pod templates replaces all pods.
        let controller = format!("--set=controller.resources.requests.cpu={}m", 11 + round);
        let speaker = format!("--set=speaker.resources.requests.cpu={}m", 21 + round);
        let change = [&controller, &speaker, "--wait", "--timeout=2m"];
        lab.helm(upgrade.iter().copied().chain(change))?;
        fixtures::wait_rolled_out(lab, "daemonset/ferrolb-speaker")?;
        let [one, other] = nothing_is_lost(probers).await?;
        rounds.count([&one, &other])?;
    }
    Ok(())
}

/// Creates a dual-stack Service and waits until it is reachable.
async fn serve(lab: &Lab) -> Result<Vec<IpAddr>> {
    fixtures::run_web(lab, &["n1", "n2", "n3"])?;
    lab.create_load_balancer("web", json!({})).await?;
    let addresses = lab.wait_addresses("web", 2).await?;
    fixtures::wait_served(lab, &addresses).await?;
    Ok(addresses)
}

/// Starts a client for each address at 1,000 datagrams per second and waits for replies.
async fn probe(lab: &Lab, addresses: &[IpAddr]) -> Result<Vec<(IpAddr, Prober)>> {
    let mut probers = Vec::new();
    for address in addresses {
        let prober = lab.client_host()?.probe(*address, 80, ProberOptions::default())?;
        prober.wait_for_answers(300, SETTLING).await?;
        probers.push((*address, prober));
    }
    Ok(probers)
}

async fn nothing_is_lost(probers: Vec<(IpAddr, Prober)>) -> Result<[ProbeReport; 2]> {
    let mut reports = Vec::new();
    for (address, prober) in probers {
        prober.wait_for_answers(300, SETTLING).await?;
        let report = prober.stop()?;
        let lost: Vec<Duration> = report.lost_at().collect();
        ensure!(
            lost.is_empty(),
            "{address}: of {} datagrams these were lost: {lost:?}; served late: {:?}",
            report.sent(),
            report.outages()
        );
        reports.push(report);
    }
    let reports: Result<_, Vec<_>> = reports.try_into();
    reports.map_err(|reports| anyhow!("{} clients, not one for each family", reports.len()))
}
