//! Address sharing between Services.

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::RECONCILE;
use serde_json::{Value, json};

use super::shared::with_tenant;
use super::tenant::{Tenant, asking, merge};

const OURS: &str = "ferrolb.io/sharing-key";
const METALLBS: &str = "metallb.io/allow-shared-ip";

/// Returns a patch with a pool request, a sharing key and one port.
fn sharing(pool: &str, (annotation, key): (&str, &str), (protocol, port): (&str, u16)) -> Value {
    let mut change = asking(pool);
    let ports = json!([{ "name": "main", "protocol": protocol, "port": port }]);
    merge(
        &mut change,
        json!({ "metadata": { "annotations": { annotation: key } }, "spec": { "ports": ports } }),
    );
    change
}

/// Waits until a claim names these Services, in this order, and no others.
async fn is_held_by(tenant: &Tenant, address: &str, names: &[&str]) -> Result<()> {
    eventually(
        RECONCILE,
        &format!("{address} is held by {names:?}"),
        async || {
            let claim = tenant.claim(address).await?.context("no claim")?;
            let holders: Vec<&str> = claim.spec.holders.iter().map(|holder| &*holder.name).collect();
            ensure!(holders == names, "got {:?}", claim.spec);
            Ok(())
        },
    )
    .await
}

#[test]
fn same_key_shares_address_unless_ports_conflict() -> Result<()> {
    with_tenant("sharing", async |tenant| {
        tenant
            .pool("sharing", json!({ "addresses": ["10.48.0.0/29"] }))
            .await?;
        let mut s4 = sharing("sharing", (OURS, "share"), ("TCP", 80));
        let request =
            json!({ "metadata": { "annotations": { "ferrolb.io/load-balancer-ips": "10.48.0.3" } } });
        merge(&mut s4, request.clone());
        tenant.service("s4", s4).await?;
        tenant.wait_for_ingress("s4", &["10.48.0.3"]).await?;
        // MetalLB's annotation is equivalent.
        for (name, annotation, port) in [("s3", METALLBS, ("TCP", 443)), ("udp", OURS, ("UDP", 80))] {
            let change = sharing("sharing", (annotation, "share"), port);
            tenant.service(name, change).await?;
            tenant.wait_for_ingress(name, &["10.48.0.3"]).await?;
        }
        let change = sharing("sharing", (OURS, "share"), ("TCP", 80));
        tenant.service("same-port", change.clone()).await?;
        tenant.wait_for_ingress("same-port", &["10.48.0.0"]).await?;
        is_held_by(&tenant, "10.48.0.3", &["s3", "s4", "udp"]).await?;

        // An explicit request fails too, and the condition reports the port conflict.
        let mut asks = change;
        merge(&mut asks, request);
        tenant.service("asks", asks).await?;
        let message = tenant.is_refused("asks", "SharingRefused").await?;
        assert_eq!(
            message,
            "Requested address 10.48.0.3 is held by sharing/s4, which uses TCP/80 too. Change the port, \
             or request another address."
        );

        // Deleting the conflicting Service unblocks the request without affecting the other holders.
        tenant.delete("s4").await?;
        tenant.wait_for_ingress("asks", &["10.48.0.3"]).await?;
        is_held_by(&tenant, "10.48.0.3", &["asks", "s3", "udp"]).await
    })
}
