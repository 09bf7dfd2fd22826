//! Tests that requested addresses are granted exactly, or refused with a reason.

mod dual_stack;
mod precedence;
mod quarantine;

use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_core::resources::claim::ClaimState;
use ferrolb_core::resources::request::{AddressRequest, FamilyPolicy, Service};

use crate::objects::{from_pool, ip, key, mk_dual_service, mk_pool, mk_service, requesting};
use crate::world::World;

const SOON: Duration = Duration::from_secs(5);

/// Two pools of four, and a Service `first` that holds 1.2.3.0.
fn mk_world() -> World {
    let mut world = World::new();
    world.api.put_pool(mk_pool("a", &["1.2.3.0/30", "1000::/126"]));
    world.api.put_pool(mk_pool("b", &["3.4.5.0/30", "2000::/126"]));
    world.api.create_service(mk_service("first"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("first"), ["1.2.3.0"]);
    world
}

fn by_field(mut service: Service, address: &str) -> Service {
    service.request.addresses = AddressRequest::parse(Some(address), None);
    service
}

#[test]
fn grants_an_address_requested_by_field_or_annotation() {
    let mut world = mk_world();
    world.api.create_service(requesting(mk_service("s1"), "3.4.5.2"));
    world.api.create_service(by_field(mk_service("s2"), "1.2.3.3"));
    world
        .api
        .create_service(from_pool(requesting(mk_service("s3"), "3.4.5.3"), "b"));
    let dual = mk_dual_service("s4", FamilyPolicy::RequireDualStack, Family::V6);
    world.api.create_service(requesting(dual, "2000::2, 3.4.5.1"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["3.4.5.2"]);
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.3"]);
    assert_eq!(world.ingress_ips("s3"), ["3.4.5.3"]);
    assert_eq!(world.ingress_ips("s4"), ["3.4.5.1", "2000::2"]);
    world.assert_steady();
}

#[test]
fn refuses_an_impossible_request_with_a_reason() {
    let invalid = |name| {
        let mut service = mk_service(name);
        service.request.addresses = AddressRequest::parse(Some("1.2.3.1"), Some("1.2.3.2"));
        service
    };
    let dual = |name| mk_dual_service(name, FamilyPolicy::RequireDualStack, Family::V4);
    let mut single = dual("single");
    single.request.cluster_ips.pop();
    for (service, reason, message) in [
        (
            requesting(mk_service("s"), "1.2.3.0"),
            "AddressInUse",
            "Requested address 1.2.3.0 is held by default/first. Give both Services the same sharing key \
             (ferrolb.io/sharing-key), or request another address.",
        ),
        (
            requesting(mk_service("s"), "9.9.9.9"),
            "AddressNotInPool",
            "Requested address 9.9.9.9 is not in any pool, or is excluded (checked pools a, b). Add it \
             to a pool, or request another address.",
        ),
        (
            from_pool(requesting(mk_service("s"), "1.2.3.1"), "b"),
            "AddressInOtherPool",
            "Requested address 1.2.3.1 is in pool a, not in pool \"b\". Change the address or the pool.",
        ),
        (
            from_pool(mk_service("s"), "c"),
            "PoolNotFound",
            "Requested pool \"c\" does not exist. Create it, or request an existing pool: a, b.",
        ),
        (
            requesting(dual("s"), "1.2.3.1,2000::1"),
            "AddressesInTwoPools",
            "The requested addresses are in different pools (1.2.3.1 in pool a, 2000::1 in pool b). \
             Request both from one pool.",
        ),
        (
            requesting(mk_service("s"), "1000::1"),
            "FamilyMismatch",
            "The request is for IPv6, but the Service uses IPv4. Request one address for each entry of \
             spec.ipFamilies, or change spec.ipFamilyPolicy.",
        ),
        (
            requesting(dual("s"), "1.2.3.1"),
            "FamilyMismatch",
            "The request is for IPv4, but the Service uses IPv4 and IPv6. Request one address for each \
             entry of spec.ipFamilies, or change spec.ipFamilyPolicy.",
        ),
        (
            single,
            "SingleClusterIP",
            "ipFamilyPolicy is RequireDualStack, but the Service has only an IPv4 cluster IP",
        ),
        (
            invalid("s"),
            "ConflictingRequest",
            "spec.loadBalancerIP: \"1.2.3.1\" conflicts with ferrolb.io/load-balancer-ips: \"1.2.3.2\". \
             Remove one of them",
        ),
        (
            requesting(mk_service("s"), "1.2.3.1,nonsense"),
            "InvalidAddress",
            "ferrolb.io/load-balancer-ips: \"1.2.3.1,nonsense\" is invalid: \"nonsense\" is not an IP address. \
             Specify one address per IP family, separated by a comma",
        ),
    ] {
        let mut world = mk_world();
        let name = service.key.name().to_owned();
        world.api.create_service(service);
        world.run(SOON);
        assert_eq!(world.ingress_ips(&name), [""; 0], "{reason}");
        assert_eq!(world.reason(&name), reason);
        assert_eq!(world.message(&name), message);
        let warnings = world.replicas[0]
            .published
            .iter()
            .filter(|event| event.is_warning)
            .count();
        assert_eq!(warnings, 1, "one Warning for {reason}");
        world.assert_steady();
    }
}

#[test]
fn only_a_granted_request_replaces_the_current_address() {
    let mut world = mk_world();
    for (text, reason) in [
        ("9.9.9.9", "AddressNotInPool"),
        ("nonsense", "InvalidAddress"),
        ("1000::1", "FamilyMismatch"),
    ] {
        world.api.edit_service(&key("first"), |service| {
            service.request.addresses = AddressRequest::parse(None, Some(text));
        });
        world.run(SOON);
        assert_eq!(world.ingress_ips("first"), ["1.2.3.0"], "{text}");
        assert_eq!(world.reason("first"), reason);
        world.assert_steady();
    }
    world.api.edit_service(&key("first"), |service| {
        service.request.addresses = AddressRequest::parse(None, Some("3.4.5.3"));
    });
    world.run(SOON);
    assert_eq!(world.ingress_ips("first"), ["3.4.5.3"]);
    assert_eq!(world.message("first"), "3.4.5.3 from pool b");
    assert!(!world.api.claims.contains_key(&ip("1.2.3.0")));
    world.assert_steady();
}

/// Regression: a pending Service and its former, not yet withdrawn address requeued each other forever.
#[test]
fn waiting_during_a_release_causes_no_busy_loop() {
    let mut world = mk_world();
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.1"]);
    world
        .api
        .edit_claim(ip("1.2.3.1"), |claim| claim.has_owner = true);
    world.api.edit_service(&key("s1"), |service| {
        service.request.addresses = AddressRequest::parse(None, Some("1.2.3.0"));
    });
    world
        .api
        .edit_pool("a", |pool| pool.spec.exclude = vec!["1.2.3.1".to_owned()]);
    world.settle();
    assert_eq!(world.ingress_ips("s1"), [""; 0]);
    assert_eq!(world.reason("s1"), "AddressInUse");
    let releasing = &world.api.claims[&ip("1.2.3.1")];
    assert_eq!(releasing.spec.state, Some(ClaimState::Releasing));
    let before = world.replicas[0].allocator.work();
    assert!(!world.begin_call(0));
    let timeout = world.replicas[0].allocator.poll_timeout();
    assert_eq!(timeout, Some(world.now.time + Duration::from_secs(2)));
    assert_eq!(world.replicas[0].allocator.work(), before);
    world.run(SOON);
    assert!(!world.api.claims.contains_key(&ip("1.2.3.1")));
    world.assert_steady();
}

#[test]
fn swapping_released_addresses_causes_no_busy_loop() {
    let mut world = mk_world();
    world.api.create_service(mk_service("second"));
    world.run(SOON);
    for address in ["1.2.3.0", "1.2.3.1"] {
        world.api.edit_claim(ip(address), |claim| claim.has_owner = true);
    }
    world.api.delete_service(&key("first"));
    world.api.delete_service(&key("second"));
    world.settle();
    world
        .api
        .create_service(requesting(mk_service("first"), "1.2.3.1"));
    world
        .api
        .create_service(requesting(mk_service("second"), "1.2.3.0"));
    world.settle();
    assert_eq!(world.reason("first"), "AddressInUse");
    assert_eq!(world.reason("second"), "AddressInUse");
    world.run(SOON);
    assert_eq!(world.ingress_ips("first"), ["1.2.3.1"]);
    assert_eq!(world.ingress_ips("second"), ["1.2.3.0"]);
    world.assert_steady();
}

#[test]
fn the_reason_follows_whichever_of_two_addresses_is_in_use() {
    let mut world = mk_world();
    let mut six = mk_service("six");
    six.request.cluster_ips = vec![ip("fd00::1")];
    world.api.create_service(requesting(six, "1000::1"));
    let dual = mk_dual_service("s1", FamilyPolicy::RequireDualStack, Family::V4);
    world.api.create_service(requesting(dual, "1.2.3.1,1000::1"));
    world.run(SOON);
    assert_eq!(
        world.message("s1"),
        "Requested address 1000::1 is held by default/six. Give both Services the same sharing key \
         (ferrolb.io/sharing-key), or request another address."
    );
    world.api.create_service(requesting(mk_service("s2"), "1.2.3.1"));
    world.run(SOON);
    assert_eq!(
        world.message("s1"),
        "Requested address 1.2.3.1 is held by default/s2. Give both Services the same sharing key \
         (ferrolb.io/sharing-key), or request another address."
    );
    world.assert_steady();
}
