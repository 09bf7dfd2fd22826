//! Tests `spec.allocation`: priority, namespaces and labels.

mod quota;

use std::time::Duration;

use ferrolb_core::k8s::selector::{Labels, Requirement, Selector};
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::address::Family;
use ferrolb_core::resources::pool::Pool;
use ferrolb_core::resources::request::{FamilyPolicy, Service};

use crate::objects::{
    at_priority, for_namespace, from_pool, in_namespace, ip, key, mk_dual_service, mk_pool, mk_service,
    mk_sharer, quarantining, requesting, with_quota,
};
use crate::world::World;

const SOON: Duration = Duration::from_secs(5);

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

fn selector(label: &str, value: &str) -> Selector {
    Selector {
        requirements: vec![Requirement::In(label.to_owned(), [value.to_owned()].into())],
    }
}

fn for_tier(mut pool: Pool, tier: &str) -> Pool {
    pool.spec
        .allocation
        .service_selectors
        .push(selector("tier", tier));
    pool
}

fn of_tier(mut service: Service, tier: &str) -> Service {
    service.request.labels = labels(&[("tier", tier)]);
    service
}

#[test]
fn restricted_pools_are_tried_by_priority() {
    let mut world = World::new();
    let pool = |name: &str, addresses: &str, priority| {
        at_priority(for_namespace(mk_pool(name, &[addresses]), "default"), priority)
    };
    world.api.put_pool(pool("a", "10.11.12.0/31", 11));
    world.api.put_pool(pool("b", "7.8.9.0/31", 10));
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["7.8.9.0"]);
    world.assert_steady();

    let mut world = World::new();
    world
        .api
        .put_pool(for_tier(pool("a", "22.23.24.0/31", 8), "edge"));
    world
        .api
        .put_pool(for_tier(pool("b", "25.26.27.0/31", 5), "edge"));
    world.api.create_service(of_tier(mk_service("s1"), "edge"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["25.26.27.0"]);
    world.assert_steady();
}

#[test]
fn open_pools_follow_restricted_pools_by_priority_then_name() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("a-none", &["10.0.0.0/32"]));
    world
        .api
        .put_pool(at_priority(mk_pool("b-nine", &["10.0.1.0/32"]), 9));
    world
        .api
        .put_pool(at_priority(mk_pool("c-nine", &["10.0.2.0/32"]), 9));
    world
        .api
        .put_pool(for_namespace(mk_pool("d-pinned", &["10.0.3.0/32"]), "default"));
    world.api.put_pool(at_priority(
        for_tier(mk_pool("e-pinned", &["10.0.4.0/32"]), "edge"),
        7,
    ));
    for name in ["s1", "s2", "s3", "s4", "s5", "s6"] {
        world.api.create_service(of_tier(mk_service(name), "edge"));
    }
    world.run(SOON);
    let in_status: Vec<_> = ["s1", "s2", "s3", "s4", "s5"]
        .map(|name| world.ingress_ips(name).join(" "))
        .into();
    assert_eq!(
        in_status,
        ["10.0.4.0", "10.0.3.0", "10.0.1.0", "10.0.2.0", "10.0.0.0"]
    );
    assert_eq!(world.reason("s6"), "PoolExhausted");
    assert_eq!(
        world.message("s6"),
        "Cannot allocate an IPv4 address: pool e-pinned has no free addresses; pool d-pinned has no free \
         addresses; pool b-nine has no free addresses; pool c-nine has no free addresses; pool a-none \
         has no free addresses. Add addresses to a pool, or delete unused Services."
    );
    world.assert_steady();
}

#[test]
fn a_pool_refuses_services_that_it_does_not_admit() {
    let pool = for_tier(for_namespace(mk_pool("a", &["10.0.0.0/30"]), "prod"), "edge");
    for (service, message) in [
        (
            mk_service("s"),
            "No pool admits the Service: pool a does not admit namespace default. Change spec.allocation \
             of a pool, or add a pool.",
        ),
        (
            from_pool(mk_service("s"), "a"),
            "Cannot use the requested pool: pool a does not admit namespace default. Change the pool's \
             spec.allocation, or use another pool.",
        ),
        (
            requesting(mk_service("s"), "10.0.0.1"),
            "Cannot use requested address 10.0.0.1: pool a does not admit namespace default. Change the \
             pool's spec.allocation, or use another pool.",
        ),
        (
            in_namespace(requesting(mk_service("s"), "10.0.0.1"), "prod"),
            "Cannot use requested address 10.0.0.1: pool a does not match the Service's labels. Change \
             the pool's spec.allocation, or use another pool.",
        ),
    ] {
        let mut world = World::new();
        world.api.put_pool(pool.clone());
        let key = service.key.clone();
        world.api.create_service(service);
        world.run(SOON);
        assert_eq!(world.api.ingress_ips(&key), [""; 0]);
        assert_eq!(world.api.condition(&key), Some((false, "NotAdmitted".to_owned())));
        let condition = world.api.services[&key].status.condition.as_ref();
        assert_eq!(
            condition.map(|condition| condition.message.as_str()),
            Some(message)
        );
        world.assert_steady();
    }
}

#[test]
fn label_changes_move_only_services_that_are_no_longer_admitted() {
    let mut world = World::new();
    let mut pool = mk_pool("team", &["10.0.0.0/32"]);
    pool.spec.allocation.namespace_selectors = vec![selector("team", "a")];
    world.api.put_pool(pool);
    world.api.put_pool(mk_pool("zoo", &["10.0.1.0/31"]));
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    assert_eq!(
        world.ingress_ips("s1"),
        ["10.0.1.0"],
        "the namespace has no label yet"
    );
    world.api.label_namespace("default", labels(&[("team", "a")]));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["10.0.1.0"], "held addresses stay");
    world.api.create_service(mk_service("s2"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s2"), ["10.0.0.0"]);
    world.api.label_namespace("default", labels(&[("team", "b")]));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s2"), ["10.0.1.1"], "no longer admitted");
    world.assert_steady();
}

#[test]
fn an_invalid_selector_neither_admits_nor_evicts() {
    let mut world = World::new();
    world
        .api
        .put_pool(for_tier(mk_pool("a", &["10.0.0.0/30"]), "edge"));
    world.api.create_service(of_tier(mk_service("s1"), "edge"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["10.0.0.0"]);
    world.api.edit_pool("a", |pool| {
        pool.spec.allocation.service_selectors = vec![Selector {
            requirements: vec![Requirement::Invalid],
        }];
    });
    world.api.create_service(of_tier(mk_service("s2"), "edge"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["10.0.0.0"]);
    assert_eq!(world.reason("s2"), "NotAdmitted");
    let ready = world.api.pools["a"]
        .status
        .clone()
        .and_then(|status| status.ready);
    let ready = ready.expect("a condition");
    assert!(!ready.status);
    assert_eq!(
        ready.message,
        "spec.allocation.serviceSelectors[0]: an operator is unknown, or has too many or too few values. \
         The selector admits no new Services until it is corrected."
    );
    world.assert_steady();
}

#[test]
fn a_dual_pool_that_loses_a_family_gives_way_to_another_dual_pool() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("a", &["10.0.0.0/31", "fd00::/127"]));
    world
        .api
        .create_service(mk_dual_service("s1", FamilyPolicy::PreferDualStack, Family::V4));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["10.0.0.0", "fd00::"]);
    world.api.put_pool(mk_pool("b", &["10.0.1.0/31", "fd01::/127"]));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["10.0.0.0", "fd00::"]);
    let shrink = |pool: &mut Pool| drop(pool.spec.addresses.pop());
    world.api.edit_pool("a", shrink);
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["10.0.1.0", "fd01::"]);
    world.assert_steady();
    world.api.edit_pool("b", shrink);
    world.run(SOON);
    assert_eq!(
        world.ingress_ips("s1"),
        ["10.0.1.0"],
        "there is no other dual pool"
    );
    world.assert_steady();
    let writes = world.api.writes.len();
    world
        .api
        .edit_pool("a", |pool| pool.spec.addresses.push("fd00::/127".to_owned()));
    world.run(SOON);
    assert_eq!(
        world.ingress_ips("s1"),
        ["10.0.1.0"],
        "does not move for a second family"
    );
    let touched = world.api.writes[writes..]
        .iter()
        .filter(|write| !write.starts_with("PatchPool"));
    assert_eq!(touched.count(), 0);
    world.assert_steady();
}

#[test]
fn a_pool_with_a_node_address_warns_and_still_allocates() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("a", &["10.0.0.0/31"]));
    world
        .api
        .set_node("n1", Some(["10.0.0.1", "10.9.9.9"].map(ip).into()));
    world.api.create_service(requesting(mk_service("s1"), "10.0.0.1"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["10.0.0.1"]);
    let overlap = |world: &World| {
        let status = world.api.pools["a"].status.clone();
        let overlap = status.and_then(|status| status.overlap).expect("a condition");
        (overlap.status, overlap.reason, overlap.message)
    };
    assert_eq!(
        overlap(&world),
        (
            true,
            "NodeAddress".to_owned(),
            "The pool lists 10.0.0.1, the address of Node n1. Add Node addresses to spec.exclude to avoid \
             an address conflict"
                .to_owned()
        )
    );
    let warnings = world.replicas[0]
        .published
        .iter()
        .filter(|event| event.reason == "NodeAddress");
    assert_eq!(warnings.count(), 1);
    world.assert_steady();
    world.api.set_node("n1", None);
    world.run(SOON);
    assert!(!overlap(&world).0);
    world.assert_steady();
}
