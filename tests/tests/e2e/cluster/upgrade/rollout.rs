//! Installs, upgrades and rolls back the chart, and pauses the speakers' rollout in between.

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart::{NAMESPACE, RELEASE};
use ferrolb_tests::lab::{Lab, eventually};
use ferrolb_tests::release::{Release, record};
use ferrolb_tests::timeouts::SETTLING;
use kube::ResourceExt;

use crate::cluster::crds;
use crate::cluster::fixtures;

/// The user's values, passed to both versions of the chart.
pub(in crate::cluster) const VALUES: &str = r#"--set-json=addressPools=[{"name": "home",
    "addresses": ["192.0.2.200-192.0.2.219", "2001:db8::200/120"]}]"#;

const SPEAKERS: &str = "--selector=app.kubernetes.io/component=speaker";

/// A DaemonSet cannot be paused. Denying the deletion of labeled pods has the same effect and
/// needs no change to the chart.
const HOLD_POLICY: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: hold-rollout}
spec:
  matchConstraints:
    objectSelector: {matchLabels: {hold: "true"}}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [DELETE], resources: [pods]}]
  validations: [{expression: "false"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: hold-rollout}
spec: {policyName: hold-rollout, validationActions: [Deny]}
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    /// A release.
    Old,
    /// The working tree.
    New,
}

/// Installs a release's own chart and images.
pub(in crate::cluster) fn install(lab: &Lab, release: &Release, flags: &[&str]) -> Result<()> {
    record::load_images(lab, release)?;
    let chart = lab.artifacts().release(release)?.join("source/charts/ferrolb");
    let chart = chart.display().to_string();
    let tag = format!("--set-string=image.tag={}", release.commit);
    let install = ["install", RELEASE, &chart, "--create-namespace", VALUES, &tag];
    helm(lab, &[&install, flags].concat())?;
    wait_rolled_out(lab)
}

/// Keeps the current speaker pods until [`replace_speaker`] or [`resume`] releases them.
pub(super) async fn hold_speakers(lab: &Lab) -> Result<()> {
    lab.apply(HOLD_POLICY)?;
    kubectl(lab, &["label", "pods", SPEAKERS, "hold=true"])?;
    eventually(SETTLING, "the admission policy is enforced", async || {
        let deleted = kubectl(lab, &["delete", "pods", SPEAKERS, "--dry-run=server"]);
        let error = deleted.err().context("the pods can be deleted")?;
        ensure!(format!("{error:#}").contains("hold-rollout"), error);
        Ok(())
    })
    .await
}

/// Upgrades to the working tree with a plain `helm upgrade`, which also upgrades the CRDs if they differ.
pub(in crate::cluster) fn upgrade(lab: &Lab, flags: &[&str]) -> Result<()> {
    if crds::are_current(lab)? {
        helm(lab, &[&["upgrade", RELEASE, "charts/ferrolb"], flags].concat()).map(drop)
    } else {
        crds::upgrade(lab, flags)
    }
}

/// Advances the held rollout by one node.
pub(super) async fn replace_speaker(lab: &Lab, node: &str) -> Result<()> {
    let pod = fixtures::speaker_pod(lab, node).await?;
    kubectl(lab, &["label", "pod", &pod, "hold-"])?;
    // The DaemonSet controller may be retrying another node.
    kubectl(
        lab,
        &["delete", "pod", &pod, "--ignore-not-found", "--wait=false"],
    )?;
    Ok(())
}

/// Lets the DaemonSet controller finish the rollout.
pub(super) fn resume(lab: &Lab) -> Result<()> {
    kubectl(lab, &["label", "pods", "--selector=hold", "hold-"])?;
    wait_rolled_out(lab)
}

/// Returns to the previous release. Helm leaves the upgraded CRDs in place.
pub(super) fn roll_back(lab: &Lab) -> Result<()> {
    helm(lab, &["rollback", RELEASE])?;
    ensure!(crds::are_current(lab)?, "the rollback changed the CRDs");
    wait_rolled_out(lab)
}

/// Waits until the component's pods are Ready and have these versions, in node order.
pub(super) async fn wait_versions(lab: &Lab, component: &str, expected: &[Version]) -> Result<()> {
    eventually(
        SETTLING,
        &format!("the {component} pods are {expected:?}"),
        async || {
            let mut pods = fixtures::pods(lab, component).await?;
            pods.sort_by_key(|pod| pod.spec.as_ref().and_then(|spec| spec.node_name.clone()));
            let mut versions = Vec::new();
            for pod in pods {
                ensure!(fixtures::is_ready(&pod), "{} is not Ready", pod.name_any());
                let image = pod.spec.and_then(|spec| spec.containers[0].image.clone());
                let image = image.context("no image")?;
                let is_old = Release::all().any(|release| image.ends_with(release.commit));
                versions.push(if is_old { Version::Old } else { Version::New });
            }
            ensure!(versions == expected, "they are {versions:?}");
            Ok(())
        },
    )
    .await
}

pub(in crate::cluster) fn wait_rolled_out(lab: &Lab) -> Result<()> {
    fixtures::wait_rolled_out(lab, "deployment/ferrolb-controller")?;
    let daemon_sets = kubectl(lab, &["get", "daemonsets", "--output=name"])?;
    ensure!(
        daemon_sets.contains("ferrolb-speaker"),
        "no speakers in {daemon_sets:?}"
    );
    daemon_sets
        .lines()
        .try_for_each(|name| fixtures::wait_rolled_out(lab, name))
}

fn helm(lab: &Lab, arguments: &[&str]) -> Result<String> {
    lab.helm(arguments.iter().chain(&["-n", NAMESPACE]))
}

fn kubectl(lab: &Lab, arguments: &[&str]) -> Result<String> {
    lab.kubectl(arguments.iter().chain(&["-n", NAMESPACE]))
}
