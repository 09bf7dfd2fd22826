//! The nodes with their pods and proxies, and the LAN between them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{FamilyDetails, FamilyReport};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::api::{self, POD_PORT, Update, VIPS};
use super::kernel::{Kernel, Machine};
use super::netfilter::Transit;
use super::packet::{Kind, Packet, Payload};
use super::proxy::{PROBER_PORT, Proxy, ROUND};
use crate::backend::{FlowState, TrackedFlow};
use crate::rules::Chain::{
    AfterForward, BeforeConntrack, Postrouting, Prerouting, RawOutput, RawPrerouting, Translate,
};
use crate::rules::plan::fixtures;
use crate::rules::{Forwarding, Phase};
use crate::steering::Flow;

/// The most time that an update takes to reach a proxy.
pub(super) const WATCH_DELAY: Duration = Duration::from_millis(400);

/// A packet has looped if it has made so many hops.
const MAX_HOPS: usize = 1_000;

pub(super) struct World {
    pub(super) now: Duration,
    pub(super) random: StdRng,
    pub(super) nodes: Vec<Node>,
    pub(super) pods: BTreeMap<SocketAddr, Pod>,
    /// The percentage of the frames between nodes that are lost.
    pub(super) loss: u32,
    /// The frames between nodes so far.
    pub(super) frames: usize,
    /// The owner that the claims name. They name none with BGP.
    owner: Option<usize>,
    started_pods: usize,
}

pub(super) struct Node {
    pub(super) power: Power,
    pub(super) machine: Rc<RefCell<Machine>>,
    pub(super) proxy: Option<Proxy>,
    pub(super) is_conntrack_full: bool,
    forwarding: Forwarding,
    pub(super) lease: Option<(FamilyReport, FamilyDetails)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Power {
    On,
    /// The node keeps its state, and loses the frames that arrive.
    Paused,
    Off,
}

pub(super) struct Pod {
    pub(super) node: usize,
    pub(super) is_running: bool,
    /// Whether it is an endpoint.
    pub(super) is_ready: bool,
    connections: BTreeSet<Flow>,
}

/// What became of a packet and of all its copies.
#[derive(Debug, Default)]
pub(super) struct Journey {
    /// Its hops after the node where it entered.
    pub(super) hops: usize,
    /// The nodes that got it, or a notice.
    pub(super) nodes: Vec<usize>,
    pub(super) deliveries: Vec<Delivery>,
    /// What the client got.
    pub(super) replies: Vec<Kind>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) pod: SocketAddr,
    /// The node that tracks the flow.
    pub(super) node: usize,
    pub(super) is_masqueraded: bool,
}

impl World {
    /// The proxies have just started. `pods` has the node of each pod.
    pub(super) fn new(nodes: usize, pods: &[usize], mut random: StdRng) -> Self {
        let node = |_| Node {
            power: Power::On,
            machine: Rc::default(),
            proxy: None,
            is_conntrack_full: false,
            forwarding: *[Forwarding::Dup, Forwarding::Tee].choose(&mut random).unwrap(),
            lease: None,
        };
        let mut world = Self {
            now: Duration::ZERO,
            nodes: (0..nodes).map(node).collect(),
            random,
            pods: BTreeMap::new(),
            loss: 0,
            frames: 0,
            owner: None,
            started_pods: 0,
        };
        pods.iter().for_each(|node| world.add_pod(*node));
        (0..nodes).for_each(|node| world.start_proxy(node));
        world
    }

    pub(super) fn add_pod(&mut self, node: usize) {
        let address = SocketAddr::new(fixtures::address(Family::V4, 2, self.started_pods), POD_PORT);
        self.started_pods += 1;
        let pod = Pod {
            node,
            is_running: true,
            is_ready: true,
            connections: BTreeSet::new(),
        };
        self.pods.insert(address, pod);
        self.publish(&self.endpoints());
    }

    pub(super) fn remove_pod(&mut self, pod: SocketAddr) {
        self.pods.remove(&pod);
        self.publish(&self.endpoints());
    }

    /// The pod stops being an endpoint, and keeps its connections.
    pub(super) fn make_unready(&mut self, pod: SocketAddr) {
        self.pods.get_mut(&pod).unwrap().is_ready = false;
        self.publish(&self.endpoints());
    }

    pub(super) fn set_owner(&mut self, node: usize) {
        self.owner = Some(node);
        self.publish(&Update::Owner(self.owner));
    }

    pub(super) fn run(&mut self, length: Duration) {
        let end = self.now + length;
        while self.now < end {
            self.step();
        }
    }

    /// Replaces the node's proxy, if it has one.
    pub(super) fn start_proxy(&mut self, number: usize) {
        let node = &self.nodes[number];
        let kernel = Kernel::new(api::address(number), node.forwarding, Rc::clone(&node.machine));
        let mut proxy = Proxy::start(self.now, number, self.nodes.len(), kernel);
        let leases = self.nodes.iter().enumerate();
        let leases = leases.filter_map(|(node, it)| Some(Update::Lease(node, it.lease.clone()?.into())));
        proxy.watches.extend(
            leases
                .chain([self.endpoints(), Update::Owner(self.owner)])
                .map(|update| (self.now, update)),
        );
        self.nodes[number].proxy = Some(proxy);
    }

    /// The pods stay endpoints, because Kubernetes takes most of a minute to notice.
    pub(super) fn cut_power(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        (node.power, node.machine, node.proxy) = (Power::Off, Rc::default(), None);
        for pod in self.pods.values_mut().filter(|pod| pod.node == number) {
            pod.is_running = false;
        }
    }

    /// Advances the time by one round of every proxy.
    pub(super) fn step(&mut self) {
        self.now += ROUND;
        for node in &self.nodes {
            node.machine.borrow_mut().now = self.now;
        }
        for number in 0..self.nodes.len() {
            let now = self.now;
            for packet in self
                .running_proxy(number)
                .map(|proxy| proxy.probe(now))
                .unwrap_or_default()
            {
                self.send(number, packet.destination.ip(), packet);
            }
            let has_synced = self.running_proxy(number).is_some_and(|proxy| proxy.work(now));
            let report = self.running_proxy(number).filter(|_| has_synced);
            let report = report.and_then(|proxy| proxy.datapath.report());
            if let Some(report) = report.filter(|report| self.nodes[number].lease.as_ref() != Some(report)) {
                self.nodes[number].lease = Some(report.clone());
                self.publish(&Update::Lease(number, report.into()));
            }
            let outbox = mem::take(&mut self.nodes[number].machine.borrow_mut().outbox);
            for (next_hop, packet) in outbox {
                self.nodes[number]
                    .machine
                    .borrow_mut()
                    .netfilter
                    .pass(&[RawOutput], &mut Transit::new(now, packet, 0));
                let journey = self.send(number, next_hop, packet);
                assert!(
                    packet.ttl != Phase::Notice as u8 || journey.deliveries.is_empty(),
                    "D2: {packet:?}"
                );
            }
        }
    }

    /// Follows a client's packet.
    pub(super) fn enter(&mut self, node: usize, packet: Packet) -> Journey {
        self.send(node, api::address(node), packet)
    }

    fn send(&mut self, from: usize, next_hop: IpAddr, packet: Packet) -> Journey {
        let mut journey = Journey::default();
        let mut frames = VecDeque::from([(from, next_hop, packet, 0)]);
        while let Some((from, next_hop, packet, hops)) = frames.pop_front() {
            assert!(hops < MAX_HOPS, "D3: {packet:?} loops");
            let Some(to) = api::number(next_hop) else {
                journey.replies.push(packet.kind);
                continue;
            };
            if packet.ttl != Phase::Notice as u8 {
                journey.hops = journey.hops.max(hops);
            }
            journey.nodes.push(to);
            self.frames += usize::from(to != from);
            if self.nodes[to].power == Power::On && (to == from || !self.random.random_ratio(self.loss, 100))
            {
                let sent = self.receive((from, to), packet, &mut journey).into_iter();
                frames.extend(sent.map(|(next_hop, packet)| (to, next_hop, packet, hops + 1)));
            }
        }
        journey
    }

    /// Takes a packet through a node's hooks. Returns what the node sends, with the next hops.
    fn receive(
        &mut self,
        (from, number): (usize, usize),
        packet: Packet,
        journey: &mut Journey,
    ) -> Vec<(IpAddr, Packet)> {
        let machine = Rc::clone(&self.nodes[number].machine);
        let netfilter = &mut machine.borrow_mut().netfilter;
        let mut transit = Transit::new(self.now, packet, self.random.random());
        transit.sender = (from != number).then(|| api::address(from));
        if !netfilter.pass(&[RawPrerouting, BeforeConntrack], &mut transit) {
            return transit.sent;
        }
        transit.entry = netfilter.conntrack.get(&packet.flow()).copied();
        let is_tracked = transit.entry.is_some() || packet.destination.port() == PROBER_PORT;
        if self.nodes[number].is_conntrack_full && !is_tracked || !netfilter.pass(&[Prerouting], &mut transit)
        {
            return transit.sent;
        }
        if !VIPS.contains(&packet.destination.ip()) {
            return self.receive_locally(number, packet);
        }
        if transit.entry.is_none() && !netfilter.pass(&[Translate], &mut transit) {
            return transit.sent;
        }
        let has_booted = self.nodes[number].proxy.is_some();
        let entry = transit
            .entry
            .or_else(|| self.new_entry(&transit).filter(|_| has_booted));
        transit.packet.ttl -= 1;
        let Some(mut entry) = entry.filter(|_| netfilter.pass(&[AfterForward], &mut transit)) else {
            return transit.sent;
        };
        let reply = self.deliver(number, &entry, &packet, journey);
        entry.state = match reply {
            None => entry.state,
            Some(Kind::SynAck) => FlowState::HalfOpen,
            Some(_) => FlowState::Answered,
        };
        entry.is_closed |= reply == Some(Kind::Reset);
        netfilter.conntrack.insert(entry.flow, entry);
        if let Some(reply) = reply.map(|kind| packet.reply(kind)) {
            let mut back = Transit::new(self.now, reply, 0);
            back.entry = Some(entry);
            journey
                .replies
                .extend(netfilter.pass(&[Postrouting], &mut back).then_some(reply.kind));
        }
        transit.sent
    }

    /// Without rules, nothing listens on the probe port.
    fn receive_locally(&mut self, number: usize, packet: Packet) -> Vec<(IpAddr, Packet)> {
        if packet.destination.port() != PROBER_PORT {
            return vec![(packet.source.ip(), packet.reply(Kind::IcmpError))];
        }
        self.running_proxy(number)
            .into_iter()
            .for_each(|proxy| proxy.receive(&packet));
        Vec::new()
    }

    /// kube-proxy takes a flow that the rules have not translated, and masquerades it to any endpoint.
    fn new_entry(&mut self, transit: &Transit) -> Option<TrackedFlow> {
        let endpoints = Vec::from_iter(self.pods.keys().copied().filter(|pod| self.pods[pod].is_ready));
        let endpoint = transit
            .translation
            .or_else(|| endpoints.choose(&mut self.random).copied())?;
        Some(TrackedFlow {
            flow: transit.packet.flow(),
            endpoint,
            state: FlowState::Unanswered,
            is_masqueraded: transit.is_marked || transit.translation.is_none(),
            is_closed: false,
            is_assured: false,
        })
    }

    /// Returns the pod's reply.
    fn deliver(
        &mut self,
        node: usize,
        entry: &TrackedFlow,
        packet: &Packet,
        journey: &mut Journey,
    ) -> Option<Kind> {
        let address = SocketAddr::new(entry.endpoint.ip(), POD_PORT);
        let is_up = |pod: &&mut Pod| pod.is_running && self.nodes[pod.node].power == Power::On;
        let pod = self.pods.get_mut(&address).filter(is_up)?;
        journey.deliveries.push(Delivery {
            pod: address,
            node,
            is_masqueraded: entry.is_masqueraded,
        });
        Some(match packet.kind {
            Kind::Datagram => Kind::Datagram,
            Kind::Syn if entry.endpoint == address => {
                pod.connections
                    .extend(matches!(packet.payload, Payload::Data).then_some(entry.flow));
                Kind::SynAck
            }
            Kind::Segment if pod.connections.contains(&entry.flow) => Kind::Segment,
            _ => Kind::Reset,
        })
    }

    fn running_proxy(&mut self, number: usize) -> Option<&mut Proxy> {
        let node = &mut self.nodes[number];
        node.proxy.as_mut().filter(|_| node.power == Power::On)
    }

    fn endpoints(&self) -> Update {
        Update::Endpoints(
            self.pods
                .iter()
                .filter(|(_, pod)| pod.is_ready)
                .map(|(address, pod)| (*address, pod.node))
                .collect(),
        )
    }

    fn publish(&mut self, update: &Update) {
        for proxy in self.nodes.iter_mut().filter_map(|node| node.proxy.as_mut()) {
            let delay = self.random.random_range(Duration::ZERO..=WATCH_DELAY);
            proxy.watches.push_back((self.now + delay, update.clone()));
        }
    }
}
