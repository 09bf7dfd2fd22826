//! The back end of a modeled node.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use ferrolb_core::net::address::Family;
use ipnet::IpNet;

use super::netfilter::{Element, INTERFACE, Netfilter};
use super::packet::{Kind, Packet, Payload};
use crate::backend::probe::{Probe, ProbeKind, Results};
use crate::backend::{Backend, FlowState, Network, PROMPT_REPLY, Replays, SendError, Stale, Traffic};
use crate::rules::plan;
use crate::rules::{Forwarding, Key, Phase, Ruleset, Set};
use crate::steering::ids::node_id;
use crate::steering::{Flow, Frontend, Host, Interface, Permit, Protocol, Steering, foreign_address};

/// What a node's proxy and its packets share. It lasts until the node loses power.
#[derive(Default)]
pub(super) struct Machine {
    pub(super) now: Duration,
    pub(super) netfilter: Netfilter,
    /// The packets that the proxy has sent, each with its next hop.
    pub(super) outbox: Vec<(IpAddr, Packet)>,
}

pub(super) struct Kernel {
    address: IpAddr,
    forwarding: Forwarding,
    machine: Rc<RefCell<Machine>>,
    host: Option<Host>,
    /// The steering table, if this process has installed it.
    applied: Option<Rc<Ruleset>>,
    targets: BTreeMap<SocketAddr, u16>,
    scan: Option<BTreeSet<Frontend>>,
}

impl Kernel {
    pub(super) const fn new(address: IpAddr, forwarding: Forwarding, machine: Rc<RefCell<Machine>>) -> Self {
        Self {
            address,
            forwarding,
            machine,
            host: None,
            applied: None,
            targets: BTreeMap::new(),
            scan: None,
        }
    }

    /// The elements that have been in a set for at least this long.
    fn elements(&self, set: Set, age: Duration) -> Vec<Element> {
        let machine = self.machine.borrow();
        let all = machine.netfilter.list(set, machine.now);
        let old = all.filter(|(_, left)| set.timeout().is_none_or(|timeout| *left + age <= timeout));
        old.map(|(element, _)| element).collect()
    }

    fn flows(&self, set: Set, age: Duration) -> BTreeSet<Flow> {
        let flow = |element| match element {
            Element::Flow(flow) => flow,
            other => panic!("{other:?} is not a flow"),
        };
        self.elements(set, age).into_iter().map(flow).collect()
    }

    /// Adds the planned elements of a set that expires.
    fn add_elements(&self, ruleset: &Ruleset, set: Set) {
        let mut machine = self.machine.borrow_mut();
        let end = machine.now + set.timeout().unwrap();
        for key in ruleset.elements(set).keys() {
            let Key::Number(number) = key else { unreachable!() };
            machine
                .netfilter
                .elements
                .insert((set, Element::Number(*number)), end);
        }
    }
}

impl Backend for Kernel {
    fn discover(&mut self) -> io::Result<Network> {
        let interface = Interface {
            name: "eth0".into(),
            index: INTERFACE,
            has_carrier: true,
            addresses: vec![IpNet::new(self.address, 16).unwrap()],
        };
        Ok(Network {
            interfaces: vec![interface],
            is_tracking_loose: true,
            ..Network::default()
        })
    }

    fn was_steering(&mut self) -> bool {
        self.machine.borrow().netfilter.steering.is_some()
    }

    fn listen(&mut self, host: &Host) -> Result<()> {
        self.host = Some(host.clone());
        let ruleset = plan::probes::ruleset(host, &self.targets);
        self.machine.borrow_mut().netfilter.probes = Some(ruleset.into());
        Ok(())
    }

    fn apply(&mut self, steering: Steering<'_>) -> Result<bool> {
        let new = Rc::new(plan::plan(steering, self.forwarding));
        let old = self.applied.replace(Rc::clone(&new));
        for set in Permit::ALL.map(Set::Permit).into_iter().chain([Set::Heartbeats]) {
            if old
                .as_ref()
                .is_none_or(|old| old.elements(set) != new.elements(set))
            {
                self.add_elements(&new, set);
            }
        }
        self.machine.borrow_mut().netfilter.steering = Some(Rc::clone(&new));
        Ok(old != Some(new))
    }

    fn renew(&mut self) -> Result<()> {
        for (applied, permit) in self
            .applied
            .iter()
            .flat_map(|it| Permit::ALL.map(|permit| (it, permit)))
        {
            self.add_elements(applied, Set::Permit(permit));
        }
        Ok(())
    }

    fn renew_inherited(&mut self, permit: Permit) -> Result<()> {
        let inherited = self.machine.borrow().netfilter.steering.clone();
        inherited.inspect(|rules| self.add_elements(rules, Set::Permit(permit)));
        Ok(())
    }

    fn verify(&mut self) -> bool {
        true
    }

    fn remove(&mut self) -> Result<()> {
        unreachable!("every modeled node can steer")
    }

    fn abandon(&mut self) {
        unreachable!("every modeled node keeps its address")
    }

    fn send(&mut self, probe: &Probe) -> Result<(), SendError> {
        let next = self.targets.len() as u16 + 1;
        let target = probe
            .endpoint
            .map_or(0, |endpoint| *self.targets.entry(endpoint).or_insert(next));
        if let Some(host) = self.host.clone().filter(|_| target == next) {
            self.listen(&host).unwrap();
        }
        let packet = Packet {
            source: probe.source,
            destination: probe.destination,
            kind: match (probe.protocol, probe.kind) {
                (Protocol::Udp, _) => Kind::Datagram,
                (Protocol::Tcp, ProbeKind::Ack) => Kind::Segment,
                (Protocol::Tcp, _) => Kind::Syn,
            },
            ttl: if probe.via == self.address {
                Phase::Returned
            } else {
                Phase::Probe
            } as u8,
            payload: Payload::Probe(probe.kind, node_id(self.address), target),
        };
        self.machine.borrow_mut().outbox.push((probe.via, packet));
        Ok(())
    }

    fn results(&mut self) -> Option<Results> {
        let result = |element| match element {
            Element::Result(id, checkpoint) => (id, checkpoint),
            other => panic!("{other:?} is not a result"),
        };
        Some(
            self.elements(Set::Results, Duration::ZERO)
                .into_iter()
                .map(result)
                .collect(),
        )
    }

    fn has_route(&self, _: IpAddr) -> bool {
        true
    }

    fn overflows(&mut self) -> Vec<(String, bool)> {
        Vec::new()
    }

    fn traffic(&mut self) -> Traffic {
        let client = |element| match element {
            Element::Client(subject) => subject,
            other => panic!("{other:?} is not a client"),
        };
        Traffic {
            unresolved: BTreeSet::new(),
            unanswered: self.flows(Set::Attempts, Duration::from_secs(1)),
            retried: self.flows(Set::Retries, Duration::from_secs(1)),
            served: self
                .elements(Set::Served, Duration::ZERO)
                .into_iter()
                .map(client)
                .collect(),
        }
    }

    fn failed_connections(&mut self) -> BTreeSet<Flow> {
        let mut flows = self.flows(Set::Attempts, PROMPT_REPLY);
        flows.retain(|flow| flow.frontend.protocol == Protocol::Tcp);
        &flows | &self.flows(Set::Refusals, Duration::ZERO)
    }

    fn diverted(&mut self) -> BTreeSet<Flow> {
        self.flows(Set::Diverted, Duration::ZERO)
    }

    fn hears_current_proxy(&mut self) -> bool {
        let any = Element::Number(node_id(foreign_address(Family::V4)));
        self.elements(Set::Heartbeats, Duration::ZERO).contains(&any)
    }

    fn has_strays(&mut self) -> bool {
        !self.elements(Set::Strays, Duration::ZERO).is_empty()
    }

    fn flow_state(&mut self, flow: Flow) -> FlowState {
        let conntrack = &self.machine.borrow().netfilter.conntrack;
        conntrack
            .get(&flow)
            .map_or(FlowState::Unanswered, |entry| entry.state)
    }

    fn scan(&mut self, frontends: BTreeSet<Frontend>) {
        let machine = self.machine.borrow();
        let open = machine
            .netfilter
            .conntrack
            .values()
            .filter(|entry| !entry.is_closed);
        self.scan = Some(&frontends & &open.map(|entry| entry.flow.frontend).collect());
    }

    fn scanned(&mut self) -> Option<BTreeSet<Frontend>> {
        self.scan.take()
    }

    fn replay(&mut self, replays: Replays) {
        if replays.0.is_empty() {
            return;
        }
        let binding = |element| match element {
            Element::Binding(client, pod) => (client, pod),
            other => panic!("{other:?} is not a binding"),
        };
        let clients = replays.clients(
            self.elements(Set::Bindings, Duration::ZERO)
                .into_iter()
                .map(binding),
        );
        let (tracked, elsewhere) = (
            self.machine.borrow().netfilter.conntrack.clone(),
            self.flows(Set::Sessions, Duration::ZERO),
        );
        let flows = tracked.values().filter(|entry| replays.includes(entry));
        let flows = flows
            .map(|entry| entry.flow)
            .filter(|flow| !elsewhere.contains(flow));
        for flow in clients.chain(flows) {
            let packet = Packet {
                source: flow.client,
                destination: SocketAddr::new(flow.frontend.vip, flow.frontend.port),
                kind: match flow.frontend.protocol {
                    Protocol::Tcp => Kind::Syn,
                    Protocol::Udp => Kind::Datagram,
                },
                ttl: Phase::Notice as u8,
                payload: Payload::Data,
            };
            let notices = replays.audience(flow).iter().map(|peer| (*peer, packet));
            self.machine.borrow_mut().outbox.extend(notices);
        }
    }

    fn forget(&mut self, flows: Vec<Stale>) {
        let (stale, conntrack) = (
            BTreeSet::from_iter(flows),
            &mut self.machine.borrow_mut().netfilter.conntrack,
        );
        conntrack.retain(|_, entry| stale.is_empty() || !entry.is_among(&stale));
    }
}
