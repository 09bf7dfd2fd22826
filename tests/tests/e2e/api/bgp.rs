//! The controller allocates no address that a BGPPeer lists.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::RECONCILE;
use serde_json::json;

use super::shared::start_with;
use super::tenant::Tenant;

#[tokio::test(flavor = "multi_thread")]
async fn router_and_next_hops_are_withheld_while_the_peer_exists() -> Result<()> {
    let (lab, mut controllers) = start_with(1, &["--leader-elect=false"]).await?;
    let controller = &mut controllers[0];
    let tenant = Tenant::new(&lab, "bgp").await?;
    let pool = json!({"addresses": ["10.80.0.0/29"], "layer2": []});
    tenant.pool("routed", pool).await?;

    // A restarted controller finds the peer and a pending Service in its first lists.
    controller.kill()?;
    let peer = json!({
        "apiVersion": "ferrolb.io/v1alpha1", "kind": "BGPPeer", "metadata": {"name": "router"},
        "spec": {"address": "10.80.0.0", "asn": 64512, "localASN": 64513, "nextHops": ["10.80.0.1"]},
    });
    lab.apply(&peer.to_string())?;
    tenant.service_from("routed", "first").await?;
    controller.start()?;
    tenant.wait_for_ingress("first", &["10.80.0.2"]).await?;

    let request = json!({"spec": {"loadBalancerIP": "10.80.0.1"}});
    tenant.service("requesting", request).await?;
    let message = tenant.is_refused("requesting", "AddressInUse").await?;
    ensure!(message.contains("spec.nextHops of a BGPPeer"), "{message}");
    eventually(RECONCILE, "the peer starts the other watches", async || {
        let page = controller.admin("/metrics").await?.body;
        for kind in ["bgpadvertisements", "nodestates"] {
            let sample = format!("watch_lists_total{{kind=\"{kind}\"}} 1");
            ensure!(page.contains(&sample), "no {sample}");
        }
        Ok(())
    })
    .await?;

    lab.kubectl(["delete", "bgppeers.ferrolb.io", "router"])?;
    tenant.wait_for_ingress("requesting", &["10.80.0.1"]).await?;
    Ok(())
}
