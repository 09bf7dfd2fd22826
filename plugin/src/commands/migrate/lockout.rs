//! Finds addresses of the API server that the cut-over interrupts. A kubectl that uses such an address could not
//! finish the cut-over.
//!
//! The cut-over is the switch from the old load balancer to FerroLB. An address is *interrupted* if the old one
//! must stop announcing it before FerroLB can start.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_crds::control_plane::API_SERVER_PORT;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::client::Endpoint;
use crate::finding::{Finding, Reason};
use crate::snapshot::{self, Snapshot};

const FIX: &str =
    "Point the kubeconfig at a control plane node's own address until the migration is complete.";

/// Warns of each Service that looks like a front end of the API server.
pub(super) fn of_services(snapshot: &Snapshot, interrupted: &BTreeSet<IpAddr>) -> Vec<Finding> {
    let fronts = snapshot
        .services
        .iter()
        .filter(|(_, service)| fronts_api_server(service));
    let findings = fronts.filter_map(|(key, service)| {
        let address = snapshot::ingress(service).into_iter().find(|address| interrupted.contains(address))?;
        let message = format!("It seems to serve the Kubernetes API. A kubectl that uses {address} is locked out in the middle of the cut-over, when nothing announces that address.");
        Some(Finding::new(Reason::ControlPlaneAddress, format!("Service {key}"), message).with_fix(FIX))
    });
    findings.collect()
}

/// An error if this command connects to an interrupted address, which may also be that of an ingress controller.
pub(super) fn of_endpoint(endpoint: &Endpoint, interrupted: &BTreeSet<IpAddr>) -> Option<Finding> {
    if interrupted.is_empty() {
        return None;
    }
    let address = match endpoint.addresses() {
        Ok(addresses) => addresses
            .into_iter()
            .find(|address| interrupted.contains(address))?,
        Err(error) => return Some(Finding::skipped("API server address", &error)),
    };
    let message = format!(
        "The server in {} is {address}, a Service's address. Nothing announces it in the middle of the cut-over, so kubectl would be locked out.",
        endpoint.origin
    );
    Some(
        Finding::new(Reason::ControlPlaneAddress, "kubectl", message)
            .into_error()
            .with_fix(FIX),
    )
}

fn fronts_api_server(service: &Service) -> bool {
    let usual = i32::from(API_SERVER_PORT);
    let is_usual =
        |port: &ServicePort| port.port == usual || port.target_port == Some(IntOrString::Int(usual));
    service.spec.as_ref().is_some_and(|spec| {
        spec.selector
            .iter()
            .flatten()
            .any(|(_, value)| value == "kube-apiserver")
            || spec.ports.iter().flatten().any(is_usual)
    })
}
