//! The Helm releases that deployment tools describe, each with its values in order of rising precedence.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::inputs::Inputs;
use super::tree::typed;
use crate::manifests::{Manifest, items, text};

const VALUES_KEY: &str = "values.yaml";
const K3S: &str = "helm.cattle.io";

pub(super) struct Release<'a> {
    pub(super) origin: &'a Manifest,
    /// The chart's name or URL. `None` if the input does not name it.
    pub(super) chart: Option<&'a str>,
    /// The release's name, followed by its chart reference or source path if it has one. It may be empty. If `chart` is
    /// `None`, this text is searched for the load balancer's name instead.
    pub(super) name: String,
    pub(super) layers: Vec<Layer<'a>>,
}

/// One source of a release's values.
pub(super) enum Layer<'a> {
    /// A field, and its mapping or YAML text.
    Inline(&'static str, &'a Value),
    /// A path and its value, as in `helm --set`.
    Set(&'a str, Value),
    File(PathBuf),
    Key(Key<'a>),
    /// A field whose effect is unknown without the tool.
    Unread(&'static str),
}

/// A key of a ConfigMap or Secret.
pub(super) struct Key<'a> {
    pub(super) kind: &'a str,
    pub(super) name: &'a str,
    pub(super) key: &'a str,
    /// The path to set, or empty to merge the text as YAML.
    pub(super) target: &'a str,
}

/// The releases that an object of Flux, Argo CD, k3s, kustomize or helmfile describes.
pub(super) fn of<'a>(object: &'a Manifest, inputs: &Inputs<'a>) -> Vec<Release<'a>> {
    let each = |pointer, read: fn(&'a Manifest, &'a Value) -> Release<'a>| {
        let entries = items(&object.value, pointer).iter();
        let installed = entries.filter(|entry| entry.get("installed") != Some(&Value::Bool(false)));
        installed.map(|entry| read(object, entry)).collect()
    };
    match (object.group(), object.kind()) {
        (_, "HelmRelease") => vec![flux(object, inputs)],
        ("argoproj.io", "Application") => argo_cd(object, "/spec"),
        ("argoproj.io", "ApplicationSet") => argo_cd(object, "/spec/template/spec"),
        (K3S, "HelmChart") => vec![k3s(
            object,
            inputs.object("HelmChartConfig", object.name(), object.namespace()),
        )],
        // A HelmChartConfig is a release of its own only if its HelmChart is missing from the input.
        (K3S, "HelmChartConfig")
            if inputs
                .object("HelmChart", object.name(), object.namespace())
                .is_none() =>
        {
            vec![k3s(object, None)]
        }
        _ if object.is_kustomization() => each("/helmCharts", kustomize),
        // A helmfile has no kind.
        (_, "") => each("/releases", helmfile),
        _ => Vec::new(),
    }
}

/// A values file, also in a ConfigMap or Secret, whose release is not in the input.
pub(super) fn unreferenced(object: &Manifest) -> Option<Release<'_>> {
    let layer = match object.kind() {
        "" if !object.is_kustomization() && items(&object.value, "/releases").is_empty() => {
            Layer::Inline("the file", &object.value)
        }
        "ConfigMap" | "Secret" => {
            super::inputs::data(object, VALUES_KEY)?;
            key(object.kind(), object.name(), VALUES_KEY)
        }
        _ => return None,
    };
    Some(Release {
        origin: object,
        chart: None,
        name: object.name().to_owned(),
        layers: vec![layer],
    })
}

fn flux<'a>(origin: &'a Manifest, inputs: &Inputs<'a>) -> Release<'a> {
    let spec = origin.value.get("spec").unwrap_or(&Value::Null);
    let reference = text(spec, "/chartRef/name");
    let namespace = string(spec, "/chartRef/namespace").unwrap_or(origin.namespace());
    let source = inputs.object(text(spec, "/chartRef/kind"), reference, namespace);
    let chart = string(spec, "/chart/spec/chart")
        .or_else(|| string(&source?.value, "/spec/url"))
        .or_else(|| string(&source?.value, "/spec/chart"));
    let keys = items(spec, "/valuesFrom").iter().map(|entry| Key {
        kind: text(entry, "/kind"),
        name: text(entry, "/name"),
        key: string(entry, "/valuesKey").unwrap_or(VALUES_KEY),
        target: text(entry, "/targetPath"),
    });
    // A targetPath also overrides inline values.
    let (merged, targeted): (Vec<_>, Vec<_>) = keys.partition(|key| key.target.is_empty());
    let layers = files(Path::new(""), items(spec, "/chart/spec/valuesFiles"))
        .chain(merged.into_iter().map(Layer::Key))
        .chain(inline(spec, "values"))
        .chain(targeted.into_iter().map(Layer::Key))
        .chain(unread(spec, "postRenderers"));
    Release {
        origin,
        chart,
        name: format!("{} {reference}", origin.name()),
        layers: layers.collect(),
    }
}

fn argo_cd<'a>(origin: &'a Manifest, spec: &str) -> Vec<Release<'a>> {
    let spec = origin.value.pointer(spec).unwrap_or(&Value::Null);
    let sources = items(spec, "/sources");
    // Argo CD ignores `source` beside `sources`, and `values` beside `valuesObject`.
    let sources = match spec.get("source") {
        Some(source) if sources.is_empty() => std::slice::from_ref(source),
        _ => sources,
    };
    let release = |source: &'a Value| {
        let helm = source.get("helm").unwrap_or(&Value::Null);
        let path = text(source, "/path");
        let value_files = items(helm, "/valueFiles")
            .iter()
            .filter_map(Value::as_str)
            .map(|file| {
                // `$NAME/` is the root of another source.
                let rooted = file.strip_prefix('$').and_then(|rest| rest.split_once('/'));
                Layer::File(rooted.map_or_else(|| Path::new(path).join(file), |(_, file)| file.into()))
            });
        let layers = value_files
            .chain(inline(helm, "valuesObject").or_else(|| inline(helm, "values")))
            .chain(parameters(items(helm, "/parameters")))
            .chain(unread(helm, "fileParameters"));
        Release {
            origin,
            chart: string(source, "/chart"),
            name: format!("{} {path}", origin.name()),
            layers: layers.collect(),
        }
    };
    let charts = sources
        .iter()
        .filter(|source| source.get("chart").or(source.get("helm")).is_some());
    charts.map(release).collect()
}

/// A HelmChart with its HelmChartConfig, or one of them.
fn k3s<'a>(origin: &'a Manifest, config: Option<&'a Manifest>) -> Release<'a> {
    let mut layers = Vec::new();
    for spec in [origin]
        .into_iter()
        .chain(config)
        .filter_map(|object| object.value.get("spec"))
    {
        layers.extend(
            inline(spec, "valuesContent")
                .into_iter()
                .chain(inline(spec, "values")),
        );
        for secret in items(spec, "/valuesSecrets") {
            let keys = items(secret, "/keys").iter().filter_map(Value::as_str);
            layers.extend(keys.map(|name| key("Secret", text(secret, "/name"), name)));
        }
    }
    let set = origin.value.pointer("/spec/set").and_then(Value::as_object);
    layers.extend(
        set.into_iter()
            .flatten()
            .map(|(path, value)| Layer::Set(path, parameter(value))),
    );
    Release {
        origin,
        chart: string(&origin.value, "/spec/chart"),
        name: origin.name().to_owned(),
        layers,
    }
}

fn kustomize<'a>(origin: &'a Manifest, chart: &'a Value) -> Release<'a> {
    let file = files(
        directory(origin),
        chart.get("valuesFile").map_or(&[], std::slice::from_ref),
    );
    let mut layers: Vec<_> = file.chain(inline(chart, "valuesInline")).collect();
    match text(chart, "/valuesMerge") {
        // The file overrides the inline values.
        "merge" => layers.reverse(),
        // Only the last layer counts: the inline values, if there are any.
        "replace" => _ = layers.drain(..layers.len().saturating_sub(1)),
        _ => {}
    }
    layers.extend(files(directory(origin), items(chart, "/additionalValuesFiles")));
    Release {
        origin,
        chart: string(chart, "/name"),
        name: String::new(),
        layers,
    }
}

fn helmfile<'a>(origin: &'a Manifest, release: &'a Value) -> Release<'a> {
    let values = items(release, "/values")
        .iter()
        .map(|entry| match entry.as_str() {
            Some(file) => Layer::File(directory(origin).join(file)),
            None => Layer::Inline("values", entry),
        });
    let others = [
        "inherit",
        "valuesTemplate",
        "secrets",
        "setTemplate",
        "strategicMergePatches",
        "jsonPatches",
    ];
    let layers = values
        .chain(parameters(items(release, "/set")))
        .chain(others.into_iter().filter_map(|field| unread(release, field)));
    Release {
        origin,
        chart: string(release, "/chart"),
        name: text(release, "/name").to_owned(),
        layers: layers.collect(),
    }
}

fn string<'a>(value: &'a Value, pointer: &str) -> Option<&'a str> {
    Some(text(value, pointer)).filter(|text| !text.is_empty())
}

fn directory(object: &Manifest) -> &Path {
    object.file().and_then(Path::parent).unwrap_or(Path::new(""))
}

fn inline<'a>(parent: &'a Value, field: &'static str) -> Option<Layer<'a>> {
    Some(Layer::Inline(
        field,
        parent.get(field).filter(|value| !value.is_null())?,
    ))
}

/// A [`Layer::Unread`] if the list in `field` has any entry.
fn unread<'a>(parent: &Value, field: &'static str) -> Option<Layer<'a>> {
    parent.get(field)?.get(0).map(|_| Layer::Unread(field))
}

const fn key<'a>(kind: &'a str, name: &'a str, key: &'a str) -> Layer<'a> {
    Layer::Key(Key {
        kind,
        name,
        key,
        target: "",
    })
}

fn files<'a>(directory: &Path, names: &'a [Value]) -> impl Iterator<Item = Layer<'a>> {
    let names = names.iter().filter_map(Value::as_str);
    names.map(move |name| Layer::File(directory.join(name)))
}

/// Entries with a `name`, and a `value` or a list of `values`.
fn parameters(entries: &[Value]) -> impl Iterator<Item = Layer<'_>> {
    entries.iter().map(|entry| {
        let Some(value) = entry.get("value").or(entry.get("values")) else {
            return Layer::Unread("parameters without a value");
        };
        let is_literal = entry.get("forceString") == Some(&Value::Bool(true));
        Layer::Set(
            text(entry, "/name"),
            if is_literal {
                value.clone()
            } else {
                parameter(value)
            },
        )
    })
}

/// Interprets a string as `helm --set` does, so that `"true"` becomes a boolean.
fn parameter(value: &Value) -> Value {
    value.as_str().map_or_else(|| value.clone(), typed)
}
