//! The user changes Cilium's mode while the datapath runs.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::SETTLING;

use super::site::{Carrier, Clients, LOAD, SERVICES, Site, check_unharmed};

/// The manual promises that an obstacle fails connections for "a few seconds".
const DETECTION: Duration = Duration::from_secs(5);

pub(super) async fn the_datapath_follows_the_host_routing(site: &Site) -> Result<()> {
    site.wait_carried_by(Carrier::Datapath).await?;
    falls_back(
        site,
        &["bpf.hostLegacyRouting=false"],
        "bpf.hostLegacyRouting=true",
    )
    .await?;

    let clients = Clients::start(site.flows()?, "back to legacy host routing").await?;
    site.lab()
        .configure_cilium(&["bpf.hostLegacyRouting=true"])
        .await?;
    site.wait_carried_by(Carrier::Datapath).await?;
    check_unharmed(&clients.stop().await?)
}

/// Cilium supports the setting only for IPv4, so IPv6 keeps the datapath.
pub(super) async fn untracked_pods_stay_with_cilium(site: &Site) -> Result<()> {
    let clients = Clients::start(site.flows()?, "untracked pods").await?;
    site.lab()
        .configure_cilium(&["installNoConntrackIptablesRules=true"])
        .await?;
    wait_advice(site, "installNoConntrackIptablesRules=false").await?;
    check_detection(clients).await
}

pub(super) async fn clients_stay_with_xdp(site: &Site) -> Result<()> {
    let lab = site.lab();
    // A veth takes packets from XDP only with GRO, and XDP loses the mark of a checksum that is still to be computed.
    for node in lab.nodes() {
        lab.bridge()?
            .exec("ethtool", &["--offload", &node.name(), "gro", "on", "tx", "off"])?;
    }
    let values = [
        "loadBalancer.acceleration=native",
        "installNoConntrackIptablesRules=false",
    ];
    falls_back(site, &values, "loadBalancer.acceleration=disabled").await
}

/// Open connections of the datapath cannot survive the change.
async fn falls_back(site: &Site, values: &[&str], advice: &str) -> Result<()> {
    let clients = Clients::start(site.flows()?, values[0]).await?;
    site.lab().configure_cilium(values).await?;
    wait_advice(site, advice).await?;
    site.wait_carried_by(Carrier::Cilium).await?;
    check_detection(clients).await
}

async fn wait_advice(site: &Site, advice: &str) -> Result<()> {
    eventually(SETTLING, &format!("the conditions name {advice}"), async || {
        for (service, _) in SERVICES {
            let condition = site.condition(service).await?;
            let is_explained = condition.reason == "EbpfDatapath" && condition.message.contains(advice);
            ensure!(is_explained, "{condition:?}");
        }
        Ok(())
    })
    .await
}

/// Each node changes at another time, so this adds up the failed connections.
async fn check_detection(clients: Clients) -> Result<()> {
    for outcome in clients.stop().await? {
        let outage = LOAD.interval * u32::try_from(outcome.failed.len())?;
        ensure!(
            outage <= DETECTION,
            "{}: new connections failed for {outage:?} in total",
            outcome.flow
        );
    }
    Ok(())
}
