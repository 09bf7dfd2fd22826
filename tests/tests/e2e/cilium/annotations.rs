//! Cilium's annotations keep their meaning after the cut-over.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::SETTLING;
use serde_json::json;

use super::site::{Carrier, Site};

/// The second Service opts out of the datapath, so the two ports of the VIP have different carriers.
pub(super) async fn new_services_share_an_address(site: &Site) -> Result<()> {
    let (lab, client) = (site.lab(), site.lab().remote_host()?);
    let vips: [IpAddr; 2] = ["192.0.2.230".parse()?, "2001:db8::230".parse()?];
    let services = [
        ("first", 80, "true", Carrier::Datapath),
        ("second", 81, "false", Carrier::Cilium),
    ];
    for (name, port, datapath, _) in services {
        let annotations = json!({
            "lbipam.cilium.io/sharing-key": "new",
            "lbipam.cilium.io/ips": format!("{},{}", vips[0], vips[1]),
            "ferrolb.io/datapath": datapath,
        });
        let ports = json!([{"port": port, "targetPort": 8080}]);
        site.create_service(
            name,
            &json!({"metadata": {"annotations": annotations}, "spec": {"ports": ports}}),
        )?;
        let addresses = lab.wait_addresses(name, 2).await?;
        ensure!(addresses == vips, "{name} has {addresses:?}");
    }
    eventually(SETTLING, "each port has its carrier", async || {
        for (_, port, _, carrier) in services.repeat(6) {
            for server in vips.map(|vip| SocketAddr::new(vip, port)) {
                let found = site.carrier(&client, server).await?;
                ensure!(found == carrier, "{server} has the carrier {found:?}");
            }
        }
        Ok(())
    })
    .await
}

/// Cilium writes the second spelling for a Gateway's `spec.addresses`.
pub(super) async fn an_edit_moves_the_address(site: &Site) -> Result<()> {
    let (lab, client) = (site.lab(), site.lab().remote_host()?);
    for (name, key, addresses) in [
        ("current", "lbipam.cilium.io/ips", ["192.0.2.231", "192.0.2.232"]),
        ("older", "io.cilium/lb-ipam-ips", ["192.0.2.233", "192.0.2.234"]),
    ] {
        for address in addresses {
            let patch = json!({"metadata": {"annotations": {key: address}}, "spec": {"ipFamilyPolicy": "SingleStack"}});
            site.create_service(name, &patch)?;
            let vip: IpAddr = address.parse()?;
            eventually(SETTLING, &format!("{name} is served at {vip}"), async || {
                let found = lab.wait_addresses(name, 1).await?;
                ensure!(found == [vip], "it has {found:?}");
                client.http_get(vip, 80).await
            })
            .await?;
        }
    }
    Ok(())
}
