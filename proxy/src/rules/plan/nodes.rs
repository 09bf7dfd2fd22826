//! The rules about other nodes: forwarding to them, answering their probes, and delegating to them.
//!
//! Rules that hear no heartbeat from their own proxy may be outdated, and the node's pods may have stopped. They leave
//! every decision to a peer whose heartbeats they do hear.

use std::net::{IpAddr, SocketAddr};

use ferrolb_core::net::address::Family;

use super::probes::is_own_trial;
use super::terms::{DROP, ESTABLISHED_PERMIT, LEARN_SENDER, RETURN, SEND, TCP, UDP, goto};
use crate::rules::Statement::{
    Deselect, Enter, Forward, ForwardToDestination, Hear, Heard, HeartbeatTo, In, NotHeard, NotTtl,
    Prioritize, Probe, Reflect, Select, Selected, SourceIn, Ttl,
};
use crate::rules::{Action, Chain, Forwarding, Key, Phase, Rule, Ruleset, Set, Value};
use crate::steering::ids::node_id;
use crate::steering::{Heartbeat, Permit, Steering, foreign_address};

pub(super) fn add(ruleset: &mut Ruleset, steering: Steering<'_>, forwarding: Forwarding) {
    let Steering { host, peers, .. } = steering;
    let nodes = host.nodes.iter().chain(peers.keys()).chain(steering.delegates);
    for &node in nodes.filter(|node| **node != host.address) {
        let (id, chain) = (Key::Number(node_id(node)), Chain::Node(node));
        ruleset.insert(Set::Ids, Key::Address(node), Value::Node(node));
        ruleset.insert(Set::Nodes, id, Value::Action(Action::Goto(chain)));
        // With TEE, the answers to the node's probes take this way too.
        let answer =
            (forwarding == Forwarding::Tee).then(|| vec![Ttl(u8::MAX..=u8::MAX), Prioritize, Forward(node)]);
        ruleset.chains.insert(
            chain,
            answer
                .into_iter()
                .chain([vec![Deselect, Forward(node)]])
                .collect(),
        );
        match peers.get(&node) {
            Some(state) if state.is_searched() => ruleset.insert(Set::Live, id, Value::None),
            Some(state) if state.is_awaited() => ruleset.insert(Set::Awaited, id, Value::None),
            _ => {}
        }
    }
    ruleset.chains.extend([
        (Chain::ProbePort, probe_port(steering, forwarding)),
        (Chain::Refusal, refusal()),
        (Chain::Delegate, delegate(steering.delegates)),
    ]);
}

/// Answers liveness probes, and records heartbeats. Those are answered only while this node is on standby.
/// Both have a TTL of 255, which no routed packet has (RFC 5082).
fn probe_port(steering: Steering<'_>, forwarding: Forwarding) -> Vec<Rule> {
    let host = steering.host;
    let own = SocketAddr::new(host.address, host.probe_port);
    let answer = |condition: Rule| match forwarding {
        Forwarding::Dup => [condition, vec![Reflect(own), Prioritize, ForwardToDestination]].concat(),
        Forwarding::Tee => [condition, vec![Select(Set::Ids), Reflect(own), SEND]].concat(),
    };
    let probe = |permit| vec![Probe(own, permit), In(Set::Permit(permit))];
    let hear = |node| Hear(node, host.heartbeat_timeout);
    let mut rules = vec![
        [is_own_trial(host), vec![RETURN]].concat(),
        // A trial leaves a conntrack entry to a pod, which the client that it imitated must not use.
        vec![TCP, In(Set::Vips), In(ESTABLISHED_PERMIT), DROP],
        vec![NotTtl(u8::MAX..=u8::MAX), RETURN],
        [vec![UDP], LEARN_SENDER.into()].concat(),
    ];
    rules.extend([Permit::Established, Permit::New].map(probe).map(answer));
    if forwarding == Forwarding::Tee {
        // A refusal would tell a node that these rules do not know yet that there are none.
        rules.extend(Permit::ALL.map(|permit| [probe(permit), vec![DROP]].concat()));
    }
    for &node in [&host.address].into_iter().chain(steering.delegates) {
        rules.push(vec![
            SourceIn(node.into()),
            HeartbeatTo(own, Heartbeat::Serving),
            hear(node),
        ]);
    }
    rules.extend([
        vec![
            HeartbeatTo(own, Heartbeat::Current),
            Select(Set::Ids),
            Deselect,
            hear(foreign_address(Family::of(host.address))),
        ],
        answer(vec![HeartbeatTo(own, Heartbeat::Standby), NotHeard(host.address)]),
        vec![HeartbeatTo(own, Heartbeat::Standby), DROP],
    ]);
    rules
}

/// An ICMP error about a liveness probe says that a peer runs without rules, so only a node may send one.
fn refusal() -> Vec<Rule> {
    vec![
        vec![Select(Set::Ids), Deselect, RETURN],
        vec![In(ESTABLISHED_PERMIT), DROP],
    ]
}

/// Passes a client's packet to a peer whose proxy serves, if there is one, unless its flow is recorded on such a peer.
fn delegate(peers: &[IpAddr]) -> Vec<Rule> {
    let exceptions = [Ttl(Phase::FORWARDED), In(Set::Fallbacks)].map(|condition| vec![condition, RETURN]);
    let to = |peer: &IpAddr| vec![Heard(*peer), Enter(Phase::Delegated), goto(Chain::Node(*peer))];
    let is_there = peers
        .iter()
        .map(|peer| vec![Selected(*peer), Heard(*peer), RETURN]);
    exceptions
        .into_iter()
        .chain(is_there)
        .chain(peers.iter().map(to))
        .collect()
}
