//! Replies leave by the pool's gateway.

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::process::{Launch, Process};
use ferrolb_tests::lab::product::NAMESPACE;
use ferrolb_tests::lab::{Lab, VIPS, eventually};
use ferrolb_tests::survival::{Held, Protocol};
use ferrolb_tests::timeouts::REACTION;
use serde_json::json;

use super::reachability::move_to_n1;
use super::site::{GATEWAYS, Site, VLAN_VIPS};

/// IPv6 has no sysctl for it, so this is firewalld's rule.
const STRICT_RP_FILTER: &str = "echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter
nft 'table ip6 firewall { chain prerouting { type filter hook prerouting priority 10
    meta l4proto ipv6-icmp accept
    fib saddr . mark . iif oif missing drop
}; }'";

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn reach_clients_at_every_step_and_after_a_failover() -> Result<()> {
        let site = Site::start(3).await?;
        let (lab, remote) = (&site.lab, site.lab.remote_host()?);
        for (node, number) in lab.nodes().iter().zip(1..) {
            let script = format!(
                "n={number}\n{}",
                include_str!("../../datapath/networks/scripts/overlay.sh")
            );
            node.exec("sh", &["-ec", &script])?;
        }
        site.start_ferrolb(true).await?;
        site.set_gateways(&GATEWAYS).await?;
        serve_at_every_step(&site).await?;

        let mut held = Held::open(&remote, &VLAN_VIPS, &[Protocol::Tcp, Protocol::Udp]).await?;
        held.forget_node("n1");
        lab.node("n1")?.power_off().await?;
        let lost = held.lost(site.timeout).await;
        ensure!(held.count() > 0 && lost.is_empty(), "{lost:#?}");
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn deleted_routing_returns_also_after_a_restart_in_an_api_outage() -> Result<()> {
        /// As systemd-networkd does when it restarts.
        const DELETE: &str = "for family in -4 -6; do
        ip $family route flush table all protocol 251; ip $family rule flush protocol 251
    done";

        let site = start_strict().await?;
        let (lab, node) = (&site.lab, site.lab.node("n1")?);
        let installed = routing(node)?;
        ensure!(installed.contains("793:"), "{installed}");
        let delete_and_wait = async || {
            node.with_datapath(Process::freeze)?;
            node.exec("sh", &["-ec", DELETE])?;
            ensure!(!routing(node)?.contains("proto 251"));
            node.with_datapath(Process::thaw)?;
            eventually(REACTION, "the routing is back", async || {
                let present = routing(node)?;
                ensure!(present == installed, "{present}");
                Ok(())
            })
            .await
        };
        delete_and_wait().await?;

        lab.api_server().freeze()?;
        node.kill_datapath()?;
        node.start_datapath()?;
        eventually(REACTION, "the proxy runs", || node.datapath_metrics()).await?;
        delete_and_wait().await?;
        lab.api_server().thaw()?;
        lab.wait_datapath().await?;

        // Without a DaemonSet, this is an uninstall.
        node.exec("sh", &["-ec", DELETE])?;
        node.term_datapath().await?;
        let left = routing(node)?;
        ensure!(
            left.contains("vlan30/src_valid_mark:0") && !left.contains("proto 251"),
            "{left}"
        );
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn requests_pass_the_reverse_path_filter_although_a_vpn_overwrites_their_mark() -> Result<()> {
        const WG_QUICK: &str =
            "table inet wg-quick { chain premangle { type filter hook prerouting priority -150
        meta l4proto udp meta mark set ct mark
    }; }";

        let site = start_strict().await?;
        site.lab.node("n1")?.exec("nft", &[WG_QUICK])?;
        Held::open(&site.lab.remote_host()?, &VLAN_VIPS, &[Protocol::Udp])
            .await
            .map(drop)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_gateway_breaks_nothing_and_an_uninstall_removes_the_routes() -> Result<()> {
    let site = Site::start(1).await?;
    let (lab, remote) = (&site.lab, site.lab.remote_host()?);
    let node = lab.node("n1")?;
    site.start_ferrolb(true).await?;
    site.wait_served(&lab.router()?, &VLAN_VIPS, None).await?;
    let before = routing(node)?;
    for vip in VLAN_VIPS {
        ensure!(
            remote.http_get(vip, 80).await.is_err(),
            "the router does not filter"
        );
        site.wait_finding(
            "explain dmz",
            &[
                "AsymmetricReplies",
                &vip.to_string(),
                "vlan30",
                "eth0",
                "spec.gateways",
            ],
        )
        .await?;
    }
    reject_malformed_gateways(lab)?;
    site.set_gateways(&["192.0.2.1", "2001:db8:2::99"]).await?;
    site.wait_finding("doctor", &["192.0.2.1 in spec.gateways", "203.0.113.0/24"])
        .await?;
    site.wait_finding(
        "explain dmz",
        &["pool dmz (2001:db8:2::99 does not answer on vlan30)"],
    )
    .await?;
    assert_eq!(routing(node)?, before);

    lab.router()?
        .netns()
        .ip(&["address add fe80::1/64 dev vlan30 nodad"])?;
    node.exec("sh", &["-ec", STRICT_RP_FILTER])?;
    site.set_gateways(&[GATEWAYS[0], "fe80::1"]).await?;
    site.wait_served(&remote, &VLAN_VIPS, None).await?;
    // As a network manager and a firewall do when they reload.
    let reload = "ip rule delete priority 791; ip -6 route flush table all protocol 251
        saved=$(nft list table ip ferrolb-replies); nft delete table ip ferrolb-replies; echo \"$saved\" | nft --check -f -";
    node.exec("sh", &["-ec", reload])?;
    site.wait_served(&remote, &VLAN_VIPS, None).await?;

    let labels = json!({"app": "proxy"});
    let pod = json!({"nodeSelector": labels, "containers": [{"name": "proxy", "image": "none"}]});
    let daemon_set = json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "ferrolb-proxy", "namespace": NAMESPACE},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    });
    lab.apply(&daemon_set.to_string())?;
    let installed = routing(node)?;
    node.term_datapath().await?;
    assert_eq!(routing(node)?, installed);
    node.start_datapath()?;
    lab.wait_datapath().await?;
    assert_eq!(routing(node)?, installed);
    lab.kubectl(["delete", "daemonset", "-n", NAMESPACE, "ferrolb-proxy"])?;
    node.term_datapath().await?;
    assert_eq!(routing(node)?, before);
    Ok(())
}

/// One node that uses the gateways, and filters by the reverse path.
async fn start_strict() -> Result<Site> {
    let site = Site::start(1).await?;
    site.lab.node("n1")?.exec("sh", &["-ec", STRICT_RP_FILTER])?;
    site.start_ferrolb(true).await?;
    site.set_gateways(&GATEWAYS).await?;
    site.wait_served(&site.lab.remote_host()?, &VLAN_VIPS, None)
        .await?;
    Ok(site)
}

fn reject_malformed_gateways(lab: &Lab) -> Result<()> {
    for (gateways, message) in [
        (&["203.0.113.1/24"][..], "without a prefix length"),
        (&["fe80::1%vlan30"], "or zone"),
        (&["router"], "one unicast address"),
        (&["0.0.0.0"], "one unicast address"),
        (&["203.0.113.1", "203.0.113.2"], "same IP family"),
    ] {
        let patch = json!({"spec": {"gateways": gateways}}).to_string();
        let error = lab
            .kubectl(["patch", "addresspool", "dmz", "--type=merge", "-p", &patch])
            .err();
        let error = format!(
            "{:#}",
            error.with_context(|| format!("{gateways:?} was accepted"))?
        );
        ensure!(
            error.contains("spec.gateways") && error.contains(message),
            "{error}"
        );
    }
    Ok(())
}

/// All that the routing of replies changes on a node.
fn routing(node: &Node) -> Result<String> {
    let script = "ip rule; ip -6 rule; ip route show table all | grep -v 'proto kernel'
        grep . /proc/sys/net/ipv4/conf/*/src_valid_mark; nft list tables | sed -n /ferrolb-replies/p";
    node.exec("sh", &["-ec", script])
}

/// Clients are on a third network, on the main LAN, and on a node. Ends on the direct path.
pub(super) async fn serve_at_every_step(site: &Site) -> Result<()> {
    let lab = &site.lab;
    let _servers = serve_from_the_host_network(lab).await?;
    let on_host = site.wait_addresses("host").await?;
    let (vips, node) = ([&VLAN_VIPS[..], &on_host].concat(), lab.node("n2")?);
    move_to_n1(site, &vips).await?;
    for is_strict in [false, true] {
        for node in lab.nodes().iter().filter(|_| is_strict) {
            node.exec("sh", &["-ec", STRICT_RP_FILTER])?;
        }
        for step in ["kube-proxy", "masquerade", "direct"] {
            println!("{step}, strict rp_filter: {is_strict}");
            lab.kubectl([
                "annotate",
                "--overwrite",
                "service",
                "dmz",
                "host",
                &format!("ferrolb.io/datapath={step}"),
            ])?;
            for client in [lab.remote_host()?, lab.client_host()?] {
                site.wait_served(&client, &VLAN_VIPS, Some(step == "direct"))
                    .await?;
                site.wait_served(&client, &on_host, None).await?;
                let held = Held::open(&client, &vips, &[Protocol::Tcp]).await?;
                let lost = held.lost(site.timeout).await;
                ensure!(lost.is_empty(), "{lost:#?}");
            }
        }
    }
    lab.kubectl(["annotate", "service", "dmz", "ferrolb.io/datapath-"])?;
    site.wait_served(&lab.remote_host()?, &VIPS, Some(true)).await?;
    site.wait_served(&node.as_host()?, &VLAN_VIPS, None).await?;
    let (pod, _) = node.app_network("web")?;
    pod.exec(
        "curl",
        &[
            "-q",
            "--noproxy",
            "*",
            "-fsS",
            "-m",
            "20",
            &format!("http://{}/", on_host[0]),
        ],
    )?;
    lab.kubectl(["delete", "service", "host"]).map(drop)
}

async fn serve_from_the_host_network(lab: &Lab) -> Result<Vec<Process>> {
    let mut servers = Vec::new();
    lab.create_load_balancer("host", json!({"selector": null, "ports": [{"port": 80}]}))
        .await?;
    for node in lab.nodes() {
        let name = node.name();
        let server = Launch::new(format!("host-{name}"), &node.netns()?, lab.artifacts().testapp());
        servers.push(
            server
                .args(["serve", "-http=:8090", "-udp="])
                .env("NODE_NAME", &name)
                .start(lab.home())?,
        );
        for (version, address) in [
            (4, node.lan().ipv4().to_string()),
            (6, node.lan().ipv6().to_string()),
        ] {
            let slice = json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
                "metadata": {"name": format!("{name}-{version}"), "labels": {"kubernetes.io/service-name": "host"}},
                "addressType": format!("IPv{version}"), "ports": [{"port": 8090}],
                "endpoints": [{"addresses": [address], "nodeName": name}],
            });
            lab.apply(&slice.to_string())?;
        }
    }
    Ok(servers)
}
