use serde_json::{Value, json};

use super::*;
use crate::snapshot::fixture::{self, VIP, assert_has, conditioned, merged, with};

fn web() -> Value {
    merged(
        fixture::service("web", Some(VIP)),
        json!({"spec": {"selector": {"app": "web"}}}),
    )
}

fn cluster(service: Value, policies: &[Value]) -> Snapshot {
    let mut snapshot = with(&[service]);
    for spec in policies {
        let metadata = json!({"namespace": "default", "name": "policy"});
        snapshot.add(&json!({"kind": "NetworkPolicy", "metadata": metadata, "spec": spec}));
    }
    snapshot
}

/// Adds Cilium with these settings and policies.
fn with_cilium(mut snapshot: Snapshot, settings: &str, policies: &[Value]) -> Snapshot {
    let mut cilium = fixture::cilium(settings);
    cilium.policies = Some(serde_json::from_value(json!(policies)).unwrap());
    snapshot.cilium = Some(cilium);
    snapshot
}

fn cilium_policy(rule: &Value) -> Value {
    let spec = json!({"endpointSelector": {"matchLabels": {"k8s:app": "web"}}, "ingress": [rule]});
    json!({"metadata": {"namespace": "default", "name": "lan"}, "spec": spec})
}

fn message(snapshot: &Snapshot) -> String {
    let (key, service) = snapshot.services.first_key_value().unwrap();
    check(snapshot, key, service).map_or("none".to_owned(), |finding| finding.message)
}

const OWN_NODE: &str = "only while the address is on the pod's own node";
const CLOSED: &str = "no rule admits clients";
const NATIVE: &str = "routing-mode=native";

#[test]
fn names_a_policy_that_ciliums_snat_defeats() {
    let lan = json!({"fromCIDR": ["192.0.2.0/24"]});
    let world = json!({"fromEntities": ["world"]});
    let ports = |port: &str| json!({"toPorts": [{"ports": [{"port": port}]}]});
    for (settings, rule, expected) in [
        ("", lan.clone(), OWN_NODE),
        ("", json!({"fromCIDRSet": [{"cidrGroupRef": "lan"}]}), OWN_NODE),
        ("", json!({"fromCIDR": ["0.0.0.0/0"]}), "none"),
        ("", world.clone(), "none"),
        (NATIVE, world, OWN_NODE),
        (NATIVE, json!({"fromEntities": ["world", "remote-node"]}), "none"),
        (
            "routing-mode=native policy-cidr-match-mode=nodes",
            lan.clone(),
            "none",
        ),
        ("bpf-lb-mode=dsr", lan.clone(), "none"),
        ("bpf-lb-mode=hybrid", lan.clone(), "none"),
        ("kube-proxy-replacement=false", lan.clone(), "none"),
        ("enable-policy=never", lan, "none"),
        ("", ports("8080"), "none"),
        ("", ports("80"), CLOSED),
        ("", json!({}), CLOSED),
        ("", json!({"fromEndpoints": [{}]}), CLOSED),
    ] {
        let found = message(&with_cilium(
            cluster(web(), &[]),
            settings,
            &[cilium_policy(&rule)],
        ));
        assert!(found.contains(expected), "{settings} {rule}: {found}");
    }
}

#[test]
fn snat_does_not_concern_a_service_that_is_steered_or_local() {
    let lan = [json!({"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}]})];
    let found = |service| message(&with_cilium(cluster(service, &lan), "", &[]));
    assert_has(found(web()), &["NetworkPolicy policy admits", OWN_NODE]);
    let datapath = |status| conditioned(web(), ferrolb_crds::datapath::CONDITION, status, "Any");
    assert_has(found(datapath("False")), &[OWN_NODE]);
    assert_eq!(found(datapath("True")), "none");
    assert_eq!(
        found(merged(web(), json!({"spec": {"externalTrafficPolicy": "Local"}}))),
        "none"
    );
}

#[test]
fn combines_the_policies_that_apply_to_the_pods() {
    let deny = [json!({"podSelector": {}})];
    let found = |policy: Value| message(&with_cilium(cluster(web(), &deny), "", &[policy]));
    let open = cilium_policy(&json!({"fromEntities": ["all"]}));
    assert_eq!(found(open.clone()), "none");
    assert_has(
        found(merged(open, json!({"metadata": {"namespace": "other"}}))),
        &[CLOSED],
    );
    for (namespace, expected) in [
        ("default", "CiliumClusterwideNetworkPolicy all admits"),
        ("other", CLOSED),
    ] {
        let pods = json!({"matchLabels": {"io.kubernetes.pod.namespace": namespace}});
        let spec = json!({"endpointSelector": pods, "ingress": [{"fromCIDR": ["192.0.2.0/24"]}]});
        assert_has(
            found(json!({"metadata": {"name": "all"}, "specs": [spec]})),
            &[expected],
        );
    }
    let lenient = merged(
        cilium_policy(&json!({})),
        json!({"spec": {"enableDefaultDeny": {"ingress": false}}}),
    );
    assert_eq!(message(&with_cilium(cluster(web(), &[]), "", &[lenient])), "none");

    let mut unknown = with_cilium(cluster(web(), &deny), "", &[]);
    unknown.cilium.as_mut().unwrap().policies = None;
    assert_eq!(message(&unknown), "none");
}

#[test]
fn warns_only_if_the_policies_certainly_admit_no_external_client() {
    let deny = || json!({"podSelector": {}, "policyTypes": ["Ingress"]});
    let of = |key: &str, value: &str, rules: Value| json!({"podSelector": {"matchLabels": {key: value}}, "ingress": rules});
    let web = |rule: Value| of("app", "web", json!([rule]));
    for (policies, count) in [
        (vec![deny()], 1),
        (vec![json!({"podSelector": {}, "policyTypes": ["Egress"]})], 0),
        (vec![of("app", "db", json!([]))], 0),
        (vec![of("tier", "front", json!([]))], 0),
        (vec![deny(), of("tier", "front", json!([{}]))], 0),
        (vec![deny(), of("app", "db", json!([{}]))], 1),
        (vec![web(json!({"from": [{"podSelector": {}}]}))], 1),
        (
            vec![web(json!({"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}))],
            0,
        ),
        (vec![web(json!({"ports": [{"port": 80}]}))], 1),
        (
            vec![web(json!({"ports": [{"port": 8080, "protocol": "UDP"}]}))],
            1,
        ),
        (vec![web(json!({"ports": [{"port": 8000, "endPort": 8080}]}))], 0),
        (vec![web(json!({"ports": [{"port": "http"}]}))], 0),
    ] {
        let found = message(&cluster(self::web(), &policies));
        assert_eq!(found.matches(CLOSED).count(), count, "{policies:?}");
    }
}
