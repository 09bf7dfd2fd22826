//! Services that were written for Cilium's LB IPAM, also after an upgrade from a release that ignored their annotations.

use anyhow::{Result, ensure};
use ferrolb_crds::annotation::IGNORED_IPS;
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::RECONCILE;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::shared::{start_with, with_sole_tenant};
use super::tenant::{Tenant, merge};

const IPS: &str = "lbipam.cilium.io/ips";
const GATEWAY_IPS: &str = "io.cilium/lb-ipam-ips";
const KEY: &str = "lbipam.cilium.io/sharing-key";
const NAMESPACES: &str = "lbipam.cilium.io/sharing-cross-namespace";

/// Without leader election, a restarted controller reconciles immediately.
const FLAGS: [&str; 1] = ["--leader-elect=false"];

fn annotated(annotations: &Value) -> Value {
    json!({ "metadata": { "annotations": annotations } })
}

fn on_port(port: u16, annotations: &Value) -> Value {
    let mut service = annotated(annotations);
    merge(&mut service, json!({ "spec": { "ports": [{ "port": port }] } }));
    service
}

async fn wait_for_ignored(tenant: &Tenant, name: &str, value: &str) -> Result<()> {
    eventually(RECONCILE, &format!("{name} ignores {value:?}"), async || {
        let service = tenant.services().get(name).await?;
        let stored = service.annotations().get(IGNORED_IPS);
        ensure!(stored.is_some_and(|stored| stored == value), "got {stored:?}");
        Ok(())
    })
    .await
}

#[test]
fn the_sharing_key_works_within_ciliums_namespace_rules() -> Result<()> {
    with_sole_tenant("web", async |web| {
        let pool = json!({ "addresses": ["10.86.0.0/29"], "autoAssign": true, "sharing": "CrossNamespace" });
        web.pool("lan", pool).await?;
        let address = "10.86.0.5";
        let shared = json!({ IPS: address, KEY: "k" });
        web.service("http", on_port(80, &shared)).await?;
        web.wait_for_ingress("http", &[address]).await?;
        let older_spelling = json!({ "io.cilium/lb-ipam-sharing-key": "k" });
        web.service("https", on_port(443, &older_spelling)).await?;
        web.wait_for_ingress("https", &[address]).await?;

        let mail = Tenant::create(web.client.clone(), "mail").await?;
        let willing = json!({ IPS: address, KEY: "k", NAMESPACES: "web" });
        mail.service("smtp", on_port(25, &willing)).await?;
        let message = mail.is_told("smtp", "SharingRefused", Some(&[])).await?;
        let cause = format!("{NAMESPACES} of web/http does not list namespace mail");
        ensure!(message.contains(&cause), "{message}");

        web.change("http", annotated(&json!({ NAMESPACES: "dns,mail" })))
            .await?;
        web.change("https", annotated(&json!({ NAMESPACES: "*" })))
            .await?;
        mail.wait_for_ingress("smtp", &[address]).await?;
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_moves_the_address_and_an_upgrade_does_not() -> Result<()> {
    let (lab, controllers) = start_with(1, &FLAGS).await?;
    let tenant = Tenant::new(&lab, "edits").await?;
    tenant
        .pool(
            "lan",
            json!({ "addresses": ["10.86.0.0/27"], "autoAssign": true }),
        )
        .await?;
    for (name, port, address) in [
        ("gateway", 80, "10.86.0.0"),
        ("stale", 81, "10.86.0.1"),
        ("apart", 82, "10.86.0.2"),
    ] {
        tenant.service(name, on_port(port, &json!({}))).await?;
        tenant.wait_for_ingress(name, &[address]).await?;
    }
    for address in ["10.86.0.10", "10.86.0.11"] {
        tenant
            .change("gateway", annotated(&json!({ GATEWAY_IPS: address })))
            .await?;
        tenant.wait_for_ingress("gateway", &[address]).await?;
    }

    // Release 0.8.0 ignored these annotations, and did not write `IGNORED_IPS`.
    drop(controllers);
    let stale = json!({ IPS: "10.86.0.20", KEY: "k", IGNORED_IPS: null });
    tenant.change("stale", annotated(&stale)).await?;
    tenant
        .change("apart", annotated(&json!({ KEY: "k", IGNORED_IPS: null })))
        .await?;
    let controllers = lab.start_controller(1, &FLAGS).await?;
    wait_for_ignored(&tenant, "stale", "10.86.0.20").await?;
    wait_for_ignored(&tenant, "apart", "").await?;

    // An edit counts even if no controller sees it happen.
    drop(controllers);
    tenant
        .change("gateway", annotated(&json!({ GATEWAY_IPS: "10.86.0.12" })))
        .await?;
    let _controllers = lab.start_controller(1, &FLAGS).await?;
    tenant.wait_for_ingress("gateway", &["10.86.0.12"]).await?;
    tenant.wait_for_ingress("stale", &["10.86.0.1"]).await?;
    tenant.wait_for_ingress("apart", &["10.86.0.2"]).await?;

    // After any edit, the formerly ignored value is an ordinary request. This leader has written the Service before.
    tenant
        .change(
            "apart",
            annotated(&json!({ IPS: "10.86.0.21", IGNORED_IPS: null })),
        )
        .await?;
    wait_for_ignored(&tenant, "apart", "10.86.0.21").await?;
    tenant.change("apart", annotated(&json!({ IPS: null }))).await?;
    wait_for_ignored(&tenant, "apart", "").await?;
    tenant
        .change("apart", annotated(&json!({ IPS: "10.86.0.21" })))
        .await?;
    tenant.wait_for_ingress("apart", &["10.86.0.21"]).await?;
    Ok(())
}
