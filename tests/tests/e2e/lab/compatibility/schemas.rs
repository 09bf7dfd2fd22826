//! CRD fields and chart values.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::chart;
use ferrolb_tests::lab::artifacts::Artifacts;
use ferrolb_tests::release::Release;
use serde_json::Value;

use super::{check_kept, each_release, read};

#[test]
fn crds_keep_their_fields() -> Result<()> {
    each_release(check_crds)
}

#[test]
fn chart_accepts_released_values() -> Result<()> {
    each_release(check_values)
}

fn check_crds(release: &Release) -> Result<()> {
    let crds = [
        ("controller", "addresspools.yaml"),
        ("controller", "addressclaims.yaml"),
        ("bgp", "bgppeers.yaml"),
        ("bgp", "bgpadvertisements.yaml"),
        ("node-state", "nodestates.yaml"),
    ];
    for (_, file) in crds.into_iter().filter(|(part, _)| release.has(part)) {
        let old = &yaml(&release.directory().join(file))?["spec"];
        let new = &yaml(&chart::directory().join("crds").join(file))?["spec"];
        for field in ["/group", "/scope", "/names/kind", "/names/plural"] {
            assert_eq!(old.pointer(field), new.pointer(field), "{file}: {field}");
        }
        for old in items(&old["versions"]) {
            let name = &old["name"];
            let new = items(&new["versions"]).find(|new| new["name"] == *name && new["served"] == true);
            let new = new.with_context(|| format!("{file}: version {name} is not served"))?;
            check_schema(
                file,
                &old["schema"]["openAPIV3Schema"],
                &new["schema"]["openAPIV3Schema"],
            )?;
        }
    }
    Ok(())
}

fn check_values(release: &Release) -> Result<()> {
    let chart = chart::directory();
    let old = yaml(&release.directory().join("values.schema.yaml"))?;
    check_schema("values", &old, &yaml(&chart.join("values.schema.json"))?)?;
    let values = format!("--values={}", release.directory().join("values.yaml").display());
    chart::helm(
        &Artifacts::from_env()?,
        ["template", &chart.display().to_string(), &values],
    )?;
    Ok(())
}

/// Every field keeps its type, default and enum values, and none becomes required.
fn check_schema(path: &str, old: &Value, new: &Value) -> Result<()> {
    ensure!(new.is_object(), "{path} was removed");
    for keyword in ["type", "default"] {
        let (old, new) = (&old[keyword], &new[keyword]);
        ensure!(
            old.is_null() || old == new,
            "{path}: {keyword} changed from {old} to {new}"
        );
    }
    if new["enum"].is_array() {
        check_kept(&format!("{path}: enum"), &set(&old["enum"]), &set(&new["enum"]))?;
    }
    let required = &set(&new["required"]) - &set(&old["required"]);
    ensure!(required.is_empty(), "{path} now requires {required:?}");
    for (name, field) in old["properties"].as_object().into_iter().flatten() {
        check_schema(&format!("{path}.{name}"), field, &new["properties"][name])?;
    }
    for keyword in ["items", "additionalProperties"] {
        if old[keyword].is_object() {
            check_schema(&format!("{path}[]"), &old[keyword], &new[keyword])?;
        }
    }
    Ok(())
}

fn yaml(path: &Path) -> Result<Value> {
    Ok(serde_saphyr::from_str(&read(path)?)?)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn set(list: &Value) -> BTreeSet<String> {
    items(list).map(Value::to_string).collect()
}
