use serde_json::{from_value, json};

use super::*;
use crate::finding::Severity;
use crate::snapshot::fixture::{assert_has, cilium, healthy, merged, service};

fn object(spec: &Value) -> Vec<DynamicObject> {
    vec![from_value(json!({"metadata": {"name": "old"}, "spec": spec})).unwrap()]
}

fn report(snapshot: &Snapshot, objects: &Objects) -> String {
    let lines = findings(snapshot, objects).into_iter();
    lines
        .map(|it| format!("{}: {} {}\n", it.object, it.message, it.fix.unwrap()))
        .collect()
}

fn with_cilium(settings: &str) -> Snapshot {
    Snapshot {
        cilium: Some(cilium(settings)),
        ..healthy()
    }
}

#[test]
fn names_every_pool_that_starts_ciliums_allocator() {
    let pool = |is_disabled: bool| Objects {
        pools: object(&json!({"disabled": is_disabled})),
        ..Objects::default()
    };
    let delete = "also from Git: kubectl delete --ignore-not-found ciliumloadbalancerippool/old\n";
    assert_has(
        report(&healthy(), &pool(true)),
        &["it is disabled", delete, "!setup"],
    );
    assert_has(report(&with_cilium(""), &pool(false)), &["ferrolb setup", delete]);
    for settings in ["default-lb-service-ipam=none", "enable-lb-ipam=false"] {
        assert_eq!(report(&with_cilium(settings), &pool(false)), "");
    }
}

#[test]
fn names_node_ipam_only_if_it_is_the_default() {
    let found = |settings| report(&with_cilium(settings), &Objects::default());
    assert_has(
        found("enable-node-ipam=true default-lb-service-ipam=nodeipam"),
        &[
            "ConfigMap kube-system/cilium-config",
            "defaultLBServiceIPAM=none",
            "rollout restart",
        ],
    );
    assert_eq!(found("enable-node-ipam=true"), "");
    assert_eq!(found("default-lb-service-ipam=nodeipam"), "");
}

#[test]
fn names_a_policy_that_announces_our_addresses() {
    let found = |snapshot: &Snapshot, spec: Value| {
        let policies = object(&merged(json!({"loadBalancerIPs": true}), spec));
        report(
            snapshot,
            &Objects {
                policies,
                ..Objects::default()
            },
        )
    };
    let mut snapshot = with_cilium("enable-l2-announcements=true");
    assert_has(found(&snapshot, json!({})), &["of default/web.", "kubectl patch"]);
    assert_has(
        found(&snapshot, json!({"externalIPs": true})),
        &[r#"{"loadBalancerIPs":false}"#, "!delete"],
    );
    let by_name = |name| json!({"serviceSelector": {"matchLabels": {"io.kubernetes.service.name": name}}});
    assert_has(found(&snapshot, by_name("web")), &["of default/web."]);
    assert_eq!(found(&snapshot, by_name("db")), "");
    assert_eq!(
        found(&snapshot, json!({"loadBalancerIPs": false, "externalIPs": true})),
        ""
    );
    assert_eq!(found(&with_cilium(""), json!({})), "");

    let class = json!({"spec": {"loadBalancerClass": ANNOUNCED_CLASS}});
    snapshot.add(&merged(service("db", Some("192.0.2.70")), class));
    assert_has(
        found(&snapshot, json!({})),
        &["does not announce (default/db)", "!patch"],
    );

    for claim in snapshot.claims.values_mut() {
        claim.status = None;
    }
    assert_eq!(
        found(&snapshot, json!({})),
        "",
        "only Cilium announces the addresses"
    );
}

#[test]
fn gives_no_command_that_takes_services_down_before_the_migration() {
    let mut snapshot = with_cilium("enable-l2-announcements=true");
    snapshot.pools.clear();
    let objects = Objects {
        pools: object(&json!({})),
        policies: object(&json!({"loadBalancerIPs": true})),
    };
    assert_has(
        report(&snapshot, &objects),
        &["kubectl ferrolb setup", "!delete", "!Policy"],
    );
    assert_eq!(findings(&snapshot, &objects)[0].severity, Severity::Warning);
}
