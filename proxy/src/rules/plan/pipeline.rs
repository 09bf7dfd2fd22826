//! The way of a packet that neither a flow table nor conntrack knows.
//!
//! A packet cannot loop, whatever the nodes believe about each other: each hop either advances its phase or,
//! during a search, leads to a node with a higher address.
//!
//! A stale ESTABLISHED entry ends a search without a reset, and stays because it looks like that of an idle connection.

use std::net::IpAddr;

use super::terms::{
    ACCEPT, ANY_HOLDER, DROP, ENTERS_HERE, ESTABLISHED_PERMIT, FROM_PEER, IN_SEARCH, IS_LIVE, LEARN_SENDER,
    NEW_PERMIT, RETURN, SEND, SKIP_CHECK, UDP, goto, jump, phase,
};
use crate::rules::Phase::{self, Direct, Final, Notice, QuietSearch, Search};
use crate::rules::Set::{Awaited, Fallbacks, Holders, OnlyPods, Recent, Sessions};
use crate::rules::Statement::{
    Deselect, DestinationPort, Dispatch, Enter, ForwardToDestination, FromVip, IcmpError, In, MidStream,
    NotHeard, NotIn, NotTtl, OutOfWindow, ProbeFrom, Refresh, Remove, Reset, Select, SelectNode, Selected,
    SourcePort, Tcp, TogglePort, Tracked, Ttl, Unreplied, Untracked,
};
use crate::rules::{Chain, Forwarding, NOTICE_TAG, Rule, Set, TcpFlags};
use crate::steering::peers;
use crate::steering::{Standing, Steering};

/// The TTL of a new flow that a node of version 0.4 on standby wants the receiver to assign.
const UNASSIGNED: u8 = 198;

/// `everywhere` selects the next of all peers in a search.
pub(super) fn chains(
    steering: Steering<'_>,
    forwarding: Forwarding,
    everywhere: Chain,
) -> Vec<(Chain, Vec<Rule>)> {
    let mut chains = vec![
        (Chain::BeforeConntrack, before_conntrack(steering.host.probe_port)),
        (Chain::Prerouting, prerouting(forwarding)),
        (Chain::Steer, steer(steering)),
        (Chain::Segment, segment(steering)),
        (Chain::Datagram, datagram()),
        (Chain::Decline, decline()),
        (Chain::Search, search(steering, everywhere)),
    ];
    if steering.host.has_ipvs {
        chains.extend([Chain::BeforeIpvs, Chain::AfterIpvs].map(|chain| (chain, hide_from_ipvs())));
    }
    chains
}

/// Selects the next live one of these nodes in a search, or the first to start one.
pub(super) fn next_holder(steering: Steering<'_>, holders: &[IpAddr]) -> Vec<Rule> {
    let mut live = holders.iter().copied().filter(|node| steering.is_live(*node));
    let next = live.clone().find(|node| *node > steering.host.address);
    vec![
        vec![IN_SEARCH, next.map_or(Deselect, SelectNode), RETURN],
        vec![live.next().map_or(Deselect, SelectNode)],
    ]
}

fn before_conntrack(probe_port: u16) -> Vec<Rule> {
    vec![
        vec![
            DestinationPort(probe_port),
            NotIn(Set::Frontends),
            goto(Chain::ProbePort),
        ],
        vec![FROM_PEER, ACCEPT],
        vec![In(Set::Frontends), goto(Chain::Follow)],
        // A proxy's own notice, for a frontend that this node does not know yet.
        vec![phase(Notice), ProbeFrom(NOTICE_TAG), DROP],
        // The answer to a liveness probe.
        [
            vec![Ttl(u8::MAX - 1..=u8::MAX - 1), UDP, SourcePort(probe_port)],
            LEARN_SENDER.into(),
        ]
        .concat(),
    ]
}

fn prerouting(forwarding: Forwarding) -> Vec<Rule> {
    let mut rules = vec![
        vec![
            IN_SEARCH,
            Tracked,
            MidStream,
            In(Set::Frontends),
            goto(Chain::Announce),
        ],
        // Most packets end here, and every rule before this one slows them down.
        vec![Tracked, MidStream, ACCEPT],
        // This includes flows that kube-proxy set up.
        vec![Tracked, goto(Chain::Known)],
        vec![In(Set::Frontends), goto(Chain::Steer)],
        // Path MTU discovery needs these on the node that has the flow.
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

/// A packet for a frontend, of a flow that this node does not track.
fn steer(steering: Steering<'_>) -> Vec<Rule> {
    let is_standby = || NotHeard(steering.host.address);
    let mut rules = vec![
        // A single lookup can miss while the permit is renewed, and kube-proxy would then break the connection.
        vec![NotIn(ESTABLISHED_PERMIT), NotIn(ESTABLISHED_PERMIT), ACCEPT],
        SKIP_CHECK.into(),
        vec![ENTERS_HERE, is_standby(), jump(Chain::Delegate)],
        vec![MidStream, goto(Chain::Segment)],
        vec![UDP, NotTtl(Final.onward()), jump(Chain::Datagram)],
        vec![NotIn(NEW_PERMIT), NotIn(NEW_PERMIT), goto(Chain::Decline)],
        vec![Dispatch(Set::Firewalls)],
    ];
    if steering.lacks_notices {
        let assign = [Dispatch(Set::Groups), goto(Chain::Assign)];
        rules.extend(assign.map(|action| vec![Ttl(UNASSIGNED..=UNASSIGNED), action]));
    }
    rules.extend([
        vec![In(Fallbacks), goto(Chain::Decline)],
        vec![Ttl(QuietSearch.onward()), goto(Chain::Keep)],
    ]);
    if steering.ports.iter().any(|port| port.affinity.is_some()) {
        rules.extend([
            vec![Dispatch(Set::Affinities)],
            vec![IS_LIVE, goto(Chain::Assign)],
            vec![Selected(steering.host.address), goto(Chain::Keep)],
            vec![Selected(ANY_HOLDER), jump(Chain::Search)],
        ]);
    }
    rules.push(vec![phase(Search), UDP, jump(Chain::Search)]);
    if steering.lacks_notices {
        rules.push(vec![UDP, NotIn(Set::Dns), jump(Chain::Search)]);
    }
    rules.push(vec![phase(Direct), In(Set::Hosted), goto(Chain::Keep)]);
    if steering.standing == Standing::Serving {
        // No proxy is heard at all, so any peer may have died meanwhile.
        rules.push(vec![
            ENTERS_HERE,
            is_standby(),
            In(Set::Hosted),
            goto(Chain::Keep),
        ]);
    }
    rules.extend([vec![Dispatch(Set::Groups)], vec![goto(Chain::Assign)]]);
    rules
}

/// A segment of a TCP connection that is on another node, or is gone.
fn segment(steering: Steering<'_>) -> Vec<Rule> {
    let Steering { host, peers, .. } = steering;
    let is_alone = !peers.values().any(|state| state.is_searched());
    let mut rules = vec![vec![Dispatch(Set::Firewalls)]];
    rules.extend(is_alone.then(|| vec![Refresh(Set::Strays)]));
    // The connection's node keeps sending notices for as long as its segments arrive in a search.
    rules.push(vec![
        phase(Direct),
        Select(Recent),
        IS_LIVE,
        Enter(QuietSearch),
        SEND,
    ]);
    if host.is_tracking_loose {
        rules.push(vec![OutOfWindow, goto(Chain::Search)]);
    }
    rules.extend([
        // The record stays, although that node may only have relayed the connection.
        vec![
            ENTERS_HERE,
            Select(Set::Connections),
            In(Awaited),
            goto(Chain::Search),
        ],
        vec![ENTERS_HERE, Dispatch(Set::Groups)],
        vec![ENTERS_HERE, IS_LIVE, goto(Chain::Assign)],
        vec![NotTtl(Final.onward()), jump(Chain::Search)],
        // No node tracks it, but a Service's only pod may still have it.
        vec![Select(OnlyPods)],
        vec![Selected(host.address), Unreplied, Deselect, ACCEPT],
        vec![Selected(host.address), Reset],
        vec![Ttl(Final.onward()), DROP],
        // Also if its node is silent, because the client has no other pod to reconnect to.
        vec![Select(OnlyPods), Enter(Final), SEND],
        vec![Reset],
    ]);
    rules
}

/// Returns if the datagram's flow counts as new. Only a session waits for a silent node.
fn datagram() -> Vec<Rule> {
    vec![
        vec![phase(QuietSearch), goto(Chain::Search)],
        vec![Select(Recent), In(Holders), IS_LIVE, Enter(Final), SEND],
        vec![In(Awaited), In(Holders), In(Sessions), goto(Chain::Search)],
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
        vec![Select(Recent), Deselect, RETURN],
        // Its notices came from an unknown MAC address, or found the table full.
        vec![In(Sessions), NotIn(Fallbacks), goto(Chain::Search)],
    ]
}

/// Leaves a new flow to kube-proxy. A datagram that followed an outdated flow table first returns to its entry node.
fn decline() -> Vec<Rule> {
    vec![
        vec![phase(Search), jump(Chain::Search)],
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

/// Forwards to the next holder. On the last one it returns, if that proves that no node tracks the flow.
fn search(steering: Steering<'_>, everywhere: Chain) -> Vec<Rule> {
    let Steering { host, peers, .. } = steering;
    let mut rules = vec![
        vec![Ttl(Final.onward()), DROP],
        vec![Dispatch(Set::Searches)],
        vec![IcmpError, Dispatch(Set::VipSearches)],
        // Rules on standby may not know all holders.
        vec![NotHeard(host.address), jump(everywhere)],
    ];
    let awaits_peer = peers.values().any(|state| state.is_awaited());
    let proves_nothing = [
        Some(vec![phase(QuietSearch)]),
        Some(vec![IcmpError]),
        // Either our entry is left from an earlier connection, or the connection is ours.
        host.is_tracking_loose.then(|| vec![OutOfWindow]),
        // The last node may not know that this one skips a peer.
        (!peers::is_settled(peers)).then(|| vec![MidStream]),
        awaits_peer.then(|| vec![In(Sessions), Refresh(Sessions)]),
    ];
    for condition in proves_nothing.into_iter().flatten() {
        rules.push([&condition[..], &[IS_LIVE, Enter(QuietSearch), SEND]].concat());
        rules.push([condition, vec![DROP]].concat());
    }
    rules.push(vec![IS_LIVE, Enter(Search), SEND]);
    rules
}

/// A forwarded packet passes the output hook, where kube-proxy's IPVS service would capture it.
fn hide_from_ipvs() -> Vec<Rule> {
    let toggle = |ttls| vec![Untracked, Ttl(ttls), In(Set::Vips), TogglePort];
    vec![
        toggle(Phase::FORWARDED),
        toggle(Notice.only()),
        toggle(Phase::ToRouter.only()),
    ]
}
