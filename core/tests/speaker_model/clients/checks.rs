//! Histories for the address check. The oracle enforces the time to a move, and that no report is false.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ferrolb_core::address_check::{FailedPort, Finding, PortAnswer};
use ferrolb_core::membership::Detection;
use ferrolb_core::reason::Reason;
use ferrolb_core::wire::arp::{self, ArpPacket};
use ferrolb_core::wire::ethernet::EthernetFrame;
use ferrolb_core::wire::tcp::{ACK, SYN, Segment};

use super::Millis;
use super::exemptions::Exemption::{self, Gain, OwnerFailed, PodsNode, Requested, Unchecked};
use super::exemptions::Tally;
use super::scenarios::{QUICK, change_all, replace};
use super::script::{Hindrance, Kind, Script, TICK, VIPS};
use super::workloads::{Change, Order};
use super::world::World;
use crate::group::Group;
use crate::simulator::fixtures::{mk_claim, mk_interface, mk_vip};
use crate::simulator::gossip::name;
use crate::simulator::millis;

/// One moment of a history.
#[derive(Debug)]
struct Sample {
    /// How many addresses node 0 answers for.
    owned: usize,
    /// What it reports.
    reasons: Vec<Reason>,
    ports: Vec<FailedPort>,
    syns: usize,
}

/// Starts each Service with its pod and its address on node 0. Returns a sample for each second.
fn play(nodes: usize, allowed: &[Exemption], add: impl Fn(&mut Script)) -> BTreeMap<Millis, Sample> {
    play_with(nodes, allowed, add, |_| {})
}

fn play_with(
    nodes: usize,
    allowed: &[Exemption],
    add: impl Fn(&mut Script),
    interfere: impl Fn(&mut World<'_>),
) -> BTreeMap<Millis, Sample> {
    let (mut script, mut samples) = (Script::new(nodes, 1), BTreeMap::new());
    change_all(
        &mut script,
        2_000,
        Change::Add {
            node: 0,
            startup: 2_000,
        },
    );
    add(&mut script);
    let mut tally = Tally::default();
    let result = super::run_observed(&script, &mut tally, |world| {
        interfere(world);
        if world.now % 1_000 == 0 {
            let owned = VIPS.iter().filter_map(|vip| world.group.burst(0, *vip)).count();
            let speaker = world.group.speaker(0);
            let reasons = speaker
                .iter()
                .flat_map(|it| it.check_findings())
                .map(|(_, it)| it.reason)
                .collect();
            let ports = speaker
                .iter()
                .flat_map(|it| it.check_findings())
                .flat_map(|(_, it)| it.ports.clone())
                .collect();
            samples.insert(
                world.now / 1_000,
                Sample {
                    owned,
                    reasons,
                    ports,
                    syns: world.syns,
                },
            );
        }
    });
    assert!(result.map_err(|history| println!("{history}")).is_ok());
    assert!(
        tally.exemptions.keys().all(|it| allowed.contains(it)),
        "{tally:?}"
    );
    samples
}

#[track_caller]
fn expect<'a>(samples: impl Iterator<Item = (&'a Millis, &'a Sample)>, owned: usize, reason: Option<Reason>) {
    let mut samples = samples.peekable();
    assert!(samples.peek().is_some());
    for (second, sample) in samples {
        let reasons = Vec::from_iter(reason).repeat(VIPS.len());
        assert_eq!(
            (sample.owned, &sample.reasons),
            (owned, &reasons),
            "at {second} s"
        );
    }
}

#[test]
fn an_address_stays_away_from_a_failed_node_even_if_pinned_and_across_a_restart() {
    for (kind, reason) in [
        (Kind::RequestsFiltered, Reason::Unanswered),
        (Kind::SynsFiltered, Reason::NotForwarded),
        (Kind::ProxyStuck, Reason::NotForwarded),
    ] {
        for nodes in [2, 3] {
            println!("{kind:?} on {nodes} nodes");
            let samples = play(nodes, &[Gain, Unchecked, Requested], |script| {
                script.fault(10_000, 0, kind, 150_000);
                script.fault(100_000, 0, Kind::SpeakerExit, 3_000);
                (0..VIPS.len()).for_each(|service| script.fault(75_000, 0, Kind::Pinned(service), 150_000));
            });
            expect(
                samples.range(70..100).chain(samples.range(110..160)),
                0,
                Some(reason),
            );
            assert!(samples.range(100..110).all(|(_, it)| it.owned == 0));
            expect(samples.range(220..), VIPS.len(), None);
        }
    }
}

#[test]
fn unreachable_pods_and_closed_ports_are_reported_and_move_nothing() {
    for (kind, reason) in [
        (Kind::OnlyLocalPods, Reason::PartlyForwarded),
        (Kind::NoPodRoutes, Reason::PartlyForwarded),
        (Kind::PortClosed, Reason::PortClosed),
    ] {
        for nodes in [2, 3] {
            let samples = play(nodes, &[], |script| {
                change_all(script, 8_000, Change::Add { node: 1, startup: 0 });
                script.fault(10_000, 0, kind, 90_000);
                change_all(script, 125_000, Change::Unready(TICK));
            });
            expect(samples.range(70..100), VIPS.len(), Some(reason));
            expect(samples.range(137..), VIPS.len(), None);
        }
    }
}

#[test]
fn obstacles_to_the_check_move_nothing() {
    for hindrance in Hindrance::ALL {
        for (nodes, node) in [(2, 0), (2, 1), (3, 0), (3, 1)] {
            println!("{hindrance:?} at node {node} of {nodes}");
            let samples = play(nodes, &[], |script| {
                script.fault(TICK, node, Kind::Hindrance(hindrance), 150_000);
                change_all(script, 50_000, replace(Order::RollingUpdate, 1_000, QUICK));
                change_all(script, 100_000, Change::Add { node: 0, startup: 0 });
            });
            assert!(samples.range(5..).all(|(_, it)| it.owned == VIPS.len()));
        }
    }
}

#[test]
fn a_filter_in_front_of_the_owner_moves_the_address_also_with_the_datapath_or_a_hidden_pod() {
    for (nodes, steered) in [(2, 0), (3, 0), (3, VIPS.len())] {
        let samples = play(nodes, &[Gain, Unchecked], |script| {
            script.steered = steered;
            script.fault(10_000, 0, Kind::SynsFiltered, 150_000);
            script.fault(10_000, 0, Kind::Hindrance(Hindrance::NetworkPolicy), 150_000);
        });
        expect(samples.range(70..160), 0, Some(Reason::NotForwarded));
        let answers = Vec::from_iter(samples[&150].ports.iter().map(|it| it.answer));
        assert_eq!(answers, [PortAnswer::Filtered; VIPS.len()]);
    }
}

#[test]
fn answers_lost_in_a_socket_overflow_fail_no_port_and_move_nothing() {
    // The silent pods stand for the answers that the prober's socket loses.
    let samples = play_with(
        2,
        &[],
        |script| script.fault(40_000, 0, Kind::Hindrance(Hindrance::SilentPods), 100_000),
        |world| {
            if world.now >= 40_000
                && let Some(speaker) = world.group.speaker(1)
            {
                speaker.handle_check_overflow();
            }
        },
    );
    for (second, sample) in samples.range(40..140) {
        assert_eq!(sample.owned, VIPS.len(), "at {second} s");
        assert!(sample.ports.is_empty(), "at {second} s: {sample:?}");
    }
}

/// The ceilings of `docs/contributing/address-check.md`.
#[test]
fn a_failing_pod_is_reported_with_its_history_and_gets_few_syns() {
    for (kind, answer, first_minute, later) in [
        (Kind::PortClosed, PortAnswer::Refused, 6, 2),
        (
            Kind::Hindrance(Hindrance::SilentPods),
            PortAnswer::TimedOut,
            25,
            15,
        ),
    ] {
        for (from, has_worked) in [(TICK, false), (60_000, true)] {
            let samples = play(3, &[], |script| {
                script.fault(from, 0, kind, 200_000 - from);
                change_all(script, 260_000, Change::Unready(TICK));
            });
            let syns = |second: Millis| samples[&(second + 60)].syns - samples[&second].syns;
            // A minute around the start of the fault also has one routine SYN.
            assert!(
                (1..140).all(|second| syns(second) <= (first_minute + 1) * VIPS.len()),
                "{samples:?}"
            );
            assert!(
                (110..140).all(|second| syns(second) <= later * VIPS.len()),
                "{samples:?}"
            );
            for (_, sample) in samples.range(105..200) {
                let ports = Vec::from_iter(sample.ports.iter().map(|it| (it.answer, it.has_worked)));
                assert_eq!(ports, [(answer, has_worked); VIPS.len()]);
            }
            if has_worked {
                expect(samples.range(262..), VIPS.len(), None);
            }
        }
    }
}

#[test]
fn direct_server_return_does_not_hide_a_stuck_owner() {
    let samples = play(3, &[Gain, Unchecked], |script| {
        script.fault(TICK, 0, Kind::Hindrance(Hindrance::DirectServerReturn), 80_000);
        script.fault(10_000, 0, Kind::ProxyStuck, 70_000);
    });
    assert_eq!(samples[&10].owned, VIPS.len());
    assert!(samples.range(60..80).all(|(_, it)| it.owned == 0));
}

#[test]
fn a_failure_that_direct_server_return_keeps_from_passing_expires() {
    let samples = play(3, &[Gain, Unchecked], |script| {
        script.fault(TICK, 1, Kind::Hindrance(Hindrance::DirectServerReturn), 720_000);
        change_all(script, 8_000, replace(Order::RollingUpdate, 1_000, QUICK));
        script.fault(20_000, 0, Kind::ProxyStuck, 60_000);
    });
    expect(samples.range(70..80), 0, Some(Reason::NotForwarded));
    assert!(samples[&710].reasons.is_empty());
}

#[test]
fn an_encapsulated_syn_that_returns_to_the_prober_moves_nothing() {
    for hindrance in [Hindrance::ReturnInGeneve, Hindrance::ReturnInIpip] {
        let samples = play(2, &[], |script| {
            (0..VIPS.len()).for_each(|service| script.fault(5_000, 0, Kind::Pinned(service), 150_000));
            script.fault(TICK, 1, Kind::Hindrance(hindrance), 150_000);
            change_all(script, 8_000, replace(Order::RollingUpdate, 1_000, QUICK));
        });
        expect(
            samples.range(90..150),
            VIPS.len(),
            Some(Reason::CheckInconclusive),
        );
    }
}

/// Runs the check for some seconds, while the owner and the node `other` answer ARP. Returns the owner's finding.
fn resolve_beside(group: &mut Group, vip: IpAddr, other: Option<usize>, seconds: u64) -> Option<Finding> {
    let owner = group.owners(vip).next().unwrap();
    for _ in 0..10 * seconds {
        group.run(millis(100)).unwrap();
        for (from, frame) in std::mem::take(&mut group.check_frames) {
            let frame = EthernetFrame::parse(&frame).unwrap();
            let request = ArpPacket::parse(frame.payload).unwrap();
            // A node does not receive its own requests.
            for node in other.into_iter().chain([owner]).filter(|node| *node != from) {
                let mac = mk_interface(node).mac;
                if frame.destination == mac || !frame.destination.is_unicast() {
                    let reply = arp::reply(mac, request.target_ip, &request);
                    group.speaker(from).unwrap().handle_check_answer(reply.as_bytes());
                }
            }
        }
    }
    assert!(group.owners(vip).eq([owner]));
    group
        .speaker(owner)
        .unwrap()
        .check_findings()
        .remove(&vip)
        .cloned()
}

#[test]
fn another_node_that_answers_is_reported_even_if_it_is_the_prober() {
    let vip = mk_vip(0);
    for nodes in [2, 3] {
        let mut group = Group::new(nodes, &[Detection::AUTO], 1);
        group.checking = (0..nodes).collect();
        group.change_cluster(|cluster| cluster.claims = [(vip, mk_claim(vip))].into());
        (0..nodes).for_each(|node| group.start(node));
        group.run(millis(10_000)).unwrap();
        let owner = group.owners(vip).next().unwrap();
        for other in (0..nodes).filter(|node| *node != owner) {
            let finding = resolve_beside(&mut group, vip, Some(other), 35).expect("a finding");
            assert_eq!(finding.reason, Reason::OtherNode);
            assert_eq!(finding.passes_through, Some(name(other)));
            assert_eq!(resolve_beside(&mut group, vip, None, 35), None);
        }
        // Both nodes of a handover answer for a moment.
        let other = (owner + 1) % nodes;
        for _ in 0..40 {
            assert_eq!(resolve_beside(&mut group, vip, Some(other), 1), None);
            assert_eq!(resolve_beside(&mut group, vip, None, 3), None);
        }
    }
}

#[test]
fn a_failure_expires_if_no_prober_is_left() {
    let samples = play(2, &[Gain, Unchecked, OwnerFailed], |script| {
        script.fault(10_000, 0, Kind::ProxyStuck, 60_000);
        script.fault(65_000, 1, Kind::SpeakerExit, 640_000);
    });
    expect(samples.range(60..65), 0, Some(Reason::NotForwarded));
    expect(samples.range(110..), VIPS.len(), None);
}

#[test]
fn a_check_that_gets_through_nowhere_is_inconclusive_and_backs_off() {
    let samples = play(2, &[], |script| {
        (0..2).for_each(|node| script.fault(TICK, node, Kind::Hindrance(Hindrance::SourceRanges), 900_000));
    });
    expect(
        samples.range(60..900),
        VIPS.len(),
        Some(Reason::CheckInconclusive),
    );
    assert!(samples[&60].syns < samples[&540].syns);
    assert_eq!(samples[&540].syns, samples[&900].syns);
}

#[test]
fn a_stuck_kube_proxy_moves_nothing_that_the_datapath_steers() {
    let samples = play(3, &[], |script| {
        script.steered = VIPS.len();
        script.fault(10_000, 0, Kind::ProxyStuck, 70_000);
    });
    expect(samples.range(70..80), VIPS.len(), Some(Reason::CheckInconclusive));
}

#[test]
fn another_node_serves_a_pod_that_is_reachable_over_a_second_network() {
    for (nodes, kind) in [(2, Kind::Unplugged), (3, Kind::Unplugged), (3, Kind::PortBlocked)] {
        // O17 fails unless a peer answers within 10 s.
        play(nodes, &[Gain, PodsNode], |script| {
            script.fault(10_000, 0, Kind::SecondNetwork, 30_000);
            script.fault(10_000, 0, kind, 30_000);
        });
    }
}

#[test]
fn above_a_hundred_addresses_the_cycle_grows_instead_of_the_rate() {
    for (addresses, expected) in [(20, 80), (100, 400), (400, 400)] {
        let mut group = Group::new(2, &[Detection::AUTO], 1);
        group.checking = [0, 1].into();
        let vips = (0..addresses).map(|number: u32| Ipv4Addr::from_bits(0xc000_0400 + number).into());
        group.change_cluster(|cluster| cluster.claims = vips.map(|vip| (vip, mk_claim(vip))).collect());
        (0..2).for_each(|node| group.start(node));
        let mut requests = 0;
        let mut to_probers = 0;
        for tick in 0..1_300 {
            group.run(millis(100)).unwrap();
            for (from, frame) in std::mem::take(&mut group.check_frames) {
                let frame = EthernetFrame::parse(&frame).unwrap();
                if frame.destination.is_unicast() {
                    to_probers += u32::from(tick >= 100);
                    continue;
                }
                let request = ArpPacket::parse(frame.payload).unwrap();
                let reply = arp::reply(mk_interface(1 - from).mac, request.target_ip, &request);
                group.speaker(from).unwrap().handle_check_answer(reply.as_bytes());
                requests += u32::from(tick >= 100);
            }
        }
        assert_eq!(requests, expected, "in two minutes, with {addresses} addresses");
        assert_eq!(to_probers, expected, "in two minutes, with {addresses} addresses");
    }
}

#[test]
fn an_answer_with_another_sequence_number_counts_for_nothing() {
    let samples = play_with(
        2,
        &[],
        |script| script.fault(10_000, 0, Kind::PortClosed, 70_000),
        |world| {
            // A client that knows all but one bit answers before the pod does.
            for (from, bytes) in world.group.check_frames.clone() {
                let frame = EthernetFrame::parse(&bytes).unwrap();
                if let Some(mut it) = Segment::parse(&frame) {
                    (it.source, it.destination) = (it.destination, it.source);
                    (it.acknowledgment, it.flags) = ((it.sequence + 1) ^ 0x100, SYN | ACK);
                    let forged = it.frame(frame.destination, frame.source).unwrap();
                    world.group.speaker(from).unwrap().handle_check_answer(&forged);
                }
            }
        },
    );
    expect(samples.range(70..80), VIPS.len(), Some(Reason::PortClosed));
}

#[test]
fn filtered_requests_are_cured_within_a_minute_of_a_peer_becoming_a_candidate() {
    let samples = play(2, &[Gain, Unchecked], |script| {
        script.fault(6_000, 1, Kind::NoIpv4Route, 254_000);
        script.fault(10_000, 0, Kind::RequestsFiltered, 320_000);
    });
    assert_eq!(samples[&320].owned, 0);
}
