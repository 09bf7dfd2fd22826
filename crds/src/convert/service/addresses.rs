//! Combines `spec.loadBalancerIP` and the address annotations into one request.
//!
//! The *primary* request comes from the field and from FerroLB's or MetalLB's annotation. Cilium's or kube-vip's
//! annotation makes the *secondary* request.
//!
//! Earlier releases ignored a secondary request that differed from a Service's address, and an upgrade must not move
//! that address. The controller therefore records in [`IGNORED_IPS`] which value of Cilium's annotation it found in
//! that state, if any. Every other value is an edit, and moves the address. kube-vip's annotation never does.
//!
//! For example, a Service has 10.0.0.9 and `lbipam.cilium.io/ips: 10.0.0.5` at the upgrade. It keeps its address and
//! gets a warning. An edit to 10.0.0.6 moves it there, and from then on 10.0.0.5 is an ordinary request too.

use std::net::IpAddr;

use ferrolb_core::resources::request::{AddressRequest, ServiceStatus};
use ferrolb_core::util::quote::quote;
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;

use crate::annotation::{CILIUM_IPS, IGNORED_IPS, INITIAL_IPS, LOAD_BALANCER_IPS};

/// Returns the effective request, and a warning if it disregards a Cilium or kube-vip annotation.
pub fn requested_addresses(service: &Service, status: &ServiceStatus) -> (AddressRequest, Option<String>) {
    let spec = service.spec.as_ref();
    let field = spec.and_then(|spec| spec.load_balancer_ip.as_deref());
    let annotation = LOAD_BALANCER_IPS.find(service.annotations());
    let primary = AddressRequest::parse_with_key(field, annotation);
    let Some((key, value)) = INITIAL_IPS.find(service.annotations()) else {
        return (primary, None);
    };
    let ignored = |explanation: String| format!("{key}: {} is ignored because {explanation}", quote(value));
    let our_key = LOAD_BALANCER_IPS.key();

    let secondary = AddressRequest::parse_with_key(None, Some((key, value)));
    if secondary == primary || secondary == AddressRequest::Any {
        return (primary, None);
    }
    let requested = addresses(&secondary);
    // In kube-vip, the address 0.0.0.0 asks for DHCP.
    if requested.iter().any(IpAddr::is_unspecified) {
        let explanation = format!("DHCP is not supported. To choose an address from a pool, use {our_key}");
        return (primary, Some(ignored(explanation)));
    }
    // A primary request wins, with one exception. kube-vip copies one address of its dual-stack annotation to the
    // field, so a field that only repeats part of the annotation is not a competing request.
    let extends_field = annotation.is_none() && is_part_of(addresses(&primary), requested);
    if primary != AddressRequest::Any && !extends_field {
        let winner = annotation.map_or("spec.loadBalancerIP", |(key, _)| key);
        let explanation = format!("{winner} takes precedence. Remove one of them");
        return (primary, Some(ignored(explanation)));
    }

    let assigned: Vec<IpAddr> = status.ingress.iter().filter_map(|entry| entry.address).collect();
    let applies = if is_edited(service) {
        true
    } else if assigned.is_empty() {
        // An empty ingress list usually means a new Service. But if its condition says that an address is assigned,
        // another client has cleared the list. The Service still has its claim, and the request could move it.
        !status.says_assigned()
    } else if is_part_of(requested, &assigned) {
        // The Service already has the requested addresses. If it also has one of the other family, only
        // PreferDualStack allows a request that names just one of the two.
        let policy = spec.and_then(|spec| spec.ip_family_policy.as_deref());
        requested.len() == assigned.len() || policy == Some("PreferDualStack")
    } else {
        let explanation = format!("the Service already has an address. To change it, use {our_key}");
        return (primary, Some(ignored(explanation)));
    };
    (if applies { secondary } else { primary }, None)
}

/// The value that [`IGNORED_IPS`] should have.
pub fn ignored_ips<'a>(service: &'a Service, status: &ServiceStatus) -> &'a str {
    let Some((key, value)) = CILIUM_IPS.find(service.annotations()) else {
        return "";
    };
    let (effective, _warning) = requested_addresses(service, status);
    let is_in_effect = effective == AddressRequest::parse_with_key(None, Some((key, value)));
    if is_in_effect || is_edited(service) {
        ""
    } else {
        value
    }
}

/// Whether the controller has seen the Service, and is not ignoring the current value of Cilium's annotation.
fn is_edited(service: &Service) -> bool {
    let Some((_, value)) = CILIUM_IPS.find(service.annotations()) else {
        return false;
    };
    let ignored = service.annotations().get(IGNORED_IPS);
    ignored.is_some_and(|ignored| ignored != value)
}

fn addresses(request: &AddressRequest) -> &[IpAddr] {
    match request {
        AddressRequest::Exactly(addresses) => addresses,
        AddressRequest::Any | AddressRequest::Invalid(_) => &[],
    }
}

/// Whether `part` is a non-empty subset of `whole`.
fn is_part_of(part: &[IpAddr], whole: &[IpAddr]) -> bool {
    !part.is_empty() && part.iter().all(|address| whole.contains(address))
}

#[cfg(test)]
mod tests {
    use ferrolb_core::k8s::condition::Condition;
    use ferrolb_core::resources::request::Ingress;
    use serde_json::{Value, json};

    use super::*;

    const V4: &str = "192.0.2.1";
    const OTHER: &str = "192.0.2.2";
    const BOTH: &str = "192.0.2.1,2001:db8::1";

    fn service(annotations: &Value, field: &str) -> Service {
        let object = json!({"metadata": {"annotations": annotations}, "spec": {"loadBalancerIP": field}});
        serde_json::from_value(object).expect("a Service")
    }

    fn request(list: &str) -> AddressRequest {
        AddressRequest::parse(None, Some(list))
    }

    #[test]
    fn cilium_and_kube_vip_keys_move_no_address_at_first_sight() {
        for (value, field, assigned, expected, cause) in [
            (V4, "", "", V4, None),
            (BOTH, "", BOTH, BOTH, None),
            (BOTH, V4, "", BOTH, None),
            (V4, V4, OTHER, V4, None),
            (V4, "", BOTH, "", None),
            (V4, "", OTHER, "", Some("already has")),
            (BOTH, V4, V4, V4, Some("already has")),
            ("host.example", "", V4, "", Some("already has")),
            (V4, OTHER, "", OTHER, Some("spec.loadBalancerIP takes")),
            ("0.0.0.0", "", "", "", Some("DHCP")),
            ("::", "", V4, "", Some("DHCP")),
        ] {
            let status = ServiceStatus {
                ingress: addresses(&request(assigned))
                    .iter()
                    .copied()
                    .map(Ingress::vip)
                    .collect(),
                ..ServiceStatus::default()
            };
            for key in INITIAL_IPS.keys() {
                let (found, warning) = requested_addresses(&service(&json!({*key: value}), field), &status);
                let case = format!("{key}: {value}, field {field}, assigned {assigned}: {warning:?}");
                assert_eq!(found, request(expected), "{case}");
                assert_eq!(warning.is_some(), cause.is_some(), "{case}");
                assert!(
                    warning
                        .zip(cause)
                        .is_none_or(|(warning, cause)| warning.contains(cause)),
                    "{case}"
                );
            }
        }
    }

    #[test]
    fn only_an_edit_of_ciliums_key_moves_an_address() {
        let status = ServiceStatus {
            ingress: vec![Ingress::vip(V4.parse().expect("an address"))],
            ..ServiceStatus::default()
        };
        let third = "192.0.2.3";
        for (value, stored, expected, to_store) in [
            (OTHER, None, "", OTHER),
            (OTHER, Some(OTHER), "", OTHER),
            (third, Some(OTHER), third, ""),
            (V4, Some(OTHER), V4, ""),
            ("", Some(OTHER), "", ""),
            (V4, None, V4, ""),
            (OTHER, Some(""), OTHER, ""),
        ] {
            for key in CILIUM_IPS.keys() {
                let mut annotations = json!({*key: value});
                if let Some(stored) = stored {
                    annotations[IGNORED_IPS] = stored.into();
                }
                let service = service(&annotations, "");
                assert_eq!(
                    requested_addresses(&service, &status).0,
                    request(expected),
                    "{annotations}"
                );
                assert_eq!(ignored_ips(&service, &status), to_store, "{annotations}");
            }
        }
        let kube_vip = service(
            &json!({"kube-vip.io/loadbalancerIPs": OTHER, IGNORED_IPS: ""}),
            "",
        );
        assert_eq!(requested_addresses(&kube_vip, &status).0, AddressRequest::Any);
    }

    #[test]
    fn metallb_key_takes_precedence() {
        let annotations = json!({"lbipam.cilium.io/ips": BOTH, "metallb.io/loadBalancerIPs": V4});
        let (found, warning) = requested_addresses(&service(&annotations, ""), &ServiceStatus::default());
        assert_eq!(found, request(V4));
        assert!(
            warning
                .expect("a warning")
                .contains("metallb.io/loadBalancerIPs takes")
        );
    }

    #[test]
    fn cleared_ingress_does_not_activate_the_annotation() {
        let status = ServiceStatus {
            condition: Some(Condition::new(true, "Assigned", String::new())),
            ..ServiceStatus::default()
        };
        let service = service(&json!({"lbipam.cilium.io/ips": V4}), "");
        assert_eq!(
            requested_addresses(&service, &status),
            (AddressRequest::Any, None)
        );
    }
}
