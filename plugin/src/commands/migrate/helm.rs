//! Finds the values of a product's Helm charts in files, and merges them as the deployment tool would.
//!
//! A release, such as a Flux HelmRelease, takes its values from several *layers*: files, ConfigMaps, inline YAML
//! and parameters. Later layers override earlier ones.
//!
//! The *product* is the load balancer that is being migrated from. For example, a HelmRelease of the chart
//! `metallb` with `valuesFrom` and `values` yields one tree: the ConfigMap's values, overridden by the inline ones.

mod inputs;
mod releases;
mod tree;

use std::collections::BTreeSet;
use std::ptr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use self::inputs::{Inputs, data};
use self::releases::{Layer, Release};
use super::product::Product;
use super::source::Values;
use crate::finding::{Finding, Reason};
use crate::manifests::Manifest;

/// Merges the layers of releases.
struct Merger<'a> {
    inputs: &'a Inputs<'a>,
    /// The values files, ConfigMaps and Secrets that releases referred to.
    used: BTreeSet<*const Manifest>,
    /// Whether the input defines pools outside Helm values. Broken values are then a finding rather than a fatal
    /// error.
    has_pools: bool,
}

/// The merged values of each of the product's releases. Reports values that a release refers to but the input
/// lacks.
pub(super) fn values(
    product: &Product,
    objects: &[Manifest],
    findings: &mut Vec<Finding>,
) -> Result<Vec<Values>> {
    let inputs = Inputs::of(objects);
    let mut merger = Merger {
        inputs: &inputs,
        used: BTreeSet::new(),
        has_pools: objects.iter().any(product.has_pools),
    };
    let mut found = Vec::new();
    for release in objects.iter().flat_map(|object| releases::of(object, &inputs)) {
        found.extend(merger.select(product, &release, findings)?);
    }
    // Values that no release refers to may be the product's too, as with a lone values.yaml.
    for object in objects {
        if !merger.used.contains(&ptr::from_ref(object))
            && let Some(release) = releases::unreferenced(object)
        {
            found.extend(merger.select(product, &release, findings)?);
        }
    }
    Ok(found)
}

impl Merger<'_> {
    /// The release's values for the product's charts, which may be subcharts.
    fn select(
        &mut self,
        product: &Product,
        release: &Release<'_>,
        findings: &mut Vec<Finding>,
    ) -> Result<Vec<Values>> {
        let mut tree = Value::Null;
        // Descriptions of the parts that the input lacks.
        let mut unread = Vec::new();
        let mut errors = Vec::new();
        for layer in &release.layers {
            match self.merge(&mut tree, release.origin, layer) {
                Ok(missing) => unread.extend(missing),
                Err(error) => errors.push(error),
            }
        }
        // An umbrella chart has the product's values under the subchart's name. If there is no such key, the whole
        // tree counts, provided that the chart's name or its values identify the product.
        let is_enabled =
            |values: &&Value| values.is_object() && values.get("enabled") != Some(&Value::Bool(false));
        let subchart = |name: &'static str| {
            let values = tree.get(name).filter(is_enabled)?;
            Some((Some(name), values.clone()))
        };
        // Each entry is the name of the product's chart, if known, and the values for that chart.
        let mut trees: Vec<_> = product.charts.iter().copied().filter_map(subchart).collect();
        let chart = release.chart.map(chart_name);
        let is_named = chart.unwrap_or(&release.name).contains(product.name);
        // A renamed copy of the chart is recognized by a top-level value that only this product has.
        let is_renamed = product.unique_value.is_some_and(|key| tree.get(key).is_some());
        let has_typical_values = chart.is_none() && (product.is_values)(&tree);
        let is_product = is_named || is_renamed || has_typical_values;
        if trees.is_empty() && is_product {
            // An unknown chart may render further objects, which cannot be derived from its values.
            if let Some(chart) = chart.filter(|chart| !product.charts.contains(chart)) {
                unread.push(format!("The objects that the chart {chart} renders"));
            }
            trees.push((
                product.charts.iter().copied().find(|known| Some(*known) == chart),
                tree,
            ));
        } else if trees.is_empty() {
            findings.extend(other_chart(product, release, &tree));
            return Ok(Vec::new());
        }
        // Broken or missing layers are reported only now that the release is known to be the product's.
        for error in errors {
            if !self.has_pools {
                return Err(error);
            }
            let finding = Finding::new(Reason::NotRead, "Helm values", format!("{error:#}."));
            findings.push(finding.with_fix("Correct them, or run without -f."));
        }
        findings.extend(unread.into_iter().map(|subject| {
            Finding::new(
                Reason::NotRead,
                release.origin.describe(),
                format!("{subject} are not in the input."),
            )
            .with_fix("Add them with another -f, pipe the rendered manifests into -f -, or run without -f.")
        }));
        let values = |(chart, tree)| Values {
            origin: release.origin.clone(),
            chart,
            tree,
        };
        Ok(trees.into_iter().map(values).collect())
    }

    /// Merges one layer into `tree`. If the input lacks that layer, returns a description of it instead.
    fn merge(&mut self, tree: &mut Value, origin: &Manifest, layer: &Layer<'_>) -> Result<Option<String>> {
        match layer {
            Layer::Inline(field, Value::String(text)) => merge_text(tree, origin, field, text)?,
            Layer::Inline(_, values) => tree::merge(tree, values),
            Layer::Set(path, value) => {
                tree::set(tree, path, value.clone()).with_context(|| origin.describe())?;
            }
            Layer::File(path) => {
                let documents = self.inputs.file(path);
                for document in documents {
                    self.used.insert(ptr::from_ref(*document));
                    tree::merge(tree, &document.value);
                }
                return Ok(documents
                    .is_empty()
                    .then(|| format!("The values of the file {}", path.display())));
            }
            Layer::Key(reference) => {
                let object = self
                    .inputs
                    .object(reference.kind, reference.name, origin.namespace());
                let Some((object, text)) =
                    object.and_then(|object| Some((object, data(object, reference.key)?)))
                else {
                    return Ok(Some(format!(
                        "The plain-text values of {} in the {} {}",
                        reference.key, reference.kind, reference.name
                    )));
                };
                self.used.insert(ptr::from_ref(object));
                // Without a target path, the text is a values file. With one, it is one value, as in `helm --set`.
                match reference.target {
                    "" => merge_text(tree, object, reference.key, &text)?,
                    path => {
                        tree::set(tree, path, tree::typed(text.trim())).with_context(|| origin.describe())?;
                    }
                }
            }
            Layer::Unread(field) => return Ok(Some(format!("The changes that its {field} make"))),
        }
        Ok(None)
    }
}

/// Reports a release that has the product's image or name, but uses a chart whose values this command cannot
/// interpret.
fn other_chart(product: &Product, release: &Release<'_>, tree: &Value) -> Option<Finding> {
    let title = product.title;
    let evidence = if has_image(tree, product.images) {
        format!("It runs {title}'s image from")
    } else if release.name.contains(product.name) {
        format!("It is named after {title}, but uses")
    } else {
        return None;
    };
    let chart = release
        .chart
        .map(|chart| format!("the chart {}", chart_name(chart)));
    let message = format!(
        "{evidence} {}, whose values are not read.",
        chart.as_deref().unwrap_or("an unknown chart")
    );
    let finding = Finding::new(Reason::NotRead, release.origin.describe(), message);
    Some(finding.with_fix("Render it with `helm template` and pipe the result into -f -, or run without -f."))
}

/// Whether an enabled part of the values has one of the images in `image` or `image.repository`.
fn has_image(tree: &Value, images: &[&str]) -> bool {
    match tree {
        Value::Object(fields) if fields.get("enabled") != Some(&Value::Bool(false)) => {
            let image = tree.pointer("/image/repository").or(fields.get("image"));
            let mut parts = image
                .and_then(Value::as_str)
                .unwrap_or_default()
                .split([':', '@']);
            parts.any(|part| images.iter().any(|ending| part.ends_with(ending)))
                || fields.values().any(|field| has_image(field, images))
        }
        Value::Array(items) => items.iter().any(|item| has_image(item, images)),
        _ => false,
    }
}

fn merge_text(tree: &mut Value, object: &Manifest, field: &str, text: &str) -> Result<()> {
    for document in object.parse_text(field, text)? {
        ensure!(
            document.is_object(),
            "{}: the text of {field} is not a YAML mapping of values",
            object.describe()
        );
        tree::merge(tree, &document);
    }
    Ok(())
}

/// The name in a reference such as `repo/name`, `oci://host/name:1.0` or `https://host/name-1.0.tgz`.
fn chart_name(reference: &str) -> &str {
    let last = reference
        .trim_end_matches('/')
        .rsplit('/')
        .next()
        .unwrap_or_default();
    let name = last.split([':', '@', '.']).next().unwrap_or_default();
    // `name-1.0.tgz` has been cut to `name-1`, so remove the major version too.
    let is_major = |text: &str| text.trim_start_matches('v').parse::<u32>().is_ok();
    name.rsplit_once('-')
        .filter(|(_, end)| is_major(end))
        .map_or(name, |(name, _)| name)
}
