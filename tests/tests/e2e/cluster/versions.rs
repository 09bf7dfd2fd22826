//! A release's life cycle on the supported versions of Kubernetes and Helm.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart::{NAMESPACE, RELEASE};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::artifacts::Artifacts;
use ferrolb_tests::release::Release;
use serde_json::json;

use super::upgrade::rollout;
use super::{crds, fixtures};

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn oldest_kubernetes_and_oldest_helm_3() -> Result<()> {
        install_upgrade_and_uninstall("oldest-helm-3").await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn newest_helm_3() -> Result<()> {
        upgrade_each_release(Artifacts::from_env()?.version("newest-helm-3")?).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn oldest_helm_4() -> Result<()> {
        install_upgrade_and_uninstall("oldest-helm-4").await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn selected_kubernetes_and_newest_helm_4() -> Result<()> {
        upgrade_each_release(Artifacts::from_env()?).await
    }
}

async fn install_upgrade_and_uninstall(version: &str) -> Result<()> {
    let lab = start(Artifacts::from_env()?.version(version)?).await?;
    fixtures::install(&lab, &[rollout::VALUES, "--set=datapath.enabled=true"])?;
    serve(&lab, "web").await?;
    wait_steered(&lab, "web")?;
    // Kubernetes 1.31 rejects the CRDs of 0.1.0, so outdate the current ones instead.
    lab.kubectl([
        "patch",
        "crd/addresspools.ferrolb.io",
        "crd/addressclaims.ferrolb.io",
        "--type=json",
        r#"--patch=[{"op": "remove", "path": "/spec/versions/0/additionalPrinterColumns"}]"#,
    ])?;
    crds::upgrade(&lab, &[])?;
    uninstall(&lab).await
}

async fn upgrade_each_release(artifacts: Artifacts) -> Result<()> {
    for release in Release::all() {
        upgrade(artifacts.clone(), &release).await.context(release.name)?;
    }
    Ok(())
}

async fn upgrade(artifacts: Artifacts, release: &Release) -> Result<()> {
    let lab = start(artifacts).await?;
    let datapath = release.has("proxy").then_some("--set=datapath.enabled=true");
    rollout::install(&lab, release, datapath.as_slice())?;
    let addresses = serve(&lab, "web").await?;

    // The reused values lack every newer key, and still select the old images.
    lab.helm([
        "upgrade",
        RELEASE,
        "charts/ferrolb",
        "-n",
        NAMESPACE,
        "--reuse-values",
    ])?;
    rollout::wait_rolled_out(&lab)?;
    rollout::upgrade(&lab, &["--reuse-values", "--set=image.tag="])?;
    rollout::wait_rolled_out(&lab)?;
    serve(&lab, "upgraded").await?;
    if datapath.is_some() {
        wait_steered(&lab, "upgraded")?;
    }

    lab.helm(["rollback", RELEASE, "1", "-n", NAMESPACE])?;
    rollout::wait_rolled_out(&lab)?;
    assert_eq!(lab.wait_addresses("web", 2).await?, addresses);
    uninstall(&lab).await
}

async fn start(artifacts: Artifacts) -> Result<Lab> {
    let lab = Lab::builder().pod_nodes(1).start_with(artifacts).await?;
    println!("{}{}", lab.kubectl(["version"])?, lab.helm(["version"])?);
    fixtures::run_web(&lab, &["n1"])?;
    Ok(lab)
}

async fn serve(lab: &Lab, service: &str) -> Result<Vec<IpAddr>> {
    lab.create_load_balancer(service, json!({"selector": {"app": "web"}}))
        .await?;
    let addresses = lab.wait_addresses(service, 2).await?;
    fixtures::wait_served(lab, &addresses).await?;
    // Recording the owner passes the admission policy only if the token names the node.
    fixtures::wait_owned_by(lab, &addresses, "n1").await?;
    Ok(addresses)
}

fn wait_steered(lab: &Lab, service: &str) -> Result<()> {
    let condition = "--for=condition=ferrolb.io/Datapath";
    lab.kubectl(["wait", "service", service, condition, "--timeout=60s"])?;
    Ok(())
}

async fn uninstall(lab: &Lab) -> Result<()> {
    let claims = fixtures::claims(lab).await?.len();
    fixtures::uninstall(lab)?;
    ensure!(crds::are_current(lab)?, "the CRDs changed");
    assert_eq!(fixtures::claims(lab).await?.len(), claims);
    Ok(())
}
