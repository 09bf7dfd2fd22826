//! Traffic through a home router to a BGPPeer with only its required fields, with the datapath.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_crds::{BGPAdvertisement, BGPPeer};
use ferrolb_tests::bgp::{self, NAME, Router, Software, Speakers};
use ferrolb_tests::lab::process::Launch;
use ferrolb_tests::lab::{eventually, throughout};
use ferrolb_tests::survival::{Held, Loss, Protocol, Scenario, Stage};
use ferrolb_tests::timeouts::{FAILOVER, SETTLING};
use serde_json::json;

use super::traffic::{LOAD, check, check_lossless};
use super::wait_announced_condition;

/// Addresses of the pool that no Service has.
const UNUSED: [&str; 2] = ["203.0.113.30", "2001:db8:2::1e"];

#[tokio::test(flavor = "multi_thread")]
async fn serves_behind_frr() -> Result<()> {
    serve(Software::Frr).await
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn serves_behind_bird() -> Result<()> {
        serve(Software::Bird).await
    }
}

async fn serve(software: Software) -> Result<()> {
    let stage = Stage::start_routed(&[]).await?;
    let lab = stage.lab();
    stage.start_speakers().await?;
    lab.put::<BGPAdvertisement>(NAME, json!({})).await?;
    lab.put::<BGPPeer>(NAME, bgp::peer()).await?;
    filter(
        &stage,
        "input",
        "tcp dport 179 ip saddr != 192.0.2.13 reject with tcp reset",
    )?;
    let router = Router::start_with_ttl_security(lab, lab.router()?, software, NAME).await?;
    restart_the_only_speaker_with_a_session(&stage, &router).await?;

    serve_the_lan_from_the_host_network(&stage).await?;

    filter(&stage, "forward", "ct state invalid drop")?;
    router
        .wait_entry_nodes(lab, &stage.vips(), &stage.node_names())
        .await?;
    serve_the_lan(&stage).await?;

    let mut scenario = Scenario::behind(&router, &stage, Speakers::FerroLb, LOAD).await?;
    scenario.restart_all_speakers().await?;
    scenario.wait_all_nodes().await?;
    scenario.fail(lab.node("n3")?, Loss::Cable, false).await?;
    scenario.restore().await?;
    scenario.wait_all_nodes().await?;
    check(&scenario.finish_rounds().await?)?;

    drop(router);
    let aggregated = json!({"aggregationLength": 28, "aggregationLengthV6": 124});
    lab.put::<BGPAdvertisement>(NAME, aggregated).await?;
    let _router = Router::start(lab, lab.router()?, software, NAME).await?;
    check_nothing_circles(&stage).await
}

/// Replaces the router's firewall by one rule.
fn filter(stage: &Stage, hook: &str, rule: &str) -> Result<()> {
    let chain = format!("chain rules {{ type filter hook {hook} priority 0; {rule}; }}");
    let rules = format!("flush ruleset; table inet firewall {{ {chain}; }}");
    stage.lab().router()?.exec("nft", &[&rules]).map(drop)
}

/// Only `n3` has a session, so the Service with its only pod on `n1` has no route.
async fn restart_the_only_speaker_with_a_session(stage: &Stage, router: &Router) -> Result<()> {
    let (lab, vips) = (stage.lab(), stage.vips());
    let n3 = lab.node("n3")?;
    router
        .wait_entry_nodes(lab, &vips, &BTreeSet::from([n3.name()]))
        .await?;
    let restart = async {
        n3.term_speaker().await?;
        n3.start_speaker()?;
        n3.wait_speaker_ready().await
    };
    check_lossless(stage, &vips, "restart of the only session", restart).await?;
    wait_announced_condition(lab, "solo", Some("SpeakerDown")).await
}

/// A server on the node itself takes a dropped reply as a failure to send, so its replies must not be passed on.
async fn serve_the_lan_from_the_host_network(stage: &Stage) -> Result<()> {
    let (lab, node) = (stage.lab(), stage.lab().node("n1")?);
    let server = Launch::new("host-network", &node.netns()?, lab.artifacts().testapp());
    let _server = server.args(["serve", "-http=:8090", "-udp="]).start(lab.home())?;
    let spec = json!({"selector": null, "ports": [{"port": 80}]});
    lab.create_load_balancer("host", spec).await?;
    for (family, is_ipv4) in [("IPv4", true), ("IPv6", false)] {
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {"name": family.to_lowercase(), "labels": {"kubernetes.io/service-name": "host"}},
            "addressType": family, "ports": [{"port": 8090}],
            "endpoints": [{"addresses": [super::address(node.lan(), is_ipv4)], "nodeName": node.name()}],
        });
        lab.apply(&slice.to_string())?;
    }
    let (remote, vips) = (lab.remote_host()?, lab.wait_addresses("host", 2).await?);
    for vip in &vips {
        eventually(SETTLING, "the datapath serves the VIP", async || {
            let source = remote.http_get(*vip, 80).await?.client.ip().to_canonical();
            ensure!(
                source
                    .to_string()
                    .starts_with(if vip.is_ipv4() { "198." } else { "2001:db8:1:" }),
                "{source}"
            );
            Ok(())
        })
        .await?;
    }
    let held = Held::open(&lab.client_host()?, &vips, &[Protocol::Tcp]).await?;
    for _ in 0..3 {
        let lost = held.lost(FAILOVER).await;
        ensure!(lost.is_empty(), "{lost:#?}");
    }
    lab.kubectl(["delete", "service", "host"]).map(drop)
}

/// The client first ignores redirects, and then follows one while its connections are open. A route stands in for the
/// redirect, because Linux sends only a few and acts on only some of those.
async fn serve_the_lan(stage: &Stage) -> Result<()> {
    let (client, router, vips) = (stage.lab().client_host()?, stage.lab().router()?, stage.vips());
    router
        .netns()
        .sysctl(&[("net/netfilter/nf_conntrack_tcp_loose", "0")])?;
    client.netns().sysctl(&[
        ("net/ipv4/conf/all/accept_redirects", "0"),
        ("net/ipv4/conf/eth0/accept_redirects", "0"),
    ])?;
    let (node, mut sessions) = (stage.lab().node("n1")?.lan(), Vec::new());
    for is_redirected in [false, true] {
        for vip in vips.iter().filter(|_| is_redirected) {
            let gateway = super::address(node, vip.is_ipv4());
            client.netns().ip(&[&format!("route add {vip} via {gateway}")])?;
        }
        sessions.push(Held::open(&client, &vips, &[Protocol::Tcp, Protocol::Udp]).await?);
        for vip in &vips {
            router.http_get(*vip, 80).await?;
        }
        // A router that has seen only one direction lets no second request pass.
        for held in sessions.iter().chain(&sessions) {
            let lost = held.lost(FAILOVER).await;
            ensure!(lost.is_empty(), "redirected: {is_redirected}; {lost:#?}");
        }
    }
    Ok(())
}

/// The router forwards a datagram once, to a port without a Service and to an unused address.
async fn check_nothing_circles(stage: &Stage) -> Result<()> {
    let (remote, router) = (stage.lab().remote_host()?, stage.lab().router()?);
    let unused = UNUSED.map(|address| address.parse::<IpAddr>().unwrap());
    let addresses = [&stage.vips()[..2], &unused].concat();
    eventually(SETTLING, "each datagram is forwarded once", async || {
        filter(stage, "forward", "udp dport 9 counter")?;
        addresses
            .iter()
            .try_for_each(|address| remote.ask_for(*address))?;
        throughout(Duration::from_millis(300), "none comes back", async || {
            let rules = router.exec("nft", &["list ruleset"])?;
            ensure!(rules.contains("packets 4 "), "{rules}");
            Ok(())
        })
        .await
    })
    .await
}
