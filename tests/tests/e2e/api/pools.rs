//! Capacity and conditions in AddressPool status.

use anyhow::{Context, Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::RECONCILE;
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::api::Patch;
use serde_json::{Value, json};

use super::shared::{with_sole_tenant, with_tenant};
use super::tenant::{Tenant, asking, merge};

async fn status(tenant: &Tenant, pool: &str) -> Result<Value> {
    let pool = tenant.pools().get(pool).await?;
    Ok(serde_json::to_value(pool.status.context("missing status")?)?)
}

/// Waits until a pool reports these total, assigned and available counts per family.
async fn counts(tenant: &Tenant, pool: &str, wanted: [[u64; 3]; 2]) -> Result<()> {
    eventually(RECONCILE, &format!("pool {pool} counts {wanted:?}"), async || {
        let status = status(tenant, pool).await?;
        let count = |family: &str| {
            ["total", "assigned", "available"].map(|word| status["capacity"][family][word].as_u64())
        };
        let counted = [count("ipv4"), count("ipv6")];
        ensure!(counted == wanted.map(|numbers| numbers.map(Some)), "got {status}");
        Ok(())
    })
    .await
}

/// Waits until a condition of a pool has this status, and returns its message.
async fn says(tenant: &Tenant, pool: &str, kind: &str, wanted: &str) -> Result<String> {
    eventually(
        RECONCILE,
        &format!("{kind} of pool {pool} is {wanted}"),
        async || {
            let status = status(tenant, pool).await?;
            let conditions = status["conditions"].as_array().context("missing conditions")?;
            let condition = conditions.iter().find(|condition| condition["type"] == kind);
            let condition = condition.with_context(|| format!("missing {kind}: {status}"))?;
            ensure!(condition["status"] == wanted, "got {condition}");
            Ok(condition["message"].as_str().unwrap_or_default().to_owned())
        },
    )
    .await
}

/// The reason of a condition of a pool.
async fn reason_of(tenant: &Tenant, pool: &str, kind: &str) -> Result<String> {
    let status = status(tenant, pool).await?;
    let conditions = status["conditions"].as_array().context("missing conditions")?;
    let condition = conditions.iter().find(|condition| condition["type"] == kind);
    let reason = condition.and_then(|condition| condition["reason"].as_str());
    Ok(reason
        .with_context(|| format!("missing {kind}: {status}"))?
        .to_owned())
}

#[test]
fn pool_status_tracks_capacity() -> Result<()> {
    with_sole_tenant("counted", async |tenant| {
        let spec = json!({ "addresses": ["10.22.0.0/30", "fd22::/126"], "quarantine": "3s" });
        tenant.pool("counted", spec).await?;
        counts(&tenant, "counted", [[4, 0, 4], [4, 0, 4]]).await?;
        let mut both = asking("counted");
        merge(
            &mut both,
            json!({ "spec": { "ipFamilyPolicy": "RequireDualStack" } }),
        );
        tenant.service("web", both).await?;
        counts(&tenant, "counted", [[4, 1, 3], [4, 1, 3]]).await?;
        let larger = json!({ "addresses": ["10.22.0.0/29", "fd22::/125"] });
        tenant.change_pool("counted", larger).await?;
        counts(&tenant, "counted", [[8, 1, 7], [8, 1, 7]]).await?;
        tenant.delete("web").await?;
        // Both addresses are quarantined before reuse.
        counts(&tenant, "counted", [[8, 0, 7], [8, 0, 7]]).await?;
        for address in ["10.22.0.0", "fd22::"] {
            tenant.claim_is(address, "Quarantined").await?;
        }
        counts(&tenant, "counted", [[8, 0, 8], [8, 0, 8]]).await?;
        // The controller repairs a status modified by another client.
        let patch = Patch::Merge(json!({ "status": { "capacity": { "ipv4": { "available": 3 } } } }));
        tenant
            .pools()
            .patch_status("counted", &Default::default(), &patch)
            .await?;
        counts(&tenant, "counted", [[8, 0, 8], [8, 0, 8]]).await?;
        let printed = tenant.pools().get("counted").await?;
        ensure!(
            printed.metadata.generation == Some(2),
            "the controller modified the spec: {:?}",
            printed.metadata
        );
        Ok(())
    })
}

#[test]
fn reports_invalid_entry_that_passes_admission() -> Result<()> {
    with_tenant("invalid", async |tenant| {
        // CEL cannot detect a reversed IPv6 range.
        let backwards = "fd22:1::9-fd22:1::1";
        tenant
            .pool("invalid", json!({ "addresses": [backwards, "10.22.1.0/31"] }))
            .await?;
        let message = says(&tenant, "invalid", "Ready", "False").await?;
        ensure!(
            message.contains("addresses[0]") && message.contains(backwards),
            "the message does not name the entry: {message}"
        );
        let events = [["Warning", "InvalidEntry"]];
        default_events(&tenant, "invalid", &events).await?;

        // Valid entries remain usable.
        tenant.service_from("invalid", "v4").await?;
        tenant.wait_for_ingress("v4", &["10.22.1.0"]).await?;
        let mut v6 = asking("invalid");
        merge(&mut v6, json!({ "spec": { "ipFamilies": ["IPv6"] } }));
        tenant.service("v6", v6).await?;
        tenant.is_refused("v6", "PoolExhausted").await?;

        let corrected = json!({ "addresses": ["fd22:1::1-fd22:1::9", "10.22.1.0/31"] });
        tenant.change_pool("invalid", corrected).await?;
        says(&tenant, "invalid", "Ready", "True").await?;
        tenant.wait_for_ingress("v6", &["fd22:1::1"]).await?;
        tenant.wait_for_ingress("v4", &["10.22.1.0"]).await?;
        default_events(
            &tenant,
            "invalid",
            &[["Warning", "InvalidEntry"], ["Normal", "Valid"]],
        )
        .await
    })
}

#[test]
fn overlapping_pools_report_each_other() -> Result<()> {
    with_tenant("overlap", async |tenant| {
        tenant
            .pool("overlap-z", json!({ "addresses": ["10.22.2.0/30"] }))
            .await?;
        says(&tenant, "overlap-z", "Overlap", "False").await?;
        // Creation timestamps have one-second resolution. The second pool must be newer, or it would win
        // the tie by name.
        let older = tenant.pools().get("overlap-z").await?.metadata.creation_timestamp;
        eventually(RECONCILE, "a younger pool", async || {
            let younger = tenant
                .pool("overlap-a", json!({ "addresses": ["10.22.2.2/31", "10.22.2.8"] }))
                .await?;
            if younger.metadata.creation_timestamp <= older {
                tenant.pools().delete("overlap-a", &Default::default()).await?;
                anyhow::bail!("it has the same age");
            }
            Ok(())
        })
        .await?;
        for (pool, other) in [("overlap-a", "overlap-z"), ("overlap-z", "overlap-a")] {
            let message = says(&tenant, pool, "Overlap", "True").await?;
            ensure!(message.contains(other), "{pool} names {other}: {message}");
        }
        default_events(&tenant, "overlap-z", &[["Warning", "Overlap"]]).await?;
        // The older pool has the common addresses.
        tenant.service_from("overlap-a", "younger").await?;
        tenant.wait_for_ingress("younger", &["10.22.2.8"]).await?;
        counts(&tenant, "overlap-z", [[4, 0, 4], [0, 0, 0]]).await?;
        counts(&tenant, "overlap-a", [[1, 1, 0], [0, 0, 0]]).await?;

        tenant
            .change_pool("overlap-z", json!({ "addresses": ["10.22.2.0/31"] }))
            .await?;
        for pool in ["overlap-a", "overlap-z"] {
            says(&tenant, pool, "Overlap", "False").await?;
        }
        counts(&tenant, "overlap-a", [[3, 1, 2], [0, 0, 0]]).await
    })
}

#[test]
fn pool_containing_node_address_warns_but_allocates() -> Result<()> {
    with_tenant("node-address", async |tenant| {
        tenant
            .pool("node-address", json!({ "addresses": ["10.22.3.0/31"] }))
            .await?;
        says(&tenant, "node-address", "Overlap", "False").await?;
        let nodes: Api<Node> = Api::all(tenant.client.clone());
        let node = json!({ "metadata": { "name": "node-address" } });
        nodes
            .create(&Default::default(), &serde_json::from_value(node)?)
            .await?;
        let addresses = json!([
            { "type": "InternalIP", "address": "10.22.3.1" },
            { "type": "InternalIP", "address": "10.22.99.1" },
        ]);
        let status = Patch::Merge(json!({ "status": { "addresses": addresses } }));
        nodes
            .patch_status("node-address", &Default::default(), &status)
            .await?;

        let message = says(&tenant, "node-address", "Overlap", "True").await?;
        assert_eq!(
            message,
            "The pool lists 10.22.3.1, the address of Node node-address. Add Node addresses to spec.exclude \
             to avoid an address conflict"
        );
        assert_eq!(
            reason_of(&tenant, "node-address", "Overlap").await?,
            "NodeAddress"
        );
        let warned = ["Warning", "NodeAddress"];
        default_events(&tenant, "node-address", &[warned]).await?;
        for (name, address) in [("s0", "10.22.3.0"), ("s1", "10.22.3.1")] {
            tenant.service_from("node-address", name).await?;
            tenant.wait_for_ingress(name, &[address]).await?;
        }

        nodes.delete("node-address", &Default::default()).await?;
        says(&tenant, "node-address", "Overlap", "False").await?;
        assert_eq!(reason_of(&tenant, "node-address", "Overlap").await?, "NoOverlap");
        default_events(&tenant, "node-address", &[warned, ["Normal", "NoOverlap"]]).await
    })
}

/// Events about objects without a namespace are in `default`.
async fn default_events(tenant: &Tenant, pool: &str, wanted: &[[&str; 2]]) -> Result<()> {
    let tenant = Tenant {
        namespace: "default".to_owned(),
        ..tenant.clone()
    };
    tenant.has_events("AddressPool", pool, wanted).await
}
