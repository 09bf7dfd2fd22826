//! The working tree still supports the interface and the stored objects of every release, as recorded in
//! `tests/released`. Additions pass; removals and renames fail.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use ferrolb_tests::release::Release;
use serde_json::Value;

mod admin;
mod control_plane;
mod flags;
mod names;
mod objects;
mod plugin;
mod proxy;
mod schemas;

fn each_release(check: impl Fn(&Release) -> Result<()>) -> Result<()> {
    Release::all()
        .try_for_each(|release| check(&release).with_context(|| format!("release {}", release.name)))
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Fails unless every released entry is also a current one.
fn check_kept(what: &str, released: &BTreeSet<String>, current: &BTreeSet<String>) -> Result<()> {
    ensure!(!released.is_empty(), "{what}: no released entries found");
    let missing: Vec<_> = released.difference(current).collect();
    ensure!(missing.is_empty(), "{what}: removed or changed: {missing:#?}");
    Ok(())
}

/// The path of every key, and the type of every scalar. Array indexes and keys that are addresses become `*`.
fn shape(path: &str, value: &Value) -> BTreeSet<String> {
    let scalar = |kind| [format!("{path}: {kind}")].into();
    match value {
        Value::Null => BTreeSet::new(),
        Value::Bool(_) => scalar("boolean"),
        Value::Number(_) => scalar("number"),
        Value::String(_) => scalar("string"),
        Value::Array(items) => {
            let path = format!("{path}.*");
            items.iter().flat_map(|item| shape(&path, item)).collect()
        }
        Value::Object(map) => {
            let entries = map.iter().flat_map(|(key, item)| {
                let key = if key.parse::<IpAddr>().is_ok() { "*" } else { key };
                let path = format!("{path}.{key}");
                shape(&path, item).into_iter().chain([path])
            });
            entries.collect()
        }
    }
}
