//! PreferDualStack Services that request an address of only one family.

use ferrolb_core::net::address::Family;
use ferrolb_core::resources::request::{FamilyPolicy, Service};

use super::{SOON, mk_world};
use crate::objects::{mk_dual_service, mk_pool, mk_reservation, requesting};
use crate::world::World;

fn mk_web(address: &str) -> Service {
    requesting(
        mk_dual_service("web", FamilyPolicy::PreferDualStack, Family::V4),
        address,
    )
}

#[track_caller]
fn assert_assigned(world: &mut World, addresses: &[&str]) {
    world.run(SOON);
    assert_eq!(world.ingress_ips("web"), addresses);
    assert_eq!(world.reason("web"), "Assigned");
    world.assert_steady();
}

#[test]
fn the_other_family_is_added_later_and_survives_a_pool_split() {
    let mut world = World::serving(&["1.2.3.0/30"], &[]);
    world.api.create_service(mk_web("1.2.3.2"));
    assert_assigned(&mut world, &["1.2.3.2"]);
    world
        .api
        .edit_pool("pool", |pool| pool.spec.addresses.push("1000::".to_owned()));
    assert_assigned(&mut world, &["1.2.3.2", "1000::"]);
    world.api.put_pool(mk_pool("six", &["1000::"]));
    world
        .api
        .edit_pool("pool", |pool| pool.spec.addresses.truncate(1));
    assert_assigned(&mut world, &["1.2.3.2", "1000::"]);
}

#[test]
fn a_reservation_supplies_the_other_family() {
    let mut world = mk_world();
    world.api.create_claim(mk_reservation("1000::3", &["web"]));
    world.api.create_service(mk_web("1.2.3.2"));
    assert_assigned(&mut world, &["1.2.3.2", "1000::3"]);
}
