//! A node gets new connections only while it can serve them, unless no other node can.

use ferrolb_runtime::index::Change;

use super::*;
use crate::cluster::Event;
use crate::rules::{Key, Set};
use crate::simulation::netfilter::INTERFACE;
use crate::steering::{Heartbeat, Permit, Standing};

/// The nodes whose pods the rules of `node` count as failing.
fn failing(lan: &Lan, node: usize) -> Vec<IpAddr> {
    let endpoints = lan.port(node).endpoints;
    endpoints
        .iter()
        .filter(|pod| pod.is_failing)
        .map(|pod| pod.node)
        .collect()
}

#[test]
fn a_pod_that_refuses_or_vanishes_is_avoided_by_all_nodes_until_it_returns() {
    let symptoms: [fn(&mut Lan, bool); 3] = [
        |lan, is_present| lan.pod(1).closed_ports = if is_present { vec![8080, 8443] } else { Vec::new() },
        |lan, is_present| lan.pod(1).is_running = !is_present,
        |lan, is_present| lan.faults(1).has_no_pod_route = is_present,
    ];
    for symptom in symptoms {
        let mut lan = Lan::steady(3);
        lan.connect(1);
        lan.run(2);
        symptom(&mut lan, true);
        lan.set_clients(1, [CLIENT], Some(Connects));
        lan.run_for(TICK * 3);
        assert_eq!([0, 1, 2].map(|node| failing(&lan, node)), [[address(1)]; 3]);
        let attempts = Stale::Connecting("10.2.0.2:8080".parse().unwrap());
        assert!(lan.calls(1).forgotten.contains(&attempts));
        lan.run(60);
        assert_eq!(failing(&lan, 0), [address(1)]);
        symptom(&mut lan, false);
        lan.run(2);
        assert!(failing(&lan, 0).is_empty());
        assert_eq!(lan.steps, [Direct]);
    }
}

#[test]
fn a_pod_that_only_ignores_one_client_is_not_avoided() {
    let mut lan = Lan::steady(3);
    lan.set_clients(1, [CLIENT], Some(LosesPackets));
    for _ in 0..40 {
        lan.run_for(TICK);
        assert!(failing(&lan, 1).is_empty());
    }
}

#[test]
fn a_node_is_on_standby_while_it_does_not_forward() {
    let mut lan = Lan::steady(3);
    for (off, expected) in [
        (vec![INTERFACE], Heartbeat::Standby),
        (vec![7], Heartbeat::Current),
    ] {
        lan.world.machine(0).network.not_forwarding = off;
        lan.run(2);
        assert_eq!(lan.heartbeat(0), expected);
    }
}

#[test]
fn a_proxy_steps_back_only_if_the_api_server_works_for_others() {
    for is_locked_out in [false, true] {
        let mut lan = Lan::coarse(3);
        for node in 0..3 {
            lan.proxy(node)
                .cluster
                .absorb(Event::Slice(Change::Following(false)));
        }
        lan.run(sized(80, 600));
        assert_eq!(lan.heartbeat(0), Heartbeat::Serving, "an outage");
        lan.proxy(1)
            .cluster
            .absorb(Event::Slice(Change::Following(!is_locked_out)));
        lan.proxy(0).cluster.absorb(Event::Answered(is_locked_out));
        lan.run(3);
        assert_eq!(lan.heartbeat(0), Heartbeat::Standby);
        assert_eq!(lan.calls(0).standing, Some(Standing::Standby));
        lan.run(70);
        assert_eq!(lan.calls(0).standing, Some(Standing::Stale));
        lan.proxy(0).cluster.absorb(Event::Slice(Change::Following(true)));
        lan.run(1);
        assert_eq!(lan.heartbeat(0), Heartbeat::Current);
    }
}

#[test]
fn a_proxy_without_lists_keeps_the_previous_rules_in_force_during_an_outage() {
    let mut lan = Lan::coarse(3);
    for node in 0..3 {
        lan.restart(node);
        lan.proxy(node).watches.clear();
    }
    for (is_locked_out, expected) in [(false, &Permit::ALL[..]), (true, &[Permit::Established])] {
        lan.proxy(0).cluster.absorb(Event::Answered(is_locked_out));
        lan.run(1_000);
        let machine = lan.world.machine(0);
        let is_valid =
            |permit: &Permit| machine.netfilter.list(Set::Permit(*permit), machine.now).count() > 0;
        assert_eq!(Vec::from_iter(Permit::ALL.into_iter().filter(is_valid)), expected);
    }
}

#[test]
fn a_node_whose_proxy_is_gone_is_left_to_kube_proxy_only_as_the_last_resort() {
    let mut lan = Lan::steady(3);
    lan.world.nodes[2].proxy = None;
    lan.run_for(Permit::New.duration());
    lan.run(5);
    assert_eq!(lan.calls(0).peers[&address(2)], PeerState::Expired);
    assert_eq!(lan.steps, [Direct]);
    lan.set_pods(&[2]);
    lan.run(1);
    assert_eq!(lan.fallback(), Some(Fallback::ProxyUnreachable("n2".into())));
    assert_eq!(
        lan.steps,
        [Direct],
        "the flows are steered to that node's kube-proxy"
    );
}

#[test]
fn a_dead_nodes_obstacle_does_not_count() {
    let mut lan = Lan::steady(3);
    lan.obstruct(2, Cause::NodeRoute, KubeProxy);
    lan.run(5);
    lan.faults(2).is_detached = true;
    lan.run(1);
    assert_eq!(lan.steps, [Direct, KubeProxy, Direct]);
}

#[test]
fn a_fallback_bypasses_kube_proxy_while_a_pods_node_is_dead_or_hangs() {
    type Obstruct = fn(&mut Lan);
    let cases: [(Obstruct, &[usize]); 4] = [
        (|lan| lan.obstruct(1, Cause::NodeRoute, KubeProxy), &[0]),
        (|lan| lan.faults(0).path = Some(Cause::StatefulFirewall), &[0]),
        (|lan| lan.faults(1).refuses_probes = true, &[0]),
        (|lan| lan.edit(|service| service.has_hints = true), &[0, 1]),
    ];
    for ((obstruct, expected), is_dead) in cases.into_iter().flat_map(|case| [(case, true), (case, false)]) {
        let mut lan = Lan::steady(3);
        obstruct(&mut lan);
        let is_slow = lan.faults(1).refuses_probes;
        lan.run(if is_slow { 130 } else { sized(15, 130) });
        assert_eq!(lan.steps, [Direct, KubeProxy]);
        (lan.faults(2).is_detached, lan.world.nodes[2].is_hung) = (is_dead, !is_dead);
        lan.run(1);
        let endpoints = lan.port(0).endpoints;
        let used = Vec::from_iter(endpoints.iter().filter(|pod| !pod.is_failing).map(|pod| pod.node));
        assert_eq!(used, Vec::from_iter(expected.iter().copied().map(address)));
        (lan.faults(2).is_detached, lan.world.nodes[2].is_hung) = (false, false);
        lan.run(5);
        assert_eq!(lan.steps, [Direct, KubeProxy, Masquerade, KubeProxy]);
    }
}

#[test]
fn one_failing_client_does_not_send_the_others_to_dead_pods() {
    for behavior in [LosesPackets, Vanishes] {
        let mut lan = Lan::steady(3);
        (lan.faults(1).is_detached, lan.faults(2).is_detached) = (true, true);
        lan.run(10);
        lan.set_clients(0, [CLIENT], Some(behavior));
        lan.run(30);
        lan.set_clients(0, [CLIENT], None);
        assert_eq!(lan.steps, [Direct], "{behavior:?}");
        (lan.faults(1).is_detached, lan.faults(2).is_detached) = (false, false);
        lan.run(5);
        assert_eq!(
            lan.steps.last(),
            Some(&Direct),
            "{behavior:?}: a trial through a peer finds no obstacle"
        );
    }
}

#[test]
fn a_repair_forgets_the_flows_that_other_rules_left_without_a_reply() {
    let mut lan = Lan::steady(3);
    let flows = Stale::Unreplied(lan.port(0).frontend);
    for is_damaged in [false, true] {
        lan.calls(0).forgotten.clear();
        lan.world.machine(0).netfilter.steering.take_if(|_| is_damaged);
        lan.run(2);
        assert_eq!(lan.calls(0).forgotten.contains(&flows), is_damaged);
    }
}

#[test]
fn a_second_interface_on_the_lan_is_steered_also_while_it_has_no_address() {
    let mut lan = Lan::steady(3);
    lan.world
        .machine(0)
        .network
        .interfaces
        .push(interface(2, [10, 0, 0, 99].into()));
    lan.run(2);
    assert_eq!(lan.report(0).1.interfaces, ["eth0", "eth1"]);
    lan.world.machine(0).network.interfaces.pop();
    lan.run(2);
    let rules = lan.world.machine(0).netfilter.steering.clone().unwrap();
    assert!(
        rules
            .elements(Set::Permit(Permit::New))
            .contains_key(&Key::Number(2))
    );
}

#[test]
fn a_peer_steers_for_this_node_only_once_its_path_is_proven() {
    for path in [None, Some(Cause::StatefulFirewall)] {
        let mut lan = Lan::new(2);
        lan.faults(0).path = path;
        for lacks_rules in [true, false] {
            lan.faults(1).refuses_probes = lacks_rules;
            for _ in 0..20 {
                lan.run_for(TICK);
                assert!(path.is_none() || lan.calls(0).delegation_targets.is_empty());
            }
        }
        assert_eq!(lan.calls(0).delegation_targets == [address(1)], path.is_none());
    }
}
