//! Services with `spec.externalIPs`, which gateway controllers set.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::RECONCILE;
use serde_json::json;

use super::shared::with_tenant;

#[test]
fn external_ips_are_a_request_or_get_a_warning() -> Result<()> {
    with_tenant("external", async |tenant| {
        let requesting = |address| json!({ "spec": { "loadBalancerIP": address } });
        let listing = |address| json!({ "spec": { "externalIPs": [address] } });
        tenant
            .pool("external", json!({ "addresses": ["10.79.0.0/29"] }))
            .await?;
        // The controller must know the pool before it sees the Service.
        tenant.service("first", requesting("10.79.0.0")).await?;
        tenant.wait_for_ingress("first", &["10.79.0.0"]).await?;
        tenant.service("gateway", listing("10.79.0.5")).await?;
        tenant.wait_for_ingress("gateway", &["10.79.0.5"]).await?;

        tenant.change("gateway", listing("10.79.0.6")).await?;
        eventually(RECONCILE, "the Service has a Warning", async || {
            let found = tenant.events("Service", "gateway").await?;
            let is_warning =
                |[type_, reason, _]: &[String; 3]| type_ == "Warning" && reason == "ExternalIPIgnored";
            ensure!(found.iter().any(is_warning), "got {found:?}");
            Ok(())
        })
        .await?;
        tenant.service("other", requesting("10.79.0.6")).await?;
        let message = tenant.is_refused("other", "AddressInUse").await?;
        ensure!(
            message.contains("spec.externalIPs of Service external/gateway"),
            "{message}"
        );
        tenant.wait_for_ingress("gateway", &["10.79.0.5"]).await?;
        Ok(())
    })
}
