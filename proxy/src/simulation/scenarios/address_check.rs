//! The rules leave the speakers' address checks to kube-proxy, and nothing else.

use super::*;
use crate::rules::FIRST_CHECK_PORT;

fn check(source: IpAddr, vip: IpAddr) -> Packet {
    Packet {
        payload: Payload::Check,
        ..Packet::request((source, FIRST_CHECK_PORT).into(), (vip, PORT).into(), Kind::Syn)
    }
}

#[test]
fn a_check_is_masqueraded_where_it_enters_and_leaves_no_record() {
    for (network, pod) in [(0, 0), (0, 1), (0, 2), (20, 0), (20, 1)] {
        let (mut lan, vip) = (Lan::coarse(3), [10, network, 200, 1].into());
        for node in 0..3 {
            let second = interface(2, [10, 20, 0, node as u8 + 1].into());
            lan.world.machine(node).network.interfaces.push(second);
        }
        lan.edit(|service| (service.vip, service.has_affinity) = (vip, true));
        lan.set_pods(&[pod]);
        lan.run(10);
        assert_eq!(lan.port(0).step, Direct);
        let syn = check([10, network, 0, 2].into(), vip);
        let reset = Packet {
            kind: Kind::Reset,
            ..syn
        };
        let untracked = lan.send(reset);
        assert_eq!((untracked.nodes, untracked.records), (vec![0], vec![]));
        for packet in [syn, syn, reset] {
            let journey = lan.send(packet);
            assert!(matches!(journey.deliveries[..], [only] if only.node == 0 && only.is_masqueraded));
            assert_eq!(journey.has_reply(Kind::SynAck), packet == syn);
            assert_eq!(journey.records, []);
        }
    }
}

#[test]
fn a_failing_check_starts_no_trial() {
    for is_running in [true, false] {
        let mut lan = Lan::coarse(3);
        lan.set_pods(&[0]);
        (lan.pod(0).is_running, lan.pod(0).closed_ports) = (is_running, vec![8080, 8443]);
        for _ in 0..10 {
            lan.run(1);
            assert!(!lan.send(check(address(1), VIP)).has_reply(Kind::SynAck));
        }
        assert_eq!(lan.calls(0).trials, 0);
    }
}

#[test]
fn an_imitated_check_is_steered_and_filtered_like_any_syn() {
    let (mut lan, neighbor) = (Lan::coarse(3), [10, 0, 100, 1].into());
    let from_node = Packet {
        payload: Payload::Data,
        ..check(address(1), VIP)
    };
    for packet in [check(CLIENT, VIP), check(neighbor, VIP), from_node] {
        assert!(matches!(lan.send(packet).deliveries[..], [only] if !only.is_masqueraded));
    }
    let mut lan = Lan::coarse(3);
    lan.edit(|service| service.sources = vec!["10.3.0.0/16".parse().unwrap()]);
    lan.run(1);
    for source in [CLIENT, neighbor, address(1)] {
        let journey = lan.send(check(source, VIP));
        assert!(
            journey.deliveries.is_empty() && journey.records.is_empty(),
            "D10: {journey:?}"
        );
    }
}

#[test]
fn a_check_may_come_from_a_further_address_on_the_lan() {
    let (mut lan, further) = (Lan::coarse(2), interface(1, [10, 0, 7, 2].into()).addresses[0]);
    lan.world.machine(1).network.interfaces[0].addresses.push(further);
    lan.run(3);
    assert!(lan.send(check(further.addr(), VIP)).deliveries[0].is_masqueraded);
}
