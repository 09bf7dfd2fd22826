//! The fields of a Service, with their defaults.

use std::net::IpAddr;

use ferrolb_crds::datapath;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The addresses in a Service's status, IPv4 first.
pub(crate) fn ingress(service: &Service) -> Vec<IpAddr> {
    let balancer = service.status.iter().flat_map(|status| &status.load_balancer);
    let entries = balancer.flat_map(|balancer| &balancer.ingress).flatten();
    let mut addresses: Vec<IpAddr> = entries
        .filter_map(|entry| entry.ip.as_ref()?.parse().ok())
        .collect();
    addresses.sort_unstable();
    addresses
}

pub(crate) fn service_condition<'a>(service: &'a Service, type_: &str) -> Option<&'a Condition> {
    let mut conditions = service.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == type_)
}

/// Whether the datapath carries the Service's connections.
pub(crate) fn is_steered(service: &Service) -> bool {
    service_condition(service, datapath::CONDITION).is_some_and(|condition| condition.status == "True")
}

/// Whether the Service has `externalTrafficPolicy: Local`.
pub(crate) fn is_local(service: &Service) -> bool {
    let mut policy = service.spec.iter().flat_map(|spec| &spec.external_traffic_policy);
    policy.any(|policy| policy == "Local")
}

pub(crate) fn target_port(port: &ServicePort) -> String {
    match &port.target_port {
        Some(IntOrString::Int(number)) => number.to_string(),
        Some(IntOrString::String(name)) => name.clone(),
        None => port.port.to_string(),
    }
}

pub(crate) fn class(service: &Service) -> Option<&str> {
    service.spec.as_ref()?.load_balancer_class.as_deref()
}

pub(crate) fn external_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    let entries = service.spec.iter().flat_map(|spec| &spec.external_ips).flatten();
    entries.flat_map(|entry| entry.parse())
}

pub(crate) fn ports(service: &Service) -> &[ServicePort] {
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_deref());
    ports.unwrap_or_default()
}

pub(crate) fn protocol(port: &ServicePort) -> &str {
    port.protocol.as_deref().unwrap_or("TCP")
}
