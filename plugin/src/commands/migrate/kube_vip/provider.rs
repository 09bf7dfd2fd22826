//! The ConfigMap of kube-vip's cloud provider.
//!
//! A Service gets its address from the first of `cidr-NAMESPACE`, `cidr-global`, `range-NAMESPACE` and `range-global`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, anyhow, bail};
use ferrolb_core::net::address::Family;
use ferrolb_core::net::address_set::AddressSet;
use ferrolb_core::net::range::AddressRange;
use serde_json::Value;

use super::agents::{self, Agents, DEFAULT_CLASS, Environment, environment};
use super::known;
use crate::commands::migrate::source::Source;
use crate::commands::migrate::{fields, ranges, settings, unknown};
use crate::finding::{Finding, Reason};
use crate::manifests::{Manifest, items};
use crate::snapshot::workload::{Workload, is_true};

const GLOBAL: &str = "global";

/// The addresses of one key, or of several with the same addresses and interface.
pub(super) struct Ranges {
    /// The object and key, for messages.
    pub(super) origin: String,
    /// The name for the pool.
    pub(super) name: String,
    /// The namespaces that may use the addresses. Empty for all namespaces.
    pub(super) namespaces: BTreeSet<String>,
    pub(super) ranges: Vec<AddressRange>,
    pub(super) interfaces: Vec<String>,
}

/// The ConfigMap's keys and values, and the object that defines them.
struct Data<'a> {
    object: &'a Manifest,
    entries: Environment,
}

/// If the workload is the cloud provider, the namespace of its ConfigMap.
pub(super) fn namespace(workload: &Workload) -> Option<&str> {
    if !workload.has_image(&["kube-vip-cloud-provider"]) {
        return None;
    }
    Some(match workload.variable("KUBEVIP_NAMESPACE") {
        None => super::PRODUCT.default_namespace,
        // A variable without a literal value comes from the downward API.
        Some("") => &workload.namespace,
        Some(namespace) => namespace,
    })
}

/// Whether an object looks like the provider's ConfigMap. It needs a `cidr-` or `range-` key, and either `vip` in
/// its name or an address range in that key.
pub(super) fn is_config_map(object: &Manifest) -> bool {
    let is_pool = |(key, value): (&String, &Value)| {
        let first = value
            .as_str()
            .and_then(|list| list.split(',').next())
            .unwrap_or_default();
        pool_scope(key).is_some() && (object.name().contains("vip") || first.parse::<AddressRange>().is_ok())
    };
    let data = object.value.get("data").and_then(Value::as_object);
    object.kind() == "ConfigMap" && data.into_iter().flatten().any(is_pool)
}

/// The namespace or `global`, if the key lists addresses.
fn pool_scope(key: &str) -> Option<&str> {
    key.strip_prefix("cidr-").or(key.strip_prefix("range-"))
}

/// The ranges of the keys that the provider uses. Reports the other keys.
pub(super) fn read(source: &Source, agents: &Agents, findings: &mut Vec<Finding>) -> Result<Vec<Ranges>> {
    // Report the provider's flags and environment variables that this command does not know.
    for object in &source.objects {
        let names = container(object).map(|provider| unknown::of_container(provider, known::PROVIDER));
        findings.extend(unknown::finding(object, names.unwrap_or_default()));
    }
    let Some(data) = select(source, findings)? else {
        return Ok(Vec::new());
    };
    // Keys with the same addresses and interfaces become one pool for all their namespaces.
    let mut merged = BTreeMap::new();
    for (key, value) in &data.entries {
        let origin = format!("{}: {key}", data.object.describe());
        let Some(scope) = pool_scope(key) else {
            findings.extend(data.check_option(origin, key, value));
            continue;
        };
        if let Some(winner) = data.key_for(scope).filter(|used| used != key) {
            let message = format!("It is ignored, because the cloud provider prefers {winner}.");
            let finding = Finding::new(Reason::Superseded, origin, message);
            findings.push(finding.with_fix("Remove it, or use the same notation in both keys."));
            continue;
        }
        let ranges = data.ranges(key, value)?;
        // The address 0.0.0.0 selects DHCP.
        if ranges.iter().any(|range| range.last() == 0) {
            findings.push(Finding::new(
                Reason::Dhcp,
                origin,
                "It selects DHCP, which FerroLB does not support.",
            ));
            continue;
        }
        let (separator, other) = if key.starts_with("cidr-") {
            ('/', "range")
        } else {
            ('-', "cidr")
        };
        if !value.split(',').all(|entry| entry.contains(separator)) {
            let message = "The cloud provider cannot read this notation in this key, but FerroLB will allocate from it.";
            let fix = format!(
                "If the addresses are not free, remove the key. Such entries belong in the key {other}-{scope}."
            );
            findings.push(Finding::new(Reason::Superseded, &origin, message).with_fix(fix));
        }
        let interface = [scope, GLOBAL]
            .iter()
            .find_map(|scope| data.entries.get(&format!("interface-{scope}")));
        let interfaces = interface.map_or_else(|| agents.interfaces.clone(), |name| agents::interface(name));
        let (_, scopes) = merged
            .entry((ranges, interfaces))
            .or_insert_with(|| (origin, BTreeSet::new()));
        scopes.insert(scope.to_owned());
    }
    let entries = merged
        .into_iter()
        .map(|((ranges, interfaces), (origin, mut namespaces))| {
            if namespaces.contains(GLOBAL) {
                namespaces.clear();
            }
            let name = namespaces
                .first()
                .map_or_else(|| GLOBAL.to_owned(), |namespace| format!("namespace-{namespace}"));
            Ranges {
                origin,
                name,
                namespaces,
                ranges,
                interfaces,
            }
        });
    Ok(entries.collect())
}

/// The data that the provider reads, from a ConfigMap or its chart's values.
fn select<'a>(source: &'a Source, findings: &mut Vec<Finding>) -> Result<Option<Data<'a>>> {
    let name = config_map_name(source, findings);
    let mut definitions = Vec::new();
    for object in source.objects.iter().filter(|object| is_config_map(object)) {
        match name.as_deref().filter(|name| *name != object.name()) {
            None => definitions.push((object, object.value.get("data"))),
            Some(name) => {
                let message =
                    format!("It is ignored, because the cloud provider reads the ConfigMap {name}.");
                let finding = Finding::new(Reason::Superseded, object.describe(), message);
                findings
                    .push(finding.with_fix("Delete it, or name it in the provider's KUBEVIP_CONFIG_MAP."));
            }
        }
    }
    let values = source
        .values
        .iter()
        .map(|values| (&values.origin, values.tree.pointer("/cm/data")));
    definitions.extend(values.filter(|(_, data)| !environment(*data).is_empty()));
    if let [(first, _), (second, _), ..] = definitions.as_slice() {
        bail!(
            "{}: kube-vip's ranges are already defined in {}. Remove one",
            second.describe(),
            first.describe()
        );
    }
    Ok(definitions.pop().map(|(object, data)| {
        // Warn about template expressions or variables that were never substituted.
        findings.extend(data.and_then(|data| fields::placeholder(object, data)));
        let entries = environment(data);
        Data { object, entries }
    }))
}

/// The provider's container in a workload.
fn container(object: &Manifest) -> Option<&Value> {
    let containers = items(&object.value, "/spec/template/spec/containers");
    containers.iter().find(|container| agents::is_provider(container))
}

/// The name of the ConfigMap that the provider reads, or `None` if the input lacks the provider. Also reports the
/// provider's class.
fn config_map_name(source: &Source, findings: &mut Vec<Finding>) -> Option<String> {
    // The provider is defined by a workload or by its chart's values. Each gives the defining object, the
    // environment variables, and the ConfigMap's default name.
    let workloads = source
        .objects
        .iter()
        .filter_map(|object| Some((object, container(object)?.get("env"), Some("kubevip"))));
    let values = source.values.iter().map(|values| {
        let name = values.tree.get("configMapName").and_then(Value::as_str);
        (
            &values.origin,
            values.tree.get("extraEnv"),
            name.filter(|name| !name.is_empty()),
        )
    });
    let mut name = None;
    for (object, variables, default) in workloads.chain(values) {
        let variables = environment(variables);
        let get = |name| variables.get(name).map(String::as_str);
        if get("KUBEVIP_ENABLE_LOADBALANCERCLASS").is_some_and(is_true) {
            let class = get("KUBEVIP_CUSTOM_LOADBALANCERCLASS_NAME").unwrap_or(DEFAULT_CLASS);
            let setting = settings::class("kube-vip", class, &source.snapshot);
            findings.extend(settings::findings(&object.describe(), Vec::from_iter(setting)));
        }
        if let Some(configured) = get("KUBEVIP_CONFIG_MAP").or(default) {
            name = Some(configured.to_owned());
        }
    }
    name
}

impl Data<'_> {
    /// The key from which a namespace gets addresses.
    fn key_for(&self, scope: &str) -> Option<String> {
        let keys = [
            ("cidr", scope),
            ("cidr", GLOBAL),
            ("range", scope),
            ("range", GLOBAL),
        ];
        let mut keys = keys
            .into_iter()
            .map(|(notation, scope)| format!("{notation}-{scope}"));
        keys.find(|key| self.entries.contains_key(key))
    }

    /// The ranges in a key's value, sorted and merged as the provider does.
    fn ranges(&self, key: &str, value: &str) -> Result<Vec<AddressRange>> {
        let skips_ends = self
            .entries
            .get("skip-end-ips-in-cidr")
            .is_some_and(|value| value == "true");
        let mut set = AddressSet::default();
        for entry in value.split(',') {
            let range: AddressRange = entry
                .parse()
                .map_err(|error| anyhow!("{}: {key}: {error}", self.object.describe_at(key)))?;
            let is_trimmed = skips_ends && entry.contains('/') && range.family() == Family::V4;
            set.insert(if is_trimmed {
                ranges::without_ends(range)
            } else {
                range
            });
        }
        Ok(ranges::all(&set))
    }

    /// Reports a key that lists no addresses, if FerroLB would behave differently.
    fn check_option(&self, origin: String, key: &str, value: &str) -> Option<Finding> {
        let (message, fix) = if let Some(scope) = key.strip_prefix("interface-") {
            let has_own_pool = self
                .key_for(scope)
                .is_some_and(|key| pool_scope(&key) == Some(scope));
            if scope == GLOBAL || has_own_pool {
                return None;
            }
            (
                "FerroLB chooses interfaces by pool, and the namespace has none.",
                "Give it a range of its own.",
            )
        } else if key.starts_with("allow-share-") {
            if !is_true(value) {
                return None;
            }
            (
                "FerroLB shares an address only between Services that have the same sharing key.",
                "Give new Services that should share one the annotation ferrolb.io/sharing-key.",
            )
        } else if key == "search-order" {
            if value != "desc" {
                return None;
            }
            (
                "FerroLB allocates the lowest free address first.",
                "If the lower addresses are for something else, remove them from the pools.",
            )
        } else if key == "skip-end-ips-in-cidr" {
            return None;
        } else {
            ("The key is unknown.", "Check its spelling, or remove it.")
        };
        Some(Finding::new(Reason::NotCarriedOver, origin, message).with_fix(fix))
    }
}
