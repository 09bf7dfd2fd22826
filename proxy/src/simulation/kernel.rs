//! The back end of a modeled node.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};
use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::Cause;
use ipnet::IpNet;

use super::faults::Faults;
use super::netfilter::{Element, INTERFACE, Netfilter};
use super::network::address;
use super::packet::{Kind, Packet, Payload};
use crate::backend::probe::{Probe, ProbeKind, Results};
use crate::backend::{
    Backend, FlowState, Network, PROMPT_REPLY, Replays, SendError, Stale, TrackedFlow, Traffic,
};
use crate::rules::plan;
use crate::rules::{Forwarding, Key, Phase, Ruleset, Set};
use crate::steering::ids::node_id;
use crate::steering::peers::Peers;
use crate::steering::{
    Flow, Frontend, Host, Interface, Permit, Protocol, ServicePort, Standing, Steering, dummy_address,
};

/// What a node's proxy and its packets share. It lasts until the node loses power.
#[derive(Default)]
pub(super) struct Machine {
    pub(super) now: Duration,
    pub(super) netfilter: Netfilter,
    /// The packets that the proxy has sent, each with its next hop.
    pub(super) outbox: Vec<(IpAddr, Packet)>,
    /// The translated flows, each with its lifetime.
    pub(super) conntrack: BTreeMap<Flow, (TrackedFlow, Range<Duration>)>,
    pub(super) network: Network,
    pub(super) faults: Faults,
    pub(super) calls: Calls,
}

/// What the node's proxies have asked of the back end. The first fields are the steering in force.
#[derive(Default)]
pub(super) struct Calls {
    pub(super) ports: Vec<ServicePort>,
    pub(super) peers: Peers,
    pub(super) delegation_targets: Vec<IpAddr>,
    pub(super) standing: Option<Standing>,
    pub(super) forgotten: BTreeSet<Stale>,
    pub(super) scans: usize,
    /// The probes that were addressed to endpoints.
    pub(super) trials: usize,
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

pub(super) fn interface(index: u32, address: IpAddr) -> Interface {
    Interface {
        name: format!("eth{}", index - INTERFACE),
        index,
        has_carrier: true,
        addresses: vec![IpNet::new(address, 16).unwrap()],
    }
}

impl Machine {
    pub(super) fn boot(node: usize) -> Rc<RefCell<Self>> {
        let network = Network {
            interfaces: vec![interface(INTERFACE, address(node))],
            default_source: Some(address(node)),
            is_tracking_loose: true,
            ..Network::default()
        };
        Rc::new(RefCell::new(Self {
            network,
            ..Self::default()
        }))
    }

    /// Sets the clock, and collects expired entries every few seconds.
    pub(super) fn advance(&mut self, now: Duration) {
        if now.as_secs() / 4 != self.now.as_secs() / 4 {
            self.conntrack.retain(|_, (_, life)| now < life.end);
            self.netfilter.elements.retain(|_, end| now < *end);
        }
        self.now = now;
    }

    /// A SYN replaces the entry of a closed connection.
    pub(super) fn entry(&self, packet: &Packet) -> Option<TrackedFlow> {
        let (entry, life) = self.conntrack.get(&packet.flow())?;
        (self.now < life.end && !(entry.is_closed && packet.kind == Kind::Syn)).then_some(*entry)
    }

    /// Records a request and its reply, with Linux's default timeouts.
    pub(super) fn track(&mut self, entry: &mut TrackedFlow, request: Kind, reply: Option<Kind>) {
        let known = self
            .conntrack
            .get(&entry.flow)
            .filter(|_| entry.state != FlowState::Unanswered);
        let start = known.map_or(self.now, |(_, life)| life.start);
        entry.is_assured |= self.now > start + Duration::from_secs(2);
        entry.is_closed |= request == Kind::Reset || reply == Some(Kind::Reset);
        entry.state = match reply {
            None => entry.state,
            Some(Kind::SynAck) => FlowState::HalfOpen,
            Some(_) => FlowState::Answered,
        };
        let seconds = match (request, entry.state) {
            _ if entry.is_closed => 10,
            (Kind::Datagram, _) if !entry.is_assured => 30,
            (Kind::Datagram, _) | (_, FlowState::Unanswered) => 120,
            (_, FlowState::HalfOpen) => 60,
            (_, FlowState::Answered) => 432_000,
        };
        self.conntrack.insert(
            entry.flow,
            (*entry, start..self.now + Duration::from_secs(seconds)),
        );
    }

    pub(super) fn flows(&self) -> impl Iterator<Item = &TrackedFlow> {
        self.conntrack.values().map(|(entry, _)| entry)
    }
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
        Ok(self.machine.borrow().network.clone())
    }

    fn was_steering(&mut self) -> bool {
        let rules = &self.machine.borrow().netfilter.steering;
        rules
            .as_ref()
            .is_some_and(|rules| !rules.elements(Set::Vips).is_empty())
    }

    fn has_permit(&self) -> bool {
        !self
            .elements(Set::Permit(Permit::Established), Duration::ZERO)
            .is_empty()
    }

    fn install_probe_rules(&mut self, host: &Host) -> Result<()> {
        self.host = Some(host.clone());
        let ruleset = plan::probes::ruleset(host, &self.targets);
        self.machine.borrow_mut().netfilter.probes = Some(ruleset.into());
        Ok(())
    }

    fn apply(&mut self, steering: Steering<'_>) -> Result<bool> {
        ensure!(!self.machine.borrow().faults.rejects_rules, "rejected");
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
        let Machine { netfilter, calls, .. } = &mut *self.machine.borrow_mut();
        netfilter.steering = Some(Rc::clone(&new));
        (calls.ports, calls.peers) = (steering.ports.into(), steering.peers.clone());
        (calls.delegation_targets, calls.standing) =
            (steering.delegation_targets.into(), Some(steering.standing));
        Ok(old != Some(new))
    }

    fn renew(&mut self) -> Result<()> {
        ensure!(!self.machine.borrow().faults.rejects_rules, "not renewed");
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

    fn renew_bypass(&mut self) -> Option<Cause> {
        // The model's nodes run kube-proxy.
        None
    }

    fn verify(&mut self) -> bool {
        let is_deleted = self.machine.borrow().netfilter.steering.is_none();
        self.applied.take_if(|_| is_deleted).is_none()
    }

    fn remove(&mut self) -> Result<()> {
        unreachable!("every modeled node can steer")
    }

    fn abandon(&mut self) {
        unreachable!("every modeled node keeps its address")
    }

    fn send(&mut self, probe: &Probe) -> Result<(), SendError> {
        match self
            .machine
            .borrow()
            .faults
            .path
            .filter(|_| probe.via != self.address)
        {
            Some(Cause::ProbesUnavailable) => return Err(SendError::Forbidden),
            Some(Cause::OutputFilter) => return Err(SendError::Filtered),
            _ => {}
        }
        self.machine.borrow_mut().calls.trials += usize::from(probe.endpoint.is_some());
        let next = self.targets.len() as u16 + 1;
        let target = probe
            .endpoint
            .map_or(0, |endpoint| *self.targets.entry(endpoint).or_insert(next));
        if let Some(host) = self.host.clone().filter(|_| target == next) {
            self.install_probe_rules(&host).unwrap();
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
        !self.machine.borrow().faults.has_no_pod_route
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
        let any = Element::Number(node_id(dummy_address(Family::V4)));
        self.elements(Set::Heartbeats, Duration::ZERO).contains(&any)
    }

    fn has_strays(&mut self) -> bool {
        !self.elements(Set::Strays, Duration::ZERO).is_empty()
    }

    fn flow_state(&mut self, flow: Flow) -> FlowState {
        let conntrack = &self.machine.borrow().conntrack;
        conntrack
            .get(&flow)
            .map_or(FlowState::Unanswered, |(entry, _)| entry.state)
    }

    fn scan(&mut self, frontends: BTreeSet<Frontend>) {
        let mut machine = self.machine.borrow_mut();
        machine.calls.scans += 1;
        let open = machine.flows().filter(|entry| !entry.is_closed);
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
            Vec::from_iter(self.machine.borrow().flows().copied()),
            &self.flows(Set::Sessions, Duration::ZERO) | &self.flows(Set::Diverted, Duration::ZERO),
        );
        let flows = tracked.iter().filter(|entry| replays.includes(entry));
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
                payload: Payload::Notice,
            };
            let notices = replays.audience(flow).iter().map(|peer| (*peer, packet));
            self.machine.borrow_mut().outbox.extend(notices);
        }
    }

    fn forget(&mut self, flows: Vec<Stale>) {
        if !flows.is_empty() {
            let (stale, mut machine) = (BTreeSet::from_iter(flows), self.machine.borrow_mut());
            machine.conntrack.retain(|_, (entry, _)| !entry.is_among(&stale));
            machine.calls.forgotten.extend(stale);
        }
    }
}
