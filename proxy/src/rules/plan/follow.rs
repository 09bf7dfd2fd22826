//! Follows one packet through planned rulesets, from node to node and on to a pod, in any state of the nodes.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use ferrolb_core::net::address::Family::V4;

use super::fixtures;
use crate::backend::{FlowState, TrackedFlow};
use crate::rules::{Chain, Phase, Ruleset, Set, Statement};
use crate::simulation::netfilter::{CYCLE, Element, INTERFACE, Netfilter, Transit};
pub(super) use crate::simulation::packet::Kind;
use crate::simulation::packet::{self, Payload};
use crate::steering::ids::node_id;
use crate::steering::{Frontend, Permit};

pub(super) type Nodes = BTreeMap<IpAddr, Rc<Ruleset>>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Packet {
    pub(super) kind: Kind,
    pub(super) frontend: Frontend,
    /// The number of the client, and its port.
    pub(super) client: u32,
    pub(super) port: u32,
    pub(super) ttl: u8,
    /// The nodes that track the flow, have a contradicting entry for it, and have bound its client.
    pub(super) tracked_on: Option<IpAddr>,
    pub(super) invalid_on: Option<IpAddr>,
    pub(super) bound_on: Option<IpAddr>,
    /// The node that each node's flow tables have for the flow and its client, by number.
    pub(super) recorded: [Option<usize>; 5],
    /// Whether the nodes know it as a session.
    pub(super) is_remembered: bool,
    /// A bit for each node, by its number, whose heartbeats have stopped.
    pub(super) unheard: u8,
    /// Whether no set has room for a further element.
    pub(super) are_sets_full: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Disposition {
    Accepted(IpAddr),
    Dropped,
    Reset,
}

/// Returns the packet's final disposition and its number of hops. Panics if it loops.
pub(super) fn follow(nodes: &Nodes, mut node: IpAddr, case: Packet) -> (Disposition, usize) {
    let (mut packet, mut path, mut states) = (case.build(), Vec::new(), BTreeMap::new());
    loop {
        assert!(!path.contains(&(node, packet.ttl)), "loop: {path:?}");
        let mut transit = Transit::new(Duration::ZERO, packet, 0);
        transit.sender = path.last().map(|(sender, _)| *sender);
        path.push((node, packet.ttl));
        transit.is_invalid = case.invalid_on == Some(node);
        transit.entry = (case.tracked_on == Some(node)).then_some(TrackedFlow {
            flow: packet.flow(),
            endpoint: packet.destination,
            state: FlowState::Answered,
            is_masqueraded: false,
            is_closed: false,
            is_assured: false,
        });
        let netfilter = states.entry(node).or_insert_with(|| case.state(nodes, node));
        let is_accepted = netfilter.pass(&[Chain::BeforeConntrack, Chain::Prerouting], &mut transit);
        transit.sent.retain(|(_, sent)| sent.ttl != Phase::Notice as u8);
        let disposition = match transit.sent[..] {
            [] if is_accepted => Disposition::Accepted(node),
            [] => Disposition::Dropped,
            [(_, sent)] if sent.kind == Kind::Reset => Disposition::Reset,
            [next] if !is_accepted => {
                (node, packet) = next;
                continue;
            }
            _ => panic!("{packet:?} is duplicated"),
        };
        return (disposition, path.len() - 1);
    }
}

/// The pods to which a node translates so many new flows like this one, each from another client with the same node.
pub(super) fn pick(nodes: &Nodes, node: IpAddr, case: Packet, flows: u32) -> Vec<SocketAddr> {
    let translate = |number| {
        let client = case.client + number * CYCLE;
        let mut transit = Transit::new(Duration::ZERO, Packet { client, ..case }.build(), number);
        case.state(nodes, node).pass(&[Chain::Translate], &mut transit);
        transit.translation
    };
    (0..flows).filter_map(translate).collect()
}

impl Packet {
    fn build(self) -> packet::Packet {
        packet::Packet {
            source: SocketAddr::new(fixtures::address(V4, 3, self.client as usize), self.port as u16),
            destination: SocketAddr::new(self.frontend.vip, self.frontend.port),
            kind: self.kind,
            ttl: self.ttl,
            payload: Payload::Data,
        }
    }

    fn state(self, nodes: &Nodes, node: IpAddr) -> Netfilter {
        let (ruleset, packet) = (&nodes[&node], self.build());
        let permits = Permit::ALL.map(Set::Permit).into_iter();
        let permits = permits.filter(|set| ruleset.sets.contains_key(set));
        let mut elements = Vec::from_iter(permits.map(|set| (set, Element::Number(INTERFACE))));
        let heard = (0..nodes.len() + 1).filter(|number| self.unheard & 1 << number == 0);
        let heard = heard.map(|number| node_id(fixtures::address(V4, 0, number)));
        elements.extend(heard.map(|id| (Set::Heartbeats, Element::Number(id))));
        elements.extend(
            self.is_remembered
                .then(|| (Set::Sessions, Element::Flow(packet.flow()))),
        );
        let number = nodes.keys().position(|other| *other == node).unwrap();
        let recorded = self.recorded[number].map(|at| fixtures::address(V4, 0, at));
        let mut keys = vec![
            (Set::Connections, Element::Flow(packet.flow())),
            (Set::Recent, Element::Flow(packet.flow())),
        ];
        for statement in ruleset
            .chains
            .get(&Chain::Affinity(self.frontend))
            .into_iter()
            .flatten()
            .flatten()
        {
            match *statement {
                Statement::Bound(id) if self.bound_on == Some(node) => {
                    elements.push((Set::Bindings, Element::Binding(packet.source.ip(), id)));
                }
                Statement::SelectClient(id) => {
                    keys.push((Set::Clients, Element::Binding(packet.source.ip(), id)));
                }
                _ => {}
            }
        }
        let senders = nodes
            .keys()
            .map(|peer| ((Set::Senders, Element::Number(node_id(*peer))), *peer));
        let records = keys
            .into_iter()
            .filter_map(|key| Some((key, recorded.filter(|at| *at != node)?)));
        let values = BTreeMap::from_iter(senders.chain(records));
        elements.extend(values.keys());
        Netfilter {
            nodes: values,
            steering: Some(Rc::clone(ruleset)),
            elements: elements.into_iter().map(|key| (key, Duration::MAX)).collect(),
            is_full: self.are_sets_full,
            ..Netfilter::default()
        }
    }
}
