//! Tests recovery from edits and deletions of pools, claims and statuses by other clients.

use std::time::Duration;

use ferrolb_core::k8s::service::{Protocol, ServicePort};
use ferrolb_core::resources::claim::{ClaimSpec, ClaimState};
use ferrolb_core::resources::request::Ingress;

use crate::objects::{ip, key, mk_pool, mk_service};
use crate::world::World;

const SOON: Duration = Duration::from_secs(5);

/// Services s1 and s2 at 1.2.3.0 and 1.2.3.1.
fn mk_world() -> World {
    let world = World::serving(&["1.2.3.0/29"], &["s1", "s2"]);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.1"]);
    world
}

/// The writes since a point, excluding pool statuses.
fn writes_since(world: &World, start: usize) -> Vec<&String> {
    let writes = world.api.writes[start..].iter();
    writes.filter(|write| !write.starts_with("PatchPool")).collect()
}

#[test]
fn a_deleted_pool_allocates_nothing_and_evicts_after_its_grace_period() {
    let mut world = mk_world();
    world.api.delete_pool("pool");
    world.run(SOON);
    world.api.create_service(mk_service("s3"));
    world.run(Duration::from_secs(1));
    assert_eq!(world.ingress_ips("s3"), [""; 0], "allocated from a deleted pool");
    world.api.put_pool(mk_pool("other", &["9.9.9.0/30"]));
    world.run(Duration::from_secs(1));
    assert_eq!(world.ingress_ips("s3"), ["9.9.9.0"]);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    world.run(Duration::from_secs(10));
    assert_eq!(world.ingress_ips("s1"), ["9.9.9.1"]);
    assert_eq!(world.ingress_ips("s2"), ["9.9.9.2"]);
    world.run(Duration::from_secs(120));
    assert_eq!(world.api.claims.len(), 3);
    world.assert_steady();
}

#[test]
fn the_grace_of_a_deleted_pool_outlives_a_restart() {
    let mut world = mk_world();
    world.replicas.clear();
    world.api.delete_pool("pool");
    let writes = world.api.writes.len();
    world.restart();
    world.run(Duration::from_secs(9));
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/29"]));
    world.run(Duration::from_secs(60));
    assert_eq!(writes_since(&world, writes), [""; 0]);
    world.assert_steady();
}

#[test]
fn a_foreign_edit_of_a_claim_is_repaired() {
    let mut world = mk_world();
    let written = world.api.claims[&ip("1.2.3.0")].spec.clone();
    world.api.edit_claim(ip("1.2.3.0"), |claim| {
        claim.spec.held_by = Some("me".to_owned());
        claim.spec.pool = Some("nowhere".into());
        claim.spec.holders[0].ports = vec![ServicePort {
            protocol: Protocol::Udp,
            port: 1,
        }];
    });
    world.run(SOON);
    assert_eq!(world.api.claims[&ip("1.2.3.0")].spec, written);
    world.assert_steady();

    world.api.edit_claim(ip("1.2.3.0"), |claim| {
        claim.spec.state = Some(ClaimState::Releasing);
        claim.spec.holders.clear();
        claim.spec.last_holder = Some(key("nobody"));
    });
    world.run(SOON);
    assert_eq!(world.api.claims[&ip("1.2.3.0")].spec.holders, written.holders);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    world.assert_steady();
}

#[test]
fn an_address_in_no_pool_is_taken_off_a_status_once_it_has_a_claim() {
    let mut world = World::new();
    let mut pool = mk_pool("pool", &["1.2.3.0/32"]);
    pool.spec.exclude = vec!["1.2.3.0".to_owned()];
    world.api.put_pool(pool);
    world.api.create_service(mk_service("s1"));
    world.api.create_service(mk_service("s2"));
    world.run(SOON);
    world.api.edit_service(&key("s2"), |service| {
        service.status.ingress = vec![Ingress::vip(ip("1.2.3.0"))];
        service.request.pool = Some("none".into());
    });
    world.run(SOON);
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.0"], "an address in no pool");
    world.api.create_claim(ClaimSpec {
        address: ip("1.2.3.0"),
        reserved: false,
        reserved_for: Vec::new(),
        pool: Some("pool".into()),
        state: Some(ClaimState::Quarantined),
        state_since: None,
        held_by: None,
        last_holder: None,
        detects_conflicts: false,
        holders: Vec::new(),
    });
    world.settle();
    assert_eq!(world.ingress_ips("s2"), [""; 0]);
    world.run(Duration::from_secs(70));
    world.assert_steady();
}
