//! Cilium's network policies hold for the packets that skip its load balancer.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::survival::Protocol;
use ferrolb_tests::timeouts::SETTLING;
use futures::future::try_join_all;
use serde_json::json;

use super::site::{Carrier, EVERY_POD, SERVICES, Site, add_addresses, answers};

/// The routed client's networks. The policy denies the client on the LAN.
const ADMITTED: [&str; 2] = ["198.51.100.0/24", "2001:db8:1::/64"];

const ROUTED_CLIENT: [&str; 2] = ["198.51.100.100", "2001:db8:1::100"];

/// Each path gets a new denied client, because one whose connections fail soon falls back to Cilium. With a pod on
/// every node, each path covers the owner's pod and the others.
pub(super) async fn a_denied_client_is_denied_on_every_path(site: &Site) -> Result<()> {
    let carrier = site.usual_carrier();
    site.move_to("n1").await?;
    site.wait_carried_by(carrier).await?;
    admit_only_routed_clients(site, "web").await?;
    check_path(site, 101, carrier)
        .await
        .context("on the first owner")?;
    site.move_to("n2").await?;
    check_path(site, 102, carrier).await.context("after a move")?;
    if carrier == Carrier::Datapath {
        for (service, _) in SERVICES {
            let condition = site.condition(service).await?;
            ensure!(
                condition.reason == "Direct",
                "the denied client caused {condition:?}"
            );
        }
        force_step(site, "cluster", "masquerade")?;
        // The datapath must not masquerade here, so it leaves the Service to Cilium.
        wait_reason(site, "cluster", "Pinned").await?;
        check_path(site, 103, Carrier::Cilium)
            .await
            .context("with the annotation masquerade")?;
        for (service, _) in SERVICES {
            force_step(site, service, "kube-proxy")?;
            wait_reason(site, service, "Pinned").await?;
        }
        check_path(site, 104, Carrier::Cilium)
            .await
            .context("after a fallback")?;
    }
    let findings = site.findings()?;
    let is_accused = findings
        .iter()
        .any(|finding| finding["reason"] == "PodUnreachable");
    ensure!(!is_accused, "{findings:#?}");

    // Without the policy, the same requests succeed.
    site.restore().await?;
    let sources = denied_client(site, 104)?;
    for (vip, _) in &site.vips {
        let server = SocketAddr::new(*vip, 80);
        let answers = answers(&site.lab().client_host()?, sources, server, Protocol::Tcp).await?;
        ensure!(
            answers.len() == EVERY_POD,
            "{vip} answered {} requests",
            answers.len()
        );
    }
    Ok(())
}

/// For a cluster whose chart asks for masquerading.
pub(super) async fn check_new_denied_client(site: &Site) -> Result<()> {
    admit_only_routed_clients(site, "web").await?;
    check_path(site, 105, Carrier::Datapath).await
}

/// With SNAT, Cilium hides the address of a client that enters on another node than the pod's, so the policy denies it.
pub(super) async fn doctor_names_a_policy_that_snat_defeats(site: &Site) -> Result<()> {
    let (lab, client) = (site.lab(), site.lab().remote_host()?);
    site.run_one_pod("n2")?;
    site.create_service("one", &json!({"spec": {"selector": {"app": "one"}}}))?;
    let vips = lab.wait_addresses("one", 2).await?;
    for vip in &vips {
        lab.pin(*vip, lab.node("n1")?).await?;
    }
    admit_only_routed_clients(site, "one").await?;
    wait_reason(site, "one", "Direct").await?;
    for vip in &vips {
        client.http_get(*vip, 80).await.context("through the datapath")?;
    }
    let names_policy = || {
        let findings = site.findings()?;
        anyhow::Ok(
            findings
                .iter()
                .any(|finding| finding["reason"] == "NetworkPolicy"),
        )
    };
    ensure!(
        !names_policy()?,
        "doctor blames the policy while the client is served"
    );

    force_step(site, "one", "false")?;
    eventually(
        SETTLING,
        "Cilium denies the client, and doctor says why",
        async || {
            ensure!(client.http_get(vips[0], 80).await.is_err(), "it is served");
            ensure!(names_policy()?, "doctor finds only {:#?}", site.findings()?);
            Ok(())
        },
    )
    .await
}

/// Checks that no pod answers a new client on the LAN, and that the admitted one is served.
async fn check_path(site: &Site, number: u8, carrier: Carrier) -> Result<()> {
    let (denied, admitted) = (site.lab().client_host()?, site.lab().remote_host()?);
    let sources = denied_client(site, number)?;
    let admitted_sources = ROUTED_CLIENT.map(|address| address.parse().unwrap());
    let servers = site.vips.iter().map(|(vip, _)| SocketAddr::new(*vip, 80));
    let cases = servers.flat_map(|server| [(server, Protocol::Tcp), (server, Protocol::Udp)]);
    let checks = cases.map(async |(server, protocol)| {
        let leaked = answers(&denied, sources, server, protocol).await?;
        ensure!(
            leaked.is_empty(),
            "{server} served the denied client over {protocol:?}: {leaked:?}"
        );
        let served = answers(&admitted, admitted_sources, server, protocol).await?;
        let nodes = BTreeSet::from_iter(served.iter().map(|answer| &answer.node));
        let is_served = match carrier {
            Carrier::Datapath => served.len() == EVERY_POD && nodes.len() == 3,
            // With SNAT, only the owner's pod sees the client's address.
            Carrier::Cilium => !served.is_empty(),
        };
        let count = served.len();
        ensure!(
            is_served,
            "{server} served the admitted client {count} times over {protocol:?}, on {nodes:?}"
        );
        Ok(())
    });
    try_join_all(checks).await.map(drop)
}

fn denied_client(site: &Site, number: u8) -> Result<[IpAddr; 2]> {
    let (ipv4, ipv6) = (format!("192.0.2.{number}"), format!("2001:db8::{number}"));
    add_addresses(&site.lab().client_host()?, [&ipv4, &ipv6])
}

/// Creates a `fromCIDR` policy, and waits until the agents enforce it for every pod of the application.
async fn admit_only_routed_clients(site: &Site, app: &str) -> Result<()> {
    let lab = site.lab();
    let policy = json!({
        "apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": "routed-clients"},
        "spec": {"endpointSelector": {"matchLabels": {"app": app}}, "ingress": [{"fromCIDR": ADMITTED}]},
    });
    lab.apply(&policy.to_string())?;
    let selector = format!("--selector=app={app}");
    let nodes = lab.kubectl(["get", "pods", &selector, "-o=jsonpath={.items[*].spec.nodeName}"])?;
    let list = [
        "cilium-dbg",
        "endpoint",
        "list",
        "-o=jsonpath={[*].status.policy.realized.policy-enabled}",
    ];
    for node in nodes.split_whitespace() {
        eventually(SETTLING, &format!("{node} enforces the policy"), async || {
            let directions = lab.exec_in_cilium(node, &list).await?;
            ensure!(directions.contains("ingress"), "its pods have {directions}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

fn force_step(site: &Site, service: &str, step: &str) -> Result<()> {
    let annotation = format!("ferrolb.io/datapath={step}");
    let annotate = ["annotate", "--overwrite", "service", service, &annotation];
    site.lab().kubectl(annotate).map(drop)
}

async fn wait_reason(site: &Site, service: &str, reason: &str) -> Result<()> {
    eventually(
        SETTLING,
        &format!("{service} has the reason {reason}"),
        async || {
            let condition = site.condition(service).await?;
            ensure!(condition.reason == reason, "{condition:?}");
            Ok(())
        },
    )
    .await
}
