//! Names the Helm values, arguments, environment variables and annotations that a conversion does not understand.
//!
//! Products list the names that they read or that cannot affect announcing, so a new or misspelled one gets a warning.
//! The warning omits the values, which may be passwords.

use std::collections::BTreeSet;

use ferrolb_crds::annotation::{ADDRESS_POOL, INITIAL_IPS, LOAD_BALANCER_IPS, SHARING_KEY};
use kube::ResourceExt;
use serde_json::Value;

use crate::finding::{Finding, Reason};
use crate::manifests::{Manifest, items, text};
use crate::output::list;
use crate::snapshot::Snapshot;

/// Names separated by white space. A trailing `*` matches any ending.
#[derive(Clone, Copy)]
pub(super) struct Names(pub(super) &'static str);

/// A product's Service annotations.
#[derive(Clone, Copy)]
pub(super) struct Annotations {
    /// All annotations that concern allocating or announcing.
    pub(super) relevant: Names,
    /// The annotations that the conversion checks, or in which the product only records its state.
    pub(super) known: Names,
}

/// Keys that are harmless at any level of a chart's values.
const BOILERPLATE: Names = Names(
    "annotations commonAnnotations commonLabels containerSecurityContext extraLabels fullnameOverride global image* \
     labels livenessProbe logLevel metrics nameOverride namespaceOverride podAnnotations podLabels podMonitor \
     podSecurityContext priorityClassName prometheus* psp rbac readinessProbe resources* revisionHistoryLimit \
     runtimeClassName securityContext serviceAccount serviceMonitor startupProbe strategy updateStrategy",
);

impl Names {
    pub(super) fn contains(self, name: &str) -> bool {
        self.0
            .split_whitespace()
            .any(|entry| match entry.strip_suffix('*') {
                Some(prefix) => name.starts_with(prefix),
                None => name == entry,
            })
    }
}

/// The paths of the Helm values that are not `known`. A mapping is searched only if `known` has a path into it,
/// such as `speaker.enabled`.
pub(super) fn values(tree: &Value, known: Names) -> Vec<String> {
    let mut unknown = Vec::new();
    let mut mappings = vec![(String::new(), tree)];
    while let Some((prefix, mapping)) = mappings.pop() {
        for (key, value) in mapping.as_object().into_iter().flatten() {
            let path = format!("{prefix}{key}");
            // Helm does not split a key at its dots, so `speaker.enabled: false` has no effect.
            let is_known = !key.contains('.') && (known.contains(&path) || BOILERPLATE.contains(key));
            let inner = format!("{path}.");
            if is_known || is_unset(value) {
                continue;
            }
            if value.is_object() && known.0.split_whitespace().any(|entry| entry.starts_with(&inner)) {
                mappings.push((inner, value));
            } else {
                unknown.push(path);
            }
        }
    }
    unknown
}

fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

/// A container's flags and environment variables that are not `known`, which lists flags with their dashes.
pub(super) fn of_container(container: &Value, known: Names) -> Vec<String> {
    let arguments = items(container, "/command")
        .iter()
        .chain(items(container, "/args"));
    // A shell's argument can hold a whole command line.
    let words = arguments
        .filter_map(Value::as_str)
        .flat_map(str::split_whitespace);
    let flags = words
        .filter(|word| word.starts_with('-'))
        .filter_map(|word| word.split('=').next());
    let variables = items(container, "/env")
        .iter()
        .map(|variable| text(variable, "/name"));
    // The variables behind `envFrom` are not visible here, so the field itself is reported.
    let sources = items(container, "/envFrom").first().map(|_| "envFrom");
    let names = flags.chain(variables).chain(sources);
    names
        .filter(|name| !known.contains(name))
        .map(str::to_owned)
        .collect()
}

/// One warning for each Service with annotations of the old product that neither the conversion nor FerroLB reads.
pub(super) fn annotations(names: Annotations, snapshot: &Snapshot) -> impl Iterator<Item = Finding> {
    let read = [ADDRESS_POOL, INITIAL_IPS, LOAD_BALANCER_IPS, SHARING_KEY];
    let is_known = move |key: &str| {
        names.known.contains(key) || read.iter().any(|annotation| annotation.keys().contains(&key))
    };
    snapshot.services.iter().filter_map(move |(name, service)| {
        let keys = service.annotations().keys();
        let unknown: Vec<_> = keys
            .filter(|key| names.relevant.contains(key) && !is_known(key))
            .collect();
        (!unknown.is_empty()).then(|| {
            let message = format!("FerroLB does not read these annotations: {}.", list(unknown));
            Finding::new(Reason::NotRead, format!("Service {name}"), message)
                .with_fix("Check their spelling, and whether the Service depends on them.")
        })
    })
}

/// One warning for all unknown names of an object.
pub(super) fn finding(origin: &Manifest, names: Vec<String>) -> Option<Finding> {
    if names.is_empty() {
        return None;
    }
    let names = list(BTreeSet::from_iter(names));
    let message = format!("These settings are not read, and could affect announcing: {names}.");
    Some(Finding::new(Reason::NotRead, origin.describe(), message).with_fix(
            "If one selects addresses, interfaces, nodes or Services, set the same in the pools or in FerroLB's chart values.",
        ))
}
