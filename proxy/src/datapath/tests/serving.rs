//! A node gets new connections only while it can serve them, unless no other node can.

use ferrolb_runtime::index::Change;

use super::*;
use crate::cluster::Event;

/// The nodes whose pods the rules of `node` count as failing.
fn failing(lan: &Lan, node: usize) -> Vec<IpAddr> {
    let endpoints = lan.machine(node).ports[0].endpoints.clone();
    endpoints
        .iter()
        .filter(|pod| pod.is_failing)
        .map(|pod| pod.node)
        .collect()
}

#[test]
fn a_pod_that_refuses_or_vanishes_is_avoided_by_all_nodes_until_it_returns() {
    let symptoms: [fn(&mut fake::Machine) -> &mut bool; 3] = [
        |machine| &mut machine.refuses,
        |machine| &mut machine.is_pod_dead,
        |machine| &mut machine.has_no_route,
    ];
    for symptom in symptoms {
        let mut lan = Lan::steady(3);
        lan.machine(1)
            .clients
            .insert(fake::CLIENT.into(), fake::Behavior::Connects);
        lan.run(2);
        *symptom(&mut lan.machine(1)) = true;
        lan.run_for(TICK * 3);
        assert_eq!([0, 1, 2].map(|node| failing(&lan, node)), [[address(1)]; 3]);
        let attempts = Stale::Connecting("10.2.0.1:8080".parse().unwrap());
        assert!(lan.machine(1).forgotten.contains(&attempts));
        lan.run(60);
        assert_eq!(failing(&lan, 0), [address(1)]);
        *symptom(&mut lan.machine(1)) = false;
        lan.run(2);
        assert!(failing(&lan, 0).is_empty());
        assert_eq!(lan.steps, [Direct]);
    }
}

#[test]
fn a_pod_that_only_ignores_one_client_is_not_avoided() {
    let mut lan = Lan::steady(3);
    lan.machine(1).stalled = Some(FlowState::Unanswered);
    for _ in 0..40 {
        lan.run_for(TICK);
        assert!(failing(&lan, 1).is_empty());
    }
}

#[test]
fn a_node_is_on_standby_while_it_does_not_forward() {
    let mut lan = Lan::steady(3);
    for (off, expected) in [(vec![0], Heartbeat::Standby), (vec![7], Heartbeat::Current)] {
        lan.machine(0).network.not_forwarding = off;
        lan.run(2);
        assert_eq!(lan.heartbeat(0), expected);
    }
}

#[test]
fn a_proxy_steps_back_only_if_the_api_server_works_for_others() {
    for is_locked_out in [false, true] {
        let mut lan = Lan::steady(3);
        lan.absorb(Event::Slice(Change::Following(false)));
        lan.run(600);
        assert_eq!(lan.heartbeat(0), Heartbeat::Serving, "an outage");
        lan.machine(0).hears_current_proxy = !is_locked_out;
        lan.absorb(Event::Answered(is_locked_out));
        lan.run(3);
        assert_eq!(lan.heartbeat(0), Heartbeat::Standby);
        assert_eq!(lan.machine(0).standing, Some(Standing::Standby));
        lan.run(70);
        assert_eq!(lan.machine(0).standing, Some(Standing::Stale));
        lan.absorb(Event::Slice(Change::Following(true)));
        lan.run(1);
        assert_eq!(lan.heartbeat(0), Heartbeat::Current);
    }
}

#[test]
fn a_proxy_without_lists_keeps_the_previous_rules_in_force_during_an_outage() {
    let mut lan = Lan::steady(3);
    lan.forget_cluster();
    for (is_locked_out, expected) in [(false, &Permit::ALL[..]), (true, &[Permit::Established])] {
        lan.absorb(Event::Answered(is_locked_out));
        lan.run(1_000);
        lan.machine(0).inherited.clear();
        lan.run(11);
        assert_eq!(lan.machine(0).inherited, expected.iter().copied().collect());
    }
}

#[test]
fn a_node_whose_proxy_is_gone_is_left_to_kube_proxy_only_as_the_last_resort() {
    let mut lan = Lan::steady(3);
    (lan.nodes[2].is_hung, lan.nodes[2].is_expired) = (true, true);
    lan.run(5);
    assert_eq!(lan.machine(0).peers[&address(2)], PeerState::Expired);
    assert_eq!(lan.steps, [Direct]);
    lan.set_pods(&[2], &Value::Null);
    lan.run(1);
    assert_eq!(fallback(&lan), Some(Fallback::ProxyUnreachable("n2".into())));
    assert_eq!(
        lan.steps,
        [Direct],
        "the flows are steered to that node's kube-proxy"
    );
}

#[test]
fn a_dead_nodes_obstacle_does_not_count() {
    let mut lan = Lan::steady(3);
    lan.machine(2).obstacle = Some((Cause::NodeRoute, KubeProxy));
    lan.run(5);
    lan.nodes[2].is_silent = true;
    lan.run(1);
    assert_eq!(lan.steps, [Direct, KubeProxy, Direct]);
}

#[test]
fn a_fallback_bypasses_kube_proxy_while_a_pods_node_is_dead_or_hangs() {
    type Obstruct = fn(&mut Lan);
    let cases: [(Obstruct, &[usize]); 4] = [
        (
            |lan| lan.machine(1).obstacle = Some((Cause::NodeRoute, KubeProxy)),
            &[0],
        ),
        (|lan| lan.machine(0).path = Some(Cause::StatefulFirewall), &[0]),
        (|lan| lan.nodes[1].lacks_rules = true, &[0]),
        (
            |lan| lan.set_pods(&[0, 1, 2], &json!({"forZones": [{"name": "a"}]})),
            &[0, 1],
        ),
    ];
    for ((obstruct, expected), is_dead) in cases.into_iter().flat_map(|case| [(case, true), (case, false)]) {
        let mut lan = Lan::steady(3);
        obstruct(&mut lan);
        lan.run(130);
        assert_eq!(lan.steps, [Direct, KubeProxy]);
        (lan.nodes[2].is_silent, lan.nodes[2].is_hung) = (is_dead, !is_dead);
        lan.run(1);
        let endpoints = lan.machine(0).ports[0].endpoints.clone();
        let used = Vec::from_iter(endpoints.iter().filter(|pod| !pod.is_failing).map(|pod| pod.node));
        assert_eq!(used, Vec::from_iter(expected.iter().copied().map(address)));
        (lan.nodes[2].is_silent, lan.nodes[2].is_hung) = (false, false);
        lan.run(5);
        assert_eq!(lan.steps, [Direct, KubeProxy, Masquerade, KubeProxy]);
    }
}

#[test]
fn one_failing_client_does_not_send_the_others_to_dead_pods() {
    for state in [FlowState::Unanswered, FlowState::HalfOpen] {
        let mut lan = Lan::steady(3);
        (lan.nodes[1].is_silent, lan.nodes[2].is_silent) = (true, true);
        lan.run(10);
        lan.machine(0).stalled = Some(state);
        lan.run(30);
        lan.machine(0).stalled = None;
        assert_eq!(lan.steps, [Direct], "{state:?}");
        (lan.nodes[1].is_silent, lan.nodes[2].is_silent) = (false, false);
        lan.run(5);
        assert_eq!(
            lan.steps.last(),
            Some(&Direct),
            "{state:?}: a trial through a peer finds no obstacle"
        );
    }
}

#[test]
fn a_repair_forgets_the_flows_that_other_rules_left_without_a_reply() {
    let mut lan = Lan::steady(3);
    let flows = Stale::Unreplied(lan.machine(0).ports[0].frontend);
    for is_damaged in [false, true] {
        lan.machine(0).forgotten.clear();
        lan.machine(0).is_damaged = is_damaged;
        lan.run(2);
        assert_eq!(lan.machine(0).forgotten.contains(&flows), is_damaged);
    }
}

#[test]
fn a_second_interface_on_the_lan_is_steered_also_while_it_has_no_address() {
    let mut lan = Lan::steady(3);
    lan.machine(0)
        .network
        .interfaces
        .push(interface(1, [10, 0, 0, 99].into()));
    lan.run(2);
    assert_eq!(lan.report(0).1.interfaces, ["eth0", "eth1"]);
    lan.machine(0).network.interfaces.pop();
    lan.run(2);
    assert_eq!(lan.machine(0).host.as_ref().unwrap().away, [1]);
}

#[test]
fn a_peer_steers_for_this_node_only_once_its_path_is_proven() {
    for path in [None, Some(Cause::StatefulFirewall)] {
        let mut lan = Lan::new(2);
        lan.machine(0).path = path;
        for lacks_rules in [true, false] {
            lan.nodes[1].lacks_rules = lacks_rules;
            for _ in 0..20 {
                lan.run_for(TICK);
                assert!(path.is_none() || lan.machine(0).delegates.is_empty());
            }
        }
        assert_eq!(lan.machine(0).delegates == [address(1)], path.is_none());
    }
}
