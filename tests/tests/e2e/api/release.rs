//! Address release.

use anyhow::{Result, ensure};
use serde_json::json;

use super::shared::with_tenant;
use super::tenant::{asking, condition, ingress_json};

#[test]
fn deleting_service_releases_its_addresses() -> Result<()> {
    with_tenant("deleted", async |tenant| {
        tenant
            .pool("deleted", json!({ "addresses": ["10.21.0.0", "fd21::"] }))
            .await?;
        let both = |mut change: serde_json::Value| {
            super::tenant::merge(
                &mut change,
                json!({ "spec": { "ipFamilyPolicy": "RequireDualStack" } }),
            );
            change
        };
        tenant.service("web", both(asking("deleted"))).await?;
        tenant.wait_for_ingress("web", &["10.21.0.0", "fd21::"]).await?;
        tenant.service("next", both(asking("deleted"))).await?;
        let message = tenant.is_refused("next", "PoolExhausted").await?;
        ensure!(message.contains("deleted"), "{message}");
        tenant.delete("web").await?;
        tenant.wait_for_ingress("next", &["10.21.0.0", "fd21::"]).await?;
        tenant.delete("next").await?;
        for address in ["10.21.0.0", "fd21::"] {
            tenant.has_no_claim(address).await?;
        }
        Ok(())
    })
}

#[test]
fn changing_service_type_clears_status_and_annotation() -> Result<()> {
    with_tenant("retyped", async |tenant| {
        tenant
            .pool("retyped", json!({ "addresses": ["10.21.2.0/31"] }))
            .await?;
        tenant.service_from("retyped", "web").await?;
        let before = tenant.wait_for_ingress("web", &["10.21.2.0"]).await?;
        let foreign = json!({
            "type": "example.com/Checked", "status": "True", "reason": "Checked", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        });
        let mut conditions = before
            .status
            .and_then(|status| status.conditions)
            .unwrap_or_default();
        conditions.push(serde_json::from_value(foreign)?);
        tenant
            .change_status("web", json!({ "conditions": conditions }))
            .await?;

        // As kubectl would: allocateLoadBalancerNodePorts may not stay without the type.
        let change = json!({ "spec": { "type": "ClusterIP", "allocateLoadBalancerNodePorts": null } });
        tenant.change("web", change).await?;
        tenant.has_no_claim("10.21.2.0").await?;
        let service = tenant.services().get("web").await?;
        ensure!(
            condition(&service).is_none(),
            "the condition remains: {:?}",
            condition(&service)
        );
        assert_eq!(ingress_json(&service), json!([]));
        let annotations = service.metadata.annotations.clone().unwrap_or_default();
        ensure!(
            !annotations.contains_key("ferrolb.io/allocated-from-pool"),
            "the annotation remains: {annotations:?}"
        );
        let left = service
            .status
            .and_then(|status| status.conditions)
            .unwrap_or_default();
        let types: Vec<&str> = left.iter().map(|condition| condition.type_.as_str()).collect();
        assert_eq!(
            types,
            ["example.com/Checked"],
            "third-party conditions must remain"
        );

        // Change the type back.
        let change = json!({ "spec": { "type": "LoadBalancer", "allocateLoadBalancerNodePorts": false } });
        tenant.change("web", change).await?;
        tenant.wait_for_ingress("web", &["10.21.2.0"]).await?;
        Ok(())
    })
}
