//! The chart's PodMonitor, alerts and dashboard with a real Prometheus.
//!
//! Alerts take minutes to fire, so this test watches for pending ones. `lab::monitoring::alerts` makes each of them fire.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::network::LanHost;
use ferrolb_tests::lab::{Lab, clock, eventually, throughout};
use ferrolb_tests::timeouts::SETTLING;
use serde_json::{Value, json};

use self::prometheus::{Prometheus, get, items};
use super::fixtures;

mod prometheus;

const VALUES: &str = "--set=monitoring.podMonitor.enabled=true,monitoring.prometheusRule.enabled=true,\
    monitoring.dashboard.enabled=true,datapath.enabled=true,speaker.failoverProfile=balanced";

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn dashboard_has_data_and_alerts_tell_faults_from_drains() -> Result<()> {
        let lab = Lab::builder().pod_nodes(3).start().await?;
        prometheus::install_crds(&lab)?;
        fixtures::install(&lab, &[VALUES])?;
        lab.create_pool("home", &["192.0.2.200-192.0.2.220", "2001:db8::200/120"])
            .await?;
        fixtures::run_web(&lab, &["n1", "n2", "n3"])?;
        let prometheus = Prometheus::start(&lab)?;
        wait_healthy(&prometheus).await?;

        let started = clock::now();
        lab.create_load_balancer("web", json!({})).await?;
        let vips = lab.wait_addresses("web", 2).await?;
        fixtures::wait_served(&lab, &vips).await?;
        let owner = lab.wait_owner(vips[0], None).await?;
        lab.kubectl(["annotate", "node", &owner, "ferrolb.io/drain="])?;
        let successor = lab.wait_owner(vips[0], Some(&owner)).await?;
        let labels = format!(r#"service_name="web",node="{successor}",exported_node="""#);
        wait_sample(
            &prometheus,
            &format!("ferrolb_controller_service_announced{{{labels}}} == 1"),
        )
        .await?;
        wait_sample(
            &prometheus,
            r#"ferrolb_speaker_ownership_moves_total{reason="Drain"}"#,
        )
        .await?;
        throughout(Duration::from_secs(15), "a drain raises no alert", async || {
            let query = format!("count_over_time(ALERTS[{}s])", started.elapsed().as_secs().max(1));
            let alerts = prometheus.query(&query)?;
            ensure!(alerts.is_empty(), "{alerts:?}");
            Ok(())
        })
        .await?;
        // This may evict the leader, so alerts can be pending until another replica is scraped.
        lab.kubectl(["drain", &owner, "--ignore-daemonsets", "--timeout=2m"])?;
        fixtures::wait_rolled_out(&lab, "deployment/ferrolb-controller")?;
        wait_healthy(&prometheus).await?;
        let fired = prometheus.query(r#"count_over_time(ALERTS{alertstate="firing"}[1h])"#)?;
        ensure!(fired.is_empty(), "{fired:?}");

        refused_bgp_session_raises_an_alert(&lab, &prometheus).await?;
        dashboard_has_data(&lab, &prometheus).await
    }
}

/// Waits until two controllers, three speakers and three proxies are scraped, and no alert is pending.
async fn wait_healthy(prometheus: &Prometheus<'_>) -> Result<()> {
    prometheus.discover()?;
    for (job, count) in [("controller", 2), ("speaker", 3), ("proxy", 3)] {
        let query = format!(r#"sum(up{{job="ferrolb-{job}",node=~"n[123]"}}) == {count}"#);
        wait_sample(prometheus, &query).await?;
    }
    wait_sample(prometheus, "absent(count_over_time(ALERTS[3s]))").await
}

/// Waits until a query returns a number.
async fn wait_sample(prometheus: &Prometheus<'_>, query: &str) -> Result<()> {
    eventually(SETTLING, &format!("{query} returns data"), async || {
        let samples = prometheus.query(query)?;
        if samples.iter().any(|sample| sample["value"][1] != "NaN") {
            return Ok(());
        }
        anyhow::bail!(
            "got {samples:?}; other state: {:?}",
            prometheus.query("ALERTS or up")?
        )
    })
    .await
}

async fn dashboard_has_data(lab: &Lab, prometheus: &Prometheus<'_>) -> Result<()> {
    let config_maps = get(lab, &["configmaps", "-l", "grafana_dashboard=1"])?;
    let text = config_maps["items"][0]["data"]["ferrolb.json"].as_str();
    let dashboard: Value = serde_json::from_str(text.context("no dashboard")?)?;
    let panels: Vec<_> = items(&dashboard["panels"])
        .filter(|panel| panel["type"] != "row")
        .collect();
    ensure!(!panels.is_empty(), "the dashboard has no panels");
    for panel in panels {
        ensure!(panel["targets"][0].is_object(), "{} has no query", panel["title"]);
        for target in items(&panel["targets"]) {
            let query = target["expr"].as_str().context("no expr")?;
            wait_sample(prometheus, &query.replace("$__rate_interval", "5m")).await?;
        }
    }
    Ok(())
}

/// The lab's router runs no BGP here.
async fn refused_bgp_session_raises_an_alert(lab: &Lab, prometheus: &Prometheus<'_>) -> Result<()> {
    let peer = json!({
        "apiVersion": "ferrolb.io/v1alpha1", "kind": "BGPPeer", "metadata": {"name": "router"},
        "spec": {"address": LanHost::ROUTER.ipv4(), "asn": 64512, "localASN": 64513},
    });
    lab.apply(&peer.to_string())?;
    wait_sample(
        prometheus,
        r#"ALERTS{alertname="FerroLBBGPSessionDown",node="n1",peer="router"}"#,
    )
    .await
}
