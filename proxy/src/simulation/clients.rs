//! Clients that keep opening TCP connections and UDP sessions, and check what becomes of each packet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use rand::RngExt;

use super::api::{self, PORT, VIPS};
use super::packet::{Kind, Packet, Payload};
use super::world::{Delivery, Journey, World};
use crate::plan::fixtures;

const FLOWS: usize = 40;
const ADDRESSES: usize = 64;
const INTERVAL: Duration = Duration::from_millis(320);

/// After so many answered datagrams, a session's node has told the others about it several times.
const DATAGRAMS_OF_A_SESSION: u32 = 12;

#[derive(Default)]
pub(super) struct Clients {
    flows: Vec<Flow>,
    serial: u64,
    /// The nodes on which each client has a pin.
    pins: BTreeMap<IpAddr, BTreeSet<usize>>,
    /// The packets that a pod has answered, and those of them that were of flows which must keep their pod.
    pub(super) answered: u64,
    pub(super) protected: u64,
}

struct Flow {
    /// The next packet.
    packet: Packet,
    due: Duration,
    /// Where its first answered packet went.
    home: Option<Delivery>,
    sent: u32,
    answers: u32,
    /// Whether it is a UDP session that the search is known not to keep. Each place that sets this says why.
    is_exempt: bool,
}

/// What the history permits at the moment.
#[derive(Clone, Copy)]
pub(super) struct Expectation {
    /// Whether every new flow must reach a pod, and whether kube-proxy must not be the one to take it there.
    pub(super) serves_new_flows: bool,
    pub(super) steers_new_flows: bool,
    /// Whether every flow with a living pod must reach it.
    pub(super) serves_old_flows: bool,
}

impl Clients {
    /// Sends the packets that are due to the owner, and replaces some flows.
    pub(super) fn step(&mut self, world: &mut World, owner: usize, expected: Expectation) {
        // Flows last about 20 s. Those whose pod or node is gone end at once, because nothing is promised for them.
        self.flows.retain(|flow| {
            let lives = |home: Delivery| world.pods.get(&home.pod).is_some_and(|pod| pod.is_running);
            flow.home.is_none_or(lives) && !world.random.random_ratio(1, 500)
        });
        while self.flows.len() < FLOWS {
            self.serial += 1;
            self.flows.push(Flow::new(world, self.serial));
        }
        let mut probe = Flow::new(world, self.serial + 1);
        self.serial += 1;
        for flow in self.flows.iter_mut().chain([&mut probe]) {
            if flow.due <= world.now {
                flow.due = world.now + INTERVAL;
                let journey = world.send(owner, api::address(owner), flow.packet);
                if flow.packet.destination.ip() == VIPS[1] {
                    let pins = self.pins.entry(flow.packet.source.ip()).or_default();
                    // A pin decides before the search has reached a session's node, so a second pin can take it over.
                    flow.is_exempt |=
                        pins.iter().any(|node| Some(*node) != flow.node()) && flow.home.is_some();
                    pins.extend(journey.deliveries.iter().map(|delivery| delivery.node));
                }
                let is_answered = flow.check(&journey, world.nodes.len(), expected);
                self.answered += u64::from(is_answered);
                self.protected += u64::from(is_answered && flow.is_protected());
            }
        }
    }

    /// A node that has just booted learns of a session only from its node, and takes it for a new flow until then.
    pub(super) fn exempt_sessions_of(&mut self, is_silent: impl Fn(usize) -> bool) {
        for flow in &mut self.flows {
            flow.is_exempt |= flow.node().is_some_and(&is_silent);
        }
    }

    /// Ends the flows that a node tracked.
    pub(super) fn forget_node(&mut self, node: usize) {
        self.flows.retain(|flow| flow.node() != Some(node));
        self.pins
            .values_mut()
            .for_each(|pins| pins.retain(|other| *other != node));
    }
}

impl Flow {
    fn new(world: &mut World, serial: u64) -> Self {
        let client = fixtures::address(Family::V4, 3, world.random.random_range(0..ADDRESSES) * 67);
        let packet = Packet {
            source: SocketAddr::new(client, 1024 + serial as u16),
            destination: SocketAddr::new(VIPS[world.random.random_range(0..VIPS.len())], PORT),
            kind: if world.random.random() {
                Kind::Syn
            } else {
                Kind::Datagram
            },
            ttl: 64,
            payload: Payload::Data(serial),
        };
        Self {
            packet,
            due: world.now,
            home: None,
            sent: 0,
            answers: 0,
            is_exempt: false,
        }
    }

    fn node(&self) -> Option<usize> {
        Some(self.home?.node)
    }

    const fn is_protected(&self) -> bool {
        matches!(self.packet.kind, Kind::Segment) || self.answers >= DATAGRAMS_OF_A_SESSION && !self.is_exempt
    }

    /// Returns whether a pod has answered.
    fn check(&mut self, journey: &Journey, nodes: usize, expected: Expectation) -> bool {
        let (packet, home, delivery) = (self.packet, self.home, journey.deliveries.first().copied());
        let context = || format!("{packet:?} of {home:?}: {journey:?}");
        assert!(journey.deliveries.len() <= 1, "D2: {}", context());
        // A datagram for kube-proxy can visit all nodes twice, and a node on standby adds a hop at either end.
        assert!(journey.hops <= 2 * nodes + 4, "D3: {}", context());
        if self.is_protected() {
            let is_kept =
                delivery.is_none_or(|it| Some(it) == home) && !journey.replies.contains(&Kind::Reset);
            assert!(is_kept, "D1: {}", context());
            assert!(
                delivery.is_some() || !expected.serves_old_flows,
                "D5: {}",
                context()
            );
        } else if self.sent == 0 && expected.serves_new_flows {
            let is_served = delivery.is_some_and(|it| !(it.is_masqueraded && expected.steers_new_flows));
            assert!(is_served, "D4: {}", context());
        }
        self.sent += 1;
        let Some(delivery) = delivery else {
            return false;
        };
        // No node tells the others about kube-proxy's sessions. One that moved while it was young has two entries.
        self.is_exempt |= delivery.is_masqueraded || home.is_some_and(|home| home != delivery);
        (self.home, self.answers) = (Some(delivery), self.answers + 1);
        if packet.kind == Kind::Syn {
            self.packet.kind = Kind::Segment;
        }
        true
    }
}
