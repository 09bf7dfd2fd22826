//! Traffic through a home router to a BGPPeer with only its required fields, with the datapath.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_crds::{BGPAdvertisement, BGPPeer};
use ferrolb_tests::bgp::{self, NAME, Router, Scenario, Software, Speakers, Stage};
use ferrolb_tests::lab::{eventually, throughout};
use ferrolb_tests::survival::{Held, Loss, Protocol};
use ferrolb_tests::timeouts::{FAILOVER, SETTLING};
use serde_json::json;

use super::traffic::{LOAD, check, check_lossless};
use super::wait_announced_condition;

const ROUTER_LINK_LOCAL: &str = "fe80::fe:ff:fe00:1";

/// Addresses of the pool that no Service has.
const UNUSED: [&str; 2] = ["203.0.113.30", "2001:db8:2::1e"];

#[tokio::test(flavor = "multi_thread")]
async fn serves_behind_frr() -> Result<()> {
    serve(Software::Frr).await
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_behind_bird() -> Result<()> {
    serve(Software::Bird).await
}

async fn serve(software: Software) -> Result<()> {
    let stage = Stage::start(&[]).await?;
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

    filter(&stage, "forward", "ct state invalid drop")?;
    router
        .wait_entry_nodes(lab, &stage.vips(), &stage.node_names())
        .await?;
    serve_the_lan(&stage, software).await?;

    let mut scenario = Scenario::start(&stage, &router, Speakers::FerroLb, LOAD).await?;
    scenario.restart_all().await?;
    scenario.wait_all_nodes().await?;
    scenario.fail(lab.node("n3")?, Loss::Cable).await?;
    scenario.restore().await?;
    scenario.wait_all_nodes().await?;
    check(&scenario.finish().await?)?;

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

/// The client's first connections are redirected while they are open.
async fn serve_the_lan(stage: &Stage, software: Software) -> Result<()> {
    let (client, router, vips) = (stage.lab().client_host()?, stage.lab().router()?, stage.vips());
    router
        .netns()
        .sysctl(&[("net/netfilter/nf_conntrack_tcp_loose", "0")])?;
    // A host follows only the redirects of its gateway, which come from the link-local address.
    client
        .netns()
        .ip(&[&format!("route replace default via {ROUTER_LINK_LOCAL} dev eth0")])?;
    let mut sessions = Vec::new();
    // Linux redirects IPv6 only to a link-local next hop, and BIRD installs the global one.
    let redirecting = if software == Software::Frr { 2 } else { 1 };
    for (accepts, families) in [("1", redirecting), ("0", 0)] {
        let settings = ["ipv4/conf/all", "ipv4/conf/eth0", "ipv6/conf/eth0"];
        let settings = settings.map(|it| format!("net/{it}/accept_redirects"));
        client
            .netns()
            .sysctl(&settings.each_ref().map(|it| (it.as_str(), accepts)))?;
        client.exec("sh", &["-c", "ip -4 route flush cache; ip -6 route flush cache"])?;
        sessions.push(Held::open(&client, &vips, &[Protocol::Tcp, Protocol::Udp]).await?);
        eventually(
            SETTLING,
            "the client's routes are as its setting asks",
            async || {
                let mut redirected = BTreeSet::new();
                for vip in &vips {
                    let route = client.exec("ip", &["route", "get", &vip.to_string()])?;
                    let uses = |gateway| route.contains(&format!("via {gateway} "));
                    redirected
                        .extend((!uses("192.0.2.1") && !uses(ROUTER_LINK_LOCAL)).then_some(vip.is_ipv4()));
                }
                ensure!(redirected.len() == families, "redirected in IPv4: {redirected:?}");
                Ok(())
            },
        )
        .await?;
        for vip in &vips {
            client.http_get(*vip, 80).await?;
            router.http_get(*vip, 80).await?;
        }
        // A router without a firewall state for a connection lets no second request pass.
        for held in sessions.iter().chain(&sessions) {
            let lost = held.lost(FAILOVER).await;
            ensure!(lost.is_empty(), "accept_redirects={accepts}: {lost:#?}");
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
