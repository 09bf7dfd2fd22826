//! Finds user-written annotations that have no effect.

use ferrolb_core::resources::request::{Eligibility, Service};
use ferrolb_core::util::quote::quote;
use k8s_openapi::api::core::v1 as api;
use kube::{Resource, ResourceExt};

use super::spelling;
use crate::convert::service::requested_addresses;
use crate::datapath::{self, Step};

/// An annotation that has no effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Warning {
    /// The reason code.
    pub reason: &'static str,
    /// The key, its value and the fix.
    pub message: String,
}

/// Checks the annotation keys of an object.
pub fn check_keys<K: Resource<DynamicType = ()>>(object: &K) -> Vec<Warning> {
    spelling::check(&K::kind(&()), object.annotations())
}

/// Checks the annotation keys and the address request of a Service that FerroLB handles.
pub fn check_service(object: &api::Service, service: &Service) -> Vec<Warning> {
    if service.request.eligibility != Eligibility::Eligible {
        return Vec::new();
    }
    let mut warnings = check_keys(object);
    let (_, ignored) = requested_addresses(object, &service.status);
    warnings.extend(ignored.map(|message| Warning {
        reason: "AnnotationIgnored",
        message,
    }));
    warnings.extend(check_datapath(object));
    warnings
}

fn check_datapath(object: &api::Service) -> Option<Warning> {
    let (key, value) = object.annotations().get_key_value(datapath::ANNOTATION)?;
    let spec = object.spec.as_ref();
    let is_local = spec.and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local");
    let is_boolean = value.trim().to_lowercase().parse::<bool>().is_ok();
    let value = quote(value);
    match Step::pinned(object.annotations()) {
        Some(Step::Masquerade) if is_local => Some(Warning {
            reason: "AnnotationIgnored",
            message: format!(
                "{key}: {value} is ignored, because externalTrafficPolicy Local preserves the client's address. Use policy Cluster, or remove the annotation"
            ),
        }),
        None if !is_boolean => Some(Warning {
            reason: "InvalidAnnotation",
            message: format!(
                "{key}: {value} is treated as \"false\". Use \"true\" or \"false\", or pin a step with \"direct\", \"masquerade\" or \"kube-proxy\""
            ),
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn datapath_takes_a_boolean_or_a_step_that_the_policy_allows() {
        for (value, policy, expected) in [
            ("true", "Local", None),
            (" False", "Cluster", None),
            ("direct", "Local", None),
            ("Kube-Proxy ", "Local", None),
            ("masquerade", "Cluster", None),
            ("masquerade", "Local", Some("AnnotationIgnored")),
            ("kubeproxy", "Cluster", Some("InvalidAnnotation")),
            ("", "Cluster", Some("InvalidAnnotation")),
        ] {
            let service = json!({
                "metadata": {"annotations": {datapath::ANNOTATION: value}},
                "spec": {"externalTrafficPolicy": policy},
            });
            let warning = check_datapath(&serde_json::from_value(service).unwrap());
            assert_eq!(warning.map(|it| it.reason), expected, "{value:?} under {policy}");
        }
    }
}
