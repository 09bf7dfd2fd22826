//! Resolves a release's references to other files and objects. Only the input is searched, never the disk.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

use k8s_openapi::ByteString;
use serde::Deserialize;

use crate::manifests::Manifest;

#[derive(Default)]
pub(super) struct Inputs<'a> {
    /// The objects that a release can refer to, by kind and name.
    objects: BTreeMap<(&'a str, &'a str), Vec<&'a Manifest>>,
    /// Documents without a kind, by file name and normalized path.
    files: BTreeMap<OsString, BTreeMap<PathBuf, Vec<&'a Manifest>>>,
}

impl<'a> Inputs<'a> {
    pub(super) fn of(objects: &'a [Manifest]) -> Self {
        let mut inputs = Self::default();
        for object in objects {
            match (object.kind(), object.file()) {
                ("", Some(path)) => {
                    let paths = inputs
                        .files
                        .entry(path.file_name().unwrap_or_default().to_owned());
                    paths
                        .or_default()
                        .entry(normalized(path))
                        .or_default()
                        .push(object);
                }
                (kind @ ("ConfigMap" | "Secret" | "OCIRepository" | "HelmChart" | "HelmChartConfig"), _) => {
                    inputs
                        .objects
                        .entry((kind, object.name()))
                        .or_default()
                        .push(object);
                }
                _ => {}
            }
        }
        inputs
    }

    /// Looks up an object, preferably in `namespace`. Files often omit the namespace, so an empty one matches any.
    pub(super) fn object(&self, kind: &str, name: &str, namespace: &str) -> Option<&'a Manifest> {
        let named = self.objects.get(&(kind, name))?.iter().copied();
        let mut fitting =
            named.filter(|object| namespace.is_empty() || ["", namespace].contains(&object.namespace()));
        let exact = fitting.clone().find(|object| object.namespace() == namespace);
        exact.or_else(|| fitting.next())
    }

    /// The documents of the file with this path. Without an exact match, one path may be a suffix of the other, as
    /// with `lb/values.yaml` and `repo/lb/values.yaml`. Empty if several files match in that way.
    pub(super) fn file(&self, path: &Path) -> &[&'a Manifest] {
        let path = normalized(path);
        let Some(paths) = path.file_name().and_then(|name| self.files.get(name)) else {
            return &[];
        };
        if let Some(documents) = paths.get(&path) {
            return documents;
        }
        let mut similar = paths
            .iter()
            .filter(|(other, _)| other.ends_with(&path) || path.ends_with(other));
        match (similar.next(), similar.next()) {
            (Some((_, documents)), None) => documents,
            _ => &[],
        }
    }
}

/// The text under a key of a ConfigMap or Secret.
pub(super) fn data(object: &Manifest, key: &str) -> Option<String> {
    let field = |name| object.value.get(name)?.get(key);
    let plain_field = if object.kind() == "Secret" {
        "stringData"
    } else {
        "data"
    };
    if let Some(value) = field(plain_field) {
        let text = value.as_str()?;
        // SOPS marks encrypted values with this prefix.
        let is_encrypted = text.starts_with("ENC[");
        return if is_encrypted { None } else { Some(text.to_owned()) };
    }
    let base64 = field("data")?;
    let ByteString(bytes) = ByteString::deserialize(base64).ok()?;
    String::from_utf8(bytes).ok()
}

fn normalized(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => result.push(name),
            Component::ParentDir => _ = result.pop(),
            Component::Prefix(_) | Component::RootDir | Component::CurDir => {}
        }
    }
    result
}
