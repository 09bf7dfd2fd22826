//! Which nodes FRR, BIRD and a distant OpenBGPD use while nodes stall, fail and return, without the datapath.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::{BGPAdvertisement, BGPPeer};
use ferrolb_tests::bgp::{LOCAL_ASN, NAME, OpenBgpd, ROUTER_ASN, Router, Software};
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::{Lab, eventually, throughout};
use ferrolb_tests::release::Release;
use ferrolb_tests::timeouts::{REACTION, SETTLING};
use serde_json::json;

use super::wait_session;

const VIPS: [&str; 2] = ["203.0.113.1", "2001:db8:2::1"];

struct Routers {
    near: [Router; 2],
    far: OpenBgpd,
}

#[tokio::test(flavor = "multi_thread")]
async fn routers_leave_failed_nodes_and_keep_slow_ones() -> Result<()> {
    let (lab, routers) = start("--failover-profile=auto").await?;
    let [n1, n2, n3] = lab.nodes() else { unreachable!() };

    n1.freeze_speaker()?;
    let unchanged = async || routers.check(&[n1, n2, n3]);
    throughout(Duration::from_secs(3), "a stall changes no route", unchanged).await?;
    n1.thaw_speaker()?;
    throughout(Duration::from_secs(2), "nor does its end", unchanged).await?;

    // The routers' timers are longer than these waits.
    n1.kill_speaker()?;
    routers.wait(REACTION, &[n2, n3]).await?;
    n2.cut_link()?;
    routers.wait(REACTION, &[n3]).await?;
    n1.start_speaker()?;
    n2.restore_link()?;
    routers.wait(SETTLING, &[n1, n2, n3]).await?;
    n3.term_speaker().await?;
    routers.wait(REACTION, &[n1, n2]).await?;

    // Without graceful restart, the router forgets a node with its session.
    n3.start_speaker()?;
    routers.wait(SETTLING, &[n1, n2, n3]).await?;
    let patch = r#"{"spec":{"gracefulRestart":false,"medFailover":false}}"#;
    lab.kubectl([
        "patch",
        "bgppeers",
        "frr",
        "bird",
        "far",
        "--type=merge",
        "-p",
        patch,
    ])?;
    eventually(SETTLING, "n3 has reopened its sessions", async || {
        let log = n3.speaker()?.read_log()?;
        let (_, since) = log.split_once("Reconfigured").context("no session was closed")?;
        ensure!(since.matches("bgp_session_up").count() >= 3);
        Ok(())
    })
    .await?;
    routers.wait(SETTLING, &[n1, n2, n3]).await?;
    n3.kill_speaker()?;
    routers.wait(REACTION, &[n1, n2]).await
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn routers_use_all_nodes_beside_released_speakers() -> Result<()> {
        let (lab, routers) = start("--failover-profile=fast").await?;
        let [n1, n2, n3] = lab.nodes() else { unreachable!() };
        let release = Release::all()
            .find(|it| it.name == "0.2.0")
            .context("no such release")?;
        let released = lab.artifacts().release(&release)?.join("ferrolb-speaker");
        // The release needs these for an endpoint on no node, and for a distant router.
        let policy = r#"{"spec":{"externalTrafficPolicy":"Cluster"}}"#;
        lab.kubectl(["patch", "service", "gateway", "--type=merge", "-p", policy])?;
        lab.kubectl([
            "patch",
            "bgppeer",
            "far",
            "--type=merge",
            "-p",
            r#"{"spec":{"multihop":true}}"#,
        ])?;
        for program in [released, lab.artifacts().speaker()] {
            for node in lab.nodes() {
                node.term_speaker().await?;
                node.start_speaker_from(program.clone())?;
                node.wait_speaker_ready().await?;
                routers.wait(REACTION, &[n1, n2, n3]).await?;
            }
        }
        n1.cut_link()?;
        routers.wait(REACTION, &[n2, n3]).await?;

        // The routers keep n1's routes for 180 s, so the lower MED must outlast a restart of all speakers.
        for node in [n2, n3] {
            lab.wait_node_state(&node.name(), |report| report.route_metric.is_some())
                .await?;
        }
        [n2, n3].into_iter().try_for_each(Node::kill_speaker)?;
        [n2, n3].into_iter().try_for_each(Node::start_speaker)?;
        for node in [n2, n3] {
            node.wait_speaker_ready().await?;
        }
        routers.wait(REACTION, &[n2, n3]).await?;
        let unchanged = async || routers.check(&[n2, n3]);
        throughout(Duration::from_secs(5), "the dead node stays unused", unchanged).await
    }
}

/// The Service is like a Gateway of Cilium: it has policy Local, and its only endpoints are on no node.
async fn start(profile: &str) -> Result<(Lab, Routers)> {
    let lab = Lab::builder()
        .bare_nodes(3)
        .controllers(1, &[])
        .speakers(&[profile])
        .start()
        .await?;
    let addresses = [format!("{}/32", VIPS[0]), format!("{}/128", VIPS[1])];
    lab.put::<AddressPool>(NAME, json!({"addresses": addresses, "layer2": []}))
        .await?;
    let spec = json!({"externalTrafficPolicy": "Local", "selector": null});
    lab.create_load_balancer("gateway", spec).await?;
    for (family, address) in [("IPv4", "192.0.2.222"), ("IPv6", "2001:db8::222")] {
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {"name": family.to_lowercase(), "labels": {"kubernetes.io/service-name": "gateway"}},
            "addressType": family,
            "endpoints": [{"addresses": [address]}],
        });
        lab.apply(&slice.to_string())?;
    }
    lab.put::<BGPAdvertisement>(NAME, json!({})).await?;
    for (name, address) in [
        ("frr", "192.0.2.1"),
        ("bird", "192.0.2.100"),
        ("far", "198.51.100.100"),
    ] {
        let spec =
            json!({"address": address, "asn": ROUTER_ASN, "localASN": LOCAL_ASN, "holdTimeSeconds": 180});
        lab.put::<BGPPeer>(name, spec).await?;
    }
    // The plugin reads the nodes' subnets from their NodeStates.
    for node in lab.nodes() {
        wait_session(&lab, &node.name(), "far", |_| true).await?;
    }
    let routers = Routers {
        far: OpenBgpd::start(&lab, &lab.remote_host()?, ROUTER_ASN)?,
        near: [
            Router::start(&lab, lab.router()?, Software::Frr, "frr").await?,
            Router::start(&lab, lab.client_host()?, Software::Bird, "bird").await?,
        ],
    };
    routers.wait(SETTLING, &Vec::from_iter(lab.nodes())).await?;
    Ok((lab, routers))
}

impl Routers {
    fn check(&self, nodes: &[&Node]) -> Result<()> {
        for vip in VIPS {
            let vip: IpAddr = vip.parse()?;
            let expected =
                BTreeSet::from_iter(nodes.iter().map(|node| super::address(node.lan(), vip.is_ipv4())));
            let [frr, bird] = &self.near;
            let found = [frr.gateways(vip)?, bird.gateways(vip)?, self.far.gateways(vip)?];
            ensure!(
                found.iter().all(|it| *it == expected),
                "FRR, BIRD and OpenBGPD use {found:?} for {vip}"
            );
        }
        Ok(())
    }

    async fn wait(&self, timeout: Duration, nodes: &[&Node]) -> Result<()> {
        let names = Vec::from_iter(nodes.iter().map(|node| node.name()));
        eventually(timeout, &format!("the routers use {names:?}"), async || {
            self.check(nodes)
        })
        .await
    }
}
