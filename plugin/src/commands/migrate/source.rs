//! The input of a migration: a product's objects, its Helm values and the Services.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::finding::{Finding, Reason};
use crate::manifests::{Manifest, items};
use crate::snapshot::workload::Workload;
use crate::snapshot::{self, Snapshot};

/// The values of one release of a chart.
#[derive(Debug)]
pub(super) struct Values {
    pub(super) origin: Manifest,
    /// The release's chart. `None` if the input does not name one of the product's charts.
    pub(super) chart: Option<&'static str>,
    pub(super) tree: Value,
}

#[derive(Debug, Default)]
pub(super) struct Source {
    pub(super) is_cluster: bool,
    /// The namespace of the product's configuration. Empty for files.
    pub(super) namespace: String,
    pub(super) objects: Vec<Manifest>,
    /// The values of the product's Helm releases. Empty for a cluster, which has the rendered objects.
    pub(super) values: Vec<Values>,
    pub(super) snapshot: Snapshot,
    /// The product's controller, if it runs in the cluster.
    pub(super) controller: Option<Workload>,
    pub(super) findings: Vec<Finding>,
}

impl Source {
    /// Warns about cluster state that the files lack, without which the prediction is unreliable.
    pub(super) fn unknown_state(&self) -> Vec<Finding> {
        if self.is_cluster {
            return Vec::new();
        }
        let mut findings = Vec::new();
        let services = &self.snapshot.services;
        let unknown = services
            .values()
            .filter(|service| snapshot::ingress(service).is_empty())
            .count();
        if unknown > 0 || services.is_empty() {
            let message = match unknown {
                0 => "They contain no LoadBalancer Service, so no address was checked.".to_owned(),
                _ => format!(
                    "Services without an address in their status: {unknown}. They may have one in the cluster."
                ),
            };
            findings.push(Finding::new(Reason::AddressesUnknown, "Files", message));
        }
        let selects_namespaces = |object: &Manifest| {
            !items(&object.value, "/spec/serviceAllocation/namespaceSelectors").is_empty()
        };
        let namespaces = self.objects.iter().filter(|object| object.is("", "Namespace"));
        let namespaces: BTreeSet<_> = namespaces.map(Manifest::name).collect();
        if self.objects.iter().any(selects_namespaces)
            && services.keys().any(|key| !namespaces.contains(key.namespace()))
        {
            let message =
                "A pool selects namespaces, but their labels are unknown, so predictions may be wrong.";
            findings.push(Finding::new(Reason::NamespacesUnknown, "Files", message));
        }
        findings
    }
}
