//! Writes a [`Config`] as objects that the API server accepts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use anyhow::{Result, bail};
use ferrolb_crds::annotation::ADVERTISED_EXTERNALLY;
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::{GROUP, VERSION, convert};
use kube::CustomResourceExt;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::bgp::{Bgp, leave_out};
use super::config::{Allocation, BgpObject, Config, Layer2, Pool};
use crate::finding::{Finding, Reason, has_errors};
use crate::manifests::placeholder::Placeholder;
use crate::snapshot;
use crate::snapshot::target::is_name;

/// The limit for names of pools and `layer2` entries.
const MAX_NAME: usize = 63;
const SPEC_SCHEMA: &str = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";

/// The AddressPools, the BGP objects and all findings.
pub(super) fn objects(config: Config) -> Result<(Vec<Value>, Bgp, Vec<Finding>)> {
    let Config {
        pools,
        mut bgp,
        mut findings,
        ..
    } = config;
    let (pools, renamed) = address_pools(pools, &mut findings)?;
    // BGPAdvertisements refer to pools by name, so they must follow the renamed pools.
    let selections = bgp
        .advertisements
        .iter_mut()
        .filter_map(|object| object.spec.get_mut("pools")?.as_array_mut());
    for name in selections.flatten() {
        if let Some(valid) = name.as_str().and_then(|name| renamed.get(name)) {
            *name = valid.as_str().into();
        }
    }
    let mut found = bgp.findings;
    let mut config = snapshot::bgp::Bgp::default();
    let mut bgp = Bgp {
        advertisements: validated(
            bgp.advertisements,
            convert::bgp::advertisement,
            &mut config.advertisements,
            &mut found,
        )?,
        peers: validated(bgp.peers, convert::bgp::peer, &mut config.peers, &mut found)?,
        config,
        passwords: bgp.passwords,
        is_optional: bgp.is_optional,
    };
    // BGP is optional if layer 2 announces the same pools, and an error in it then need not stop the migration. All
    // BGP objects are dropped in that case, because a subset could send routes that MetalLB does not.
    if bgp.is_optional && has_errors(&found) {
        bgp = Bgp::default();
        // Turn the errors into warnings, and report that BGP is left out.
        leave_out(&mut found);
    }
    findings.extend(found);
    Ok((pools, bgp, findings))
}

/// Returns the manifests of the valid objects, and adds their parsed form to `configs`. An object that the API server
/// or a speaker would reject gets an error in `findings` instead.
fn validated<K: CustomResourceExt + DeserializeOwned, T, E: Display>(
    objects: Vec<BgpObject>,
    validate: impl Fn(&K) -> Result<T, E>,
    configs: &mut BTreeMap<String, T>,
    findings: &mut Vec<Finding>,
) -> Result<Vec<Value>> {
    let crd = serde_json::to_value(K::crd())?;
    let kind = K::api_resource().kind;
    let mut converted = Vec::new();
    for BgpObject { origin, name, spec } in objects {
        let manifest = manifest(&kind, &json!({"name": name}), &spec);
        let config = match exceeded_limit(crd.pointer(SPEC_SCHEMA), &spec, "split the object") {
            Some(exceeded_limit) => Err(format!("In FerroLB's {kind}, spec{exceeded_limit}")),
            None => {
                validate(&K::deserialize(&manifest)?).map_err(|error| format!("FerroLB would reject {error}"))
            }
        };
        match config {
            Ok(config) => {
                configs.insert(name, config);
                converted.push(manifest);
            }
            Err(message) => {
                let message = format!("{}.", message.trim_end_matches('.'));
                findings.push(Finding::new(Reason::NotCarriedOver, origin, message).into_error());
            }
        }
    }
    Ok(converted)
}

fn manifest(kind: &str, metadata: &Value, spec: &Value) -> Value {
    json!({"apiVersion": format!("{GROUP}/{VERSION}"), "kind": kind, "metadata": metadata, "spec": spec})
}

/// The AddressPool manifests, and a map from the old to the new name of each pool that had to be renamed.
fn address_pools(
    pools: Vec<Pool>,
    findings: &mut Vec<Finding>,
) -> Result<(Vec<Value>, BTreeMap<String, String>)> {
    let crd = serde_json::to_value(AddressPool::crd())?;
    let mut names = Names {
        taken: pools.iter().map(|pool| pool.name.clone()).collect(),
        ..Names::default()
    };
    let mut converted = Vec::new();
    let mut renamed = BTreeMap::new();
    for pool in pools {
        let spec = spec(&pool);
        if let Some(exceeded_limit) = exceeded_limit(crd.pointer(SPEC_SCHEMA), &spec, "split the pool") {
            bail!(
                "{}: in the pool {:?}, spec{exceeded_limit}",
                pool.origin,
                pool.name
            );
        }
        let mut name = pool.name;
        if !is_name(&name) || name.len() > MAX_NAME {
            let valid = names.unique_label(&name);
            let message = format!(
                "The pool {name:?} is renamed to {valid}, because its name is not valid for an AddressPool."
            );
            findings.push(Finding::new(Reason::PoolRenamed, pool.origin, message));
            renamed.insert(name, valid.clone());
            name = valid;
        }
        let annotations = pool
            .is_advertised_externally
            .then(|| json!({ADVERTISED_EXTERNALLY: "true"}));
        let metadata = object([
            ("name", name.into()),
            ("labels", json!(pool.labels)),
            ("annotations", json!(annotations)),
        ]);
        converted.push(manifest("AddressPool", &metadata, &spec));
    }
    Ok((converted, renamed))
}

/// The path of the first value that exceeds a limit of the CRD, with the limit and the fix.
/// `split` is the fix for a long list.
fn exceeded_limit(schema: Option<&Value>, value: &Value, split: &str) -> Option<String> {
    let schema = schema?;
    let exceeded = |limit, size: usize| {
        schema
            .get(limit)?
            .as_u64()
            .filter(|maximum| size as u64 > *maximum)
    };
    match value {
        Value::Object(fields) => fields.iter().find_map(|(key, field)| {
            let field_schema = schema.get("properties")?.get(key);
            let rest = exceeded_limit(field_schema, field, split)?;
            Some(format!(".{key}{rest}"))
        }),
        Value::Array(items) => match exceeded("maxItems", items.len()) {
            Some(limit) => Some(format!(
                " would have {} entries, and the limit is {limit}. Merge entries, or {split}",
                items.len()
            )),
            None => items.iter().enumerate().find_map(|(index, item)| {
                let rest = exceeded_limit(schema.get("items"), item, split)?;
                Some(format!("[{index}]{rest}"))
            }),
        },
        // The text has an unexpanded template expression or variable, so its final length is unknown.
        Value::String(text) if Placeholder::find(text).is_some() => None,
        Value::String(text) => exceeded("maxLength", text.len())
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
        .map(|layer2| entry(&names.unique_label(&layer2.name), layer2));
    // Bypass `object`, which drops empty lists: an empty `layer2` disables announcements, unlike an absent one.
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
        ("serviceSelectors", json!(layer2.service_selectors)),
        ("nodeSelectors", json!(layer2.node_selectors)),
        ("preferredNodes", json!(layer2.preferred_nodes)),
        ("interfaces", json!(layer2.interfaces)),
    ])
}

/// An object without its null and empty fields.
pub(super) fn object<const N: usize>(fields: [(&str, Value); N]) -> Value {
    let empty = [Value::Null, json!([]), json!({})];
    let present = fields.into_iter().filter(|(_, value)| !empty.contains(value));
    Value::Object(present.map(|(key, value)| (key.to_owned(), value)).collect())
}

/// Generates valid object names that differ from each other.
#[derive(Default)]
pub(super) struct Names {
    taken: BTreeSet<String>,
    /// How often each stem was tried.
    attempts: BTreeMap<String, usize>,
}

impl Names {
    pub(super) fn reserve(&mut self, name: &str) {
        self.taken.insert(name.to_owned());
    }

    /// A DNS label that resembles `name` and is not taken yet.
    pub(super) fn unique_label(&mut self, name: &str) -> String {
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
