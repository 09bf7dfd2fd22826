//! Installation, privileges and uninstallation of the chart on real nodes, following the manual.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::{Lab, eventually, http};
use ferrolb_tests::timeouts::SETTLING;
use k8s_openapi::api::core::v1::Service;
use kube::api::DeleteParams;
use kube::{Api, ResourceExt};
use serde_json::json;

use super::crds;
use super::fixtures;

mod confinement;
mod rotation;

const POOL: &str = r#"
apiVersion: ferrolb.io/v1alpha1
kind: AddressPool
metadata: {name: home}
spec: {addresses: ["192.0.2.200-192.0.2.240", "2001:db8::200-2001:db8::2ff"]}
"#;

#[tokio::test(flavor = "multi_thread")]
async fn the_chart_installs_serves_and_uninstalls() -> Result<()> {
    let lab = Lab::builder().pod_nodes(3).keep_nodes_ready().start().await?;
    let printed = fixtures::install(&lab, &[])?;
    confinement::check(&lab)?;
    a_second_release_is_refused(&lab)?;

    // Another test checks that the notes match the manual.
    fixtures::type_from_notes(&lab, &printed, "AddressPool")?;
    lab.kubectl([
        "wait",
        "addresspool/home",
        "--for=condition=Ready",
        "--timeout=10s",
    ])?;
    // Addresses of this network, and of both families.
    lab.apply(POOL)?;
    fixtures::run_web(&lab, &["n1", "n2", "n3"])?;
    lab.create_load_balancer("web", json!({})).await?;
    let addresses = lab.wait_addresses("web", 2).await?;
    fixtures::wait_served(&lab, &addresses).await?;
    rotation::check_secret(&lab).await?;
    nothing_was_forbidden(&lab).await?;
    let pod = fixtures::speaker_pod(&lab, "n1").await?;
    lab.wait_node_state("n1", |state| state.speaker.pod.as_ref() == Some(&pod))
        .await?;

    let looked = fixtures::type_from_notes(&lab, &printed, "kubectl get addressclaims")?;
    ensure!(
        looked.contains(&addresses[0].to_string()) && looked.contains("default/web"),
        "{looked}"
    );
    crds::downgrade(&lab)?;
    crds::upgrade(&lab, &[])?;
    uninstall_leaves_services_deletable(&lab).await?;

    // The claims survive uninstallation, so the Service gets the same addresses.
    fixtures::install(
        &lab,
        &[
            "--set-string=speaker.metricsBind=[::]:7982",
            "--set=controller.leaseDurationSeconds=8,gossip.port=7989,networkPolicy.enabled=true",
        ],
    )?;
    lab.apply(POOL)?;
    lab.create_load_balancer("web", json!({})).await?;
    ensure!(
        lab.wait_addresses("web", 2).await? == addresses,
        "a new installation gives the Service the address it had"
    );
    let duration = "--output=jsonpath={.spec.leaseDurationSeconds}";
    assert_eq!(
        lab.kubectl([
            "get",
            "lease/ferrolb-controller",
            "-n",
            chart::NAMESPACE,
            duration
        ])?,
        "8"
    );
    metrics_are_on_the_network(&lab).await?;
    rotation::check_token(&lab).await
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn reports_speakers_blocked_by_pod_security() -> Result<()> {
        let lab = Lab::builder().pod_nodes(1).keep_nodes_ready().start().await?;
        lab.kubectl(["create", "namespace", chart::NAMESPACE])?;
        let baseline = "pod-security.kubernetes.io/enforce=baseline";
        lab.kubectl(["label", "namespace", chart::NAMESPACE, baseline])?;
        let printed = lab.helm(chart::documented_install()?)?;
        fixtures::wait_rolled_out(&lab, "deployment/ferrolb-controller")?;
        let reason = "--field-selector=reason=NoSpeakerPods";
        let note = eventually(
            SETTLING,
            "an Event says that the speakers have no pods",
            || async {
                let notes = [
                    "get",
                    "events",
                    "-A",
                    reason,
                    "-o",
                    "jsonpath={.items[*].message}",
                ];
                let note = lab.kubectl(notes)?;
                ensure!(!note.is_empty(), "there is no such Event");
                Ok(note)
            },
        )
        .await?;
        let remedy = "pod-security.kubernetes.io/enforce=privileged";
        ensure!(note.contains(remedy), "the Event names the remedy: {note}");
        every_controller_says(&lab, |page| page.contains(remedy)).await?;

        fixtures::type_from_notes(&lab, &printed, remedy)?;
        fixtures::wait_rolled_out(&lab, "daemonset/ferrolb-speaker")?;
        every_controller_says(&lab, |page| !page.contains(remedy)).await
    }
}

/// Waits until every controller's `/readyz` satisfies the predicate.
async fn every_controller_says(lab: &Lab, is_right: impl Fn(&str) -> bool) -> Result<()> {
    eventually(SETTLING, "every /readyz has the expected text", async || {
        for pod in fixtures::pods(lab, "controller").await? {
            let page = fixtures::controller_page(lab, &pod.name_any(), "/readyz")?;
            ensure!(is_right(&page), "{} says {page}", pod.name_any());
        }
        Ok(())
    })
    .await
}

fn a_second_release_is_refused(lab: &Lab) -> Result<()> {
    let chart = chart::directory().display().to_string();
    let second = [
        "install",
        "second",
        &chart,
        "-n",
        "elsewhere",
        "--create-namespace",
    ];
    let refusal = lab.helm(second).err().context("a second release was installed")?;
    let refusal = refusal.to_string();
    ensure!(
        refusal.contains("ClusterRole") && refusal.contains("invalid ownership metadata"),
        "{refusal}"
    );
    Ok(())
}

/// Checks that RBAC allowed every API request.
async fn nothing_was_forbidden(lab: &Lab) -> Result<()> {
    let mut pages = Vec::new();
    for pod in fixtures::pods(lab, "controller").await? {
        pages.push(fixtures::controller_page(lab, &pod.name_any(), "/metrics")?);
    }
    for node in lab.nodes() {
        pages.push(node.speaker_admin("/metrics").await?.body);
    }
    for page in pages {
        let listed = page.lines().find(|line| line.contains("_watch_lists_total{"));
        ensure!(listed.is_some(), "lists are counted: {page}");
        let refused = ["\"Forbidden\"", "\"Rejected\""];
        let refused = page
            .lines()
            .find(|line| refused.iter().any(|word| line.contains(word)));
        ensure!(refused.is_none(), "{refused:?}");
    }
    Ok(())
}

/// Checks that `speaker.metricsBind` exposes `/metrics` but not `/debug/state`.
async fn metrics_are_on_the_network(lab: &Lab) -> Result<()> {
    let client = lab.client_host()?;
    for node in lab.nodes() {
        for address in [IpAddr::V4(node.lan().ipv4()), IpAddr::V6(node.lan().ipv6())] {
            let server = SocketAddr::new(address, 7982);
            let metrics = http::request(client.netns(), "GET", server, "/metrics").await?;
            ensure!(
                metrics.status == 200 && metrics.body.contains("ferrolb_speaker_members "),
                "{server}: {metrics:?}"
            );
            let state = http::request(client.netns(), "GET", server, "/debug/state").await?;
            ensure!(state.status == 404, "{server}: {state:?}");
        }
    }
    Ok(())
}

async fn uninstall_leaves_services_deletable(lab: &Lab) -> Result<()> {
    fixtures::uninstall(lab)?;
    let services: Api<Service> = Api::default_namespaced(lab.client());
    let service = services.get("web").await?;
    ensure!(service.finalizers().is_empty(), "{:?}", service.finalizers());
    services.delete("web", &DeleteParams::default()).await?;
    ensure!(
        services.get_opt("web").await?.is_none(),
        "the Service was not deleted immediately"
    );
    let kept = fixtures::claims(lab).await?.len();
    ensure!(
        kept == 2,
        "both claims stay, for the next installation; there are {kept}"
    );
    Ok(())
}
