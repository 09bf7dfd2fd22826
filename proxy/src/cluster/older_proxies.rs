//! Keeps connections open beside proxies of version 0.4, which have no flow tables.
//!
//! Such a proxy searches the 32 oldest nodes for every flow that it does not track, with the phases that are still in
//! use. It lists no retained ports, so it counts as a holder of all. Its copies of datagrams serve as notices.

use ferrolb_crds::datapath::FamilyDetails;

use super::Member;
use crate::steering::Protocol;
use crate::steering::peers::Peers;

const MAX_SEARCHED: usize = 32;

/// Whether a peer runs an older proxy. That announces no clients, and cannot leave single ones to kube-proxy.
pub(crate) fn is_needed(members: &[Member<'_>], peers: &Peers) -> bool {
    let is_older = |details: &FamilyDetails| !details.interfaces.is_empty() && !details.has_flow_tables;
    members.iter().any(|member| {
        let state = peers.get(&member.address);
        member.details.is_some_and(is_older)
            && state.is_some_and(|state| state.is_searched() || state.is_awaited())
    })
}

/// How many of the oldest nodes can take flows that all proxies will find.
pub(crate) fn max_nodes(members: &[Member<'_>], peers: &Peers) -> usize {
    if is_needed(members, peers) {
        MAX_SEARCHED
    } else {
        usize::MAX
    }
}

/// An older proxy would deliver the copy of a TCP segment, and one without details that of a datagram too.
pub(crate) fn takes_notices(member: &Member<'_>, protocol: Protocol) -> bool {
    member
        .details
        .is_some_and(|details| details.has_flow_tables || protocol == Protocol::Udp)
}
