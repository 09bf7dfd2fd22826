//! The chart's objects for the pods that announce the control plane VIP.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use ferrolb_crds::control_plane::{NAME, NAMESPACE};
use ferrolb_tests::chart;
use serde_json::{Value, json};

use super::values::object;
use super::{helm, render};

fn objects(rendered: &str, kind: &str) -> Result<Vec<Value>> {
    let line = format!("\nkind: {kind}\n");
    let documents = rendered
        .split("\n---\n")
        .filter(|document| document.contains(&line));
    documents.map(|document| object(document, kind)).collect()
}

/// The names of the Roles and then the RoleBindings in the pods' namespace.
fn rbac_names(rendered: &str) -> Result<Vec<Value>> {
    let all = [objects(rendered, "Role")?, objects(rendered, "RoleBinding")?].concat();
    let found = all.iter().filter(|it| it["metadata"]["namespace"] == NAMESPACE);
    Ok(found.map(|it| it["metadata"]["name"].clone()).collect())
}

/// A null value is absent, as with `helm upgrade --reuse-values` from an older release.
#[test]
fn only_true_renders_the_role_and_the_watch() -> Result<()> {
    let variable = json!({"name": "FERROLB_WATCH_CONTROL_PLANE", "value": "false"});
    for (value, count) in [("true", 2), ("null", 0), ("false", 0)] {
        let rendered = render(&[&format!("--set=controller.watchControlPlane={value}")])?;
        assert_eq!(rbac_names(&rendered)?.len(), count, "{value}");
        let deployment = object(&rendered, "Deployment")?;
        let env = deployment["spec"]["template"]["spec"]["containers"][0]["env"].as_array();
        assert_eq!(env.context("no env")?.contains(&variable), count == 0, "{value}");
    }
    Ok(())
}

/// `kubectl apply -n`, a Kustomize `namespace` and an Argo CD project with one namespace depend on this.
#[test]
fn rendered_objects_stay_in_the_release_namespace() -> Result<()> {
    let features = "--set=datapath.enabled=true,networkPolicy.enabled=true,monitoring.podMonitor.enabled=true,\
                    monitoring.prometheusRule.enabled=true,monitoring.dashboard.enabled=true";
    let mut namespaces = BTreeSet::new();
    for document in render(&[features])?.split("\n---\n") {
        let object: Value = serde_saphyr::from_str(document)?;
        namespaces.extend(object["metadata"]["namespace"].as_str().map(str::to_owned));
    }
    assert_eq!(Vec::from_iter(namespaces), [chart::NAMESPACE]);
    Ok(())
}

#[test]
fn roles_do_not_collide_in_a_release_in_kube_system() -> Result<()> {
    let directory = chart::directory().display().to_string();
    let rendered = helm(&["template", chart::RELEASE, &directory, "-n", NAMESPACE])?;
    let names = ["ferrolb-controller", "ferrolb-controller-pods", "ferrolb-speaker"];
    assert_eq!(rbac_names(&rendered)?, names.repeat(2));
    Ok(())
}

#[test]
fn pod_monitor_selects_the_pods_and_sets_the_job_of_the_alerts() -> Result<()> {
    let rendered = render(&["--set=monitoring.podMonitor.enabled=true,monitoring.labels.release=stack"])?;
    let monitors = objects(&rendered, "PodMonitor")?;
    let monitor = monitors.iter().find(|it| it["metadata"]["name"] == NAME);
    let monitor = monitor.context("no PodMonitor for the control plane")?;
    assert_eq!(monitor["metadata"]["labels"]["release"], "stack");
    let spec = &monitor["spec"];
    assert_eq!(spec["namespaceSelector"]["matchNames"], json!([NAMESPACE]));
    assert_eq!(
        spec["selector"]["matchLabels"],
        json!({"app.kubernetes.io/name": NAME})
    );
    let endpoint = &spec["podMetricsEndpoints"][0];
    assert_eq!(endpoint["port"], "metrics");
    assert_eq!(endpoint["relabelings"][0]["replacement"], "ferrolb-control-plane");
    Ok(())
}
