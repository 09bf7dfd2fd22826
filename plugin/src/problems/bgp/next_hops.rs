//! Finds floating next hops that cannot work, or are too few.
//!
//! A floating next hop is an address in a BGPPeer's `spec.nextHops`. Routes point to it instead of a node's own
//! address, and it moves between nodes like a layer 2 VIP.

use std::net::IpAddr;

use ferrolb_core::bgp::config::Peer;
use ferrolb_core::net::address::Family;
use ferrolb_crds::convert::node::own_addresses;

use crate::finding::{Finding, Reason};
use crate::snapshot::Snapshot;

const REPLACE: &str =
    "Replace it in spec.nextHops with an unused address of the subnet that the nodes share with the router.";

pub(super) fn check(snapshot: &Snapshot, peer: &Peer) -> Vec<Finding> {
    let next_hops = peer.next_hops.iter();
    next_hops
        .filter_map(|address| of_next_hop(snapshot, peer, *address))
        .collect()
}

fn of_next_hop(snapshot: &Snapshot, peer: &Peer, address: IpAddr) -> Option<Finding> {
    let object = format!("BGPPeer {}", peer.name);
    let mut nodes = snapshot.nodes.iter();
    if let Some((node, _)) = nodes.find(|(_, node)| own_addresses(node).contains(&address)) {
        let message = format!("The next hop {address} is an address of the node {node}, so it cannot move.");
        return Some(Finding::new(Reason::NextHopIsNodeAddress, object, message).with_fix(REPLACE));
    }
    let sessions: Vec<_> = snapshot
        .sessions()
        .filter(|(_, session)| session.peer == peer.name)
        .collect();
    if sessions.is_empty() {
        // Another finding explains why no speaker has a session.
        return None;
    }
    // A truncated NodeState omits some of the node's networks, and the next hop may be in one of those.
    let may_reach = |node: &str| {
        snapshot
            .node_states
            .current
            .get(node)
            .is_some_and(|report| report.network.truncated)
            || snapshot.lans(node).iter().any(|lan| lan.contains(&address))
    };
    if !sessions.iter().any(|(node, _)| may_reach(node)) {
        let message =
            format!("The next hop {address} is in no subnet of the nodes, so the router cannot resolve it.");
        return Some(Finding::new(Reason::NextHopOutsideSubnet, object, message).with_fix(REPLACE));
    }
    let mut answered = sessions.iter().flat_map(|(_, session)| &session.next_hops);
    let is_answered = answered.any(|hop| hop.parse() == Ok(address));
    let has_session = sessions.iter().any(|(_, session)| session.is_established());
    if is_answered || !has_session {
        return None;
    }
    let message = format!(
        "No node answers for the next hop {address}. Another host may use it, or the speakers are still probing for one."
    );
    Some(
        Finding::new(Reason::NextHopUnanswered, object, message)
            .with_fix(format!("If this lasts: {REPLACE}")),
    )
}

/// Notes the peers that have fewer next hops than nodes. That is not a fault: the other nodes are backups.
pub(crate) fn too_few(snapshot: &Snapshot) -> Vec<Finding> {
    let mut findings = Vec::new();
    for peer in snapshot.bgp.peers.values() {
        let mut nodes = snapshot.nodes_of(peer);
        nodes.retain(|node| !snapshot.is_speaker_down(node));
        for family in &peer.families {
            let count = peer
                .next_hops
                .iter()
                .filter(|hop| Family::of(**hop) == *family)
                .count();
            if (1..nodes.len()).contains(&count) {
                let message = format!(
                    "Its {} next hops cover {count} of {} nodes. The other nodes are only backups, and get no share of the traffic.",
                    family.as_str(),
                    nodes.len()
                );
                let object = format!("BGPPeer {}", peer.name);
                findings.push(Finding::new(Reason::FewerNextHopsThanNodes, object, message));
            }
        }
    }
    findings
}
