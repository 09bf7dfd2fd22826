use serde_json::{Value, json};

use super::*;
use crate::args::Software::{Bird, Frr};
use crate::finding::reasons;
use crate::snapshot::fixture::bgp::{advertisement, peer, routed, routed_pool};
use crate::snapshot::fixture::{assert_has, healthy, merged, node_at, workload};

fn print(snapshot: &Snapshot, software: Software, names: &[&str]) -> Result<Printout> {
    let names: Vec<_> = names.iter().copied().map(str::to_owned).collect();
    Printout::of(snapshot, &choose(snapshot, &names)?, software, None)
}

/// Checks for lines, or for their absence after `-`.
#[track_caller]
fn expect(snapshot: &Snapshot, software: Software, lines: &[&str]) {
    let names = Vec::from_iter(snapshot.bgp.peer_names());
    let text = print(snapshot, software, &names).unwrap().configuration;
    for line in lines {
        match line.strip_prefix('-') {
            Some(part) => assert!(!text.contains(part), "{part:?} in:\n{text}"),
            None => assert!(
                text.lines().any(|it| it.trim() == *line),
                "no {line:?} in:\n{text}"
            ),
        }
    }
}

fn named(name: &str, object: Value) -> Value {
    merged(object, json!({"metadata": {"name": name}}))
}

fn passwords(password: &[u8]) -> Passwords {
    [("key".to_owned(), password.to_vec())].into()
}

#[test]
fn writes_complete_configurations() {
    let bfd = json!({"transmitIntervalMs": 200, "receiveIntervalMs": 250});
    let snapshot = routed(&[
        peer(json!({"asn": 4_200_000_000_u32, "passwordKey": "key", "bfd": bfd})),
        routed_pool(json!({"addresses": ["203.0.113.8-203.0.113.16", "2001:db8:1::/112"]})),
        advertisement(json!({"aggregationLength": 24})),
    ]);
    let (peers, passwords) = (choose(&snapshot, &[]).unwrap(), passwords(b"a!#?\\$;{}'|\n"));
    for (software, expected) in [
        (Frr, include_str!("tests/lan.frr.conf")),
        (Bird, include_str!("tests/lan.bird.conf")),
    ] {
        let printout = Printout::of(&snapshot, &peers, software, Some(&passwords)).unwrap();
        assert_eq!(printout.configuration, expected);
    }
}

#[test]
fn accepts_only_the_pools_and_families_of_the_peer() {
    let dual = json!({"addresses": ["203.0.113.0/30", "2001:db8:1::/112"], "exclude": ["203.0.113.1"]});
    let snapshot = routed(&[
        peer(json!({"families": ["IPv4"]})),
        routed_pool(dual),
        advertisement(json!({"pools": ["home"]})),
        named("dmz", routed_pool(json!({"addresses": ["198.51.100.0/24"]}))),
        named(
            "dmz",
            advertisement(json!({"pools": ["dmz"], "peers": ["other"]})),
        ),
    ]);
    let lines = [
        "ip prefix-list ferrolb seq 5 permit 203.0.113.0/32",
        "ip prefix-list ferrolb seq 10 permit 203.0.113.2/31 le 32",
        "ip prefix-list ferrolb seq 15 deny any",
        "-198.51.100",
        "no neighbor ferrolb activate",
        "-ipv6 prefix-list",
    ];
    expect(&snapshot, Frr, &lines);

    let silent = routed(&[advertisement(json!({"peers": ["other"]}))]);
    expect(
        &silent,
        Frr,
        &["ip prefix-list ferrolb seq 5 deny any", "-permit"],
    );
    expect(&silent, Bird, &["import none;", "-import where"]);
    assert_eq!(
        print(&silent, Bird, &[]).unwrap().findings[0].reason,
        "NothingAdvertised"
    );
}

#[test]
fn crosses_routers_only_where_needed() {
    let remote = routed(&[peer(json!({"address": "198.51.100.1", "bfd": {}}))]);
    let lines = [
        "neighbor ferrolb ebgp-multihop",
        "neighbor ferrolb update-source 198.51.100.1",
        "bgp listen range 192.0.2.0/24 peer-group ferrolb",
        "minimum-ttl 1",
    ];
    expect(&remote, Frr, &lines);
    expect(
        &remote,
        Bird,
        &["multihop;", "learn;", "protocol direct { ipv4; ipv6; }"],
    );

    let asked = routed(&[peer(json!({"multihop": true}))]);
    expect(&asked, Frr, &["neighbor ferrolb ebgp-multihop"]);

    let internal = |address| routed(&[peer(json!({"address": address, "asn": 64512}))]);
    expect(&internal("192.0.2.1"), Bird, &["direct;", "-multihop"]);
    expect(&internal("198.51.100.1"), Bird, &["multihop;"]);
    expect(&internal("198.51.100.1"), Frr, &["-ebgp-multihop"]);
}

#[test]
fn lists_the_addresses_that_nodes_connect_from() {
    let one = json!({"sourceAddress": "192.0.2.21", "nodeSelectors": [{"matchLabels": {"name": "n1"}}]});
    let lines = [
        "neighbor 192.0.2.21 peer-group ferrolb",
        "-192.0.2.11",
        "-n2",
        "-listen range",
    ];
    expect(&routed(&[peer(one)]), Frr, &lines);

    let second_interface = routed(&[node_at("n3", "10.0.0.13")]);
    expect(
        &second_interface,
        Frr,
        &["bgp listen range 192.0.2.0/24 peer-group ferrolb", "-10.0.0.13"],
    );
    expect(
        &second_interface,
        Bird,
        &[
            "protocol bgp ferrolb_range_192_0_2_0 from ferrolb { neighbor range 192.0.2.0/24 as 64512; } # Other nodes",
        ],
    );
    let protected = routed(&[node_at("n3", "10.0.0.13"), peer(json!({"passwordKey": "key"}))]);
    let notes = print(&protected, Frr, &[]).unwrap().findings;
    assert!(reasons(&notes).contains(&"NodeAddressUnknown"), "{notes:?}");

    let mut without_states = routed(&[node_at("n3", "2001:db8::13")]);
    without_states.set_states(&[]);
    expect(
        &without_states,
        Frr,
        &["neighbor 192.0.2.12 peer-group ferrolb", "-listen range"],
    );
    let note = print(&without_states, Frr, &[]).unwrap().findings.remove(0);
    assert!(
        note.message.starts_with("No IPv4 address is known for n3"),
        "{note:?}"
    );
}

#[test]
fn says_what_the_file_cannot_hold() {
    let snapshot = routed(&[peer(json!({"port": 1790, "passwordKey": "key"}))]);
    let findings = print(&snapshot, Frr, &[]).unwrap().findings;
    assert_eq!(
        reasons(&findings),
        [
            "PasswordOmitted",
            "Port",
            "Updates",
            "RoutingLoop",
            "MultipathHash"
        ]
    );
    let lines = [
        "local 192.0.2.1 port 1790 as 64500;",
        "password \"REPLACE_WITH_PASSWORD\";",
    ];
    expect(&snapshot, Bird, &lines);
}

#[test]
fn gives_rules_against_a_routing_loop_unless_the_datapath_runs() {
    let mut snapshot = routed(&[
        routed_pool(json!({"addresses": ["203.0.113.8/29", "198.51.100.0/24", "2001:db8:1::/112"]})),
        advertisement(json!({"aggregationLength": 24})),
    ]);
    let notes = |snapshot: &Snapshot| output::plain(&print(snapshot, Bird, &[]).unwrap());
    let rules = [
        "iptables -I FORWARD -i INTERFACE -d 198.51.100.0/24,203.0.113.0/24 -j DROP",
        "ip6tables -I FORWARD -i INTERFACE -d 2001:db8:1::/112 -j DROP",
    ];
    assert_has(notes(&snapshot), &rules);
    snapshot
        .installation
        .workloads
        .push(workload("proxy", &json!({})));
    assert_has(notes(&snapshot), &["!RoutingLoop"]);
}

#[test]
fn objects_from_files_replace_those_of_the_cluster() {
    let mut snapshot = routed(&[peer(json!({"asn": 0}))]);
    let objects = [
        peer(json!({"asn": 64999})),
        named("new", routed_pool(json!({"addresses": ["198.51.100.0/24"]}))),
        advertisement(json!({"pools": ["new"]})),
    ];
    let file = objects.map(|it| it.to_string()).concat();
    for object in manifests::parse("f", file.as_bytes()).unwrap().0 {
        apply(&mut snapshot, &object).unwrap();
    }
    let lines = [
        "router bgp 64999",
        "ip prefix-list ferrolb seq 5 permit 198.51.100.0/24 le 32",
        "-203.0.113",
    ];
    expect(&snapshot, Frr, &lines);
}

#[test]
fn combines_the_peers_of_one_router() {
    let second = |spec| routed(&[named("second", peer(spec)), node_at("n4", "2001:db8::14")]);
    let dual = second(json!({"address": "2001:db8::1", "localASN": 64513}));
    let lines = [
        "-router-id",
        "neighbor 2001:db8::14 peer-group ferrolb2",
        "neighbor ferrolb2 activate",
        "bgp bestpath as-path multipath-relax",
    ];
    expect(&dual, Frr, &lines);
    let alone = print(&dual, Bird, &["second"]).unwrap().configuration;
    assert_has(&alone, &["router id 0.0.0.1;", "!192.0.2.1 "]);
    for (snapshot, names, text) in [
        (healthy(), &[][..], "there is no BGPPeer"),
        (dual.clone(), &[], "router, second. Choose one with --peer"),
        (dual, &["typo"], "does not exist"),
        (second(json!({"asn": 0})), &["second"], "is invalid: spec.asn"),
        (
            second(json!({"asn": 64501})),
            &["router", "second"],
            "not one router",
        ),
        (
            second(json!({})),
            &["router", "second"],
            "both connect from 192.0.2.11",
        ),
    ] {
        let error = print(&snapshot, Frr, names).err().unwrap().to_string();
        assert!(error.contains(text), "{error}");
    }
}

#[test]
fn names_cannot_add_lines() {
    let name = "x\nneighbor injected";
    let mut snapshot = routed(&[node_at(name, "192.0.2.14")]);
    snapshot.bgp.peers.clear();
    snapshot.add(&named(name, peer(json!({}))));
    expect(
        &snapshot,
        Frr,
        &["neighbor 192.0.2.14 peer-group ferrolb", "-injected"],
    );
    expect(&snapshot, Bird, &["# BGPPeer <unprintable>", "-injected"]);
}

#[test]
fn refuses_a_password_that_would_end_its_token_without_quoting_it() {
    let long = "s3cret".repeat(14);
    for (text, expected) in [
        ("s3cret\r\n\n", [true, true]),
        ("s3cret word", [false, true]),
        ("s3cret\";", [true, false]),
        ("s3cret\nexit", [false, false]),
        ("\n", [false, false]),
        (long.as_str(), [false, false]),
    ] {
        let results = [Frr, Bird].map(|it| password(&passwords(text.as_bytes()), "key", it));
        assert_eq!(results.each_ref().map(Result::is_ok), expected, "{text:?}");
        let mut errors = results.iter().filter_map(|it| it.as_ref().err());
        assert!(errors.all(|it| !it.to_string().contains("s3cret")));
    }
    assert!(password(&passwords(b"s3cret"), "other", Frr).is_err());
}
