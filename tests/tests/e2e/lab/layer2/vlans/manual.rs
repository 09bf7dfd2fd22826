//! The commands of `docs/vlans.md`, as a client on the VLAN sees them.

use std::net::IpAddr;

use anyhow::{Context, Result};
use ferrolb_tests::lab::host::Host;
use ferrolb_tests::lab::process::Launch;
use ferrolb_tests::lab::{VIPS, eventually};
use ferrolb_tests::manual;
use futures::future::join_all;

use super::site::{Site, VLAN_VIPS};
use crate::plugin::Plugin;

/// Stands for ssh.
const HOST_PORT: u16 = 8090;

/// The page says to repeat these for IPv6.
const IPV6_RULE: &str = "ip -6 route add default via 2001:db8::1 dev eth0 table 30
ip -6 rule add from 2001:db8::/64 to 2001:db8:2::/64 table 30 priority 1030";

/// Puts in the lab's names and addresses, and adds IPv6 as the page says.
fn adapt(text: &str) -> String {
    let pairs = [
        ("addresspool home", "addresspool lan"),
        ("service web", "service lan"),
        (r#""192.168.1.1""#, r#""192.168.1.1", "2001:db8::1""#),
        ("30.1]", r#"30.1, "2001:db8:2::1"]"#),
        ("30.240]", r#"30.240, "2001:db8:2::200-2001:db8:2::240"]"#),
        ("192.168.1.", "192.0.2."),
        ("192.168.30.", "203.0.113."),
        ("2001:db8:30:", "2001:db8:2:"),
        // The site has the interface already.
        (
            "ip link add link eth0 name vlan30 up type vlan id 30",
            "ip -4 address flush dev vlan30",
        ),
    ];
    pairs
        .iter()
        .fold(text.to_owned(), |text, (old, new)| text.replace(old, new))
}

fn step(heading: &str) -> Result<String> {
    manual::commands("vlans.md", heading).map(|[block]| adapt(&block))
}

async fn count_open(client: &Host, servers: &[(IpAddr, u16)]) -> usize {
    let results = join_all(
        servers
            .iter()
            .map(|(address, port)| client.http_get(*address, *port)),
    )
    .await;
    results.iter().flatten().count()
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn clients_on_the_vlan_keep_the_main_lan_and_bypass_no_firewall() -> Result<()> {
        let site = Site::start(2).await?;
        let (lab, client, user) = (&site.lab, site.add_client()?, Plugin::of(&site.lab));
        let server = Launch::new("sshd", &lab.node("n1")?.netns()?, lab.artifacts().testapp());
        let _server = server
            .args(["serve", &format!("-http=:{HOST_PORT}"), "-udp="])
            .start(lab.home())?;
        site.start_ferrolb(true).await?;
        site.wait_served(&client, &VLAN_VIPS, Some(true)).await?;
        let n1 = "192.0.2.11".parse()?;
        let main_lan = [
            (VIPS[0], 80),
            (VIPS[1], 80),
            (n1, HOST_PORT),
            (n1, node_port(&site)?),
        ];
        assert_eq!(
            count_open(&client, &main_lan).await,
            0,
            "the router is not stateful"
        );
        site.wait_finding(
            "doctor",
            &["AsymmetricReplies", "AddressPool lan", "spec.gateways"],
        )
        .await?;
        site.wait_finding(
            "doctor",
            &["Node n1", "203.0.113.0/24", "2001:db8:2::/64", "ip rule"],
        )
        .await?;
        let exposed = exposed(&site, &client).await?;

        user.paste(&step("1. Prepare the cluster")?)?.expect(0, &[])?;
        for (node, host) in lab.nodes().iter().zip(11..) {
            node.exec("sh", &["-ec", &step("2. Protect the nodes")?])?;
            let connect = step("3. Connect the nodes")?.replace(".11/", &format!(".{host}/"));
            node.exec("sh", &["-ec", &connect])?;
            node.exec("sh", &["-ec", IPV6_RULE])?;
        }
        let mut examples = manual::yaml_examples()?.into_iter();
        let (_, pool) = examples
            .find(|(page, _)| page.ends_with("vlans.md"))
            .context("no pool")?;
        lab.apply(&adapt(&pool))?;
        assert_eq!(count_open(&client, &exposed).await, 0);
        for client in [&client, &lab.client_host()?, &lab.remote_host()?] {
            site.wait_served(client, &[VIPS, VLAN_VIPS].concat(), Some(true))
                .await?;
        }
        assert_eq!(count_open(&client, &main_lan).await, main_lan.len());
        site.wait_no_finding(&[
            "AsymmetricReplies",
            "GatewayUnused",
            "NetworkUnreachable",
            "SourceFilter",
        ])
        .await?;

        let moved: [IpAddr; 2] = ["203.0.113.201".parse()?, "2001:db8:2::201".parse()?];
        user.paste(&step("4. Create the pool")?)?.expect(0, &[])?;
        site.wait_served(&lab.remote_host()?, &moved, Some(true)).await
    }
}

fn node_port(site: &Site) -> Result<u16> {
    let get = ["get", "service", "lan", "-o=jsonpath={.spec.ports[0].nodePort}"];
    Ok(site.lab.kubectl(get)?.trim().parse()?)
}

/// The node, a NodePort and a pod, which the client reaches without the router.
async fn exposed(site: &Site, client: &Host) -> Result<Vec<(IpAddr, u16)>> {
    let (_, pod) = site.lab.node("n1")?.app_network("web")?;
    client.netns().ip(&[
        &format!("route add {pod} via 203.0.113.11"),
        "route add 192.0.2.12 via 203.0.113.12",
    ])?;
    let servers = vec![
        ("203.0.113.11".parse()?, HOST_PORT),
        ("2001:db8:2::11".parse()?, HOST_PORT),
        ("192.0.2.12".parse()?, node_port(site)?),
        (pod.into(), 8080),
    ];
    for (address, port) in &servers {
        eventually(site.timeout, "the port is exposed", || {
            client.http_get(*address, *port)
        })
        .await?;
    }
    Ok(servers)
}
