//! Reports the BGP sessions that do not work. Nodes with the same failure share a finding.

use std::collections::BTreeMap;

use ferrolb_core::bgp::config::Peer;
use ferrolb_crds::node_state::{BgpSession, Fault, FaultReason, NodeReport};

use super::{INVALID, MAX_NAMES};
use crate::finding::Finding;
use crate::output::short_list;
use crate::snapshot::Snapshot;

const SESSION_DOWN: &str = FaultReason::BgpSessionDown.as_str();
const NO_NEXT_HOP: &str = "NoNextHop";

/// `is_wanted` chooses peers by name. The report of an unreachable node is a symptom, or stale.
pub(super) fn check(snapshot: &Snapshot, is_wanted: impl Fn(&str) -> bool) -> Vec<Finding> {
    let mut nodes = BTreeMap::<Finding, Vec<&str>>::new();
    for (node, session) in snapshot.sessions() {
        if is_wanted(&session.peer)
            && snapshot.is_reachable(node)
            && let Some(finding) = of_session(session)
            && !(finding.reason == INVALID && snapshot.bgp.invalid_peers.contains_key(&session.peer))
        {
            nodes.entry(finding).or_default().push(node);
        }
    }
    let with_nodes = |(finding, nodes): (Finding, Vec<&str>)| Finding {
        message: format!("On {}: {}", short_list(&nodes, MAX_NAMES), finding.message),
        ..finding
    };
    nodes.into_iter().map(with_nodes).collect()
}

/// Whether [`check`] has the details of a node's fault.
pub(crate) fn is_explained(report: &NodeReport, fault: &Fault) -> bool {
    fault.reason == SESSION_DOWN && report.bgp.iter().any(|it| !it.is_established())
}

fn of_session(session: &BgpSession) -> Option<Finding> {
    let object = format!("BGPPeer {}", session.peer);
    match (session.is_established(), session.current_error()) {
        (true, Some(error)) if error.reason == NO_NEXT_HOP => {
            Some(Finding::warning(&error.reason, object, &error.message).with_fix(&error.fix))
        }
        (_, Some(error)) => Some(Finding::error(&error.reason, object, &error.message).with_fix(&error.fix)),
        (false, None) => {
            let message = format!(
                "The session is in state {}, and has not failed yet.",
                session.state
            );
            Some(Finding::warning(SESSION_DOWN, object, message).with_fix("Run this again in a few seconds."))
        }
        (true, None) => {
            let state = session.bfd.as_ref().filter(|state| *state != "Up")?;
            let message = format!(
                "BFD is in state {state}, so the router detects a failed node only at the hold time."
            );
            let fix = "Enable BFD on the router as in kubectl ferrolb router, and allow UDP port 3784. A router on another subnet needs spec.multihop and port 4784.";
            Some(Finding::warning("BfdNotUp", object, message).with_fix(fix))
        }
    }
}

/// Reports the running speakers that a peer selects, but that do not know it.
pub(super) fn missing(snapshot: &Snapshot, peer: &Peer) -> Option<Finding> {
    let mut nodes = snapshot.nodes_of(peer);
    nodes.retain(|node| {
        let report = snapshot.states.current.get(*node);
        snapshot.is_reachable(node) && report.is_some_and(|it| it.bgp.iter().all(|it| it.peer != peer.name))
    });
    let message = format!(
        "The speakers on {} report no session with it.",
        short_list(&nodes, MAX_NAMES)
    );
    let fix = "If this lasts, run helm upgrade. The speakers, their RBAC rules or the NodeState CRD may be older than BGP support.";
    (!nodes.is_empty()).then(|| {
        Finding::warning("BGPSessionMissing", format!("BGPPeer {}", peer.name), message).with_fix(fix)
    })
}
