//! Where one node sends packets after sequences that are rare in a cluster, or that its proxies soon repair.

use std::net::SocketAddr;

use ferrolb_core::net::address::Family::V4;

use self::Outcome::{Dropped, Kept, Sent};
use super::*;
use crate::backend::probe::{Checkpoint, ProbeKind};
use crate::backend::{FlowState, TrackedFlow};
use crate::rules::plan::{self, fixtures};
use crate::rules::{Chain, Forwarding, Phase, Set};
use crate::simulation::netfilter::{CYCLE, Element, INTERFACE, LOOPBACK, Netfilter, Transit};
use crate::simulation::network::{ROUTER, number};
use crate::simulation::packet::Kind::{Datagram, Reset, Segment, Syn, SynAck};
use crate::simulation::proxy::{PROBE_PORT, PROBER_PORT};
use crate::steering::ids::node_id;
use crate::steering::peers::PeerState::{Suspect, Up};
use crate::steering::{
    BINDING_PORT, Heartbeat, Permit, Protocol, Routed, ServicePort, Standing, Steering, dummy_address,
};

const INBOUND: [Chain; 4] = [
    Chain::RawPrerouting,
    Chain::BeforeConntrack,
    Chain::Prerouting,
    Chain::Translate,
];

/// The first of three nodes. Each packet meets the rules for the current fields.
struct Node {
    now: Duration,
    pods: [usize; 3],
    states: [PeerState; 3],
    step: Step,
    affinity: Option<Duration>,
    routed: Routed,
    netfilter: Netfilter,
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Kept,
    Dropped,
    Sent(usize),
}

impl Node {
    /// It knows no peer's MAC address.
    fn booted() -> Self {
        let mut netfilter = Netfilter::default();
        let permits = Permit::ALL.map(|permit| (Set::Permit(permit), INTERFACE));
        for (set, key) in permits
            .into_iter()
            .chain([(Set::Heartbeats, node_id(address(0)))])
        {
            netfilter
                .elements
                .insert((set, Element::Number(key)), Duration::MAX);
        }
        Self {
            now: Duration::ZERO,
            pods: [1; 3],
            states: [Up; 3],
            step: Direct,
            affinity: None,
            routed: Routed::default(),
            netfilter,
        }
    }

    fn new() -> Self {
        let mut node = Self::booted();
        for peer in [1, 2] {
            node.receive(address(peer), liveness_probe(peer, 0));
        }
        node
    }

    fn with_affinity() -> Self {
        Self {
            affinity: Some(SECOND * 600),
            ..Self::new()
        }
    }

    fn pass(&mut self, hooks: &[Chain], transit: &mut Transit) -> bool {
        let mut host = fixtures::host(V4, 0);
        host.primary = interface(INTERFACE, host.address);
        let port = |protocol| {
            let mut port = fixtures::port(V4, 0, &self.pods);
            (port.frontend.protocol, port.audience) = (protocol, vec![address(1), address(2)]);
            ServicePort {
                step: self.step,
                affinity: self.affinity,
                ..port
            }
        };
        let steering = Steering {
            host: &host,
            peers: &fixtures::peers(V4, 0, &self.states),
            delegation_targets: &[],
            may_have_missed_notices: false,
            standing: Standing::Serving,
            routed: &self.routed,
            ports: &[Protocol::Tcp, Protocol::Udp].map(port),
        };
        self.netfilter.steering = Some(plan::plan(steering, Forwarding::Dup).into());
        self.netfilter.probes = Some(plan::probes::ruleset(&host, &[(pod(), 1)].into()).into());
        self.netfilter.pass(hooks, transit)
    }

    /// A packet of an untracked flow arrives from this host's MAC address.
    fn receive(&mut self, sender: IpAddr, packet: Packet) -> Outcome {
        let mut transit = Transit::new(self.now, packet, 0);
        transit.sender = Some(sender);
        if self.pass(&INBOUND, &mut transit) {
            return Kept;
        }
        transit
            .sent
            .pop()
            .and_then(|(to, _)| number(to))
            .map_or(Dropped, Sent)
    }

    fn enter(&mut self, kind: Kind) -> Outcome {
        self.receive(ROUTER, request(kind))
    }

    fn notify(&mut self, sender: IpAddr, packet: Packet) {
        assert_eq!(self.receive(sender, in_phase(Phase::Notice, packet)), Dropped);
    }
}

fn pod() -> SocketAddr {
    fixtures::port(V4, 0, &[1]).endpoints[0].address
}

/// Its hash selects node 1, with or without the port.
fn request(kind: Kind) -> Packet {
    from_port(CYCLE as u16, kind)
}

fn from_port(port: u16, kind: Kind) -> Packet {
    let [client, vip] = [3, 1].map(|network| fixtures::address(V4, network, 0));
    Packet::request((client, port).into(), (vip, 80).into(), kind)
}

const fn in_phase(phase: Phase, packet: Packet) -> Packet {
    Packet {
        ttl: phase as u8,
        ..packet
    }
}

fn liveness_probe(from: usize, to: usize) -> Packet {
    let mut probe = Packet::request(
        (address(from), PROBER_PORT).into(),
        (address(to), PROBE_PORT).into(),
        Datagram,
    );
    (probe.ttl, probe.payload) = (u8::MAX, Payload::Byte(Permit::New as u8));
    probe
}

fn tracked(packet: Packet) -> Transit {
    let mut transit = Transit::new(Duration::ZERO, packet, 0);
    transit.output = Some(INTERFACE);
    transit.entry = Some(TrackedFlow {
        flow: packet.flow(),
        endpoint: pod(),
        state: FlowState::Answered,
        is_masqueraded: false,
        is_closed: false,
        is_assured: false,
    });
    transit
}

#[test]
fn only_a_notice_of_a_binding_moves_a_bound_client() {
    let (binding, session) = (from_port(BINDING_PORT, Datagram), request(Datagram));
    for notices in [
        [(address(1), session), (address(2), binding)],
        [(address(2), binding), (address(1), session)],
        [(address(2), binding), (address(1), request(Segment))],
        [(ROUTER, session), (address(2), session)],
    ] {
        let mut node = Node::with_affinity();
        for (sender, packet) in notices {
            node.notify(sender, packet);
        }
        assert_eq!(node.enter(Syn), Sent(2), "{notices:?}");
    }
    let mut node = Node::with_affinity();
    node.receive(address(1), in_phase(Phase::Direct, request(Syn)));
    node.notify(address(2), session);
    assert_eq!(node.enter(Syn), Kept);
}

#[test]
fn an_entry_node_without_notices_sends_a_moved_client_to_its_new_node() {
    let mut node = Node::with_affinity();
    for (pods, home) in [([0, 1, 1], 1), ([0, 0, 1], 2), ([0, 1, 1], 2)] {
        node.pods = pods;
        assert_eq!(node.enter(Syn), Sent(home));
    }
}

#[test]
fn a_client_and_a_connection_return_directly_to_a_node_that_was_paused() {
    let mut node = Node::with_affinity();
    node.notify(address(2), request(Syn));
    assert_eq!(node.enter(Syn), Sent(2));
    node.states[2] = Suspect;
    node.notify(address(1), request(Syn));
    node.enter(Segment);
    node.states[2] = Up;
    assert_eq!([Segment, Syn].map(|kind| node.enter(kind)), [Sent(2), Sent(2)]);
}

#[test]
fn a_notice_counts_after_a_probe_in_either_direction_unless_that_was_routed() {
    let (probe, answer) = (liveness_probe(2, 0), liveness_probe(0, 2).reply(Datagram));
    for (sender, packet, ttl, home) in [
        (address(2), probe, 255, 2),
        (address(2), answer, 254, 2),
        (ROUTER, probe, 254, 1),
    ] {
        let mut node = Node::booted();
        node.receive(sender, Packet { ttl, ..packet });
        node.notify(sender, request(Segment));
        assert_eq!(node.enter(Segment), Sent(home), "{packet:?} from {sender}");
    }
}

#[test]
fn a_udp_flow_with_a_second_notice_is_not_taken_as_new_after_a_silence() {
    // An unknown sender leads to a search, which starts on node 1.
    for (sender, silence, next) in [(address(2), 110, 2), (ROUTER, 50, 1)] {
        let mut node = Node::new();
        (0..2).for_each(|_| node.notify(sender, request(Datagram)));
        (node.now, node.pods) = (SECOND * silence, [9, 1, 1]);
        assert_eq!(node.enter(Datagram), Sent(next));
    }
}

#[test]
fn a_session_whose_pod_is_gone_neither_visits_its_node_nor_waits_for_another() {
    let mut node = Node::new();
    assert_eq!(node.enter(Datagram), Sent(1));
    (node.pods, node.states) = ([1, 0, 1], [Up, Up, Suspect]);
    assert_eq!(node.enter(Datagram), Kept);
}

#[test]
fn expired_rules_stop_sending_a_busy_udp_flow_to_a_node_without_notices() {
    let mut node = Node::new();
    assert_eq!(node.enter(Datagram), Sent(1));
    node.netfilter
        .elements
        .retain(|(set, _), _| *set != Set::Permit(Permit::New));
    for expected in [Sent(1), Kept] {
        node.now += SECOND * 20;
        assert_eq!(node.enter(Datagram), expected);
    }
}

#[test]
fn a_flow_that_comes_back_to_its_entry_node_makes_no_second_detour() {
    let returned = Transit::new(Duration::ZERO, in_phase(Phase::Final, request(Datagram)), 0);
    let found = tracked(in_phase(Phase::Search, request(Segment)));
    for (step, mut transit) in [(KubeProxy, returned), (Direct, found)] {
        let (mut node, kind) = (Node::new(), transit.packet.kind);
        assert_eq!(node.enter(kind), Sent(1));
        node.step = step;
        assert!(node.pass(&INBOUND[..3], &mut transit));
        assert!(node.pass(&INBOUND[..3], &mut tracked(request(kind))), "{kind:?}");
    }
}

#[test]
fn peers_get_notices_of_a_udp_flow_only_while_it_is_not_diverted() {
    let (mut node, packet) = (Node::new(), in_phase(Phase::Final, request(Datagram)));
    for (pods, notices) in [([0, 1, 1], 0), ([1, 1, 1], 2)] {
        node.pods = pods;
        for (hooks, entry) in [(4, None), (3, tracked(packet).entry)] {
            node.now += SECOND * 2;
            let mut transit = Transit::new(node.now, packet, 0);
            transit.entry = entry;
            assert!(node.pass(&INBOUND[..hooks], &mut transit));
            assert_eq!(transit.sent.len(), notices, "{pods:?}, {entry:?}");
            assert!(transit.packet.ttl >= packet.ttl, "it goes on as a notice");
        }
    }
}

#[test]
fn udp_flows_from_pods_or_to_cluster_ips_cause_no_notice_and_take_no_room() {
    let [mut from_pod, mut to_cluster_ip] = [request(Datagram); 2].map(tracked);
    from_pod.input = Some(INTERFACE + 1);
    to_cluster_ip.packet.destination.set_ip([10, 96, 0, 10].into());
    for mut transit in [from_pod, to_cluster_ip] {
        assert!(Node::new().pass(&INBOUND[..3], &mut transit));
        assert_eq!((transit.sent, transit.records), (vec![], vec![]));
    }
}

#[test]
fn a_peers_own_packets_reach_neither_kube_proxy_nor_a_closed_port() {
    let (mut notice, mut heartbeat) = (in_phase(Phase::Notice, request(Datagram)), liveness_probe(1, 0));
    let mut probe = in_phase(Phase::Probe, request(Syn));
    heartbeat.payload = Payload::Byte(Heartbeat::Current as u8);
    // The rules know neither this port nor this node yet.
    notice.destination.set_port(81);
    notice.payload = Payload::Notice;
    probe.source.set_ip(dummy_address(V4));
    probe.payload = Payload::Probe(ProbeKind::Syn, node_id(address(3)), 0);
    for packet in [notice, heartbeat, probe] {
        assert_eq!(Node::new().receive(address(1), packet), Dropped, "{packet:?}");
    }
}

#[test]
fn a_path_probe_fails_if_the_peer_cannot_set_its_ttl() {
    for (ttl, results) in [(Phase::Returned as u8, 1), (Phase::Probe as u8 - 1, 0)] {
        let (mut node, mut probe) = (Node::new(), request(Syn));
        probe.source.set_ip(dummy_address(V4));
        (probe.ttl, probe.payload) = (ttl, Payload::Probe(ProbeKind::Syn, node_id(address(0)), 0));
        node.receive(address(1), probe);
        assert_eq!(node.netfilter.list(Set::Results, node.now).count(), results);
    }
}

#[test]
fn a_trial_passes_only_for_a_known_target_and_gives_a_host_network_pod_no_datagram() {
    for (kind, target, passes, arrives) in [
        (Syn, 1, true, true),
        (Datagram, 1, true, false),
        (Syn, 2, false, false),
    ] {
        let mut trial = in_phase(Phase::Returned, request(kind));
        trial.destination.set_port(PROBE_PORT);
        trial.payload = Payload::Probe(ProbeKind::Direct, node_id(address(0)), target);
        let (mut node, mut transit) = (Node::new(), Transit::new(Duration::ZERO, trial, 0));
        transit.input = Some(LOOPBACK);
        let goes_on = node.pass(&INBOUND, &mut transit) && node.pass(&[Chain::AfterInput], &mut transit);
        let result = (
            Set::Results,
            Element::Result(trial.source.port(), Checkpoint::Delivered),
        );
        assert_eq!(
            (transit.records.contains(&result), goes_on),
            (passes, arrives),
            "{trial:?}"
        );
    }
}

#[test]
fn a_refused_client_does_not_count_as_served() {
    for (kind, served) in [(SynAck, 1), (Reset, 0)] {
        let mut node = Node::new();
        node.pass(&[Chain::Postrouting], &mut tracked(request(Syn).reply(kind)));
        assert_eq!(node.netfilter.list(Set::Served, node.now).count(), served);
    }
}

#[test]
fn a_routed_vip_serves_its_router_and_its_aggregate_drops_only_unserved_packets() {
    let (mut node, mut syn) = (Node::new(), request(Syn));
    node.routed.vips.extend([syn.destination.ip()]);
    node.routed
        .aggregates
        .extend(ipnet::IpNet::new([10, 0, 0, 0].into(), 14));
    (node.routed.router, node.pods) = (Some(ROUTER), [1, 0, 0]);
    syn.source.set_ip(ROUTER);
    assert_eq!(node.receive(ROUTER, syn), Kept);
    syn.destination = pod();
    assert!(node.pass(&[Chain::Forward], &mut tracked(syn)));
    let mut unserved = tracked(syn);
    unserved.entry = None;
    assert!(!node.pass(&[Chain::Forward], &mut unserved));
}

#[test]
fn masquerading_does_not_depend_on_the_mark_of_kube_proxy() {
    let (mut node, mut transit) = (Node::new(), Transit::new(Duration::ZERO, request(Syn), 0));
    (node.step, node.pods) = (Masquerade, [1, 0, 0]);
    assert!(node.pass(&INBOUND, &mut transit) && node.pass(&[Chain::Masquerade], &mut transit));
    assert!(transit.is_masqueraded);
}
