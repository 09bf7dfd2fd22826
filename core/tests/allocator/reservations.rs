//! Tests reservations: claims that a user creates for zero or more Services.

mod families;
mod mistakes;

use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_core::resources::claim::{ClaimSpec, ClaimState};
use ferrolb_core::resources::request::{Eligibility, FamilyPolicy, Ingress};

use crate::objects::{
    from_pool, ip, key, mk_dual_service, mk_pool, mk_reservation, mk_service, quarantining, requesting,
};
use crate::world::{Kind, World};

const SOON: Duration = Duration::from_secs(5);

/// A pool of eight addresses with a one-minute quarantine, and reservations.
fn mk_world(reservations: &[(&str, &[&str])]) -> World {
    let mut world = World::new();
    world
        .api
        .put_pool(quarantining(mk_pool("pool", &["1.2.3.0/29"]), 60));
    for (address, names) in reservations {
        world.api.create_claim(mk_reservation(address, names));
    }
    world.run(SOON);
    world
}

fn claim<'a>(world: &'a World, address: &str) -> &'a ClaimSpec {
    &world.api.claims[&ip(address)].spec
}

fn reserve(world: &mut World, address: &str, names: &[&str]) {
    world.api.edit_claim(ip(address), |claim| {
        claim.spec.reserved = true;
        claim.spec.reserved_for = names.iter().copied().map(key).collect();
    });
}

/// The Warnings about claims.
fn warnings(world: &World) -> Vec<&str> {
    let published = world.replicas[0].published.iter();
    let of_claims =
        published.filter(|event| matches!(event.regarding, ferrolb_core::allocator::Regarding::Claim { .. }));
    of_claims.map(|event| event.message.as_str()).collect()
}

#[test]
fn allocates_a_reserved_address_only_to_its_beneficiary() {
    let mut world = mk_world(&[("1.2.3.0", &["s2"])]);
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.1"]);
    world.api.create_service(requesting(mk_service("s3"), "1.2.3.0"));
    world.run(SOON);
    assert_eq!(world.reason("s3"), "AddressReserved");
    assert_eq!(
        world.message("s3"),
        "Requested address 1.2.3.0 is reserved for default/s2. Add the Service to spec.reservedFor of \
         the AddressClaim, or request another address."
    );
    world.api.create_service(mk_service("s2"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.0"]);
    assert_eq!(world.reason("s2"), "Assigned");
    assert!(world.message("s3").contains("is held by default/s2."));
    world.assert_steady();
}

#[test]
fn a_reservation_outlives_its_holder() {
    let mut world = mk_world(&[("1.2.3.0", &["s1", "s2"])]);
    let uid = world.api.claims[&ip("1.2.3.0")].uid.clone();
    let written = claim(&world, "1.2.3.0").clone();
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    world.api.delete_service(&key("s1"));
    world.run(SOON);
    assert_eq!(claim(&world, "1.2.3.0").state, Some(ClaimState::Quarantined));
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    assert_eq!(
        world.ingress_ips("s1"),
        ["1.2.3.0"],
        "quarantined for the last holder"
    );
    world.api.delete_service(&key("s1"));
    world.api.create_service(mk_service("s2"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s2"), [""; 0]);
    assert_eq!(world.reason("s2"), "AddressInUse");
    assert_eq!(
        world.message("s2"),
        "1.2.3.0 is reserved for the Service, but is quarantined in pool pool until 1970-01-12T13:48:00Z \
         after use by default/s1. Wait, or shorten the pool's spec.quarantine."
    );
    world.run(Duration::from_secs(70));
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.0"]);
    world.api.delete_service(&key("s2"));
    world.run(Duration::from_secs(70));
    assert_eq!(claim(&world, "1.2.3.0"), &written, "as the user wrote it");
    assert_eq!(world.api.claims[&ip("1.2.3.0")].uid, uid);
    world.assert_steady();
}

#[test]
fn a_reservation_without_beneficiaries_does_not_evict_the_holder() {
    let mut world = mk_world(&[("1.2.3.1", &[])]);
    for name in ["s1", "s2"] {
        world.api.create_service(mk_service(name));
    }
    world.run(SOON);
    assert_eq!(
        (world.ingress_ips("s1"), world.ingress_ips("s2")),
        (vec!["1.2.3.0".into()], vec!["1.2.3.2".into()])
    );
    reserve(&mut world, "1.2.3.0", &[]);
    world.run(SOON);
    world.restart();
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    assert_eq!(world.reason("s1"), "Assigned");
    world.assert_steady();

    world.api.delete_service(&key("s1"));
    world.run(SOON);
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.3"], "released");
    world.api.create_service(requesting(mk_service("s4"), "1.2.3.0"));
    world.run(Duration::from_secs(70));
    assert_eq!(world.reason("s4"), "AddressReserved");
    assert_eq!(
        world.message("s4"),
        "Requested address 1.2.3.0 is reserved. Add the Service to spec.reservedFor of the AddressClaim, \
         or request another address."
    );
    assert_eq!(claim(&world, "1.2.3.0").state, None);
    world.assert_steady();
}

#[test]
fn a_reservation_overrides_the_request_and_reports_it() {
    let mut world = mk_world(&[("1.2.3.7", &["s1", "s2"])]);
    world.api.put_pool(mk_pool("other", &["9.9.9.0/30"]));
    world.api.create_service(requesting(mk_service("s1"), "1.2.3.5"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.7"]);
    assert_eq!(world.reason("s1"), "RequestOverridden");
    assert_eq!(
        world.message("s1"),
        "The Service requests 1.2.3.5, but a reservation takes precedence: 1.2.3.7"
    );
    world.assert_steady();
    world.api.delete_service(&key("s1"));
    world.api.create_service(from_pool(mk_service("s2"), "other"));
    world.run(Duration::from_secs(70));
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.7"]);
    assert_eq!(
        world.message("s2"),
        "The Service requests pool other, but a reservation takes precedence: 1.2.3.7 (in pool pool)"
    );
    world
        .api
        .edit_service(&key("s2"), |service| service.request.pool = None);
    world.run(SOON);
    assert_eq!(world.reason("s2"), "Assigned");
    world.assert_steady();
}

#[test]
fn a_reservation_ignores_auto_assign_and_quota() {
    let mut world = mk_world(&[("1.2.3.7", &["s2"])]);
    world
        .api
        .edit_pool("pool", |pool| pool.spec.allocation.max_per_namespace = Some(1));
    for name in ["s1", "s2", "s3"] {
        world.api.create_service(mk_service(name));
    }
    world.run(SOON);
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.7"]);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    assert_eq!(world.reason("s3"), "QuotaExceeded");
    world.api.edit_pool("pool", |pool| {
        pool.spec.allocation.max_per_namespace = None;
        pool.spec.auto_assign = false;
    });
    world.api.create_claim(mk_reservation("1.2.3.6", &["s3"]));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s3"), ["1.2.3.6"]);
    world.assert_steady();
}

#[test]
fn beneficiaries_wait_for_the_current_holder() {
    let mut world = mk_world(&[]);
    world.api.create_service(mk_service("s1"));
    world.api.create_service(mk_service("s2"));
    world.run(SOON);
    reserve(&mut world, "1.2.3.0", &["s2"]);
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.1"]);
    assert_eq!(world.reason("s2"), "AddressInUse");
    assert_eq!(
        world.message("s2"),
        "1.2.3.0 is reserved for the Service, but is held by default/s1. Release it there, or use \
         another address."
    );
    world.assert_steady();
    world.api.delete_service(&key("s1"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.1"], "quarantined");
    world.run(Duration::from_secs(70));
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.0"]);
    world.run(Duration::from_secs(70));
    world.assert_steady();
}

#[test]
fn a_reservation_taken_off_leaves_an_ordinary_claim() {
    let mut world = mk_world(&[("1.2.3.6", &["s1"]), ("1.2.3.7", &[])]);
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    for address in ["1.2.3.6", "1.2.3.7"] {
        world
            .api
            .edit_claim(ip(address), |claim| claim.spec.reserved = false);
    }
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.6"]);
    assert_eq!(claim(&world, "1.2.3.7").state, Some(ClaimState::Quarantined));
    world.api.delete_service(&key("s1"));
    world.run(Duration::from_secs(140));
    assert_eq!(world.api.claims.len(), 0);
    world.assert_steady();
}

#[test]
fn compatible_beneficiaries_share_a_reservation() {
    let mut world = mk_world(&[("1.2.3.6", &["s1", "s2", "s3"])]);
    for (name, sharing_key, port) in [("s1", "k", 80), ("s2", "k", 81), ("s3", "k", 80), ("s4", "k", 82)] {
        let mut service = mk_service(name);
        service.request.sharing_key = Some(sharing_key.to_owned());
        service.request.ports[0].port = port;
        world.api.create_service(service);
        world.run(SOON);
    }
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.6"]);
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.6"]);
    assert_eq!(world.reason("s3"), "AddressInUse");
    assert_eq!(
        world.ingress_ips("s4"),
        ["1.2.3.0"],
        "not for others, whatever their key"
    );
}

#[test]
fn respects_a_reservation_created_during_allocation() {
    let mut world = mk_world(&[]);
    world.api.create_service(mk_service("s1"));
    while world.replicas[0].calls.is_empty() {
        assert!(world.deliver(0) || world.begin_call(0));
    }
    world.api.create_claim(mk_reservation("1.2.3.0", &["s2"]));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.1"]);
    world.api.create_service(mk_service("s2"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.0"]);
    world.assert_steady();
}

#[test]
fn a_pool_deleted_and_recreated_leaves_a_reserved_address_with_its_holder() {
    let mut world = mk_world(&[("1.2.3.6", &["s1"])]);
    world
        .api
        .edit_pool("pool", |pool| pool.spec.addresses.push("1000::/126".to_owned()));
    world
        .api
        .create_service(mk_dual_service("s1", FamilyPolicy::PreferDualStack, Family::V4));
    world.run(SOON);
    let pool = world.api.pools["pool"].clone();
    let written = world.api.services[&key("s1")].clone();
    world.api.delete_pool("pool");
    world.run(SOON);
    world.api.put_pool(pool);
    world.run(SOON);
    assert_eq!(world.api.services[&key("s1")], written);
    assert_eq!(warnings(&world).len(), 0);
    world.assert_steady();
}

/// Another leader released the address and a user then reserved it. The claim event arrives first.
#[test]
fn a_claim_event_ahead_of_the_service_event_is_not_repaired() {
    let mut world = mk_world(&[]);
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    world
        .api
        .edit_service(&key("s1"), |service| service.status.ingress = Vec::new());
    world.api.edit_claim(ip("1.2.3.0"), |claim| {
        claim.spec.state = Some(ClaimState::Releasing);
        claim.spec.held_by = None;
        claim.spec.last_holder = Some(key("s1"));
        claim.spec.holders.clear();
    });
    reserve(&mut world, "1.2.3.0", &[]);
    while world.deliver_one(0, Kind::Claim) {}
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.1"]);
    world.run(Duration::from_secs(60));
    assert!(world.api.claims[&ip("1.2.3.0")].is_idle_reservation());
    world.assert_steady();
}
