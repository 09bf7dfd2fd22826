//! Tests backoff for accepted calls that have no effect, because a webhook drops fields or a finalizer
//! blocks a deletion.

use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::allocator::{Call, Outcome, Stored};
use ferrolb_core::resources::claim::Holder;
use ferrolb_core::resources::request::{AddressRequest, Eligibility};
use ferrolb_core::time::Time;

use crate::objects::{ip, key, mk_pool, mk_service, requesting};
use crate::world::{Server, World};

const SOON: Duration = Duration::from_secs(5);
const LONG: Duration = Duration::from_secs(3600);
/// The maximum number of calls per hour, as the delay doubles from 100 ms to 5 min.
const MAX_CALLS: usize = 25;
/// The maximum delay.
const LONGEST: Duration = Duration::from_secs(300);

/// Runs for an hour and returns the times of the matching calls.
fn times_of(world: &mut World, is_counted: fn(&Call) -> bool, server: &mut Server<'_>) -> Vec<Time> {
    let mut times = Vec::new();
    world.run_by(LONG, &mut |world, call| {
        times.extend(is_counted(call).then_some(world.now.time));
        server(world, call)
    });
    times
}

fn assert_backs_off(times: &[Time]) {
    assert!(times.len() > 3, "retries stopped: {times:?}");
    assert!(
        times.len() <= MAX_CALLS,
        "{} calls in an hour: {:?}",
        times.len(),
        &times[..MAX_CALLS]
    );
    let longest = times.windows(2).map(|pair| pair[1] - pair[0]).max();
    assert!(longest <= Some(LONGEST), "{times:?}");
}

fn done(stored: Stored) -> Outcome {
    Outcome::Done(Box::new(stored))
}

const fn is_patch(call: &Call) -> bool {
    matches!(call, Call::PatchService(_))
}

/// Simulates a webhook that drops our annotation.
fn drop_annotation(world: &mut World, call: &Call) -> Outcome {
    let mut call = call.clone();
    if let Call::PatchService(patch) = &mut call {
        Arc::make_mut(patch).allocated_from = None;
    }
    world.api.perform(&call)
}

/// Simulates a foreign finalizer that blocks the deletion of a claim.
fn keep_claim(world: &mut World, call: &Call) -> Outcome {
    match call {
        Call::DeleteClaim { address, .. } => done(Stored::Claim(world.api.claims[address].clone())),
        call => world.land(call),
    }
}

#[test]
fn backs_off_deleting_a_claim_with_a_finalizer() {
    let mut world = World::serving(&["1.2.3.0"], &["s1"]);
    world.api.delete_service(&key("s1"));
    world.api.create_service(mk_service("s2"));
    let deletions = times_of(
        &mut world,
        |call| matches!(call, Call::DeleteClaim { .. }),
        &mut |world, call| {
            // The first deletion sets deletionTimestamp, which changes only the version.
            if let Call::DeleteClaim { address, .. } = call {
                world.api.edit_claim(*address, |_| ());
            }
            keep_claim(world, call)
        },
    );
    assert_backs_off(&deletions);
    assert_eq!(world.reason("s2"), "PoolExhausted");
    world.api.remove_claim(ip("1.2.3.0"));
    world.settle();
    assert_eq!(
        world.ingress_ips("s2"),
        ["1.2.3.0"],
        "a deleted claim causes no delay"
    );
    world.assert_steady();
}

#[test]
fn the_last_holder_reuses_an_undeletable_claim_immediately() {
    let mut world = World::serving(&["1.2.3.0"], &["s1"]);
    world.api.delete_service(&key("s1"));
    times_of(&mut world, |_| false, &mut keep_claim);
    world.api.create_service(mk_service("s1"));
    world.settle();
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    world.assert_steady();
}

#[test]
fn backs_off_on_an_existing_but_unreadable_claim() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0"]));
    world.api.create_service(mk_service("s1"));
    let is_creation = |call: &Call| matches!(call, Call::CreateClaim(_));
    let mut reads = 0;
    let creations = times_of(&mut world, is_creation, &mut |world, call| match call {
        Call::CreateClaim(_) => Outcome::AlreadyExists,
        Call::ReadClaim(_) => {
            reads += 1;
            done(Stored::Nothing)
        }
        call => world.land(call),
    });
    assert_backs_off(&creations);
    assert!(reads <= MAX_CALLS, "{reads} reads in an hour");
    // It disappears without a watch event.
    world.run(LONGEST);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    world.assert_steady();
}

#[test]
fn backs_off_when_claim_holders_are_dropped() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0"]));
    world.api.create_service(mk_service("s1"));
    let is_update = |call: &Call| matches!(call, Call::UpdateClaim { .. });
    let without_ports = |holder: Holder| Holder {
        ports: Vec::new(),
        ..holder
    };
    let updates = times_of(&mut world, is_update, &mut |world, call| {
        let mut call = call.clone();
        if let Call::CreateClaim(spec) | Call::UpdateClaim { spec, .. } = &mut call {
            let spec = Arc::make_mut(spec);
            spec.holders = std::mem::take(&mut spec.holders)
                .into_iter()
                .map(without_ports)
                .collect();
        }
        // Every write changes the version, as with a webhook that increments a counter.
        world.api.perform(&call)
    });
    assert_backs_off(&updates);
}

#[test]
fn backs_off_when_status_fields_are_dropped() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/30"]));
    world.api.create_service(mk_service("s1"));
    let patches = times_of(&mut world, is_patch, &mut drop_annotation);
    assert_backs_off(&patches);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
}

#[test]
fn backs_off_when_every_status_write_is_mutated() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/30"]));
    world.api.create_service(mk_service("s1"));
    let patches = times_of(&mut world, is_patch, &mut |world, call| {
        let Call::PatchService(patch) = call else {
            return world.land(call);
        };
        // An API server without ipMode, and a webhook that increments a counter.
        drop_annotation(world, call);
        world.api.edit_service(&patch.key, |service| {
            let entries = &mut service.status.ingress;
            entries.iter_mut().for_each(|entry| entry.is_ours = false);
        });
        done(Stored::Service(world.api.services[&patch.key].clone()))
    });
    assert_backs_off(&patches);
}

#[test]
fn a_move_resets_the_status_backoff() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/30"]));
    world.api.create_service(mk_service("s1"));
    world.run_by(LONG, &mut drop_annotation);
    world.api.edit_service(&key("s1"), |service| {
        *service = requesting(service.clone(), "1.2.3.2");
    });
    world.run_by(Duration::ZERO, &mut drop_annotation);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.2"]);
    // The same applies to a move that no edit of the Service caused.
    world.api.edit_service(&key("s1"), |service| {
        service.request.addresses = AddressRequest::Any;
    });
    world.run_by(LONG, &mut drop_annotation);
    world.api.put_pool(mk_pool("pool", &["1.2.3.3"]));
    world.run_by(SOON, &mut drop_annotation);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.3"]);
}

#[test]
fn backs_off_on_ineffective_cleanup() {
    let mut world = World::serving(&["1.2.3.0"], &["s1"]);
    world.api.edit_service(&key("s1"), |service| {
        service.request.eligibility = Eligibility::NotLoadBalancer;
    });
    let patches = times_of(&mut world, is_patch, &mut |world, call| match call {
        Call::PatchService(patch) => done(Stored::Service(world.api.services[&patch.key].clone())),
        call => world.land(call),
    });
    assert_backs_off(&patches);
    world.run(LONGEST);
    assert!(!world.api.services[&key("s1")].has_condition_or_annotation());
    world.assert_steady();
}

#[test]
fn backs_off_when_pool_status_is_dropped() {
    let mut world = World::new();
    world.api.put_pool(mk_pool("pool", &["1.2.3.0"]));
    let is_patch = |call: &Call| matches!(call, Call::PatchPool(_));
    let drop_status = &mut |world: &mut World, call: &Call| match call {
        Call::PatchPool(patch) => done(Stored::Pool(world.api.pools[&patch.name].clone())),
        call => world.land(call),
    };
    let patches = times_of(&mut world, is_patch, drop_status);
    assert_backs_off(&patches);
    // Editing the pool resets the backoff.
    world.api.put_pool(mk_pool("pool", &["1.2.3.0", "nonsense"]));
    world.run(SOON);
    assert!(world.api.pools["pool"].status.is_some());
    world.assert_steady();
}
