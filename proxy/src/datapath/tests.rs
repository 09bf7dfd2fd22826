//! The state machine against a fake back end, in virtual time.

mod fake;
mod isolation;
mod lan;
mod serving;

use ferrolb_crds::datapath::Step::{Direct, KubeProxy, Masquerade};
use ferrolb_crds::datapath::{Cause, Step, StepDown};
use serde_json::{Value, json};

use self::fake::CLIENT;
use self::lan::{GRACE, Lan, address, interface};
use super::*;
use crate::backend::{FlowState, Stale};
use crate::health::TICK;
use crate::steering::Permit;
use crate::steering::peers::PeerState;

const PATH_CAUSES: [Cause; 4] = [
    Cause::StatefulFirewall,
    Cause::SourceFilter,
    Cause::OutputFilter,
    Cause::ProbesUnavailable,
];

fn down(step: Step, cause: Cause, node: &str) -> Option<StepDown> {
    Some(StepDown::new(step, cause, node))
}

fn fallback(lan: &Lan) -> Option<Fallback> {
    match lan.report(0).0 {
        FamilyReport::Unavailable(reason) => Some(reason),
        FamilyReport::Steering { fallbacks, .. } => fallbacks.get("shop/web").cloned(),
    }
}

fn has_forgotten_closed(lan: &Lan) -> bool {
    lan.machine(0)
        .forgotten
        .contains(&Stale::Closed([10, 0, 0, 200].into()))
}

#[test]
fn a_path_that_is_blocked_at_the_start_never_gets_traffic() {
    for (cause, node) in PATH_CAUSES.into_iter().zip(["n1", "n1", "n0", "n0"]) {
        let mut lan = Lan::new(3);
        lan.machine(0).path = Some(cause);
        lan.run(60);
        assert_eq!(lan.steps, [KubeProxy]);
        assert_eq!(lan.step_down(), down(KubeProxy, cause, node));
        assert_eq!(lan.machine(0).ports, [], "no segment is searched for either");
    }
}

#[test]
fn a_path_that_is_blocked_later_steps_down_in_time_and_up_again() {
    for cause in PATH_CAUSES {
        let mut lan = Lan::steady(3);
        lan.machine(0).path = Some(cause);
        lan.run(8);
        assert_eq!(lan.step_down().map(|down| down.cause), Some(cause));
        assert_eq!(
            lan.machine(0).ports.len(),
            2,
            "established connections are still steered"
        );
        lan.machine(0).path = None;
        lan.run(12);
        assert_eq!(lan.steps, [Direct, KubeProxy, Direct]);
    }
}

#[test]
fn an_output_filter_is_named_although_it_hides_the_peers_rules() {
    let mut lan = Lan::new(2);
    lan.nodes[1].lacks_rules = true;
    lan.machine(0).path = Some(Cause::OutputFilter);
    lan.run(10);
    assert_eq!(lan.step_down(), down(KubeProxy, Cause::OutputFilter, "n0"));
    lan.machine(0).path = Some(Cause::SourceFilter);
    lan.run(15);
    assert_eq!(lan.step_down(), None);
    assert_eq!(fallback(&lan), Some(Fallback::ProxyUnreachable("n1".into())));
}

/// kube-proxy would use the booting node's pods, and has no rules yet if this node has just booted too.
#[test]
fn a_proxy_that_starts_while_a_peer_boots_gives_it_two_minutes() {
    let mut lan = Lan::steady(3);
    (lan.nodes[1].lacks_rules, lan.nodes[1].is_hung) = (true, true);
    lan.restart(0);
    lan.run(115);
    assert_eq!(lan.steps, [Direct]);
    lan.run(10);
    assert_eq!(fallback(&lan), Some(Fallback::ProxyUnreachable("n1".into())));
    lan.restart(0);
    lan.run(10);
    assert_eq!(
        lan.steps,
        [Direct, KubeProxy],
        "the peer gets that time only once"
    );
}

#[test]
fn a_restarted_proxy_does_not_wait_for_a_peer_that_it_could_never_reach() {
    let causes: [fn(&mut Lan); 3] = [
        |lan| lan.nodes[1].is_hung = true,
        |lan| lan.machine(0).path = Some(Cause::OutputFilter),
        |lan| lan.machine(0).network.interfaces[0].addresses = vec!["10.0.0.1/31".parse().unwrap()],
    ];
    for cause in causes {
        let mut lan = Lan::new(2);
        lan.nodes[1].lacks_rules = true;
        cause(&mut lan);
        lan.run(10);
        lan.restart(0);
        lan.run(10);
        assert_eq!(lan.steps, [KubeProxy]);
    }
}

#[test]
fn an_obstacle_ends_as_quickly_after_many_relapses() {
    for is_on_path in [true, false] {
        let mut lan = Lan::steady(3);
        for is_present in [true, false].repeat(20) {
            lan.machine(0).path = (is_present && is_on_path).then_some(Cause::SourceFilter);
            lan.machine(1).obstacle = (is_present && !is_on_path).then_some((Cause::PodRoute, Masquerade));
            lan.run(10);
            assert_eq!(lan.step_down().is_some(), is_present);
        }
    }
}

#[test]
fn loss_silence_and_restarts_change_no_step() {
    let mut lan = Lan::steady(3);
    lan.machine(0).loss = 30;
    lan.machine(0).stalled = Some(FlowState::Unanswered);
    lan.run(600);
    lan.machine(0).stalled = None;
    lan.machine(0).loss = 100;
    lan.nodes[0].is_silent = true;
    lan.run(60);
    (lan.machine(0).loss, lan.nodes[0].is_silent) = (0, false);
    for node in 0..3 {
        lan.restart(node);
        lan.run(5);
    }
    assert_eq!(lan.steps, [Direct]);
}

#[test]
fn an_obstacle_on_a_pods_node_lowers_the_service_everywhere_until_it_is_gone() {
    for (cause, works, policy, step) in [
        (Cause::ForwardFilter, Masquerade, "Cluster", Masquerade),
        (Cause::ForwardFilter, Masquerade, "Local", KubeProxy),
        (Cause::ForwardFilter, KubeProxy, "Cluster", KubeProxy),
        (Cause::PodRoute, Masquerade, "Cluster", Masquerade),
        (Cause::NodeRoute, KubeProxy, "Cluster", KubeProxy),
    ] {
        let mut lan = Lan::steady(3);
        lan.set_service("10.0.0.200", &json!({}), policy);
        lan.machine(2).obstacle = Some((cause, works));
        lan.run(5);
        assert_eq!(
            lan.machine(2).step(CLIENT.into()),
            step,
            "the client does not wait for the Service"
        );
        lan.run(5);
        assert_eq!(lan.step_down(), down(step, cause, "n2"));
        assert_eq!(lan.machine(0).ports[0].step, step);
        let is_client = |flows: &Stale| matches!(flows, Stale::Client(_, client) | Stale::UnansweredClient(_, client) if *client == IpAddr::from(CLIENT));
        assert!(
            lan.machine(2).forgotten.iter().any(is_client),
            "the client's flows get the new step"
        );
        lan.run(700);
        lan.restart(2);
        lan.run(30);
        lan.machine(2).obstacle = None;
        lan.run(13);
        assert_eq!(lan.steps, [Direct, step, Direct], "{cause:?} under {policy}");
    }
}

#[test]
fn a_service_stays_down_until_the_obstacle_has_left_every_node() {
    let mut lan = Lan::steady(3);
    lan.machine(2).obstacle = Some((Cause::ForwardFilter, Masquerade));
    lan.run(10);
    // No client meets this one, because all are masqueraded.
    lan.machine(1).obstacle = Some((Cause::ForwardFilter, Masquerade));
    lan.run(15);
    lan.machine(2).obstacle = None;
    lan.run(60);
    assert_eq!(lan.steps, [Direct, Masquerade]);
    assert_eq!(lan.step_down(), down(Masquerade, Cause::ForwardFilter, "n1"));
}

#[test]
fn a_pod_that_ignores_a_client_or_answers_nobody_causes_no_step_down() {
    for is_pod_dead in [false, true] {
        let mut lan = Lan::steady(3);
        lan.machine(0).stalled = Some(FlowState::Unanswered);
        lan.machine(0).is_pod_dead = is_pod_dead;
        lan.run(120);
        assert_eq!(lan.steps, [Direct]);
    }
}

#[test]
fn flows_that_keep_failing_where_probes_cannot_tell_change_no_step() {
    for (nodes, state) in [(3, FlowState::HalfOpen), (1, FlowState::Unanswered)] {
        let mut lan = Lan::steady(nodes);
        lan.machine(0).stalled = Some(state);
        lan.run(120);
        assert_eq!((lan.step_down(), lan.steps), (None, vec![Direct]));
    }
}

#[test]
fn obstacles_are_tried_without_a_peer_and_behind_a_firewall_that_admits_one_port() {
    for nodes in [1, 3] {
        let mut lan = Lan::steady(nodes);
        lan.machine(0).open_port = Some(443);
        lan.machine(0).obstacle = Some((Cause::PodRoute, Masquerade));
        lan.run(6);
        assert_eq!(lan.steps, [Direct, Masquerade]);
        lan.run(1_300);
        assert_eq!(lan.step_down(), down(Masquerade, Cause::PodRoute, "n0"));
        lan.machine(0).obstacle = None;
        lan.run(20);
        assert_eq!(lan.steps, [Direct, Masquerade, Direct]);
    }
}

#[test]
fn a_blocked_path_does_not_count_while_its_node_is_dead() {
    let mut lan = Lan::new(2);
    lan.machine(0).path = Some(Cause::StatefulFirewall);
    lan.run(5);
    lan.nodes[1].is_silent = true;
    lan.run(6);
    assert_eq!(lan.steps, [KubeProxy, Masquerade, Direct]);
    lan.nodes[1].is_silent = false;
    lan.run_for(TICK * 2);
    assert_eq!(lan.steps, [KubeProxy, Masquerade, Direct, KubeProxy]);
}

#[test]
fn a_step_down_spares_a_flow_that_has_had_replies() {
    let mut lan = Lan::steady(3);
    lan.machine(0).obstacle = Some((Cause::ForwardFilter, Masquerade));
    lan.run(5);
    for (state, is_forgotten) in [(FlowState::HalfOpen, false), (FlowState::Unanswered, true)] {
        lan.machine(0).forgotten.clear();
        lan.machine(0).reports_unanswered = true;
        lan.machine(0).stalled = Some(state);
        lan.run(3);
        let has_flow = lan
            .machine(0)
            .forgotten
            .iter()
            .any(|flows| matches!(flows, Stale::Direct(_)));
        assert_eq!(has_flow, is_forgotten);
    }
}

#[test]
fn a_pin_overrides_obstacles_but_not_the_traffic_policy() {
    let mut lan = Lan::new(3);
    lan.machine(0).path = Some(Cause::StatefulFirewall);
    for (pin, policy, step) in [
        ("direct", "Cluster", Direct),
        ("masquerade", "Cluster", Masquerade),
        ("masquerade", "Local", KubeProxy),
    ] {
        lan.set_service("10.0.0.200", &json!({"ferrolb.io/datapath": pin}), policy);
        lan.run(5);
        assert_eq!(lan.steps.last(), Some(&step));
        assert_eq!(
            lan.step_down().unwrap().cause == Cause::Pinned,
            policy == "Cluster"
        );
    }
}

#[test]
fn topology_hints_leave_a_service_of_policy_cluster_to_kube_proxy() {
    let mut lan = Lan::steady(3);
    lan.set_pods(&[0, 1], &json!({"forZones": [{"name": "attic"}]}));
    lan.run(1);
    assert_eq!(lan.step_down(), down(KubeProxy, Cause::TopologyHints, ""));
    lan.set_service("10.0.0.200", &json!({}), "Local");
    lan.run(1);
    assert_eq!(lan.steps, [Direct, KubeProxy, Direct]);
}

#[test]
fn a_second_network_is_steered_once_every_pods_node_is_on_it() {
    let mut lan = Lan::new(3);
    lan.set_service("10.0.20.200", &json!({}), "Cluster");
    for node in 0..3 {
        lan.machine(node)
            .network
            .interfaces
            .push(interface(1, [10, 0, 20, node as u8 + 1].into()));
        lan.run(5);
        let lacking = (node < 2).then(|| StepDown::new(KubeProxy, Cause::NotOnSegment, "n2"));
        assert_eq!(lan.step_down(), lacking);
    }
    assert_eq!(lan.steps, [KubeProxy, Direct]);
    assert_eq!(lan.report(0).1.interfaces, ["eth0", "eth1"]);
}

#[test]
fn an_ebpf_interface_matters_only_if_probes_vanish() {
    let mut lan = Lan::steady(3);
    lan.machine(0).network.ebpf_interface = Some("cilium_host".into());
    lan.run(10);
    assert_eq!(fallback(&lan), None);
    lan.machine(0).path = Some(Cause::SourceFilter);
    lan.run(10);
    assert_eq!(fallback(&lan), Some(Fallback::EbpfDatapath("cilium_host".into())));
}

#[test]
fn proxies_that_return_no_path_probes_leave_their_services_to_kube_proxy() {
    let mut lan = Lan::new(3);
    lan.machine(0).path = Some(Cause::SourceFilter);
    (1..3).for_each(|node| lan.downgrade(node));
    lan.run(10);
    assert_eq!(lan.steps, [KubeProxy]);
}

#[test]
fn a_silent_peer_is_dead_only_after_the_grace_period() {
    let mut lan = Lan::steady(3);
    lan.nodes[2].is_silent = true;
    lan.run_for(GRACE - TICK);
    assert_eq!(lan.machine(0).peers[&address(2)], PeerState::Suspect);
    assert!(!has_forgotten_closed(&lan));
    lan.run_for(TICK);
    assert_eq!(lan.machine(0).peers[&address(2)], PeerState::Down);
    assert!(has_forgotten_closed(&lan));
}

#[test]
fn of_two_nodes_only_the_one_that_clients_reach_takes_the_other_for_dead() {
    let mut lan = Lan::steady(2);
    lan.nodes[1].is_silent = true;
    lan.machine(0).has_strays = true;
    lan.run(6);
    assert_eq!(lan.machine(0).peers[&address(1)], PeerState::Down);
    lan.run(60);
    assert_eq!(lan.machine(1).peers[&address(0)], PeerState::Unreachable);
}

#[test]
fn a_pod_on_the_33rd_node_is_steered_unless_an_older_proxy_runs() {
    let mut lan = Lan::steady(33);
    lan.set_pods(&[16, 32], &Value::Null);
    lan.run(1);
    assert_eq!(lan.steps, [Direct]);
    lan.nodes[5].is_older = true;
    lan.restart(5);
    lan.run(3);
    assert_eq!(fallback(&lan), Some(Fallback::TooManyNodes(32)));
    assert!(lan.machine(0).ports[0].holders.contains(&address(5)));
}

#[test]
fn a_node_is_searched_and_probed_for_as_long_as_it_has_flows() {
    let mut lan = Lan::steady(6);
    let is_holder = |lan: &Lan| {
        let machine = lan.machine(4);
        [
            machine.ports[0].holders.contains(&address(1)),
            machine.peers.contains_key(&address(1)),
        ]
    };
    lan.machine(1).has_flows = true;
    lan.set_pods(&[0, 2], &Value::Null);
    for second in 0..40 {
        if second == 20 {
            lan.restart(1);
        }
        lan.run(1);
        assert_eq!(is_holder(&lan), [true; 2]);
    }
    lan.machine(1).has_flows = false;
    lan.run(15);
    assert_eq!(is_holder(&lan), [false; 2]);
    let scans = lan.machine(1).scans;
    lan.run(30);
    assert_eq!(lan.machine(1).scans, scans, "conntrack is read without a reason");
}

#[test]
fn a_node_whose_proxy_hangs_is_searched_although_it_reports_no_flows() {
    let mut lan = Lan::steady(3);
    lan.nodes[1].is_hung = true;
    lan.set_pods(&[0, 2], &Value::Null);
    lan.run(60);
    assert!(lan.machine(0).ports[0].holders.contains(&address(1)));
}

#[test]
fn a_failed_renewal_is_reported_for_as_long_as_the_rules_are_rejected() {
    let mut lan = Lan::steady(3);
    lan.machine(0).fails_renewal = true;
    lan.machine(0).rejects_rules = true;
    lan.run(30);
    assert_eq!(fallback(&lan), Some(Fallback::RulesRejected("rejected".into())));
    lan.machine(0).fails_renewal = false;
    lan.machine(0).rejects_rules = false;
    lan.run(11);
    assert_eq!(fallback(&lan), None);
}
