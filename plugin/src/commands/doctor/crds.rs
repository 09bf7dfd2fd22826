//! Finds CRDs that are older than this plugin's.

use std::collections::BTreeSet;

use anyhow::Result;
use ferrolb_crds::pool::AddressPool;
use ferrolb_crds::{AddressClaim, BGPAdvertisement, BGPPeer, NodeState};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSONSchemaProps, JSONSchemaPropsOrArray,
};
use kube::{CustomResourceExt, ResourceExt};

use crate::client::Client;
use crate::finding::{Finding, Reason};
use crate::output::list;
use crate::snapshot::Snapshot;

pub(super) async fn check(client: &Client, snapshot: &Snapshot) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    let mut used = vec![AddressClaim::crd(), AddressPool::crd()];
    if !snapshot.bgp.peer_names().is_empty() {
        used.extend([BGPPeer::crd(), BGPAdvertisement::crd()]);
    }
    for ours in used {
        let installed = client.find(client.api().get(&ours.name_any())).await?;
        findings.extend(installed.and_then(|installed| compare(&ours, &installed)));
    }
    let ours = NodeState::crd();
    findings.extend(match client.find(client.api().get(&ours.name_any())).await? {
        Some(installed) => compare(&ours, &installed),
        None => {
            let object = format!("CustomResourceDefinition {}", ours.name_any());
            let message =
                "It is not installed, so speakers cannot report their state. Traffic is not affected.";
            Some(
                Finding::new(Reason::CrdsMissing, object, message)
                    .into_warning()
                    .with_fix(Reason::CrdOutdated.fix()),
            )
        }
    });
    Ok(findings)
}

/// Reports what the installed CRD lacks. A newer CRD passes, because releases only add fields.
fn compare(ours: &CustomResourceDefinition, installed: &CustomResourceDefinition) -> Option<Finding> {
    let ours = features(ours);
    let theirs = features(installed);
    let missing: Vec<_> = ours.difference(&theirs).take(5).collect();
    if missing.is_empty() {
        return None;
    }
    let message = format!("It is older than this plugin, and lacks: {}.", list(&missing));
    let object = format!("CustomResourceDefinition {}", installed.name_any());
    Some(Finding::new(Reason::CrdOutdated, object, message))
}

/// The fields, defaults and printer columns of the API version that this plugin uses.
fn features(crd: &CustomResourceDefinition) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let versions = crd.spec.versions.iter();
    for version in versions.filter(|version| version.name == ferrolb_crds::VERSION) {
        let columns = version.additional_printer_columns.iter().flatten();
        found.extend(columns.map(|column| format!("column {}", column.name)));
        for schema in version
            .schema
            .iter()
            .flat_map(|validation| &validation.open_api_v3_schema)
        {
            collect_fields("", schema, &mut found);
        }
    }
    found
}

fn collect_fields(path: &str, schema: &JSONSchemaProps, found: &mut BTreeSet<String>) {
    let schema = match &schema.items {
        Some(JSONSchemaPropsOrArray::Schema(item)) => item,
        _ => schema,
    };
    for (name, field) in schema.properties.iter().flatten() {
        let path = format!("{path}.{name}");
        found.insert(format!("field {path}"));
        if field.default.as_ref().is_some_and(|default| !default.0.is_null()) {
            found.insert(format!("the default of {path}"));
        }
        collect_fields(&path, field, found);
    }
}
