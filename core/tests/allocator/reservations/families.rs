//! Reservations for Services that want both families.

use super::*;

#[test]
fn both_families_may_be_reserved_but_in_one_pool() {
    let mut world = mk_world(&[("1.2.3.7", &["s1"]), ("1000::3", &["s1"])]);
    let service = mk_dual_service("s1", FamilyPolicy::PreferDualStack, Family::V6);
    world.api.put_pool(mk_pool("other", &["1000::/126"]));
    world.api.create_service(service);
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), [""; 0]);
    assert_eq!(world.reason("s1"), "AddressesInTwoPools");
    world.assert_steady();
    world.api.delete_pool("other");
    world
        .api
        .edit_pool("pool", |pool| pool.spec.addresses.push("1000::/126".to_owned()));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.7", "1000::3"]);
    world.assert_steady();
    // One pool becomes two: nothing moves.
    let writes = world.api.claims.len();
    world.api.put_pool(mk_pool("six", &["1000::/126"]));
    world
        .api
        .edit_pool("pool", |pool| drop(pool.spec.addresses.pop()));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.7", "1000::3"]);
    assert_eq!(world.api.claims.len(), writes);
    world.assert_steady();
}
