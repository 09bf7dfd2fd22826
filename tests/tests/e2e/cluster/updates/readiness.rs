//! Pod readiness and its effect on rolling updates.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::{Lab, eventually, throughout};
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

    let reporting = async || {
        let mut nodes = Vec::new();
        for node in lab.nodes() {
            let page = node.speaker_admin("/readyz").await?;
            let lists = ["list of AddressClaims", "list of AddressPools", "list of Nodes"];
            if page.status == 503 && lists.iter().all(|list| page.body.contains(list)) {
                nodes.push(node.name());
            }
        }
        ensure!(nodes.len() == 1, "these miss their lists: {nodes:?}");
        Ok(())
    };
    eventually(SETTLING, "a new speaker reports its missing lists", reporting).await?;
    // Long enough for the next node's turn and its first readiness probe.
    throughout(Duration::from_secs(30), "the update waits", async || {
        let now = fixtures::pods(lab, "speaker").await?;
        let serving = now
            .iter()
            .filter(|pod| fixtures::is_ready(pod) && pod.metadata.deletion_timestamp.is_none());
        let kept = serving
            .filter(|pod| old.iter().any(|it| it.uid() == pod.uid()))
            .count();
        ensure!(kept == 2, "{kept} old speakers are Ready");
        Ok(())
    })
    .await?;

    right.metadata.resource_version = None;
    right.metadata.uid = None;
    bindings.create(&PostParams::default(), &right).await?;
    fixtures::wait_rolled_out(lab, "daemonset/ferrolb-speaker")
}
