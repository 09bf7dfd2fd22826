//! The NodeStates that are current, and what they show about each other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_crds::NodeState;
use ferrolb_crds::convert::node::{NodeRules, node_info};
use ferrolb_crds::node_state::{AddressCheck, Fault, FaultReason, NodeReport};
use ipnet::IpNet;
use kube::ResourceExt;

use super::{Snapshot, internal_ips};
use crate::finding::Finding;

#[derive(Clone, Debug, Default)]
pub(crate) struct NodeStates {
    /// By node. A speaker that has only just started, or is older than the resource, has none.
    pub(crate) current: BTreeMap<String, NodeReport>,
    /// The nodes that no working speaker hears, each with the nodes that miss it.
    pub(crate) silent: BTreeMap<String, Vec<String>>,
    /// The `checks` of the current reports, each with its node.
    pub(super) checks: BTreeMap<IpAddr, Vec<(String, AddressCheck)>>,
    /// Set if they could not be listed.
    pub(crate) skipped: Option<Finding>,
}

impl NodeStates {
    /// The snapshot must have its Nodes and its installation.
    pub(crate) fn of(snapshot: &Snapshot, states: impl IntoIterator<Item = NodeState>) -> Self {
        let states = states.into_iter().map(|state| (state.name_any(), state.spec));
        let current: BTreeMap<_, _> = states
            .filter(|(node, report)| is_current(snapshot, node, report))
            .collect();
        let mut checks = BTreeMap::<IpAddr, Vec<_>>::new();
        for (node, report) in &current {
            for check in &report.checks {
                if let Ok(address) = check.address.parse() {
                    checks
                        .entry(address)
                        .or_default()
                        .push((node.clone(), check.clone()));
                }
            }
        }
        Self {
            checks,
            silent: silent(snapshot, &current),
            current,
            skipped: None,
        }
    }

    /// The subjects of a node's fault, if it has that fault.
    pub(crate) fn fault(&self, node: &str, reason: FaultReason) -> Option<&[String]> {
        let mut faults = self.current.get(node)?.faults.iter();
        let Fault { subjects, .. } = faults.find(|fault| fault.reason == reason.as_str())?;
        Some(subjects)
    }

    /// False if a node reports that IP forwarding is off for this family.
    pub(crate) fn forwards(&self, node: &str, family: Family) -> bool {
        let mut sysctls = self
            .fault(node, FaultReason::ForwardingDisabled)
            .into_iter()
            .flatten();
        sysctls.all(|name| name.starts_with("net.ipv6.") != (family == Family::V6))
    }
}

/// Without a pod to judge by, the Node's readiness decides.
fn is_current(snapshot: &Snapshot, node: &str, report: &NodeReport) -> bool {
    let installation = &snapshot.installation;
    let Some(object) = snapshot.nodes.get(node) else {
        return false;
    };
    match &report.speaker.pod {
        Some(name) if installation.skipped.is_none() => {
            let mut pods = installation.speakers();
            pods.any(|pod| pod.name == *name && pod.is_ready) || awaits_session(snapshot, node, report)
        }
        _ => node_info(object, NodeRules::default()).ready,
    }
}

/// Whether a report's writer works, but stays unready for a BGP session. The pods of a failed node also look running.
pub(super) fn awaits_session(snapshot: &Snapshot, node: &str, report: &NodeReport) -> bool {
    let (name, mut pods) = (report.speaker.pod.as_ref(), snapshot.installation.speakers());
    let object = snapshot.nodes.get(node);
    report.bgp.iter().any(|it| !it.is_established())
        && pods.any(|pod| name == Some(&pod.name) && pod.is_running && !pod.is_ready)
        && object.is_some_and(|it| node_info(it, NodeRules::default()).ready)
}

/// A failed node stays Ready for most of a minute, and its state goes on listing the peers that now miss it.
fn silent(snapshot: &Snapshot, reports: &BTreeMap<String, NodeReport>) -> BTreeMap<String, Vec<String>> {
    let (mut missed_by, mut heard_by) = (BTreeMap::new(), BTreeMap::new());
    // A node without its link misses everyone.
    for (node, report) in reports
        .iter()
        .filter(|(node, it)| !is_unplugged(snapshot, node, it))
    {
        for (peers, index) in [
            (&report.gossip.missing, &mut missed_by),
            (&report.gossip.heard, &mut heard_by),
        ] {
            for peer in peers {
                let nodes: &mut BTreeSet<_> = index.entry(peer).or_default();
                nodes.insert(node);
            }
        }
    }
    // A node that hears nobody is to blame only if others hear each other, and its key is not the cause.
    let is_isolated = |node: &String, report: &NodeReport| {
        let is_rejected = |fault: &Fault| fault.subjects.contains(node) && is_rejection(fault);
        report.gossip.heard.is_empty()
            && reports.values().all(|it| !it.faults.iter().any(is_rejected))
            && !report.faults.iter().any(is_rejection)
            && reports
                .values()
                .any(|it| it.gossip.missing.contains(node) && !it.gossip.heard.is_empty())
    };
    missed_by.retain(|node, peers| {
        reports.get(*node).is_some_and(|report| {
            is_isolated(node, report)
                || report.gossip.heard.iter().any(|peer| peers.contains(peer))
                || is_unplugged(snapshot, node, report)
        })
    });
    let is_heard = |node: &String| {
        let mut peers = heard_by.get(node).into_iter().flatten();
        peers.any(|peer| !missed_by.contains_key(*peer))
    };
    let unheard = missed_by.iter().filter(|(node, _)| !is_heard(node));
    unheard
        .map(|(node, peers)| ((*node).clone(), peers.iter().copied().cloned().collect()))
        .collect()
}

/// Whether a speaker receives gossip from the fault's subjects, but cannot use it.
pub(crate) fn is_rejection(fault: &Fault) -> bool {
    let reasons = [FaultReason::GossipKeyMismatch, FaultReason::GossipUnreadable];
    reasons.iter().any(|reason| reason.as_str() == fault.reason)
}

/// Whether the link with a node's InternalIP is down.
pub(crate) fn is_unplugged(snapshot: &Snapshot, node: &str, report: &NodeReport) -> bool {
    let addresses: Vec<IpAddr> = snapshot
        .nodes
        .get(node)
        .into_iter()
        .flat_map(internal_ips)
        .collect();
    let down = report.network.down_subnets.iter();
    let mut down = down.flat_map(|subnet| subnet.parse::<IpNet>());
    report
        .network
        .interfaces
        .iter()
        .all(|it| it.internal_ip.is_none())
        && down.any(|subnet| addresses.iter().any(|address| subnet.contains(address)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::snapshot::fixture::{healthy, merged, node, reporting, state, with};

    #[test]
    fn a_state_counts_only_while_its_writer_runs() {
        let mut snapshot = healthy();
        snapshot.installation.pods[1].is_ready = false;
        let replaced = merged(state("n3", &[]), json!({"speaker": {"pod": "former"}}));
        snapshot.set_states(&[state("n1", &[]), state("n2", &[]), replaced, state("gone", &[])]);
        assert!(snapshot.states.current.keys().eq(["n1"]));

        let mut snapshot = with(&[merged(node("n2"), json!({"status": {"conditions": []}}))]);
        let without_pod = |node| merged(state(node, &[]), json!({"speaker": {"pod": null}}));
        snapshot.set_states(&["n1", "n2"].map(without_pod));
        assert!(snapshot.states.current.keys().eq(["n1"]));
    }

    #[test]
    fn tells_a_silent_node_from_blocked_gossip() {
        let cases: [([&[&str]; 3], &[&str]); 7] = [
            ([&[], &[], &[]], &[]),
            ([&["n3"], &["n3"], &[]], &["n3"]),
            ([&["n2", "n3"], &[], &[]], &["n2", "n3"]),
            ([&["n3"], &[], &[]], &[]),
            ([&["n3"], &[], &["n1"]], &[]),
            ([&["n3"], &["n3"], &["n1", "n2"]], &["n3"]),
            ([&["n2", "n3"], &["n1", "n3"], &["n1", "n2"]], &[]),
        ];
        for (missing @ [a, b, c], expected) in cases {
            let snapshot = reporting(&[state("n1", a), state("n2", b), state("n3", c)]);
            assert!(snapshot.states.silent.keys().eq(expected), "{missing:?}");
        }
    }
}
