//! Regression tests from random histories: lost writes and badly timed restarts.

use std::time::Duration;

use ferrolb_core::allocator::{Call, CallId, Outcome};
use ferrolb_core::net::address::Family;
use ferrolb_core::resources::request::{Eligibility, FamilyPolicy};

use crate::objects::{ip, key, mk_dual_service, mk_pool, mk_service, quarantining, requesting};
use crate::world::{Kind, Replica, World};

const SOON: Duration = Duration::from_secs(5);

/// Runs until a matching call is in flight, and takes it.
fn take_call(world: &mut World, is_wanted: impl Fn(&Call) -> bool) -> (CallId, Call) {
    for _ in 0..100 {
        while world.deliver(0) {}
        if !world.begin_call(0) {
            world.finish_call(0, 0);
        }
        let calls = &mut world.replicas[0].calls;
        if let Some(place) = calls.iter().position(|(_, call)| is_wanted(call)) {
            return calls.remove(place);
        }
    }
    panic!("no such call was made");
}

#[test]
fn a_type_change_removes_the_condition_of_a_pending_service() {
    let mut world = World::new();
    world.api.create_service(mk_service("s1"));
    let mut closed = mk_pool("pool", &["1.2.3.0/30"]);
    closed.spec.auto_assign = false;
    world.api.put_pool(closed);
    world.run(SOON);
    assert_eq!(world.reason("s1"), "NoAutoAssignPool");
    world.api.edit_service(&key("s1"), |service| {
        service.request.eligibility = Eligibility::NotLoadBalancer;
    });
    world.run(SOON);
    assert_eq!(world.api.services[&key("s1")].status.condition, None);
    world.assert_steady();
}

/// The next relist contains neither our writes nor the Service.
#[test]
fn a_type_change_removes_an_unseen_condition_of_a_former_leader() {
    let mut world = World::new();
    world.api.create_service(mk_service("s1"));
    let mut closed = mk_pool("pool", &["1.2.3.0/30"]);
    closed.spec.auto_assign = false;
    world.api.put_pool(closed);
    while world.deliver(0) {}
    world.depose();
    // The pool watch lags, so this replica has no condition to write.
    let lags = Kind::ALL.map(|kind| usize::from(kind == Kind::Pool));
    let replica = Replica::promote(&world.api, lags, world.options, world.now);
    world.replicas.push(replica);
    // Its sweep has already run.
    assert!(world.begin_call(1));
    world.finish_call(1, 0);
    for _ in 0..10 {
        world.step(0);
    }
    assert_eq!(world.reason("s1"), "NoAutoAssignPool", "{:?}", world.api.writes);
    world.replicas.remove(0);
    world.api.edit_service(&key("s1"), |service| {
        service.request.eligibility = Eligibility::NotLoadBalancer;
    });
    world.replicas[0].relist(&world.api, world.now);
    world.run(SOON);
    assert_eq!(world.api.services[&key("s1")].status.condition, None);
    world.assert_steady();
}

/// The write can no longer be applied, and a Service of another class gets no fencing write.
#[test]
fn a_write_that_is_lost_after_the_class_has_changed_keeps_no_address() {
    let mut world = World::new();
    world
        .api
        .put_pool(quarantining(mk_pool("pool", &["1.2.3.0/30"]), 0));
    world.api.create_service(mk_service("s1"));
    let (id, call) = take_call(&mut world, |call| matches!(call, Call::PatchService(_)));
    for eligibility in [Eligibility::NotLoadBalancer, Eligibility::ForeignClass] {
        world.api.edit_service(&key("s1"), |service| {
            service.request.eligibility = eligibility;
        });
    }
    world.replicas[0].relist(&world.api, world.now);
    world.land(&call);
    world.answer(0, id, Outcome::Unknown);
    world.run(Duration::from_secs(120));
    assert!(world.api.claims.is_empty(), "{:?}", world.api.claims);
    world.assert_steady();
}

#[test]
fn a_pool_deleted_twice_within_its_grace_is_gone_in_the_end() {
    let mut world = World::serving(&["1.2.3.0/30"], &["s1"]);
    world.api.delete_pool("pool");
    world.run(SOON);
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/30"]));
    world.run(Duration::from_secs(1));
    world.api.delete_pool("pool");
    world.run(Duration::from_secs(9));
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"], "the grace period restarts");
    world.run(Duration::from_secs(70));
    assert_eq!(world.ingress_ips("s1"), [""; 0]);
    assert_eq!(world.api.claims.len(), 0);
    world.assert_steady();
}

#[test]
fn a_crash_between_two_requested_addresses_loses_neither() {
    for requested in [Some("1.2.3.1,1000::1"), None] {
        let mut world = World::new();
        world.api.put_pool(mk_pool("pool", &["1.2.3.0/30", "1000::/126"]));
        let mut service = mk_dual_service("s1", FamilyPolicy::PreferDualStack, Family::V4);
        if let Some(requested) = requested {
            service = requesting(service, requested);
        }
        world.api.create_service(service);
        let (_, first) = take_call(&mut world, |call| matches!(call, Call::CreateClaim(_)));
        world.land(&first);
        assert_eq!(world.api.claims.len(), 1);
        world.restart();
        world.run(SOON);
        let expected = if requested.is_some() {
            ["1.2.3.1", "1000::1"]
        } else {
            ["1.2.3.0", "1000::"]
        };
        assert_eq!(world.ingress_ips("s1"), expected);
        world.assert_steady();
    }
}

#[test]
fn keeps_an_address_that_a_former_leader_may_still_publish() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/30"]));
    world.api.create_service(mk_service("s1"));
    let (_, late) = take_call(&mut world, |call| matches!(call, Call::PatchService(_)));
    world.api.delete_pool("pool");
    world.restart();
    world.advance(Duration::from_secs(11));
    while world.api.claims[&ip("1.2.3.0")].names(&key("s1")) {
        assert!(world.step(0), "the address is never released");
    }
    let outcome = world.land(&late);
    assert_eq!(outcome, Outcome::Conflict);
    world.run(Duration::from_secs(70));
    assert_eq!(world.ingress_ips("s1"), [""; 0]);
    world.assert_steady();
}

#[test]
fn recreates_a_claim_deleted_during_a_watch_outage() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/30"]));
    world.api.create_service(mk_service("s1"));
    let (id, call) = take_call(&mut world, |call| matches!(call, Call::CreateClaim(_)));
    let outcome = world.land(&call);
    world.answer(0, id, outcome);
    world.api.remove_claim(ip("1.2.3.0"));
    world.replicas[0].relist(&world.api, world.now);
    world.run(SOON);
    assert!(world.api.claims[&ip("1.2.3.0")].names(&key("s1")));
    world.assert_steady();
}

#[test]
fn a_former_leader_releases_nothing_after_a_version_conflict() {
    let mut world = World::serving(&["1.2.3.0/30"], &["s1"]);
    world.api.delete_pool("pool");
    world.settle();
    world.advance(Duration::from_secs(11));
    // The old leader removes the address from the status and is about to release it.
    while world.ingress_ips("s1") != [""; 0] {
        world.step(0);
    }
    world.depose();
    world
        .replicas
        .push(Replica::start(&world.api, world.options, world.now));
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/30"]));
    while world.ingress_ips("s1") != ["1.2.3.0"] {
        world.step(1);
        world.step(0);
    }
    for _ in 0..20 {
        world.step(0);
    }
    world.replicas.remove(0);
    assert!(world.api.claims[&ip("1.2.3.0")].names(&key("s1")));
    world.run(SOON);
    world.assert_steady();
}

#[test]
fn a_former_leader_releases_nothing_after_its_successor_writes() {
    let mut world = World::new();
    let mut pool = mk_pool("pool", &["1.2.3.0/30"]);
    pool.spec.auto_assign = false;
    world.api.put_pool(pool);
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    assert_eq!(world.reason("s1"), "NoAutoAssignPool");
    world.api.edit_pool("pool", |pool| pool.spec.auto_assign = true);
    while world.deliver(0) {}
    world
        .api
        .edit_service(&key("s1"), |service| service.request.ports.clear());
    world.depose();
    world
        .replicas
        .push(Replica::start(&world.api, world.options, world.now));
    // The successor has written the claim, and its status patch is in flight.
    while !matches!(world.replicas[1].calls.first(), Some((_, Call::PatchService(_)))) {
        if world.replicas[1].calls.is_empty() {
            assert!(world.begin_call(1) || world.deliver(1), "it writes nothing");
        } else {
            world.finish_call(1, 0);
        }
    }
    // The pool no longer has the address, as the old leader learns from writing its status.
    world.api.edit_pool("pool", |pool| {
        pool.spec.addresses = vec!["9.9.9.0/30".to_owned()];
    });
    for _ in 0..40 {
        world.step(0);
    }
    world.finish_call(1, 0);
    world.replicas.remove(0);
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["9.9.9.0"]);
    world.assert_steady();
}

#[test]
fn cleans_up_after_a_type_change_even_if_the_claim_is_emptied() {
    let mut world = World::serving(&["1.2.3.0/31"], &["s1"]);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    // The next controller knows the claim, and not the Service.
    world.has_foreign_writes = true;
    world.replicas.clear();
    world.api.edit_service(&key("s1"), |service| {
        service.request.eligibility = Eligibility::NotLoadBalancer;
    });
    let replica = Replica::start(&world.api, world.options, world.now);
    world.replicas.push(replica);
    world
        .api
        .edit_claim(ip("1.2.3.0"), |claim| claim.spec.holders.clear());
    world.run(SOON);
    let service = &world.api.services[&key("s1")];
    assert_eq!(service.status.allocated_from, None);
    assert_eq!(service.status.condition, None);
}

#[test]
fn a_leader_that_knows_only_a_headless_predecessor_takes_nothing_from_its_successor() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/30"]));
    let mut headless = mk_service("s1");
    headless.request.cluster_ips.clear();
    world.api.create_service(headless);
    world.run(SOON);
    world.api.delete_service(&key("s1"));
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    // It knows the claim, but its Service watch stops before the deletion.
    let lags = Kind::ALL.map(|kind| if kind == Kind::Service { 3 } else { 0 });
    let late = Replica::promote(&world.api, lags, world.options, world.now);
    world.replicas = vec![late];
    for _ in 0..20 {
        if !world.begin_call(0) {
            break;
        }
        world.finish_call(0, 0);
    }
    assert!(world.api.claims[&ip("1.2.3.0")].names(&key("s1")));
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    world.assert_steady();
}

#[test]
fn a_replayed_deletion_leaves_no_condition() {
    let mut world = World::new();
    let mut closed = mk_pool("pool", &["1.2.3.0/30"]);
    closed.spec.auto_assign = false;
    world.api.put_pool(closed);
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    world.api.delete_service(&key("s1"));
    world.api.create_service(mk_service("s1"));
    world.run(SOON);
    assert_eq!(world.reason("s1"), "NoAutoAssignPool");
    // The watch replays the deletion of the first Service and the creation of the second.
    world.replicas[0].rewind(&world.api, Kind::Service, 3);
    world.deliver_one(0, Kind::Service);
    world.deliver_one(0, Kind::Service);
    world.api.edit_service(&key("s1"), |service| {
        service.request.eligibility = Eligibility::NotLoadBalancer;
    });
    world.replicas[0].relist(&world.api, world.now);
    world.run(SOON);
    assert_eq!(world.api.services[&key("s1")].status.condition, None);
    world.assert_steady();
}
