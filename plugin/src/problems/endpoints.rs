//! Finds why a Service's traffic reaches no pod.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::address::Family;
use ferrolb_crds::convert::endpoints::Slice;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt;

use crate::finding::{Finding, Reason, Severity};
use crate::output::list;
use crate::snapshot::Snapshot;
use crate::snapshot::service::{is_local, is_steered};

/// The labels of the Services of Cilium's Gateways and Ingresses. Its Envoy serves them on every node, without endpoints.
const CILIUM_ENVOY: [&str; 2] = ["io.cilium.gateway/owning-gateway", "cilium.io/ingress"];

/// Reports the first problem with a Service's endpoints. The caller chooses the severity of missing endpoints,
/// since an application may be scaled to zero on purpose.
pub(super) fn check(
    snapshot: &Snapshot,
    key: &ServiceKey,
    service: &Service,
    addresses: &[IpAddr],
    no_endpoints_severity: Severity,
) -> Option<Finding> {
    let slices = snapshot.slices.as_ref()?.get(key).into_iter().flatten();
    let slices: Vec<_> = slices.collect();
    let has_any = slices.iter().any(|slice| has_endpoint(slice));
    if CILIUM_ENVOY
        .iter()
        .any(|label| service.labels().contains_key(*label))
    {
        // Such a Service needs no endpoints, except that BGP under policy Local advertises no route without one.
        let is_withheld =
            !has_any && is_local(service) && addresses.iter().any(|address| snapshot.uses_bgp(*address));
        let message = "Cilium gave it no placeholder endpoint, so under policy Local it has no BGP route.";
        let finding = Finding::new(Reason::NoEndpoints, format!("Service {key}"), message).into_error();
        return is_withheld.then(|| {
            finding.with_fix("Set externalTrafficPolicy: Cluster in Cilium's values, or upgrade Cilium.")
        });
    }
    let is_error = no_endpoints_severity == Severity::Error;
    if !has_any {
        return Some(no_endpoints(key, service).error_if(is_error));
    }
    let mut families = addresses.iter().map(|address| Family::of(*address));
    families
        .find_map(|family| on_unreachable_nodes(snapshot, key, &slices, family))
        .or_else(|| unresolved_port(key, service, &slices, is_error))
        .or_else(|| {
            addresses
                .iter()
                .find_map(|address| missing_family(key, &slices, *address))
        })
}

fn no_endpoints(key: &ServiceKey, service: &Service) -> Finding {
    let selector = service
        .spec
        .iter()
        .flat_map(|spec| spec.selector.iter().flatten());
    let selector: Vec<_> = selector.map(|(key, value)| format!("{key}={value}")).collect();
    let fix = if selector.is_empty() {
        "Give the Service a selector or an EndpointSlice.".to_owned()
    } else {
        format!(
            "Check that the selector matches pods, and that they are ready: kubectl -n {} get pods -l {}",
            key.namespace(),
            selector.join(",")
        )
    };
    let message = "The Service has no ready endpoint, so connections fail.";
    Finding::new(Reason::NoEndpoints, format!("Service {key}"), message).with_fix(fix)
}

fn missing_family(key: &ServiceKey, slices: &[&Slice], address: IpAddr) -> Option<Finding> {
    let family = Family::of(address);
    if slices
        .iter()
        .any(|slice| slice.family == Some(family) && has_endpoint(slice))
    {
        return None;
    }
    let family = family.as_str();
    let message =
        format!("The Service has no ready {family} endpoint, so connections to {address} are refused.");
    let fix = format!("Give the pods {family} addresses, or remove {family} from spec.ipFamilies.");
    Some(Finding::new(Reason::NoEndpoints, format!("Service {key}"), message).with_fix(fix))
}

/// Reports endpoints on unreachable nodes that still get connections. The datapath avoids such a node, but
/// kube-proxy does not as long as the Node is Ready.
fn on_unreachable_nodes(
    snapshot: &Snapshot,
    key: &ServiceKey,
    slices: &[&Slice],
    family: Family,
) -> Option<Finding> {
    let slices = slices.iter().filter(|slice| slice.family == Some(family));
    let nodes = slices
        .flat_map(|slice| &slice.endpoints)
        .map(|endpoint| endpoint.node.as_deref());
    let (lost, others): (BTreeSet<_>, BTreeSet<_>) =
        nodes.partition(|node| node.is_some_and(|node| snapshot.is_unreachable(node, family)));
    if lost.is_empty() {
        return None;
    }
    let service = snapshot.services.get(key)?;
    let lost = list(lost.into_iter().flatten());
    let family = family.as_str();
    let message = if others.is_empty() {
        format!("All its {family} endpoints are on unreachable nodes ({lost}), so connections time out.")
    } else if is_steered(service) || is_local(service) {
        // The datapath avoids the lost nodes, and under policy Local no other node forwards to them.
        return None;
    } else {
        format!(
            "{} sends some {family} connections to endpoints on unreachable nodes ({lost}), where they may time out.",
            snapshot.service_proxy()
        )
    };
    Some(Finding::new(
        Reason::EndpointsUnreachable,
        format!("Service {key}"),
        message,
    ))
}

/// Whether the slice has an endpoint that can get traffic. An endpoint on a node must be an IP address; `family` is
/// `None` for a slice of host names. An endpoint outside the cluster has no node, and must have the condition
/// `ready`.
fn has_endpoint(slice: &Slice) -> bool {
    slice.endpoints.iter().any(|endpoint| match endpoint.node {
        Some(_) => slice.family.is_some(),
        None => endpoint.is_ready,
    })
}

/// The first port that no slice lists. Like kube-proxy, this matches ports by name and protocol. The finding is an
/// error if the slices list none of the ports, or with `is_error`.
fn unresolved_port(
    key: &ServiceKey,
    service: &Service,
    slices: &[&Slice],
    is_error: bool,
) -> Option<Finding> {
    let id = |name: &Option<String>, protocol: &Option<String>| {
        (
            name.clone().unwrap_or_default(),
            protocol.as_deref().unwrap_or("TCP").to_owned(),
        )
    };
    let listed = slices
        .iter()
        .filter(|slice| has_endpoint(slice))
        .flat_map(|slice| &slice.ports);
    let listed: Vec<_> = listed.map(|port| id(&port.name, &port.protocol)).collect();
    let ports = service.spec.as_ref()?.ports.iter().flatten();
    let (resolved, unresolved): (Vec<_>, Vec<_>) =
        ports.partition(|port| listed.contains(&id(&port.name, &port.protocol)));
    let port = unresolved.first()?;
    let (name, protocol) = id(&port.name, &port.protocol);
    let fix = match &port.target_port {
        Some(IntOrString::String(target)) => {
            format!(
                "No pod has a {protocol} port named {target:?}. Correct targetPort, or name the container's port."
            )
        }
        Some(IntOrString::Int(_)) | None => {
            format!("Give the EndpointSlice a {protocol} port named {name:?}.")
        }
    };
    let message = format!(
        "Its port {}/{protocol} has no endpoint, so connections are refused.",
        port.port
    );
    let finding = Finding::new(Reason::PortNotFound, format!("Service {key}"), message).with_fix(fix);
    Some(finding.error_if(is_error || resolved.is_empty()))
}

#[cfg(test)]
mod tests {
    use ferrolb_crds::datapath;
    use serde_json::{Value, json};

    use super::*;
    use crate::snapshot::fixture::bgp::{ROUTED_VIP, routed};
    use crate::snapshot::fixture::{VIP, condition, merged, service, slice, unreachable, web, with};
    use crate::snapshot::ingress;

    fn fix(port: &Value) -> Option<String> {
        let snapshot = with(&[web(json!({"spec": {"ports": [port]}}))]);
        let (key, service) = snapshot.services.first_key_value().unwrap();
        check(&snapshot, key, service, &ingress(service), Severity::Error)?.fix
    }

    fn message(snapshot: &Snapshot) -> String {
        let (key, service) = snapshot.services.first_key_value().unwrap();
        let found = check(snapshot, key, service, &ingress(service), Severity::Error);
        found.map(|it| it.message).unwrap_or_default()
    }

    #[test]
    fn an_unreachable_node_loses_traffic_unless_the_datapath_has_other_pods() {
        let direct = json!({"status": {"conditions": [condition(datapath::CONDITION, "True", "Direct")]}});
        let steered = || web(direct.clone());
        assert_eq!(message(&unreachable("n3", &[])), "");
        assert_eq!(message(&unreachable("n1", &[steered(), slice("n2")])), "");
        assert!(message(&unreachable("n1", &[steered()])).starts_with("All its IPv4 endpoints"));
        assert!(message(&unreachable("n1", &[slice("n2")])).starts_with("kube-proxy sends some"));
    }

    #[test]
    fn a_cilium_gateway_needs_an_endpoint_only_for_a_route_under_policy_local() {
        let placeholder = json!({"ports": [{"name": "other", "port": 9999}], "endpoints": [{"addresses": ["192.192.192.192"]}]});
        for (policy, address, has_placeholder, is_reported) in [
            ("Cluster", ROUTED_VIP, false, false),
            ("Local", VIP, false, false),
            ("Local", ROUTED_VIP, true, false),
            ("Local", ROUTED_VIP, false, true),
        ] {
            let gateway = json!({"metadata": {"labels": {CILIUM_ENVOY[0]: "a"}}, "spec": {"externalTrafficPolicy": policy}});
            let mut snapshot = routed(&[merged(service("web", Some(address)), gateway)]);
            snapshot.slices = Some([].into());
            if has_placeholder {
                snapshot.add(&merged(slice("n1"), placeholder.clone()));
            }
            let found = message(&snapshot);
            assert_eq!(
                (!found.is_empty(), found.contains("no BGP route")),
                (is_reported, is_reported),
                "{policy} {address}"
            );
        }
    }

    #[test]
    fn names_an_address_whose_family_has_no_endpoint() {
        let ingress =
            json!({"status": {"loadBalancer": {"ingress": [{"ip": VIP}, {"ip": "2001:db8::200"}]}}});
        let mut snapshot = with(&[web(ingress)]);
        assert!(message(&snapshot).contains("no ready IPv6 endpoint, so connections to 2001:db8::200"));
        snapshot.slices = None;
        assert_eq!(message(&snapshot), "", "unknown endpoints are not missing ones");
    }

    #[test]
    fn names_a_port_that_the_slices_lack() {
        assert_eq!(fix(&json!({"port": 80, "targetPort": "http"})), None);
        for (port, expected) in [
            (
                json!({"name": "a", "port": 80, "targetPort": "http"}),
                "No pod has a TCP port named \"http\"",
            ),
            (
                json!({"port": 53, "protocol": "UDP"}),
                "Give the EndpointSlice a UDP port named \"\"",
            ),
        ] {
            let found = fix(&port).unwrap();
            assert!(found.starts_with(expected), "{found}");
        }
    }
}
