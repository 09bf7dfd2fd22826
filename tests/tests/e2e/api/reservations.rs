//! User-created claims that reserve an address for specific Services or block it.

use anyhow::{Context, Result, ensure};
use ferrolb_crds::AddressClaim;
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::RECONCILE;
use kube::api::PostParams;
use serde_json::{Value, json};

use super::shared::with_tenant;
use super::tenant::Tenant;

/// Creates a claim that reserves an address for the named Services.
async fn reserve(tenant: &Tenant, address: &str, names: &[&str]) -> Result<AddressClaim> {
    let names = names
        .iter()
        .map(|name| json!({ "namespace": tenant.namespace, "name": name }));
    let mut spec = json!({ "address": address, "reserved": true });
    if names.len() > 0 {
        spec["reservedFor"] = names.collect();
    }
    create(tenant, address, spec).await
}

async fn create(tenant: &Tenant, name: &str, spec: Value) -> Result<AddressClaim> {
    let claim = json!({
        "apiVersion": "ferrolb.io/v1alpha1", "kind": "AddressClaim", "metadata": { "name": name }, "spec": spec,
    });
    let claim = serde_json::from_value(claim)?;
    Ok(tenant.claims().create(&PostParams::default(), &claim).await?)
}

/// Waits until the claim's spec contains only the user's original fields.
async fn is_only_reserved(tenant: &Tenant, written: &AddressClaim) -> Result<()> {
    let address = written.spec.address.clone();
    eventually(RECONCILE, &format!("{address} is only reserved"), async || {
        let claim = tenant.claim(&address).await?.context("the reservation is gone")?;
        ensure!(
            claim.metadata.uid == written.metadata.uid,
            "the claim was recreated"
        );
        ensure!(claim.spec == written.spec, "got {:?}", claim.spec);
        Ok(())
    })
    .await
}

#[test]
fn reservation_is_allocated_to_its_service_and_outlives_it() -> Result<()> {
    with_tenant("reserved", async |tenant| {
        let spec = json!({ "addresses": ["10.47.0.0/29"] });
        tenant.pool("reserved", spec).await?;
        let written = reserve(&tenant, "10.47.0.0", &["web"]).await?;
        let blocked = reserve(&tenant, "10.47.0.1", &[]).await?;
        tenant.service_from("reserved", "other").await?;
        tenant.wait_for_ingress("other", &["10.47.0.2"]).await?;
        for _ in 0..2 {
            // The reservation applies without `autoAssign` or a pool request.
            tenant.service("web", json!({})).await?;
            tenant.wait_for_ingress("web", &["10.47.0.0"]).await?;
            let claim = tenant.claim_is("10.47.0.0", "Held").await?;
            ensure!(
                claim.spec.reserved,
                "the reservation stays in the claim: {:?}",
                claim.spec
            );
            assert_eq!(claim.spec.reserved_for, written.spec.reserved_for);
            tenant.delete("web").await?;
            is_only_reserved(&tenant, &written).await?;
        }
        is_only_reserved(&tenant, &blocked).await?;
        let counts = json!({ "total": 8, "assigned": 1, "reserved": 2, "quarantined": 0, "available": 5 });
        eventually(RECONCILE, "the pool counts what is reserved", async || {
            let pool = tenant.pools().get("reserved").await?;
            let status = serde_json::to_value(pool.status)?;
            ensure!(status["capacity"]["ipv4"] == counts, "got {status}");
            Ok(())
        })
        .await
    })
}

#[test]
fn reservation_outside_all_pools_gets_an_event() -> Result<()> {
    with_tenant("misplaced", async |tenant| {
        tenant
            .pool("misplaced", json!({ "addresses": ["10.47.1.0/29"] }))
            .await?;
        reserve(&tenant, "10.47.99.9", &["lost"]).await?;
        tenant.service_from("misplaced", "lost").await?;
        tenant.is_refused("lost", "ReservationOutsidePool").await?;

        // Events for cluster-scoped objects are in the default namespace.
        let cluster = Tenant {
            namespace: "default".to_owned(),
            ..tenant
        };
        let events = [["Warning", "ReservationOutsidePool"]];
        cluster.has_events("AddressClaim", "10.47.99.9", &events).await
    })
}
