//! Properties of the planned rules. A failure prints its seed, and `PROPTEST_RNG_SEED` fixes one.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family::V4;
use ferrolb_crds::datapath::Step;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::follow::{Disposition, Kind, Nodes, Packet, follow, pick};
use super::*;
use crate::simulation::netfilter::CYCLE;
use crate::simulation::sized;
use crate::steering::peers::PeerState::{
    self, Absent, Answering, Down, Expired, Joining, Standby, Suspect, Unreachable, Up,
};
use crate::steering::{Protocol, Routed};

const NODES: usize = 5;

/// What one node believes.
#[derive(Clone, Debug)]
struct View {
    states: Vec<PeerState>,
    pods: Vec<usize>,
    has_affinity: bool,
    arrives_at_endpoints: bool,
    step: Step,
    forwarding: Forwarding,
    /// Whether its permit for new flows has expired.
    is_expired: bool,
    /// The clients, by number, that it leaves to kube-proxy.
    fallback_clients: Vec<usize>,
    /// The tracking nodes without a pod.
    retaining: Vec<usize>,
    may_have_missed_notices: bool,
}

fn views() -> impl Strategy<Value = Vec<View>> {
    let states = vec(
        select(
            &[
                Absent,
                Suspect,
                Down,
                Unreachable,
                Answering,
                Joining,
                Expired,
                Standby,
                Up,
                Up,
                Up,
            ][..],
        ),
        NODES,
    );
    let steps = select(&[Step::Direct, Step::Direct, Step::Masquerade, Step::KubeProxy][..]);
    let forwarding = select(&[Forwarding::Dup, Forwarding::Tee][..]);
    let view = (
        states,
        vec(0..3_usize, NODES),
        any::<[bool; 3]>(),
        steps,
        forwarding,
    );
    vec(
        view.prop_map(
            |(
                states,
                pods,
                [has_affinity, arrives_at_endpoints, may_have_missed_notices],
                step,
                forwarding,
            )| View {
                states,
                pods,
                has_affinity,
                arrives_at_endpoints,
                step,
                forwarding,
                is_expired: false,
                fallback_clients: Vec::new(),
                retaining: Vec::new(),
                may_have_missed_notices,
            },
        ),
        NODES,
    )
}

fn agreed(states: &[PeerState], pods: &[usize]) -> Vec<View> {
    vec![
        View {
            states: states.into(),
            pods: pods.into(),
            has_affinity: false,
            arrives_at_endpoints: false,
            step: Step::Direct,
            forwarding: Forwarding::Dup,
            is_expired: false,
            fallback_clients: Vec::new(),
            retaining: Vec::new(),
            may_have_missed_notices: false,
        };
        states.len()
    ]
}

fn node(number: usize) -> IpAddr {
    fixtures::address(V4, 0, number)
}

fn rulesets(views: &[View]) -> Nodes {
    let ruleset = |(number, view): (usize, &View)| {
        let mut port = fixtures::port(V4, 0, &view.pods);
        port.affinity = view.has_affinity.then_some(Duration::from_secs(60));
        (port.step, port.arrives_at_endpoints) = (view.step, view.arrives_at_endpoints);
        let clients = view
            .fallback_clients
            .iter()
            .map(|client| fixtures::address(V4, 3, *client));
        port.client_steps = clients.map(|client| (client, Step::KubeProxy)).collect();
        port.tracking_nodes
            .extend(view.retaining.iter().copied().map(node));
        port.tracking_nodes.sort();
        port.audience.clone_from(&port.tracking_nodes);
        let mut udp = port.clone();
        udp.frontend.protocol = Protocol::Udp;
        let others = Vec::from_iter((0..views.len()).filter(|other| *other != number).map(node));
        let steering = Steering {
            host: &fixtures::host(V4, number),
            peers: &fixtures::peers(V4, number, &view.states),
            delegation_targets: &others,
            may_have_missed_notices: view.may_have_missed_notices,
            standing: Standing::Serving,
            routed: &Routed {
                vips: view
                    .arrives_at_endpoints
                    .then_some(port.frontend.vip)
                    .into_iter()
                    .collect(),
                ..Routed::default()
            },
            ports: &[port, udp],
        };
        let mut ruleset = plan(steering, view.forwarding);
        if view.is_expired {
            ruleset.sets.remove(&Set::Permit(Permit::New));
        }
        (node(number), ruleset.into())
    };
    views.iter().enumerate().map(ruleset).collect()
}

fn packets(kind: Kind) -> impl Iterator<Item = Packet> {
    all_packets(kind).take(32)
}

/// A packet for each value of the hash, each from another client.
fn all_packets(kind: Kind) -> impl Iterator<Item = Packet> {
    let mut frontend = fixtures::port(V4, 0, &[]).frontend;
    if kind == Kind::Datagram {
        frontend.protocol = Protocol::Udp;
    }
    (0..CYCLE).map(move |client| Packet {
        kind,
        frontend,
        client,
        port: 0,
        ttl: 64,
        tracked_on: None,
        invalid_on: None,
        bound_on: None,
        recorded: [None; NODES],
        is_remembered: false,
        unheard: 0,
        are_sets_full: false,
    })
}

/// A SYN for each value of the hash, each from another port of one client.
fn one_clients_packets() -> impl Iterator<Item = Packet> {
    all_packets(Kind::Syn).map(|packet| Packet {
        client: 0,
        port: packet.client,
        ..packet
    })
}

/// Fails unless every pod is expected to get its share of the packets, within 10 %.
fn check_shares(
    nodes: &Nodes,
    owner: usize,
    pods: &[usize],
    packets: impl Iterator<Item = Packet>,
) -> Result<(), TestCaseError> {
    let mut shares = BTreeMap::<SocketAddr, f64>::new();
    for packet in packets {
        if let Disposition::Accepted(home) = follow(nodes, node(owner), packet).0 {
            let flows = pods[(0..pods.len()).position(|number| node(number) == home).unwrap()] as u32;
            for pod in pick(nodes, home, packet, flows) {
                *shares.entry(pod).or_default() += 1.0 / f64::from(flows);
            }
        }
    }
    let endpoints = fixtures::port(V4, 0, pods).endpoints;
    let even = f64::from(CYCLE) / endpoints.len() as f64;
    for endpoint in endpoints {
        let got = shares.get(&endpoint.address).copied().unwrap_or_default();
        prop_assert!(
            (got - even).abs() <= even * 0.1,
            "{endpoint:?}: {got}, not {even}"
        );
    }
    Ok(())
}

fn dispositions(views: &[View], owner: usize, kind: Kind) -> Vec<Disposition> {
    let nodes = rulesets(views);
    packets(kind)
        .map(|packet| follow(&nodes, node(owner), packet).0)
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(sized(25, 100)))]

    #[test]
    fn no_packet_loops_whatever_its_ttl_and_the_views(
        mut views in views(),
        (owner, stale, expired) in (0..NODES, 0..NODES * 2, any::<u8>()),
        unheard in prop_oneof![Just(0), any::<u8>()],
        (recorded, lowered, are_sets_full) in (prop::array::uniform(prop::option::of(0..NODES)), any::<u8>(), any::<bool>()),
    ) {
        for (number, view) in views.iter_mut().enumerate() {
            view.fallback_clients.extend((0..256).filter(|_| lowered & 1 << number != 0));
            view.is_expired = unheard & expired & 1 << number != 0;
        }
        let nodes = rulesets(&views);
        for mut packet in [Kind::Syn, Kind::Segment, Kind::Datagram, Kind::IcmpError].into_iter().flat_map(|kind| all_packets(kind).take(256)) {
            (packet.ttl, packet.invalid_on) = (packet.client as u8, Some(node(stale)));
            (packet.unheard, packet.are_sets_full) = (unheard, are_sets_full);
            (packet.recorded, packet.is_remembered) = (recorded, packet.client % 3 != 0);
            // A node on standby adds a hop.
            let extra = if unheard == 0 { 2 } else { 3 };
            prop_assert!(follow(&nodes, node(owner), packet).1 <= NODES + extra);
        }
    }

    #[test]
    fn a_flow_is_found_if_all_views_include_its_node(
        mut views in views(),
        (owner, home, stale) in (0..NODES, 0..NODES, 0..NODES * 2),
        state in select(&[Joining, Up, Standby, Expired][..]),
        unheard in any::<u8>(),
    ) {
        views.iter_mut().for_each(|view| (view.states[home], view.retaining) = (state, vec![home]));
        let nodes = rulesets(&views);
        for mut packet in packets(Kind::Segment).chain(packets(Kind::IcmpError).take(1)) {
            (packet.tracked_on, packet.invalid_on) = (Some(node(home)), Some(node(stale)));
            packet.unheard = unheard;
            prop_assert_eq!(follow(&nodes, node(owner), packet).0, Disposition::Accepted(node(home)));
        }
    }

    /// The rules of a node on standby date from when all nodes were up.
    #[test]
    fn a_new_flow_reaches_a_pod_on_standby_only_if_no_other_can_serve(
        states in vec(select(&[Up, Up, Standby, Expired][..]), NODES),
        pods in vec(0..2_usize, NODES),
        owner in 0..NODES,
        has_affinity in any::<bool>(),
    ) {
        prop_assume!(states.contains(&Up) && pods.contains(&1));
        let (mut views, mut unheard) = (agreed(&states, &pods), 0);
        for (number, view) in views.iter_mut().enumerate() {
            view.has_affinity = has_affinity;
            view.is_expired = states[number] == Expired;
            if states[number] != Up {
                (view.states, unheard) = (vec![Up; NODES], unheard | 1 << number);
            }
        }
        let hosts = |state| Vec::from_iter((0..NODES).filter(|at| pods[*at] > 0 && states[*at] == state));
        let expected = [Up, Standby, Expired].map(hosts).into_iter().find(|nodes| !nodes.is_empty()).unwrap();
        let nodes = rulesets(&views);
        for packet in packets(Kind::Syn).chain(packets(Kind::Datagram)) {
            let disposition = follow(&nodes, node(owner), Packet { unheard, ..packet }).0;
            prop_assert!(expected.iter().any(|at| disposition == Disposition::Accepted(node(*at))), "{disposition:?}");
        }
    }

    #[test]
    fn an_out_of_window_segment_causes_no_reset(mut views in views(), owner in 0..NODES, home in 0..NODES) {
        views.iter_mut().for_each(|view| (view.states[home], view.retaining) = (Up, vec![home]));
        let nodes = rulesets(&views);
        for mut packet in packets(Kind::Segment) {
            packet.invalid_on = Some(node(home));
            prop_assert_eq!(follow(&nodes, node(owner), packet).0, Disposition::Dropped);
        }
    }

    #[test]
    fn a_flow_is_not_reset_or_reassigned_while_any_view_has_its_node_in_the_grace_period(
        mut views in views(),
        (owner, home) in (0..NODES, 0..NODES),
        states in vec(select(&[Suspect, Answering, Joining, Up][..]), NODES),
    ) {
        for (view, state) in views.iter_mut().zip(states) {
            (view.states[home], view.pods[home]) = (state, 2);
        }
        let nodes = rulesets(&views);
        for mut packet in packets(Kind::Segment).chain(packets(Kind::Datagram)) {
            (packet.tracked_on, packet.is_remembered) = (Some(node(home)), true);
            if packet.client % 2 == 0 || packet.kind == Kind::Datagram && views.iter().any(|view| view.step == Step::KubeProxy) {
                packet.recorded = [Some(home); NODES];
            }
            let disposition = follow(&nodes, node(owner), packet).0;
            prop_assert!([Disposition::Dropped, Disposition::Accepted(node(home))].contains(&disposition), "{disposition:?}");
        }
    }

    #[test]
    fn a_udp_session_stays_on_its_node_whatever_the_pods_and_the_step(
        mut pods in vec(0..3_usize, NODES),
        (owner, home) in (0..NODES, 0..NODES),
        mut states in vec(select(&[Suspect, Down, Joining, Up, Up][..]), NODES),
        step in select(&Step::ALL[..]),
    ) {
        (pods[home], states[home], states[owner]) = (1, Up, Up);
        let mut views = agreed(&states, &pods);
        views.iter_mut().for_each(|view| view.step = step);
        let nodes = rulesets(&views);
        for mut packet in packets(Kind::Datagram) {
            packet.tracked_on = Some(node(home));
            packet.recorded = [Some(home); NODES];
            packet.recorded[owner].take_if(|_| pods[owner] == 0 && step != Step::KubeProxy);
            prop_assert!(follow(&nodes, node(owner), packet).1 <= 2);
            prop_assert_eq!(follow(&nodes, node(owner), packet).0, Disposition::Accepted(node(home)));
        }
    }

    #[test]
    fn a_new_flow_on_the_lowest_step_ends_on_the_owner(pods in vec(0..3_usize, NODES), owner in 0..NODES) {
        let mut views = agreed(&[Up; NODES], &pods);
        views.iter_mut().for_each(|view| view.step = Step::KubeProxy);
        let nodes = rulesets(&views);
        for mut packet in packets(Kind::Syn).chain(packets(Kind::Datagram)) {
            packet.recorded = [Some(packet.client as usize % NODES); NODES];
            prop_assert_eq!(follow(&nodes, node(owner), packet).0, Disposition::Accepted(node(owner)));
        }
    }

    #[test]
    fn a_client_that_is_left_to_kube_proxy_changes_no_other_flow(
        pods in vec(1..3_usize, NODES),
        (owner, home) in (0..NODES, 0..NODES),
        has_affinity in any::<bool>(),
    ) {
        let mut views = agreed(&[Up; NODES], &pods);
        views.iter_mut().for_each(|view| view.has_affinity = has_affinity);
        let before = rulesets(&views);
        views.iter_mut().for_each(|view| view.fallback_clients = Vec::from_iter(0..16));
        let after = rulesets(&views);
        for mut packet in [Kind::Syn, Kind::Segment, Kind::Datagram].into_iter().flat_map(packets) {
            let is_established = packet.kind == Kind::Segment || packet.kind == Kind::Datagram && packet.client % 4 == 0;
            (packet.tracked_on, packet.recorded) = (is_established.then_some(node(home)), [is_established.then_some(home); NODES]);
            let expected = match packet.client < 16 && !is_established {
                true => Disposition::Accepted(node(owner)),
                false => follow(&before, node(owner), packet).0,
            };
            prop_assert_eq!(follow(&after, node(owner), packet).0, expected);
        }
    }

    #[test]
    fn tee_and_dup_forward_alike(mut views in views(), owner in 0..NODES) {
        let [dup, tee] = [Forwarding::Dup, Forwarding::Tee].map(|forwarding| {
            views.iter_mut().for_each(|view| view.forwarding = forwarding);
            [Kind::Syn, Kind::Segment, Kind::Datagram].map(|kind| dispositions(&views, owner, kind))
        });
        prop_assert_eq!(dup, tee);
    }

    #[test]
    fn a_bound_client_returns_to_its_node(mut views in views(), owner in 0..NODES, home in 0..NODES) {
        for view in &mut views {
            (view.states[home], view.pods[home], view.has_affinity) = (Up, 1, true);
            view.step = view.step.min(Step::Masquerade);
        }
        let nodes = rulesets(&views);
        for mut packet in packets(Kind::Syn) {
            packet.bound_on = Some(node(home));
            // A node that lacks notices searches instead.
            packet.recorded = [(!views[owner].may_have_missed_notices).then_some(home); NODES];
            prop_assert_eq!(follow(&nodes, node(owner), packet).0, Disposition::Accepted(node(home)));
        }
    }

    #[test]
    fn a_death_moves_and_resets_only_the_dead_nodes_flows(pods in vec(1..4_usize, NODES), dead in 0..NODES) {
        let mut states = [Up; NODES];
        let before = dispositions(&agreed(&states, &pods), dead, Kind::Syn);
        states[dead] = Down;
        let (views, owner) = (agreed(&states, &pods), (dead + 1) % NODES);
        for (before, after) in before.into_iter().zip(dispositions(&views, owner, Kind::Syn)) {
            prop_assert!(matches!(after, Disposition::Accepted(_)));
            prop_assert_eq!(before != after, before == Disposition::Accepted(node(dead)));
        }
        prop_assert!(dispositions(&views, owner, Kind::Segment).iter().all(|disposition| *disposition == Disposition::Reset));
    }
}

proptest! {
    // Each case tries every value of the hash.
    #![proptest_config(ProptestConfig::with_cases(sized(3, 25)))]

    #[test]
    fn a_node_without_a_pod_is_not_visited(
        mut pods in vec(1..3_usize, NODES),
        (owner, idle) in (0..NODES, 0..NODES),
        (has_affinity, may_have_missed_notices) in any::<(bool, bool)>(),
    ) {
        prop_assume!(owner != idle);
        pods[idle] = 0;
        let mut views = agreed(&[Up; NODES], &pods);
        views.iter_mut().for_each(|view| (view.has_affinity, view.may_have_missed_notices) = (has_affinity, may_have_missed_notices));
        let mut nodes = rulesets(&views);
        // Following a packet to this node panics.
        nodes.remove(&node(idle));
        prop_assert!(packets(Kind::Segment).all(|packet| follow(&nodes, node(owner), packet).0 == Disposition::Reset));
        check_shares(&nodes, owner, &pods, all_packets(Kind::Syn))?;
        check_shares(&nodes, owner, &pods, all_packets(Kind::Datagram))?;
    }

    #[test]
    fn full_sets_misdeliver_nothing(
        pods in vec(1..4_usize, NODES),
        (owner, home) in (0..NODES, 0..NODES),
        has_affinity in any::<bool>(),
    ) {
        let mut views = agreed(&[Up; NODES], &pods);
        views.iter_mut().for_each(|view| view.has_affinity = has_affinity);
        let full = |kind| all_packets(kind).map(|packet| Packet { are_sets_full: true, ..packet });
        let nodes = rulesets(&views);
        check_shares(&nodes, owner, &pods, full(Kind::Syn))?;
        check_shares(&nodes, owner, &pods, full(Kind::Datagram))?;
        for packet in full(Kind::Datagram).take(32) {
            let copy = Packet { ttl: crate::rules::Phase::Notice as u8, ..packet };
            prop_assert_eq!(follow(&nodes, node(owner), copy), (Disposition::Dropped, 0));
        }
        for packet in full(Kind::Datagram).chain(full(Kind::Segment)).step_by(31) {
            let session = Packet { tracked_on: Some(node(home)), is_remembered: true, ..packet };
            prop_assert_eq!(follow(&nodes, node(owner), session).0, Disposition::Accepted(node(home)));
        }
    }

    #[test]
    fn each_pod_gets_an_even_share_in_one_hop(pods in vec(0..12_usize, NODES), owner in 0..NODES) {
        prop_assume!(pods.iter().sum::<usize>() > 0);
        let nodes = rulesets(&agreed(&[Up; NODES], &pods));
        prop_assert!(one_clients_packets().take(32).chain(packets(Kind::Datagram)).all(|packet| follow(&nodes, node(owner), packet).1 <= 1));
        check_shares(&nodes, owner, &pods, one_clients_packets())?;
    }

    #[test]
    fn routed_flows_move_on_only_to_even_out_the_shares(pods in vec(1..6_usize, NODES)) {
        let mut views = agreed(&[Up; NODES], &pods);
        views.iter_mut().for_each(|view| view.arrives_at_endpoints = true);
        let nodes = rulesets(&views);
        let homes = |entry| Vec::from_iter(all_packets(Kind::Syn).map(|packet| follow(&nodes, node(entry), packet).0));
        let homes = Vec::from_iter((0..NODES).map(homes));
        let arriving = f64::from(CYCLE);
        for (number, own) in homes.iter().enumerate() {
            let is_here = |home: &&Disposition| **home == Disposition::Accepted(node(number));
            let share = arriving * (NODES * pods[number]) as f64 / pods.iter().sum::<usize>() as f64;
            let (kept, got) = (own.iter().filter(is_here).count(), homes.iter().flatten().filter(is_here).count());
            prop_assert!((got as f64 - share).abs() <= share * 0.1, "node {number}: {got}, not {share}");
            prop_assert!(kept as f64 >= share.min(arriving) * 0.95, "node {number} keeps {kept}");
        }
    }

    #[test]
    fn affinity_spreads_clients_over_pods_and_keeps_each_on_one_node(
        pods in vec(0..12_usize, NODES),
        owner in 0..NODES,
    ) {
        prop_assume!(pods.iter().sum::<usize>() > 0);
        let mut views = agreed(&[Up; NODES], &pods);
        views.iter_mut().for_each(|view| view.has_affinity = true);
        let nodes = rulesets(&views);
        check_shares(&nodes, owner, &pods, all_packets(Kind::Syn))?;
        let mut dispositions: Vec<_> = one_clients_packets().take(32).map(|packet| follow(&nodes, node(owner), packet).0).collect();
        dispositions.dedup();
        prop_assert_eq!(dispositions.len(), 1);
    }
}

#[test]
fn an_isolated_node_and_one_that_sees_a_peer_return_reset_nothing() {
    for states in [
        [Up, Unreachable, Unreachable],
        [Up, Answering, Down],
        [Up, Up, Answering],
    ] {
        let dispositions = dispositions(&agreed(&states, &[1, 1, 1]), 0, Kind::Segment);
        assert!(
            dispositions
                .iter()
                .all(|disposition| *disposition == Disposition::Dropped),
            "{states:?}"
        );
    }
}

#[test]
fn a_silent_nodes_udp_sessions_wait_for_the_grace_period_and_new_ones_do_not() {
    for (state, is_remembered, is_served) in
        [(Suspect, true, false), (Suspect, false, true), (Down, true, true)]
    {
        let nodes = rulesets(&agreed(&[Up, Up, state], &[1, 1, 1]));
        for mut packet in packets(Kind::Datagram) {
            (packet.tracked_on, packet.is_remembered) = (Some(node(2)), is_remembered);
            packet.recorded = [(packet.client % 2 == 0).then_some(2); NODES];
            let disposition = follow(&nodes, node(0), packet).0;
            assert_ne!(disposition, Disposition::Accepted(node(2)));
            assert_eq!(
                disposition != Disposition::Dropped,
                is_served,
                "{state:?}, remembered: {is_remembered}"
            );
        }
    }
}

#[test]
fn a_client_with_an_unusual_ttl_is_steered() {
    let nodes = rulesets(&agreed(&[Up; 2], &[0, 1]));
    for mut packet in packets(Kind::Syn).chain(packets(Kind::Datagram)) {
        packet.ttl = [129, 150, 170, 172, 196, 204][packet.client as usize % 6];
        assert_eq!(follow(&nodes, node(0), packet).0, Disposition::Accepted(node(1)));
    }
}

#[test]
fn a_node_that_just_lost_its_endpoint_passes_new_flows_on() {
    let mut views = agreed(&[Up; 3], &[0, 1, 1]);
    views[1].pods = vec![0, 0, 1];
    assert!(
        dispositions(&views, 0, Kind::Syn)
            .iter()
            .all(|disposition| *disposition == Disposition::Accepted(node(2)))
    );
}

#[test]
fn outdated_rules_send_no_connection_to_a_node_that_has_died_since() {
    // The proxy of node 0 has stopped, and then node 2 has died. Node 1 may have stopped its proxy too.
    for (unheard, home) in [(0b101, 1), (0b111, 0)] {
        let mut views = agreed(&[Up; 3], &[1, 1, 1]);
        views[1].states = vec![Standby, Up, Down];
        let nodes = rulesets(&views);
        for mut packet in packets(Kind::Syn).chain(packets(Kind::Segment)) {
            packet.unheard = unheard;
            packet.tracked_on = (packet.kind == Kind::Segment).then_some(node(home));
            assert_eq!(
                follow(&nodes, node(0), packet).0,
                Disposition::Accepted(node(home))
            );
        }
    }
}

#[test]
fn without_any_proxy_a_new_udp_flow_stays_on_the_owner_and_a_session_on_its_node() {
    let nodes = rulesets(&agreed(&[Up; 3], &[1, 1, 1]));
    for mut packet in packets(Kind::Datagram) {
        packet.is_remembered = packet.client % 2 == 0;
        (packet.unheard, packet.tracked_on) = (0b111, packet.is_remembered.then_some(node(2)));
        let (disposition, hops) = follow(&nodes, node(0), packet);
        assert_eq!(
            disposition,
            Disposition::Accepted(packet.tracked_on.unwrap_or(node(0)))
        );
        assert_eq!(hops > 0, packet.is_remembered);
    }
}

#[test]
fn a_segment_that_no_node_tracks_goes_to_the_only_pod() {
    let mut views = agreed(&[Up; 3], &[0, 1, 0]);
    for (owner, retaining) in [(0, vec![]), (1, vec![]), (0, vec![0, 2])] {
        views
            .iter_mut()
            .for_each(|view| view.retaining.clone_from(&retaining));
        assert_eq!(
            dispositions(&views, owner, Kind::Segment)[0],
            Disposition::Accepted(node(1))
        );
    }
}

#[test]
fn a_routed_connection_stops_passing_a_relay_that_has_lost_its_pod() {
    let mut views = agreed(&[Up; 3], &[0, 0, 2]);
    views[0].arrives_at_endpoints = true;
    let mut packet = packets(Kind::Segment).next().unwrap();
    (packet.tracked_on, packet.recorded[0]) = (Some(node(2)), Some(1));
    assert_eq!(
        follow(&rulesets(&views), node(0), packet),
        (Disposition::Accepted(node(2)), 1)
    );
}

#[test]
fn a_node_that_lacks_notices_or_a_proxy_searches_for_a_flow() {
    let mut views = agreed(&[Up; 4], &[1, 1, 1, 0]);
    views[0].may_have_missed_notices = true;
    let nodes = rulesets(&views);
    // Rules without a proxy do not know that the last node has had a pod since.
    for (kind, unheard, home) in [(Kind::Datagram, 0, 2), (Kind::Segment, 0b1111, 3)] {
        for mut packet in packets(kind) {
            (packet.unheard, packet.tracked_on) = (unheard, Some(node(home)));
            assert_eq!(
                follow(&nodes, node(0), packet).0,
                Disposition::Accepted(node(home))
            );
        }
    }
}

#[test]
fn a_search_that_proves_nothing_ends_with_a_drop() {
    // The entry node is the only live tracking node, or another one comes last and awaits no peer.
    for pods in [[2, 0, 1], [1, 1, 1]] {
        let mut views = agreed(&[Up, Up, Down], &pods);
        let nodes = rulesets(&views);
        for mut packet in packets(Kind::Segment).chain(packets(Kind::IcmpError)) {
            packet.invalid_on = Some(node(0));
            assert_eq!(follow(&nodes, node(0), packet).0, Disposition::Dropped);
        }
        views[0].states[2] = Suspect;
        let nodes = rulesets(&views);
        for mut packet in packets(Kind::Datagram) {
            (packet.is_remembered, packet.recorded) = (true, [Some(2); NODES]);
            assert_eq!(follow(&nodes, node(0), packet).0, Disposition::Dropped);
        }
    }
}

#[test]
fn a_search_for_a_udp_flow_passes_a_silent_node_and_one_that_takes_no_new_flows() {
    let mut declining = agreed(&[Up; 3], &[1, 1, 1]);
    (declining[0].may_have_missed_notices, declining[1].step) = (true, Step::KubeProxy);
    for (views, is_remembered) in [(declining, false), (agreed(&[Up, Suspect, Up], &[1, 1, 1]), true)] {
        let nodes = rulesets(&views);
        for mut packet in packets(Kind::Datagram) {
            (packet.tracked_on, packet.is_remembered) = (Some(node(2)), is_remembered);
            assert_eq!(follow(&nodes, node(0), packet).0, Disposition::Accepted(node(2)));
        }
    }
}

#[test]
fn a_node_on_standby_keeps_a_flow_that_is_delegated_or_left_to_kube_proxy() {
    for (pods, step, is_expired, ttl, unheard) in [
        (
            [1, 0],
            Step::Direct,
            false,
            crate::rules::Phase::Delegated as u8,
            0b01,
        ),
        ([0, 1], Step::KubeProxy, false, 64, 0b01),
        ([0, 1], Step::Direct, true, 64, 0b11),
    ] {
        let mut views = agreed(&[Up; 2], &pods);
        (views[0].step, views[0].is_expired) = (step, is_expired);
        let mut packet = packets(Kind::Syn).next().unwrap();
        (packet.ttl, packet.unheard) = (ttl, unheard);
        assert_eq!(
            follow(&rulesets(&views), node(0), packet),
            (Disposition::Accepted(node(0)), 0)
        );
    }
}

#[test]
fn an_untracked_segment_reaches_no_pod_unless_the_nodes_agree_on_the_only_one() {
    for (own, peers, expected) in [
        ([2, 0], [2, 0], Disposition::Reset),
        ([0, 1], [1, 0], Disposition::Dropped),
    ] {
        let mut views = agreed(&[Up; 2], &own);
        views[1].pods = peers.into();
        assert_eq!(dispositions(&views, 0, Kind::Segment)[0], expected);
    }
}
