//! Address allocation, and the resulting Service status, claim and Events.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::RECONCILE;
use serde_json::{Value, json};

use super::shared::{with_sole_tenant, with_tenant};
use super::tenant::{asking, condition, merge, version};

#[test]
fn claim_is_written_before_service_status() -> Result<()> {
    with_sole_tenant("shown", async |tenant| {
        tenant
            .pool("shown", json!({ "addresses": ["10.20.0.0/30"] }))
            .await?;
        tenant.service_from("shown", "web").await?;
        let service = tenant.wait_for_ingress("web", &["10.20.0.0"]).await?;

        let reported = condition(&service).context("no condition")?;
        assert_eq!(
            (reported.status.as_str(), reported.reason.as_str()),
            ("True", "Assigned")
        );
        assert_eq!(reported.message, "10.20.0.0 from pool shown");
        let annotations = service.metadata.annotations.clone().unwrap_or_default();
        assert_eq!(annotations["ferrolb.io/allocated-from-pool"], "shown");

        let claim = tenant.claim("10.20.0.0").await?.context("no claim")?;
        ensure!(
            version(&claim)? < version(&service)?,
            "the claim was written at {}, after the status at {}",
            version(&claim)?,
            version(&service)?
        );
        assert_eq!(
            claim.metadata.labels.clone().unwrap_or_default()["ferrolb.io/pool"],
            "shown"
        );
        let mut spec = serde_json::to_value(&claim.spec)?;
        ensure!(spec["stateSince"].is_string(), "stateSince is missing: {spec}");
        spec["stateSince"] = Value::Null;
        let expected = json!({
            "address": "10.20.0.0", "pool": "shown", "state": "Held", "stateSince": null, "heldBy": "shown/web",
            "conflictDetection": "Probe",
            "holders": [{
                "namespace": "shown", "name": "web", "uid": service.metadata.uid,
                "ports": [{ "protocol": "TCP", "port": 80 }],
                "externalTrafficPolicy": "Cluster", "advertisements": ["default"],
            }],
        });
        assert_eq!(spec, expected);
        tenant
            .has_events("Service", "web", &[["Normal", "Assigned"]])
            .await
    })
}

#[test]
fn allocates_for_every_family_policy_ipv4_first() -> Result<()> {
    with_tenant("families", async |tenant| {
        tenant
            .pool(
                "families-both",
                json!({ "addresses": ["10.20.1.0/28", "fd20:1::/124"] }),
            )
            .await?;
        tenant
            .pool("families-v4", json!({ "addresses": ["10.20.1.16/28"] }))
            .await?;
        let cases = [
            (
                "v4",
                "families-both",
                "SingleStack",
                vec!["IPv4"],
                vec!["10.20.1.0"],
            ),
            (
                "v6",
                "families-both",
                "SingleStack",
                vec!["IPv6"],
                vec!["fd20:1::"],
            ),
            (
                "both",
                "families-both",
                "RequireDualStack",
                vec!["IPv4", "IPv6"],
                vec!["10.20.1.1", "fd20:1::1"],
            ),
            (
                "v6-first",
                "families-both",
                "RequireDualStack",
                vec!["IPv6", "IPv4"],
                vec!["10.20.1.2", "fd20:1::2"],
            ),
            (
                "prefers",
                "families-both",
                "PreferDualStack",
                vec!["IPv6", "IPv4"],
                vec!["10.20.1.3", "fd20:1::3"],
            ),
            (
                "takes-one",
                "families-v4",
                "PreferDualStack",
                vec!["IPv6", "IPv4"],
                vec!["10.20.1.16"],
            ),
        ];
        for (name, pool, policy, families, addresses) in cases {
            let mut change = asking(pool);
            merge(
                &mut change,
                json!({ "spec": { "ipFamilyPolicy": policy, "ipFamilies": families } }),
            );
            tenant.service(name, change).await?;
            tenant.wait_for_ingress(name, &addresses).await?;
        }
        let mut change = asking("families-v4");
        merge(
            &mut change,
            json!({ "spec": { "ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"] } }),
        );
        tenant.service("needs-both", change).await?;
        tenant.is_refused("needs-both", "NoDualStackPool").await?;
        Ok(())
    })
}

#[test]
fn honors_every_way_to_request_an_address_or_a_pool() -> Result<()> {
    with_tenant("asked", async |tenant| {
        tenant
            .pool("asked", json!({ "addresses": ["10.20.2.0/28"] }))
            .await?;
        let field = json!({ "spec": { "loadBalancerIP": "10.20.2.10" } });
        tenant.service("field", field).await?;
        tenant.wait_for_ingress("field", &["10.20.2.10"]).await?;

        let cases = [
            ("ferrolb.io/load-balancer-ips", "10.20.2.11", "10.20.2.11"),
            ("metallb.io/loadBalancerIPs", "10.20.2.12", "10.20.2.12"),
            ("metallb.universe.tf/loadBalancerIPs", "10.20.2.13", "10.20.2.13"),
            ("ferrolb.io/address-pool", "asked", "10.20.2.0"),
            ("metallb.io/address-pool", "asked", "10.20.2.1"),
            ("metallb.universe.tf/address-pool", "asked", "10.20.2.2"),
        ];
        for (number, (key, value, address)) in cases.into_iter().enumerate() {
            let name = format!("s{number}");
            let request = json!({ "metadata": { "annotations": { key: value } } });
            tenant.service(&name, request).await?;
            tenant.wait_for_ingress(&name, &[address]).await.context(key)?;
        }
        Ok(())
    })
}

#[test]
fn node_ports_are_neither_needed_nor_added() -> Result<()> {
    with_tenant("ports", async |tenant| {
        tenant
            .pool("ports", json!({ "addresses": ["10.20.5.0/30"] }))
            .await?;
        tenant.service_from("ports", "without").await?;
        let service = tenant.wait_for_ingress("without", &["10.20.5.0"]).await?;
        let ports = serde_json::to_value(service.spec.context("no spec")?.ports)?;
        ensure!(ports[0].get("nodePort").is_none(), "{ports}");

        let mut change = asking("ports");
        merge(
            &mut change,
            json!({ "spec": { "allocateLoadBalancerNodePorts": true } }),
        );
        tenant.service("with", change).await?;
        let service = tenant.wait_for_ingress("with", &["10.20.5.1"]).await?;
        let ports = serde_json::to_value(service.spec.context("no spec")?.ports)?;
        ensure!(ports[0]["nodePort"].is_number(), "{ports}");
        Ok(())
    })
}

#[test]
fn repairs_status_modified_by_another_client() -> Result<()> {
    with_tenant("repaired", async |tenant| {
        tenant
            .pool("repaired", json!({ "addresses": ["10.20.6.0/30"] }))
            .await?;
        tenant.service_from("repaired", "web").await?;
        tenant.wait_for_ingress("web", &["10.20.6.0"]).await?;
        let edits = [
            json!({ "loadBalancer": null }),
            json!({ "loadBalancer": { "ingress": [{ "ip": "10.20.6.3" }] } }),
            json!({ "loadBalancer": { "ingress": [{ "hostname": "elsewhere.example" }] } }),
        ];
        for edit in edits {
            tenant.change_status("web", edit).await?;
            tenant.wait_for_ingress("web", &["10.20.6.0"]).await?;
        }
        // The repair preserves third-party conditions.
        let foreign = json!({
            "type": "example.com/Checked", "status": "True", "reason": "Checked", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        });
        let service = tenant
            .change_status("web", json!({ "conditions": [foreign] }))
            .await?;
        ensure!(condition(&service).is_none(), "the edit has removed ours");
        eventually(RECONCILE, "our condition is back, beside the other", async || {
            let service = tenant.services().get("web").await?;
            let conditions = service
                .status
                .and_then(|status| status.conditions)
                .unwrap_or_default();
            let types: BTreeSet<&str> = conditions
                .iter()
                .map(|condition| condition.type_.as_str())
                .collect();
            let wanted = BTreeSet::from(["example.com/Checked", "ferrolb.io/AddressAssigned"]);
            ensure!(types == wanted, "there are {types:?}");
            Ok(())
        })
        .await
    })
}

#[test]
fn never_modifies_service_of_another_class() -> Result<()> {
    with_tenant("classes", async |tenant| {
        tenant
            .pool("classes", json!({ "addresses": ["10.20.7.0/30"] }))
            .await?;
        let classed = |class: &str| {
            let mut change = asking("classes");
            merge(&mut change, json!({ "spec": { "loadBalancerClass": class } }));
            change
        };
        let foreign = tenant.service("foreign", classed("example.com/other")).await?;
        tenant.service("ours", classed("ferrolb.io/layer2")).await?;
        // This Service was created later, so its allocation proves that the controller has seen `foreign`.
        tenant.wait_for_ingress("ours", &["10.20.7.0"]).await?;
        let now = tenant.services().get("foreign").await?;
        assert_eq!(
            now.metadata.resource_version, foreign.metadata.resource_version,
            "the object was modified"
        );
        assert_eq!(
            tenant.events("Service", "foreign").await?,
            Vec::<[String; 3]>::new()
        );
        Ok(())
    })
}
