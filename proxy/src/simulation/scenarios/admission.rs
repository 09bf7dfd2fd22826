//! The rules admit only what kube-proxy would.

use super::*;
use crate::backend::probe::ProbeKind;
use crate::rules::{Phase, Set};
use crate::simulation::proxy::PROBE_PORT;
use crate::steering::ids::node_id;
use crate::steering::{Permit, Protocol};

/// The client knows the ports of the trials that imitated it before the source ranges changed.
#[test]
fn a_denied_client_can_neither_copy_nor_continue_a_trial() {
    let mut lan = Lan::steady(3);
    lan.set_clients(1, [CLIENT], Some(LosesPackets));
    lan.run(2);
    lan.edit(|service| service.sources = vec!["10.3.0.0/16".parse().unwrap()]);
    lan.run_for(TICK);
    let mut trials = Vec::from_iter(lan.world.machine(1).conntrack.keys().copied());
    trials.retain(|flow| flow.client.ip() == CLIENT && flow.frontend.port == PROBE_PORT);
    assert!(!trials.is_empty());
    let copy = Payload::Probe(ProbeKind::Direct, node_id(address(1)), 1);
    for source in trials
        .iter()
        .map(|flow| flow.client)
        .chain([(CLIENT, 50_000).into()])
    {
        for (entry, phase) in [(0, Phase::Probe), (1, Phase::Returned), (1, Phase::Direct)] {
            for (kind, payload) in [
                (Kind::Syn, copy),
                (Kind::Segment, copy),
                (Kind::Segment, Payload::Data),
            ] {
                let (destination, ttl) = ((VIP, PROBE_PORT).into(), phase as u8 + 1);
                let journey = lan.world.enter(
                    entry,
                    Packet {
                        source,
                        destination,
                        kind,
                        ttl,
                        payload,
                    },
                );
                assert!(
                    journey.deliveries.is_empty() && journey.records.is_empty(),
                    "D10: {journey:?}"
                );
            }
        }
    }
}

#[test]
fn a_packet_for_a_closed_port_does_not_return_to_the_router() {
    let (mut lan, vip) = (Lan::steady(2), [10, 1, 200, 1].into());
    lan.edit(|service| service.vip = vip);
    lan.world
        .edit(|objects| (objects.owner, objects.has_bgp_peer) = (None, true));
    lan.run(1);
    let journey = lan.send(Packet::request(
        (CLIENT, 2000).into(),
        (vip, 81).into(),
        Kind::Syn,
    ));
    assert_eq!(journey.routed, (1, 0), "D13");
}

#[test]
fn rules_without_a_proxy_leave_first_new_flows_and_then_all_to_kube_proxy() {
    let mut lan = Lan::coarse(2).with_udp();
    let (segment, datagram) = (lan.connect(1), lan.request(1, CLIENT, Kind::Datagram));
    lan.world.nodes.iter_mut().for_each(|node| node.proxy = None);
    let is_left = |lan: &mut Lan, packet| matches!(lan.send(packet).deliveries[..], [only] if only.node == 0 && only.is_masqueraded);
    for (permit, is_established_left) in [(Permit::New, false), (Permit::Established, true)] {
        while lan
            .world
            .machine(0)
            .netfilter
            .list(Set::Permit(permit), lan.world.now)
            .count()
            > 0
        {
            lan.send(datagram);
            assert!(!is_left(&mut lan, segment));
            lan.run(5);
        }
        for kind in [Kind::Syn, Kind::Datagram] {
            let packet = lan.request(1, CLIENT, kind);
            assert!(is_left(&mut lan, packet));
        }
        assert_eq!(is_left(&mut lan, segment), is_established_left);
    }
    for ttl in [64, Phase::Notice as u8 + 1] {
        assert_eq!(lan.send(Packet { ttl, ..datagram }).records, []);
    }
}

#[test]
fn an_isolated_node_delivers_no_notice() {
    for has_steered in [true, false] {
        let mut lan = if has_steered { Lan::steady(3) } else { Lan::new(3) };
        lan.edit(|service| service.ports = &[(Protocol::Udp, PORT)]);
        lan.set_pods(&[1, 2]);
        lan.faults(0).path = Some(Cause::SourceFilter);
        lan.run(if has_steered { 1 } else { 6 });
        lan.world.watch_delay = SECOND;
        for _ in 0..40 {
            let datagram = lan.request(0, CLIENT, Kind::Datagram);
            assert_eq!(lan.world.enter(1, datagram).deliveries.len(), 1, "D2");
            lan.run_for(TICK);
        }
        assert!(lan.report(0).1.all.is_some());
    }
}
