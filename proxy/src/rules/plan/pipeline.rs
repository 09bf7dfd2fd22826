//! The chains that classify an arriving packet, and find a node for a flow that this node does not know.
//!
//! [Glossary](ferrolb_core::glossary): entry node, flow table, notice, permit, proxy heartbeat, search, selected node,
//! standby, tracking node.
//!
//! # Finding a flow
//!
//! Only one node has a flow's conntrack entry, with the NAT state, so all the flow's packets must reach that node.
//! Packets arrive on the entry node, usually the VIP's owner. It chooses a new flow's node by a hash, and keeps a
//! *record* of that choice. A new entry node may lack the record, and the hash changes when the pods do.
//!
//! The packet then needs a search. It visits the Service port's tracking nodes in order of address. The node that has
//! the flow sends its peers a notice, from which they make a record.
//!
//! For example, a connection is on n3, and its VIP moves to n1:
//!
//! 1. n1 has no record. Its hash selects n2, so it sends the segment there.
//! 2. n2 does not track the connection, and starts a search.
//! 3. n3 accepts the segment, and sends a notice. n1 sends later segments straight to n3.
//!
//! # Phases
//!
//! The TTL of a forwarded packet carries its [`Phase`]:
//!
//! - `Direct`: the entry node expects the flow on the receiver.
//! - `Search`: the packet visits the tracking nodes. If none tracks the connection, the last one resets it.
//! - `QuietSearch`: the same, but the last node only drops the packet, because the flow may still exist.
//! - `Final`: the packet is not forwarded again.
//!
//! Each hop leads down this list or, in a search, to a higher address. A packet therefore cannot loop.
//!
//! # Without a proxy
//!
//! Rules outlive the proxy that wrote them. The proxy therefore sends proxy heartbeats to its own rules. When those
//! stop (`NotHeard`), the rules are on standby, and let a peer choose the nodes. The proxy also renews two expiring
//! permits, one for new flows and one for established ones. When a permit expires, the rules stop steering those flows.
//!
//! # Reading the rules
//!
//! Each rule runs from left to right until a statement does not match.
//!
//! - `Select` looks a node up in a map, and `Dispatch(Set::Groups)` selects one by the hash. Later rules see that
//!   selection too.
//! - `IS_LIVE` matches if the selected peer takes packets. `In(Awaited)` matches if it takes none, but may only be
//!   paused.
//! - `Enter` sets the phase, and `SEND` forwards to the selected node. `ACCEPT` leaves the packet on this node.
//! - `ENTERS_HERE` matches on the entry node, and `MidStream` matches a TCP segment after the SYN.
//! - `Connections` and `Recent` are the flow tables, which hold the records.
//! - `Hosted` has the ports with a local pod, and `Fallbacks` the ports that are left to kube-proxy.
//! - `Firewalls` checks a port's source ranges. `OnlyPods` maps a port to the node of its only pod.

use std::net::IpAddr;

use super::terms::{
    ACCEPT, DROP, ENTERS_HERE, ESTABLISHED_PERMIT, FROM_PEER, IN_SEARCH, IS_LIVE, LEARN_SENDER, NEEDS_SEARCH,
    NEW_PERMIT, RETURN, SEND, SKIP_CHECK, UDP, accept_without, goto, jump, phase,
};
use crate::rules::Phase::{self, Direct, Final, Notice, QuietSearch, Search};
use crate::rules::Set::{Awaited, Fallbacks, OnlyPods, Recent, Sessions, TrackingNodes};
use crate::rules::Statement::{
    Deselect, DestinationPort, Dispatch, Enter, ForwardToDestination, FromVip, IcmpError, In, MidStream,
    NotHeard, NotIn, NotTtl, OutOfWindow, ProbeFrom, Refresh, Remove, Reset, Select, SelectNode, Selected,
    SourcePort, Tcp, TogglePort, Tracked, Ttl, Unreplied, Untracked,
};
use crate::rules::{Chain, Forwarding, NOTICE_TAG, Rule, Set, TcpFlags};
use crate::steering::peers;
use crate::steering::{Standing, Steering};

/// The TTL with which a node of version 0.4 on standby asks the receiver to choose a node for a new flow.
const UNASSIGNED: u8 = 198;

/// `search_all_nodes` is the chain that selects the next node of a search among all peers, whatever the port.
pub(super) fn chains(
    steering: Steering<'_>,
    forwarding: Forwarding,
    search_all_nodes: Chain,
) -> Vec<(Chain, Vec<Rule>)> {
    let mut chains = vec![
        (Chain::BeforeConntrack, before_conntrack(steering.host.probe_port)),
        (Chain::Prerouting, prerouting(forwarding)),
        (Chain::Steer, steer(steering)),
        (Chain::Segment, segment(steering)),
        (Chain::Datagram, datagram()),
        (Chain::Decline, decline()),
        (Chain::Search, search(steering, search_all_nodes)),
    ];
    if steering.host.has_ipvs {
        chains.extend([Chain::BeforeIpvs, Chain::AfterIpvs].map(|chain| (chain, hide_from_ipvs())));
    }
    chains
}

/// Selects where a search goes from here. `tracking_nodes` is sorted by address. A new search starts at the first
/// live node. A running one goes to the next live node after this one, or selects none if this is the last.
pub(super) fn next_in_search(steering: Steering<'_>, tracking_nodes: &[IpAddr]) -> Vec<Rule> {
    let live = || {
        tracking_nodes
            .iter()
            .copied()
            .filter(|node| steering.is_live(*node))
    };
    let first = live().next();
    let next = live().find(|node| *node > steering.host.address);
    vec![
        vec![IN_SEARCH, next.map_or(Deselect, SelectNode), RETURN],
        vec![first.map_or(Deselect, SelectNode)],
    ]
}

/// The first hook. It handles what needs no conntrack entry: probes, notices, and flows that the flow tables know.
fn before_conntrack(probe_port: u16) -> Vec<Rule> {
    vec![
        vec![
            DestinationPort(probe_port),
            NotIn(Set::Frontends),
            goto(Chain::ProbePort),
        ],
        // A peer expects the flow on this node, so conntrack must see the packet.
        vec![FROM_PEER, ACCEPT],
        // A client's packet for a Service port (a frontend): forward it if its flow's node is recorded.
        vec![In(Set::Frontends), goto(Chain::Follow)],
        // A proxy's own notice, for a frontend that this node does not know yet.
        vec![phase(Notice), ProbeFrom(NOTICE_TAG), DROP],
        // The answer to a liveness probe reveals the peer's MAC address.
        [
            vec![Ttl(u8::MAX - 1..=u8::MAX - 1), UDP, SourcePort(probe_port)],
            LEARN_SENDER.into(),
        ]
        .concat(),
    ]
}

/// The hook after conntrack. It accepts the flows that this node tracks, and steers the others.
fn prerouting(forwarding: Forwarding) -> Vec<Rule> {
    let mut rules = vec![
        // A search has found its connection here. A notice spares the next segments the search.
        //
        // A stale ESTABLISHED conntrack entry matches too, so its client gets no reset. The proxy does not delete
        // such an entry, because it looks like the entry of an idle connection.
        vec![
            IN_SEARCH,
            Tracked,
            MidStream,
            In(Set::Frontends),
            goto(Chain::Announce),
        ],
        // Most packets end here, and every rule before this one slows them down.
        vec![Tracked, MidStream, ACCEPT],
        // A datagram or a repeated SYN of a local flow, including one that kube-proxy set up.
        vec![Tracked, goto(Chain::Known)],
        vec![In(Set::Frontends), goto(Chain::Steer)],
        // Path MTU discovery needs ICMP errors to reach the node that has the flow.
        vec![
            IcmpError,
            In(Set::Vips),
            In(ESTABLISHED_PERMIT),
            goto(Chain::Search),
        ],
    ];
    if forwarding == Forwarding::Dup {
        // On a bridge with br_netfilter, a peer sends its reset to the previous hop instead of routing it.
        rules.push(vec![
            Tcp(TcpFlags::Reset),
            FromVip,
            In(ESTABLISHED_PERMIT),
            ForwardToDestination,
        ]);
    }
    rules
}

/// Handles a packet for a Service port, of a flow that this node does not track.
fn steer(steering: Steering<'_>) -> Vec<Rule> {
    let mut rules = vec![
        accept_without(ESTABLISHED_PERMIT),
        // A speaker's test connection to a VIP is left to kube-proxy.
        SKIP_CHECK.into(),
        // Rules that do not hear their own proxy are on standby, and let a peer decide if they can.
        vec![
            ENTERS_HERE,
            NotHeard(steering.host.address),
            jump(Chain::Delegate),
        ],
        vec![MidStream, goto(Chain::Segment)],
        // Look for an existing UDP flow, unless the packet has made its last hop. `onward` matches the TTLs of a
        // phase and all later ones.
        vec![UDP, NotTtl(Final.onward()), jump(Chain::Datagram)],
    ];
    rules.extend(admit_new_flow(steering));
    rules.extend(place_new_flow(steering));
    rules
}

/// Sorts out the new flows that the Service's source ranges deny, or that kube-proxy should take.
fn admit_new_flow(steering: Steering<'_>) -> Vec<Rule> {
    let mut rules = vec![
        // The lookup is repeated on purpose, because a single one can miss while the permit is renewed.
        vec![NotIn(NEW_PERMIT), NotIn(NEW_PERMIT), goto(Chain::Decline)],
        vec![Dispatch(Set::Firewalls)],
    ];
    // These rules serve only peers of version 0.4. Such a peer always sets `may_have_missed_notices`, so that flag serves
    // as the test for one.
    if steering.may_have_missed_notices {
        rules.extend([
            vec![Ttl(UNASSIGNED..=UNASSIGNED), Dispatch(Set::Groups)],
            vec![Ttl(UNASSIGNED..=UNASSIGNED), goto(Chain::Assign)],
        ]);
    }
    rules.push(vec![In(Fallbacks), goto(Chain::Decline)]);
    rules
}

/// Chooses the node of a new flow. `Keep` takes the flow on this node, and `Assign` sends it to the selected one.
fn place_new_flow(steering: Steering<'_>) -> Vec<Rule> {
    let own = steering.host.address;
    // In the last two phases, a new flow is not forwarded again.
    let mut rules = vec![vec![Ttl(QuietSearch.onward()), goto(Chain::Keep)]];
    // A client with session affinity returns to its node.
    if steering.ports.iter().any(|port| port.affinity.is_some()) {
        rules.extend([
            vec![Dispatch(Set::Affinities)],
            vec![IS_LIVE, goto(Chain::Assign)],
            vec![Selected(own), goto(Chain::Keep)],
            // The affinity chain selects this placeholder instead of a node to ask for a search.
            vec![Selected(NEEDS_SEARCH), jump(Chain::Search)],
        ]);
    }
    // A later node of the search may still have the datagram's flow, so pass it on. The jump returns only on the last
    // node, which treats the flow as new.
    rules.push(vec![phase(Search), UDP, jump(Chain::Search)]);
    // Peers send notices for their UDP flows, so an unknown flow is normally new. A node that has just started or was
    // cut off may have missed notices, and searches first.
    if steering.may_have_missed_notices {
        rules.push(vec![UDP, NotIn(Set::Dns), jump(Chain::Search)]);
    }
    // The entry node has chosen this node, which does have an endpoint.
    rules.push(vec![phase(Direct), In(Set::Hosted), goto(Chain::Keep)]);
    // This rule matches if the proxy has stopped and no peer can steer in its place. The rules then cannot learn of a
    // peer's death, so a local pod is the safest choice.
    //
    // A running proxy can also put its node on standby, for example when forwarding is off. That proxy still removes
    // dead peers from the rules, so it omits this rule.
    if steering.standing == Standing::Serving {
        rules.push(vec![
            ENTERS_HERE,
            NotHeard(own),
            In(Set::Hosted),
            goto(Chain::Keep),
        ]);
    }
    // Otherwise the hash decides.
    rules.extend([vec![Dispatch(Set::Groups)], vec![goto(Chain::Assign)]]);
    rules
}

/// Handles a segment of a TCP connection that is on another node, or is gone.
fn segment(steering: Steering<'_>) -> Vec<Rule> {
    let Steering { host, peers, .. } = steering;
    let mut rules = vec![vec![Dispatch(Set::Firewalls)]];
    // While no peer answers, such a segment shows the proxy that this node's own link works.
    if !peers.values().any(|state| state.is_live()) {
        rules.push(vec![Refresh(Set::Strays)]);
    }
    // The entry node guessed wrong, but a notice has told this node where the connection is. Relay the segment there.
    // It goes as a search, because the receiver answers a search with a notice, which renews the record here.
    rules.push(vec![
        phase(Direct),
        Select(Recent),
        IS_LIVE,
        Enter(QuietSearch),
        SEND,
    ]);
    // With `nf_conntrack_tcp_loose`, conntrack accepts a segment of an unknown connection as new. If it finds a
    // segment invalid, it must therefore have an entry with other sequence numbers. That entry may be left from an
    // earlier connection, so look for the present one on the peers.
    if host.is_tracking_loose {
        rules.push(vec![OutOfWindow, goto(Chain::Search)]);
    }
    rules.extend([
        // The record names a node that may only be paused. Skip the `Assign` below, which would overwrite the record.
        // A search can still succeed: the recorded node may only have been relaying to the connection's real node.
        vec![
            ENTERS_HERE,
            Select(Set::Connections),
            In(Awaited),
            goto(Chain::Search),
        ],
        // Unless the pods have changed, the hash selects the same node as it did for the SYN.
        vec![ENTERS_HERE, Dispatch(Set::Groups)],
        vec![ENTERS_HERE, IS_LIVE, goto(Chain::Assign)],
        vec![NotTtl(Final.onward()), jump(Chain::Search)],
    ]);
    rules.extend(after_failed_search(host.address));
    rules
}

/// Resets a connection that no live node tracks, unless the Service's only pod may still have it.
fn after_failed_search(own: IpAddr) -> Vec<Rule> {
    vec![
        vec![Select(OnlyPods)],
        // The pod is here. Deliver the segment if conntrack picks the connection up as a new one.
        vec![Selected(own), Unreplied, Deselect, ACCEPT],
        vec![Selected(own), Reset],
        vec![Ttl(Final.onward()), DROP],
        // Send it to the pod's node even if that is silent, because the client has no other pod to reconnect to.
        vec![Select(OnlyPods), Enter(Final), SEND],
        vec![Reset],
    ]
}

/// Forwards a datagram whose flow is on a peer. The chain returns to its caller if the flow counts as new.
///
/// `Sessions` lists the UDP flows that should keep their pod while its node is paused. Other flows, such as DNS
/// lookups, move to another pod at once.
fn datagram() -> Vec<Rule> {
    vec![
        vec![phase(QuietSearch), goto(Chain::Search)],
        // The flow is recorded on a live peer that still has the port's flows.
        vec![Select(Recent), In(TrackingNodes), IS_LIVE, Enter(Final), SEND],
        // The session's node may only be paused. The search drops the datagram, unless another node has the flow.
        vec![In(Awaited), In(TrackingNodes), In(Sessions), goto(Chain::Search)],
        // No other node has a pod, so the session waits until its record expires.
        vec![
            In(Sessions),
            NotIn(Set::Hosted),
            NotIn(Fallbacks),
            Select(OnlyPods),
            NotIn(Set::Live),
            Enter(Final),
            SEND,
        ],
        // Any other record is outdated, so the flow starts over.
        vec![Select(Recent), Deselect, RETURN],
        // A notice has shown that the session exists, but its node is not recorded. Either the sender's MAC address,
        // which identifies the node, was unknown, or the flow table was full.
        vec![In(Sessions), NotIn(Fallbacks), goto(Chain::Search)],
    ]
}

/// Leaves a new flow to kube-proxy.
fn decline() -> Vec<Rule> {
    vec![
        // A search goes on first, because a later node may have the flow.
        vec![phase(Search), jump(Chain::Search)],
        // The entry node has followed an outdated record. Send the datagram back, so that its kube-proxy takes the
        // flow.
        vec![
            UDP,
            phase(Direct),
            In(Fallbacks),
            Select(Set::Senders),
            Enter(Final),
            SEND,
        ],
        vec![Deselect, Remove(Recent), Remove(Sessions), ACCEPT],
    ]
}

/// Forwards the packet to the next tracking node. On the last one, the chain returns to its caller if the search proves
/// that the flow does not exist, and otherwise drops the packet.
fn search(steering: Steering<'_>, search_all_nodes: Chain) -> Vec<Rule> {
    let mut rules = vec![
        vec![Ttl(Final.onward()), DROP],
        // Select the next node. An ICMP error has no port, so it visits the nodes of all the VIP's ports.
        vec![Dispatch(Set::Searches)],
        vec![IcmpError, Dispatch(Set::VipSearches)],
        // Rules on standby may not know all tracking nodes.
        vec![NotHeard(steering.host.address), jump(search_all_nodes)],
    ];
    // A packet that meets one of these conditions goes on in a quiet search, or is dropped on the last node.
    for condition in quiet_search_conditions(steering) {
        rules.push([&condition[..], &[IS_LIVE, Enter(QuietSearch), SEND]].concat());
        rules.push([condition, vec![DROP]].concat());
    }
    rules.push(vec![IS_LIVE, Enter(Search), SEND]);
    rules
}

/// Matches for the packets whose failed search must neither reset a connection nor start a new flow.
fn quiet_search_conditions(steering: Steering<'_>) -> Vec<Rule> {
    let mut conditions = vec![vec![phase(QuietSearch)], vec![IcmpError]];
    // The connection may be on this node after all, with one segment outside its window.
    if steering.host.is_tracking_loose {
        conditions.push(vec![OutOfWindow]);
    }
    // Searches skip a peer that has just gone silent or is just returning, although it may have the connection. The
    // last node may see that peer differently, so the phase tells it not to reset.
    if !peers::is_settled(steering.peers) {
        conditions.push(vec![MidStream]);
    }
    // A UDP session may be on a peer that is only paused.
    if steering.peers.values().any(|state| state.is_awaited()) {
        conditions.push(vec![In(Sessions), Refresh(Sessions)]);
    }
    conditions
}

/// A forwarded packet passes the output hook, where kube-proxy's IPVS service would capture it. These rules run twice:
/// they scramble the destination port before IPVS, and restore it afterward.
fn hide_from_ipvs() -> Vec<Rule> {
    let toggle = |ttls| vec![Untracked, Ttl(ttls), In(Set::Vips), TogglePort];
    vec![
        toggle(Phase::FORWARDED),
        toggle(Notice.only()),
        toggle(Phase::ToRouter.only()),
    ]
}
