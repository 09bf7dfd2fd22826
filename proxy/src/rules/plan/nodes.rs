//! The rules about other nodes: forwarding to them, answering their liveness probes, and delegating to them.
//!
//! Peers test a node with liveness probes, which its rules answer inside the kernel. In a hang or a shutdown, the
//! kernel outlives the proxy and the pods, so an answer does not prove that they run. Every proxy therefore also sends
//! proxy heartbeats to its own rules and to its peers' rules. `Hear` records one, and `Heard` matches until the record
//! expires.
//!
//! Rules that no longer hear their own proxy are on standby. A stopped proxy cannot warn its peers, so its rules do:
//! they normally drop the peers' proxy heartbeats, but on standby they send them back. They also *delegate*: they pass
//! clients' packets to a peer whose proxy they do hear, because their own list of pods may be outdated.
//!
//! Each rule runs from left to right until a statement does not match. `Select(Set::Ids)` matches only a packet from a
//! peer's address, and selects that peer as the target of `SEND`.
//!
//! For example, n1's proxy crashes. n1's rules still answer liveness probes, so its connections stay open. n2 gets
//! its own proxy heartbeats back, and avoids n1's pods. n1's rules delegate new flows to n2.
//!
//! The rules forward with nftables' `dup`, or with xtables' TEE on kernels without it. They steer only while they have
//! a permit. There is one permit for new flows, and one for established connections.
//!
//! [Glossary](ferrolb_core::glossary): liveness probe, permit, proxy heartbeat, standby.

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
use crate::steering::{Heartbeat, Permit, Steering, dummy_address};

/// Adds the chains and set elements for every other node.
pub(super) fn add(ruleset: &mut Ruleset, steering: Steering<'_>, forwarding: Forwarding) {
    let Steering { host, peers, .. } = steering;
    let nodes = host
        .nodes
        .iter()
        .chain(peers.keys())
        .chain(steering.delegation_targets);
    for &node in nodes.filter(|node| **node != host.address) {
        let id = Key::Number(node_id(node));
        let chain = Chain::Node(node);
        ruleset.insert(Set::Ids, Key::Address(node), Value::Node(node));
        ruleset.insert(Set::Nodes, id, Value::Action(Action::Goto(chain)));
        ruleset.chains.insert(chain, forward_to(node, forwarding));
        // Live peers get packets. Awaited ones get none, but may only be paused, so their flows are not reset.
        match peers.get(&node) {
            Some(state) if state.is_live() => ruleset.insert(Set::Live, id, Value::None),
            Some(state) if state.is_awaited() => ruleset.insert(Set::Awaited, id, Value::None),
            _ => {}
        }
    }
    ruleset.chains.extend([
        (Chain::ProbePort, probe_port(steering, forwarding)),
        (Chain::Refusal, refusal()),
        (Chain::Delegate, delegate(steering.delegation_targets)),
    ]);
}

fn forward_to(node: IpAddr, forwarding: Forwarding) -> Vec<Rule> {
    let forward = vec![Deselect, Forward(node)];
    match forwarding {
        Forwarding::Dup => vec![forward],
        // With TEE, the answers to the node's probes use this chain too. They have a TTL of 255, and get priority
        // over clients' traffic.
        Forwarding::Tee => vec![vec![Ttl(u8::MAX..=u8::MAX), Prioritize, Forward(node)], forward],
    }
}

/// Handles the packets to the probe port: liveness probes, proxy heartbeats, and trials (probes that imitate
/// clients).
fn probe_port(steering: Steering<'_>, forwarding: Forwarding) -> Vec<Rule> {
    let host = steering.host;
    let own = SocketAddr::new(host.address, host.probe_port);
    let mut rules = vec![
        [is_own_trial(host), vec![RETURN]].concat(),
        // Drop all other TCP packets to a VIP's probe port. A trial leaves a conntrack entry from a real client's
        // address to a pod, through which that client could otherwise connect.
        vec![TCP, In(Set::Vips), In(ESTABLISHED_PERMIT), DROP],
        // Liveness probes and proxy heartbeats have a TTL of 255, which no routed packet has (RFC 5082).
        vec![NotTtl(u8::MAX..=u8::MAX), RETURN],
        // Remember the peer's MAC address, which identifies the packets that it forwards.
        [vec![UDP], LEARN_SENDER.into()].concat(),
    ];
    rules.extend(liveness_probes(own, forwarding));
    rules.extend(heartbeats(steering, own, forwarding));
    rules
}

/// Answers a liveness probe while the permit that it asks about has not expired.
fn liveness_probes(own: SocketAddr, forwarding: Forwarding) -> Vec<Rule> {
    let probe_for = |permit| vec![Probe(own, permit), In(Set::Permit(permit))];
    let mut rules = vec![
        answer_if(probe_for(Permit::Established), own, forwarding),
        answer_if(probe_for(Permit::New), own, forwarding),
    ];
    if forwarding == Forwarding::Tee {
        // TEE cannot answer an unknown node. Drop its probe, because an ICMP error would mean that this node has no
        // rules.
        rules.extend(Permit::ALL.map(|permit| [probe_for(permit), vec![DROP]].concat()));
    }
    rules
}

/// Records proxy heartbeats, and sends them back if this node is on standby.
///
/// Each gives its sender's state, from worst to best: `Standby` (not serving), `Serving`, or `Current` (serving, with
/// working API watches). `HeartbeatTo` matches the given state and all better ones, so `Standby` matches them all.
fn heartbeats(steering: Steering<'_>, own: SocketAddr, forwarding: Forwarding) -> Vec<Rule> {
    let host = steering.host;
    let hear = |node| Hear(node, host.heartbeat_timeout);
    let mut rules = Vec::new();
    for &node in [&host.address].into_iter().chain(steering.delegation_targets) {
        rules.push(vec![
            SourceIn(node.into()),
            HeartbeatTo(own, Heartbeat::Serving),
            hear(node),
        ]);
    }
    // A proxy whose watches fail needs to know whether any peer's watches work, which rules out an API server outage.
    // It does not matter which peer, so all share one record under a dummy address. `Select` followed by `Deselect`
    // only tests that the sender is a peer.
    let any_current_peer = dummy_address(Family::of(host.address));
    rules.extend([
        vec![
            HeartbeatTo(own, Heartbeat::Current),
            Select(Set::Ids),
            Deselect,
            hear(any_current_peer),
        ],
        answer_if(
            vec![HeartbeatTo(own, Heartbeat::Standby), NotHeard(host.address)],
            own,
            forwarding,
        ),
        vec![HeartbeatTo(own, Heartbeat::Standby), DROP],
    ]);
    rules
}

/// Sends a matching packet back to its sender. A TEE rule can only send to a fixed address. With TEE, the packet
/// therefore goes through the chain that forwards to that peer.
fn answer_if(condition: Rule, own: SocketAddr, forwarding: Forwarding) -> Rule {
    let answer = match forwarding {
        Forwarding::Dup => vec![Reflect(own), Prioritize, ForwardToDestination],
        Forwarding::Tee => vec![Select(Set::Ids), Reflect(own), SEND],
    };
    [condition, answer].concat()
}

/// Filters the ICMP errors about this node's liveness probes. The proxy takes such an error to mean that the probed
/// peer has no rules, so only a node may send one.
fn refusal() -> Vec<Rule> {
    vec![
        vec![Select(Set::Ids), Deselect, RETURN],
        vec![In(ESTABLISHED_PERMIT), DROP],
    ]
}

/// Passes a client's packet to the first peer whose proxy heartbeats arrive. If there is no such peer, the chain
/// returns to its caller.
fn delegate(peers: &[IpAddr]) -> Vec<Rule> {
    let mut rules = vec![
        // The TTL shows whether a peer has already forwarded the packet. Delegating it again could make it loop.
        vec![Ttl(Phase::FORWARDED), RETURN],
        // This node's own kube-proxy serves the ports that have fallen back.
        vec![In(Set::Fallbacks), RETURN],
    ];
    // If the flow's node is already known and its proxy serves, let the caller send the packet straight there.
    for &peer in peers {
        rules.push(vec![Selected(peer), Heard(peer), RETURN]);
    }
    for &peer in peers {
        rules.push(vec![
            Heard(peer),
            Enter(Phase::Delegated),
            goto(Chain::Node(peer)),
        ]);
    }
    rules
}
