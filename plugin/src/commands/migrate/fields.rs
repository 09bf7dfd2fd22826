//! Deserializes the custom resources of other products, and reports the fields that have no effect.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use ferrolb_core::k8s::selector::Labels;
use ferrolb_crds::convert::selector::selector;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::finding::{Finding, Reason};
use crate::manifests::Manifest;
use crate::manifests::placeholder::Placeholder;

/// Fields that no struct names, so that they can be reported.
pub(super) type Rest = BTreeMap<String, Value>;

#[derive(Deserialize)]
struct Object<T> {
    metadata: Metadata,
    spec: Option<T>,
}

#[derive(Deserialize)]
pub(super) struct Metadata {
    pub(super) name: String,
    #[serde(default)]
    pub(super) labels: Labels,
}

/// Parses an object's metadata and spec. Reports placeholders, and fields that are beside the spec instead of in
/// it.
pub(super) fn resource<T: DeserializeOwned + Default>(
    object: &Manifest,
    findings: &mut Vec<Finding>,
) -> Result<(Metadata, T)> {
    let Object { metadata, spec } = parse(object, &object.value)?;
    let fields = object.value.as_object().into_iter().flatten();
    let misplaced = fields
        .filter(|(field, _)| !["apiVersion", "kind", "metadata", "spec", "status"].contains(&field.as_str()));
    findings.extend(unknown(object, "", misplaced));
    let parts = ["/spec", "/metadata/name", "/metadata/labels"].into_iter();
    findings.extend(
        parts
            .filter_map(|pointer| object.value.pointer(pointer))
            .find_map(|part| placeholder(object, part)),
    );
    Ok((metadata, spec.unwrap_or_default()))
}

/// Reports each non-empty one of `fields` as unknown. `prefix` is their path, such as `spec.`.
pub(super) fn unknown<'a>(
    object: &Manifest,
    prefix: &str,
    fields: impl IntoIterator<Item = (&'a String, &'a Value)>,
) -> impl Iterator<Item = Finding> {
    let present = fields.into_iter().filter(|(_, value)| !is_empty(value));
    present.map(move |(field, value)| {
        // A misplaced or misspelled field can hold BGP passwords.
        let quoted = format!("{field}: {value}");
        let shown = if quoted.to_lowercase().contains("pass") {
            field
        } else {
            &quoted
        };
        let message = format!("The field {prefix}{shown} is unknown.");
        Finding::new(Reason::NotCarriedOver, object.describe_at(field), message)
            .with_fix("Check its spelling and indentation, or remove it.")
    })
}

pub(super) fn is_empty(value: &Value) -> bool {
    value.is_null() || value.as_array().is_some_and(Vec::is_empty)
}

/// A warning if `part` has a placeholder, which is an unexpanded template variable. The fix is added later.
pub(super) fn placeholder(object: &Manifest, part: &Value) -> Option<Finding> {
    // Only objects from files are checked, and not those from the cluster.
    object.file()?;
    let message = format!("It has {}, which is used literally.", Placeholder::within(part)?);
    Some(Finding::new(Reason::Placeholder, object.describe(), message))
}

/// Validates the label selector at the JSON `pointer`, if there is one. `field` names it in errors.
pub(super) fn check_selector(object: &Manifest, field: &str, pointer: &str) -> Result<()> {
    let Some(raw) = object.value.pointer(pointer).filter(|value| !value.is_null()) else {
        return Ok(());
    };
    // If unknown fields were ignored, a mistyped selector would match everything.
    let mut keys = raw.as_object().into_iter().flat_map(|fields| fields.keys());
    if let Some(key) = keys.find(|key| *key != "matchLabels" && *key != "matchExpressions") {
        bail!(
            "{}: {field}: unknown field {key:?}. Use matchLabels or matchExpressions",
            object.describe_at(key)
        );
    }
    ensure!(
        selector(&parse(object, raw)?).is_valid(),
        "{}: {field}: use In or NotIn with values, or Exists or DoesNotExist without",
        object.describe_at(field.split('[').next().unwrap_or(field))
    );
    Ok(())
}

/// Deserializes with null fields as absent, like Kubernetes.
pub(super) fn parse<T: DeserializeOwned>(object: &Manifest, value: &Value) -> Result<T> {
    object.parse(&without_nulls(value))
}

pub(super) fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let present = fields.iter().filter(|(_, field)| !field.is_null());
            Value::Object(
                present
                    .map(|(key, field)| (key.clone(), without_nulls(field)))
                    .collect(),
            )
        }
        Value::Array(items) => items.iter().map(without_nulls).collect(),
        other => other.clone(),
    }
}
