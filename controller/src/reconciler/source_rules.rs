//! The settings with which a Service treats clients differently by source address: source ranges and session affinity.

use ferrolb_crds::annotation::{HAS_SESSION_AFFINITY, HAS_SOURCE_RANGES};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use kube::api::ObjectMeta;

const RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SourceRules {
    /// Whether the Service has a source range other than `/0`.
    pub(super) has_ranges: bool,
    pub(super) has_affinity: bool,
}

impl SourceRules {
    pub(super) fn of_service(service: &Service) -> Self {
        let field = service
            .spec
            .iter()
            .flat_map(|spec| &spec.load_balancer_source_ranges)
            .flatten();
        let lists = field.chain(service.annotations().get(RANGES_ANNOTATION));
        let mut ranges = lists.flat_map(|list| list.split(',')).map(str::trim);
        let mut affinity = service.spec.iter().flat_map(|spec| &spec.session_affinity);
        Self {
            has_ranges: ranges.any(|range| !range.is_empty() && !range.ends_with("/0")),
            has_affinity: affinity.any(|affinity| affinity == "ClientIP"),
        }
    }

    /// Reads the annotations in which the controller has recorded the settings of a claim's Services.
    pub(super) fn of_claim(metadata: &ObjectMeta) -> Self {
        let has = |key| {
            metadata
                .annotations
                .iter()
                .any(|all| all.get(key).is_some_and(|value| value == "true"))
        };
        Self {
            has_ranges: has(HAS_SOURCE_RANGES),
            has_affinity: has(HAS_SESSION_AFFINITY),
        }
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self {
            has_ranges: self.has_ranges || other.has_ranges,
            has_affinity: self.has_affinity || other.has_affinity,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_ranges_that_exclude_a_client_count() {
        for (field, annotation, expected) in [
            (&[][..], "", false),
            (&["0.0.0.0/0 ", "::/0"], "0.0.0.0/0, ::/0", false),
            (&["10.0.0.0/20", "::/0"], "", true),
            (&[], "::/0, 10.0.0.0/8", true),
        ] {
            let service = json!({
                "metadata": {"annotations": {RANGES_ANNOTATION: annotation}},
                "spec": {"loadBalancerSourceRanges": field, "sessionAffinity": "None"},
            });
            let rules = SourceRules::of_service(&serde_json::from_value(service).unwrap());
            assert_eq!(
                (rules.has_ranges, rules.has_affinity),
                (expected, false),
                "{field:?} {annotation}"
            );
        }
    }
}
