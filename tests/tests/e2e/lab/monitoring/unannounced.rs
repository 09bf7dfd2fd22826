//! Addresses that no node announces are reported on the Service, on the claim and in a metric.

use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::product::{Controller, NAMESPACE};
use ferrolb_tests::lab::{Lab, eventually, writes};
use ferrolb_tests::timeouts::SETTLING;
use kube::api::ListParams;
use serde_json::{Value, json};

use crate::tenant::{Tenant, asking};

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn unannounced_addresses_are_reported_until_they_recover() -> Result<()> {
        let lab = Lab::builder().bare_nodes(2).crds().start().await?;
        let controllers = lab.start_controller(1, &["--leader-elect=false"]).await?;
        let tenant = Tenant::new(&lab, "default").await?;
        let reported =
            async |status, reason| wait_reported(&lab, &tenant, &controllers[0], status, reason).await;
        let pool = json!({
            "addresses": ["192.0.2.200/32", "2001:db8::200/128"],
            "layer2": [{"name": "a", "interfaces": ["enp1s0"]}],
        });
        tenant.pool("nic", pool).await?;
        let mut service = asking("nic");
        service["spec"] = json!({"ipFamilyPolicy": "RequireDualStack"});
        tenant.service("web", service).await?;
        reported("False", "NoSpeaker").await?;

        lab.start_speakers(&[]).await?;
        reported("False", "NoInterface").await?;
        // Longer than the interval at which a speaker repeats its diagnosis.
        writes::wait_quiet(&lab.client(), Duration::from_secs(6), SETTLING).await?;

        let select = async |node: &str| {
            let selectors = json!([{"matchLabels": {"kubernetes.io/hostname": node}}]);
            tenant
                .change_pool(
                    "nic",
                    json!({"layer2": [{"name": "a", "nodeSelectors": selectors}]}),
                )
                .await
        };
        select("n1").await?;
        wait_cleared(&tenant).await?;

        // The only possible owner dies.
        lab.node("n1")?.kill_speaker()?;
        reported("False", "SpeakerDown").await?;
        select("n2").await?;
        wait_cleared(&tenant).await?;

        // The last speaker dies, and its name stays in the claims.
        lab.node("n2")?.kill_speaker()?;
        lab.apply(&daemon_set_without_pods().to_string())?;
        reported("Unknown", "NoSpeakerReady").await?;

        // The DaemonSet is deleted, and the next controller has never seen it.
        drop(controllers);
        lab.kubectl(["-n", NAMESPACE, "delete", "daemonset", "ferrolb-speaker"])?;
        let controllers = lab
            .start_controller(1, &["--leader-elect=false", "--expect-daemonset"])
            .await?;
        writes::wait_quiet(&lab.client(), Duration::from_secs(3), SETTLING).await?;
        wait_reported(&lab, &tenant, &controllers[0], "Unknown", "NoSpeakerReady").await?;

        tenant
            .change("web", json!({"spec": {"type": "ClusterIP"}}))
            .await?;
        wait_cleared(&tenant).await
    }
}

async fn wait_reported(
    lab: &Lab,
    tenant: &Tenant,
    controller: &Controller,
    status: &str,
    reason: &str,
) -> Result<()> {
    eventually(SETTLING, &format!("{reason} is reported"), async || {
        let sample = format!("ferrolb_controller_unannounced_addresses{{reason=\"{reason}\"}} 2\n");
        ensure!(
            controller.admin("/metrics").await?.body.contains(&sample),
            "no {sample}"
        );
        let found = condition(tenant).await?;
        ensure!(found["status"] == status && found["reason"] == reason, "{found}");
        let message = found["message"].to_string();
        ensure!(
            message.contains("192.0.2.200") && message.contains("2001:db8::200"),
            "{message}"
        );
        let events = tenant.events("Service", "web").await?;
        ensure!(
            events
                .iter()
                .any(|[kind, code, _]| kind == "Warning" && code == reason),
            "{events:?}"
        );
        let table = lab.kubectl(["get", "addressclaims"])?;
        ensure!(
            table
                .lines()
                .filter(|row| row.trim_end().ends_with(reason))
                .count()
                == 2,
            "{table}"
        );
        Ok(())
    })
    .await
}

async fn wait_cleared(tenant: &Tenant) -> Result<()> {
    eventually(SETTLING, "the conditions are removed", async || {
        let found = condition(tenant).await?;
        ensure!(found.is_null(), "{found}");
        for claim in tenant.claims().list(&ListParams::default()).await? {
            let conditions = claim.status.unwrap_or_default().conditions;
            ensure!(conditions.is_empty(), "{conditions:?}");
        }
        Ok(())
    })
    .await
}

async fn condition(tenant: &Tenant) -> Result<Value> {
    let status = tenant.services().get("web").await?.status.unwrap_or_default();
    let mut conditions = status.conditions.iter().flatten();
    Ok(json!(
        conditions.find(|condition| condition.type_ == "ferrolb.io/Announced")
    ))
}

fn daemon_set_without_pods() -> Value {
    let labels = json!({"app.kubernetes.io/name": "ferrolb", "app.kubernetes.io/component": "speaker"});
    let pod = json!({"nodeSelector": {"no": "node"}, "containers": [{"name": "speaker", "image": "unused"}]});
    json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet",
        "metadata": {"name": "ferrolb-speaker", "namespace": NAMESPACE, "labels": labels},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    })
}
