//! Finds user-written annotations and address requests that have no effect.

use ferrolb_core::reason::Reason;
use ferrolb_core::resources::request::{Eligibility, Service};
use ferrolb_core::util::quote::quote;
use k8s_openapi::api::core::v1 as api;
use kube::{Resource, ResourceExt};

use super::{CHECK_PORTS, LOAD_BALANCER_IPS, spelling};
use crate::convert::service::{external_ips, requested_addresses};
use crate::datapath::{self, Step};

/// An annotation that has no effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_structs, reason = "released")]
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
        reason: Reason::AnnotationIgnored.as_str(),
        message,
    }));
    warnings.extend(check_external_ips(object, service));
    warnings.extend(check_datapath(object));
    warnings.extend(check_ports_value(object));
    warnings
}

/// Reports the external IPs that allocation did not grant. A Service without an address gets no warning, because its
/// condition already gives the reason.
fn check_external_ips(object: &api::Service, service: &Service) -> Option<Warning> {
    let status = &service.status;
    let assigned = || status.ingress.iter().filter_map(|entry| entry.address);
    if status.condition.is_none() || assigned().next().is_none() {
        return None;
    }
    let mut ignored = external_ips(object).filter(|address| assigned().all(|other| other != *address));
    let first = ignored.next()?;
    let subject = match ignored.count() {
        0 => first.to_string(),
        more => format!("{first} and {more} more"),
    };
    Some(Warning {
        reason: Reason::ExternalIPIgnored.as_str(),
        message: format!(
            "spec.externalIPs: FerroLB does not announce {subject} for this Service. The field is a request only \
             if the address is in a pool and the Service has no address yet. To change the address, use {}",
            LOAD_BALANCER_IPS.key()
        ),
    })
}

/// Reports a `ferrolb.io/datapath` value that is invalid, or that the traffic policy rules out.
fn check_datapath(object: &api::Service) -> Option<Warning> {
    let (key, value) = object.annotations().get_key_value(datapath::ANNOTATION)?;
    let spec = object.spec.as_ref();
    let is_local = spec.and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local");
    let is_boolean = value.trim().to_lowercase().parse::<bool>().is_ok();
    let value = quote(value);
    // The value is a boolean, or pins the Service to a step: the path direct, masquerade or kube-proxy.
    match Step::pinned(object.annotations()) {
        Some(Step::Masquerade) if is_local => Some(Warning {
            reason: Reason::AnnotationIgnored.as_str(),
            message: format!(
                "{key}: {value} is ignored, because externalTrafficPolicy Local preserves the client's address. Use policy Cluster, or remove the annotation"
            ),
        }),
        None if !is_boolean => Some(Warning {
            reason: Reason::InvalidAnnotation.as_str(),
            message: format!(
                "{key}: {value} is treated as \"false\". Use \"true\" or \"false\", or pin a step with \"direct\", \"masquerade\" or \"kube-proxy\""
            ),
        }),
        _ => None,
    }
}

/// Reports a `ferrolb.io/check-ports` value that is not a boolean.
fn check_ports_value(object: &api::Service) -> Option<Warning> {
    let value = object.annotations().get(CHECK_PORTS)?;
    if value.trim().to_lowercase().parse::<bool>().is_ok() {
        return None;
    }
    Some(Warning {
        reason: Reason::InvalidAnnotation.as_str(),
        message: format!(
            "{CHECK_PORTS}: {} is treated as \"false\". Use \"true\" or \"false\"",
            quote(value)
        ),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::annotation::ADDRESS_ASSIGNED;
    use crate::convert::service::Classes;

    #[test]
    fn warns_about_external_ips_that_were_not_granted() {
        let classes = Classes {
            handled: [].into(),
            handle_unset: true,
        };
        let condition = json!({
            "type": ADDRESS_ASSIGNED, "status": "True", "reason": "Assigned", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        });
        for (external, ingress, expected) in [
            (json!(["192.0.2.1"]), json!([]), None),
            (json!(["192.0.2.1"]), json!([{"ip": "192.0.2.1"}]), None),
            (
                json!(["192.0.2.1", "192.0.2.2"]),
                json!([{"ip": "192.0.2.1"}]),
                Some("announce 192.0.2.2 for"),
            ),
            (
                json!(["192.0.2.2", "2001:db8::1"]),
                json!([{"ip": "192.0.2.1"}]),
                Some("192.0.2.2 and 1 more"),
            ),
        ] {
            let object = serde_json::from_value(json!({
                "spec": {"type": "LoadBalancer", "externalIPs": external},
                "status": {"loadBalancer": {"ingress": ingress}, "conditions": [condition]},
            }))
            .unwrap();
            let warning = check_service(&object, &classes.project(&object)).pop();
            assert_eq!(warning.is_some(), expected.is_some(), "{external}: {warning:?}");
            assert!(
                warning
                    .zip(expected)
                    .is_none_or(|(it, text)| it.message.contains(text)),
                "{external}"
            );
        }
    }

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
