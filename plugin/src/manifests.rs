//! Kubernetes objects from YAML and JSON files or from the cluster, and where each came from.

mod files;
mod parser;
pub(crate) mod placeholder;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use anyhow::{Result, anyhow};
use kube::api::DynamicObject;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

#[cfg(test)]
pub(crate) use self::files::parse;
pub(crate) use self::files::read;
pub(crate) use self::parser::yaml;

/// An object from a file or from the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Manifest {
    pub(crate) value: Value,
    origin: Option<Origin>,
}

#[derive(Clone, Debug)]
struct Origin {
    file: Rc<File>,
    /// The line at which the object starts.
    line: u64,
    /// The object's part of the file's text, up to the line of the next object.
    bytes: Range<usize>,
}

#[derive(Debug)]
struct File {
    name: String,
    text: String,
}

impl Manifest {
    pub(crate) fn of_cluster(object: &DynamicObject) -> Self {
        let value = json!(object);
        Self { value, origin: None }
    }

    pub(crate) fn is(&self, group: &str, kind: &str) -> bool {
        self.group() == group && self.kind() == kind
    }

    /// The API group, which is empty for the core group.
    pub(crate) fn group(&self) -> &str {
        let api_version = self.value.get("apiVersion").and_then(Value::as_str);
        api_version
            .and_then(|text| text.split_once('/'))
            .map_or("", |(group, _)| group)
    }

    pub(crate) fn kind(&self) -> &str {
        self.value.get("kind").and_then(Value::as_str).unwrap_or_default()
    }

    pub(crate) fn name(&self) -> &str {
        text(&self.value, "/metadata/name")
    }

    pub(crate) fn namespace(&self) -> &str {
        text(&self.value, "/metadata/namespace")
    }

    /// `None` for an object from the cluster.
    pub(crate) fn file(&self) -> Option<&Path> {
        Some(Path::new(&self.origin.as_ref()?.file.name))
    }

    /// Whether it is a kustomization.yaml, in which `apiVersion` and `kind` are optional.
    pub(crate) fn is_kustomization(&self) -> bool {
        const PATHS: [&str; 3] = ["/resources", "/bases", "/components"];
        const CHANGES: [&str; 6] = [
            "/patches",
            "/patchesStrategicMerge",
            "/patchesJson6902",
            "/replacements",
            "/configMapGenerator",
            "/helmCharts",
        ];
        let first = |field| items(&self.value, field).first();
        match self.kind() {
            "Kustomization" | "Component" => ["", "kustomize.config.k8s.io"].contains(&self.group()),
            "" => {
                PATHS.into_iter().filter_map(first).any(Value::is_string)
                    || CHANGES.into_iter().any(|field| first(field).is_some())
            }
            _ => false,
        }
    }

    /// File, line, kind and name, for messages.
    pub(crate) fn describe(&self) -> String {
        self.describe_at("")
    }

    /// Like [`Self::describe`], with the object's first line that contains `needle`.
    pub(crate) fn describe_at(&self, needle: &str) -> String {
        self.describe_below(&[needle], 0)
    }

    /// Like [`Self::describe`], with the line that is `offset` lines below the first one that contains all
    /// `needles`.
    fn describe_below(&self, needles: &[&str], offset: u64) -> String {
        let object = format!("{} {}", self.kind(), self.name());
        let Some(Origin { file, line, bytes }) = &self.origin else {
            return object;
        };
        let mut lines = (*line..).zip(file.text.get(bytes.clone()).unwrap_or_default().lines());
        let found = lines.find(|(_, line)| needles.iter().all(|needle| line.contains(needle)));
        let line = found.map_or(*line, |(number, _)| number + offset);
        format!("{}:{line}: {}", file.name, object.trim())
            .trim_end_matches([':', ' '])
            .to_owned()
    }

    /// Parses the YAML documents in one of the object's strings.
    pub(crate) fn parse_text(&self, field: &str, text: &str) -> Result<Vec<Value>> {
        yaml(text).map_err(|(line, error)| {
            let (line, error) = parser::explain(text, line, error);
            let place = self.describe_below(&[&format!("{field}:")], line);
            anyhow!("{place}: in the text of {field}: {error}")
        })
    }

    /// Deserializes the object or a part of it. An error names the field.
    pub(crate) fn parse<T: DeserializeOwned>(&self, value: &Value) -> Result<T> {
        serde_path_to_error::deserialize(value).map_err(|error| {
            let path = error.path().to_string();
            let field = path.rsplit('.').next().and_then(|last| last.split('[').next());
            // Several list items can have the field, so also search for the rejected value.
            let pointer = format!("/{}", path.replace(['.', '['], "/").replace(']', ""));
            let needles = [field.unwrap_or_default(), text(value, &pointer)];
            anyhow!("{}: {error}", self.describe_below(&needles, 0))
        })
    }
}

/// A string in a user's document, which can have any shape. Empty if it is missing or of another type.
pub(crate) fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// Like [`text`], for an array.
pub(crate) fn items<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    let array = value.pointer(pointer).and_then(Value::as_array);
    array.map(Vec::as_slice).unwrap_or_default()
}
