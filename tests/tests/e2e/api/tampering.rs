//! Third-party writes to statuses, annotations and claims are repaired, and do not block other
//! Services.

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::RECONCILE;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use serde_json::json;

use super::shared::with_sole_tenant;
use super::tenant::{Tenant, condition, merge};

#[test]
fn repairs_third_party_writes_without_blocking_allocation() -> Result<()> {
    with_sole_tenant("vandals", async |tenant| {
        tenant
            .pool("vandals", json!({ "addresses": ["10.29.0.0/28"] }))
            .await?;
        tenant
            .pool("vandals-other", json!({ "addresses": ["10.29.0.16/28"] }))
            .await?;
        tenant.service_from("vandals", "web").await?;
        tenant.wait_for_ingress("web", &["10.29.0.0"]).await?;

        // The controller backs off with each revert, so further edits belong in `core/tests/allocator`.
        for status in [
            json!({ "loadBalancer": { "ingress": [{ "ip": "203.0.113.1" }] } }),
            json!({ "conditions": [{
                "type": "ferrolb.io/AddressAssigned", "status": "False", "reason": "Nonsense",
                "message": "somebody says so", "lastTransitionTime": "2026-01-01T00:00:00Z",
            }]}),
        ] {
            tenant.change_status("web", status.clone()).await?;
            is_right(&tenant)
                .await
                .with_context(|| format!("after {status}"))?;
        }
        let edit =
            json!({ "metadata": { "annotations": { "ferrolb.io/allocated-from-pool": "elsewhere" } } });
        tenant.change("web", edit).await?;
        is_right(&tenant)
            .await
            .context("after its annotation was changed")?;
        let forged_holders = json!([{ "namespace": "vandals", "name": "nobody", "uid": "no such" }]);
        for spec in [
            json!({ "holders": forged_holders }),
            json!({ "pool": null, "stateSince": null, "heldBy": "everybody" }),
        ] {
            let patch = Patch::Merge(json!({ "spec": spec }));
            let claims = tenant.claims();
            claims.patch("10.29.0.0", &PatchParams::default(), &patch).await?;
            is_right(&tenant).await.with_context(|| format!("after {spec}"))?;
        }
        tenant
            .claims()
            .delete("10.29.0.0", &DeleteParams::default())
            .await?;
        is_right(&tenant).await.context("after its claim was deleted")?;

        let mistakes = make_mistakes(&tenant).await?;
        // Invalid claims do not block allocation and are cleaned up.
        tenant.service_from("vandals", "next").await?;
        eventually(RECONCILE, "another Service is served", async || {
            let next = tenant.services().get("next").await?;
            let reported = condition(&next).context("no condition")?;
            ensure!(reported.status == "True", "{reported:?}");
            Ok(())
        })
        .await?;
        for address in mistakes {
            eventually(
                RECONCILE,
                &format!("the claim of {address} is repaired"),
                async || {
                    let holder = tenant.claim(&address).await?.map(|claim| claim.spec.held_by);
                    ensure!(
                        holder.is_none() || holder == Some(Some("vandals/next".to_owned())),
                        "it is held by {holder:?}"
                    );
                    Ok(())
                },
            )
            .await?;
        }
        is_right(&tenant).await
    })
}

/// Waits until the status, annotation and claim of `web` are correct.
async fn is_right(tenant: &Tenant) -> Result<()> {
    eventually(RECONCILE, "the Service and its claim are repaired", async || {
        let service = tenant.services().get("web").await?;
        let in_status = super::tenant::ingress_json(&service);
        ensure!(
            in_status == json!([{ "ip": "10.29.0.0", "ipMode": "VIP" }]),
            "the ingress is {in_status}"
        );
        let reported = condition(&service).context("no condition")?;
        ensure!(
            reported.status == "True" && reported.reason == "Assigned",
            "{reported:?}"
        );
        let annotations = service.metadata.annotations.clone().unwrap_or_default();
        let from = annotations.get("ferrolb.io/allocated-from-pool");
        ensure!(from.is_some_and(|pool| pool == "vandals"), "{from:?}");
        let claim = tenant.claim("10.29.0.0").await?.context("no claim")?;
        let spec = serde_json::to_value(&claim.spec)?;
        ensure!(
            spec["state"] == "Held" && spec["heldBy"] == "vandals/web" && spec["pool"] == "vandals",
            "{spec}"
        );
        ensure!(spec["holders"][0]["uid"] == json!(service.metadata.uid), "{spec}");
        Ok(())
    })
    .await
}

/// Creates inconsistent claims and returns their addresses.
async fn make_mistakes(tenant: &Tenant) -> Result<Vec<String>> {
    let holder = |name: &str| json!([{ "namespace": "vandals", "name": name, "uid": "no such" }]);
    let specs = [
        json!({ "pool": "vandals-other", "state": "Held", "holders": holder("nobody") }),
        json!({ "pool": "no-such-pool", "state": "Held", "holders": holder("web") }),
        json!({ "pool": "vandals", "state": "Held" }),
        json!({ "pool": "vandals", "holders": holder("nobody") }),
        json!({ "pool": "vandals", "state": "Quarantined", "holders": holder("nobody") }),
        json!({ "pool": "vandals", "state": "Quarantined", "stateSince": "2099-01-01T00:00:00Z" }),
        json!({ "pool": "vandals", "state": "Releasing", "lastHolder": { "namespace": "x", "name": "y" } }),
        json!({}),
    ];
    let mut addresses = Vec::new();
    for (number, spec) in specs.into_iter().enumerate() {
        let address = format!("10.29.0.{}", number + 1);
        let mut claim = json!({
            "apiVersion": "ferrolb.io/v1alpha1", "kind": "AddressClaim",
            "metadata": { "name": address }, "spec": { "address": address },
        });
        merge(&mut claim, json!({ "spec": spec }));
        let claim = serde_json::from_value(claim)?;
        tenant.claims().create(&PostParams::default(), &claim).await?;
        addresses.push(address);
    }
    Ok(addresses)
}
