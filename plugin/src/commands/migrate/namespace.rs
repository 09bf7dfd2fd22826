//! Finds the namespace of a product's configuration, and drops the objects of other namespaces.
//!
//! The product is the load balancer that is being migrated from. MetalLB, for example, ignores pools outside its
//! own namespace, so converting them would put unused addresses into service.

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
        if let Some(other) =
            (product.controlled_namespace)(controller).filter(|namespace| *namespace != first)
        {
            let message = format!("It is another installation, and only the one in {first} is converted.");
            let finding = Finding::new(Reason::OtherNamespace, controller.to_string(), message);
            findings.push(finding.with_fix(format!("To convert this one, pass -n {other}.")));
        }
    }
    Some(first)
}

/// The namespace to convert, or `None` if no pool names one.
///
/// `asked` is the value of `-n`. It is ignored, with a finding, if the files have pools only in other namespaces.
pub(super) fn of_files(
    product: &Product,
    objects: &[Manifest],
    asked: Option<&str>,
    findings: &mut Vec<Finding>,
) -> Result<Option<String>> {
    let own = objects.iter().filter(|object| (product.is_namespaced)(object));
    let (pools, related): (Vec<&Manifest>, Vec<&Manifest>) =
        own.partition(|object| (product.has_pools)(object));
    if let Some(asked) = asked {
        if pools.is_empty() || pools.iter().any(|pool| may_be_in(pool, asked)) {
            return Ok(Some(asked.to_owned()));
        }
        let message = format!("No pool is in the namespace {asked}, so -n is ignored.");
        findings.push(Finding::new(Reason::OtherNamespace, "Files", message).with_fix("Correct or omit -n."));
    }
    of_first_pool(product, pools, &related)
}

/// Whether an object is in this namespace, or names none.
fn may_be_in(object: &Manifest, namespace: &str) -> bool {
    object.namespace().is_empty() || object.namespace() == namespace
}

/// The first namespace that a pool names. Fails if pools in other namespaces make that choice doubtful.
///
/// `related` has the product's other objects, such as advertisements.
fn of_first_pool(
    product: &Product,
    mut pools: Vec<&Manifest>,
    related: &[&Manifest],
) -> Result<Option<String>> {
    // Beside custom resources, pools in an older format such as MetalLB's ConfigMap are usually leftovers.
    let has_current_format = |pool: &&Manifest| product.kinds.contains(&pool.kind());
    let uses_current_format = pools.iter().any(has_current_format);
    if uses_current_format {
        pools.retain(has_current_format);
    }
    let mut named = pools
        .into_iter()
        .map(Manifest::namespace)
        .filter(|namespace| !namespace.is_empty());
    let Some(first) = named.next() else {
        return Ok(None);
    };
    let other_namespaces: BTreeSet<&str> = named.filter(|namespace| *namespace != first).collect();
    let with_related_objects: BTreeSet<&str> = related.iter().copied().map(Manifest::namespace).collect();
    // Counts the signs that the product is installed in a namespace.
    let likelihood = |namespace: &str| {
        let hints = [
            with_related_objects.contains(namespace),
            namespace.contains(product.name),
            namespace != "default",
        ];
        hints.into_iter().filter(|applies| *applies).count()
    };
    let is_ambiguous = if uses_current_format {
        other_namespaces
            .iter()
            .any(|other| likelihood(other) > likelihood(first))
    } else {
        !other_namespaces.is_empty()
    };
    ensure!(
        !is_ambiguous,
        "{}'s pools are in several namespaces: {first}, {}. Pass the one to convert with -n",
        product.title,
        list(other_namespaces.iter().take(9)),
    );
    Ok(Some(first.to_owned()))
}

/// Removes and reports the objects that the product does not read. One without a namespace stays.
pub(super) fn drop_others(product: &Product, objects: &mut Vec<Manifest>, namespace: &str) -> Vec<Finding> {
    let is_foreign = |object: &mut Manifest| (product.is_namespaced)(object) && !may_be_in(object, namespace);
    let report = |object: Manifest| {
        let title = product.title;
        let other = object.namespace();
        let message = format!("It is ignored, because it is in {other} and {title} reads only {namespace}.");
        Finding::new(Reason::OtherNamespace, object.describe(), message)
            .with_fix(format!("If {title} reads {other}, pass that namespace with -n."))
    };
    objects.extract_if(.., is_foreign).map(report).collect()
}
