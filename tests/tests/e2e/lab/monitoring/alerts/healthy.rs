//! A day in a homelab on which nobody needs to act.

use std::net::IpAddr;

use anyhow::Result;
use ferrolb_tests::lab::Lab;
use ferrolb_tests::timeouts::REACTION;
use serde_json::json;

use super::monitor::{Monitor, OPTIONAL, minutes};
use super::site::{NODES, Site, lease, on_nodes};

/// The Services with a pod on every node.
const REPLICATED: [&str; 3] = ["web", "local", "unsteered"];

pub(super) async fn run(has_datapath: bool) -> Result<()> {
    let (mut site, monitor) = Site::start(has_datapath).await?;
    let web = site.app("web", &NODES, json!({})).await?;
    site.app("local", &NODES, json!({"externalTrafficPolicy": "Local"}))
        .await?;
    site.app("unsteered", &NODES, json!({})).await?;
    site.annotate("unsteered", "datapath", "false").await?;
    site.app("single", &["n1"], json!({})).await?;
    site.app("nightly", &[OPTIONAL], json!({})).await?;

    // These states last for the rest of the day.
    scale_to_zero(&site).await?;
    use_small_pools(&site).await?;
    site.annotate("single", "load-balancer-ips", "192.0.2.230,2001:db8::230")
        .await?;
    monitor
        .wait(r#"{condition="Renumbered",reason="RequestChanged"}"#)
        .await?;

    update_apps(&site.lab, &monitor).await?;
    drain(&site.lab, web).await?;
    reboot(&site.lab, &monitor, web).await?;
    update_ferrolb(&mut site, &monitor).await?;
    let n1 = site.lab.node("n1")?;
    lease(&n1.as_host()?, n1.lan().ipv4())?;
    switch_off_for_the_night(&site.lab, &monitor).await?;
    monitor.check_quiet().await
}

async fn scale_to_zero(site: &Site) -> Result<()> {
    for (name, policy) in [("idle", "Cluster"), ("idle-local", "Local")] {
        site.app(name, &["n1"], json!({"externalTrafficPolicy": policy}))
            .await?;
        delete_pod(&site.lab, name, "n1").await?;
    }
    Ok(())
}

/// Fills a pool of five, one that only the optional node announces, and one with the address that n1 gets by DHCP.
async fn use_small_pools(site: &Site) -> Result<()> {
    let own = site.lab.node("n1")?.lan().ipv4();
    site.lab.oracle()?.leave_alone(own.into());
    for (name, addresses, nodes, count) in [
        ("fixed", "192.0.2.241-192.0.2.245", &NODES[..], 5),
        ("optional", "192.0.2.246/32", &[OPTIONAL], 1),
        ("own", &format!("{own}/32"), &NODES, 1),
    ] {
        site.pool(name, addresses, on_nodes(nodes)).await?;
        site.fill(name, "IPv4", count).await?;
    }
    site.lab
        .kubectl([
            "wait",
            "addresspool/own",
            "--for=jsonpath={.status.nodeAddresses}",
        ])
        .map(drop)
}

/// Rolls the replicated Services, and recreates the single pod, which starts slowly.
async fn update_apps(lab: &Lab, monitor: &Monitor) -> Result<()> {
    for node in NODES {
        for app in REPLICATED {
            lab.terminate_app(app, node).await?;
            lab.replace_app(app, node).await?;
            lab.wait_endpoints(app, node, |it| it.ready == Some(true)).await?;
        }
    }
    delete_pod(lab, "single", "n1").await?;
    lab.run_app("single", &["n2"]).await?;
    lab.set_app_ready("single", "n2", false).await?;
    monitor
        .wait(r#"ferrolb_speaker_service_unready{service_name="single"}"#)
        .await?;
    lab.set_app_ready("single", "n2", true).await
}

async fn drain(lab: &Lab, vip: IpAddr) -> Result<()> {
    let node = lab.wait_owner(vip, None).await?;
    lab.kubectl(["cordon", &node])?;
    lab.kubectl(["annotate", "node", &node, "ferrolb.io/drain="])?;
    for app in REPLICATED {
        delete_pod(lab, app, &node).await?;
    }
    lab.wait_owner(vip, Some(&node)).await?;
    lab.kubectl(["annotate", "node", &node, "ferrolb.io/drain-"])?;
    lab.kubectl(["uncordon", &node])?;
    for app in REPLICATED {
        lab.run_app(app, &[&node]).await?;
    }
    Ok(())
}

/// n2 has the single pod and owns `vip`, and is not drained.
async fn reboot(lab: &Lab, monitor: &Monitor, vip: IpAddr) -> Result<()> {
    lab.hand_over(vip, lab.node("n2")?).await?;
    power_cycle(lab, monitor, "n2", 3).await
}

/// The old and the new pods are both scraped meanwhile, and the leader changes.
async fn update_ferrolb(site: &mut Site, monitor: &Monitor) -> Result<()> {
    monitor
        .scrape(&[site.targets("old"), site.targets("new")].concat())
        .await?;
    for controller in &mut site.controllers {
        controller.process()?.term()?;
        controller.process()?.wait(REACTION).await?;
        controller.kill()?;
        controller.start()?;
        controller.wait_ready().await?;
    }
    for node in site.lab.nodes() {
        if site.has_datapath {
            node.term_datapath().await?;
            node.start_datapath()?;
            site.lab.wait_datapath().await?;
        }
        node.term_speaker().await?;
        node.start_speaker()?;
        node.wait_speaker_ready().await?;
    }
    monitor.scrape(&site.targets("new")).await
}

/// Outlasts the 50 s until the node is NotReady, and then the rules' 10 minutes.
async fn switch_off_for_the_night(lab: &Lab, monitor: &Monitor) -> Result<()> {
    power_cycle(lab, monitor, OPTIONAL, 21).await?;
    monitor
        .wait(r#"max_over_time(ferrolb_controller_unannounced_addresses{reason="SpeakerDown"}[1m]) > 0"#)
        .await
}

async fn power_cycle(lab: &Lab, monitor: &Monitor, name: &str, minutes_off: u64) -> Result<()> {
    let node = lab.node(name)?;
    node.power_off().await?;
    tokio::time::sleep(minutes(minutes_off)).await;
    node.boot()?;
    node.wait_speaker_ready().await?;
    monitor.wait("min(up) == 1").await
}

async fn delete_pod(lab: &Lab, app: &str, node: &str) -> Result<()> {
    lab.terminate_app(app, node).await?;
    lab.wait_endpoints(app, node, |it| it.terminating == Some(true))
        .await?;
    lab.stop_app(app, node).await
}
