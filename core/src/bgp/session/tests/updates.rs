//! The bytes of UPDATEs, and route refresh.

use super::*;

const TWO_OCTET_OPEN: &str = "04 fde8 005a c0000201 00";
/// The attributes of an IPv4 route over eBGP, with their length.
const PLAIN: &str = "0014 40010100 40020602010000fde9 400304c000020b";

fn change(session: &mut Session, prefixes: &[&str], attributes: &Attributes) -> Vec<u8> {
    session.set_routes(routes(prefixes, attributes));
    sent(session, START)
}

/// The UPDATE that announces 10.0.0.1/32 from this AS.
fn announcement(local_asn: u32, open: &str, attributes: &Attributes) -> Vec<u8> {
    let mut peer = mk_peer();
    peer.local_asn = local_asn;
    change(&mut synced(&peer, open), &["10.0.0.1/32"], attributes)
}

#[test]
fn announces_and_withdraws_ipv4_routes() {
    let mut session = in_state(State::Established);
    let attributes = via_node(Family::V4);
    assert_eq!(
        change(&mut session, &["10.0.0.1/32", "10.1.0.0/17"], &attributes),
        message(UPDATE, &format!("0000 {PLAIN} 200a000001 110a0100"))
    );
    assert_eq!(session.advertised(), 2);
    assert_eq!(
        change(&mut session, &["10.0.0.1/32", "10.1.0.0/17"], &attributes),
        NOTHING
    );
    assert_eq!(
        change(&mut session, &[], &attributes),
        message(UPDATE, "0009 200a000001 110a0100 0000")
    );
    assert_eq!(session.advertised(), 0);
}

#[test]
fn announces_and_withdraws_ipv6_routes() {
    let mut session = in_state(State::Established);
    let attributes = via_node(Family::V6);
    let reach = "0000 002d 900e001c 0002 01 10 20010db8000000000000000000000011 00 30 20010db80001
        40010100 40020602010000fde9";
    assert_eq!(
        change(&mut session, &["2001:db8:1::/48"], &attributes),
        message(UPDATE, reach)
    );
    let unreach = "0000 000e 900f000a 0002 01 30 20010db80001";
    assert_eq!(change(&mut session, &[], &attributes), message(UPDATE, unreach));
}

#[test]
fn announces_an_aggregate_before_withdrawing_its_host_route() {
    let mut session = in_state(State::Established);
    change(&mut session, &["10.0.0.1/32"], &via_node(Family::V4));
    let expected = [
        message(UPDATE, &format!("0000 {PLAIN} 180a0000")),
        message(UPDATE, "0005 200a000001 0000"),
    ];
    assert_eq!(
        change(&mut session, &["10.0.0.0/24"], &via_node(Family::V4)),
        expected.concat()
    );
}

#[test]
fn writes_the_as_path_in_the_routers_width() {
    for (local_asn, open, attributes) in [
        (
            65001,
            TWO_OCTET_OPEN,
            "0012 40010100 4002040201fde9 400304c000020b",
        ),
        (
            4_200_000_000,
            ROUTER_OPEN,
            "0014 40010100 4002060201fa56ea00 400304c000020b",
        ),
        (
            4_200_000_000,
            TWO_OCTET_OPEN,
            "001b 40010100 40020402015ba0 400304c000020b c011060201fa56ea00",
        ),
        // iBGP has an empty path and a local preference.
        (
            65000,
            ROUTER_OPEN,
            "0015 40010100 400200 400304c000020b 40050400000064",
        ),
    ] {
        let expected = message(UPDATE, &format!("0000 {attributes} 200a000001"));
        assert_eq!(
            announcement(local_asn, open, &via_node(Family::V4)),
            expected,
            "{attributes}"
        );
    }
}

#[test]
fn writes_optional_attributes_and_keeps_the_local_preference_within_the_as() {
    let mut attributes = via_node(Family::V4);
    attributes.metric = Some(100);
    attributes.local_preference = Some(300);
    attributes.communities = [
        Community::Standard(0xffff_ff01),
        Community::Standard(0xfde8_0064),
        Community::Large(65000, 1, 2),
    ]
    .into();
    let tail = "c00808 fde80064 ffffff01 c0200c 0000fde8 00000001 00000002 200a000001";
    let internal = format!("0000 0036 40010100 400200 400304c000020b 80040400000064 4005040000012c {tail}");
    assert_eq!(
        announcement(65000, ROUTER_OPEN, &attributes),
        message(UPDATE, &internal)
    );
    let external = format!("0000 0035 40010100 40020602010000fde9 400304c000020b 80040400000064 {tail}");
    assert_eq!(
        announcement(65001, ROUTER_OPEN, &attributes),
        message(UPDATE, &external)
    );
}

#[test]
fn uses_the_extended_length_above_255_bytes() {
    let standard: fn(u32) -> Community = Community::Standard;
    let large: fn(u32) -> Community = |value| Community::Large(1, 1, value);
    for (community, count, header) in [
        (standard, 63, "c008fc"),
        (standard, 64, "d0080100"),
        (large, 21, "c020fc"),
        (large, 22, "d0200108"),
    ] {
        let mut attributes = via_node(Family::V4);
        attributes.communities = (0..count).map(community).collect();
        let update = announcement(65001, ROUTER_OPEN, &attributes);
        assert!(update[19 + 4 + 0x14..].starts_with(&hex(header)), "{header}");
    }
}

#[test]
fn withdraws_a_route_whose_communities_no_longer_fit() {
    // The largest other attributes: IPv6, a metric, and AS4_PATH.
    let mut peer = mk_peer();
    peer.local_asn = 4_200_000_000;
    let mut session = established(&peer, "04 fde8 005a c0000201 08 0206 010400020001");
    let mut router = Router::default();
    let mut attributes = via_node(Family::V6);
    attributes.metric = Some(1);
    for (count, advertised) in [(330, 1), (331, 0), (5_000, 0), (1, 1)] {
        attributes.communities = (0..count).map(|value| Community::Large(1, 1, value)).collect();
        session.set_routes(routes(&["2001:db8:1::1/128"], &attributes));
        router.read_all(&mut session, START);
        assert_eq!(
            (router.table.len(), session.advertised()),
            (advertised, advertised)
        );
    }
}

#[test]
fn ignores_routes_that_the_session_cannot_carry() {
    let mut session = synced(&mk_peer(), TWO_OCTET_OPEN);
    for (prefix, next_hop) in [
        ("2001:db8:1::1/128", Family::V6),
        ("10.0.0.1/32", Family::V6),
        ("224.0.0.1/32", Family::V4),
    ] {
        assert_eq!(
            change(&mut session, &[prefix], &via_node(next_hop)),
            NOTHING,
            "{prefix}"
        );
        assert_eq!((session.advertised(), session.is_synced()), (0, true));
    }
}

#[test]
fn end_of_rib_waits_for_the_first_routes() {
    let mut session = established(&mk_peer(), "04 fde8 005a c0000201 08 0206 41040000fde8");
    session.receive(&message(ROUTE_REFRESH, "0001 00 01"), START);
    assert_eq!(sent(&mut session, START), NOTHING);
    assert!(!session.is_synced());

    session.set_routes(routes(&["10.0.0.1/32"], &via_node(Family::V4)));
    let expected = [
        message(UPDATE, &format!("0000 {PLAIN} 200a000001")),
        message(UPDATE, "0000 0000"),
    ]
    .concat();
    assert_eq!(session.output(START), expected);
    session.consume(expected.len() - 1, START);
    assert!(!session.is_synced());
    session.consume(1, START);
    assert!(session.is_synced());
}

#[test]
fn refreshes_the_requested_family_at_most_once_a_second() {
    let mut session = in_state(State::Established);
    session.set_routes(mk_routes(&[(2, 0), (3, 0)]));
    sent(&mut session, START);
    // Multicast, and an unknown family.
    for request in ["0001 00 02", "7777 00 01"] {
        session.receive(&message(ROUTE_REFRESH, request), START);
        assert_eq!(sent(&mut session, START), NOTHING);
    }
    let request = message(ROUTE_REFRESH, "0001 00 01");
    let answer = message(UPDATE, &format!("0000 {PLAIN} 200a000001"));
    session.receive(&request, START);
    assert_eq!(sent(&mut session, START), answer);

    session.receive(&request, START);
    assert_eq!(sent(&mut session, START), NOTHING);
    assert_eq!(session.next_deadline(), Some(at(1)));
    session.tick(at(1));
    assert_eq!(sent(&mut session, at(1)), answer);
}
