//! The chains that classify an arriving packet, and find a node for a flow that this node does not know.
//!
//! A new flow goes to the node that its hash selects. For an existing flow, the packet may need a *search*: it visits
//! the port's *tracking nodes*, those that may have a conntrack entry for it, in order of address. A *notice* is a copy
//! of a packet by which a node tells its peers that it has the flow.
//!
//! The TTL carries a forwarded packet's [`Phase`]: `Direct`, `Search`, `QuietSearch` or `Final`. A packet cannot loop,
//! whatever the nodes believe about each other: each hop either advances its phase or, during a search, leads to a node
//! with a higher address.
//!
//! Each rule runs from left to right until a statement does not match. `Select` and `Dispatch(Set::Groups)` choose a
//! node, `IS_LIVE` and `In(Awaited)` test that node, and `SEND` forwards to it. `ACCEPT` leaves the packet on this
//! node.
//!
//! For example, a VIP moves to n1, which becomes the *entry node* of a connection that is on n3. n1's hash selects n2,
//! so n1 sends the segment there as `Direct`. n2 does not track it, and starts a `Search`. n3 accepts it and sends a
//! notice, from which n1 makes a *record* in its flow tables (`Connections`, `Recent`). Had no node tracked the
//! segment, the last one would have reset the connection, or in a `QuietSearch` only dropped the segment.
//!
//! An *awaited* peer gets no packets, but may only be paused. Rules are on *standby* while they get no heartbeats from
//! their own proxy (`NotHeard`). A *permit* is an expiring set that the proxy renews; without it, the rules stop
//! steering. `Hosted` has the ports with a local pod, `Fallbacks` those left to kube-proxy, and `Firewalls` their
//! source ranges. `OnlyPods` maps a port to the node of its only pod.
//!
//! A stale ESTABLISHED conntrack entry ends a search without a reset. It is not deleted, because it looks like the
//! entry of an idle connection.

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

/// Selects the next live one of these sorted nodes in a search, or the first to start one. On the last node of a
/// search, it selects none.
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
    // Only peers of version 0.4 send this TTL. `lacks_notices` is always true while there is such a peer, so the rules
    // can be left out otherwise.
    if steering.lacks_notices {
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
    // A datagram in a search counts as new only on the last node, where the jump returns.
    rules.push(vec![phase(Search), UDP, jump(Chain::Search)]);
    // After missed notices, an unknown UDP flow may exist on a peer.
    if steering.lacks_notices {
        rules.push(vec![UDP, NotIn(Set::Dns), jump(Chain::Search)]);
    }
    // The entry node has chosen this node, which does have an endpoint.
    rules.push(vec![phase(Direct), In(Set::Hosted), goto(Chain::Keep)]);
    // This rule matches if the proxy has stopped and no peer was found to delegate to. The rules then cannot learn
    // of a peer's death, so a local pod is the safest choice. A proxy that is on standby by choice still updates
    // the rules, and so omits this one.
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
    // The entry node guessed wrong, but this node has had a notice, and relays the segment. Using a search phase makes
    // the connection's node keep sending notices.
    rules.push(vec![
        phase(Direct),
        Select(Recent),
        IS_LIVE,
        Enter(QuietSearch),
        SEND,
    ]);
    // With `nf_conntrack_tcp_loose`, a segment of an unknown connection counts as new. An invalid one therefore
    // contradicts a local conntrack entry, which may be left from an earlier connection.
    if host.is_tracking_loose {
        rules.push(vec![OutOfWindow, goto(Chain::Search)]);
    }
    rules.extend([
        // The recorded node may only be paused, so its record must not be overwritten below. Search anyway, because
        // that node may only have relayed the connection to another.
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
/// A *session* is a UDP flow that waits for its silent node instead of moving to another pod.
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
        // A session without a recorded node: its notices came from an unknown MAC address, or found the table full.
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
    // The search may skip a peer that is alive, and the last node may not know that.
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
