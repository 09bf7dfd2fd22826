//! Finds nodes that the other nodes cannot reach, and the faults that speakers report.
//!
//! Each speaker writes a *report*, its NodeState object. That lists the peers whose gossip it hears or misses, and
//! its *faults*. A fault's *subjects* are the things that it affects, such as peers or interfaces.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ferrolb_crds::convert::node::{NodeRules, node_info};
use ferrolb_crds::node_state::{Fault, FaultReason, NodeReport};

use crate::finding::{Finding, Reason, severity_of};
use crate::output::{list, short_list};
use crate::snapshot::node_states::{is_rejection, is_unplugged};
use crate::snapshot::{Snapshot, internal_ips};

/// The maximum number of names that a message lists.
const MAX_NAMES: usize = 8;

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    let findings = snapshot.nodes.keys().flat_map(|node| of_node(snapshot, node));
    findings.chain(duplicate_addresses(snapshot)).collect()
}

/// The problems of one node. An unreachable node gets only that finding, because its other faults are symptoms or
/// stale.
pub(crate) fn of_node(snapshot: &Snapshot, node: &str) -> Vec<Finding> {
    if let Some(finding) = unreachable(snapshot, node) {
        return vec![finding];
    }
    let Some(report) = snapshot.node_states.current.get(node) else {
        return Vec::from_iter(not_ready(snapshot, node).or_else(|| silent_kubelet(snapshot, node)));
    };
    let is_forwarding_disabled = snapshot
        .node_states
        .fault(node, FaultReason::ForwardingDisabled)
        .is_some();
    let is_redundant = |fault: &Fault| {
        let is_symptom = is_forwarding_disabled && fault.reason == FaultReason::PodUnreachable.as_str();
        // The BGP findings already describe each session that is down.
        is_symptom || super::bgp::is_explained(report, fault)
    };
    let faults = report.faults.iter().filter(|fault| !is_redundant(fault));
    let faults = faults.filter_map(|fault| of_fault(snapshot, node, fault));
    silent_kubelet(snapshot, node)
        .into_iter()
        .chain(faults)
        .chain(missed_peers(snapshot, node, report))
        .chain(pause_grace(node, report))
        .collect()
}

/// Notes that a node has recently frozen, as a VM can, so that its peers wait longer before they take its
/// addresses.
fn pause_grace(node: &str, report: &NodeReport) -> Option<Finding> {
    let grace = report.pause_grace.as_ref()?;
    let message = format!(
        "It paused at {}, so peers wait longer for it until {}. {}",
        grace.last_pause, grace.until, grace.message
    );
    Some(Finding::new(Reason::PauseGrace, format!("Node {node}"), message))
}

/// Reports a node that has lost its InternalIP, or that no other speaker hears.
pub(crate) fn unreachable(snapshot: &Snapshot, node: &str) -> Option<Finding> {
    let finding = |message: String, fix: &str| {
        Some(Finding::new(Reason::NodeUnreachable, format!("Node {node}"), message).with_fix(fix))
    };
    let lost = snapshot.lost_addresses(node);
    if !lost.is_empty() {
        let lost = list(lost);
        return finding(
            format!(
                "It cannot be reached at its InternalIP {lost}, which is on none of its interfaces. The likely cause is a new DHCP lease."
            ),
            "Give the node that address again, as a static one. Or set the kubelet's --node-ip to the new address and restart the kubelet.",
        );
    }
    let missed_by = snapshot.node_states.silent.get(node)?;
    let peers = short_list(missed_by, MAX_NAMES);
    let addresses = list(internal_ips(snapshot.nodes.get(node)?));
    let report = snapshot.node_states.current.get(node)?;
    let (message, fix) = if is_unplugged(snapshot, node, report) {
        (
            format!(
                "The link with its InternalIP {addresses} is down, and the speakers on {peers} do not hear it."
            ),
            "Check its cable, its switch port and the interface.",
        )
    } else if report.gossip.heard.is_empty() {
        (
            format!(
                "It is cut off from the other nodes: its speaker hears none of them, and those on {peers} do not hear it at its InternalIP {addresses}."
            ),
            "Check the VLAN of its switch port or virtual machine, and its firewall. The gossip port is UDP 7979 by default.",
        )
    } else {
        (
            format!(
                "The speakers on {peers} no longer hear it at its InternalIP {addresses}, although the Node is still Ready."
            ),
            "Check that the node is up and connected, that its speaker runs, and that no firewall blocks it.",
        )
    };
    finding(message, fix)
}

/// Reports a NotReady node. This is only a warning, because other nodes take over. Affected addresses and Services
/// get their own findings.
fn not_ready(snapshot: &Snapshot, node: &str) -> Option<Finding> {
    let is_ready = node_info(snapshot.nodes.get(node)?, NodeRules::default()).ready;
    if is_ready {
        return None;
    }
    let message = "It is NotReady or out of service, so its pods get no traffic.";
    let fix = format!("Check that it is up and connected: kubectl describe node {node}");
    Some(Finding::new(Reason::NodeNotReady, format!("Node {node}"), message).with_fix(fix))
}

/// Reports an overdue kubelet Lease, which is the first sign that a node was shut down. Gossip shows that later: the
/// peers take a speaker's exit for a restart, and list it as missing only after a minute.
///
/// This is only a warning, because a node can also serve without its kubelet.
fn silent_kubelet(snapshot: &Snapshot, node: &str) -> Option<Finding> {
    let seconds = snapshot.health.silent_kubelets.get(node)?.as_secs();
    let message =
        format!("Its kubelet has not renewed its Lease for {seconds} s. The node may have been shut down.");
    let fix = "Check that the node is up, and that its kubelet runs and reaches the API server.";
    Some(
        Finding::new(Reason::NodeUnreachable, format!("Node {node}"), message)
            .into_warning()
            .with_fix(fix),
    )
}

fn of_fault(snapshot: &Snapshot, node: &str, fault: &Fault) -> Option<Finding> {
    let mut subjects: Vec<_> = fault.subjects.iter().collect();
    if fault.reason == FaultReason::GossipBlocked.as_str() {
        subjects.retain(|peer| snapshot.is_reachable(peer));
    }
    let message = if fault.subjects.is_empty() {
        fault.message.clone()
    } else if subjects.is_empty() {
        // All the peers are unreachable, and have their own findings.
        return None;
    } else {
        format!(
            "{} Affected: {}.",
            fault.message,
            short_list(&subjects, MAX_NAMES)
        )
    };
    let finding = Finding::reported(
        severity_of(&fault.reason),
        &fault.reason,
        format!("Node {node}"),
        message,
    );
    Some(finding.with_fix(&fault.fix))
}

/// Reports the working speakers that this one does not hear, unless another finding explains that.
fn missed_peers(snapshot: &Snapshot, node: &str, report: &NodeReport) -> Option<Finding> {
    let states = &snapshot.node_states;
    // Whether `node` receives gossip from `peer` but cannot decrypt or parse it, which is a fault of its own.
    let rejects = |node: &str, peer: &str| {
        let faults = states
            .current
            .get(node)
            .into_iter()
            .flat_map(|report| &report.faults);
        let mut subjects = faults
            .filter(|fault| is_rejection(fault))
            .flat_map(|fault| &fault.subjects);
        subjects.any(|subject| subject == peer)
    };
    let is_unexplained = |peer: &&String| {
        states.current.contains_key(*peer)
            && snapshot.is_reachable(peer)
            && !rejects(node, peer)
            && !rejects(peer, node)
    };
    let peers: Vec<_> = report.gossip.missing.iter().filter(is_unexplained).collect();
    (!peers.is_empty()).then(|| blocked_gossip(node, &short_list(&peers, MAX_NAMES)))
}

pub(crate) fn blocked_gossip(node: &str, peers: &str) -> Finding {
    let message = format!("Its speaker receives no gossip from the ready speakers on {peers}.");
    Finding::new(Reason::GossipBlocked, format!("Node {node}"), message)
}

fn duplicate_addresses(snapshot: &Snapshot) -> impl Iterator<Item = Finding> {
    let mut nodes = BTreeMap::<IpAddr, Vec<&str>>::new();
    for (name, node) in &snapshot.nodes {
        for address in internal_ips(node) {
            nodes.entry(address).or_default().push(name);
        }
    }
    nodes.into_iter().filter_map(|(address, mut names)| {
        names.dedup();
        let message =
            format!("They have the same InternalIP, {address}, so they cannot reach each other's pods.");
        (names.len() > 1).then(|| {
            Finding::new(
                Reason::DuplicateNodeAddress,
                format!("Nodes {}", list(names)),
                message,
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::snapshot::fixture::{merged, node_at, reporting, state, with};
    use crate::snapshot::health::Health;

    fn faulty(state: Value, reason: FaultReason, subjects: &[&str]) -> Value {
        let fault = Fault::new(reason, subjects.iter().map(ToString::to_string));
        merged(state, json!({"faults": [fault]}))
    }

    fn found(states: &[Value]) -> Vec<String> {
        describe(&reporting(states))
    }

    fn describe(snapshot: &Snapshot) -> Vec<String> {
        let findings = check(snapshot).into_iter();
        findings
            .map(|it| format!("{:?} {} {}", it.severity, it.object, it.reason))
            .collect()
    }

    #[test]
    fn does_not_blame_the_pods_of_a_node_that_does_not_forward() {
        let faults = [FaultReason::PodUnreachable, FaultReason::ForwardingDisabled]
            .map(|reason| Fault::new(reason, []));
        let report = |faults: &[Fault]| found(&[merged(state("n1", &[]), json!({"faults": faults}))]);
        assert_eq!(report(&faults[..1]), ["Warning Node n1 PodUnreachable"]);
        assert_eq!(report(&faults), ["Error Node n1 ForwardingDisabled"]);
    }

    #[test]
    fn passes_on_the_faults_that_speakers_report() {
        let leased = faulty(state("n1", &[]), FaultReason::DhcpConflict, &["192.0.2.205"]);
        let findings = check(&reporting(std::slice::from_ref(&leased)));
        assert!(findings[0].message.ends_with("Affected: 192.0.2.205."));
        let later = json!({"faults": [{"reason": "Later", "message": "m", "fix": "f"}]});
        assert_eq!(
            found(&[
                leased,
                merged(state("n2", &[]), later),
                faulty(state("n3", &[]), FaultReason::GossipBlocked, &["n1"]),
            ]),
            [
                "Warning Node n1 DhcpConflict",
                "Warning Node n2 Later",
                "Error Node n3 GossipBlocked"
            ]
        );
    }

    #[test]
    fn longer_wait_after_a_pause_is_shown_but_is_no_problem() {
        let grace = json!({"pauseGrace": {"lastPause": "then", "until": "later", "message": "Fix."}});
        let states = [merged(state("n1", &[]), grace)];
        assert_eq!(found(&states), ["Info Node n1 PauseGrace"]);
        let expected = "It paused at then, so peers wait longer for it until later. Fix.";
        assert_eq!(check(&reporting(&states))[0].message, expected);
    }

    #[test]
    fn reports_missed_peers_unless_their_cause_is_known() {
        let [n1, n2] = [state("n1", &["n2", "n3"]), state("n2", &["n1", "n3"])];
        assert_eq!(
            found(&[n1.clone(), n2.clone()]),
            ["Error Node n1 GossipBlocked", "Error Node n2 GossipBlocked"]
        );
        assert_eq!(
            found(&[faulty(n1.clone(), FaultReason::GossipKeyMismatch, &["n2"]), n2]),
            ["Error Node n1 GossipKeyMismatch"]
        );
        let rekeyed = faulty(
            state("n3", &["n1", "n2"]),
            FaultReason::GossipKeyMismatch,
            &["n1"],
        );
        assert_eq!(
            found(&[state("n1", &["n3"]), rekeyed]),
            ["Error Node n3 GossipKeyMismatch"]
        );
        assert_eq!(found(&[n1]), [""; 0], "the peers have only just started");
    }

    #[test]
    fn blames_an_unreachable_node_instead_of_its_peers() {
        let down = json!({"network": {"interfaces": [], "downSubnets": ["192.0.2.0/24"]}});
        let missing = || state("n1", &["n3"]);
        for (n1, n3, text) in [
            (missing(), state("n3", &[]), "no longer hear it"),
            (missing(), state("n3", &["n1", "n2"]), "cut off"),
            (missing(), merged(state("n3", &["n1", "n2"]), down), "is down"),
            (
                faulty(state("n1", &[]), FaultReason::GossipBlocked, &["n3"]),
                faulty(state("n3", &[]), FaultReason::NodeAddressMissing, &["192.0.2.13"]),
                "DHCP",
            ),
        ] {
            let states = [n1, n3];
            assert_eq!(found(&states), ["Error Node n3 NodeUnreachable"]);
            let message = check(&reporting(&states)).remove(0).message;
            assert!(
                message.contains(text) && message.contains("192.0.2.13"),
                "{message}"
            );
        }
    }

    #[test]
    fn names_the_nodes_that_share_an_internal_ip() {
        let nodes = [("n1", "10.0.2.15"), ("n2", "192.0.2.12"), ("n3", "10.0.2.15")];
        let findings = check(&with(&nodes.map(|(name, address)| node_at(name, address))));
        assert!(
            findings.iter().map(|it| &it.object).eq(["Nodes n1, n3"]),
            "{findings:?}"
        );
    }

    /// The findings if n3's Lease is `age` seconds older than n1's. The nodes' own clocks are wrong.
    fn with_lease(mut snapshot: Snapshot, namespace: &str, duration: u32, age: u32) -> Vec<String> {
        let leases = [("n1", 59, 2030), ("n3", 59 - age, 2020)].map(|(name, second, year)| {
            let writes = json!([{"time": format!("2026-01-01T00:00:{second:02}Z")}]);
            let metadata = json!({"name": name, "namespace": namespace, "managedFields": writes});
            let renewed = format!("{year}-01-01T00:00:00.000000Z");
            let spec = json!({"leaseDurationSeconds": duration, "renewTime": renewed});
            serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
        });
        snapshot.health = Health::of(&snapshot, &leases);
        describe(&snapshot)
    }

    #[test]
    fn reports_a_node_that_was_shut_down_once_and_before_it_is_not_ready() {
        let heard = reporting(&["n1", "n2", "n3"].map(|node| state(node, &[])));
        let missed = reporting(&[state("n1", &["n3"]), state("n3", &[])]);
        let unready = merged(node_at("n3", "192.0.2.13"), json!({"status": {"conditions": []}}));
        for (snapshot, expected) in [
            (heard, "Warning Node n3 NodeUnreachable"),
            (reporting(&[]), "Warning Node n3 NodeUnreachable"),
            (missed, "Error Node n3 NodeUnreachable"),
            (with(&[unready]), "Warning Node n3 NodeNotReady"),
        ] {
            assert_eq!(with_lease(snapshot, "kube-node-lease", 40, 15), [expected]);
        }
    }

    #[test]
    fn a_late_renewal_a_longer_interval_or_another_programs_lease_is_no_shutdown() {
        for (namespace, duration, age) in [
            ("kube-node-lease", 40, 14),
            ("kube-node-lease", 4, 14),
            ("kube-node-lease", 200, 54),
            ("storage", 40, 59),
        ] {
            let findings = with_lease(reporting(&[]), namespace, duration, age);
            assert_eq!(findings, [""; 0], "{namespace} {duration} {age}");
        }
    }
}
