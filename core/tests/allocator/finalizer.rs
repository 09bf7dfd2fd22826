//! Tests that the optional finalizer is on every Service with an address and never blocks a deletion.

use std::time::Duration;

use ferrolb_core::resources::claim::ClaimState;
use ferrolb_core::resources::request::{Eligibility, Ingress, ServiceStatus};

use crate::objects::{ip, key, mk_pool, mk_service, quarantining, requesting};
use crate::world::World;

const SOON: Duration = Duration::from_secs(5);

/// A controller that sets finalizers, and Service s1 at 1.2.3.0, which a speaker announces.
fn mk_world() -> World {
    let mut world = World::new();
    world.restart_with(true);
    world
        .api
        .put_pool(quarantining(mk_pool("pool", &["1.2.3.0/30"]), 60));
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    world
        .api
        .edit_claim(ip("1.2.3.0"), |claim| claim.has_owner = true);
    world.run(SOON);
    world
}

fn has_finalizer(world: &World, name: &str) -> bool {
    world.api.services[&key(name)].status.has_finalizer
}

fn state(world: &World) -> Option<ClaimState> {
    world.api.claims[&ip("1.2.3.0")].spec.state
}

#[test]
fn deletion_follows_withdrawal_and_precedes_quarantine() {
    let mut world = mk_world();
    world.api.delete_service(&key("s1"));
    world.settle();
    assert_eq!(world.ingress_ips("s1"), [""; 0], "status first");
    assert_eq!(state(&world), Some(ClaimState::Releasing));
    assert!(has_finalizer(&world, "s1"), "still announced");
    world
        .api
        .edit_claim(ip("1.2.3.0"), |claim| claim.has_owner = false);
    while world.api.services.contains_key(&key("s1")) {
        assert_eq!(state(&world), Some(ClaimState::Releasing));
        assert!(world.step(0), "the Service is stuck");
    }
    world.settle();
    assert_eq!(state(&world), Some(ClaimState::Quarantined));
    world.run(Duration::from_secs(70));
    world.assert_steady();
}

#[test]
fn withdrawal_times_out_for_an_unresponsive_owner() {
    let mut world = mk_world();
    world.api.delete_service(&key("s1"));
    world.run(Duration::from_secs(1));
    assert!(has_finalizer(&world, "s1"));
    world.run(Duration::from_secs(2));
    assert!(!world.api.services.contains_key(&key("s1")));
    assert_eq!(state(&world), Some(ClaimState::Quarantined));
}

#[test]
fn a_type_change_removes_the_finalizer() {
    for is_restarted in [false, true] {
        let mut world = mk_world();
        if is_restarted {
            world.replicas.clear();
        }
        world.api.edit_service(&key("s1"), |service| {
            service.request.eligibility = Eligibility::NotLoadBalancer;
        });
        if is_restarted {
            world.restart();
        }
        world.settle();
        assert!(has_finalizer(&world, "s1"), "still announced");
        assert_eq!(state(&world), Some(ClaimState::Releasing));
        world.run(SOON);
        assert!(!has_finalizer(&world, "s1"));
        assert_eq!(state(&world), Some(ClaimState::Quarantined));
        world.run(Duration::from_secs(70));
        world.assert_steady();
    }
}

#[test]
fn losing_the_address_removes_the_finalizer_but_moving_does_not() {
    let mut world = mk_world();
    world.api.edit_service(&key("s1"), |service| {
        service.request = requesting(mk_service("s1"), "1.2.3.3").request;
    });
    while world.step(0) {
        assert!(has_finalizer(&world, "s1"));
    }
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.3"]);
    world.run(SOON);
    world.api.edit_pool("pool", |pool| {
        pool.spec.addresses = vec!["9.9.9.9".to_owned()];
    });
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), [""; 0]);
    assert!(!has_finalizer(&world, "s1"));
    world.run(Duration::from_secs(70));
    world.assert_steady();
}

#[test]
fn disabling_the_option_removes_our_finalizers() {
    let mut world = mk_world();
    let mut foreign = mk_service("foreign");
    foreign.request.eligibility = Eligibility::ForeignClass;
    foreign.status.has_finalizer = true;
    world.api.create_service(foreign);
    // It has no class, and another load balancer serves it.
    let mut served = requesting(mk_service("served"), "8.8.8.8");
    served.status.ingress = vec![Ingress::vip(ip("8.8.8.8"))];
    served.status.has_finalizer = true;
    world.api.create_service(served);
    let mut left = requesting(mk_service("left"), "1.2.3.0");
    left.status.has_finalizer = true;
    world.api.create_service(left);
    world.run(SOON);
    world.restart_with(false);
    world.run(SOON);
    assert!(!has_finalizer(&world, "s1"));
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    // We never gave it an address.
    assert!(has_finalizer(&world, "left"));
    assert!(has_finalizer(&world, "foreign"));
    assert!(has_finalizer(&world, "served"));
    // Another controller adds the finalizer, and we leave it.
    let writes = world.api.writes.len();
    world
        .api
        .edit_service(&key("s1"), |service| service.status.has_finalizer = true);
    world.run(SOON);
    assert_eq!(world.api.writes.len(), writes);
    world.api.delete_service(&key("s1"));
    world.run(SOON);
    assert!(
        !world.api.services.contains_key(&key("s1")),
        "but it is not stuck"
    );
}

#[test]
fn only_the_last_sharer_waits_for_withdrawal() {
    for first in ["s1", "s2"] {
        let mut world = mk_world();
        world.api.edit_service(&key("s1"), |service| {
            service.request.sharing_key = Some("k".to_owned());
        });
        let mut other = mk_service("s2");
        other.request.sharing_key = Some("k".to_owned());
        other.request.ports[0].port = 81;
        world.api.create_service(other);
        world.run(SOON);
        assert_eq!(world.ingress_ips("s2"), ["1.2.3.0"]);
        assert!(has_finalizer(&world, "s2"));
        world.api.delete_service(&key(first));
        world.settle();
        assert!(
            !world.api.services.contains_key(&key(first)),
            "still announced for other holders"
        );
        assert_eq!(world.api.claims[&ip("1.2.3.0")].spec.holders.len(), 1);
        let second = if first == "s1" { "s2" } else { "s1" };
        world.api.delete_service(&key(second));
        world.settle();
        assert!(has_finalizer(&world, second), "still announced");
        world.run(SOON);
        assert_eq!(world.api.services.len(), 0);
        world.run(Duration::from_secs(70));
        world.assert_steady();
    }
}

#[test]
fn sharers_that_are_deleted_together_go_together() {
    for steps in 0..30 {
        let mut world = mk_world();
        world.api.edit_service(&key("s1"), |service| {
            service.request.sharing_key = Some("k".to_owned());
        });
        let mut other = mk_service("s2");
        other.request.sharing_key = Some("k".to_owned());
        other.request.ports[0].port = 81;
        world.api.create_service(other);
        world.run(SOON);
        world.api.delete_service(&key("s1"));
        world.api.delete_service(&key("s2"));
        for _ in 0..steps {
            world.step(0);
        }
        if steps % 2 == 0 {
            world.restart_with(steps % 4 == 0);
        }
        world.run(SOON);
        assert_eq!(world.api.services.len(), 0, "after {steps} steps");
        world.run(Duration::from_secs(70));
        assert_eq!(world.api.claims.len(), 0);
        world.assert_steady();
    }
}

#[test]
fn removes_the_finalizer_after_a_type_change_without_a_claim() {
    for service_finalizer in [true, false] {
        let mut world = mk_world();
        world.api.create_service(mk_service("s2"));
        world.run(SOON);
        world.replicas.clear();
        for name in ["s1", "s2"] {
            world.api.edit_service(&key(name), |service| {
                service.request.eligibility = Eligibility::NotLoadBalancer;
                service.status.ingress.clear();
            });
        }
        world.api.delete_service(&key("s1"));
        world.api.remove_claim(ip("1.2.3.0"));
        world.api.remove_claim(ip("1.2.3.1"));
        world.restart_with(service_finalizer);
        world.run(SOON);
        assert!(!world.api.services.contains_key(&key("s1")));
        assert_eq!(world.api.services[&key("s2")].status, ServiceStatus::default());
        world.assert_steady();
    }
}

#[test]
fn keeps_the_finalizer_of_another_load_balancer() {
    let closed = || {
        let mut pool = mk_pool("closed", &["1.2.3.0/30"]);
        pool.spec.auto_assign = false;
        pool
    };
    let full = || mk_pool("full", &["1.2.3.0/32"]);
    for (service_finalizer, pool) in [true, false]
        .into_iter()
        .flat_map(|option| [None, Some(closed()), Some(full())].map(|pool| (option, pool)))
    {
        let mut world = World::new();
        world.restart_with(service_finalizer);
        let is_full = pool.as_ref().is_some_and(|pool| pool.name == "full".into());
        let has_pool = pool.is_some();
        if let Some(pool) = pool {
            world.api.put_pool(pool);
        }
        if is_full {
            world.api.create_service(mk_service("holder"));
            world.run(SOON);
        }
        let names = ["pending", "deleted", "retyped"];
        for name in names {
            let mut service = mk_service(name);
            service.status.has_finalizer = true;
            world.api.create_service(service);
        }
        let check = |world: &mut World| {
            world.run(SOON);
            for name in names {
                assert!(has_finalizer(world, name), "{name} with {service_finalizer}");
            }
            let writes = world
                .api
                .writes
                .iter()
                .filter(|write| write.starts_with("PatchService"));
            assert!(has_pool || writes.count() == 0, "{:?}", world.api.writes);
        };
        check(&mut world);
        world.restart_with(service_finalizer);
        check(&mut world);
        world.api.delete_service(&key("deleted"));
        world.api.edit_service(&key("retyped"), |service| {
            service.request.eligibility = Eligibility::NotLoadBalancer;
        });
        check(&mut world);
        world.restart_with(service_finalizer);
        check(&mut world);
    }
}
