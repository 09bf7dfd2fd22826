//! The Deployments and DaemonSets that the manual's migration commands scale and patch. Their pods stay Pending.

use anyhow::{Context, Result};
use ferrolb_tests::chart;
use ferrolb_tests::lab::Lab;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use kube::Api;
use serde_json::{Value, json};

/// Creates a workload whose pods have its name as the value of `label`.
pub(crate) fn create(
    lab: &Lab,
    kind: &str,
    [namespace, name]: [&str; 2],
    label: &str,
    pod: &Value,
) -> Result<()> {
    let labels = json!({label: name});
    let workload = json!({
        "apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name, "namespace": namespace},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    });
    lab.apply(&workload.to_string())
}

/// Creates MetalLB's controller and speakers for the selected nodes.
pub(crate) fn create_metallb(lab: &Lab, nodes: &Value) -> Result<()> {
    for (kind, name) in [("Deployment", "controller"), ("DaemonSet", "speaker")] {
        let container = json!({"name": name, "image": format!("metallb/{name}")});
        let pod = json!({"containers": [container], "nodeSelector": nodes, "tolerations": [{"operator": "Exists"}]});
        create(lab, kind, ["metallb-system", name], "component", &pod)?;
    }
    Ok(())
}

/// Installs the chart.
pub(crate) fn install_ferrolb(lab: &Lab) -> Result<()> {
    let release = [
        "install",
        chart::RELEASE,
        "charts/ferrolb",
        "-n",
        chart::NAMESPACE,
    ];
    lab.helm([&release[..], &["--create-namespace", "--skip-crds"]].concat())
        .map(drop)
}

/// Whether the DaemonSet lacks the node selector with which the manual stops it.
pub(crate) async fn metallb_speakers_run(lab: &Lab) -> Result<bool> {
    let speakers = Api::<DaemonSet>::namespaced(lab.client(), "metallb-system")
        .get("speaker")
        .await?;
    Ok(json!(speakers.spec)["template"]["spec"]["nodeSelector"]["stopped"].is_null())
}

pub(crate) async fn replicas(lab: &Lab, namespace: &str, name: &str) -> Result<i32> {
    let deployment = Api::<Deployment>::namespaced(lab.client(), namespace)
        .get(name)
        .await?;
    deployment
        .spec
        .and_then(|spec| spec.replicas)
        .context("no replicas")
}

/// Creates the CRDs of Cilium's pools and announcement policies.
pub(crate) fn create_cilium_crds(lab: &Lab) -> Result<()> {
    for resource in [
        ["CiliumLoadBalancerIPPool", "ciliumloadbalancerippools", "v2"],
        [
            "CiliumL2AnnouncementPolicy",
            "ciliuml2announcementpolicies",
            "v2alpha1",
        ],
    ] {
        create_crd(lab, "cilium.io", "Cluster", resource)?;
    }
    Ok(())
}

/// Creates another product's CRD, which admits any fields.
pub(crate) fn create_crd(
    lab: &Lab,
    group: &str,
    scope: &str,
    [kind, plural, version]: [&str; 3],
) -> Result<()> {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group, "scope": scope, "names": {"kind": kind, "plural": plural},
            "versions": [{"name": version, "served": true, "storage": true, "schema": schema}],
        },
    });
    lab.apply(&crd.to_string())
}
