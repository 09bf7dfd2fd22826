//! Interprets planned rules, with conntrack and sets whose elements expire.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use super::packet::{Kind, Packet, Payload};
use crate::backend::probe::Checkpoint;
use crate::backend::{FlowState, TrackedFlow};
use crate::rules::{
    Action, Chain, FIRST_CHECK_PORT, FlowHash, Key, NOTICE_TAG, Ruleset, Set, Statement, TcpFlags, Value,
};
use crate::steering::ids::node_id;
use crate::steering::{Flow, Heartbeat, Subject};

/// The indexes of every node's LAN interface, and of its loopback interface.
pub(crate) const INTERFACE: u32 = 1;
pub(super) const LOOPBACK: u32 = 99;

pub(crate) const CYCLE: u32 = 1024;

/// The part of a node's kernel that the proxy programs.
#[derive(Clone, Default)]
pub(crate) struct Netfilter {
    pub(crate) steering: Option<Rc<Ruleset>>,
    pub(crate) probes: Option<Rc<Ruleset>>,
    /// The elements that expire, and when they do.
    pub(crate) elements: BTreeMap<(Set, Element), Duration>,
    /// The values of those that are in maps.
    pub(crate) nodes: BTreeMap<(Set, Element), IpAddr>,
    /// Whether the sets of [`Set::BOUNDED`] have no room for a further element.
    pub(crate) is_full: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Element {
    Number(u32),
    Flow(Flow),
    Client(Subject),
    Binding(IpAddr, u32),
    Result(u16, Checkpoint),
}

/// A packet on its way through one node.
pub(crate) struct Transit {
    pub(crate) packet: Packet,
    /// The flow's destination before translation.
    pub(super) original: SocketAddr,
    /// The indexes of its interfaces.
    pub(super) input: Option<u32>,
    pub(super) output: Option<u32>,
    /// The host whose MAC address the frame has.
    pub(crate) sender: Option<IpAddr>,
    selected: Option<IpAddr>,
    now: Duration,
    /// What a rule that picks at random gets.
    random: u32,
    /// The flow's confirmed conntrack entry.
    pub(crate) entry: Option<TrackedFlow>,
    /// Whether the packet contradicts an entry.
    pub(crate) is_invalid: bool,
    pub(crate) is_marked: bool,
    /// Whether these rules have masqueraded it. kube-proxy does so for every marked packet.
    pub(super) is_masqueraded: bool,
    pub(super) is_untracked: bool,
    pub(crate) translation: Option<SocketAddr>,
    /// The packets that the rules have sent, each with its next hop.
    pub(crate) sent: Vec<(IpAddr, Packet)>,
    /// The elements that they have added, renewed or removed.
    pub(super) records: Vec<(Set, Element)>,
}

impl Transit {
    pub(crate) const fn new(now: Duration, packet: Packet, random: u32) -> Self {
        Self {
            packet,
            original: packet.destination,
            input: Some(INTERFACE),
            output: None,
            sender: None,
            selected: None,
            now,
            random,
            entry: None,
            is_invalid: false,
            is_marked: false,
            is_masqueraded: false,
            is_untracked: false,
            translation: None,
            sent: Vec::new(),
            records: Vec::new(),
        }
    }

    fn copy_to(&mut self, node: IpAddr) {
        assert_eq!(self.selected, None, "{:?} leaves with a priority", self.packet);
        let ttl = self.packet.ttl.saturating_sub(1);
        self.sent.push((node, Packet { ttl, ..self.packet }));
    }

    const fn reply_flow(&self) -> Flow {
        self.packet.reply(self.packet.kind).flow()
    }
}

/// What a statement does to the rest of its rule.
enum Effect {
    Continue,
    EndRule,
    Action(Action),
}

impl From<bool> for Effect {
    fn from(holds: bool) -> Self {
        if holds { Self::Continue } else { Self::EndRule }
    }
}

impl Netfilter {
    /// Runs both tables' chains at these hooks, in this order. Returns whether the packet goes on.
    pub(crate) fn pass(&mut self, hooks: &[Chain], transit: &mut Transit) -> bool {
        let tables = [self.probes.clone(), self.steering.clone()];
        hooks.iter().all(|hook| {
            let mut tables = tables
                .iter()
                .flatten()
                .filter(|table| table.chains.contains_key(hook));
            let goes_on = tables.all(|table| self.run(table, *hook, transit) != Some(Action::Drop));
            assert!(
                !goes_on || transit.selected.is_none(),
                "{:?} leaves {hook} with a priority",
                transit.packet
            );
            goes_on
        })
    }

    /// The elements of a set that have not expired, with the time that each has left.
    pub(crate) fn list(&self, set: Set, now: Duration) -> impl Iterator<Item = (Element, Duration)> {
        let all = self.elements.range((set, Element::Number(0))..);
        let own = all.take_while(move |((other, _), _)| *other == set);
        let live = own.filter(move |(_, end)| now < **end);
        live.map(move |((_, element), end)| (*element, *end - now))
    }

    /// `None` if the chain returns.
    fn run(&mut self, table: &Ruleset, chain: Chain, transit: &mut Transit) -> Option<Action> {
        for rule in &table.chains[&chain] {
            for statement in rule {
                match self.evaluate(table, statement, transit) {
                    Effect::Continue => continue,
                    Effect::EndRule => {}
                    Effect::Action(Action::Return) => return None,
                    Effect::Action(Action::Goto(next)) => return self.run(table, next, transit),
                    Effect::Action(Action::Jump(next)) => {
                        if let Some(action) = self.run(table, next, transit) {
                            return Some(action);
                        }
                    }
                    Effect::Action(action) => return Some(action),
                }
                break;
            }
        }
        None
    }

    fn evaluate(&mut self, table: &Ruleset, statement: &Statement, transit: &mut Transit) -> Effect {
        let holds = self.holds(table, statement, transit);
        let holds = holds.or_else(|| self.update(statement, transit));
        let holds = holds.or_else(|| self.select(table, statement, transit));
        holds.map_or_else(|| act(table, statement, transit), Effect::from)
    }

    /// `None` unless the statement selects a node.
    fn select(&self, table: &Ruleset, statement: &Statement, transit: &mut Transit) -> Option<bool> {
        let recorded = |set, element| {
            self.has(set, element, transit.now)
                .then(|| self.nodes[&(set, element)])
        };
        let found = match *statement {
            Statement::SelectNode(node) => Some(node),
            Statement::SelectClient(id) => {
                recorded(Set::Clients, Element::Binding(transit.packet.source.ip(), id))
            }
            Statement::Select(map) if map.is_planned() => {
                lookup(table, map, transit).map(|value| match value {
                    Value::Node(node) => node,
                    other => panic!("{other:?} is not a node"),
                })
            }
            Statement::Select(map) => recorded(map, element(map, transit)),
            _ => return None,
        };
        transit.selected = found.or(transit.selected);
        Some(found.is_some())
    }

    /// `None` unless the statement is a condition.
    fn holds(&self, table: &Ruleset, statement: &Statement, transit: &Transit) -> Option<bool> {
        let packet = &transit.packet;
        let has = |set, element| self.has(set, element, transit.now);
        let lists = |set, end: SocketAddr| table.elements(set).contains_key(&Key::Address(end.ip()));
        let contains = |set: Set| match set.timeout() {
            Some(_) => has(set, element(set, transit)),
            None => lookup(table, set, transit).is_some(),
        };
        Some(match *statement {
            Statement::In(set) => contains(set),
            Statement::NotIn(set) => !contains(set),
            Statement::LeavesWith(permit) => {
                has(Set::Permit(permit), Element::Number(transit.output.unwrap()))
            }
            Statement::LeavesBy(index) => transit.output == Some(index),
            Statement::FromOutside => transit.input.is_some(),
            Statement::HasMark(_) => transit.is_marked,
            Statement::Heard(node) => has(Set::Heartbeats, Element::Number(node_id(node))),
            Statement::NotHeard(node) => !has(Set::Heartbeats, Element::Number(node_id(node))),
            Statement::HasPassed(at) => has(Set::Results, Element::Result(packet.source.port(), at)),
            Statement::FromLoopback => transit.input == Some(LOOPBACK),
            Statement::RepliesToFlowIn(set) => has(set, Element::Flow(transit.reply_flow())),
            Statement::Bound(id) => has(Set::Bindings, Element::Binding(packet.source.ip(), id)),
            Statement::FromVip => lists(Set::Vips, packet.source),
            Statement::FromRouted => lists(Set::Routed, packet.source),
            Statement::NotToChecker => !lists(Set::Checkers, packet.destination),
            Statement::OriginallyToVip => lists(Set::Vips, transit.original),
            Statement::NotBound(id) => !has(Set::Bindings, Element::Binding(packet.source.ip(), id)),
            Statement::Selected(node) => transit.selected == Some(node),
            Statement::Tracked => transit.entry.is_some(),
            Statement::Translated => transit.entry.is_some() || transit.translation.is_some(),
            Statement::Unreplied => {
                !matches!(packet.kind, Kind::Reset | Kind::SynAck)
                    && transit.entry.is_none_or(|it| it.state == FlowState::Unanswered)
            }
            Statement::OutOfWindow => transit.is_invalid && packet.kind == Kind::Segment,
            _ => return matches(statement, packet),
        })
    }

    /// `None` unless the statement changes a set. It ends the rule if the set is full.
    fn update(&mut self, statement: &Statement, transit: &mut Transit) -> Option<bool> {
        let (packet, reply) = (transit.packet, transit.reply_flow());
        let binding = |id| Element::Binding(packet.source.ip(), id);
        let (set, element, timeout, restarts) = match *statement {
            Statement::Add(set) => (set, element(set, transit), None, false),
            Statement::RefreshFor(set, timeout) => (set, element(set, transit), Some(timeout), true),
            Statement::RefreshClient(id, time) => (Set::Clients, binding(id), Some(time), true),
            Statement::RemoveClient(id) => return Some(self.remove((Set::Clients, binding(id)), transit)),
            Statement::Unbind(id) => return Some(self.remove((Set::Bindings, binding(id)), transit)),
            Statement::Refresh(set) => (set, element(set, transit), None, true),
            Statement::Bind(id, time) => (Set::Bindings, binding(id), Some(time), true),
            Statement::Hear(node, time) => {
                (Set::Heartbeats, Element::Number(node_id(node)), Some(time), true)
            }
            Statement::AddRefusal => (Set::Refusals, Element::Flow(reply), None, false),
            Statement::AddServed => (Set::Served, Element::Client(reply.into()), None, false),
            Statement::NoteFull(set) => {
                let position = Set::BOUNDED.iter().position(|it| *it == set).unwrap();
                (Set::Overflows, Element::Number(position as u32), None, true)
            }
            Statement::Pass(at) if (Checkpoint::Replied..=Checkpoint::Refused).contains(&at) => (
                Set::Results,
                Element::Result(packet.destination.port(), at),
                None,
                false,
            ),
            Statement::Pass(at) => (
                Set::Results,
                Element::Result(packet.source.port(), at),
                None,
                false,
            ),
            Statement::Remove(set) => return Some(self.remove((set, element(set, transit)), transit)),
            Statement::RemoveAttempt => {
                return Some(self.remove((Set::Attempts, Element::Flow(reply)), transit));
            }
            _ => return None,
        };
        let exists = self.has(set, element, transit.now);
        let has_room = exists || !(self.is_full && Set::BOUNDED.contains(&set));
        if has_room && (restarts || !exists) {
            let end = transit.now + timeout.or(set.timeout()).unwrap();
            self.elements.insert((set, element), end);
            transit.records.push((set, element));
        }
        if has_room && !exists && set.has_nodes() {
            self.nodes.insert((set, element), transit.selected.unwrap());
        }
        Some(has_room)
    }

    fn has(&self, set: Set, element: Element, now: Duration) -> bool {
        self.elements.get(&(set, element)).is_some_and(|end| now < *end)
    }

    fn remove(&mut self, key: (Set, Element), transit: &mut Transit) -> bool {
        transit.records.extend(self.elements.remove(&key).map(|_| key));
        true
    }
}

/// `None` unless the statement is a condition on the packet alone.
fn matches(statement: &Statement, packet: &Packet) -> Option<bool> {
    let has_byte = |to: SocketAddr, first: u8, last: u8| {
        matches!(packet.payload, Payload::Byte(byte) if (first..=last).contains(&byte))
            && (packet.destination, packet.ttl, packet.kind) == (to, u8::MAX, Kind::Datagram)
    };
    Some(match (statement, packet.payload) {
        (Statement::Ttl(range), _) => range.contains(&packet.ttl),
        (Statement::Proto(protocol), _) => packet.kind != Kind::IcmpError && packet.protocol() == *protocol,
        (Statement::Tcp(TcpFlags::Syn), _) => packet.kind == Kind::Syn,
        (Statement::Tcp(TcpFlags::Reset | TcpFlags::FinOrReset), _) => packet.kind == Kind::Reset,
        (Statement::Tcp(TcpFlags::SynOrReset), _) => {
            matches!(packet.kind, Kind::Syn | Kind::SynAck | Kind::Reset)
        }
        (Statement::MidStream, _) => matches!(packet.kind, Kind::SynAck | Kind::Segment | Kind::Reset),
        (Statement::AddressCheck, payload) => {
            packet.source.port() >= FIRST_CHECK_PORT
                && matches!(
                    (packet.kind, payload),
                    (Kind::Reset, _) | (Kind::Syn, Payload::Check)
                )
        }
        (Statement::IcmpError, _) => packet.kind == Kind::IcmpError,
        (Statement::SourceIn(range), _) => range.contains(&packet.source.ip()),
        (Statement::DestinationIn(range), _) => range.contains(&packet.destination.ip()),
        (Statement::Share(hash, range, parts), _) => range.contains(&share(*hash, packet, *parts)),
        (Statement::NotTtl(range), _) => !range.contains(&packet.ttl),
        (Statement::OriginallyToUdpPort(port), _) => {
            [packet.source.port(), packet.destination.port()].contains(port)
        }
        (Statement::SourcePort(port), _) => packet.source.port() == *port,
        (Statement::DestinationPort(port), _) => packet.destination.port() == *port,
        (Statement::Probe(to, permit), _) => has_byte(*to, *permit as u8, *permit as u8),
        (Statement::HeartbeatTo(to, least), _) => has_byte(*to, *least as u8, Heartbeat::Current as u8),
        (Statement::PathProbe(first, last), Payload::Probe(kind, ..)) => {
            (*first as u16..=*last as u16).contains(&(kind as u16))
        }
        (Statement::ProbeFrom(id), Payload::Probe(_, sender, _)) => sender == *id,
        (Statement::ProbeFrom(NOTICE_TAG), Payload::Notice) => true,
        (Statement::ProbeTo(wanted), Payload::Probe(.., target)) => target == *wanted,
        (Statement::PathProbe(..) | Statement::ProbeFrom(_) | Statement::ProbeTo(_), _) => false,
        (Statement::ProbeReply, payload) => {
            payload == Payload::ProbeReply && matches!(packet.kind, Kind::Syn | Kind::SynAck | Kind::Reset)
        }
        // The model's traffic stays below the sampling limit.
        (Statement::Sample, _) => true,
        _ => return None,
    })
}

/// Changes the packet, or decides about it.
fn act(table: &Ruleset, statement: &Statement, transit: &mut Transit) -> Effect {
    let packet = transit.packet;
    let value = match *statement {
        Statement::Forward(node) => Some(Value::Node(node)),
        Statement::ForwardToDestination => Some(Value::Node(packet.destination.ip())),
        Statement::Dnat(protocol, to) => (packet.protocol() == protocol).then_some(Value::Endpoint(to)),
        Statement::DnatToSlot(slots) => {
            let key = Key::Slot(packet.flow().frontend, transit.random % slots);
            table.elements(Set::Endpoints).get(&key).copied()
        }
        Statement::Dispatch(set) => lookup(table, set, transit),
        Statement::Action(action) => Some(Value::Action(action)),
        Statement::Reset => {
            let reset = (packet.source.ip(), packet.reply(Kind::Reset));
            transit.sent.extend((packet.kind != Kind::Reset).then_some(reset));
            Some(Value::Action(Action::Drop))
        }
        _ => {
            match *statement {
                Statement::Enter(phase) => transit.packet.ttl = phase as u8 + 1,
                Statement::Deselect | Statement::Prioritize => transit.selected = None,
                Statement::Copy(node) => transit.copy_to(node),
                Statement::SetMark(_) => transit.is_marked = true,
                Statement::Masquerade => transit.is_masqueraded = true,
                Statement::NoTrack => transit.is_untracked = true,
                Statement::Reflect(own) => {
                    (transit.packet.source, transit.packet.destination) = (own, packet.source);
                }
                ref other => panic!("{other:?} is not modeled"),
            }
            Some(Value::None)
        }
    };
    match value {
        None => Effect::EndRule,
        Some(Value::None) => Effect::Continue,
        Some(Value::Action(action)) => Effect::Action(action),
        Some(Value::Node(node)) => {
            transit.copy_to(node);
            Effect::Action(Action::Drop)
        }
        Some(Value::Endpoint(endpoint)) => {
            transit.translation = Some(endpoint);
            Effect::Action(Action::Accept)
        }
    }
}

/// The packet's key in a set whose elements expire.
fn element(set: Set, transit: &Transit) -> Element {
    match set {
        Set::Permit(_) | Set::Strays => Element::Number(transit.input.unwrap_or(0)),
        Set::Served => Element::Client(transit.packet.flow().into()),
        Set::Senders => Element::Number(transit.sender.map_or(0, node_id)),
        _ => Element::Flow(transit.packet.flow()),
    }
}

fn lookup(table: &Ruleset, set: Set, transit: &Transit) -> Option<Value> {
    let packet = &transit.packet;
    let key = match set {
        Set::Exits => Key::Number(transit.output?),
        Set::Ids | Set::Checkers => Key::Address(packet.source.ip()),
        Set::Nodes | Set::Live | Set::Awaited => Key::Number(node_id(transit.selected?)),
        Set::Vips | Set::Routed | Set::VipSearches => Key::Address(packet.destination.ip()),
        _ if packet.kind == Kind::IcmpError => return None,
        Set::TrackingNodes | Set::Bindable => Key::Slot(packet.flow().frontend, node_id(transit.selected?)),
        Set::MasqueradedClients | Set::FallbackClients => Key::Client(packet.flow().into()),
        _ => Key::Frontend(packet.flow().frontend),
    };
    table.elements(set).get(&key).copied()
}

/// The hashes that select nodes are exactly even over [`CYCLE`] consecutive addresses or ports. The one that selects a
/// pod counts those cycles.
pub(super) fn share(hash: FlowHash, packet: &Packet, parts: u32) -> u32 {
    let sum = number(packet.source.ip()) + u32::from(packet.source.port()) * u32::from(hash.includes_port);
    match hash.seed {
        0 => sum * 391 % CYCLE * parts / CYCLE,
        1 => sum * 723 % CYCLE * parts / CYCLE,
        _ => sum / CYCLE % parts,
    }
}

fn number(address: IpAddr) -> u32 {
    match address {
        IpAddr::V4(address) => address.to_bits() & 0xffff,
        IpAddr::V6(address) => address.to_bits() as u32 & 0xffff,
    }
}
