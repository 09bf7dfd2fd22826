//! Tests rejected calls (403, 422): one Event, exponential backoff, and an immediate retry with new
//! content.

use std::time::Duration;

use ferrolb_core::allocator::{Call, Outcome};
use ferrolb_core::reason::Refused;
use ferrolb_core::resources::request::AddressRequest;

use crate::objects::{ip, key, mk_pool, mk_service, requesting};
use crate::world::World;

const SOON: Duration = Duration::from_secs(5);
/// Long enough to reach the maximum backoff.
const LONG: Duration = Duration::from_secs(700);

const fn is_claim_write(call: &Call) -> bool {
    matches!(call, Call::CreateClaim(_) | Call::UpdateClaim { .. })
}

const fn is_patch(call: &Call) -> bool {
    matches!(call, Call::PatchService(_))
}

/// Rejects the matching calls.
fn refuse(is_refused: fn(&Call) -> bool) -> impl FnMut(&mut World, &Call) -> Outcome {
    move |world, call| match is_refused(call) {
        true => Outcome::Rejected("denied by policy".to_owned()),
        false => world.land(call),
    }
}

fn reported(world: &World, reason: &str) -> usize {
    let published = world.replicas[0].published.iter();
    published.filter(|event| event.reason == reason).count()
}

fn mk_world() -> World {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/30"]));
    world.run(SOON);
    world
}

#[test]
fn a_rejection_after_an_outage_is_reported_and_retried_in_a_second() {
    for (is_refused, reason) in [
        (is_claim_write as fn(&Call) -> bool, "ClaimRejected"),
        (is_patch, "StatusRejected"),
    ] {
        let mut world = mk_world();
        world.api.create_service(mk_service("s1"));
        world.run_by(
            Duration::from_secs(60),
            &mut |world, call| match is_refused(call) {
                true => Outcome::Unknown,
                false => world.land(call),
            },
        );
        // The API server has just started and has not loaded its RBAC roles.
        world.run_by(Duration::from_secs(2), &mut refuse(is_refused));
        assert_eq!(reported(&world, reason), 1);
        world.run(Duration::from_secs(2));
        assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"], "{reason}");
        world.assert_steady();
    }
}

#[test]
fn a_persistent_rejection_is_reported_once() {
    for (is_refused, reason) in [
        (is_claim_write as fn(&Call) -> bool, "ClaimRejected"),
        (is_patch, "StatusRejected"),
    ] {
        let mut world = mk_world();
        world.api.create_service(mk_service("s1"));
        world.run_by(LONG, &mut refuse(is_refused));
        assert_eq!(reported(&world, reason), 1);
        world.run(Duration::from_secs(300));
        assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    }
}

#[test]
fn a_service_reports_a_rejected_claim_and_keeps_its_address() {
    let mut world = mk_world();
    world.api.create_service(requesting(mk_service("has"), "1.2.3.0"));
    world.run(SOON);
    world.api.create_service(mk_service("new"));
    world.api.edit_service(&key("has"), |service| {
        service.request.addresses = AddressRequest::Exactly(vec![ip("1.2.3.3")]);
    });
    world.run_by(LONG, &mut refuse(is_claim_write));
    assert_eq!(
        (world.ingress_ips("has"), world.ingress_ips("new")),
        (vec!["1.2.3.0".to_owned()], vec![])
    );
    for (name, address) in [("has", "1.2.3.3"), ("new", "1.2.3.1")] {
        assert_eq!(world.reason(name), "ClaimRejected");
        let message = format!("The API server rejected the AddressClaim for {address}: denied by policy");
        assert_eq!(world.message(name), message);
    }
    let sizes = world.replicas[0].allocator.sizes();
    assert_eq!(sizes.refused, [(Refused::ClaimRejected, 2)].into());
    assert_eq!(sizes.waiting, 1, "one has none");

    world.run(LONG);
    assert_eq!(
        (world.ingress_ips("has"), world.ingress_ips("new")),
        (vec!["1.2.3.3".to_owned()], vec!["1.2.3.1".to_owned()])
    );
    for name in ["has", "new"] {
        assert_eq!(world.reason(name), "Assigned");
    }
    world.assert_steady();
}

#[test]
fn editing_a_service_resets_the_rejection_backoff() {
    for is_refused in [is_claim_write as fn(&Call) -> bool, is_patch] {
        let mut world = mk_world();
        world.api.create_service(requesting(mk_service("s1"), "1.2.3.0"));
        world.run_by(LONG, &mut refuse(is_refused));
        world.api.edit_service(&key("s1"), |service| {
            service.request.addresses = AddressRequest::Any;
        });
        world.settle();
        assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
        world.assert_steady();
    }
}

#[test]
fn a_claim_with_rejected_terms_is_released_immediately() {
    let mut world = mk_world();
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    world.api.edit_service(&key("s1"), |service| {
        service.request.ports[0].port = 81;
    });
    world.run_by(LONG, &mut refuse(is_claim_write));
    world.api.delete_service(&key("s1"));
    world.settle();
    assert!(
        world.api.claims.is_empty(),
        "another write than the one that was refused"
    );
}
