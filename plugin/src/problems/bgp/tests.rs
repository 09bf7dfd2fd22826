use ferrolb_crds::convert::claim::ANNOUNCED;
use serde_json::{Value, json};

use super::next_hops;
use crate::finding::{Finding, Severity, reasons};
use crate::problems::all;
use crate::routing::Routing;
use crate::snapshot::Snapshot;
use crate::snapshot::bgp::Bgp;
use crate::snapshot::fixture::bgp::{
    ROUTED_VIP, advertisement, failed, local, peer, routed, routed_claim, routed_pool, set_sessions,
};
use crate::snapshot::fixture::{assert_has, condition, healthy, merged, node, pool, state};

fn with_sessions(changes: [Value; 3]) -> Vec<Finding> {
    let mut snapshot = routed(&[]);
    set_sessions(&mut snapshot, changes);
    all(&snapshot, None)
}

fn unannounced(reason: &str) -> Value {
    routed_claim(json!({"conditions": [condition(ANNOUNCED, "False", reason)]}))
}

fn forbidden(mut snapshot: Snapshot) -> Snapshot {
    snapshot.bgp = Bgp {
        unread: Some("missing permission".to_owned()),
        ..Bgp::default()
    };
    snapshot
}

#[test]
fn an_advertised_address_needs_no_owner_and_no_subnet() {
    let both = || routed_pool(json!({"layer2": [{"name": "default"}]}));
    let owned = routed_claim(json!({"owner": {"node": "n1", "interfaces": ["eth0"]}}));
    for objects in [
        vec![],
        vec![unannounced("NoBGPSession")],
        vec![both()],
        vec![both(), owned.clone()],
    ] {
        assert_eq!(all(&routed(&objects), None), [], "{objects:?}");
    }
    let findings = all(&routed(&[both(), unannounced("NoInterface")]), None);
    assert_eq!(
        (reasons(&findings), findings[0].severity),
        (vec!["NoInterface"], Severity::Warning)
    );
    assert!(findings[0].message.starts_with("BGP advertises it"));

    let mut down = routed(&[both(), owned]);
    set_sessions(&mut down, ["Unreachable"; 3].map(failed));
    assert_eq!(reasons(&all(&down, None)), ["Unreachable", "OutsideSubnet"]);
}

#[test]
fn agrees_with_the_controller_on_whether_an_address_is_served() {
    let errors = |snapshot: &Snapshot| {
        let mut findings = all(snapshot, None);
        findings.retain(|finding| finding.severity == Severity::Error);
        reasons(&findings).join(" ")
    };
    let both = routed_pool(json!({"layer2": [{"name": "default"}]}));
    assert_eq!(
        errors(&routed(&[both, unannounced("NoLocalEndpoint")])),
        "NoLocalEndpoint"
    );

    let external = json!({"metadata": {"annotations": {"ferrolb.io/advertised-externally": "true"}}});
    let mut snapshot = routed(&[merged(routed_pool(json!({"layer2": []})), external)]);
    set_sessions(&mut snapshot, [Value::Null, Value::Null, Value::Null]);
    assert!(errors(&snapshot).contains("NoBGPSession"));
    snapshot.bgp.peers.clear();
    assert_eq!(errors(&snapshot), "");
}

#[test]
fn relies_on_the_controller_for_what_it_may_not_read() {
    assert_eq!(all(&forbidden(healthy()), None), []);
    assert_eq!(reasons(&all(&forbidden(routed(&[])), None)), ["CheckSkipped"]);
    for (claim, expected) in [
        (routed_claim(json!({})), None),
        (unannounced("NoBGPSession"), Some(Severity::Error)),
        (unannounced("NoAdvertisement"), Some(Severity::Warning)),
    ] {
        let mut snapshot = forbidden(routed(&[claim]));
        snapshot.set_states(&[]);
        assert_eq!(all(&snapshot, None).first().map(|it| it.severity), expected);
    }
}

#[test]
fn reports_each_failure_once_and_before_its_symptoms() {
    let findings = with_sessions(["WrongPassword", "WrongPeerASN", "WrongPassword"].map(failed));
    assert_eq!(
        reasons(&findings),
        ["WrongPassword", "WrongPeerASN", "NoBGPSession"]
    );
    let expected = Finding::reported(
        Severity::Error,
        "WrongPassword",
        "BGPPeer router",
        "On n1, n3: as reported",
    );
    assert_eq!(findings[0], expected.with_fix("as advised"));

    let mut snapshot = routed(&[]);
    let session = merged(
        json!({"peer": "router", "address": ""}),
        failed("ConnectionRefused"),
    );
    let fault = json!({"reason": "BGPSessionDown", "subjects": ["router"], "message": "", "fix": ""});
    snapshot.set_states(&[merged(
        state("n1", &[]),
        json!({"bgp": [session], "faults": [fault]}),
    )]);
    assert_eq!(
        reasons(&all(&snapshot, None)),
        ["ConnectionRefused", "NoBGPSession"]
    );
}

#[test]
fn names_the_cause_of_a_paused_upgrade_while_the_speaker_runs() {
    let paused = |is_running, conditions: Value| {
        let both = routed_pool(json!({"layer2": [{"name": "default"}]}));
        let owned = routed_claim(json!({"owner": {"node": "n1", "interfaces": ["eth0"]}}));
        let n1 = merged(node("n1"), json!({"status": {"conditions": conditions}}));
        let mut snapshot = routed(&[both, owned, n1]);
        let installation = &mut snapshot.installation;
        (installation.workloads[1].ready, installation.workloads[1].desired) = (2, 3);
        (installation.pods[0].is_ready, installation.pods[0].is_running) = (false, is_running);
        set_sessions(&mut snapshot, [failed("PasswordMissing"), json!({}), json!({})]);
        all(&snapshot, None)
    };
    let ready = || json!([{"type": "Ready", "status": "True"}]);
    let findings = paused(true, ready());
    assert_eq!(reasons(&findings), ["PasswordMissing", "PodsNotReady"]);
    assert_has(
        &findings[1].message,
        &["speaker-n1 runs, but waits for a BGP session"],
    );

    for stale in [paused(false, ready()), paused(true, json!([]))] {
        let found = reasons(&stale);
        assert!(
            found.contains(&"OwnerNotReady") && !found.contains(&"PasswordMissing"),
            "{found:?}"
        );
    }
}

#[test]
fn judges_a_session_by_its_present_state() {
    let after =
        |reason: &str, message: &str| json!({"lastError": {"reason": reason, "message": message, "fix": ""}});
    for (change, expected) in [
        (after("HoldTimerExpired", ""), &[][..]),
        (after("NoNextHop", "IPv6 routes"), &["NoNextHop"]),
        (after("PasswordMissing", ""), &["PasswordMissing"]),
        (json!({"bfd": "Up"}), &[]),
        (json!({"bfd": "Down"}), &["BfdNotUp"]),
        (json!({"state": "Connect"}), &["BGPSessionDown"]),
        (Value::Null, &["BGPSessionMissing"]),
    ] {
        assert_eq!(reasons(&with_sessions([json!({}), json!({}), change])), expected);
    }
}

#[test]
fn reports_an_address_whose_only_endpoint_is_on_a_node_without_a_session() {
    let mut snapshot = routed(&[]);
    local(&mut snapshot);
    assert_eq!(all(&snapshot, None), []);
    set_sessions(&mut snapshot, [failed("ConnectionRefused"), json!({}), json!({})]);
    assert_eq!(
        reasons(&all(&snapshot, None)),
        ["ConnectionRefused", "NoLocalEndpoint"]
    );
}

#[test]
fn a_service_without_pods_has_no_route_and_only_one_finding() {
    let mut snapshot = routed(&[]);
    local(&mut snapshot);
    let slices = snapshot
        .slices
        .iter_mut()
        .flat_map(|it| it.values_mut())
        .flatten();
    slices.for_each(|slice| slice.endpoints.clear());
    let route = Routing::of(&snapshot).route(ROUTED_VIP.parse().unwrap());
    assert_eq!(route.unwrap().nodes, Some(Vec::new()));
    assert_eq!(reasons(&all(&snapshot, None)), ["NoEndpoints"]);
}

#[test]
fn warns_of_a_router_on_an_interface_that_the_datapath_does_not_steer() {
    let mut snapshot = routed(&[]);
    let steered = &mut snapshot.health.steered;
    steered.insert("n1".to_owned(), ["eth0".to_owned()].into());
    assert_eq!(all(&snapshot, None), []);
    let steered = &mut snapshot.health.steered;
    steered.insert("n2".to_owned(), ["eth1".to_owned()].into());
    let findings = all(&snapshot, None);
    assert_eq!(reasons(&findings), ["BGPInterfaceNotSteered"]);
    assert_has(&findings[0].message, &["arrives on eth0 of n2."]);
}

#[test]
fn names_a_pool_that_nothing_announces() {
    let mut snapshot = routed(&[]);
    snapshot.bgp.advertisements.clear();
    let findings = all(&snapshot, None);
    let finding = findings.iter().find(|it| it.reason == "NoOwner").unwrap();
    assert!(finding.message.contains("no BGPAdvertisement"), "{finding:?}");
}

#[test]
fn finds_objects_without_effect() {
    let nothing = json!([{"matchLabels": {"no": "match"}}]);
    for (object, expected) in [
        (
            advertisement(json!({"pools": ["home", "typo"]})),
            &["AddressPoolNotFound"][..],
        ),
        (
            advertisement(json!({"poolSelectors": nothing})),
            &["NoAddressPool"],
        ),
        (
            advertisement(json!({"peers": ["typo"]})),
            &["BGPPeerNotFound", "NoBGPAdvertisement"],
        ),
        (
            advertisement(json!({"peerSelectors": nothing})),
            &["NoBGPPeer", "NoBGPAdvertisement"],
        ),
        (
            advertisement(json!({"nodeSelectors": nothing})),
            &["NoNodeSelected"],
        ),
        (peer(json!({"nodeSelectors": nothing})), &["NoNodeSelected"]),
        (pool(json!({"layer2": []})), &["BGPPoolInNodeSubnet"]),
        (pool(json!({})), &[]),
    ] {
        let findings = super::check(&routed(std::slice::from_ref(&object)));
        assert_eq!(reasons(&findings), expected, "{object}");
    }
}

#[test]
fn reports_a_misspelled_peer_before_its_symptoms() {
    let misspelled = advertisement(json!({"peers": ["typo"]}));
    let spare = merged(misspelled.clone(), json!({"metadata": {"name": "spare"}}));
    let findings = all(&routed(&[spare]), None);
    assert_eq!(
        (reasons(&findings), findings[0].severity),
        (vec!["BGPPeerNotFound"], Severity::Warning)
    );
    let mut snapshot = routed(&[misspelled]);
    let withdrawn = json!({"routes": 0, "advertisements": []});
    set_sessions(&mut snapshot, [withdrawn.clone(), withdrawn.clone(), withdrawn]);
    assert_eq!(
        reasons(&all(&snapshot, None)),
        ["BGPPeerNotFound", "NoBGPSession", "NoBGPAdvertisement"]
    );
    let explained = super::of_address(&snapshot, ROUTED_VIP.parse().unwrap());
    assert_eq!(reasons(&explained), ["BGPPeerNotFound"]);
    assert_eq!(explained[0].severity, Severity::Error);
}

#[test]
fn names_the_mistake_of_an_invalid_object() {
    for (object, text) in [
        (
            peer(json!({"address": "192.0.2.1/24"})),
            "spec.address \"192.0.2.1/24\"",
        ),
        (peer(json!({"asn": "one"})), "invalid type"),
        (
            advertisement(json!({"communities": ["x"]})),
            "spec.communities[0]",
        ),
    ] {
        let findings = all(
            &routed(&[merged(object, json!({"metadata": {"name": "bad"}}))]),
            None,
        );
        assert_eq!(reasons(&findings), ["InvalidConfig"]);
        assert!(findings[0].message.starts_with(text), "{findings:?}");
    }
}

#[test]
fn an_address_stays_advertised_by_the_last_valid_version_of_an_object() {
    let (mut without_peer, mut without_advertisement) = (routed(&[]), routed(&[]));
    without_peer.bgp.peers.clear();
    without_peer.add(&peer(json!({"asn": 0})));
    assert_eq!(reasons(&all(&without_peer, None)), ["InvalidConfig", "NoBGPPeer"]);
    without_advertisement.bgp.advertisements.clear();
    without_advertisement.add(&advertisement(json!({"aggregationLength": 33})));
    assert_eq!(
        reasons(&all(&without_advertisement, None)),
        ["InvalidConfig", "NoBGPAdvertisement"]
    );
}

#[test]
fn finds_next_hops_that_cannot_work() {
    for (next_hop, expected) in [
        ("192.0.2.101", &[][..]),
        ("192.0.2.102", &["NextHopUnanswered"]),
        ("192.0.2.12", &["NextHopIsNodeAddress"]),
        ("198.51.100.7", &["NextHopOutsideSubnet"]),
    ] {
        let mut snapshot = routed(&[peer(json!({"nextHops": [next_hop]}))]);
        set_sessions(
            &mut snapshot,
            [json!({"nextHops": ["192.0.2.101"]}), json!({}), json!({})],
        );
        assert_eq!(reasons(&all(&snapshot, None)), expected, "{next_hop}");
    }
}

#[test]
fn notes_fewer_next_hops_than_nodes() {
    for (count, expected) in [(0, None), (2, Some(Severity::Info)), (3, None)] {
        let addresses: Vec<_> = (0..count).map(|it| format!("192.0.2.10{it}")).collect();
        let findings = next_hops::too_few(&routed(&[peer(json!({"nextHops": addresses}))]));
        assert!(findings.iter().map(|it| it.severity).eq(expected), "{count}");
    }
}
