//! Gives the chart values that replace MetalLB's monitors and alerts.

use serde_json::{Map, Value, json};

use crate::commands::migrate::convert::object;
use crate::commands::migrate::source::Source;
use crate::finding::{Finding, Reason};
use crate::manifests::Manifest;

pub(super) const GROUP: &str = "monitoring.coreos.com";

/// Each kind, and its key under `prometheus` in MetalLB's values.
const KINDS: [(&str, &str); 3] = [
    ("PodMonitor", "podMonitor"),
    ("ServiceMonitor", "serviceMonitor"),
    ("PrometheusRule", "prometheusRule"),
];

/// An object of the Prometheus Operator that exists, or that MetalLB's chart would create.
struct Monitor<'a> {
    origin: &'a Manifest,
    kind: &'static str,
    labels: Option<&'a Value>,
}

pub(super) fn check(source: &Source) -> impl Iterator<Item = Finding> {
    let annotated = source
        .values
        .iter()
        .filter(|values| is_set(&values.tree, "/prometheus/scrapeAnnotations"));
    let annotated = annotated.map(|values| {
        let message = "Prometheus finds MetalLB's pods by their annotations, which FerroLB's pods lack.";
        Finding::new(Reason::NotCarriedOver, values.origin.describe(), message)
            .with_fix("Scrape the targets that docs/monitoring.md lists.")
    });
    annotated.chain(replacement(&monitors(source)))
}

fn is_set(values: &Value, pointer: &str) -> bool {
    values.pointer(pointer) == Some(&Value::Bool(true))
}

fn monitors(source: &Source) -> Vec<Monitor<'_>> {
    let is_own =
        |object: &Manifest| object.name().contains("metallb") || object.namespace().contains("metallb");
    let mut found = Vec::new();
    for (kind, key) in KINDS {
        for origin in source
            .objects
            .iter()
            .filter(|object| object.is(GROUP, kind) && is_own(object))
        {
            let labels = origin.value.pointer("/metadata/labels");
            found.push(Monitor { origin, kind, labels });
        }
        found.extend(source.values.iter().filter_map(|values| {
            let origin = &values.origin;
            let settings = values.tree.get("prometheus")?.get(key)?;
            let labels = settings
                .get("additionalLabels")
                .or(settings.pointer("/speaker/additionalLabels"));
            is_set(settings, "/enabled").then_some(Monitor { origin, kind, labels })
        }));
    }
    found
}

fn replacement(monitors: &[Monitor<'_>]) -> Option<Finding> {
    let origin = monitors.first()?.origin.describe();
    let labels = monitors
        .iter()
        .filter_map(|monitor| monitor.labels?.as_object())
        .flatten();
    let labels: Map<_, _> = labels
        .filter(|(key, _)| !identifies_release(key))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();
    let enabled = json!({"enabled": true});
    let has_rules = monitors.iter().any(|monitor| monitor.kind == "PrometheusRule");
    let values = object([
        ("labels", labels.into()),
        // The alerts need the PodMonitor's target labels.
        ("podMonitor", enabled.clone()),
        ("prometheusRule", has_rules.then_some(enabled).into()),
    ]);
    let message = "MetalLB's monitors and alerts do not cover FerroLB, whose metrics have other names.";
    let fix = format!("Set FerroLB's chart value monitoring to {values}.");
    Some(Finding::new(Reason::NotCarriedOver, origin, message).with_fix(fix))
}

/// Whether a label ties an object to MetalLB or its installer. All other labels are copied to FerroLB's monitors,
/// because Prometheus may select its monitors by them.
fn identifies_release(key: &str) -> bool {
    let domains = [
        "app.kubernetes.io/",
        "helm.sh/",
        "fluxcd.io/",
        "argoproj.io/",
        "cattle.io/",
    ];
    ["app", "component", "name"].contains(&key) || domains.iter().any(|domain| key.contains(domain))
}
