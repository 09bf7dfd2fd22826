//! Traffic moves between the datapath and kube-proxy without a visit to the nodes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::kube_proxy::ProxyMode;
use ferrolb_tests::lab::node::Program;
use ferrolb_tests::lab::{Lab, VIPS, WEB, eventually};
use ferrolb_tests::survival::{Fault, Held, Protocol, Stage};
use ferrolb_tests::timeouts::{REACTION, SETTLING};
use serde_json::json;

use super::{NODES, enter_at, start, start_proxies, wait_direct, wait_kube_proxy};

#[tokio::test(flavor = "multi_thread")]
async fn connections_survive_enabling_and_losing_the_proxies() -> Result<()> {
    let lab = start(Lab::builder().proxy(ProxyMode::Nftables)).await?;
    wait_kube_proxy(&lab).await?;
    let held = connect(&lab)?;
    start_proxies(&lab).await?;
    enter_at(&lab, "n2")?;
    wait_direct(&lab, 80, &NODES).await?;
    request(&held).context("kube-proxy's connections must survive a move")?;

    lab.patch_service(
        WEB,
        &json!({"metadata": {"annotations": {"ferrolb.io/datapath": "false"}}}),
    )
    .await?;
    wait_kube_proxy(&lab).await?;
    lab.patch_service(
        WEB,
        &json!({"metadata": {"annotations": {"ferrolb.io/datapath": null}}}),
    )
    .await?;
    wait_direct(&lab, 80, &NODES).await?;

    lab.node("n2")?.exec("nft", &["flush", "ruleset"])?;
    wait_direct(&lab, 80, &NODES).await?;
    enter_at(&lab, "n1")?;
    wait_direct(&lab, 80, &NODES).await?;

    let held = connect(&lab)?;
    lab.node("n3")?.kill_datapath()?;
    for node in ["n1", "n3"] {
        enter_at(&lab, node)?;
        wait_direct(&lab, 80, &NODES[..2]).await?;
        request(&held).with_context(|| format!("steered connections must survive via {node}"))?;
    }
    lab.node("n1")?.kill_datapath()?;
    lab.node("n2")?.kill_datapath()?;
    wait_kube_proxy(&lab).await?;
    request(&held).context("steered connections must outlast the lease for new ones")
}

/// Linux answers ARP for a node's address on every interface, so a peer may learn the MAC address of any.
/// It answers NDP only on the interface that has the address.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_serves_through_a_second_interface_on_the_lan() -> Result<()> {
    const MAC: &str = "02:fe:00:00:02:12";
    let lab = start(Lab::builder()).await?;
    let node = lab.node("n2")?;
    lab.bridge()?.ip(&[
        &format!(
            "link add wifi type veth peer name eth1 address {MAC} netns {}",
            node.netns()?.name()
        ),
        "link set wifi master lan0 up",
    ])?;
    node.netns()?.ip(&[
        "address add 192.0.2.22/24 dev eth1 metric 600",
        "link set eth1 up",
    ])?;
    let owner = lab.node("n1")?.as_host()?;
    owner.set_neighbor(node.lan().ipv4().into(), MAC)?;
    start_proxies(&lab).await
}

/// A datagram that arrives between a flush and the repair leaves a conntrack entry without a translation.
#[tokio::test(flavor = "multi_thread")]
async fn udp_sessions_resume_after_a_firewall_has_flushed_the_rules() -> Result<()> {
    let builder = Lab::builder().process_nodes(2).keep_nodes_ready();
    let stage = Stage::start_in(builder.start().await?, &[]).await?;
    stage.enable_datapath().await?;
    let (lab, owner) = (stage.lab(), stage.node(0)?);
    for vip in stage.vips() {
        stage.hand_over(vip, owner).await?;
    }
    let held = Held::open(&lab.remote_host()?, &stage.vips(), &[Protocol::Udp]).await?;
    Fault::Hang(&[Program::Proxy]).inflict(lab, owner).await?;
    Fault::LoadFirewall.inflict(lab, owner).await?;
    eventually(REACTION, "a datagram gets an entry", async || {
        let entries = owner.exec("conntrack", &["-L", "-p", "udp", "--dport", "80"])?;
        ensure!(entries.contains("UNREPLIED"), "{entries}");
        Ok(())
    })
    .await?;
    Fault::Hang(&[Program::Proxy]).repair(lab, owner).await?;
    let lost = held.lost(REACTION).await;
    ensure!(lost.is_empty(), "{lost:#?}");
    Ok(())
}

fn connect(lab: &Lab) -> Result<Vec<TcpStream>> {
    let open = || {
        VIPS.repeat(12)
            .into_iter()
            .map(|vip| Ok(TcpStream::connect((vip, 80))?))
            .collect()
    };
    let streams: Vec<_> = lab.remote_host()?.netns().run(open)?;
    request(&streams)?;
    Ok(streams)
}

fn request(streams: &[TcpStream]) -> Result<()> {
    for mut stream in streams {
        stream.set_read_timeout(Some(SETTLING))?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")?;
        let mut lines = BufReader::new(stream).lines();
        while !lines
            .next()
            .context("the connection was closed")??
            .starts_with('{')
        {}
    }
    Ok(())
}
