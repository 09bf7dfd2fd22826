//! Allocation order, namespace selectors and quotas. `core/tests/allocator` covers the other rules.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::clock;
use ferrolb_tests::timeouts::RECONCILE;
use k8s_openapi::api::core::v1::Namespace;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::shared::with_tenant;
use super::tenant::{Tenant, bound};

async fn label_namespace(tenant: &Tenant, labels: Value) -> Result<()> {
    let namespaces: Api<Namespace> = Api::all(tenant.client.clone());
    let patch = Patch::Merge(json!({ "metadata": { "labels": labels } }));
    namespaces
        .patch(&tenant.namespace, &PatchParams::default(), &patch)
        .await?;
    Ok(())
}

mod strict {
    use super::*;

    #[test]
    fn oldest_pending_service_gets_released_address() -> Result<()> {
        with_tenant("queue", async |tenant| {
            let addresses = json!({ "addresses": ["10.31.0.4/31", "10.31.0.10/31"] });
            tenant.pool("queue", addresses).await?;
            let served = ["10.31.0.4", "10.31.0.5", "10.31.0.10", "10.31.0.11"];
            for (number, address) in served.into_iter().enumerate() {
                let name = format!("s{number}");
                tenant.service_from("queue", &name).await?;
                tenant.wait_for_ingress(&name, &[address]).await?;
            }
            for name in ["s4", "s5"] {
                tenant.service_from("queue", name).await?;
                tenant.is_refused(name, "PoolExhausted").await?;
            }
            let began = clock::now();
            tenant.delete("s0").await?;
            tenant.wait_for_ingress("s4", &["10.31.0.4"]).await?;
            let took = began.elapsed();
            println!("the oldest pending Service got the address {took:?} after its release");
            ensure!(
                took <= bound(Duration::from_secs(1), RECONCILE),
                "it took {took:?}"
            );
            tenant.is_refused("s5", "PoolExhausted").await?;
            Ok(())
        })
    }
}

#[test]
fn enforces_namespace_selector_and_quota() -> Result<()> {
    with_tenant("labeled", async |tenant| {
        let allocation = json!({
            "namespaceSelectors": [{ "matchExpressions": [{ "key": "team", "operator": "In", "values": ["a", "b"] }] }],
            "maxPerNamespace": 1,
        });
        tenant
            .pool(
                "labeled",
                json!({ "addresses": ["10.31.5.0/30"], "allocation": allocation }),
            )
            .await?;
        tenant.service_from("labeled", "first").await?;
        tenant.is_refused("first", "NotAdmitted").await?;
        label_namespace(&tenant, json!({ "team": "a" })).await?;
        tenant.wait_for_ingress("first", &["10.31.5.0"]).await?;
        tenant.service_from("labeled", "second").await?;
        let message = tenant.is_refused("second", "QuotaExceeded").await?;
        ensure!(message.contains("at most 1 address "), "{message}");
        tenant
            .change_pool("labeled", json!({ "allocation": { "maxPerNamespace": 2 } }))
            .await?;
        tenant.wait_for_ingress("second", &["10.31.5.1"]).await?;
        label_namespace(&tenant, json!({ "team": null })).await?;
        tenant.is_refused("first", "NotAdmitted").await?;
        tenant.has_no_claim("10.31.5.0").await?;
        tenant.has_no_claim("10.31.5.1").await
    })
}
