//! Tests of replies, announcements and conflict reports.

mod probes;

use std::net::{Ipv4Addr, Ipv6Addr};

use super::*;
use crate::net::range::AddressRange;
use crate::responder::burst::Pacing;
use crate::responder::plan::ProbePurpose;
use crate::wire::arp::ArpPacket;
use crate::wire::testing::{
    ARP_REQUEST, CLIENT, DUPLICATE_PROBE, SOLICITATION, VIP4, VIP6, dhcp_request, hex,
};

const MAC: MacAddress = MacAddress([0x02, 0, 0, 0, 0, 0x11]);
const NEW_MAC: MacAddress = MacAddress([0x02, 0, 0, 0, 0, 0x12]);
const ASKER: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0xff, 0xfe00, 0x64);

const BROADCAST: PacketType = PacketType::Broadcast;
const MULTICAST: PacketType = PacketType::Multicast;
const UNICAST: PacketType = PacketType::Host;

fn announced(vips: &[(IpAddr, u64)]) -> BTreeMap<IpAddr, AnnounceTrigger> {
    let trigger = |burst| AnnounceTrigger {
        burst,
        ..AnnounceTrigger::default()
    };
    vips.iter().map(|(vip, burst)| (*vip, trigger(*burst))).collect()
}

/// Answers for both VIPs, with the burst already sent.
fn mk_responder() -> Responder {
    let mut responder = Responder::new(MAC, Pacing::default(), 7);
    responder.converge(Time::ZERO, MAC, announced(&[(VIP4.into(), 1), (VIP6.into(), 1)]));
    drain(&mut responder, 10_000);
    responder
}

/// Collects the announcements and probes up to `end_millis`.
fn drain(responder: &mut Responder, end_millis: u64) -> Vec<(u128, Frame)> {
    let end = Time::from_millis(end_millis);
    let mut frames = Vec::new();
    while let Some(now) = responder.poll_timeout().filter(|&at| at <= end) {
        let frame = responder
            .poll_frame(now)
            .expect("a frame is due when the responder says so");
        frames.push((now.since_origin().as_millis(), frame));
    }
    frames
}

fn arp_request() -> ArpPacket {
    ArpPacket::parse(&hex(ARP_REQUEST)[14..]).expect("a valid request")
}

#[track_caller]
fn assert_handled(text: &str, packet_type: PacketType, expected: Handled) {
    assert_eq!(
        mk_responder().handle_frame(&hex(text), packet_type),
        expected,
        "{text}"
    );
}

#[test]
fn broadcast_and_unicast_requests_are_answered() {
    let reply = Handled::Reply(arp::reply(MAC, VIP4, &arp_request()));
    assert_handled(ARP_REQUEST, BROADCAST, reply);
    assert_handled(
        &ARP_REQUEST.replacen("ffffffffffff", "020000000011", 1),
        UNICAST,
        reply,
    );
}

#[test]
fn arp_probes_are_answered() {
    let probe = ArpPacket {
        sender_ip: Ipv4Addr::UNSPECIFIED,
        ..arp_request()
    };
    let text = ARP_REQUEST.replace("c0000264", "00000000");
    assert_handled(&text, BROADCAST, Handled::Reply(arp::reply(MAC, VIP4, &probe)));
}

#[test]
fn replies_to_multicast_and_unicast_solicitations() {
    let reply = Handled::Reply(ndp::solicited(MAC, VIP6, ASKER, CLIENT));
    assert_handled(SOLICITATION, MULTICAST, reply);
    let unicast = SOLICITATION.replacen("3333ff000200", "020000000011", 1);
    assert_handled(&unicast, UNICAST, reply);
}

#[test]
fn a_solicitation_without_source_option_is_answered_to_the_frames_sender() {
    // The checksum without the option: its 8 bytes (0101 0200 0000 0064 = 0x0365) and 8 of the
    // length less.
    let text = SOLICITATION
        .replace("0101 020000000064", "")
        .replace("0020 3a", "0018 3a")
        .replace("479d", "4b0a");
    assert_handled(
        &text,
        MULTICAST,
        Handled::Reply(ndp::solicited(MAC, VIP6, ASKER, CLIENT)),
    );
}

#[test]
fn duplicate_address_detection_is_answered_to_all_nodes() {
    assert_handled(
        DUPLICATE_PROBE,
        MULTICAST,
        Handled::Reply(ndp::unsolicited(MAC, VIP6)),
    );
}

#[test]
fn ignores_frames_for_other_hosts() {
    for (packet_type, reason) in [
        (PacketType::OtherHost, DropReason::OtherHost),
        (PacketType::Outgoing, DropReason::OwnFrame),
    ] {
        assert_handled(ARP_REQUEST, packet_type, Handled::Dropped(reason));
        assert_handled(SOLICITATION, packet_type, Handled::Dropped(reason));
    }
    let to_a_group = ARP_REQUEST.replacen("ffffffffffff", "01005e000001", 1);
    assert_handled(&to_a_group, MULTICAST, Handled::Dropped(DropReason::OtherHost));
}

/// A bond also receives frames for the MAC addresses of its ports.
#[test]
fn trusts_the_kernel_packet_type() {
    let to_a_port = ARP_REQUEST.replacen("ffffffffffff", "020000000099", 1);
    let handled = mk_responder().handle_frame(&hex(&to_a_port), UNICAST);
    assert!(matches!(handled, Handled::Reply(_)), "{handled:?}");
}

#[test]
fn our_own_frames_are_not_answered() {
    for text in [
        ARP_REQUEST.replace("020000000064 0806", "020000000011 0806"),
        ARP_REQUEST.replace("020000000064 c0000264", "020000000011 c0000264"),
    ] {
        assert_handled(&text, BROADCAST, Handled::Dropped(DropReason::OwnFrame));
    }
    let looped = ndp::unsolicited(MAC, VIP6);
    let handled = mk_responder().handle_frame(looped.as_bytes(), MULTICAST);
    assert_eq!(handled, Handled::Dropped(DropReason::OwnFrame));
}

#[test]
fn ignores_frames_from_other_local_interfaces() {
    let mut responder = mk_responder();
    responder.set_node_macs(BTreeSet::from([NEW_MAC]));
    for frame in [
        arp::gratuitous_reply(NEW_MAC, VIP4),
        arp::gratuitous_request(NEW_MAC, VIP4),
        ndp::unsolicited(NEW_MAC, VIP6),
    ] {
        let handled = responder.handle_frame(frame.as_bytes(), BROADCAST);
        assert_eq!(handled, Handled::Dropped(DropReason::OwnFrame));
        responder.set_node_macs(BTreeSet::new());
        let handled = responder.handle_frame(frame.as_bytes(), BROADCAST);
        assert!(matches!(handled, Handled::ForeignClaim(_)), "{handled:?}");
        responder.set_node_macs(BTreeSet::from([NEW_MAC]));
    }
}

#[test]
fn a_defense_is_one_frame_and_none_during_a_burst() {
    for (vip, frame) in [
        (VIP4.into(), arp::gratuitous_request(MAC, VIP4)),
        (VIP6.into(), ndp::unsolicited(MAC, VIP6)),
    ] {
        let mut responder = Responder::new(MAC, Pacing::default(), 7);
        let mut defend = |at, defenses| {
            let trigger = AnnounceTrigger {
                burst: 1,
                defenses,
                ..AnnounceTrigger::default()
            };
            responder.converge(Time::from_millis(at), MAC, BTreeMap::from([(vip, trigger)]));
            drain(&mut responder, at + 10_000)
        };
        let burst = defend(0, 0);
        assert_eq!(defend(20_000, 1), [(20_000, frame)]);
        assert_eq!(defend(40_000, 1), []);
        let mut responder = Responder::new(MAC, Pacing::default(), 7);
        for defenses in 0..3 {
            let trigger = AnnounceTrigger {
                burst: 1,
                defenses,
                ..AnnounceTrigger::default()
            };
            responder.converge(Time::ZERO, MAC, BTreeMap::from([(vip, trigger)]));
        }
        assert_eq!(drain(&mut responder, 10_000), burst);
    }
}

#[test]
fn other_addresses_and_replies_are_not_answered() {
    for text in [
        ARP_REQUEST.replace("c00002c8", "c00002c9"),
        ARP_REQUEST.replace("06 04 0001", "06 04 0002"),
    ] {
        assert_handled(&text, BROADCAST, Handled::Dropped(DropReason::NotAnnounced));
    }
}

#[test]
fn reports_conflict_without_replying() {
    let arp = Handled::ForeignClaim(ForeignClaim {
        vip: VIP4.into(),
        mac: CLIENT,
        is_answer: false,
    });
    for frame in [
        arp::gratuitous_request(CLIENT, VIP4),
        arp::gratuitous_reply(CLIENT, VIP4),
    ] {
        assert_eq!(mk_responder().handle_frame(frame.as_bytes(), BROADCAST), arp);
    }
    // An ordinary request whose sender and target are the same VIP.
    assert_handled(&ARP_REQUEST.replace("c0000264", "c00002c8"), BROADCAST, arp);

    let ndp = Handled::ForeignClaim(ForeignClaim {
        vip: VIP6.into(),
        mac: CLIENT,
        is_answer: false,
    });
    let unasked = ndp::unsolicited(CLIENT, VIP6);
    assert_eq!(mk_responder().handle_frame(unasked.as_bytes(), MULTICAST), ndp);
}

#[test]
fn withdrawal_takes_effect_immediately() {
    let mut responder = Responder::new(MAC, Pacing::default(), 7);
    responder.converge(Time::ZERO, MAC, announced(&[(VIP4.into(), 1)]));
    assert!(responder.poll_frame(Time::ZERO).is_some());
    responder.converge(Time::ZERO, MAC, announced(&[]));
    assert_eq!(responder.poll_frame(Time::from_millis(100_000)), None);
    assert_eq!(responder.poll_timeout(), None);
    let handled = responder.handle_frame(&hex(ARP_REQUEST), BROADCAST);
    assert_eq!(handled, Handled::Dropped(DropReason::NotAnnounced));
}

#[test]
fn only_new_vips_and_new_burst_numbers_are_announced_again() {
    let mut responder = mk_responder();
    let again = announced(&[(VIP4.into(), 1), (VIP6.into(), 1)]);
    responder.converge(Time::from_millis(10_000), MAC, again);
    assert_eq!(drain(&mut responder, 50_000), [], "the same plan has no effect");

    responder.converge(
        Time::from_millis(50_000),
        MAC,
        announced(&[(VIP4.into(), 1), (VIP6.into(), 2)]),
    );
    let frame = ndp::unsolicited(MAC, VIP6);
    let expected = [(50_000, frame), (51_000, frame), (52_000, frame)];
    assert_eq!(drain(&mut responder, 55_000), expected);
}

#[test]
fn announces_and_replies_with_a_changed_mac() {
    let mut responder = mk_responder();
    responder.converge(
        Time::from_millis(20_000),
        NEW_MAC,
        announced(&[(VIP4.into(), 1), (VIP6.into(), 1)]),
    );
    let first: Vec<_> = drain(&mut responder, 20_000)
        .into_iter()
        .map(|(_, frame)| frame)
        .collect();
    let expected = [
        arp::gratuitous_request(NEW_MAC, VIP4),
        ndp::unsolicited(NEW_MAC, VIP6),
        arp::gratuitous_reply(NEW_MAC, VIP4),
    ];
    assert_eq!(first, expected);
    let handled = responder.handle_frame(&hex(ARP_REQUEST), BROADCAST);
    assert_eq!(handled, Handled::Reply(arp::reply(NEW_MAC, VIP4, &arp_request())));
}

#[test]
fn after_a_flap_everything_is_announced_again() {
    let mut responder = mk_responder();
    responder.announce_again(Time::from_millis(20_000));
    assert_eq!(drain(&mut responder, 30_000).len(), 10 + 3);
}

#[test]
fn probes_watched_vip_until_replies_stop() {
    let mut responder = Responder::new(MAC, Pacing::default(), 7);
    let watched = BTreeSet::from([VIP4.into(), VIP6.into()]);
    responder.watch(Time::ZERO, &watched);
    let probes = [arp::probe(MAC, VIP4), ndp::probe(MAC, VIP6)];
    for second in 1..=6 {
        let sent = drain(&mut responder, second * 1_000);
        assert_eq!(sent, probes.map(|probe| (u128::from(second) * 1_000, probe)));
        // Only the IPv6 VIP gets a reply.
        let answer = ndp::solicited(CLIENT, VIP6, Ipv6Addr::UNSPECIFIED, MAC);
        let handled = responder.handle_frame(answer.as_bytes(), MULTICAST);
        assert_eq!(handled, Handled::Dropped(DropReason::NotAnnounced));
        // The VIP is reported when the next probe is due after three unanswered ones.
        let vacant = (second == 4).then_some(VIP4.into());
        assert_eq!(
            responder.poll_vacant(Time::from_millis(second * 1_000)),
            vacant,
            "after {second} s"
        );
        responder.watch(Time::from_millis(second * 1_000), &watched);
    }
    responder.watch(Time::from_millis(6_000), &BTreeSet::new());
    assert_eq!(responder.poll_timeout(), None);
}

#[test]
fn reports_dhcp_leases_of_vips_and_pool_addresses() {
    let request = [hex("ffffffffffff 020000000064 0800"), dhcp_request()].concat();
    let mut responder = Responder::new(MAC, Pacing::default(), 7);
    let nothing = Handled::Dropped(DropReason::NotAnnounced);
    assert_eq!(responder.handle_frame(&request, BROADCAST), nothing);

    let mut pooled = AddressSet::default();
    pooled.insert(AddressRange::single(VIP4.into()));
    responder.set_pooled(Arc::new(pooled));
    let handled = responder.handle_frame(&request, BROADCAST);
    assert!(
        matches!(handled, Handled::Leased { lease, is_vip: false } if lease.address == VIP4),
        "{handled:?}"
    );

    responder.set_pooled(Arc::default());
    responder.converge(Time::ZERO, MAC, announced(&[(VIP4.into(), 1)]));
    let handled = responder.handle_frame(&request, BROADCAST);
    assert!(
        matches!(handled, Handled::Leased { lease, is_vip: true } if lease.address == VIP4),
        "{handled:?}"
    );
}

#[test]
fn counts_frames_by_outcome() {
    let mut responder = Responder::new(MAC, Pacing::default(), 7);
    responder.converge(Time::ZERO, MAC, announced(&[(VIP4.into(), 1)]));
    drain(&mut responder, 1_200);
    responder.handle_frame(&hex(ARP_REQUEST), BROADCAST);
    responder.handle_frame(&hex(ARP_REQUEST)[..20], BROADCAST);
    responder.handle_frame(arp::gratuitous_request(CLIENT, VIP4).as_bytes(), BROADCAST);
    let counters = responder.counters();
    assert_eq!(
        (counters.replies, counters.announcements, counters.foreign_claims),
        (1, 4, 1)
    );
    assert_eq!(counters.dropped(DropReason::Truncated), 1);
}

#[test]
fn counts_each_drop_reason_separately() {
    let mut counters = Counters::default();
    for reason in DropReason::ALL {
        assert_eq!(counters.dropped(reason), 0, "{reason:?}");
        counters.count_dropped(reason);
        assert_eq!(counters.dropped(reason), 1, "{reason:?}");
    }
}

mod properties {
    use proptest::prelude::*;

    use super::*;

    const PACKET_TYPES: [PacketType; 5] = [
        PacketType::Host,
        PacketType::Broadcast,
        PacketType::Multicast,
        PacketType::OtherHost,
        PacketType::Outgoing,
    ];

    proptest! {
        /// For any mutation of a valid frame, a reply has our MAC and an announced VIP, and cannot start a
        /// loop between two responders.
        #[test]
        fn replies_use_our_addresses_and_never_loop(
            template in prop::sample::select(vec![ARP_REQUEST, SOLICITATION, DUPLICATE_PROBE]),
            damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
            packet_type in prop::sample::select(&PACKET_TYPES[..]),
        ) {
            let mut bytes = hex(template);
            for (at, value) in damage {
                let at = at.index(bytes.len());
                bytes[at] = value;
            }
            let mut responder = mk_responder();
            let due = responder.poll_timeout();
            let handled = responder.handle_frame(&bytes, packet_type);
            prop_assert!(responder.poll_timeout() >= due, "a frame never moves the deadline earlier");
            if let Handled::Reply(frame) = handled {
                prop_assert_eq!(&frame.as_bytes()[6..12], &MAC.0[..]);
                let mut other = Responder::new(NEW_MAC, Pacing::default(), 1);
                other.converge(Time::ZERO, NEW_MAC, announced(&[(VIP4.into(), 1), (VIP6.into(), 1)]));
                let second = other.handle_frame(frame.as_bytes(), BROADCAST);
                prop_assert!(!matches!(second, Handled::Reply(_)), "{:?} was answered", frame);
            }
        }
    }
}

#[test]
fn a_peers_check_does_not_hide_a_clients_request() {
    let mut responder = mk_responder();
    for (host, is_reported) in [(1, true), (1, false), (2, true), (3, false)] {
        let mac = MacAddress([2, 0, 0, 0, 9, host]);
        let request = crate::wire::arp::request(mac, [192, 0, 2, host].into(), VIP4, MacAddress::BROADCAST);
        responder.handle_frame(request.as_bytes(), BROADCAST);
        assert_eq!(responder.poll_asked(), is_reported.then_some((VIP4.into(), mac)));
    }
}
