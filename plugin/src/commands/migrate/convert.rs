//! Writes a [`Config`] as AddressPools that the API server accepts.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use ferrolb_crds::{AddressPool, GROUP, VERSION};
use kube::CustomResourceExt;
use serde_json::{Value, json};

use super::config::{Allocation, Config, Layer2, Pool};
use crate::finding::Finding;
use crate::manifests::placeholder::Placeholder;
use crate::snapshot::target::is_name;

/// The limit for names of pools and `layer2` entries.
const MAX_NAME: usize = 63;

pub(super) fn pools(config: Config) -> Result<(Vec<Value>, Vec<Finding>)> {
    let Config { pools, mut findings } = config;
    let crd = serde_json::to_value(AddressPool::crd())?;
    let schema = crd.pointer("/spec/versions/0/schema/openAPIV3Schema/properties/spec");
    let mut names = Names {
        taken: pools.iter().map(|pool| pool.name.clone()).collect(),
        ..Names::default()
    };
    let mut converted = Vec::new();
    for pool in pools {
        let spec = spec(&pool);
        if let Some(excess) = excess(schema, &spec) {
            bail!("{}: in the pool {:?}, spec{excess}", pool.origin, pool.name);
        }
        let mut name = pool.name;
        if !is_name(&name) || name.len() > MAX_NAME {
            let valid = names.unique_label(&name);
            let message = format!(
                "The pool {name:?} is renamed to {valid}, because its name is not valid for an AddressPool."
            );
            let finding = Finding::warning("PoolRenamed", pool.origin, message);
            findings.push(finding.with_fix("Update the address-pool annotations that name it."));
            name = valid;
        }
        let api_version = format!("{GROUP}/{VERSION}");
        converted.push(json!({"apiVersion": api_version, "kind": "AddressPool", "metadata": {"name": name}, "spec": spec}));
    }
    Ok((converted, findings))
}

/// The path of the first value that exceeds a limit of the CRD, with the limit and the fix.
fn excess(schema: Option<&Value>, value: &Value) -> Option<String> {
    let schema = schema?;
    let exceeded = |limit, size: usize| schema.get(limit)?.as_u64().filter(|it| size as u64 > *it);
    match value {
        Value::Object(fields) => fields.iter().find_map(|(key, field)| {
            Some(format!(
                ".{key}{}",
                excess(schema.get("properties")?.get(key), field)?
            ))
        }),
        Value::Array(items) => match exceeded("maxItems", items.len()) {
            Some(limit) => Some(format!(
                " would have {} entries, and the limit is {limit}. Merge entries, or split the pool",
                items.len()
            )),
            None => (0..).zip(items).find_map(|(index, item): (usize, _)| {
                Some(format!("[{index}]{}", excess(schema.get("items"), item)?))
            }),
        },
        // The length of a placeholder means nothing.
        Value::String(text) => exceeded("maxLength", text.len())
            .filter(|_| Placeholder::find(text).is_none())
            .map(|limit| format!(" would be {text:?}, and the limit is {limit} characters. Correct it")),
        Value::Null | Value::Bool(_) | Value::Number(_) => None,
    }
}

fn spec(pool: &Pool) -> Value {
    let mut fields = object([
        (
            "addresses",
            pool.addresses.iter().map(|entry| entry.trim()).collect(),
        ),
        ("autoAssign", pool.auto_assign.into()),
        ("avoidBuggyIPs", pool.avoid_buggy_ips.then_some(true).into()),
        // All products can share an address across namespaces.
        ("sharing", "CrossNamespace".into()),
        ("allocation", allocation(&pool.allocation)),
    ]);
    let mut names = Names::default();
    let layer2 = pool
        .layer2
        .iter()
        .map(|it| entry(&names.unique_label(&it.name), it));
    // An empty list must stay, because it differs from an absent one.
    if let Some(fields) = fields.as_object_mut() {
        fields.insert("layer2".to_owned(), layer2.collect());
    }
    fields
}

fn allocation(allocation: &Allocation) -> Value {
    object([
        ("priority", allocation.priority.into()),
        ("namespaces", json!(allocation.namespaces)),
        ("namespaceSelectors", json!(allocation.namespace_selectors)),
        ("serviceSelectors", json!(allocation.service_selectors)),
    ])
}

fn entry(name: &str, layer2: &Layer2) -> Value {
    object([
        ("name", name.into()),
        ("nodeSelectors", json!(layer2.node_selectors)),
        ("preferredNodes", json!(layer2.preferred_nodes)),
        ("interfaces", json!(layer2.interfaces)),
    ])
}

/// An object without its null and empty fields.
fn object<const N: usize>(fields: [(&str, Value); N]) -> Value {
    let empty = [Value::Null, json!([]), json!({})];
    let present = fields.into_iter().filter(|(_, value)| !empty.contains(value));
    Value::Object(present.map(|(key, value)| (key.to_owned(), value)).collect())
}

#[derive(Default)]
struct Names {
    taken: BTreeSet<String>,
    /// How often each stem was tried.
    attempts: BTreeMap<String, usize>,
}

impl Names {
    /// A DNS label that resembles `name` and is not taken yet.
    fn unique_label(&mut self, name: &str) -> String {
        let cleaned = name
            .to_lowercase()
            .replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let stem = |room: usize| {
            let stem = cleaned.get(..room).unwrap_or(&cleaned).trim_matches('-');
            if stem.is_empty() { "unnamed" } else { stem }
        };
        let attempts = self.attempts.entry(stem(MAX_NAME).to_owned()).or_default();
        loop {
            *attempts += 1;
            let suffix = if *attempts == 1 {
                String::new()
            } else {
                format!("-{attempts}")
            };
            let label = format!("{}{suffix}", stem(MAX_NAME - suffix.len()));
            if self.taken.insert(label.clone()) {
                return label;
            }
        }
    }
}
