//! The user changes Cilium's mode while the datapath runs.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::SETTLING;

use super::site::{Carrier, Clients, LOAD, SERVICES, Site, check_unharmed};

/// The manual promises that an obstacle fails connections for "a few seconds".
const DETECTION: Duration = Duration::from_secs(5);

const ATTACH_XDP: &str = r#"
    echo '__attribute__((section("xdp"))) int pass(void *packet) { return 2; }' > /tmp/pass.c
    clang --target=bpf -O2 -c /tmp/pass.c -o /tmp/pass.o
    bpftool prog load /tmp/pass.o /sys/fs/bpf/pass
    bpftool net attach xdpdrv pinned /sys/fs/bpf/pass dev eth0"#;

const DETACH_XDP: &str = "bpftool net detach xdpdrv dev eth0; rm /sys/fs/bpf/pass";

pub(super) async fn the_datapath_follows_the_host_routing(site: &Site) -> Result<()> {
    site.wait_carried_by(Carrier::Datapath).await?;
    // Open connections of the datapath cannot survive this change.
    let clients = Clients::start(site.flows()?, "BPF host routing").await?;
    site.lab()
        .configure_cilium(&["bpf.hostLegacyRouting=false"])
        .await?;
    wait_fallback(site, "bpf.hostLegacyRouting=true").await?;
    check_detection(clients).await?;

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

/// The XDP program passes every packet. It stands in for Cilium's, which needs `bpf_xdp_adjust_meta`, and so does not
/// load on every kernel. The proxy does not tell programs apart.
pub(super) async fn clients_stay_with_cilium_behind_xdp(site: &Site) -> Result<()> {
    let on_nodes = async |script| {
        for node in site.lab().nodes() {
            site.lab()
                .exec_in_cilium(&node.name(), &["bash", "-ec", script])
                .await?;
        }
        anyhow::Ok(())
    };
    site.wait_carried_by(Carrier::Datapath).await?;
    let clients = Clients::start(site.flows()?, "XDP").await?;
    on_nodes(ATTACH_XDP).await?;
    let fallback = wait_fallback(site, "loadBalancer.acceleration=disabled").await;
    on_nodes(DETACH_XDP).await?;
    fallback?;
    site.wait_carried_by(Carrier::Datapath).await?;
    check_unharmed(&clients.stop().await?)
}

async fn wait_fallback(site: &Site, advice: &str) -> Result<()> {
    wait_advice(site, advice).await?;
    site.wait_carried_by(Carrier::Cilium).await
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
