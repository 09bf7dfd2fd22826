//! The controller allocates no address that the control plane pods announce.

use anyhow::{Result, ensure};
use ferrolb_crds::control_plane::{ADDRESSES_ANNOTATION, NAME, NAMESPACE};
use ferrolb_tests::lab::eventually;
use ferrolb_tests::lab::product::Controller;
use ferrolb_tests::timeouts::RECONCILE;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{DeleteParams, PostParams};
use serde_json::json;

use super::shared::start_with;
use super::tenant::Tenant;

#[tokio::test(flavor = "multi_thread")]
async fn control_plane_vip_is_skipped_and_refused_even_without_its_pod() -> Result<()> {
    let (lab, mut controllers) = start_with(1, &["--leader-elect=false"]).await?;
    let controller = &mut controllers[0];
    let tenant = Tenant::new(&lab, "vip").await?;
    tenant
        .pool("vip", json!({ "addresses": ["10.80.0.0/29"] }))
        .await?;
    lab.wait_service_account(NAMESPACE).await?;
    let pods: Api<Pod> = Api::namespaced(lab.client(), NAMESPACE);

    // A restarted controller finds these pods and a pending Service in its first lists.
    controller.kill()?;
    create_pod(&pods, "n1", NAME, "10.80.0.0").await?;
    create_pod(&pods, "unrelated", "other", "10.80.0.1").await?;
    tenant.service_from("vip", "first").await?;
    controller.start()?;
    tenant.wait_for_ingress("first", &["10.80.0.1"]).await?;

    // The second pod proves that the watch has passed the deletion.
    pods.delete("n1", &DeleteParams::default()).await?;
    create_pod(&pods, "n2", NAME, "nonsense,10.80.0.2").await?;
    wait_excluded(controller, &["10.80.0.0", "10.80.0.2"]).await?;
    tenant.service_from("vip", "second").await?;
    tenant.wait_for_ingress("second", &["10.80.0.3"]).await?;

    let request = json!({ "spec": { "loadBalancerIP": "10.80.0.0" } });
    tenant.service("requesting", request).await?;
    let message = tenant.is_refused("requesting", "AddressInUse").await?;
    for words in ["10.80.0.0 is the control plane VIP", NAME, NAMESPACE] {
        ensure!(message.contains(words), "{message}");
    }

    // As the message says, a restart frees an address that no pod has.
    controller.kill()?;
    controller.start()?;
    tenant.wait_for_ingress("requesting", &["10.80.0.0"]).await?;
    Ok(())
}

async fn create_pod(pods: &Api<Pod>, name: &str, app: &str, addresses: &str) -> Result<()> {
    let pod = json!({
        "metadata": {
            "name": name,
            "labels": { "app.kubernetes.io/name": app },
            "annotations": { ADDRESSES_ANNOTATION: addresses },
        },
        "spec": { "containers": [{ "name": "main", "image": "unused" }] },
    });
    pods.create(&PostParams::default(), &serde_json::from_value(pod)?)
        .await?;
    Ok(())
}

async fn wait_excluded(controller: &Controller, addresses: &[&str]) -> Result<()> {
    eventually(RECONCILE, "the controller knows the addresses", async || {
        let state = controller.state().await?;
        ensure!(state["controlPlaneVips"] == json!(addresses), "{state}");
        Ok(())
    })
    .await
}
