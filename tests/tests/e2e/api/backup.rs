//! Restoring a backup of objects that drops UIDs and status.

use anyhow::{Context, Result, ensure};
use kube::api::PostParams;
use serde_json::{Value, json};

use super::shared::with_tenant;

#[test]
fn restored_services_keep_their_addresses() -> Result<()> {
    with_tenant("backup", async |tenant| {
        tenant
            .pool("backup", json!({ "addresses": ["10.78.0.0/29"] }))
            .await?;
        let names = [
            ("zeta", "10.78.0.0"),
            ("mid", "10.78.0.1"),
            ("alpha", "10.78.0.2"),
        ];
        let mut saved = Vec::new();
        for (name, address) in names {
            tenant.service_from("backup", name).await?;
            let service = tenant.wait_for_ingress(name, &[address]).await?;
            saved.push(json!({ "metadata": { "annotations": service.metadata.annotations } }));
        }
        let mut claim = json!(tenant.claim_is("10.78.0.1", "Held").await?);
        claim["metadata"] = json!({ "name": "10.78.0.1" });
        for (name, address) in names {
            tenant.delete(name).await?;
            tenant.has_no_claim(address).await?;
        }

        // Without a quarantine, an ordinary claim of a missing Service is deleted at once.
        tenant
            .claims()
            .create(&PostParams::default(), &serde_json::from_value(claim)?)
            .await?;
        tenant.service("alpha", saved[2].clone()).await?;
        tenant.wait_for_ingress("alpha", &["10.78.0.2"]).await?;
        tenant.service("zeta", saved[0].clone()).await?;
        tenant.wait_for_ingress("zeta", &["10.78.0.0"]).await?;
        tenant.service("copy", saved[1].clone()).await?;
        let copy = tenant.wait_for_ingress("copy", &["10.78.0.3"]).await?;
        assert_eq!(
            json!(copy)["metadata"]["annotations"]["status.ferrolb.io/addresses"],
            "backup/copy=10.78.0.3"
        );
        // This one comes from Git, without the record.
        tenant.service_from("backup", "mid").await?;
        tenant.wait_for_ingress("mid", &["10.78.0.1"]).await?;

        tenant
            .change_pool("backup", json!({ "exclude": ["10.78.0.1"] }))
            .await?;
        let moved = json!(tenant.wait_for_ingress("mid", &["10.78.0.4"]).await?);
        let mut conditions = moved["status"]["conditions"].as_array().into_iter().flatten();
        let is_renumbered = |condition: &&Value| condition["type"] == "ferrolb.io/Renumbered";
        let condition = conditions
            .find(is_renumbered)
            .context("the renumbering is not recorded")?;
        ensure!(condition["reason"] == "AddressNotInPool", "{condition}");
        Ok(())
    })
}
