//! Clients that keep opening TCP connections and UDP sessions, and check what becomes of each packet.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::rules::plan::fixtures;
use crate::simulation::api::{PORT, Service};
use crate::simulation::network::{Delivery, Journey, Trace, is_on_lan};
use crate::simulation::packet::{Kind, Packet};
use crate::simulation::world::World;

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
    /// The packet on its way, and what has been expected ever since it was sent.
    pending: Option<(Trace, Expectation)>,
    /// Whether it ends after its first packet.
    is_brief: bool,
    /// Where its last answered packet went.
    home: Option<Delivery>,
    sent: u32,
    answers: u32,
    /// Its entry node, and since when.
    entry: Option<(usize, Duration)>,
    /// Whether it has had one entry node, and met no fault.
    is_undisturbed: bool,
    /// Whether the datapath is known not to keep it. Each place that sets this says why.
    is_exempt: bool,
}

/// What the history permits at the moment.
#[derive(Clone)]
pub(super) struct Expectation {
    /// Whether every new flow must reach a pod, and whether the nodes agree on which pods are gone.
    pub(super) serves_new_flows: bool,
    pub(super) steers_new_flows: bool,
    /// Whether the pod of the Service with one pod can be reached.
    pub(super) has_only_pod: bool,
    /// Whether every flow with a living pod must reach it.
    pub(super) serves_old_flows: bool,
    /// The only nodes that may get a packet. `None` during and just after a fault, when packets may take longer ways.
    pub(super) involved: Option<BTreeSet<usize>>,
}

impl Clients {
    /// Sends the packets that are due, spread over the entry nodes, and replaces some flows.
    pub(super) fn step(&mut self, world: &mut World, entries: &[usize], expected: &Expectation) {
        // Flows last about 20 s. Those whose pod or node is gone end at once, because nothing is promised for them.
        self.flows
            .retain(|flow| flow.goes_on(world) && !world.random.random_ratio(1, 500));
        let lasting = self.flows.iter().filter(|flow| !flow.is_brief).count();
        for number in lasting..=FLOWS {
            self.serial += 1;
            self.flows.push(Flow::new(world, self.serial, number == FLOWS));
        }
        for flow in &mut self.flows {
            if flow.due <= world.now && flow.pending.is_none() {
                flow.due = world.now + INTERVAL;
                let entry = entries[usize::from(flow.packet.source.port()) % entries.len()];
                flow.pending = Some((world.launch(entry, flow.packet), expected.clone()));
            }
            if let Some((journey, expected)) = flow.poll(world, expected) {
                self.direct += u64::from(flow.check_path(&journey, world, &expected));
                // While a Service's only pod is away, each entry node leaves the flows that it does not know to kube-proxy.
                flow.is_exempt |=
                    journey.is_diverted && flow.service(world).has_one_pod && !expected.serves_new_flows;
                let is_answered = flow.check_delivery(&journey, &expected);
                self.answered += u64::from(is_answered);
                self.protected += u64::from(is_answered && flow.is_protected());
            }
        }
    }

    /// A node that has just booted learns of a session only from that session's node.
    pub(super) fn exempt_sessions_of(&mut self, is_silent: impl Fn(usize) -> bool) {
        for flow in &mut self.flows {
            flow.is_exempt |= flow.packet.kind == Kind::Datagram && flow.node().is_some_and(&is_silent);
        }
    }

    /// Ends the flows that a node tracked.
    pub(super) fn forget_node(&mut self, node: usize) {
        self.flows.retain(|flow| flow.node() != Some(node));
    }
}

impl Flow {
    fn new(world: &mut World, serial: u16, is_brief: bool) -> Self {
        let client = match world.random.random_range(0..ADDRESSES) {
            on_lan @ 0..8 => [10, 0, 100, on_lan as u8].into(),
            routed => fixtures::address(Family::V4, 3, routed * 67),
        };
        let server = SocketAddr::new(
            world.objects.services.choose(&mut world.random).unwrap().vip,
            PORT,
        );
        let kind = [Kind::Syn, Kind::Datagram][world.random.random_range(0..2)];
        Self {
            packet: Packet {
                ttl: [64, 128, 255][usize::from(serial % 3)],
                ..Packet::request(SocketAddr::new(client, 1024 + serial), server, kind)
            },
            due: world.now,
            pending: None,
            is_brief,
            home: None,
            sent: 0,
            answers: 0,
            entry: None,
            is_undisturbed: true,
            is_exempt: false,
        }
    }

    fn service<'w>(&self, world: &'w World) -> &'w Service {
        world.objects.service(self.packet.destination.ip()).unwrap()
    }

    fn goes_on(&self, world: &World) -> bool {
        let lives = |Delivery { pod, .. }| {
            world.pods.get(&pod).is_some_and(|pod| pod.is_running)
                && (self.packet.kind == Kind::Segment
                    || world.objects.is_endpoint(self.packet.destination.ip(), pod))
        };
        self.home.is_none_or(lives) && !(self.is_brief && self.sent > 0)
    }

    /// Returns the pending packet's journey once that has ended.
    fn poll(&mut self, world: &World, now: &Expectation) -> Option<(Journey, Expectation)> {
        let (trace, mut expected) = self.pending.take()?;
        expected.serves_new_flows &=
            now.serves_new_flows && (now.has_only_pod || !self.service(world).has_one_pod);
        expected.steers_new_flows &= now.steers_new_flows;
        expected.serves_old_flows &= now.serves_old_flows;
        // A node that has just lost its last pod leaves a flow to kube-proxy, which drops it under policy Local.
        expected.serves_new_flows &=
            expected.steers_new_flows || !(trace.borrow().is_diverted && self.service(world).is_local);
        if Rc::strong_count(&trace) == 1 {
            return Some((trace.take(), expected));
        }
        self.pending = Some((trace, expected));
        None
    }

    fn node(&self) -> Option<usize> {
        Some(self.home?.node)
    }

    const fn is_protected(&self) -> bool {
        let is_established =
            matches!(self.packet.kind, Kind::Segment) || self.answers >= DATAGRAMS_OF_A_SESSION;
        is_established && !self.is_exempt || self.answers > 0 && self.is_undisturbed
    }

    /// Returns whether only one hop was allowed.
    fn check_path(&mut self, journey: &Journey, world: &World, expected: &Expectation) -> bool {
        let (entry, service) = (journey.entry, self.service(world));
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
        let is_direct = self.is_undisturbed && !service.has_affinity;
        assert!(journey.hops <= 1 || !is_direct, "D7: {}", context());
        let is_learning = self.answers > 0 && world.now < since + LEARNING;
        assert!(journey.hops <= 2 || is_learning, "D8: {}", context());
        let is_routed = !(is_on_lan(service.vip) && is_on_lan(self.packet.source.ip()));
        let passes = (usize::from(is_routed), usize::from(is_routed));
        assert!(
            journey.deliveries.is_empty() || journey.routed == passes,
            "D13: {}",
            context()
        );
        is_direct
    }

    /// Returns whether a pod has answered.
    fn check_delivery(&mut self, journey: &Journey, expected: &Expectation) -> bool {
        let (packet, home, delivery) = (self.packet, self.home, journey.deliveries.first().copied());
        let context = || format!("{packet:?} of {home:?}: {journey:?}");
        assert!(journey.deliveries.len() <= 1, "D2: {}", context());
        if self.is_protected() {
            let is_kept = delivery.is_none_or(|it| Some(it) == home) && !journey.has_reply(Kind::Reset);
            assert!(is_kept, "D1: {}", context());
            assert!(
                journey.received.len() == 1 || !expected.serves_old_flows,
                "D5: {}",
                context()
            );
        } else if self.sent == 0 && expected.serves_new_flows {
            let is_served = delivery.is_some_and(|it| !(it.is_masqueraded && expected.steers_new_flows));
            assert!(is_served && journey.received.len() == 1, "D4: {}", context());
        }
        self.sent += 1;
        let Some(delivery) = delivery else {
            return false;
        };
        // kube-proxy's sessions are not always announced. One that moved while it was young has two entries.
        self.is_exempt |= packet.kind == Kind::Datagram
            && (journey.is_diverted || delivery.is_masqueraded || home.is_some_and(|home| home != delivery));
        (self.home, self.answers) = (Some(delivery), self.answers + 1);
        if packet.kind == Kind::Syn {
            self.packet.kind = Kind::Segment;
        }
        true
    }
}
