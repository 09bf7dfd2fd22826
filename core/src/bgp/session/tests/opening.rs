//! The exchange of OPENs.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::*;

#[test]
fn establishes_a_session() {
    let mut session = mk_session(&mk_peer());
    let open = "ffffffffffffffffffffffffffffffff 003f 01 04 fde9 0009 c000020b 22 0220
        0104 0001 00 01  0104 0002 00 01  0200  400a 001e 0001 01 80 0002 01 80  4104 0000fde9";
    assert_eq!(sent(&mut session, START), hex(open));
    assert_eq!(session.state().as_str(), "OpenSent");

    session.set_routes(Arc::default());
    session.receive(&message(OPEN, ROUTER_OPEN), START);
    let keepalive = hex("ffffffffffffffffffffffffffffffff 0013 04");
    assert_eq!(sent(&mut session, START), keepalive);
    assert_eq!(session.state().as_str(), "OpenConfirm");

    session.receive(&keepalive, START);
    assert_eq!(session.state().as_str(), "Established");
    assert!(!session.is_synced());
    let end_of_rib = "ffffffffffffffffffffffffffffffff 0017 02 0000 0000
        ffffffffffffffffffffffffffffffff 001e 02 0000 0007 900f0003 0002 01";
    assert_eq!(sent(&mut session, START), hex(end_of_rib));
    assert!(session.is_synced());
    assert_eq!(session.failure(), None);
}

#[test]
fn opens_with_as_trans_and_the_peers_settings() {
    let mut peer = mk_peer();
    peer.local_asn = 4_200_000_000;
    peer.router_id = Some(Ipv4Addr::new(10, 0, 0, 1));
    peer.hold_time = Duration::from_secs(180);
    peer.families = BTreeSet::from([Family::V6]);
    let open = "04 5ba0 00b4 0a000001 18 0216 010400020001 0200 4006001e00020180 4104fa56ea00";
    assert_eq!(sent(&mut mk_session(&peer), START), message(OPEN, open));
}

#[test]
fn negotiates_families() {
    let cases: [(&str, &[Family]); 6] = [
        ("00", &[Family::V4]),
        ("04 0202 0200", &[Family::V4]),
        ("08 0206 010400020001", &[Family::V6]),
        // One capability per parameter.
        ("10 0206 010400010001 0206 010400020001", &Family::ALL),
        // An unknown family, an unknown capability, and a host name that is not UTF-8.
        (
            "17 0215 01047777007f c80100 490401ff01ff 010400020001",
            &[Family::V6],
        ),
        // RFC 9072.
        ("ff ff 0009 02 0006 010400020001", &[Family::V6]),
    ];
    for (parameters, families) in cases {
        let session = established(&mk_peer(), &format!("04 fde8 005a c0000201 {parameters}"));
        assert!(session.families().iter().eq(families), "{parameters}");
    }
}

#[test]
fn takes_the_routers_as_number_from_its_capability() {
    let open = "04 5ba0 005a c0000201 08 0206 4104fa56ea01";
    let mut peer = mk_peer();
    let failure = opened(&peer, open).failure().map(Failure::to_string);
    assert_eq!(
        failure.unwrap(),
        "The router's AS number is 4200000001, not 65000."
    );
    peer.asn = 4_200_000_001;
    assert_eq!(opened(&peer, open).state(), State::OpenConfirm);
}

#[test]
fn rejects_an_unacceptable_open() {
    for (open, notification, reason) in [
        ("03 fde8 005a c0000201 00", "0201 0004", "ProtocolError"),
        ("04 fdea 005a c0000201 00", "0202", "WrongPeerASN"),
        ("04 fde8 005a 00000000 00", "0203", "ProtocolError"),
        ("04 fde8 005a c0000201 03 010100", "0204", "ProtocolError"),
        ("04 fde8 0001 c0000201 00", "0206", "ProtocolError"),
        ("04 fde8 0002 c0000201 00", "0206", "ProtocolError"),
        // Only EVPN.
        (
            "04 fde8 005a c0000201 08 0206 010400190046",
            "0207 010400010001 010400020001",
            "NoCommonFamily",
        ),
        // Wrong lengths: of all parameters, of one, of a capability, and of an AS number.
        ("04 fde8 005a c0000201 01", "0200", "ProtocolError"),
        ("04 fde8 005a c0000201 00 0200", "0200", "ProtocolError"),
        ("04 fde8 005a c0000201 02 0201", "0200", "ProtocolError"),
        ("04 fde8 005a c0000201 04 0202 4104", "0200", "ProtocolError"),
        ("04 fde8 005a c0000201 06 0204 4102fde8", "0200", "ProtocolError"),
    ] {
        assert_notified(&mut opened(&mk_peer(), open), notification, reason);
    }
}

#[test]
fn router_ids_must_differ_only_within_an_as() {
    let open = "04 fde8 005a c000020b 00";
    let mut peer = mk_peer();
    assert_eq!(opened(&peer, open).state(), State::OpenConfirm);
    peer.local_asn = peer.asn;
    assert_notified(&mut opened(&peer, open), "0203", "ProtocolError");
}

#[test]
fn settings_differ_only_if_the_session_must_reset() {
    let differs = |change: fn(&mut Peer)| {
        let mut peer = mk_peer();
        change(&mut peer);
        Settings::new(&peer, Ipv4Addr::LOCALHOST) != Settings::new(&mk_peer(), Ipv4Addr::LOCALHOST)
    };
    assert!(differs(|peer| peer.asn += 1));
    assert!(differs(|peer| peer.local_asn += 1));
    assert!(differs(|peer| peer.address.set_port(1179)));
    assert!(differs(|peer| peer.is_multihop = true));
    assert!(differs(|peer| peer.hold_time *= 2));
    assert!(differs(|peer| peer.families = BTreeSet::from([Family::V4])));
    assert!(!differs(
        |peer| peer.labels = [("rack".to_owned(), "a".to_owned())].into()
    ));
    assert!(!differs(
        |peer| peer.next_hops = BTreeSet::from([Ipv4Addr::new(192, 0, 2, 99).into()])
    ));
    assert!(!differs(|peer| peer.router_id = Some(Ipv4Addr::LOCALHOST)));
}
