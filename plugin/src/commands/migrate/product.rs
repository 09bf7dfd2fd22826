//! What the pipeline needs to know about a load balancer.

use anyhow::Result;
use serde_json::Value;

use super::config::Config;
use super::source::Source;
use super::unknown::Annotations;
use crate::manifests::Manifest;
use crate::snapshot::workload::Workload;

pub(super) struct Product {
    /// Its name in messages.
    pub(super) title: &'static str,
    /// Its subcommand, and a part of the names of its charts.
    pub(super) name: &'static str,
    /// Where it keeps pools, for messages.
    pub(super) pool_kinds: &'static str,
    /// The API group of its custom resources, and the kinds that are converted.
    pub(super) group: &'static str,
    pub(super) kinds: &'static [&'static str],
    /// What to list in a cluster.
    pub(super) resources: &'static [Resource],
    pub(super) charts: &'static [&'static str],
    /// The endings of its images' repositories.
    pub(super) images: &'static [&'static str],
    /// Recognizes the values of its charts where the chart is unknown.
    pub(super) is_values: fn(&Value) -> bool,
    /// A key of values that identifies its chart under any name.
    pub(super) unique_value: Option<&'static str>,
    pub(super) has_pools: fn(&Manifest) -> bool,
    /// Whether the object counts only in the product's own namespace.
    pub(super) is_namespaced: fn(&Manifest) -> bool,
    /// If the workload is its controller, the namespace of the configuration.
    pub(super) controlled_namespace: fn(&Workload) -> Option<&str>,
    pub(super) default_namespace: &'static str,
    pub(super) annotations: Annotations,
    /// Whether it must stop announcing on layer 2 before FerroLB starts.
    pub(super) stops_first: bool,
    pub(super) read: fn(&Source) -> Result<Config>,
}

/// API group, kind, versions in order of preference, and where to list it.
pub(super) struct Resource(
    pub(super) &'static str,
    pub(super) &'static str,
    pub(super) &'static [&'static str],
    pub(super) Scope,
);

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

/// Whether the words differ only in case and in two adjacent letters.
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
