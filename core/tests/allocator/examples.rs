//! Tests basic allocation, without sharing or restricted pools.

use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_core::resources::pool::Capacity;
use ferrolb_core::resources::request::FamilyPolicy;

use crate::objects::{ip, key, mk_dual_service, mk_pool, mk_service, quarantining};
use crate::world::World;

const SOON: Duration = Duration::from_secs(5);

fn create(world: &mut World, names: &[&str]) {
    for name in names {
        world.api.create_service(mk_service(name));
    }
}

#[test]
fn the_first_service_gets_the_first_address() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/24"]));
    create(&mut world, &["s1"]);
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    assert_eq!(world.reason("s1"), "Assigned");
    assert_eq!(world.message("s1"), "1.2.3.0 from pool pool");
    world.assert_steady();
}

#[test]
fn allocates_new_and_freed_addresses_oldest_first() {
    let mut world = World::new();
    world
        .api
        .put_pool(mk_pool("pool", &["1.2.3.4/31", "1.2.3.10/31"]));
    create(&mut world, &["s1", "s2", "s3", "s4", "s5", "s6"]);
    world.run(SOON);
    let in_status: Vec<_> = ["s1", "s2", "s3", "s4"]
        .map(|name| world.ingress_ips(name).join(" "))
        .into();
    assert_eq!(in_status, ["1.2.3.4", "1.2.3.5", "1.2.3.10", "1.2.3.11"]);
    for waiting in ["s5", "s6"] {
        assert_eq!(world.ingress_ips(waiting), [""; 0]);
        assert_eq!(world.reason(waiting), "PoolExhausted");
        assert_eq!(
            world.message(waiting),
            "Cannot allocate an IPv4 address: pool pool has no free addresses. Add addresses to a pool, \
             or delete unused Services."
        );
    }
    world.api.delete_service(&key("s1"));
    world.run(Duration::from_secs(1));
    assert_eq!(world.ingress_ips("s5"), ["1.2.3.4"]);
    assert_eq!(world.ingress_ips("s6"), [""; 0]);
    world.assert_steady();
}

#[test]
fn allocates_buggy_addresses_unless_the_pool_avoids_them() {
    let mut world = World::new();
    for (name, entry, avoids) in [
        ("a", "1.2.3.0/31", false),
        ("b", "1.2.3.254/31", false),
        ("c", "1.2.4.0/31", true),
        ("d", "1.2.4.254/31", true),
    ] {
        let mut pool = mk_pool(name, &[entry]);
        pool.spec.avoid_buggy_ips = avoids;
        world.api.put_pool(pool);
    }
    let names = ["s1", "s2", "s3", "s4", "s5", "s6", "s7"];
    create(&mut world, &names);
    world.run(SOON);
    let in_status: Vec<_> = names.map(|name| world.ingress_ips(name).join(" ")).into();
    assert_eq!(
        in_status,
        [
            "1.2.3.0",
            "1.2.3.1",
            "1.2.3.254",
            "1.2.3.255",
            "1.2.4.1",
            "1.2.4.254",
            ""
        ]
    );
    world.assert_steady();
}

#[test]
fn a_service_that_names_another_pool_moves_there_and_keeps_the_old_address_until_then() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool1", &["1.2.3.0/24"]));
    world.api.put_pool(mk_pool("pool2", &["3.4.5.6/32"]));
    create(&mut world, &["s1"]);
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    world
        .api
        .edit_service(&key("s1"), |service| service.request.pool = Some("pool2".into()));
    while world.ingress_ips("s1") == ["1.2.3.0"] {
        let old = &world.api.claims[&ip("1.2.3.0")];
        assert!(
            old.names(&key("s1")),
            "the old address is held until the new one is shown"
        );
        assert!(world.step(0), "the service never moves");
    }
    assert_eq!(world.ingress_ips("s1"), ["3.4.5.6"]);
    world.run(SOON);
    assert!(!world.api.claims.contains_key(&ip("1.2.3.0")));
    world.assert_steady();
}

#[test]
fn a_restart_keeps_addresses_and_reconciles_missed_changes() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/29"]));
    let names = ["s1", "s2", "s3", "s4", "s5"];
    create(&mut world, &names);
    world.run(SOON);
    let before: Vec<_> = names.map(|name| world.ingress_ips(name)).into();
    let writes = world.api.writes.len();
    world.restart();
    world.run(SOON);
    assert_eq!(before, names.map(|name| world.ingress_ips(name)));
    assert_eq!(world.api.writes.len(), writes, "a restart writes nothing");

    world.replicas.clear();
    world.api.delete_service(&key("s2"));
    create(&mut world, &["s6"]);
    world.restart();
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), before[0]);
    assert_eq!(world.ingress_ips("s6"), ["1.2.3.5"]);
    assert!(!world.api.claims.contains_key(&ip("1.2.3.1")));
    world.assert_steady();
}

#[test]
fn both_families_or_nothing_when_both_are_required() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("v4", &["1.2.3.0/31"]));
    world.api.put_pool(mk_pool("v6", &["1000::/127"]));
    world
        .api
        .create_service(mk_dual_service("s1", FamilyPolicy::RequireDualStack, Family::V4));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), [""; 0]);
    assert_eq!(world.reason("s1"), "NoDualStackPool");
    assert_eq!(
        world.message("s1"),
        "Cannot allocate an IPv4 and an IPv6 address: pool v4 has no IPv6 addresses; pool v6 has no IPv4 \
         addresses. Put both families in one pool, or use ipFamilyPolicy PreferDualStack."
    );
    world.assert_steady();
}

#[test]
fn pool_counts_track_allocation_growth_and_quarantine() {
    let mut world = World::new();
    let mut pool = quarantining(mk_pool("pool", &["192.168.10.0/30", "fc00::/126"]), 60);
    world.api.put_pool(pool.clone());
    let available = |world: &World| {
        let status = world.api.pools["pool"].status.clone().expect("a status");
        (status.v4.available, status.v6.available)
    };
    world.run(SOON);
    assert_eq!(available(&world), (4, 4));
    world
        .api
        .create_service(mk_dual_service("s1", FamilyPolicy::PreferDualStack, Family::V4));
    world.run(SOON);
    assert_eq!(available(&world), (3, 3));
    pool.spec.addresses = vec!["192.168.10.0/29".to_owned(), "fc00::/125".to_owned()];
    world.api.put_pool(pool);
    world.run(SOON);
    assert_eq!(available(&world), (7, 7));
    assert_eq!(world.ingress_ips("s1"), ["192.168.10.0", "fc00::"]);
    world.api.delete_service(&key("s1"));
    world.run(SOON);
    let status = world.api.pools["pool"].status.clone().expect("a status");
    let quarantining = Capacity {
        total: 8,
        assigned: 0,
        reserved: 0,
        quarantined: 1,
        available: 7,
    };
    assert_eq!((status.v4, status.v6), (quarantining, quarantining));
    world.run(Duration::from_secs(60));
    assert_eq!(available(&world), (8, 8));
    world.api.edit_pool("pool", |pool| pool.spec.auto_assign = false);
    world.run(SOON);
    world.assert_steady();
}
