//! Automatic allocation skips addresses that pending Services validly request.

use ferrolb_core::net::address::Family;
use ferrolb_core::resources::request::{Eligibility, FamilyPolicy, Service};
use proptest::prelude::*;

use super::{SOON, mk_world};
use crate::objects::{
    for_namespace, from_pool, in_namespace, key, mk_dual_service, mk_pool, mk_reservation, mk_service,
    mk_service_for, requesting, with_quota,
};
use crate::oracle::{divide, requested};
use crate::properties::{any_pool, any_request, config};
use crate::world::World;

fn mk_pair(addresses: &str) -> Service {
    requesting(
        mk_dual_service("pair", FamilyPolicy::RequireDualStack, Family::V4),
        addresses,
    )
}

#[test]
fn a_request_beats_a_service_that_is_renumbered() {
    let mut world = World::serving(&["1.2.3.0"], &["any"]);
    world.api.create_service(requesting(mk_service("dns"), "3.4.5.0"));
    world.run(SOON);
    world
        .api
        .edit_pool("pool", |pool| pool.spec.addresses = vec!["3.4.5.0/31".to_owned()]);
    world.run(SOON);
    assert_eq!(
        [world.ingress_ips("dns"), world.ingress_ips("any")],
        [["3.4.5.0"], ["3.4.5.1"]]
    );
}

#[test]
fn the_free_half_of_a_requested_pair_is_withheld_while_the_request_waits() {
    for (deleted, next, expected) in [
        ("holder", "pair", &["1.2.3.0", "1000::"][..]),
        ("pair", "any", &["1000::"]),
    ] {
        let mut world = World::serving(&["1.2.3.0", "1000::"], &["holder"]);
        world.api.create_service(mk_pair("1.2.3.0,1000::"));
        world.run(SOON);
        world.api.create_service(mk_service_for("any", "1000::"));
        world.run(SOON);
        assert_eq!(world.reason("any"), "PoolExhausted");
        world.assert_steady();
        world.api.delete_service(&key(deleted));
        world.run(SOON);
        assert_eq!(world.ingress_ips(next), expected);
        world.assert_steady();
    }
}

#[test]
fn an_invalid_request_blocks_nothing() {
    let pool = mk_pool("a", &["1.2.3.0/30", "1000::/126"]);
    let dns = requesting(mk_service("dns"), "1.2.3.0");
    let mut foreign = dns.clone();
    foreign.request.eligibility = Eligibility::ForeignClass;
    for (case, service, pool) in [
        (
            "namespace",
            in_namespace(dns.clone(), "other"),
            for_namespace(pool.clone(), "default"),
        ),
        ("pool", from_pool(dns, "b"), pool.clone()),
        ("class", foreign, pool.clone()),
        ("family", mk_pair("1.2.3.0"), pool.clone()),
        ("outside", mk_pair("1.2.3.0,2000::"), pool.clone()),
        ("reserved", mk_pair("1.2.3.0,1000::3"), pool.clone()),
        (
            "overridden",
            requesting(mk_service("owner"), "1.2.3.0"),
            pool.clone(),
        ),
        ("quota", mk_pair("1.2.3.0,1000::"), with_quota(pool, 1)),
    ] {
        let mut world = World::new();
        for address in ["1.2.3.3", "1000::3"] {
            world.api.create_claim(mk_reservation(address, &["owner"]));
        }
        world.api.create_service(service);
        world.api.create_service(mk_service("any"));
        world.api.put_pool(pool);
        world.run(SOON);
        assert_eq!(world.ingress_ips("any"), ["1.2.3.0"], "{case}");
        world.assert_steady();
    }
}

#[test]
fn waiting_requests_cannot_tie_up_a_pool_with_a_quota() {
    let mut world = mk_world();
    world
        .api
        .edit_pool("a", |pool| pool.spec.allocation.max_per_namespace = Some(2));
    world
        .api
        .create_service(in_namespace(mk_pair("1.2.3.0,1000::"), "other"));
    world.api.create_service(mk_service_for("any", "1000::"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("any"), ["1000::"]);
    world.assert_steady();
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn a_requested_address_goes_only_to_a_service_that_requests_it(
        pools in proptest::collection::vec(any_pool(), 1..3),
        requests in proptest::collection::vec(any_request(), 2..8),
    ) {
        let mut world = World::new();
        for (number, request) in requests.into_iter().enumerate() {
            world.api.create_service(Service { request, ..mk_service(&format!("s{number}")) });
        }
        for pool in pools {
            world.api.put_pool(pool);
        }
        world.run(SOON);
        let (api, belongs) = (&world.api, divide(&world.api));
        for (address, claim) in &api.claims {
            let mut holders = claim.spec.holders.iter().map(|holder| &api.services[&holder.service]);
            let is_requested = holders.any(|holder| requested::by(holder).contains(address));
            prop_assert!(is_requested || !requested::is_withheld(api, *address, &belongs), "{claim:?}");
        }
    }
}
