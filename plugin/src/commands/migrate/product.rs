//! Describes a load balancer that `migrate` can convert: where its configuration is, and how to read it.

use anyhow::Result;
use serde_json::Value;

use super::config::Config;
use super::source::Source;
use super::unknown::Annotations;
use crate::manifests::Manifest;
use crate::snapshot::workload::Workload;

pub(super) struct Product {
    /// The product's name in messages.
    pub(super) title: &'static str,
    /// The subcommand of `migrate`, which is also a part of the names of the product's charts.
    pub(super) name: &'static str,
    /// The kinds of object that define pools, for messages.
    pub(super) pool_kinds: &'static str,
    /// The API group of the product's custom resources.
    pub(super) group: &'static str,
    /// The kinds in `group` that are converted.
    pub(super) kinds: &'static [&'static str],
    /// What to list in a cluster.
    pub(super) resources: &'static [Resource],
    pub(super) charts: &'static [&'static str],
    /// The endings of the product's image repositories.
    pub(super) images: &'static [&'static str],
    /// Whether Helm values of an unknown chart look like the product's.
    pub(super) is_values: fn(&Value) -> bool,
    /// A top-level Helm value that identifies the product's chart even if that is renamed.
    pub(super) unique_value: Option<&'static str>,
    /// Whether the object defines address pools.
    pub(super) has_pools: fn(&Manifest) -> bool,
    /// Whether the object counts only in the product's own namespace.
    pub(super) is_namespaced: fn(&Manifest) -> bool,
    /// If the workload is the product's controller, the namespace from which it reads its configuration.
    pub(super) controlled_namespace: fn(&Workload) -> Option<&str>,
    pub(super) default_namespace: &'static str,
    /// The product's Service annotations, for warnings about those that are not converted.
    pub(super) annotations: Annotations,
    /// Whether the product must stop announcing on layer 2 before FerroLB starts.
    pub(super) stops_first: bool,
    /// Converts the collected objects and Helm values to the form that all products share.
    pub(super) read: fn(&Source) -> Result<Config>,
}

/// A resource type to list.
pub(super) struct Resource {
    pub(super) group: &'static str,
    pub(super) kind: &'static str,
    /// The API versions, in order of preference.
    pub(super) versions: &'static [&'static str],
    pub(super) scope: Scope,
}

impl Resource {
    pub(super) const fn new(
        group: &'static str,
        kind: &'static str,
        versions: &'static [&'static str],
        scope: Scope,
    ) -> Self {
        Self {
            group,
            kind,
            versions,
            scope,
        }
    }
}

/// Where a resource is listed.
#[derive(Clone, Copy)]
pub(super) enum Scope {
    Cluster,
    /// The namespace of the product's configuration.
    Product,
    /// The namespace of static pods.
    System,
    /// All namespaces, if the user may list them.
    Optional,
}

/// Whether one word may be a typo of the other: apart from case, they differ in at most two adjacent letters.
pub(super) fn is_near(word: &str, other: &str) -> bool {
    let is_same = |(a, b): &(u8, u8)| a.eq_ignore_ascii_case(b);
    let prefix = word.bytes().zip(other.bytes()).take_while(is_same).count();
    let suffix = word
        .bytes()
        .rev()
        .zip(other.bytes().rev())
        .take_while(is_same)
        .count();
    word.len().abs_diff(other.len()) < 2 && prefix + suffix + 2 >= word.len().max(other.len())
}
