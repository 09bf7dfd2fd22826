//! Tests the defaults, the conversion of every field, and the message of every mistake.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// A valid peer with these fields added or replaced.
fn mk_peer(fields: &Value) -> BGPPeer {
    let mut spec = json!({"address": "192.0.2.1", "asn": 64512, "localASN": 64513});
    for (key, value) in fields.as_object().expect("an object") {
        spec[key] = value.clone();
    }
    BGPPeer::new("router", serde_json::from_value(spec).expect("a spec"))
}

fn mk_advertisement(spec: &Value) -> BGPAdvertisement {
    BGPAdvertisement::new("all", serde_json::from_value(spec.clone()).expect("a spec"))
}

fn mk_labels(zone: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("zone".to_owned(), zone.to_owned())])
}

#[test]
fn omitted_fields_get_the_defaults() {
    let mut expected = Peer::new("router", ip("192.0.2.1"), 64512, 64513);
    assert_eq!(peer(&mk_peer(&json!({}))), Ok(expected.clone()));
    (expected.bfd, expected.has_med_failover) = (Some(Bfd::default()), false);
    assert_eq!(peer(&mk_peer(&json!({"bfd": {}}))), Ok(expected));
    let converted = advertisement(&mk_advertisement(&json!({})));
    assert_eq!(converted, Ok(Advertisement::new("all")));
}

#[test]
fn converts_every_field_of_a_peer() {
    let mut object = mk_peer(&json!({
        "address": "2001:DB8::1", "port": 1179, "asn": 4_200_000_000_u32, "localASN": u32::MAX,
        "sourceAddress": "2001:db8::2", "routerID": "192.0.2.9", "holdTimeSeconds": 30, "keepaliveSeconds": 10,
        "nodeSelectors": [{"matchLabels": {"zone": "a"}}], "passwordKey": "top-of.rack_1", "multihop": true,
        "families": ["IPv6"], "nextHops": ["2001:db8::7", "192.0.2.7"],
        "bfd": {"receiveIntervalMs": 10, "transmitIntervalMs": 60000, "multiplier": 2, "passive": true, "minimumTTL": 254},
    }));
    object.metadata.labels = Some(mk_labels("b"));
    let peer = peer(&object).expect("a valid peer");
    assert_eq!(peer.address.to_string(), "[2001:db8::1]:1179");
    assert_eq!((peer.asn, peer.local_asn), (4_200_000_000, u32::MAX));
    assert_eq!(peer.source_address, Some(ip("2001:db8::2")));
    assert_eq!(peer.router_id, Some(Ipv4Addr::new(192, 0, 2, 9)));
    assert_eq!(peer.hold_time, Duration::from_secs(30));
    assert_eq!(peer.keepalive, Some(Duration::from_secs(10)));
    assert!(peer.selects_node(&mk_labels("a")) && !peer.selects_node(&mk_labels("b")));
    assert_eq!(peer.labels, mk_labels("b"));
    assert_eq!(peer.password_key.as_deref(), Some("top-of.rack_1"));
    assert!(peer.is_multihop);
    assert_eq!(peer.families, BTreeSet::from([Family::V6]));
    assert_eq!(
        peer.next_hops,
        BTreeSet::from(["192.0.2.7", "2001:db8::7"].map(ip))
    );
    let bfd = peer.bfd.expect("BFD");
    assert_eq!(bfd.receive_interval, Duration::from_millis(10));
    assert_eq!(bfd.transmit_interval, Duration::from_secs(60));
    assert_eq!(
        (bfd.multiplier, bfd.is_passive, bfd.minimum_ttl),
        (2, true, Some(254))
    );
}

#[test]
fn converts_every_field_of_an_advertisement() {
    let zone = |zone: &str| json!([{"matchLabels": {"zone": zone}}]);
    let object = mk_advertisement(&json!({
        "pools": ["home"], "poolSelectors": zone("a"), "peers": ["router"], "peerSelectors": zone("b"),
        "nodeSelectors": zone("c"), "aggregationLength": 24, "aggregationLengthV6": 64, "localPreference": 0,
        "communities": ["0:7", "1:2:3"],
    }));
    let it = advertisement(&object).expect("a valid advertisement");
    let (a, b, c) = (mk_labels("a"), mk_labels("b"), mk_labels("c"));
    assert!(it.pools.includes("home", &c) && it.pools.includes("other", &a));
    assert!(it.peers.includes("router", &c) && it.peers.includes("other", &b));
    assert!(!it.pools.includes("router", &b) && !it.peers.includes("home", &a));
    assert!(it.selects_node(&c) && !it.selects_node(&a));
    assert_eq!((it.aggregation_length_v4, it.aggregation_length_v6), (24, 64));
    assert_eq!(it.local_preference, Some(0));
    let communities = [Community::Standard(7), Community::Large(1, 2, 3)];
    assert_eq!(it.communities, BTreeSet::from(communities));
}

#[track_caller]
fn assert_peer_refused(fields: &Value, expected: &str) {
    let message = peer(&mk_peer(fields)).expect_err(expected).to_string();
    let expected = format!("BGPPeer \"router\": spec.{expected}");
    assert!(message.starts_with(&expected), "{message}");
}

#[test]
fn names_each_mistake_in_the_addresses_of_a_peer() {
    for (field, text, problem) in [
        ("address", "192.0.2.1/24", "is not an IP address"),
        ("address", "fe80::1", "is link-local"),
        ("address", "::ffff:192.0.2.1", "is IPv4-mapped"),
        ("address", "0.0.0.0", "is not a unicast address"),
        ("address", "ff02::2", "is not a unicast address"),
        ("address", "255.255.255.255", "is not a unicast address"),
        (
            "sourceAddress",
            "2001:db8::2",
            "cannot reach the router. Use an IPv4",
        ),
        ("routerID", "0.0.0.0", "is not a BGP identifier"),
        ("routerID", "2001:db8::2", "is not a BGP identifier"),
    ] {
        assert_peer_refused(&json!({field: text}), &format!("{field} \"{text}\" {problem}"));
    }
    for (text, problem) in [
        ("192.0.2.1", "is the router's address"),
        ("192.0.2.2", "is the source address"),
        ("::1", "is a loopback or link-local address"),
        ("169.254.0.1", "is a loopback or link-local address"),
    ] {
        let fields = json!({"sourceAddress": "192.0.2.2", "nextHops": ["192.0.2.7", text]});
        assert_peer_refused(&fields, &format!("nextHops[1] \"{text}\" {problem}"));
    }
}

#[test]
fn names_each_mistake_in_the_other_fields_of_a_peer() {
    for (field, number, problem) in [
        ("asn", 0, "is a reserved AS number"),
        ("localASN", 23456, "is a reserved AS number"),
        ("port", 0, "is out of range. Use a number from 1 to 65535"),
        ("holdTimeSeconds", 2, "is out of range. Use a number from 3"),
        (
            "keepaliveSeconds",
            4,
            "is out of range. Use a number from 1 to 3, a third",
        ),
    ] {
        assert_peer_refused(&json!({field: number}), &format!("{field} {number} {problem}"));
    }
    for (field, number) in [
        ("receiveIntervalMs", 9),
        ("transmitIntervalMs", 60_001),
        ("multiplier", 1),
        ("minimumTTL", 0),
    ] {
        let expected = format!("bfd.{field} {number} is out of range");
        assert_peer_refused(&json!({"bfd": {field: number}}), &expected);
    }
    assert_peer_refused(&json!({"passwordKey": "s3cret!"}), "passwordKey is not the key");
    let selectors = json!([{}, {"matchExpressions": [{"key": "zone", "operator": "In"}]}]);
    assert_peer_refused(
        &json!({"nodeSelectors": selectors}),
        "nodeSelectors[1] has an invalid",
    );
}

#[test]
fn names_each_mistake_in_an_advertisement() {
    let invalid = json!([{"matchExpressions": [{"key": "zone", "operator": "in", "values": ["a"]}]}]);
    let communities = json!(["1:1", "70000:1"]);
    for (field, value, problem) in [
        ("aggregationLength", &json!(33), " 33 is out of range"),
        ("aggregationLengthV6", &json!(0), " 0 is out of range"),
        (
            "communities",
            &communities,
            "[1] \"70000:1\" has a number above 65535",
        ),
        ("poolSelectors", &invalid, "[0] has an invalid"),
        ("peerSelectors", &invalid, "[0] has an invalid"),
        ("nodeSelectors", &invalid, "[0] has an invalid"),
    ] {
        let message = advertisement(&mk_advertisement(&json!({field: value})))
            .expect_err(field)
            .to_string();
        let expected = format!("BGPAdvertisement \"all\": spec.{field}{problem}");
        assert!(message.starts_with(&expected), "{message}");
    }
}

#[test]
fn an_invalid_peer_still_has_its_addresses() {
    let object = mk_peer(&json!({"asn": 0, "nextHops": ["word", "192.0.2.7"]}));
    let expected = ["192.0.2.1", "192.0.2.7"].map(ip);
    assert_eq!(peer_addresses(&object), BTreeSet::from(expected));
}
