//! Compatibility with proxies of version 0.4, so that connections stay open during a rolling upgrade.
//!
//! Current proxies record which node has each flow, and tell each other with notices. A 0.4 proxy has no such flow
//! tables, and differs as follows:
//!
//! - It finds a flow by passing the packet along the 32 oldest nodes, so it misses flows on newer nodes.
//! - Its Lease does not say for which ports it still has flows, so its peers assume that it may for every port.
//! - It sends copies of UDP datagrams, which serve as notices, but nothing about clients with session affinity.
//! - It can leave only a whole Service to kube-proxy, and not a single client.
//!
//! [Glossary](ferrolb_core::glossary): flow table, notice.

use ferrolb_crds::datapath::FamilyDetails;

use super::Member;
use crate::steering::Protocol;
use crate::steering::peers::Peers;

/// The number of nodes that a 0.4 proxy searches.
const MAX_SEARCHED: usize = 32;

/// Whether a peer that may have flows runs a 0.4 proxy.
pub(crate) fn any_in_use(members: &[Member<'_>], peers: &Peers) -> bool {
    // A proxy whose Lease lists no interface does not steer at all.
    let is_older = |details: &FamilyDetails| !details.interfaces.is_empty() && !details.has_flow_tables;
    members.iter().any(|member| {
        // Dead peers do not count. An awaited one is silent or just returning, and may only have been paused.
        let state = peers.get(&member.address);
        member.details.is_some_and(is_older)
            && state.is_some_and(|state| state.is_live() || state.is_awaited())
    })
}

/// How many of the oldest nodes can take flows that all proxies will find.
pub(crate) fn max_nodes(members: &[Member<'_>], peers: &Peers) -> usize {
    if any_in_use(members, peers) {
        MAX_SEARCHED
    } else {
        usize::MAX
    }
}

/// Whether a peer understands notices of this protocol. A 0.4 proxy would deliver a TCP notice to a pod as an ordinary
/// segment. An even older proxy, whose Lease has no details, would do so with a UDP notice too.
pub(crate) fn takes_notices(member: &Member<'_>, protocol: Protocol) -> bool {
    member
        .details
        .is_some_and(|details| details.has_flow_tables || protocol == Protocol::Udp)
}
