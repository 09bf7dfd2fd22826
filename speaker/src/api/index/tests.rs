//! Tests of building cluster state from watch events.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use ferrolb_core::net::address::Family;
use ferrolb_core::placement::cluster_state::{EndpointState, Hosts};
use serde_json::json;

use super::*;

const WEB: &str = "192.0.2.200";
const API: &str = "192.0.2.201";

fn mk_claim(address: &str, policy: &str, state: &str) -> ClaimView {
    let claim = json!({
        "metadata": {"name": address, "resourceVersion": "5"},
        "spec": {
            "address": address, "pool": "home", "state": state,
            "holders": [{"namespace": "default", "name": format!("svc-{address}"), "uid": "u",
                         "externalTrafficPolicy": policy}],
        },
        "status": {"epoch": 3, "owner": {"node": "n2"}},
    });
    claim_view(&serde_json::from_value(claim).expect("a claim"))
}

fn apply_claim(index: &mut ApiIndex, address: &str, policy: &str, state: &str) -> Absorbed {
    let view = mk_claim(address, policy, state);
    index.absorb(ApiEvent::Claims(Change::Apply(ObjectKey::cluster(address), view)))
}

fn reset<V>() -> Change<V> {
    Change::Reset {
        objects: BTreeMap::new(),
        unreadable: BTreeSet::new(),
    }
}

fn mk_listed() -> ApiIndex {
    let mut index = ApiIndex::default();
    index.absorb(ApiEvent::Claims(reset()));
    index.absorb(ApiEvent::Pools(reset()));
    index.absorb(ApiEvent::Nodes(reset()));
    index
}

fn vips(cluster: &ClusterState) -> Vec<String> {
    cluster.claims.keys().map(ToString::to_string).collect()
}

fn mk_slice(address: &str, node: &str) -> ApiEvent {
    let slice = json!({
        "metadata": {"name": "s", "namespace": "default",
                     "labels": {"kubernetes.io/service-name": format!("svc-{address}")}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": ["10.0.0.1"], "nodeName": node}],
    });
    let slice = slice_view(serde_json::from_value(slice).expect("a slice"));
    ApiEvent::Slices(Change::Reset {
        objects: BTreeMap::from([(ObjectKey::namespaced("default", "s"), slice)]),
        unreadable: BTreeSet::new(),
    })
}

#[test]
fn state_is_complete_once_claims_pools_and_nodes_are_listed() {
    let mut index = ApiIndex::default();
    index.absorb(ApiEvent::Claims(reset()));
    index.absorb(ApiEvent::Pools(reset()));
    assert!(!index.cluster_state().complete);
    let absorbed = index.absorb(ApiEvent::Nodes(reset()));
    assert!(absorbed.has_changed, "an empty list completes the state");
    assert!(index.cluster_state().complete);
    assert!(
        !index.absorb(ApiEvent::Nodes(reset())).has_changed,
        "an identical list is no change"
    );
}

#[test]
fn state_is_outdated_while_any_watch_fails() {
    let following: [fn(bool) -> ApiEvent; 4] = [
        |is| ApiEvent::Claims(Change::Following(is)),
        |is| ApiEvent::Pools(Change::Following(is)),
        |is| ApiEvent::Nodes(Change::Following(is)),
        |is| ApiEvent::Slices(Change::Following(is)),
    ];
    for following in following {
        let mut index = mk_listed();
        assert!(!index.cluster_state().is_outdated);
        for is_following in [false, true] {
            assert!(index.absorb(following(is_following)).has_changed);
            let cluster = index.cluster_state();
            assert!(cluster.complete);
            assert_eq!(cluster.is_outdated, !is_following);
        }
    }
}

#[test]
fn unchanged_claim_reports_no_change() {
    let mut index = mk_listed();
    let absorbed = apply_claim(&mut index, WEB, "Cluster", "Held");
    assert_eq!(absorbed.claims.len(), 1);
    assert_eq!(
        apply_claim(&mut index, WEB, "Cluster", "Held"),
        Absorbed::default()
    );
    assert_eq!(vips(&index.cluster_state()), [WEB]);
    assert!(!index.needs_slices());
}

#[test]
fn released_claim_is_omitted_but_keeps_its_status_owner() {
    let mut index = mk_listed();
    apply_claim(&mut index, WEB, "Cluster", "Releasing");
    assert_eq!(vips(&index.cluster_state()), [""; 0]);
    let named = NamedOwner {
        node: "n2".into(),
        epoch: 3,
    };
    let expected = BTreeMap::from([(WEB.parse().unwrap(), named)]);
    assert_eq!(index.named_owners(), expected);
}

#[test]
fn deleted_claim_is_reported() {
    let mut index = mk_listed();
    apply_claim(&mut index, WEB, "Cluster", "Held");
    let absorbed = index.absorb(ApiEvent::Claims(Change::Delete(ObjectKey::cluster(WEB))));
    assert_eq!(absorbed.claims, [(WEB.parse().unwrap(), None)]);
}

#[test]
fn local_claims_wait_for_endpoints_without_blocking_others() {
    let mut index = mk_listed();
    apply_claim(&mut index, WEB, "Cluster", "Held");
    apply_claim(&mut index, API, "Local", "Held");
    assert!(index.needs_slices());
    let cluster = index.cluster_state();
    assert!(cluster.complete);
    assert_eq!(vips(&cluster), [WEB]);

    assert!(index.absorb(mk_slice(API, "n3")).has_changed);
    let cluster = index.cluster_state();
    assert_eq!(vips(&cluster), [WEB, API]);
    let expected = BTreeMap::from([(
        ServiceKey::new("default", format!("svc-{API}")),
        Hosts::from([(NodeName::from("n3"), EndpointState::Ready)]),
    )]);
    assert_eq!(cluster.local_endpoints, BTreeMap::from([(Family::V4, expected)]));
}

#[test]
fn only_an_owner_that_lacks_the_local_endpoint_reports_a_service_with_a_ready_pod() {
    // The claim's status names n2.
    for (policy, pods_node, speaker, expected) in [
        ("Local", "n3", "n2", 1),
        ("Local", "n2", "n2", 0),
        ("Local", "n3", "n1", 0),
        ("Cluster", "n3", "n2", 0),
    ] {
        let mut index = mk_listed();
        apply_claim(&mut index, API, policy, "Held");
        index.absorb(mk_slice(API, pods_node));
        let cluster = index.cluster_state();
        let unready = index.unready_services(&cluster, &speaker.into());
        assert_eq!(unready.len(), expected, "{policy}, pod on {pods_node}, {speaker}");
    }
}

#[test]
fn existing_claim_stays_while_endpoints_are_unknown() {
    let mut index = mk_listed();
    apply_claim(&mut index, API, "Cluster", "Held");
    assert_eq!(vips(&index.cluster_state()), [API]);
    apply_claim(&mut index, API, "Local", "Held");
    assert_eq!(
        vips(&index.cluster_state()),
        [API],
        "it must not look as if it were gone"
    );
    index.absorb(mk_slice(API, "n3"));
    index.forget_slices();
    let cluster = index.cluster_state();
    assert_eq!(vips(&cluster), [API]);
    assert_eq!(cluster.local_endpoints, BTreeMap::new());
    index.absorb(ApiEvent::Claims(Change::Delete(ObjectKey::cluster(API))));
    assert_eq!(vips(&index.cluster_state()), [""; 0]);
}

#[test]
fn a_node_address_is_probed_only_in_a_pool_with_other_addresses() {
    for (range, is_probed) in [("192.0.2.200/32", false), ("192.0.2.200/31", true)] {
        let mut index = mk_listed();
        let mut claim = mk_claim(WEB, "Cluster", "Held");
        let (vip, info) = claim.info.as_mut().unwrap();
        let vip = *vip;
        Arc::make_mut(info).detects_conflicts = true;
        let pool = json!({"metadata": {}, "spec": {"addresses": [range, "2001:db8::/120"]}});
        let pool = pool_view(&serde_json::from_value(pool).unwrap());
        let node = NodeInfo {
            addresses: [vip].into(),
            ..NodeInfo::default()
        };
        index.absorb(ApiEvent::Claims(Change::Apply(ObjectKey::cluster(WEB), claim)));
        index.absorb(ApiEvent::Pools(Change::Apply(ObjectKey::cluster("home"), pool)));
        index.absorb(ApiEvent::Nodes(Change::Apply(ObjectKey::cluster("n1"), node)));
        assert_eq!(
            index.cluster_state().claims[&vip].detects_conflicts,
            is_probed,
            "{range}"
        );
        assert!(index.vips(|_| true).is_empty(), "the kernel may answer for it");
    }
}

/// Each entry is `NAME=INTERFACE`, and has Service selectors if it ends with `?`.
fn pool_with(name: &str, entries: &str) -> ApiEvent {
    let layer2 = Vec::from_iter(entries.split_whitespace().map(|entry| {
        let (name, interface) = entry.trim_end_matches('?').split_once('=').unwrap();
        let selector = entry
            .ends_with('?')
            .then(|| json!({"matchLabels": {"via": name}}));
        json!({"name": name, "interfaces": [interface], "serviceSelectors": selector.as_slice()})
    }));
    let pool = json!({"metadata": {}, "spec": {"addresses": [WEB], "layer2": layer2}});
    let view = pool_view(&serde_json::from_value(pool).unwrap());
    ApiEvent::Pools(Change::Apply(ObjectKey::cluster(name), view))
}

fn claim_listing(pool: &str, names: &str) -> ApiEvent {
    let mut view = mk_claim(WEB, "Cluster", "Held");
    let info = Arc::make_mut(&mut view.info.as_mut().unwrap().1);
    info.pool = pool.into();
    info.holders[0].advertisements = names.split_whitespace().map(String::from).collect();
    ApiEvent::Claims(Change::Apply(ObjectKey::cluster(WEB), view))
}

/// The interfaces that the election may use after each event, starting from the pool `home` and its claim.
fn interfaces_after<const N: usize>(entries: &str, names: &str, events: [ApiEvent; N]) -> [String; N] {
    let mut index = mk_listed();
    index.absorb(pool_with("home", entries));
    index.absorb(claim_listing("home", names));
    events.map(|event| {
        index.cluster_state();
        index.absorb(event);
        let cluster = index.cluster_state();
        assert_eq!(cluster, index.cluster_state());
        let claim = cluster.claims.values().next().unwrap();
        let entries = cluster.pools.get(&claim.pool).into_iter().flatten();
        let applying = entries.filter(|it| claim.holders[0].advertisements.contains(&it.name));
        Vec::from_iter(applying.map(|it| it.interfaces[0].as_str())).join(" ")
    })
}

#[test]
fn a_pool_edit_takes_effect_in_one_step_whichever_object_arrives_first() {
    for (pool, entries, names, expected) in [
        ("home", "b=eth0", "b", "eth0"),
        ("home", "b=eth0?", "b bgp:public", "eth0"),
        ("home", "b=eth1? c=eth2?", "c", "eth2"),
        ("home", "a=eth1 b=eth0", "a b", "eth1 eth0"),
        ("home", "a=eth1? b=eth0", "b", "eth0"),
        ("other", "b=eth1", "b", "eth1"),
    ] {
        let mut events = [pool_with(pool, entries), claim_listing(pool, names)];
        for _ in 0..2 {
            assert_eq!(
                interfaces_after("a=eth0", "a", events.clone()),
                ["eth0", expected],
                "{events:?}"
            );
            events.reverse();
        }
    }
}

#[test]
fn pool_edits_without_a_controller_drop_only_an_entry_that_none_could_replace() {
    for (edits, expected) in [
        (["a=eth0? c=eth2?", "c=eth2?"], ["eth0", "eth0"]),
        (["c=eth2?", "d=eth3?"], ["eth0", "eth0"]),
        (["c=eth2?", ""], ["eth0", ""]),
        (["a=eth2? b=eth1?", "b=eth1?"], ["eth2", ""]),
        (["b=eth1?", "b=eth1? c=eth2?"], ["", ""]),
    ] {
        let events = edits.map(|entries| pool_with("home", entries));
        assert_eq!(
            interfaces_after("a=eth0? b=eth1?", "a", events),
            expected,
            "{edits:?}"
        );
    }
}

#[test]
fn no_pool_edit_announces_an_unselected_service() {
    for names in ["", "bgp:public"] {
        let events = [claim_listing("home", names), pool_with("home", "b=eth0?")];
        assert_eq!(interfaces_after("a=eth0", "a", events), ["", ""]);
    }
}

#[test]
fn a_speaker_that_starts_after_a_pool_edit_uses_the_entries_without_selectors() {
    let events = [pool_with("home", "b=eth0? c=eth1"), pool_with("home", "b=eth0?")];
    assert_eq!(interfaces_after("b=eth0?", "a", events), ["eth1", ""]);
}

#[test]
fn dhcp_may_lease_a_nodes_own_address() {
    let pool =
        json!({"metadata": {}, "spec": {"addresses": [WEB, API]}, "status": {"nodeAddresses": {WEB: "n1"}}});
    let (mut index, view) = (mk_listed(), pool_view(&serde_json::from_value(pool).unwrap()));
    index.absorb(ApiEvent::Pools(Change::Apply(ObjectKey::cluster("own"), view)));
    assert_eq!(
        [WEB, API].map(|it| index.pool_addresses().contains(it.parse().unwrap())),
        [false, true]
    );
}
