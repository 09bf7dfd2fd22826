//! Regression tests for bursts of changes between decisions, and for dual-stack moves.

use std::time::Duration;

use ferrolb_core::k8s::service::{Protocol, ServicePort};
use ferrolb_core::net::address::Family;
use ferrolb_core::resources::request::FamilyPolicy;

use crate::objects::{at_edge, for_edge, ip, key, mk_dual_service, mk_pool, mk_service};
use crate::world::World;

const SOON: Duration = Duration::from_secs(5);

/// Acts like a busy driver: delivers all events, starts all possible calls, then completes them.
fn drive(world: &mut World) {
    for _ in 0..1000 {
        let mut busy = false;
        while world.deliver(0) {
            busy = true;
        }
        while world.replicas[0].calls.len() < 16 && world.begin_call(0) {
            busy = true;
        }
        while !world.replicas[0].calls.is_empty() {
            world.finish_call(0, 0);
            busy = true;
        }
        if !busy {
            return;
        }
    }
}

fn sharing(
    mut s: ferrolb_core::resources::request::Service,
    k: &str,
    port: u16,
) -> ferrolb_core::resources::request::Service {
    s.request.sharing_key = Some(k.to_owned());
    s.request.ports = vec![ServicePort {
        protocol: Protocol::Tcp,
        port,
    }];
    s
}

#[test]
fn an_address_that_the_oldest_does_not_take_goes_to_the_next() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("a-open", &["10.0.0.0/32"]));
    world
        .api
        .put_pool(for_edge(mk_pool("b-pinned", &["10.0.1.0/32"])));
    world.api.create_service(at_edge(mk_service("h1")));
    world.api.create_service(mk_service("h2"));
    world.api.create_service(at_edge(mk_service("w1")));
    world.api.create_service(mk_service("w2"));
    drive(&mut world);
    world.api.delete_service(&key("h1"));
    world.api.delete_service(&key("h2"));
    drive(&mut world);
    world.run(Duration::from_secs(3600));
    assert_eq!(
        world.ingress_ips("w2").len(),
        1,
        "w2 waits though there is a free address"
    );
}

#[test]
fn switching_to_require_dual_stack_keeps_the_pool() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("z", &["10.0.1.0/30", "fd00:1::/126"]));
    let mut s = mk_dual_service("s", FamilyPolicy::SingleStack, Family::V4);
    s.request.cluster_ips.truncate(1);
    world.api.create_service(s);
    world.run(SOON);
    world.api.put_pool(mk_pool("a", &["10.0.0.0/30", "fd00:0::/126"]));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s"), ["10.0.1.0"]);
    world.api.edit_service(&key("s"), |s| {
        s.request.family_policy = FamilyPolicy::RequireDualStack;
        s.request.cluster_ips = vec![ip("10.96.0.1"), ip("fd00::1")];
    });
    world.run(SOON);
    assert_eq!(world.ingress_ips("s"), ["10.0.1.0", "fd00:1::"]);
}

#[test]
fn a_clash_in_one_family_does_not_touch_the_other() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("z", &["10.0.1.0/30", "fd00:1::/128"]));
    let dual = |name: &str, port| {
        sharing(
            mk_dual_service(name, FamilyPolicy::PreferDualStack, Family::V4),
            "k",
            port,
        )
    };
    world.api.create_service(dual("s", 80));
    world.run(SOON);
    let mut t = sharing(mk_service("t"), "k", 81);
    t.request.cluster_ips = vec![ip("fd00::2")];
    t.request.primary_family = Some(Family::V6);
    world.api.create_service(t);
    world.run(SOON);
    world.api.put_pool(mk_pool("a", &["10.0.0.0/30", "fd00:0::/126"]));
    world.run(SOON);
    world.api.edit_service(&key("s"), |s| {
        s.request.ports = vec![ServicePort {
            protocol: Protocol::Tcp,
            port: 81,
        }];
    });
    world.run(SOON);
    assert_eq!(world.ingress_ips("s")[0], "10.0.1.0", "v4 is not concerned");
}

#[test]
fn work_under_a_quota_is_proportional_to_the_room_left() {
    let decisions = |services: u32| {
        let mut world = World::new();
        let mut pool = mk_pool("p", &["10.0.0.0/16"]);
        pool.spec.allocation.max_per_namespace = Some(services);
        world.api.put_pool(pool);
        for number in 0..2 * services {
            world.api.create_service(mk_service(&format!("s{number}")));
        }
        world.run(SOON);
        let before = world.replicas[0].allocator.work().decisions;
        for number in 0..services {
            world.api.delete_service(&key(&format!("s{number}")));
        }
        world.run(SOON);
        world.replicas[0].allocator.work().decisions - before
    };
    let (once, twice) = (decisions(50), decisions(100));
    assert!(twice <= once * 2 + 10, "{once} decisions, then {twice}");
}

/// Updating every pending Service on every release would take a quadratic number of writes.
#[test]
fn a_release_does_not_rewrite_every_service_over_quota() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("p", &["10.0.0.0/16"]));
    for number in 0..20 {
        world.api.create_service(mk_service(&format!("s{number}")));
    }
    world.run(SOON);
    world
        .api
        .edit_pool("p", |pool| pool.spec.allocation.max_per_namespace = Some(1));
    for number in 20..40 {
        world.api.create_service(mk_service(&format!("s{number}")));
    }
    world.run(SOON);
    let before = world.api.writes.len();
    for number in 0..19 {
        world.api.delete_service(&key(&format!("s{number}")));
        world.run(SOON);
    }
    let reported = world.api.writes[before..]
        .iter()
        .filter(|write| write.starts_with("PatchService"));
    assert_eq!(reported.count(), 0);
}

#[test]
fn of_many_pools_the_one_with_a_quota_is_named() {
    let mut world = World::new();
    for number in 0..9 {
        world
            .api
            .put_pool(mk_pool(&format!("a{number}"), &[&format!("10.0.{number}.0/32")]));
        world.api.create_service(mk_service(&format!("s{number}")));
    }
    let mut limited = mk_pool("z", &["10.0.9.0/31"]);
    limited.spec.allocation.max_per_namespace = Some(1);
    world.api.put_pool(limited);
    world.api.create_service(mk_service("s9"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s9"), ["10.0.9.0"]);
    world.api.create_service(mk_service("waits"));
    world.run(SOON);
    assert_eq!(world.reason("waits"), "QuotaExceeded");
    let message = world.message("waits");
    assert!(message.contains("pool z allows at most 1 address "), "{message}");
    assert!(message.contains("; 2 more pools were tried."), "{message}");
    world.assert_steady();
}
