//! `kubectl ferrolb doctor --connect` on a client, while the network and a node are broken.

use anyhow::{Context, Result};
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::network::API_SERVER;
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::{Lab, VIPS, WEB, eventually};
use ferrolb_tests::timeouts::RECONCILE;
use serde_json::{Value, json};

use crate::plugin::{Plugin, errors};

#[tokio::test(flavor = "multi_thread")]
async fn tells_how_far_connections_get_and_names_a_node_that_lost_its_address() -> Result<()> {
    let ports = json!([
        {"name": "http", "port": 80, "targetPort": "tcp"},
        {"name": "second", "port": 81, "targetPort": "tcp"},
    ]);
    let lab = Lab::builder()
        .process_nodes(2)
        .keep_nodes_ready()
        .candidates(&["n1"])
        .speakers(&["--failover-profile=relaxed"])
        .web_with(&["n2"], json!({"ports": ports}))
        .start()
        .await?;
    let (client, n1, n2) = (lab.client_host()?, lab.node("n1")?, lab.node("n2")?);
    let plugin = plugin_on(&lab, &client, &client, n1)?;
    let report = plugin.json("doctor --connect")?;
    assert_eq!(
        (results(&report)?, errors(&report)),
        (vec!["Connected"; 4], vec![])
    );

    // One family has no route. The other has a filtered port, and a rejected one.
    client
        .netns()
        .ip(&[&format!("route add unreachable {}", VIPS[1])])?;
    let filter =
        "type filter hook prerouting priority -300; tcp dport 80 drop; tcp dport 81 reject with tcp reset;";
    n1.exec(
        "nft",
        &[&format!("table ip broken {{ chain incoming {{ {filter} }}; }}")],
    )?;
    let texts = [
        "192.0.2.200:80 192.0.2.100 Timeout",
        "192.0.2.200:81 192.0.2.100 Refused",
        "(NoRoute)",
        "Another port",
    ];
    plugin.expect("doctor --connect", 1, &texts)?;
    n1.exec("nft", &["delete table ip broken"])?;

    lab.nodes().iter().try_for_each(Node::start_datapath)?;
    n2.wait_datapath(1).await?;
    let filter = format!(
        "type filter hook input priority 0; arp saddr ip {} drop;",
        VIPS[0]
    );
    client.exec(
        "nft",
        &[&format!("table arp broken {{ chain incoming {{ {filter} }}; }}")],
    )?;
    client.forget_neighbor(VIPS[0])?;
    plugin.expect(
        "doctor --connect",
        1,
        &["(HostUnreachable)", "n1 announces it on eth0"],
    )?;

    let (old, new) = (n2.lan().ipv4(), "192.0.2.23");
    lab.oracle()?.leave_alone(new.parse()?);
    n2.netns()?.ip(&[
        &format!("addr del {old}/24 dev eth0"),
        &format!("addr add {new}/24 dev eth0"),
    ])?;
    let lost = format!("error Node n2 (NodeUnreachable): It cannot be reached at its InternalIP {old},");
    eventually(RECONCILE, "doctor names the node", async || {
        plugin.expect("doctor", 1, &[&lost])
    })
    .await?;
    plugin.expect(
        "status",
        1,
        &[&lost, "(EndpointsUnreachable)", "n2 Ready, Unreachable"],
    )?;
    plugin.expect(
        &format!("explain {WEB}"),
        1,
        &[&lost, "Pods on: n2 (unreachable)"],
    )?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn finds_what_only_a_routed_client_can_see() -> Result<()> {
    let ports = json!([
        {"name": "http", "port": 80, "targetPort": "tcp"},
        {"name": "dns", "port": 53, "protocol": "UDP", "targetPort": "udp"},
        {"name": "syslog", "port": 514, "protocol": "UDP", "targetPort": 5140},
    ]);
    let lab = Lab::builder()
        .process_nodes(2)
        .keep_nodes_ready()
        .candidates(&["n1"])
        .speakers(&["--failover-profile=relaxed"])
        .web_with(&["n2"], json!({"ports": ports}))
        .start()
        .await?;
    let (client, router, n1, n2) = (
        lab.remote_host()?,
        lab.router()?,
        lab.node("n1")?,
        lab.node("n2")?,
    );
    let plugin = plugin_on(&lab, &client, &router, n2)?;
    let connect = |texts: &[&str]| plugin.expect("doctor --connect", 1, texts).map(drop);
    let filter = |rule: &str| {
        let chain = format!("chain passing {{ type filter hook forward priority -1; {rule}; }}");
        n1.exec("nft", &[&format!("table inet broken {{ {chain}; }}")])
    };

    // Each SYN's port decides, so that retransmissions are dropped too.
    filter("tcp dport 8080 jhash tcp sport mod 2 0 drop")?;
    connect(&[
        "of 12 attempts",
        "192.0.2.200:53/UDP 198.51.100.100 Connected",
        "192.0.2.200 UDP port 514 was refused",
        &format!("{} UDP port 514 was refused", VIPS[1]),
        "UDP targetPort 5140",
    ])?;
    filter("ip saddr 198.51.100.0/24 drop")?;
    connect(&["The node port works on n2, but not on n1", "move 192.0.2.200 n2"])?;
    n1.exec("nft", &["delete table inet broken"])?;

    n1.netns()?.ip(&[
        "link add eth9 type veth peer name veth9",
        "link set eth9 up",
        "link set veth9 up",
        "addr add 203.0.113.11/24 dev eth9",
        "route add default via 192.0.2.1 metric 100",
        "route replace default via 203.0.113.1",
        "route add default via fe80::9 dev eth9 metric 1",
    ])?;
    let routes = [
        "n1 prefers the IPv4 default route on eth9",
        "n1 prefers the IPv6 default route on eth9",
    ];
    eventually(RECONCILE, "doctor names the routes", async || {
        plugin.expect("doctor", 0, &routes)
    })
    .await?;
    connect(&[&format!("The likely cause is AsymmetricReplies: {}", routes[0])])
}

/// The plugin on a client, whose API requests pass `router` and then `node`.
pub(in crate::lab) fn plugin_on(lab: &Lab, client: &Host, router: &Host, node: &Node) -> Result<Plugin> {
    router
        .netns()
        .ip(&[&format!("route add {API_SERVER} via {}", node.lan().ipv4())])?;
    let nat = format!("type nat hook postrouting priority 0; ip daddr {API_SERVER} masquerade;");
    node.exec(
        "nft",
        &[&format!("table ip api {{ chain outgoing {{ {nat} }}; }}")],
    )?;
    Ok(Plugin::inside(lab, client.netns()))
}

fn results(report: &Value) -> Result<Vec<&str>> {
    let connections = report["connections"].as_array().context("no connections")?;
    Ok(connections
        .iter()
        .filter_map(|it| it["result"].as_str())
        .collect())
}
