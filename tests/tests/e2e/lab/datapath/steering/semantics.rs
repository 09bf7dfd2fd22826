//! A steered Service behaves as its spec says.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::kube_proxy::ProxyMode;
use ferrolb_tests::lab::process::Launch;
use ferrolb_tests::lab::{Lab, VIPS, WEB, eventually, throughout};
use ferrolb_tests::timeouts::SETTLING;
use serde_json::{Value, json};

use super::{NODES, start, start_proxies, wait_direct};
use crate::lab::datapath::networks::bridge_lan_interfaces;

/// The settings of a hardened host that runs Flannel.
const STRICT_FILTERS: &str = "
    echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter
    iptables -w -P FORWARD DROP
    iptables -w -A FORWARD -s 10.244.0.0/16 -j ACCEPT
    iptables -w -A FORWARD -d 10.244.0.0/16 -j ACCEPT";

#[tokio::test(flavor = "multi_thread")]
async fn hold_beside_nftables() -> Result<()> {
    check_all(start(Lab::builder().proxy(ProxyMode::Nftables)).await?).await
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn hold_beside_iptables_on_a_bridge_with_vxlan_and_strict_filters() -> Result<()> {
        let lab = start(Lab::builder().proxy(ProxyMode::Iptables)).await?;
        bridge_lan_interfaces(&lab)?;
        for node in lab.nodes() {
            node.exec("sh", &["-ec", STRICT_FILTERS])?;
        }
        check_all(lab).await
    }
}

pub(super) async fn check_all(lab: Lab) -> Result<()> {
    start_proxies(&lab).await?;
    fragments_and_path_mtu(&lab).await?;
    source_ranges(&lab).await?;
    shared_vip_with_many_host_network_endpoints(&lab).await?;
    affinity(&lab).await?;
    terminating_and_missing_endpoints(&lab).await
}

fn udp_flow(lab: &Lab, vip: IpAddr) -> Result<UdpSocket> {
    let socket = lab
        .remote_host()?
        .netns()
        .run(|| Ok(UdpSocket::bind("[::]:0")?))?;
    socket.connect((vip, 7))?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    Ok(socket)
}

/// Returns the node that echoed the datagram.
fn echo(flow: &UdpSocket, bytes: usize) -> Result<String> {
    flow.send(&vec![b'x'; bytes])?;
    let mut reply = [0; 2048];
    let length = flow.recv(&mut reply)?;
    ensure!(length > bytes, "got only {length} bytes");
    Ok(str::from_utf8(&reply[..length])?
        .split(' ')
        .nth(1)
        .context("no node in the reply")?
        .to_owned())
}

async fn udp_flow_per_node(lab: &Lab, vip: IpAddr) -> Result<BTreeMap<String, UdpSocket>> {
    let mut flows = BTreeMap::new();
    eventually(SETTLING, "UDP flows reach every node", async || {
        let flow = udp_flow(lab, vip)?;
        flows.insert(echo(&flow, 1)?, flow);
        ensure!(flows.len() == NODES.len());
        Ok(())
    })
    .await?;
    Ok(flows)
}

/// A reply of 1,400 bytes arrives only once the router's ICMP error has reached the pod.
async fn fragments_and_path_mtu(lab: &Lab) -> Result<()> {
    lab.router()?.netns().ip(&[
        "route add 198.51.100.100 dev far mtu lock 1300",
        "route add 2001:db8:1::100 dev far mtu lock 1300",
    ])?;
    for vip in &VIPS {
        for (node, flow) in udp_flow_per_node(lab, *vip).await? {
            for bytes in [1_400, 1_900] {
                let what = format!("{node} echoes {bytes} bytes for {vip}");
                assert_eq!(
                    eventually(SETTLING, &what, async || echo(&flow, bytes)).await?,
                    node
                );
            }
        }
    }
    Ok(())
}

async fn source_ranges(lab: &Lab) -> Result<()> {
    let outsider = lab.router()?;
    let admitted = async || {
        let requests = VIPS.repeat(10).into_iter().map(|vip| outsider.http_get(vip, 80));
        futures::future::join_all(requests).await.iter().flatten().count()
    };
    ensure!(admitted().await > 0);
    lab.patch_service(
        WEB,
        &json!({"spec": {"loadBalancerSourceRanges": ["198.51.100.0/25", "2001:db8:1::/64"]}}),
    )
    .await?;
    eventually(SETTLING, "other sources are blocked", async || {
        ensure!(admitted().await == 0);
        Ok(())
    })
    .await?;
    wait_direct(lab, 80, &NODES).await
}

/// 1,500 endpoints are addresses of n2 and n3, served by a process in the node's own namespace.
async fn shared_vip_with_many_host_network_endpoints(lab: &Lab) -> Result<()> {
    let sharing = json!({"ferrolb.io/sharing-key": "web"});
    lab.patch_service(WEB, &json!({"metadata": {"annotations": sharing}}))
        .await?;
    let mut objects = vec![json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "many", "annotations": sharing},
        "spec": {"type": "LoadBalancer", "ipFamilyPolicy": "RequireDualStack", "ports": [{"port": 81}]},
    })];
    let mut servers = Vec::new();
    for (number, name) in [(2, "n2"), (3, "n3")] {
        let node = lab.node(name)?;
        node.netns()?
            .ip(&[&format!("route add local 10.{number}.0.0/16 dev lo")])?;
        let server = Launch::new(format!("many-{name}"), &node.netns()?, lab.artifacts().testapp());
        servers.push(server.args(["serve"]).env("NODE_NAME", name).start(lab.home())?);
        let addresses = (0..750).map(|index| format!("10.{number}.{}.{}", index / 250, index % 250 + 1));
        objects.push(slice(name, "IPv4", addresses));
        objects.push(slice(name, "IPv6", [node.lan().ipv6().to_string()]));
    }
    lab.apply(&json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string())?;
    wait_direct(lab, 81, &["n2", "n3"]).await?;
    let mut reached = BTreeSet::new();
    for _ in 0..100 {
        reached.insert(lab.remote_host()?.http_get(VIPS[0], 81).await?.local);
    }
    ensure!(reached.len() > 80, "100 connections reached only {reached:?}");
    wait_direct(lab, 80, &NODES).await?;
    lab.kubectl(["delete", "service", "many"]).map(drop)
}

fn slice(node: &str, family: &str, addresses: impl IntoIterator<Item = String>) -> Value {
    let endpoints: Vec<_> = addresses
        .into_iter()
        .map(|ip| json!({"addresses": [ip], "nodeName": node}))
        .collect();
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": format!("{node}-{family}").to_lowercase(), "labels": {"kubernetes.io/service-name": "many"}},
        "addressType": family, "ports": [{"port": 8080}], "endpoints": endpoints,
    })
}

/// The client stays with its pod although its hash selects another node.
async fn affinity(lab: &Lab) -> Result<()> {
    let client = lab.remote_host()?;
    lab.patch_service(WEB, &json!({"spec": {"sessionAffinity": "ClientIP"}}))
        .await?;
    // kube-proxy locks a node's nftables for seconds while it deletes the rules of many endpoints.
    eventually(SETTLING, "every proxy has the rules for affinity", async || {
        for (node, family) in lab.nodes().iter().flat_map(|node| [(node, "ip"), (node, "ip6")]) {
            let chains = node.exec("nft", &["list", "chains", family])?;
            ensure!(chains.contains("chain affinity-"), "{} lacks them", node.name());
        }
        Ok(())
    })
    .await?;
    for vip in &VIPS {
        let pinned = async |avoid: &str| {
            let first = client.http_get(*vip, 80).await?;
            ensure!(
                first.node != avoid && super::is_client(first.client.ip()),
                "{first:?}"
            );
            for _ in 0..20 {
                ensure!(client.http_get(*vip, 80).await?.pod == first.pod);
            }
            Ok(first)
        };
        let first = eventually(SETTLING, "the client is pinned", async || pinned("").await).await?;
        lab.stop_app("web", &first.node).await?;
        let second = eventually(SETTLING, "the client moves", async || pinned(&first.node).await).await?;
        // The new pod must not get the address of the old one.
        lab.run_app("filler", &[&first.node]).await?;
        lab.run_app("web", &[&first.node]).await?;
        throughout(Duration::from_secs(2), "the client stays", async || {
            ensure!(client.http_get(*vip, 80).await?.pod == second.pod);
            Ok(())
        })
        .await?;
    }
    lab.patch_service(WEB, &json!({"spec": {"sessionAffinity": "None"}}))
        .await?;
    wait_direct(lab, 80, &NODES).await
}

async fn terminating_and_missing_endpoints(lab: &Lab) -> Result<()> {
    for vip in &VIPS {
        let flows = udp_flow_per_node(lab, *vip).await?;
        lab.stop_app("web", "n1").await?;
        eventually(SETTLING, "the UDP flow moves", async || echo(&flows["n1"], 1)).await?;
        lab.run_app("web", &["n1"]).await?;
    }
    lab.terminate_app("web", "n1").await?;
    lab.terminate_app("web", "n2").await?;
    wait_direct(lab, 80, &["n3"]).await?;
    lab.stop_app("web", "n3").await?;
    wait_direct(lab, 80, &["n1", "n2"]).await?;
    lab.stop_app("web", "n1").await?;
    lab.stop_app("web", "n2").await?;
    eventually(SETTLING, "connections are refused", async || {
        let result = lab.remote_host()?.http_get(VIPS[0], 80).await;
        ensure!(format!("{result:?}").contains("refused"), "{result:?}");
        Ok(())
    })
    .await
}
