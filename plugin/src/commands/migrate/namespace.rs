//! Finds the namespace of a product's configuration, and drops the objects of other namespaces.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::product::Product;
use crate::finding::{Finding, Reason};
use crate::manifests::Manifest;
use crate::output::list;
use crate::snapshot::workload::Workload;

/// The namespace that the first controller reads. Reports the controllers that read another.
pub(super) fn of_controllers<'a>(
    product: &Product,
    controllers: &'a [Workload],
    findings: &mut Vec<Finding>,
) -> Option<&'a str> {
    let first = (product.controlled_namespace)(controllers.first()?)?;
    for controller in controllers {
        if let Some(other) = (product.controlled_namespace)(controller).filter(|it| *it != first) {
            let message = format!("It is another installation, and only the one in {first} is converted.");
            let finding = Finding::new(Reason::OtherNamespace, controller.to_string(), message);
            findings.push(finding.with_fix(format!("To convert this one, pass -n {other}.")));
        }
    }
    Some(first)
}

/// `asked`, unless that leaves no pool. Otherwise the namespace of the first pool, unless another is more likely.
pub(super) fn of_files(
    product: &Product,
    objects: &[Manifest],
    asked: Option<&str>,
    findings: &mut Vec<Finding>,
) -> Result<Option<String>> {
    let own = objects.iter().filter(|it| (product.is_namespaced)(it));
    let (mut pools, others): (Vec<&Manifest>, Vec<&Manifest>) = own.partition(|it| (product.has_pools)(it));
    if let Some(asked) = asked {
        if pools.is_empty() || pools.iter().any(|it| ["", asked].contains(&it.namespace())) {
            return Ok(Some(asked.to_owned()));
        }
        let message = format!("No pool is in the namespace {asked}, so -n is ignored.");
        findings.push(Finding::new(Reason::OtherNamespace, "Files", message).with_fix("Correct or omit -n."));
    }
    // Older formats beside the current one are usually leftovers.
    let is_current = |it: &&Manifest| product.kinds.contains(&it.kind());
    let has_current = pools.iter().any(is_current);
    pools.retain(|it| !has_current || is_current(it));
    let mut named = pools
        .into_iter()
        .map(Manifest::namespace)
        .filter(|it| !it.is_empty());
    let Some(first) = named.next() else {
        return Ok(None);
    };
    let rivals: BTreeSet<&str> = named.filter(|it| *it != first).collect();
    let advertised: BTreeSet<&str> = others.into_iter().map(Manifest::namespace).collect();
    let likelihood = |namespace: &str| {
        u8::from(advertised.contains(namespace))
            + u8::from(namespace.contains(product.name))
            + u8::from(namespace != "default")
    };
    ensure!(
        rivals
            .iter()
            .all(|it| has_current && likelihood(it) <= likelihood(first)),
        "{}'s pools are in several namespaces: {first}, {}. Pass the one to convert with -n",
        product.title,
        list(rivals.iter().take(9)),
    );
    Ok(Some(first.to_owned()))
}

/// Removes and reports the objects that the product does not read. One without a namespace stays.
pub(super) fn drop_others(product: &Product, objects: &mut Vec<Manifest>, namespace: &str) -> Vec<Finding> {
    let is_foreign =
        |it: &mut Manifest| (product.is_namespaced)(it) && !["", namespace].contains(&it.namespace());
    let report = |object: Manifest| {
        let (title, other) = (product.title, object.namespace());
        let message = format!("It is ignored, because it is in {other} and {title} reads only {namespace}.");
        Finding::new(Reason::OtherNamespace, object.describe(), message)
            .with_fix(format!("If {title} reads {other}, pass that namespace with -n."))
    };
    objects.extract_if(.., is_foreign).map(report).collect()
}
