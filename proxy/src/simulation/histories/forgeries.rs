//! Hosts that send arbitrary headers from their own addresses, and traffic that is not for any Service.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::backend::probe::ProbeKind;
use crate::rules::Set;
use crate::simulation::api::{DNS_PORT, PORT, Service};
use crate::simulation::netfilter::Element;
use crate::simulation::network::{Journey, Trace, address, is_on_lan};
use crate::simulation::packet::{Kind, Packet, Payload};
use crate::simulation::proxy::PROBE_PORT;
use crate::simulation::world::{Power, World};
use crate::steering::BINDING_PORT;
use crate::steering::ids::node_id;

/// Two behind the router and two on the LAN. The source ranges admit the first of each.
const HOSTS: [Ipv4Addr; 4] = [
    Ipv4Addr::new(10, 3, 250, 1),
    Ipv4Addr::new(203, 0, 113, 1),
    Ipv4Addr::new(10, 0, 100, 250),
    Ipv4Addr::new(10, 0, 101, 1),
];

/// A pod that no Service selects.
const OTHER_POD: Ipv4Addr = Ipv4Addr::new(10, 2, 250, 1);

/// The TTLs that mean something to the rules. Other values are less frequent.
const TTLS: [u8; 16] = [
    63, 64, 171, 171, 190, 198, 200, 201, 202, 203, 207, 208, 208, 210, 254, 255,
];

#[derive(Default)]
pub(super) struct Forgeries {
    sent: Vec<(Packet, Trace)>,
}

impl Forgeries {
    /// The router sends packets for the VIPs to `entries`. A host on the LAN can send them to any node.
    pub(super) fn step(&mut self, world: &mut World, entries: &[usize]) {
        let host = IpAddr::from(*HOSTS.choose(&mut world.random).unwrap());
        let mut node = world.random.random_range(0..world.nodes.len());
        if world.nodes[node].power == Power::On {
            check_other_traffic(world, node, host);
        }
        let service = world.objects.services.choose(&mut world.random).unwrap();
        // Flows on arbitrary nodes would make all of them tracking nodes, and leave D9 nothing to check.
        if !is_on_lan(host) || service.admits(host) {
            node = *entries.choose(&mut world.random).unwrap();
        }
        let destination = match world.random.random_range(0..9) {
            0..=1 => (address(node), PROBE_PORT),
            8 => (address(node), PORT),
            2..=3 => (service.vip, PROBE_PORT),
            4 => (service.vip, DNS_PORT),
            _ => (service.vip, PORT),
        };
        let mut packet = arbitrary(host, destination.into(), &mut world.random);
        packet.ttl = packet.ttl.saturating_add((!is_on_lan(host)).into());
        self.sent.push((packet, world.launch(node, packet)));
        for (packet, trace) in self
            .sent
            .extract_if(.., |(_, trace)| Rc::strong_count(trace) == 1)
        {
            check(world, &packet, &trace.borrow());
        }
    }
}

/// There are few source ports, so that packets meet the state that earlier ones have left.
fn arbitrary(source: IpAddr, destination: SocketAddr, random: &mut StdRng) -> Packet {
    use Kind::{Datagram, IcmpError, Reset, Segment, Syn, SynAck};

    let ports = [BINDING_PORT, PROBE_PORT, 1025, random.random_range(1024..1100)];
    let probes = [
        ProbeKind::Syn,
        ProbeKind::Ack,
        ProbeKind::Direct,
        ProbeKind::Masqueraded,
    ];
    let sender = node_id(address(random.random_range(0..3)));
    let payload = match random.random_range(0..6) {
        0 => Payload::Data,
        1 => Payload::Byte(random.random_range(0..7)),
        2 => Payload::ProbeReply,
        _ => Payload::Probe(*probes.choose(random).unwrap(), sender, random.random_range(1..3)),
    };
    Packet {
        source: SocketAddr::new(source, *ports.choose(random).unwrap()),
        destination,
        kind: match payload {
            Payload::Byte(_) => Datagram,
            _ => *[
                Syn, Syn, Syn, Segment, Segment, Datagram, Datagram, SynAck, Reset, IcmpError,
            ]
            .choose(random)
            .unwrap(),
        },
        ttl: if random.random_ratio(1, 5) {
            random.random_range(3..=255)
        } else {
            *TTLS.choose(random).unwrap()
        },
        payload,
    }
}

fn check(world: &World, packet: &Packet, journey: &Journey) {
    let (host, port) = (packet.source.ip(), packet.destination.port());
    let context = || format!("{packet:?}: {journey:?}");
    assert!(journey.deliveries.len() <= 1, "D2: {}", context());
    assert!(journey.hops <= world.nodes.len() + 3, "D3: {}", context());
    let service = world.objects.service(packet.destination.ip());
    // An ICMP error is addressed to no port.
    let has_port =
        |it: &Service| packet.kind == Kind::IcmpError || it.ports.contains(&(packet.protocol(), port));
    if !service.is_some_and(|it| it.admits(host) && has_port(it)) {
        assert!(
            journey.deliveries.is_empty(),
            "D10, a pod is reached: {}",
            context()
        );
        assert!(journey.records.is_empty(), "D10, a record is left: {}", context());
    }
    let is_own = |(set, element): &(Set, Element)| match element {
        Element::Flow(flow) => flow.client.ip() == host,
        Element::Client(subject) => subject.client == host,
        Element::Binding(client, _) => *client == host,
        // Any admitted client shows that the node's link works.
        _ => *set == Set::Strays,
    };
    assert!(journey.records.iter().all(is_own), "D11: {}", context());
}

/// Sends a packet from a host to a program on the node or to a pod, or from such a program to the host.
fn check_other_traffic(world: &mut World, node: usize, host: IpAddr) {
    let ways = [
        (host, address(node)),
        (address(node), host),
        (host, OTHER_POD.into()),
    ];
    let (source, destination) = *ways[..2 + usize::from(is_on_lan(host))]
        .choose(&mut world.random)
        .unwrap();
    let mut packet = arbitrary(source, (destination, PORT).into(), &mut world.random);
    // Only a deliberate copy has the 32 bits of a node's ID, or the probe port with the probes' sequence number.
    match &mut packet.payload {
        Payload::Probe(_, sender, _) => *sender = !*sender,
        Payload::ProbeReply => packet.source.set_port(PORT),
        _ => {}
    }
    let journey = if source == host {
        packet.ttl = packet.ttl.saturating_add((!is_on_lan(host)).into());
        world.launch(node, packet).take()
    } else {
        world.send(node, [(host, packet)]).take()
    };
    let ttl = packet.ttl - u8::from(!is_on_lan(host) || destination == OTHER_POD);
    let is_untouched = journey.received == [Packet { ttl, ..packet }] && journey.records.is_empty();
    assert!(
        is_untouched && !journey.is_untracked,
        "D12: {packet:?}: {journey:?}"
    );
}
