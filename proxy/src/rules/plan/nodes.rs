//! The rules about other nodes: forwarding to them, answering their liveness probes, and delegating to them.
//!
//! Every proxy sends heartbeats to its own rules and to its peers'. `Hear` records one, and `Heard` matches until it
//! expires. Rules that hear none from their own proxy are on *standby*: they may be outdated, and the node's pods may
//! have stopped. They then *delegate*: they pass clients' packets to a peer that they do hear, which steers them.
//!
//! Each rule runs from left to right until a statement does not match. `Select(Set::Ids)` matches only a packet from a
//! peer's address, and selects that peer as the target of `SEND`.
//!
//! For example, n1's proxy crashes. Its rules still answer liveness probes, so its connections stay open. They now also
//! answer heartbeats, which tells n2 to avoid n1's pods, and they delegate new flows to n2.
//!
//! The rules forward with nftables' `dup`, or with xtables' TEE on kernels without it. A *permit* is an expiring set
//! that the proxy renews; without it, the rules stop steering.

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
    let nodes = host.nodes.iter().chain(peers.keys()).chain(steering.delegates);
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
        (Chain::Delegate, delegate(steering.delegates)),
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

/// Handles the packets to the probe port: trials, which imitate clients, liveness probes and heartbeats.
fn probe_port(steering: Steering<'_>, forwarding: Forwarding) -> Vec<Rule> {
    let host = steering.host;
    let own = SocketAddr::new(host.address, host.probe_port);
    let mut rules = vec![
        [is_own_trial(host), vec![RETURN]].concat(),
        // Drop all other TCP packets to a VIP's probe port. A trial leaves a conntrack entry from a real client's
        // address to a pod, through which that client could otherwise connect.
        vec![TCP, In(Set::Vips), In(ESTABLISHED_PERMIT), DROP],
        // Liveness probes and heartbeats have a TTL of 255, which no routed packet has (RFC 5082).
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

/// Records heartbeats, and answers them only on standby. A heartbeat gives its sender's state, from worst to best:
/// `Standby` (not serving), `Serving`, or `Current` (serving, with working API watches). `HeartbeatTo` matches the
/// given state and all better ones, so `Standby` matches every heartbeat.
fn heartbeats(steering: Steering<'_>, own: SocketAddr, forwarding: Forwarding) -> Vec<Rule> {
    let host = steering.host;
    let hear = |node| Hear(node, host.heartbeat_timeout);
    let mut rules = Vec::new();
    for &node in [&host.address].into_iter().chain(steering.delegates) {
        rules.push(vec![
            SourceIn(node.into()),
            HeartbeatTo(own, Heartbeat::Serving),
            hear(node),
        ]);
    }
    // Record the heartbeats of all current peers under one dummy address. `Select` followed by `Deselect` only
    // tests that the sender is a peer.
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

/// Sends a matching packet back to its sender. TEE's next hop is a constant, so it needs the sender's chain.
fn answer_if(condition: Rule, own: SocketAddr, forwarding: Forwarding) -> Rule {
    let answer = match forwarding {
        Forwarding::Dup => vec![Reflect(own), Prioritize, ForwardToDestination],
        Forwarding::Tee => vec![Select(Set::Ids), Reflect(own), SEND],
    };
    [condition, answer].concat()
}

/// Accepts an ICMP error about a liveness probe from a node, and drops it from any other sender. The proxy takes
/// such an error to mean that the probed peer has no rules.
fn refusal() -> Vec<Rule> {
    vec![
        vec![Select(Set::Ids), Deselect, RETURN],
        vec![In(ESTABLISHED_PERMIT), DROP],
    ]
}

/// Passes a client's packet to the first peer whose heartbeats are heard. Without one, the chain returns to its caller.
fn delegate(peers: &[IpAddr]) -> Vec<Rule> {
    let mut rules = vec![
        // The TTL shows whether a peer has already forwarded the packet. Delegating it again could make it loop.
        vec![Ttl(Phase::FORWARDED), RETURN],
        // This node's own kube-proxy serves the ports that have fallen back.
        vec![In(Set::Fallbacks), RETURN],
    ];
    // A flow that is recorded on a working peer needs no detour.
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
