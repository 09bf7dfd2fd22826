//! Tests Services whose class is no longer handled after a restart with different flags.

use std::time::Duration;

use ferrolb_core::resources::request::{Eligibility, Ingress};

use crate::objects::{ip, key, mk_pool, mk_service};
use crate::world::World;

const SOON: Duration = Duration::from_secs(5);

const AFTER_QUARANTINE: Duration = Duration::from_secs(70);

/// `s1` holds 1.2.3.0, `s2` is pending, and no controller runs.
fn mk_world(service_finalizer: bool) -> World {
    let mut world = World::new();
    world.restart_with(service_finalizer);
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/32"]));
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    world.api.create_service(mk_service("s2"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    assert_eq!(world.reason("s2"), "PoolExhausted");
    world.replicas.clear();
    world
}

/// Makes a Service foreign, as for a controller that was started with other classes.
fn disown(world: &mut World, name: &str) {
    world.api.edit_service(&key(name), |service| {
        service.request.eligibility = Eligibility::ForeignClass;
    });
}

#[test]
fn cleans_up_and_reuses_the_address() {
    for service_finalizer in [false, true] {
        let mut world = mk_world(service_finalizer);
        disown(&mut world, "s1");
        world.restart();
        world.run(AFTER_QUARANTINE);
        let service = &world.api.services[&key("s1")];
        assert_eq!(service.status, Default::default());
        assert_eq!(world.ingress_ips("s2"), ["1.2.3.0"]);
        world.assert_steady();
    }
}

#[test]
fn keeps_status_written_by_another_load_balancer() {
    let mut world = mk_world(true);
    disown(&mut world, "s1");
    let theirs = vec![Ingress::vip(ip("8.8.8.8"))];
    world
        .api
        .edit_service(&key("s1"), |service| service.status.ingress.clone_from(&theirs));
    world.restart();
    world.run(AFTER_QUARANTINE);
    let status = &world.api.services[&key("s1")].status;
    assert_eq!(status.ingress, theirs);
    assert_eq!((&status.condition, &status.allocated_from), (&None, &None));
    assert_eq!(world.ingress_ips("s2"), ["1.2.3.0"]);
    world.assert_steady();
    // The Service is not written again.
    let writes = world.api.writes.len();
    world
        .api
        .edit_service(&key("s1"), |service| service.status.has_finalizer = true);
    world.run(SOON);
    world.restart();
    world.run(SOON);
    assert_eq!(world.api.writes.len(), writes);
}

#[test]
fn a_crash_between_any_two_writes_leaves_nothing_behind() {
    for steps in 0..40 {
        let mut world = mk_world(true);
        disown(&mut world, "s1");
        world.restart();
        for _ in 0..steps {
            if !world.step(0) {
                world.run(Duration::from_millis(500));
            }
        }
        world.restart();
        world.run(AFTER_QUARANTINE);
        assert_eq!(world.api.services[&key("s1")].status, Default::default());
        assert_eq!(world.ingress_ips("s2"), ["1.2.3.0"], "after {steps} steps");
        world.assert_steady();
    }
}
