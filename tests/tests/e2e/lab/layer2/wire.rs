//! A speaker's frames, as seen by a capturing client and by its kernel. The packet oracle also checks them.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_core::net::address::claim_name;
use ferrolb_crds::AddressClaim;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::REACTION;
use futures::{TryStreamExt, stream};
use kube::api::{Api, PostParams};
use serde_json::json;

mod answers;
mod bursts;
mod conflicts;
mod dhcp_vrrp;
mod first_use;
mod groups;
mod home_network;
mod kernel;
mod links;
mod neighbors;
mod peer_probes;
mod pings;
mod tools;

const VIP4: &str = "192.0.2.200";
const VIP6: &str = "2001:db8::200";

/// Starts a lab with the CRDs, one pool for its LAN, and speakers.
async fn start(nodes: u8) -> Result<Lab> {
    start_with(nodes, &[]).await
}

async fn start_with(nodes: u8, flags: &[&str]) -> Result<Lab> {
    // Elections are tested with kube-proxy and the node controller, as in a real cluster.
    let builder = match nodes {
        1 => Lab::builder().bare_nodes(1),
        _ => Lab::builder().process_nodes(nodes).keep_nodes_ready(),
    };
    builder
        .pool(&["192.0.2.0/24", "2001:db8::/64"])
        .speakers(flags)
        .start()
        .await
}

/// Allocates an address to a Service, as the controller would.
async fn allocate(lab: &Lab, pool: &str, address: &str) -> Result<()> {
    let name = claim_name(address.parse()?);
    let claim = json!({
        "apiVersion": "ferrolb.io/v1alpha1", "kind": "AddressClaim",
        "metadata": { "name": name },
        "spec": {
            "address": address, "pool": pool, "state": "Held", "heldBy": "default/web",
            "holders": [{
                "namespace": "default", "name": "web", "uid": "u1",
                "ports": [{ "protocol": "TCP", "port": 80 }],
                "externalTrafficPolicy": "Cluster",
                "advertisements": ["default"],
            }],
        },
    });
    let claims: Api<AddressClaim> = Api::all(lab.client());
    claims
        .create(&PostParams::default(), &serde_json::from_value(claim)?)
        .await?;
    Ok(())
}

/// Allocates many addresses. Sent all at once, the writes would make the speakers' requests time out.
async fn allocate_all(lab: &Lab, vips: &[IpAddr]) -> Result<()> {
    stream::iter(vips.iter().map(Ok))
        .try_for_each_concurrent(8, async |vip| allocate(lab, "lan", &vip.to_string()).await)
        .await
}

/// Waits until the client's kernel resolves an address to this MAC from an empty cache.
async fn resolves_to(lab: &Lab, address: &str, mac: &str) -> Result<()> {
    let client = lab.client_host()?;
    let address: IpAddr = address.parse()?;
    eventually(REACTION, &format!("{address} resolves to {mac}"), async || {
        client.forget_neighbor(address)?;
        client.ask_for(address)?;
        eventually(Duration::from_secs(2), "the neighbor answers", async || {
            let found = client.neighbor(address)?.context("no answer yet")?;
            ensure!(found == mac, "it resolves to {found}");
            Ok(())
        })
        .await
    })
    .await?;
    lab.oracle()?.expect(address);
    Ok(())
}

fn hex(text: &str) -> Vec<u8> {
    let digits: Vec<u8> = text
        .chars()
        .filter_map(|digit| digit.to_digit(16)?.try_into().ok())
        .collect();
    digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
}
