//! Finds entries of `spec.externalIPs` that FerroLB does not announce for their Service.
//!
//! kube-proxy forwards such an address on every node, but attracts no traffic to it.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::resources::pool::layout::Layout;

use ferrolb_crds::annotation::LOAD_BALANCER_IPS;
use ferrolb_crds::convert::node::own_addresses;
use k8s_openapi::api::core::v1::Service;

use crate::finding::{Finding, Reason};
use crate::forecast;
use crate::snapshot::service::{external_ips, ports, protocol};
use crate::snapshot::{self, Snapshot};

/// Returns each finding with its Service and its address.
pub(crate) fn check<'a>(
    snapshot: &Snapshot,
    services: impl IntoIterator<Item = (&'a ServiceKey, &'a Service)>,
) -> Vec<(&'a ServiceKey, IpAddr, Finding)> {
    let layout = LazyCell::new(|| forecast::layout(snapshot));
    let nodes = snapshot.nodes.values();
    let of_nodes = LazyCell::new(|| BTreeSet::from_iter(nodes.flat_map(own_addresses)));
    let mut findings = Vec::new();
    for (key, service) in services {
        for address in external_ips(service) {
            if !snapshot::ingress(service).contains(&address) && !of_nodes.contains(&address) {
                let finding = in_use(snapshot, key, service, address)
                    .or_else(|| unannounced(&layout, key, service, address));
                findings.extend(finding.map(|finding| (key, address, finding)));
            }
        }
    }
    findings
}

/// Reports an external IP that is allocated to another Service.
fn in_use(snapshot: &Snapshot, key: &ServiceKey, service: &Service, address: IpAddr) -> Option<Finding> {
    let holders = snapshot::holders(snapshot.claims.get(&address)?);
    let others: Vec<_> = holders.filter(|holder| holder != key).collect();
    let own = port_set(service);
    let shared = others.iter().find_map(|holder| {
        let theirs = port_set(snapshot.services.get(holder)?);
        Some((holder, *own.intersection(&theirs).next()?))
    });
    let object = format!("Service {key}");
    let start = format!("spec.externalIPs has {address}, which is allocated to Service");
    Some(match shared {
        Some((holder, (port, protocol))) => {
            let message = format!(
                "{start} {holder}. Both use port {port}/{protocol}, so one gets the other's connections."
            );
            Finding::new(Reason::ExternalIPInUse, object, message)
                .into_error()
                .with_fix(format!(
                    "Remove the entry, or give Service {holder} another address."
                ))
        }
        None => {
            let message = format!(
                "{start} {}. It is announced only as long as that Service has it.",
                others.first()?
            );
            Finding::new(Reason::ExternalIPInUse, object, message)
        }
    })
}

/// Reports an external IP that is allocated to no Service. Outside the pools, that is at most a warning, because
/// the network may route the address to a node by other means.
fn unannounced(layout: &Layout, key: &ServiceKey, service: &Service, address: IpAddr) -> Option<Finding> {
    let is_balancer = service.spec.as_ref()?.type_.as_deref() == Some("LoadBalancer");
    let request = format!("the annotation {}: {address}", LOAD_BALANCER_IPS.key());
    let object = format!("Service {key}");
    let start = format!("spec.externalIPs has {address}, which FerroLB does not announce");
    match layout.pool_of(address) {
        // The entry counts as the Service's request, and the Service's condition tells why that is pending.
        Some(_) if is_balancer && snapshot::ingress(service).is_empty() => None,
        Some(pool) => {
            let message = format!("{start}: it is in the pool {pool}, but not allocated to this Service.");
            let fix = if is_balancer {
                format!("Request it with {request}, or remove the entry.")
            } else {
                format!("Set spec.type to LoadBalancer and add {request}, or remove the entry.")
            };
            Some(
                Finding::new(Reason::ExternalIPIgnored, object, message)
                    .into_error()
                    .with_fix(fix),
            )
        }
        None if is_balancer => {
            let message = format!("{start}, because it is in no pool.");
            let fix = format!(
                "Add it to a pool and request it with {request}, unless your network routes it to a node."
            );
            Some(Finding::new(Reason::ExternalIPIgnored, object, message).with_fix(fix))
        }
        None => None,
    }
}

fn port_set(service: &Service) -> BTreeSet<(i32, &str)> {
    ports(service)
        .iter()
        .map(|port| (port.port, protocol(port)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::snapshot::fixture::{VIP, merged, node_at, service, with};

    #[test]
    fn reports_entries_that_are_unannounced_or_of_another_service() {
        let (own, balancer) = (Some("192.0.2.201"), "LoadBalancer");
        for (type_, ingress, entry, port, expected) in [
            (balancer, own, "192.0.2.201", 80, ""),
            (balancer, own, "192.0.2.11", 80, ""),
            (balancer, None, "192.0.2.205", 80, ""),
            (balancer, own, "192.0.2.205", 80, "Error ExternalIPIgnored"),
            (balancer, own, "203.0.113.5", 80, "Warning ExternalIPIgnored"),
            (balancer, own, VIP, 80, "Error ExternalIPInUse"),
            (balancer, own, VIP, 443, "Warning ExternalIPInUse"),
            ("ClusterIP", None, "192.0.2.205", 80, "Error ExternalIPIgnored"),
            ("ClusterIP", None, "203.0.113.5", 80, ""),
            ("ClusterIP", None, VIP, 80, "Error ExternalIPInUse"),
        ] {
            let spec = json!({"type": type_, "externalIPs": [entry], "ports": [{"port": port}]});
            let gateway = merged(service("gateway", ingress), json!({"spec": spec}));
            let snapshot = with(&[gateway, node_at("n1", "192.0.2.11")]);
            let found: Vec<_> = check(&snapshot, &snapshot.services)
                .iter()
                .map(|(_, _, it)| format!("{:?} {}", it.severity, it.reason))
                .collect();
            assert_eq!(found.concat(), expected, "{spec}");
        }
    }
}
