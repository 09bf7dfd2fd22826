//! Checks of the chart's CRD upgrade hook.

use anyhow::{Result, ensure};
use ferrolb_tests::chart::{self, NAMESPACE, RELEASE};
use ferrolb_tests::lab::Lab;
use serde_json::Value;

/// Whether the cluster serves the schemas of the working tree.
pub(super) fn are_current(lab: &Lab) -> Result<bool> {
    let files = format!("--filename={}", chart::directory().join("crds").display());
    let schemas = |verb: &[&str]| -> Result<Vec<Value>> {
        let text = lab.kubectl([verb, &[&files, "--output=jsonpath={..versions}"]].concat())?;
        let values = serde_json::Deserializer::from_str(&text).into_iter();
        Ok(values.collect::<Result<_, _>>()?)
    };
    Ok(schemas(&["get", "--ignore-not-found"])? == schemas(&["create", "--dry-run=client"])?)
}

/// Upgrades a release whose CRDs are outdated to the working tree's chart.
pub(super) fn upgrade(lab: &Lab, flags: &[&str]) -> Result<()> {
    let upgrade = [&["upgrade", RELEASE, "charts/ferrolb", "-n", NAMESPACE], flags].concat();
    ensure!(!are_current(lab)?, "the CRDs need no upgrade");
    lab.helm(&upgrade)?;
    ensure!(are_current(lab)?, "helm upgrade kept the old CRDs");

    let kinds = "clusterroles,clusterrolebindings,serviceaccounts,jobs";
    let left = lab.kubectl(["get", kinds, "-n", NAMESPACE, "--output=name"])?;
    ensure!(!left.contains("crd-upgrade"), "the hook left objects: {left}");
    let next = lab.helm(upgrade.iter().chain(&["--dry-run=server"]))?;
    ensure!(!next.contains("kind: Job"), "the hook would run for current CRDs");
    Ok(())
}

/// Replaces the CRDs with those of 0.1.0.
pub(super) fn downgrade(lab: &Lab) -> Result<()> {
    for file in ["addressclaims.yaml", "addresspools.yaml"] {
        let path = chart::source().join("tests/released/0.1.0").join(file);
        lab.kubectl(["replace".as_ref(), "-f".as_ref(), path.as_os_str()])?;
    }
    for plural in ["bgpadvertisements", "bgppeers", "nodestates"] {
        lab.kubectl(["delete", "crd", &format!("{plural}.ferrolb.io")])?;
    }
    Ok(())
}
