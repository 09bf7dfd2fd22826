//! Follows a packet through planned rulesets, from node to node and on to a pod.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ferrolb_core::net::address::Family;

use super::fixtures;
use crate::ruleset::{BUCKETS, Chain, FlowHash, Key, Ruleset, Set, Statement, Value, Verdict};
use crate::steering::{Frontend, Protocol, Subject};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Syn,
    Segment,
    Datagram,
    IcmpError,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Packet {
    pub(super) kind: Kind,
    pub(super) frontend: Frontend,
    /// The source address and port. Their hash is their sum.
    pub(super) client: u32,
    pub(super) port: u32,
    pub(super) ttl: u8,
    /// The nodes that track the flow, have a contradicting entry for it, have pinned its client, and remember
    /// that it entered there.
    pub(super) tracked_on: Option<IpAddr>,
    pub(super) invalid_on: Option<IpAddr>,
    pub(super) pinned_on: Option<IpAddr>,
    pub(super) entered_on: Option<IpAddr>,
    /// Whether its node has told all others about the session.
    pub(super) is_remembered: bool,
    /// A bit for each node, by its number, whose heartbeats have stopped.
    pub(super) unheard: u8,
    /// Whether no set has room for a further element.
    pub(super) are_sets_full: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Disposition {
    Accepted(IpAddr),
    Forwarded(IpAddr),
    Dropped,
    Reset,
}

/// Returns the packet's final disposition and its number of hops. Panics if it loops.
pub(super) fn follow(
    nodes: &BTreeMap<IpAddr, Ruleset>,
    mut node: IpAddr,
    mut packet: Packet,
) -> (Disposition, usize) {
    let mut path = Vec::new();
    loop {
        assert!(!path.contains(&(node, packet.ttl)), "loop: {path:?}");
        path.push((node, packet.ttl));
        match run(&nodes[&node], node, Chain::Prerouting, &mut packet).unwrap_or(Disposition::Accepted(node))
        {
            Disposition::Forwarded(next) => (node, packet.ttl) = (next, packet.ttl - 1),
            disposition => return (disposition, path.len() - 1),
        }
    }
}

/// The probability with which a node translates a new client's flow to each pod.
pub(super) fn pick(ruleset: &Ruleset, packet: &Packet) -> Vec<(SocketAddr, f64)> {
    let Some(Value::Verdict(Verdict::Jump(chain))) = lookup(ruleset, Set::Pickers, packet) else {
        return Vec::new();
    };
    let (mut pods, mut remaining) = (Vec::new(), 1.0);
    for rule in &ruleset.chains[&chain] {
        let mut matched = remaining;
        for statement in rule {
            match *statement {
                Statement::Pinned(_) => matched = 0.0,
                Statement::Share(index, _) if pods.len() as u32 > index => matched = 0.0,
                Statement::Share(_, count) if matched > 0.0 => matched = 1.0 / f64::from(count),
                Statement::Pin(..) if packet.are_sets_full => matched = 0.0,
                Statement::Share(..) | Statement::Pin(..) => {}
                Statement::NoteFull(_) => matched = 0.0,
                Statement::Dnat(_, pod) => pods.extend((matched > 0.0).then_some((pod, matched))),
                Statement::DnatToSlot(slots) => {
                    let endpoints = ruleset.elements(Set::Endpoints);
                    for slot in 0..slots {
                        if let Some(Value::Endpoint(pod)) = endpoints.get(&Key::Slot(packet.frontend, slot)) {
                            pods.push((*pod, matched / f64::from(slots)));
                        }
                    }
                }
                ref other => panic!("{other:?} is not modeled"),
            }
        }
        remaining -= matched;
    }
    pods
}

fn run(ruleset: &Ruleset, node: IpAddr, chain: Chain, packet: &mut Packet) -> Option<Disposition> {
    for rule in &ruleset.chains[&chain] {
        for statement in rule {
            let value = match *statement {
                Statement::Enter(phase) => {
                    packet.ttl = phase as u8 + 1;
                    continue;
                }
                Statement::Refresh(_) | Statement::Add(_) | Statement::AddFor(..) if packet.are_sets_full => {
                    break;
                }
                Statement::Refresh(Set::Entries) => {
                    packet.entered_on = Some(node);
                    continue;
                }
                Statement::Refresh(_)
                | Statement::Add(_)
                | Statement::AddFor(..)
                | Statement::Remove(_)
                | Statement::NoteFull(_)
                | Statement::SetMark(_) => {
                    continue;
                }
                Statement::Reset => return Some(Disposition::Reset),
                Statement::Forward(next) => Some(Value::Node(next)),
                Statement::ForwardToBucket(group, hash) => bucket(ruleset, group, hash, packet),
                Statement::VerdictMap(set) => lookup(ruleset, set, packet),
                Statement::Verdict(verdict) => Some(Value::Verdict(verdict)),
                _ if holds(ruleset, node, statement, packet) => continue,
                _ => None,
            };
            return match value {
                None => break,
                Some(Value::Node(next)) => Some(Disposition::Forwarded(next)),
                Some(Value::Verdict(Verdict::Accept)) => Some(Disposition::Accepted(node)),
                Some(Value::Verdict(Verdict::Drop)) => Some(Disposition::Dropped),
                Some(Value::Verdict(Verdict::Return)) => None,
                Some(Value::Verdict(Verdict::Goto(chain))) => run(ruleset, node, chain, packet),
                Some(Value::Verdict(Verdict::Jump(chain))) => match run(ruleset, node, chain, packet) {
                    None => break,
                    disposition => disposition,
                },
                Some(other) => panic!("{other:?} is not a verdict"),
            };
        }
    }
    None
}

fn holds(ruleset: &Ruleset, node: IpAddr, statement: &Statement, packet: &Packet) -> bool {
    match statement {
        Statement::In(Set::Entries) => packet.entered_on == Some(node),
        Statement::NotIn(Set::Entries) => packet.entered_on != Some(node),
        Statement::In(Set::Flows) => packet.is_remembered,
        Statement::NotIn(Set::Flows) => !packet.is_remembered,
        Statement::In(Set::Mirrored) => true,
        Statement::BucketHas(group, hash, node) => {
            bucket(ruleset, *group, *hash, packet) == Some(Value::Node(*node))
        }
        Statement::Proto(Protocol::Udp) => packet.kind == Kind::Datagram,
        Statement::Proto(Protocol::Tcp) => matches!(packet.kind, Kind::Syn | Kind::Segment),
        Statement::In(set) => lookup(ruleset, *set, packet).is_some(),
        Statement::NotIn(set) => lookup(ruleset, *set, packet).is_none(),
        Statement::Ttl(range) => range.contains(&packet.ttl),
        Statement::Heard(node) => is_heard(*node, packet),
        Statement::NotHeard(node) => !is_heard(*node, packet),
        Statement::Tracked => packet.tracked_on == Some(node),
        Statement::OutOfWindow => packet.invalid_on == Some(node),
        Statement::Pinned(_) => packet.pinned_on == Some(node),
        Statement::MidStream => packet.kind == Kind::Segment,
        Statement::IcmpError => packet.kind == Kind::IcmpError,
        Statement::Probe(..)
        | Statement::HeartbeatTo(..)
        | Statement::Tcp(_)
        | Statement::Sample
        | Statement::Unreplied => false,
        other => panic!("{other:?} is not modeled"),
    }
}

fn is_heard(node: IpAddr, packet: &Packet) -> bool {
    (0..8).all(|number| packet.unheard & 1 << number == 0 || fixtures::address(Family::V4, 0, number) != node)
}

fn bucket(ruleset: &Ruleset, group: u32, hash: FlowHash, packet: &Packet) -> Option<Value> {
    let hash = match hash {
        FlowHash::Source => packet.client,
        FlowHash::SourceAndPort => packet.client + packet.port,
    };
    let key = Key::Number(group * BUCKETS + hash % BUCKETS);
    ruleset.elements(Set::Buckets).get(&key).copied()
}

fn lookup(ruleset: &Ruleset, set: Set, packet: &Packet) -> Option<Value> {
    let key = match set {
        Set::RuleLease(_) => Key::Number(1),
        Set::Vips => Key::Address(packet.frontend.vip),
        _ if packet.kind == Kind::IcmpError => return None,
        Set::FallbackClients | Set::MasqueradedClients => Key::Client(Subject {
            frontend: packet.frontend,
            client: fixtures::address(Family::V4, 3, packet.client as usize),
        }),
        _ => Key::Frontend(packet.frontend),
    };
    ruleset.elements(set).get(&key).copied()
}
