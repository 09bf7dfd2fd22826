//! Pod readiness and its effect on rolling updates.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::timeouts::SETTLING;
use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kube::api::{DeleteParams, PostParams};
use kube::{Api, ResourceExt};

use crate::cluster::fixtures;

pub(super) async fn one_leads_and_both_are_ready(lab: &Lab) -> Result<()> {
    let pods = fixtures::pods(lab, "controller").await?;
    ensure!(pods.len() == 2, "there are {} controllers", pods.len());
    let mut leading = Vec::new();
    for pod in &pods {
        ensure!(fixtures::is_ready(pod), "{} is not Ready", pod.name_any());
        let ready = fixtures::controller_page(lab, &pod.name_any(), "/readyz")?;
        ensure!(ready == "ok\n", "{} says {ready}", pod.name_any());
        let metrics = fixtures::controller_page(lab, &pod.name_any(), "/metrics")?;
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix("ferrolb_controller_leading "));
        leading.push(value.context("the leader metric is missing")?.to_owned());
    }
    leading.sort();
    ensure!(leading == ["0", "1"], "expected one leader: {leading:?}");
    Ok(())
}

/// A new speaker without read permissions stays unready and blocks the rollout.
pub(super) async fn a_speaker_without_its_lists_holds_an_update_up(lab: &Lab) -> Result<()> {
    let bindings: Api<ClusterRoleBinding> = Api::all(lab.client());
    let mut right = bindings.get("ferrolb-speaker").await?;
    bindings
        .delete("ferrolb-speaker", &DeleteParams::default())
        .await?;
    let old = fixtures::pods(lab, "speaker").await?;
    let update = ["rollout", "restart", "daemonset/ferrolb-speaker"];
    lab.kubectl(["-n", chart::NAMESPACE].iter().chain(&update))?;

    let fresh = eventually(SETTLING, "a new speaker reports its missing lists", async || {
        let now = fixtures::pods(lab, "speaker").await?;
        let fresh = now
            .iter()
            .find(|pod| old.iter().all(|other| other.name_any() != pod.name_any()));
        let fresh = fresh.context("no new pod")?;
        let node = fresh.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        let page = lab.node(node.context("it is on no node")?)?;
        let page = page.speaker_admin("/readyz").await?;
        for missing in ["list of AddressClaims", "list of AddressPools", "list of Nodes"] {
            ensure!(
                page.status == 503 && page.body.contains(missing),
                "got {} {}",
                page.status,
                page.body
            );
        }
        Ok(fresh.clone())
    })
    .await?;
    // Allow time for several readiness probes, and for the rollout to advance if it is not blocked.
    let watched = eventually(Duration::from_secs(6), "the update goes on", async || {
        let now = fixtures::pods(lab, "speaker").await?;
        let ready = now.iter().filter(|pod| fixtures::is_ready(pod)).count();
        let is_fresh_ready = now
            .iter()
            .any(|pod| pod.name_any() == fresh.name_any() && fixtures::is_ready(pod));
        ensure!(
            is_fresh_ready || ready < 2,
            "{ready} old speakers are Ready, the new one is not"
        );
        Ok(())
    })
    .await;
    ensure!(
        watched.is_err(),
        "the update did not wait for {}",
        fresh.name_any()
    );

    right.metadata.resource_version = None;
    right.metadata.uid = None;
    bindings.create(&PostParams::default(), &right).await?;
    fixtures::wait_rolled_out(lab, "daemonset/ferrolb-speaker")
}
