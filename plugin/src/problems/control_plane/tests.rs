//! Tests of the control plane VIP's findings.

use ferrolb_core::net::address::Family;
use serde_json::json;

use super::*;
use crate::finding::reasons;
use crate::problems::all;
use crate::snapshot::control_plane::KubeVip;
use crate::snapshot::fixture::{API_VIP, merged, node, only_control_plane, service, with_control_plane};

fn metrics(pod: &mut Pod) -> &mut Metrics {
    match &mut pod.state {
        State::Read(metrics) => metrics,
        other => panic!("{other:?}"),
    }
}

/// Checks the severity, object and reason of all findings after a change to the pods of `n1`, the owner, to `n3`.
#[track_caller]
fn finds(change: impl FnOnce(&mut Vec<Pod>), expected: &[&str]) -> Vec<Finding> {
    let mut snapshot = with_control_plane();
    change(&mut snapshot.control_plane.pods);
    let findings = all(&snapshot, None);
    let summary = |it: &Finding| format!("{:?} {} {}", it.severity, it.object, it.reason);
    assert_eq!(findings.iter().map(summary).collect::<Vec<_>>(), expected);
    findings
}

#[test]
fn an_address_needs_exactly_one_owner() {
    finds(|_| {}, &[]);
    finds(
        |pods| metrics(&mut pods[0]).owned = [Family::V6].into(),
        &["Error Address 192.0.2.10 NoOwner"],
    );
    let findings = finds(
        |pods| metrics(&mut pods[2]).owned = [Family::V4].into(),
        &["Error Address 192.0.2.10 SeveralOwners"],
    );
    assert!(findings[0].message.ends_with("n1, n3."), "{findings:?}");
}

#[test]
fn a_pod_of_unknown_state_may_be_the_owner() {
    finds(
        |pods| pods[0].state = State::NotRunning("CrashLoopBackOff".to_owned()),
        &[
            "Error Address 192.0.2.10 NoOwner",
            "Warning Node n1 ControlPlanePodNotReady",
        ],
    );
    finds(
        |pods| pods[0].state = State::NodeNotReady,
        &[
            "Warning Address 192.0.2.10 NoOwner",
            "Warning Node n1 ControlPlanePodNotReady",
        ],
    );
}

#[test]
fn unreadable_metrics_name_the_port_or_the_permission() {
    let findings = finds(
        |pods| pods[1].state = State::Unreadable("no response".to_owned()),
        &["Warning Node n2 MetricsUnreadable"],
    );
    assert!(findings[0].fix.as_ref().unwrap().contains("TCP 7977"));
    let findings = finds(
        |pods| pods.iter_mut().for_each(|pod| pod.state = State::Forbidden),
        &["Warning Control plane VIP MetricsUnreadable"],
    );
    assert!(findings[0].fix.as_ref().unwrap().contains("pods/proxy"));
}

#[test]
fn a_missing_interface_is_not_blamed_on_the_api_server() {
    finds(
        |pods| {
            let metrics = metrics(&mut pods[1]);
            metrics.faults = ["NoInterface".to_owned()].into();
            metrics.is_api_server_healthy = false;
        },
        &["Error Node n2 NoInterface"],
    );
}

#[test]
fn reports_every_fault_with_the_texts_of_the_contract() {
    for fault in Fault::ALL {
        let reason = fault.as_str();
        let severity = if matches!(
            reason,
            "CertificateMismatch" | "AddressOffLink" | "ReadinessUnknown"
        ) {
            "Warning"
        } else {
            "Error"
        };
        let findings = finds(
            |pods| metrics(&mut pods[1]).faults = [reason.to_owned()].into(),
            &[format!("{severity} Node n2 {reason}").as_str()],
        );
        assert_eq!(findings[0].message, fault.message());
        assert_eq!(findings[0].fix.as_deref(), Some(fault.fix()));
    }
    finds(
        |pods| metrics(&mut pods[1]).faults = ["Newer".to_owned()].into(),
        &["Warning Node n2 Newer"],
    );
}

#[test]
fn a_conflict_names_the_address_and_the_host() {
    let conflict = "192.0.2.10 is used by 02:00:00:00:00:09";
    let findings = finds(
        |pods| {
            let metrics = metrics(&mut pods[0]);
            metrics.faults = ["AddressConflict".to_owned()].into();
            metrics.conflicts = [conflict.to_owned()].into();
        },
        &["Error Node n1 AddressConflict"],
    );
    assert!(findings[0].message.contains(conflict), "{findings:?}");
}

#[test]
fn an_unhealthy_api_server_is_an_error_only_on_the_owner() {
    for (index, expected) in [
        (0, "Error Node n1 ApiServerUnhealthy"),
        (1, "Warning Node n2 ApiServerUnhealthy"),
    ] {
        finds(
            |pods| metrics(&mut pods[index]).is_api_server_healthy = false,
            &[expected],
        );
    }
}

#[test]
fn a_pod_must_hear_the_peers_that_work() {
    finds(
        |pods| metrics(&mut pods[1]).peers = 1,
        &["Error Node n2 PeersMissing"],
    );
    let starting = |pods: &mut Vec<Pod>| {
        pods[2].is_ready = false;
        for (pod, peers) in pods.iter_mut().zip([1, 1, 0]) {
            metrics(pod).peers = peers;
        }
    };
    finds(starting, &["Warning Node n3 ControlPlanePodNotReady"]);
    let wrong_key = |pods: &mut Vec<Pod>| {
        metrics(&mut pods[2]).peers = 0;
        metrics(&mut pods[2]).faults = ["GossipKeyMismatch".to_owned()].into();
    };
    finds(wrong_key, &["Error Node n3 GossipKeyMismatch"]);
}

#[test]
fn every_control_plane_node_needs_the_same_pod() {
    finds(
        |pods| pods.truncate(2),
        &["Warning Node n3 ControlPlanePodMissing"],
    );
    finds(Vec::clear, &[]);
    let findings = finds(
        |pods| pods[2].addresses = ["192.0.2.9".parse().unwrap()].into(),
        &[
            "Error Address 192.0.2.9 NoOwner",
            "Error Control plane VIP AddressesDiffer",
        ],
    );
    let groups = "192.0.2.10 in vip-n1, vip-n2; 192.0.2.9 in vip-n3.";
    assert!(findings[1].message.ends_with(groups), "{findings:?}");
    let mut snapshot = with_control_plane();
    snapshot.add(&node("worker"));
    assert_eq!(all(&snapshot, None), []);
}

#[test]
fn reports_why_a_daemon_set_has_no_pods() {
    for (desired, cause, fix) in [
        (Some(0), "selects no node", ROLE_LABEL),
        (Some(3), "0 of 3", "describe daemonset vip"),
        (None, "no status", "kube-controller-manager"),
    ] {
        let mut snapshot = only_control_plane();
        let name = "vip".to_owned();
        snapshot.control_plane.pods.clear();
        snapshot.control_plane.empty_daemon_set = Some(EmptyDaemonSet { name, desired });
        let findings = all(&snapshot, None);
        assert_eq!(reasons(&findings), ["ControlPlanePodMissing", "CrdsMissing"]);
        let severities = [findings[0].severity, findings[1].severity];
        assert_eq!(severities, [Severity::Error, Severity::Warning]);
        assert!(findings[0].message.contains(cause), "{findings:?}");
        assert!(findings[0].fix.as_ref().unwrap().contains(fix), "{findings:?}");
    }
}

#[test]
fn reports_kube_vip_with_the_same_address_and_a_port_that_a_pod_does_not_map() {
    for (address, lb_port, expected) in [
        (API_VIP, None, &["KubeVipRunning"][..]),
        (API_VIP, Some(6443), &["KubeVipRunning"]),
        (API_VIP, Some(8443), &["KubeVipRunning", "PortNotMapped"]),
        ("192.0.2.9", Some(8443), &[]),
    ] {
        let mut snapshot = with_control_plane();
        let (control_plane, object) = (&mut snapshot.control_plane, "Pod kube-vip".to_owned());
        control_plane.pods[0].api_ports.insert(8443);
        control_plane.kube_vips = [(address.parse().unwrap(), vec![KubeVip { object, lb_port }])].into();
        assert_eq!(reasons(&all(&snapshot, None)), expected);
    }
}

#[test]
fn ciliums_host_firewall_needs_host_ports_on_every_pod() {
    let mut snapshot = with_control_plane();
    snapshot.control_plane.has_cilium_host_firewall = true;
    for index in 0..3 {
        assert_eq!(reasons(&all(&snapshot, None)), ["NetworkPolicy"]);
        snapshot.control_plane.pods[index].limits_host_ports = true;
    }
    assert_eq!(all(&snapshot, None), []);
}

#[test]
fn reports_a_node_that_registered_the_address() {
    let mut snapshot = only_control_plane();
    let addresses = json!([{"type": "InternalIP", "address": API_VIP}]);
    snapshot.add(&merged(node("n2"), json!({"status": {"addresses": addresses}})));
    let findings = all(&snapshot, None);
    assert_eq!(reasons(&findings), ["ControlPlaneAddressInUse", "CrdsMissing"]);
    assert_eq!(findings[0].object, "Node n2");
}

#[test]
fn reports_a_service_with_the_address_also_without_the_crds() {
    let external = merged(service("db", None), json!({"spec": {"externalIPs": [API_VIP]}}));
    for object in [service("db", Some(API_VIP)), external] {
        let mut snapshot = only_control_plane();
        snapshot.add(&object);
        assert_eq!(
            reasons(&all(&snapshot, None)),
            ["ControlPlaneAddressInUse", "CrdsMissing"]
        );
    }
}

#[test]
fn missing_crds_are_an_error_unless_only_the_control_plane_vip_is_installed() {
    let (mut with_chart, mut without_pods) = (with_control_plane(), only_control_plane());
    with_chart.lacks_crds = true;
    without_pods.control_plane.pods.clear();
    for (snapshot, severity) in [
        (only_control_plane(), Severity::Warning),
        (with_chart, Severity::Error),
        (without_pods, Severity::Error),
    ] {
        let findings = all(&snapshot, None);
        assert_eq!(reasons(&findings), ["CrdsMissing"]);
        assert_eq!(findings[0].severity, severity);
    }
}
