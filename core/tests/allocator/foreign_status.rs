//! Tests that an address in any Service's status is not allocated to another Service.

use std::time::Duration;

use ferrolb_core::resources::request::{Eligibility, Ingress, Service};

use crate::objects::{ip, key, mk_pool, mk_service, requesting};
use crate::world::World;

const SOON: Duration = Duration::from_secs(5);

/// A Service that another load balancer serves.
fn mk_foreign(name: &str, address: &str) -> Service {
    let mut service = mk_service(name);
    service.request.eligibility = Eligibility::ForeignClass;
    service.status.ingress = vec![Ingress::vip(ip(address))];
    service
}

/// A pool of two, the first of which another load balancer has given to `foreign`.
fn mk_world() -> World {
    let mut world = World::new();
    world.api.create_service(mk_foreign("foreign", "1.2.3.0"));
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/31"]));
    world.run(SOON);
    world
}

#[test]
fn a_foreign_address_cannot_be_requested() {
    let mut world = mk_world();
    world.api.create_service(requesting(mk_service("s1"), "1.2.3.0"));
    world.run(SOON);
    assert_eq!(world.reason("s1"), "AddressInUse");
    assert!(
        world.message("s1").ends_with(
            "is in the status of Service default/foreign. Release it there, or use another address."
        )
    );
    world.assert_steady();
    world
        .api
        .edit_service(&key("foreign"), |service| service.status.ingress.clear());
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    world.assert_steady();
}

#[test]
fn a_foreign_address_is_not_adopted() {
    let mut world = mk_world();
    let mut service = mk_service("s1");
    service.status.ingress = vec![Ingress::vip(ip("1.2.3.0"))];
    world.api.create_service(service);
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.1"]);
    world.assert_steady();
}

#[test]
fn the_last_holder_cannot_reclaim_a_foreign_address() {
    let mut world = World::new();
    let mut pool = mk_pool("pool", &["1.2.3.0/31"]);
    pool.spec.quarantine = Duration::from_secs(60);
    world.api.put_pool(pool);
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    world.api.delete_service(&key("s1"));
    world.run(SOON);
    world.api.create_service(mk_foreign("foreign", "1.2.3.0"));
    world.api.create_service(mk_service("s1"));
    world.run(Duration::from_secs(70));
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.1"]);
    world.assert_steady();
}

#[test]
fn a_status_cannot_bypass_the_quota() {
    let mut world = World::new();
    let mut pool = mk_pool("pool", &["1.2.3.0/29"]);
    pool.spec.allocation.max_per_namespace = Some(1);
    world.api.put_pool(pool);
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    let showing = |mut service: Service, address: &str| {
        service.status.ingress = vec![Ingress::vip(ip(address))];
        service
    };
    world.api.create_service(showing(mk_service("s2"), "1.2.3.5"));
    let requesting = requesting(mk_service("s3"), "1.2.3.6");
    world.api.create_service(showing(requesting, "1.2.3.6"));
    world.run(SOON);
    for name in ["s2", "s3"] {
        assert_eq!(world.ingress_ips(name), [""; 0]);
        assert_eq!(world.reason(name), "QuotaExceeded");
    }
    world.assert_steady();
    world.api.delete_service(&key("s1"));
    world.run(SOON);
    let served = ["s2", "s3"].map(|name| world.ingress_ips(name).len());
    assert_eq!(served.iter().sum::<usize>(), 1, "one of them has what s1 had");
    world.assert_steady();
}

#[test]
fn adopts_existing_addresses_up_to_the_quota() {
    let mut world = World::new();
    for (name, address) in [("s1", "1.2.3.4"), ("s2", "1.2.3.5"), ("s3", "1.2.3.6")] {
        let mut service = mk_service(name);
        service.status.ingress = vec![Ingress::vip(ip(address))];
        world.api.create_service(service);
    }
    let mut pool = mk_pool("pool", &["1.2.3.0/29"]);
    pool.spec.allocation.max_per_namespace = Some(2);
    world.api.put_pool(pool);
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.4"]);
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.5"]);
    assert_eq!(world.reason("s3"), "QuotaExceeded");
    world.assert_steady();
}
