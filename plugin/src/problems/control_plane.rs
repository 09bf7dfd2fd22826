//! Finds the problems of the control plane VIP, which works without the rest of FerroLB.
//!
//! That VIP is the API server's address. A pod on each control plane node takes part in electing its owner, and
//! exposes its state as metrics, which the plugin has read into the snapshot.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_crds::control_plane::{Fault, GOSSIP_PORT, NAMESPACE};
use k8s_openapi::api::core::v1::Service;

use crate::finding::{Finding, Reason, Severity};
use crate::output::list;
use crate::snapshot::control_plane::metrics::Metrics;
use crate::snapshot::control_plane::{ControlPlane, EmptyDaemonSet, Pod, ROLE_LABEL, State};
use crate::snapshot::service::external_ips;
use crate::snapshot::{self, Snapshot};

/// The object of findings that concern all pods.
const ALL_PODS: &str = "Control plane VIP";

/// The problems of these control plane addresses and of all pods.
pub(crate) fn check(snapshot: &Snapshot, addresses: &BTreeSet<IpAddr>) -> Vec<Finding> {
    let control_plane = &snapshot.control_plane;
    let mut findings = Vec::from_iter(control_plane.empty_daemon_set.as_ref().map(of_daemon_set));
    for address in addresses {
        findings.extend(ownership(control_plane, *address));
        findings.extend(kube_vip(control_plane, *address));
        findings.extend(unmapped_ports(control_plane, *address));
        findings.extend(node_addresses(snapshot, *address));
    }
    findings.extend(host_firewall(control_plane));
    findings.extend(of_services(addresses, &snapshot.services));
    findings.extend(disagreement(control_plane));
    for pod in &control_plane.pods {
        findings.extend(of_state(pod));
        if let Some(metrics) = pod.metrics() {
            findings.extend(metrics.faults.iter().map(|reason| of_fault(pod, metrics, reason)));
            findings.extend(api_server(pod, metrics));
            findings.extend(missing_peers(control_plane, pod, metrics));
        }
    }
    for node in control_plane.nodes_without_pod(&snapshot.nodes) {
        let message =
            "It is a control plane node without a control plane VIP pod, so it cannot take the address over.";
        findings.push(Finding::new(
            Reason::ControlPlanePodMissing,
            format!("Node {node}"),
            message,
        ));
    }
    findings
}

/// The Services that have one of these control plane addresses in their status or as an external IP.
pub(crate) fn of_services<'a>(
    addresses: &BTreeSet<IpAddr>,
    services: impl IntoIterator<Item = (&'a ServiceKey, &'a Service)>,
) -> Vec<Finding> {
    let findings = services.into_iter().filter_map(|(key, service)| {
        let mut used = snapshot::ingress(service)
            .into_iter()
            .chain(external_ips(service));
        let address = used.find(|address| addresses.contains(address))?;
        let message = format!(
            "It has the control plane address {address}, so it competes with the API server for that traffic."
        );
        let finding = Finding::new(
            Reason::ControlPlaneAddressInUse,
            format!("Service {key}"),
            message,
        );
        Some(finding.with_fix("Give the Service another address."))
    });
    findings.collect()
}

fn of_daemon_set(daemon_set: &EmptyDaemonSet) -> Finding {
    let name = &daemon_set.name;
    let describe = format!("kubectl -n {NAMESPACE} describe daemonset {name}");
    let (cause, fix) = match daemon_set.desired {
        Some(0) => (
            "it selects no node".to_owned(),
            format!(
                "Give the control plane nodes the label {ROLE_LABEL}, or correct its node selector, affinity or tolerations."
            ),
        ),
        Some(desired) => (
            format!("0 of {desired} were created"),
            format!("Admission or a quota may refuse them. See the FailedCreate Events: {describe}"),
        ),
        None => (
            "it has no status yet".to_owned(),
            format!("Check that kube-controller-manager runs, and see the Events: {describe}"),
        ),
    };
    let message = format!("It has no pods to announce the control plane address: {cause}.");
    Finding::new(
        Reason::ControlPlanePodMissing,
        format!("DaemonSet {NAMESPACE}/{name}"),
        message,
    )
    .into_error()
    .with_fix(fix)
}

/// Reports an address that does not have exactly one owner.
fn ownership(control_plane: &ControlPlane, address: IpAddr) -> Option<Finding> {
    let object = format!("Address {address}");
    let fix =
        format!("Fix the problems of the control plane nodes, or read the log of a pod in {NAMESPACE}.");
    match control_plane.owners(address).as_deref() {
        Some([_]) => None,
        Some([]) => Some(
            Finding::new(
                Reason::NoOwner,
                object,
                "No node announces this control plane address.",
            )
            .into_error()
            .with_fix(fix),
        ),
        Some(owners) => {
            let message = format!(
                "Several nodes announce this control plane address: {}.",
                list(owners)
            );
            Some(Finding::new(Reason::SeveralOwners, object, message).with_fix(gossip_fix()))
        }
        // No pod is known to own the address, but one whose metrics could not be read might.
        None => {
            let message = "No node whose state is known announces this control plane address.";
            let is_any_known = control_plane
                .candidates(address)
                .any(|pod| pod.metrics().is_some());
            is_any_known.then(|| Finding::new(Reason::NoOwner, object, message).with_fix(fix))
        }
    }
}

fn kube_vip(control_plane: &ControlPlane, address: IpAddr) -> Option<Finding> {
    let kube_vips = control_plane.kube_vips.get(&address)?;
    let workloads = list(kube_vips.iter().map(|kube_vip| &kube_vip.object));
    let message = format!("kube-vip still runs with this control plane address: {workloads}.");
    Some(Finding::new(
        Reason::KubeVipRunning,
        format!("Address {address}"),
        message,
    ))
}

/// Reports kube-vip's `lb_port` if FerroLB's pods do not serve it. The pods cannot notice that themselves, because
/// kube-vip balances with IPVS, which opens no socket.
fn unmapped_ports(control_plane: &ControlPlane, address: IpAddr) -> Vec<Finding> {
    let kube_vips = control_plane.kube_vips.get(&address).into_iter().flatten();
    let ports: BTreeSet<_> = kube_vips.filter_map(|kube_vip| kube_vip.lb_port).collect();
    let is_unmapped = |port: &u16| {
        control_plane
            .candidates(address)
            .any(|pod| !pod.api_ports.contains(port))
    };
    let findings = ports.into_iter().filter(is_unmapped).map(|port| {
        let message = format!(
            "kube-vip's lb_port is {port}, but not all control plane VIP pods lead that port to the API server, so its \
             clients are cut off."
        );
        let fix = format!("Print the manifest with --endpoint-port {port}, and install it on all control plane nodes.");
        Finding::new(Reason::PortNotMapped, format!("Address {address}"), message).with_fix(fix)
    });
    findings.collect()
}

/// Reports nodes whose InternalIP is the VIP. A kubelet can register the address that kube-vip or keepalived put on
/// its interface.
fn node_addresses(snapshot: &Snapshot, address: IpAddr) -> impl Iterator<Item = Finding> {
    let nodes = snapshot.nodes.iter();
    let nodes = nodes.filter(move |(_, node)| snapshot::internal_ips(node).any(|ip| ip == address));
    nodes.map(move |(name, _)| {
        let message = format!(
            "Its InternalIP is the control plane address {address}, so it becomes unreachable when that address moves."
        );
        let fix = "Set the kubelet's --node-ip (node-ip in k3s and RKE2) to the node's own address and restart it, before you \
                   remove the control plane address from the interface.";
        Finding::new(Reason::ControlPlaneAddressInUse, format!("Node {name}"), message).with_fix(fix)
    })
}

/// Warns that the VIP bypasses Cilium's host firewall, which filters only packets for the node's own addresses.
fn host_firewall(control_plane: &ControlPlane) -> Option<Finding> {
    let is_open = control_plane.pods.iter().any(|pod| !pod.limits_host_ports);
    if !control_plane.has_cilium_host_firewall || !is_open {
        return None;
    }
    let message = "Cilium's host firewall does not filter the control plane address, so ports that its policies close are open there.";
    let fix = "Print the manifest with --host-port for each port that the address should serve: 6443 for only the API server, 9345 on RKE2.";
    Some(Finding::new(Reason::NetworkPolicy, ALL_PODS, message).with_fix(fix))
}

fn disagreement(control_plane: &ControlPlane) -> Option<Finding> {
    let mut groups = BTreeMap::<String, Vec<&str>>::new();
    for pod in &control_plane.pods {
        groups.entry(list(&pod.addresses)).or_default().push(&pod.name);
    }
    let parts = groups
        .iter()
        .map(|(addresses, pods)| format!("{addresses} in {}", list(pods)));
    if groups.len() <= 1 {
        return None;
    }
    let message = format!(
        "The pods have different addresses: {}.",
        parts.collect::<Vec<_>>().join("; ")
    );
    Some(Finding::new(Reason::AddressesDiffer, ALL_PODS, message))
}

/// Reports a pod that is not ready, or whose metrics are unavailable.
fn of_state(pod: &Pod) -> Option<Finding> {
    let name = &pod.name;
    let node = &pod.node;
    let port = pod.metrics_port;
    let not_ready = |message: String| Finding::new(Reason::ControlPlanePodNotReady, object(pod), message);
    Some(match &pod.state {
        // A fault explains why the pod is not ready.
        State::Read(metrics) if pod.is_ready || !metrics.faults.is_empty() => return None,
        State::Read(_) => not_ready(format!("Its pod {name} is not ready.")).with_fix(log_fix(pod)),
        State::NotRunning(cause) => not_ready(format!("Its pod {name} is not running: {cause}.")).with_fix(
            format!("See the cause with: kubectl -n {NAMESPACE} describe pod {name}"),
        ),
        State::NodeNotReady => {
            let fix = format!("Check that it is up and connected: kubectl describe node {node}");
            not_ready(format!(
                "It is NotReady, so the state of its pod {name} is unknown."
            ))
            .with_fix(fix)
        }
        State::Unreadable(cause) => {
            let message = format!("The metrics of its pod {name} cannot be read: {cause}.");
            let fix = format!(
                "Check that the node is up, and that its firewall admits TCP {port} from the API servers."
            );
            Finding::new(Reason::MetricsUnreadable, object(pod), message).with_fix(fix)
        }
        State::Forbidden => {
            let message = "The owner and the faults are unknown, because you may not read the pods' metrics.";
            let fix = format!("Ask for the permission to get pods/proxy in {NAMESPACE}.");
            Finding::new(Reason::MetricsUnreadable, ALL_PODS, message).with_fix(fix)
        }
    })
}

fn of_fault(pod: &Pod, metrics: &Metrics, code: &str) -> Finding {
    let Some(fault) = Fault::ALL.iter().find(|fault| fault.as_str() == code) else {
        let message = format!(
            "Its pod {} reports a fault that is newer than this plugin.",
            pod.name
        );
        return Finding::reported(Severity::Warning, code, object(pod), message).with_fix(log_fix(pod));
    };
    let mut message = fault.message().to_owned();
    if *fault == Fault::AddressConflict {
        message.extend(metrics.conflicts.iter().map(|conflict| format!(" {conflict}.")));
    }
    Finding::new(fault.reason(), object(pod), message)
}

fn api_server(pod: &Pod, metrics: &Metrics) -> Option<Finding> {
    // Without an interface, the pod has no address at which to check the API server.
    if metrics.is_api_server_healthy || metrics.faults.contains(Fault::NoInterface.as_str()) {
        return None;
    }
    let is_owner = !metrics.owned.is_empty();
    let message = if is_owner {
        "It announces the control plane address, but its API server is unhealthy."
    } else {
        "Its API server is unhealthy, so the control plane address avoids this node."
    };
    Some(Finding::new(Reason::ApiServerUnhealthy, object(pod), message).error_if(is_owner))
}

/// Reports a pod that hears too few peers. Only ready pods whose metrics could be read are expected as peers.
fn missing_peers(control_plane: &ControlPlane, pod: &Pod, metrics: &Metrics) -> Option<Finding> {
    let others = control_plane.pods.iter().filter(|other| other.name != pod.name);
    let expected = others
        .filter(|other| other.is_ready && other.metrics().is_some())
        .count();
    let is_explained = !pod.is_ready || metrics.faults.contains(Fault::GossipKeyMismatch.as_str());
    if metrics.peers >= expected || is_explained {
        return None;
    }
    let message = format!(
        "Its pod {} hears {} of {expected} running peers, so two nodes may announce the control plane address.",
        pod.name, metrics.peers
    );
    Some(Finding::new(Reason::PeersMissing, object(pod), message).with_fix(gossip_fix()))
}

fn object(pod: &Pod) -> String {
    match pod.node.as_str() {
        "" => ALL_PODS.to_owned(),
        node => format!("Node {node}"),
    }
}

fn gossip_fix() -> String {
    format!(
        "Give all control plane nodes the same key, connect them to one LAN, and allow UDP {GOSSIP_PORT} between them."
    )
}

fn log_fix(pod: &Pod) -> String {
    format!("Read its log: kubectl -n {NAMESPACE} logs {}", pod.name)
}
