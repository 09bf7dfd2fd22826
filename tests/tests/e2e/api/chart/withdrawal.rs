//! What `withdrawEndpoints` lets the controller write.

use anyhow::{Result, ensure};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::timeouts::REACTION;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::{client_with, install, policies_are_stored_as_rendered, render};

fn ready(status: &str, reason: Option<&str>) -> Value {
    json!({"metadata": {}, "status": {"conditions": [{"type": "Ready", "status": status, "reason": reason}]}})
}

#[test]
fn is_off_by_default() -> Result<()> {
    let (off, on) = (render(&[])?, render(&["--set=withdrawEndpoints={*}"])?);
    for text in [
        "pods/status",
        "kube-node-lease",
        "FERROLB_WITHDRAW_ENDPOINTS",
        "FERROLB_REPORT_SILENT_PEERS",
    ] {
        ensure!(on.contains(text) && !off.contains(text), "{text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_may_only_withdraw_a_pod_and_undo_that() -> Result<()> {
    let lab = install(&["--set=withdrawEndpoints={default}"]).await;
    policies_are_stored_as_rendered(&lab)?;
    lab.wait_service_account("default").await?;
    lab.kubectl(["run", "web", "--image=web"])?;
    let controller = client_with(&lab, "ferrolb-controller", &[]).await;
    let set = async |patch: &Value| {
        let pods = Api::<Pod>::default_namespaced(lab.client());
        pods.patch_status("web", &PatchParams::default(), &Patch::Strategic(patch))
            .await
    };
    let attempt = async |namespace: &str, patch: &Value| {
        let (pods, params) = (
            Api::<Pod>::namespaced(controller.clone(), namespace),
            PatchParams::default().dry_run(),
        );
        pods.patch_status("web", &params, &Patch::Strategic(patch))
            .await
            .map(drop)
    };
    let is_refused = async |namespace: &str, patch: &Value, text: &str| {
        let result = attempt(namespace, patch).await;
        ensure!(
            result
                .as_ref()
                .is_err_and(|error| error.to_string().contains(text)),
            "{patch}: {result:?}"
        );
        Ok(())
    };
    let (withdraw, restore) = (ready("False", Some("EndpointWithdrawn")), ready("True", None));
    let unready = ready("False", Some("ContainersNotReady"));

    set(&restore).await?;
    eventually(REACTION, "the policy applies", || {
        is_refused("default", &unready, "or undo that")
    })
    .await?;
    attempt("default", &withdraw).await?;
    is_refused("kube-system", &withdraw, "cannot patch").await?;
    let two_conditions = json!([withdraw["status"]["conditions"][0], {"type": "Other", "status": "True"}]);
    for (part, field, value, text) in [
        ("metadata", "labels", json!({"run": "other"}), "no other metadata"),
        ("metadata", "labels", json!(null), "no other metadata"),
        ("metadata", "annotations", json!({"a": "b"}), "no other metadata"),
        ("status", "podIP", json!("192.0.2.9"), "no other status"),
        ("status", "phase", json!("Failed"), "no other status"),
        ("status", "conditions", two_conditions, "no other condition"),
    ] {
        let mut patch = withdraw.clone();
        patch[part][field] = value;
        is_refused("default", &patch, text).await?;
    }
    set(&withdraw).await?;
    attempt("default", &restore).await?;
    set(&unready).await?;
    is_refused("default", &restore, "or undo that").await?;
    is_refused("default", &withdraw, "or undo that").await
}
