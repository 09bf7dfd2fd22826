//! Tests per-namespace quotas.

use super::*;

#[test]
fn a_namespace_gets_as_many_addresses_as_the_quota_says() {
    let mut world = World::new();
    world.api.put_pool(with_quota(mk_pool("a", &["10.0.0.0/29"]), 2));
    for name in ["s1", "s2", "s3"] {
        world.api.create_service(mk_service(name));
    }
    world.api.create_service(in_namespace(mk_service("s4"), "other"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s2"), ["10.0.0.1"]);
    assert_eq!(world.ingress_ips("s3"), [""; 0]);
    assert_eq!(world.reason("s3"), "QuotaExceeded");
    assert_eq!(
        world.message("s3"),
        "Cannot allocate an IPv4 address: pool a allows at most 2 addresses per namespace, and namespace \
         default has none left. Raise the pool's spec.allocation.maxPerNamespace, or delete unused \
         Services."
    );
    assert_eq!(
        world.api.ingress_ips(&ServiceKey::new("other", "s4")),
        ["10.0.0.2"]
    );
    world.assert_steady();
    world.api.delete_service(&key("s1"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s3"), ["10.0.0.3"]);
    world.assert_steady();
}

#[test]
fn reclaiming_a_quarantined_address_counts_toward_the_quota() {
    for requested in [None, Some("10.0.0.0")] {
        let mut world = World::new();
        let pool = quarantining(mk_pool("a", &["10.0.0.0/29"]), 60);
        world.api.put_pool(with_quota(pool, 1));
        world.api.create_service(mk_service("s1"));
        world.run(SOON);
        world.api.delete_service(&key("s1"));
        world.run(SOON);
        world.api.create_service(mk_service("s2"));
        world.run(SOON);
        assert_eq!(world.ingress_ips("s2"), ["10.0.0.1"]);
        let again = mk_service("s1");
        let again = requested.map_or(again.clone(), |requested| requesting(again, requested));
        world.api.create_service(again);
        world.run(SOON);
        assert_eq!(world.reason("s1"), "QuotaExceeded", "{requested:?}");
        world.run(Duration::from_secs(60));
        assert_eq!(world.reason("s1"), "QuotaExceeded", "{requested:?}");
        world.assert_steady();
    }
}

#[test]
fn a_dual_stack_refusal_reports_fewer_than_two_left() {
    let mut world = World::new();
    world
        .api
        .put_pool(with_quota(mk_pool("p", &["10.0.0.0/29", "fd01::/125"]), 2));
    world.api.create_service(mk_service("a"));
    world.run(SOON);
    let both = mk_dual_service("f", FamilyPolicy::PreferDualStack, Family::V4);
    world.api.create_service(requesting(both, "10.0.0.5,fd01::5"));
    world.run(SOON);
    let message = world.message("f");
    assert!(
        message.contains("namespace default has fewer than two left."),
        "{message}"
    );
    world.assert_steady();
}

/// The shared address counted for another Service of the namespace, and now counts for this one.
#[test]
fn the_last_sharer_may_move_within_the_quota() {
    let mut world = World::new();
    world.api.put_pool(with_quota(mk_pool("p", &["10.0.0.0/30"]), 1));
    for (name, tcp) in [("stays", 80), ("moves", 81)] {
        world.api.create_service(mk_sharer(name, "k", tcp));
    }
    world.run(SOON);
    world.api.edit_service(&key("moves"), |service| {
        *service = requesting(service.clone(), "10.0.0.1");
    });
    world.run(SOON);
    assert_eq!(world.ingress_ips("moves"), ["10.0.0.0"]);
    assert_eq!(world.reason("moves"), "QuotaExceeded");
    world.api.delete_service(&key("stays"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("moves"), ["10.0.0.1"]);
    world.assert_steady();
}

#[test]
fn a_refusal_tracks_the_current_cause() {
    let mut world = World::new();
    world
        .api
        .put_pool(with_quota(mk_pool("p", &["10.0.0.0/32", "fd01::/126"]), 1));
    let other = ServiceKey::new("other", "x");
    world.api.create_service(in_namespace(mk_service("x"), "other"));
    world.run(SOON);
    world.api.create_service(mk_service("waits"));
    world.run(SOON);
    assert_eq!(world.reason("waits"), "PoolExhausted");
    // Another Service of the namespace uses up the quota.
    let mut six = mk_service("six");
    six.request.cluster_ips = vec![ip("fd00::1")];
    six.request.primary_family = Some(Family::V6);
    world.api.create_service(six);
    world.run(SOON);
    assert_eq!(world.reason("waits"), "QuotaExceeded");
    world.assert_steady();
    world.api.delete_service(&key("six"));
    world.run(SOON);
    assert_eq!(world.reason("waits"), "PoolExhausted");
    world.assert_steady();
    world.api.delete_service(&other);
    world.run(SOON);
    assert_eq!(world.ingress_ips("waits"), ["10.0.0.0"]);
    world.assert_steady();
}
