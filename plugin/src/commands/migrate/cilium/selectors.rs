//! Cilium's Service selectors, in which two keys stand for the Service's namespace and name.
//!
//! Both a pool and an L2 announcement policy have such a selector. If a pool has `tier in (a, b)`, a policy with
//! `tier exists` selects all of the pool's Services, one with `tier=c` none, and one with `tier=a` only some.

use ferrolb_core::k8s::selector::{Labels, Requirement, Selector};
use ferrolb_core::resources::selection::{NAME_KEY, NAMESPACE_KEY};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};

use crate::commands::migrate::config::Allocation;

/// Splits a pool's Service selector into FerroLB's separate restrictions on namespaces and on Service labels. Also
/// returns whether it had requirements on the Service's name, which FerroLB cannot express.
pub(super) fn allocation(selector: &LabelSelector) -> (Allocation, bool) {
    let mut labels = selector.match_labels.clone().unwrap_or_default();
    let mut expressions = selector.match_expressions.clone().unwrap_or_default();
    let by_name = expressions
        .extract_if(.., |requirement| requirement.key == NAME_KEY)
        .count();
    let selects_names = labels.remove(NAME_KEY).is_some() || by_name > 0;

    let mut allocation = Allocation::default();
    let mut by_namespace: Vec<_> = expressions
        .extract_if(.., |requirement| requirement.key == NAMESPACE_KEY)
        .collect();
    by_namespace.extend(
        labels
            .remove(NAMESPACE_KEY)
            .map(|namespace| LabelSelectorRequirement {
                key: String::new(),
                operator: "In".to_owned(),
                values: Some(vec![namespace]),
            }),
    );
    // Kubernetes gives every Namespace this label, with its name as the value.
    for requirement in &mut by_namespace {
        requirement.key = "kubernetes.io/metadata.name".to_owned();
    }
    match by_namespace.as_slice() {
        [only] if only.operator == "In" => allocation.namespaces = only.values.clone().unwrap_or_default(),
        _ => allocation
            .namespace_selectors
            .extend(non_empty(Labels::new(), by_namespace)),
    }
    allocation
        .service_selectors
        .extend(non_empty(labels, expressions));
    (allocation, selects_names)
}

fn non_empty(labels: Labels, expressions: Vec<LabelSelectorRequirement>) -> Option<LabelSelector> {
    let selector = LabelSelector {
        match_labels: Some(labels).filter(|labels| !labels.is_empty()),
        match_expressions: Some(expressions).filter(|list| !list.is_empty()),
    };
    (selector != LabelSelector::default()).then_some(selector)
}

/// Whether `policy` selects the Services that `pool` selects: `Some(true)` for all of them, `Some(false)` for none,
/// and `None` if that depends on their labels.
pub(super) fn selects_pool_services(policy: &Selector, pool: &Selector) -> Option<bool> {
    let mut result = Some(true);
    for wanted in &policy.requirements {
        let implied: Vec<bool> = pool
            .requirements
            .iter()
            .filter_map(|given| implies(given, wanted))
            .collect();
        if implied.contains(&false) {
            return Some(false);
        }
        if implied.is_empty() {
            // The pool leaves this requirement open, but a later one may still exclude all Services.
            result = None;
        }
    }
    result
}

/// Whether labels that meet `given` also meet `wanted`. `None` if `given` does not decide that.
fn implies(given: &Requirement, wanted: &Requirement) -> Option<bool> {
    use Requirement::{DoesNotExist, Exists, In, NotIn};
    match (given, wanted) {
        _ if given == wanted => Some(true),
        (In(key, given), In(other, listed) | NotIn(other, listed)) if key == other => {
            let wants_listed = matches!(wanted, In(..));
            if given.is_subset(listed) {
                Some(wants_listed)
            } else if given.is_disjoint(listed) {
                Some(!wants_listed)
            } else {
                None
            }
        }
        (NotIn(key, excluded), In(other, listed)) if key == other && listed.is_subset(excluded) => {
            Some(false)
        }
        (In(key, _), Exists(other)) | (DoesNotExist(key), NotIn(other, _)) if key == other => Some(true),
        (In(key, _) | Exists(key), DoesNotExist(other))
        | (DoesNotExist(key), In(other, _) | Exists(other))
            if key == other =>
        {
            Some(false)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_verdict_holds_for_all_labels() {
        use Requirement::{DoesNotExist, Exists, In, NotIn};
        let mut requirements = Vec::new();
        for key in ["k", "l"].map(str::to_owned) {
            requirements.extend([Exists(key.clone()), DoesNotExist(key.clone())]);
            for values in [&["a"][..], &["b"], &["a", "b"]] {
                let values: BTreeSet<_> = values.iter().map(|it| (*it).to_owned()).collect();
                requirements.extend([In(key.clone(), values.clone()), NotIn(key.clone(), values)]);
            }
        }
        let label = |key: &str, value: &str| (!value.is_empty()).then(|| (key.to_owned(), value.to_owned()));
        let values = ["", "a", "b", "c"];
        let all = values
            .map(|k| values.map(|l| label("k", k).into_iter().chain(label("l", l)).collect::<Labels>()));
        let selectors: Vec<_> = requirements
            .into_iter()
            .map(|it| Selector {
                requirements: vec![it],
            })
            .collect();
        let mut verdicts = 0;
        for (policy, pool) in selectors
            .iter()
            .flat_map(|a| selectors.iter().map(move |b| (a, b)))
        {
            let Some(verdict) = selects_pool_services(policy, pool) else {
                continue;
            };
            verdicts += 1;
            let mut selected = all.as_flattened().iter().filter(|it| pool.matches(it));
            assert!(
                selected.all(|it| policy.matches(it) == verdict),
                "{policy:?} {pool:?}"
            );
        }
        assert!(verdicts > selectors.len() * 4, "{verdicts}");
    }
}
