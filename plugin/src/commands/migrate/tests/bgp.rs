//! Tests of MetalLB's BGP configuration.

use super::*;

const RESOURCES: &str = include_str!("../../../../../tests/samples/metallb/bgp.yaml");
const ROUTER: &str = "myASN: 64500, peerASN: 64501, peerAddress: 192.0.2.1";

const CONFIG: &str = "
peers:
- peer-address: 192.0.2.1
  peer-asn: 64501
  my-asn: 64500
  password: 20260101
  bfd-profile: defaults
- peer-address: 192.0.2.1
  peer-asn: 64501
  my-asn: 64500
  peer-port: 1179
  source-address: 192.0.2.12
  router-id: 192.0.2.12
  hold-time: 2m
  keepalive-time: 20s
  ebgp-multihop: true
  bfd-profile: tuned
  node-selectors:
  - match-labels: {rack: a}
    match-expressions: [{key: role, operator: In, values: [edge]}]
bfd-profiles:
- name: defaults
- {name: tuned, receive-interval: 20, transmit-interval: 30, detect-multiplier: 4, passive-mode: true, minimum-ttl: 9}
bgp-communities:
  no-export: 65535:65281
address-pools:
- {name: lan, protocol: layer2, addresses: [192.0.2.128/28]}
- {name: Plain_Pool, protocol: bgp, addresses: [198.51.100.0/24]}
- name: tagged
  protocol: bgp
  addresses: [203.0.113.0/24]
  bgp-advertisements:
  - {localpref: 100, communities: [no-export]}
  - {aggregation-length: 24, aggregation-length-v6: 64}
";

fn migrate(file: &str) -> Migration {
    convert(&METALLB, file).unwrap()
}

fn resource(kind: &str, name: &str, spec: &str) -> String {
    format!(
        "---\napiVersion: metallb.io/v1beta1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n"
    )
}

/// The pool `p`, the advertisement `a` and the peer `r`, with these fields.
fn minimal(advertisement: &str, peer: &str) -> String {
    resource("IPAddressPool", "p", "addresses: [198.51.100.0/24]")
        + &resource("BGPAdvertisement", "a", advertisement)
        + &resource("BGPPeer", "r", peer)
}

fn with_peer(more: &str) -> String {
    minimal("", &format!("{ROUTER}, {more}"))
}

/// The specs of the BGP objects, by name.
fn specs(migration: &Migration) -> Value {
    let objects = migration.bgp.manifests();
    objects.map(|it| (name(it), it["spec"].clone())).collect()
}

#[test]
fn converts_every_field_of_the_resources() {
    let migration = migrate(RESOURCES);
    assert_keeps_all(&migration, 1);
    let expected = json!({
        "edge": {
            "address": "192.0.2.1", "asn": 64501, "localASN": 64500, "holdTimeSeconds": 90, "families": ["IPv4"],
            "passwordKey": "edge",
        },
        "core": {
            "address": "203.0.113.1", "port": 1179, "asn": 64502, "localASN": 4_200_000_000_u32,
            "sourceAddress": "192.0.2.12", "routerID": "192.0.2.12", "holdTimeSeconds": 90, "keepaliveSeconds": 10,
            "multihop": true, "passwordKey": "core", "nodeSelectors": [{"matchLabels": {"kubernetes.io/hostname": "n2"}}],
            "bfd": {"receiveIntervalMs": 100, "transmitIntervalMs": 150, "multiplier": 5, "passive": true, "minimumTTL": 250},
        },
        "public": {"poolSelectors": [{"matchLabels": {"zone": "public"}}]},
        "summary": {
            "pools": ["routed"], "peers": ["core"], "nodeSelectors": [{"matchExpressions": [{"key": "edge", "operator": "Exists"}]}],
            "aggregationLength": 24, "aggregationLengthV6": 64, "localPreference": 200,
            "communities": ["65535:65282", "64500:1", "64500:1:2"],
        },
    });
    assert_eq!(specs(&migration), expected);
    assert_eq!(
        migration.pools[0]["metadata"],
        json!({"name": "routed", "labels": {"zone": "public"}})
    );
    assert_eq!(by_pool(&migration, "layer2"), json!({"routed": []}));
    assert_eq!(
        reasons(&migration.findings),
        [
            &["RoutesDiffer", "SecretNeeded", "SessionsRestart"][..],
            &["RoutesDiffer"; 3]
        ]
        .concat()
    );
    assert_reports(
        &migration,
        &[
            "kubectl -n ferrolb-system create secret generic ferrolb-bgp \
             --from-file=edge=<(kubectl -n metallb-system get bgppeers.metallb.io edge -o jsonpath='{.spec.password}') \
             --from-file=core=<(kubectl -n metallb-system get secret core-password -o jsonpath='{.data.password}' | base64 -d)",
            "the routers have no routes",
        ],
    );
}

#[test]
fn converts_every_field_of_the_config_map() {
    let migration = migrate(CONFIG);
    assert!(migration.is_success(), "{}", plain(&migration));
    let selector = json!({"matchLabels": {"rack": "a"}, "matchExpressions": [{"key": "role", "operator": "In", "values": ["edge"]}]});
    let expected = json!({
        "peer-192-0-2-1": {
            "address": "192.0.2.1", "asn": 64501, "localASN": 64500, "holdTimeSeconds": 90,
            "passwordKey": "peer-192-0-2-1", "bfd": {},
        },
        "peer-192-0-2-1-2": {
            "address": "192.0.2.1", "port": 1179, "asn": 64501, "localASN": 64500, "sourceAddress": "192.0.2.12",
            "routerID": "192.0.2.12", "holdTimeSeconds": 120, "keepaliveSeconds": 20, "multihop": true, "nodeSelectors": [selector],
            "bfd": {"receiveIntervalMs": 20, "transmitIntervalMs": 30, "multiplier": 4, "passive": true, "minimumTTL": 9},
        },
        "plain-pool": {"pools": ["plain-pool"]},
        "tagged": {"pools": ["tagged"], "localPreference": 100, "communities": ["65535:65281"]},
        "tagged-2": {"pools": ["tagged"], "aggregationLength": 24, "aggregationLengthV6": 64},
    });
    assert_eq!(specs(&migration), expected);
    assert_eq!(by_pool(&migration, "layer2")["tagged"], json!([]));
    assert_reports(
        &migration,
        &[
            "IFS= read -rs p0; ",
            "--from-file=peer-192-0-2-1=<(printf %s \"$p0\")",
        ],
    );
    assert!(!plain(&migration).contains("20260101"));
}

#[test]
fn an_advertisement_resource_does_not_cover_an_address_pool() {
    let older = "protocol: bgp, addresses: [203.0.113.0/24], bgpAdvertisements: [{localPref: 7}]";
    let unused = "ipAddressPoolSelectors: [{matchLabels: {zone: none}}]";
    let file = minimal("", ROUTER)
        + &resource("AddressPool", "older", older)
        + &resource("BGPAdvertisement", "unused", unused);
    let specs = specs(&migrate(&file));
    assert_eq!(specs["a"], json!({"pools": ["p"]}));
    assert_eq!(specs["older"], json!({"pools": ["older"], "localPreference": 7}));
    assert_eq!(specs.get("unused"), None, "without pools, it would select all");
}

#[test]
fn a_pool_keeps_the_label_that_excludes_it() {
    let selector = "ipAddressPoolSelectors: [{matchExpressions: [{key: private, operator: DoesNotExist}]}]";
    let private = resource(
        "IPAddressPool",
        "q, labels: {private: a, other: b}",
        "addresses: [10.0.0.0/28]",
    );
    let migration = migrate(&(minimal(selector, ROUTER) + &private));
    assert_eq!(migration.pools[1]["metadata"]["labels"], json!({"private": "a"}));
    assert_reports(&migration, &["IPAddressPool q (NotAdvertised)"]);
}

#[test]
fn timers_follow_metallbs_version() {
    for (fields, version, expected, is_changed) in [
        ("keepaliveTime: 5s", "v0.14.9", json!([15, 5]), false),
        ("keepaliveTime: 5s", "v0.13.12", json!([90, 5]), false),
        (
            "holdTime: 0s, keepaliveTime: 0s",
            "v0.16.2",
            json!([90, null]),
            true,
        ),
        (
            "holdTime: 30s, keepaliveTime: 20s",
            "v0.16.2",
            json!([30, null]),
            true,
        ),
        ("connectTime: 5s", "v0.16.2", json!([90, null]), true),
    ] {
        let migration = migrate(&(with_peer(fields) + &controller(version)));
        let peer = &specs(&migration)["r"];
        assert_eq!(
            json!([peer["holdTimeSeconds"], peer["keepaliveSeconds"]]),
            expected,
            "{fields}"
        );
        assert_eq!(
            reasons(&migration.findings).contains(&"TimerChanged"),
            is_changed,
            "{fields}"
        );
    }
}

#[test]
fn families_follow_metallbs_version() {
    let ipv6_peer = resource(
        "BGPPeer",
        "r6",
        "myASN: 1, peerASN: 1, peerAddress: '2001:db8::1'",
    );
    for (fields, more, expected, is_assumed) in [
        ("", controller("v0.15.0@sha256:00"), json!(["IPv4"]), false),
        ("", controller("v0.14.9"), Value::Null, false),
        ("disableMP: true", controller("v0.14.9"), json!(["IPv4"]), false),
        (
            "dualStackAddressFamily: true",
            controller("v0.15.0"),
            Value::Null,
            false,
        ),
        ("", ipv6_peer, json!(["IPv4"]), false),
        ("", controller("main"), Value::Null, true),
    ] {
        let ipv6_pool = resource("IPAddressPool", "q", "addresses: ['2001:db8:1::/64']");
        let migration = migrate(&(with_peer(fields) + &ipv6_pool + &more));
        assert_eq!(specs(&migration)["r"]["families"], expected, "{fields} {more}");
        assert_eq!(
            reasons(&migration.findings).contains(&"FamiliesAssumed"),
            is_assumed,
            "{fields} {more}"
        );
    }
}

#[test]
fn warns_of_each_difference_in_the_routes() {
    let ibgp = ROUTER.replace("64501", "64500");
    let graceful = format!("{ROUTER}, enableGracefulRestart: true");
    for (advertisement, peer, texts) in [
        (
            "",
            ROUTER,
            &[
                "medFailover: false",
                "without ready pods",
                "30 s: r.",
                "!LOCAL_PREF",
                "!host route",
            ][..],
        ),
        ("", &graceful, &["!gracefulRestart"]),
        (
            "",
            &ibgp,
            &["BGPAdvertisement a (RoutesDiffer)", "localPreference: 0"],
        ),
        ("localPref: 100", &ibgp, &["!LOCAL_PREF"]),
        ("aggregationLength: 24", ROUTER, &["host route"]),
        ("aggregationLengthV6: 64", ROUTER, &["host route"]),
    ] {
        assert_outcome(&METALLB, &minimal(advertisement, peer), true, texts);
    }
    let bfd = with_peer("bfdProfile: b") + &resource("BFDProfile", "b", "");
    assert_outcome(&METALLB, &bfd, true, &["!medFailover"]);
}

/// The report must have the text and an error, and the output must lack the object.
#[track_caller]
fn assert_refuses(file: &str, name: &str, text: &str) {
    let migration = migrate(file);
    assert_reports(&migration, &[text]);
    assert!(
        !migration.is_success() && specs(&migration).get(name).is_none(),
        "{file}"
    );
}

#[test]
fn refuses_a_peer_by_the_name_of_the_field() {
    let profile = |spec: &str| with_peer("bfdProfile: b") + &resource("BFDProfile", "b", spec);
    for (file, text) in [
        (with_peer("vrf: red"), "The field vrf cannot be carried over"),
        (
            minimal("", "myASN: 1, peerASN: 2, interface: eth0"),
            "no unnumbered sessions",
        ),
        (
            minimal("", "myASN: 1, dynamicASN: external, peerAddress: 192.0.2.1"),
            "field dynamicASN cannot",
        ),
        (
            minimal("", "myASN: 1, peerAddress: 192.0.2.1"),
            "The field peerASN is missing",
        ),
        (with_peer("ttlSecurity: 1"), "The field ttlSecurity is unknown"),
        (with_peer("") + "holdTime: 9s\n", "The field holdTime is unknown"),
        (
            with_peer("holdTime: 1s-1s"),
            "The hold time \"1s-1s\" is not valid",
        ),
        (with_peer("holdTime: 2s"), "holdTimeSeconds 2"),
        (with_peer("nodeSelectors: [{rack: a}]"), "unknown field `rack`"),
        (with_peer("").replace("64500", "'${ASN}'"), "flux envsubst"),
        (with_peer("").replace("192.0.2.1", "'fe80::1'"), "link-local"),
        (
            with_peer("bfdProfile: gone"),
            "BFD profile \"gone\" does not exist",
        ),
        (
            profile("echoMode: true"),
            "The field echoMode cannot be carried over",
        ),
        (profile("jitter: 1"), "The field jitter is unknown"),
    ] {
        assert_refuses(&file, "r", text);
    }
    let echo = CONFIG.replace("name: defaults", "{name: defaults, echo-mode: true}");
    assert_refuses(&echo, "peer-192-0-2-1", "field echo-mode cannot");
}

#[test]
fn refuses_an_advertisement_by_the_name_of_the_field() {
    for (spec, text) in [
        (
            "serviceSelectors: [{}], aggregationLength: 24",
            "serviceSelectors cannot be combined",
        ),
        ("asPathPrepend: 2", "field asPathPrepend cannot"),
        ("communities: [gold]", "The community \"gold\" is neither"),
        ("aggregationLength: 33", "aggregationLength 33"),
    ] {
        assert_refuses(&minimal(spec, ROUTER), "a", text);
    }
}

#[test]
fn only_valid_names_reach_the_shell_command() {
    let peer = with_peer("password: a").replace("name: r", "name: 'r;id'");
    assert_refuses(&peer, "r;id", "The name \"r;id\" is not valid");
    assert!(!plain(&migrate(&peer)).contains("create secret"));
    let report = plain(&migrate(&with_peer("passwordSecret: {name: 's;id'}")));
    assert!(
        report.contains("read -rs") && !report.contains("s;id"),
        "{report}"
    );
}

#[test]
fn refuses_raw_frr_configuration_but_not_the_generated_one() {
    let frr = |name: &str| {
        let spec = json!({"nodeSelector": {"matchLabels": {"kubernetes.io/hostname": "n1"}}});
        json!({"apiVersion": "frrk8s.metallb.io/v1beta1", "kind": "FRRConfiguration", "metadata": {"name": name}, "spec": spec})
    };
    let extras = |text: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "bgpextras"}, "data": {"extras": text}});
    for (object, is_refused) in [
        (frr("receive"), true),
        (frr("metallb-n1"), false),
        (extras("router bgp 64500"), true),
        (extras(""), false),
    ] {
        let text = if is_refused {
            "Raw FRR configuration"
        } else {
            "!Raw FRR"
        };
        assert_outcome(
            &METALLB,
            &format!("{}---\n{object}", with_peer("")),
            !is_refused,
            &[text],
        );
    }
}

#[test]
fn a_pool_needs_a_peer_and_a_peer_needs_an_advertisement() {
    let texts = [
        "IPAddressPool p (BgpOnly)",
        "the peer \"other\", which does not exist",
    ];
    assert_outcome(&METALLB, &minimal("peers: [other]", ROUTER), false, &texts);

    let migration = migrate(&with_peer("vrf: red").replace("BGPAdvertisement", "L2Advertisement"));
    assert!(migration.is_success());
    assert_eq!(specs(&migration), json!({}));
    assert_reports(&migration, &["BGPPeer r (NotCarriedOver): It is left out"]);
}

#[test]
fn bgp_is_left_out_with_a_warning_if_layer2_announces_its_pools() {
    let layer2 = resource("L2Advertisement", "l", "ipAddressPools: [p]");
    let other_pool = resource("IPAddressPool", "q", "addresses: [10.0.0.0/28]");
    for file in [
        with_peer("vrf: red"),
        with_peer("holdTime: 2s"),
        minimal("localPref: high", ROUTER),
    ] {
        let mixed = file + &layer2;
        let migration = migrate(&mixed);
        assert!(migration.is_success(), "{}", plain(&migration));
        assert_eq!(specs(&migration), json!({}));
        assert_reports(
            &migration,
            &["BGP (NotCarriedOver): It is left out", "!RoutesDiffer"],
        );
        assert!(!migrate(&(mixed + &other_pool)).is_success(), "q has only BGP");
    }
}

#[test]
fn no_mistake_reveals_a_password() {
    let config = CONFIG.replace("20260101", "$HUNTER2");
    let pools = "address-pools: [{name: p, protocol: bgp, addresses: [10.0.0.1]}]";
    for file in [
        with_peer("password: $HUNTER2"),
        with_peer("password: [HUNTER2]"),
        with_peer("pasword: HUNTER2"),
        with_peer("passwordSecret: HUNTER2"),
        with_peer("password: HUNTER2, passwordSecret: {name: s}"),
        with_peer("") + "password: HUNTER2\n",
        with_peer("") + "password: $HUNTER2: a\n",
        config.replace("peers:", "peer:"),
        config
            .replace("  password:", "password:")
            .replace("  bfd-profile: defaults", "other:"),
        format!("peers: 'password: HUNTER2'\n{pools}"),
    ] {
        let output = match convert(&METALLB, &file) {
            Ok(migration) => format!("{}{}", plain(&migration), specs(&migration)),
            Err(error) => format!("{error:#}"),
        };
        assert!(!output.contains("HUNTER2"), "{file}\n{output}");
    }
}
