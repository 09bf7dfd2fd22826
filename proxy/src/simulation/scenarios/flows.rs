//! Flows keep their pods and take short ways.

use std::net::Ipv4Addr;
use std::ops::Range;

use ferrolb_core::net::address::Family;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::rules::Set;
use crate::rules::plan::fixtures;
use crate::simulation::api::{DNS_PORT, Objects, Service};
use crate::simulation::netfilter::Element;
use crate::simulation::proxy::ROUND;
use crate::simulation::world::World;

/// The second Service has session affinity.
const VIPS: [IpAddr; 2] = [VIP, IpAddr::V4(Ipv4Addr::new(10, 0, 200, 2))];

/// The next packet of a flow, and its pod.
type Held = (Packet, IpAddr);

fn steady(nodes: usize, pods: &[usize]) -> World {
    let sticky = Service {
        has_affinity: true,
        ..Service::new("sticky", VIPS[1])
    };
    let objects = Objects {
        services: vec![Service::new("web", VIP), sticky],
        ..Objects::default()
    };
    let mut world = World::new(nodes, pods, objects, StdRng::seed_from_u64(0));
    world.start_proxies();
    world.run(SECOND * 6);
    world
}

fn request(client: usize, (vip, port): (IpAddr, u16), kind: Kind) -> Packet {
    Packet::request(
        (fixtures::address(Family::V4, 3, client), 2000).into(),
        (vip, port).into(),
        kind,
    )
}

/// Sends one packet of each of some connections and UDP flows. Those with session affinity go on as new flows.
fn open(world: &mut World, entry: usize, clients: Range<usize>) -> Vec<Held> {
    let open = |client: usize| {
        let mut packet = request(
            client,
            (VIPS[client % 2], PORT),
            [Kind::Syn, Kind::Datagram][client / 2 % 2],
        );
        let journey = world.enter(entry, packet);
        assert!(journey.hops <= 1, "D7: {journey:?}");
        assert!(
            matches!(journey.deliveries[..], [only] if !only.is_masqueraded),
            "D4: {journey:?}"
        );
        if packet.kind == Kind::Syn && packet.destination.ip() == VIPS[0] {
            packet.kind = Kind::Segment;
        }
        (packet, journey.deliveries[0].pod)
    };
    clients.map(open).collect()
}

/// Checks that all reach their pods, and returns the most hops.
fn resume(world: &mut World, entry: usize, held: &mut [Held]) -> usize {
    let resume = |(packet, pod): &mut Held| {
        if packet.destination.ip() == VIPS[1] {
            packet.source.set_port(packet.source.port() + 1);
        }
        let journey = world.enter(entry, *packet);
        assert!(
            matches!(journey.deliveries[..], [only] if only.pod == *pod),
            "D1: {packet:?} of {pod}: {journey:?}"
        );
        journey.hops
    };
    held.iter_mut().map(resume).max().unwrap()
}

#[test]
fn silent_flows_and_clients_keep_their_pods_through_a_scale_up_and_a_move() {
    for entry in 0..5 {
        let mut world = steady(5, &[1, 2]);
        let mut held = open(&mut world, 0, 0..80);
        world.add_pod(3);
        world.run(SECOND * 2);
        let first = resume(&mut world, entry, &mut held);
        assert!(first <= 1 || entry != 0, "D7");
        assert!(resume(&mut world, entry, &mut held) <= 2, "D8");
        open(&mut world, entry, 80..160);
    }
}

#[test]
fn a_udp_flow_that_only_its_server_keeps_alive_keeps_its_pod() {
    let mut world = steady(3, &[0, 1]);
    let mut held = open(&mut world, 0, 0..80);
    for node in &world.nodes {
        let conntrack = &mut node.machine.borrow_mut().conntrack;
        conntrack
            .values_mut()
            .for_each(|(entry, life)| (entry.is_assured, life.end) = (true, Duration::MAX));
    }
    world.run(SECOND * 40);
    world.add_pod(2);
    world.run(SECOND * 150);
    resume(&mut world, 0, &mut held);
}

#[test]
fn an_owner_whose_proxy_has_stopped_keeps_sending_established_flows_directly() {
    let mut world = steady(4, &[2, 3]);
    world.edit(|objects| objects.owner = Some(0));
    let mut held = open(&mut world, 0, 0..80);
    held.retain(|(packet, _)| packet.destination.ip() == VIPS[0]);
    world.nodes[0].proxy = None;
    world.run(SECOND * 2);
    assert_eq!(resume(&mut world, 0, &mut held), 1);
}

#[test]
fn a_new_udp_flow_that_falls_silent_waits_for_its_node_throughout_the_grace_period() {
    let mut world = steady(3, &[0, 1, 2]);
    let mut held = open(&mut world, 0, 0..80);
    held.retain(|(packet, _)| packet.kind == Kind::Datagram && packet.destination.ip() == VIPS[0]);
    world.run(SECOND);
    world.nodes[1].power = Power::Paused;
    world.run(GRACE * 9 / 10);
    let waiting = held
        .iter()
        .filter(|(packet, _)| world.enter(0, *packet).deliveries.is_empty());
    assert_ne!(waiting.count(), 0);
    world.nodes[1].power = Power::On;
    world.run(SECOND * 3);
    resume(&mut world, 0, &mut held);
}

#[test]
fn a_client_returns_to_its_pod_after_a_pause() {
    let mut world = steady(3, &[0, 1, 2]);
    let mut held = open(&mut world, 0, 0..80);
    held.retain(|(packet, _)| packet.kind == Kind::Syn);
    world.nodes[0].power = Power::Paused;
    world.run(SECOND * 2);
    for (mut packet, _) in held.clone() {
        packet.source.set_port(3000);
        for kind in [Kind::Syn, Kind::Datagram] {
            assert_eq!(world.enter(1, Packet { kind, ..packet }).deliveries.len(), 1);
        }
    }
    world.nodes[0].power = Power::On;
    world.run(SECOND * 3);
    for entry in 0..3 {
        resume(&mut world, entry, &mut held);
    }
}

#[test]
fn a_full_conntrack_table_stops_no_established_flow() {
    let mut world = steady(3, &[0, 1, 2]);
    let mut held = open(&mut world, 0, 0..80);
    held.retain(|(packet, _)| packet.destination.ip() == VIPS[0]);
    world.machine(0).faults.is_conntrack_full = true;
    world.run(GRACE * 2);
    for entry in [0, 1] {
        assert_eq!(resume(&mut world, entry, &mut held), 1);
    }
}

/// On another port than that of DNS, a source port that is soon used again looks like a session.
#[test]
fn a_resolver_that_reuses_its_ports_does_not_wait_for_a_dead_node() {
    for (port, source_ports) in [(DNS_PORT, 100), (PORT, 60_000)] {
        let mut world = steady(3, &[0, 1, 2]);
        let failing = |world: &mut World, length: Duration| {
            let (lookups, mut failed) = (length.div_duration_f64(ROUND) as u32 * 8, 0);
            for lookup in 0..lookups {
                if lookup % 8 == 0 {
                    world.step();
                }
                let mut packet = request(0, (VIPS[0], port), Kind::Datagram);
                packet
                    .source
                    .set_port(1024 + world.random.random_range(0..source_ports));
                failed += u32::from((0..2).any(|_| world.enter(0, packet).received.is_empty()));
            }
            f64::from(failed) / f64::from(lookups)
        };
        failing(&mut world, SECOND * 60);
        world.cut_power(2);
        assert!(failing(&mut world, SECOND) > 0.0);
        let share = failing(&mut world, GRACE - SECOND);
        assert!(share < 0.02, "port {port}: {share}");
    }
}

#[test]
fn a_cluster_of_40_nodes_behaves_like_one_of_three() {
    compare_with_three_nodes(40);
}

mod full {
    use super::*;

    #[test]
    fn a_cluster_of_250_nodes_behaves_like_one_of_three() {
        compare_with_three_nodes(250);
    }
}

fn compare_with_three_nodes(nodes: usize) {
    let [small, large] = [3, nodes].map(|nodes| {
        let (owner, next, last) = (nodes / 2, 0, nodes - 1);
        let mut world = steady(nodes, &[owner, last]);
        let before = world.network.frames;
        world.run(SECOND);
        let idle = (world.network.frames - before) as f64 / nodes as f64;
        let mut held = open(&mut world, owner, 0..80);
        held.retain(|(_, pod)| world.pods[pod].node == last);
        world.cut_power(owner);
        world.run(SECOND / 2 - ROUND);
        assert_eq!(resume(&mut world, next, &mut held), 1);
        open(&mut world, next, 80..160);
        idle
    });
    assert!(
        large <= small * 2.0,
        "{large} frames a second and node, and {small} of three"
    );
}

#[test]
fn a_connection_that_kube_proxy_took_during_a_pause_of_the_only_pod_survives_a_move() {
    let mut lan = Lan::steady(3);
    lan.set_pods(&[2]);
    lan.run(20);
    lan.world.nodes[2].power = Power::Paused;
    lan.run(1);
    let syn = lan.request(2, CLIENT, Kind::Syn);
    lan.send(syn);
    lan.world.nodes[2].power = Power::On;
    let home = lan.send(syn).deliveries[0];
    lan.run(1);
    assert_eq!(
        lan.world
            .enter(
                1,
                Packet {
                    kind: Kind::Segment,
                    ..syn
                }
            )
            .deliveries,
        [home]
    );
}

#[test]
fn each_full_set_is_reported() {
    let mut world = steady(3, &[1, 2]);
    let reported = |world: &World, node| {
        let machine = world.machine(node);
        let full = Vec::from_iter(
            machine
                .netfilter
                .list(Set::Overflows, world.now)
                .map(|(it, _)| it),
        );
        let all = Set::BOUNDED.into_iter().zip(0..);
        Vec::from_iter(
            all.filter(|(_, at)| full.contains(&Element::Number(*at)))
                .map(|(set, _)| set),
        )
    };
    (0..2).for_each(|node| world.machine(node).netfilter.is_full = true);
    let mut held = open(&mut world, 0, 0..40);
    world.run(SECOND * 2);
    resume(&mut world, 0, &mut held);
    assert_eq!(reported(&world, 0), [Set::Connections, Set::Recent, Set::Clients]);
    assert_eq!(
        reported(&world, 1),
        [
            Set::Bindings,
            Set::Sessions,
            Set::Throttled,
            Set::Recent,
            Set::Clients
        ]
    );
}
