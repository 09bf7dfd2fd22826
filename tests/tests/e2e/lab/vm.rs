//! FerroLB on Debian's kernel, in a QEMU guest as the node `n1`.

mod arm64;
mod ipvs;
mod links;
mod memory;
mod modules;

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::{Lab, LabBuilder, VIPS, eventually};
use ferrolb_tests::timeouts::EMULATED;
use serde_json::json;

const SPEAKER_FLAGS: [&str; 1] = ["--failover-profile=relaxed"];

/// Starts FerroLB with the Service `web`, which has no pods yet. The builder would not wait long enough for a guest.
async fn start(builder: LabBuilder) -> Result<Lab> {
    let lab = builder.controllers(1, &[]).start().await?;
    lab.launch_speakers(&SPEAKER_FLAGS)?;
    create_service(&lab, "web", ["192.0.2.200/32", "2001:db8::200/128"]).await?;
    Ok(lab)
}

async fn wait_served(lab: &Lab) -> Result<()> {
    let client = lab.client_host()?;
    for vip in &VIPS {
        eventually(EMULATED, &format!("a page from {vip}"), || {
            client.http_get(*vip, 80)
        })
        .await?;
    }
    Ok(())
}

/// Creates a Service for the application `web`, and a pool with its addresses.
async fn create_service(lab: &Lab, name: &str, addresses: [&str; 2]) -> Result<Vec<IpAddr>> {
    lab.create_pool(name, &addresses).await?;
    let ports = json!([{"port": 80, "targetPort": 8080}]);
    lab.create_load_balancer(name, json!({"selector": {"app": "web"}, "ports": ports}))
        .await?;
    eventually(EMULATED, "the Service has addresses", || {
        lab.wait_addresses(name, 2)
    })
    .await
}

/// Waits until the client resolves the VIPs to a node from an empty cache.
async fn wait_resolved(lab: &Lab, vips: &[IpAddr], node: &str) -> Result<()> {
    let (client, mac) = (lab.client_host()?, lab.node(node)?.lan().mac());
    for vip in vips {
        client.forget_neighbor(*vip)?;
        eventually(EMULATED, &format!("{vip} resolves to {node}"), async || {
            client.ask_for(*vip)?;
            let found = client.neighbor(*vip)?.context("no answer")?;
            ensure!(found == mac, "it resolves to {found}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}
