//! Clients that keep opening TCP connections and UDP sessions, and check what becomes of each packet.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use rand::RngExt;

use super::api::{PORT, VIPS};
use super::packet::{Kind, Packet};
use super::world::{Delivery, Journey, World};
use crate::rules::plan::fixtures;

const FLOWS: usize = 40;
const ADDRESSES: usize = 64;
const INTERVAL: Duration = Duration::from_millis(320);

/// After so many answered datagrams, a session's node has told the others about it several times.
const DATAGRAMS_OF_A_SESSION: u32 = 12;

/// After so much traffic through a new entry node, a flow needs no search.
const LEARNING: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Clients {
    flows: Vec<Flow>,
    serial: u16,
    /// The packets that a pod has answered, those of them that had to keep their pod, and those with at most one hop allowed.
    pub(super) answered: u64,
    pub(super) protected: u64,
    pub(super) direct: u64,
}

struct Flow {
    /// The next packet.
    packet: Packet,
    due: Duration,
    /// Where its last answered packet went.
    home: Option<Delivery>,
    sent: u32,
    answers: u32,
    /// Its entry node, and since when.
    entry: Option<(usize, Duration)>,
    /// Whether it has had one entry node, and met no fault.
    is_undisturbed: bool,
    /// Whether it is a UDP session that the datapath is known not to keep. Each place that sets this says why.
    is_exempt: bool,
}

/// What the history permits at the moment.
pub(super) struct Expectation {
    /// Whether every new flow must reach a pod, and whether the nodes agree on which pods are gone.
    pub(super) serves_new_flows: bool,
    pub(super) steers_new_flows: bool,
    /// Whether every flow with a living pod must reach it.
    pub(super) serves_old_flows: bool,
    /// The only nodes that may get a packet. `None` during and just after a fault, when packets may take longer ways.
    pub(super) involved: Option<BTreeSet<usize>>,
}

impl Clients {
    /// Sends the packets that are due, spread over the entry nodes, and replaces some flows.
    pub(super) fn step(&mut self, world: &mut World, entries: &[usize], expected: &Expectation) {
        // Flows last about 20 s. Those whose pod or node is gone end at once, because nothing is promised for them.
        self.flows.retain(|flow| {
            let is_tcp = flow.packet.kind == Kind::Segment;
            let lives = |home: Delivery| {
                world
                    .pods
                    .get(&home.pod)
                    .is_some_and(|pod| pod.is_running && (pod.is_ready || is_tcp))
            };
            flow.home.is_none_or(lives) && !world.random.random_ratio(1, 500)
        });
        while self.flows.len() < FLOWS {
            self.serial += 1;
            self.flows.push(Flow::new(world, self.serial));
        }
        self.serial += 1;
        let (mut probe, now) = (Flow::new(world, self.serial), world.now);
        for flow in self
            .flows
            .iter_mut()
            .chain([&mut probe])
            .filter(|flow| flow.due <= now)
        {
            flow.due = now + INTERVAL;
            let entry = entries[usize::from(flow.packet.source.port()) % entries.len()];
            let journey = world.enter(entry, flow.packet);
            self.direct += u64::from(flow.check_path(&journey, (entry, world), expected));
            let is_answered = flow.check_delivery(&journey, expected);
            self.answered += u64::from(is_answered);
            self.protected += u64::from(is_answered && flow.is_protected());
        }
    }

    /// A node that has just booted learns of a session only from that session's node.
    pub(super) fn exempt_sessions_of(&mut self, is_silent: impl Fn(usize) -> bool) {
        for flow in &mut self.flows {
            flow.is_exempt |= flow.node().is_some_and(&is_silent);
        }
    }

    /// Ends the flows that a node tracked.
    pub(super) fn forget_node(&mut self, node: usize) {
        self.flows.retain(|flow| flow.node() != Some(node));
    }
}

impl Flow {
    fn new(world: &mut World, serial: u16) -> Self {
        let client = fixtures::address(Family::V4, 3, world.random.random_range(0..ADDRESSES) * 67);
        let server = SocketAddr::new(VIPS[world.random.random_range(0..VIPS.len())], PORT);
        let kind = [Kind::Syn, Kind::Datagram][world.random.random_range(0..2)];
        Self {
            packet: Packet::request(SocketAddr::new(client, 1024 + serial), server, kind),
            due: world.now,
            home: None,
            sent: 0,
            answers: 0,
            entry: None,
            is_undisturbed: true,
            is_exempt: false,
        }
    }

    fn node(&self) -> Option<usize> {
        Some(self.home?.node)
    }

    const fn is_protected(&self) -> bool {
        let is_session = self.answers >= DATAGRAMS_OF_A_SESSION && !self.is_exempt;
        matches!(self.packet.kind, Kind::Segment) || is_session || self.answers > 0 && self.is_undisturbed
    }

    /// Returns whether only one hop was allowed.
    fn check_path(
        &mut self,
        journey: &Journey,
        (entry, world): (usize, &World),
        expected: &Expectation,
    ) -> bool {
        let context = || format!("{:?} of {:?}: {journey:?}", self.packet, self.home);
        assert!(journey.hops <= world.nodes.len() + 3, "D3: {}", context());
        self.is_undisturbed &= self.entry.take_if(|(node, _)| *node != entry).is_none();
        let since = self.entry.get_or_insert((entry, world.now)).1;
        let is_agreed = self.answers > 0 || expected.steers_new_flows;
        let Some(involved) = expected.involved.as_ref().filter(|_| is_agreed) else {
            self.is_undisturbed = false;
            return false;
        };
        assert!(
            journey.nodes.iter().all(|node| involved.contains(node)),
            "D9: {}",
            context()
        );
        // The client may have been bound through another entry node.
        let is_direct = self.is_undisturbed && self.packet.destination.ip() != VIPS[1];
        assert!(journey.hops <= 1 || !is_direct, "D7: {}", context());
        let is_learning = self.answers > 0 && world.now < since + LEARNING;
        assert!(journey.hops <= 2 || is_learning, "D8: {}", context());
        is_direct
    }

    /// Returns whether a pod has answered.
    fn check_delivery(&mut self, journey: &Journey, expected: &Expectation) -> bool {
        let (packet, home, delivery) = (self.packet, self.home, journey.deliveries.first().copied());
        let context = || format!("{packet:?} of {home:?}: {journey:?}");
        assert!(journey.deliveries.len() <= 1, "D2: {}", context());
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
        // kube-proxy's sessions are not always announced. One that moved while it was young has two entries.
        self.is_exempt |= delivery.is_masqueraded || home.is_some_and(|home| home != delivery);
        (self.home, self.answers) = (Some(delivery), self.answers + 1);
        if packet.kind == Kind::Syn {
            self.packet.kind = Kind::Segment;
        }
        true
    }
}
