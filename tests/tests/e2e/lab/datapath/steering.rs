//! The datapath's Service semantics and fallbacks. A static neighbor entry on the router stands in for the
//! speakers, so all traffic enters at a node of the test's choice.

mod address_check;
mod fail_safe;
mod semantics;
mod vm;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::node::Node;
use ferrolb_tests::lab::{Lab, LabBuilder, VIPS, eventually};
use ferrolb_tests::timeouts::SETTLING;
use serde_json::json;

/// An emulated guest takes over a minute to load the nftables modules.
const STARTUP: Duration = Duration::from_secs(240);
const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The addresses of the client behind the router.
const CLIENT: [&str; 2] = ["198.51.100.100", "2001:db8:1::100"];

/// Starts three nodes with a pod each, and sends the traffic to `n1`. The proxies are not running yet.
async fn start(builder: LabBuilder) -> Result<Lab> {
    let ports = json!([
        {"name": "http", "port": 80, "targetPort": "tcp"},
        {"name": "echo", "port": 7, "targetPort": "udp", "protocol": "UDP"},
    ]);
    let lab = builder
        .process_nodes(3)
        .keep_nodes_ready()
        .pool(&["192.0.2.200/32", "2001:db8::200/128"])
        .web_with(
            &NODES,
            json!({"ports": ports, "allocateLoadBalancerNodePorts": false}),
        )
        .start()
        .await?;
    enter_at(&lab, "n1")?;
    Ok(lab)
}

async fn start_proxies(lab: &Lab) -> Result<()> {
    lab.nodes().iter().try_for_each(Node::start_datapath)?;
    wait_direct(lab, 80, &NODES).await
}

fn enter_at(lab: &Lab, node: &str) -> Result<()> {
    let (router, mac) = (lab.router()?, lab.node(node)?.lan().mac());
    VIPS.iter().try_for_each(|vip| router.set_neighbor(*vip, &mac))
}

/// Waits until new connections reach exactly these nodes and show the client's address, which kube-proxy
/// would replace.
async fn wait_direct(lab: &Lab, port: u16, nodes: &[&str]) -> Result<()> {
    let client = lab.remote_host()?;
    for vip in VIPS {
        eventually(
            STARTUP,
            &format!("{vip} port {port} is steered to {nodes:?}"),
            async || {
                let mut reached = BTreeSet::new();
                for _ in 0..30 {
                    let served = client.http_get(vip, port).await?;
                    ensure!(is_client(served.client.ip()), "{served:?}");
                    reached.insert(served.node);
                }
                ensure!(reached.iter().eq(nodes), "reached {reached:?}");
                Ok(())
            },
        )
        .await?;
    }
    Ok(())
}

async fn wait_kube_proxy(lab: &Lab) -> Result<()> {
    let client = lab.remote_host()?;
    eventually(SETTLING, "kube-proxy serves new connections", async || {
        for vip in VIPS.repeat(15) {
            let served = client.http_get(vip, 80).await?;
            ensure!(!is_client(served.client.ip()), "{served:?}");
        }
        Ok(())
    })
    .await
}

fn is_client(address: IpAddr) -> bool {
    CLIENT.contains(&address.to_string().as_str())
}
