//! Reports the BGP sessions that do not work. Nodes with the same failure share a finding.

use std::collections::BTreeMap;

use ferrolb_core::bgp::config::Peer;
use ferrolb_crds::node_state::{BgpSession, Fault, NodeReport};

use super::MAX_NAMES;
use crate::finding::{Finding, Reason, Severity};
use crate::output::short_list;
use crate::snapshot::Snapshot;

/// Reports the failed sessions with the peers whose names `is_wanted` accepts.
pub(super) fn check(snapshot: &Snapshot, is_wanted: impl Fn(&str) -> bool) -> Vec<Finding> {
    let mut nodes = BTreeMap::<Finding, Vec<&str>>::new();
    for (node, session) in snapshot.sessions() {
        // What an unreachable node reports is stale, or only a symptom.
        if !is_wanted(&session.peer) || !snapshot.is_reachable(node) {
            continue;
        }
        let Some(finding) = of_session(session) else {
            continue;
        };
        let is_reported_for_peer =
            finding.is(Reason::InvalidConfig) && snapshot.bgp.invalid_peers.contains_key(&session.peer);
        if !is_reported_for_peer {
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
    fault.reason == Reason::BgpSessionDown.as_str()
        && report.bgp.iter().any(|session| !session.is_established())
}

fn of_session(session: &BgpSession) -> Option<Finding> {
    let object = format!("BGPPeer {}", session.peer);
    match (session.is_established(), session.current_error()) {
        (is_up, Some(error)) => {
            let finding = Finding::reported(Severity::Error, &error.reason, object, &error.message);
            let is_partial = is_up && finding.is(Reason::NoNextHop);
            Some(finding.error_if(!is_partial).with_fix(&error.fix))
        }
        (false, None) => {
            let message = format!(
                "The session is in state {}, and has not failed yet.",
                session.state
            );
            Some(
                Finding::new(Reason::BgpSessionDown, object, message)
                    .with_fix("Run this again in a few seconds."),
            )
        }
        (true, None) => {
            let state = session.bfd.as_ref().filter(|state| *state != "Up")?;
            let message = format!("BFD is in state {state}, so the session runs without it.");
            Some(Finding::new(Reason::BfdNotUp, object, message))
        }
    }
}

/// Reports the running speakers that a peer selects, but that do not know it.
pub(super) fn missing(snapshot: &Snapshot, peer: &Peer) -> Option<Finding> {
    let mut nodes = snapshot.nodes_of(peer);
    nodes.retain(|node| {
        let report = snapshot.node_states.current.get(*node);
        snapshot.is_reachable(node)
            && report.is_some_and(|report| report.bgp.iter().all(|session| session.peer != peer.name))
    });
    if nodes.is_empty() {
        return None;
    }
    let message = format!(
        "The speakers on {} report no session with it.",
        short_list(&nodes, MAX_NAMES)
    );
    Some(Finding::new(
        Reason::BGPSessionMissing,
        format!("BGPPeer {}", peer.name),
        message,
    ))
}
