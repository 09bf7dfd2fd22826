//! Services that request each other's addresses.

use std::collections::BTreeSet;
use std::time::Duration;

use ferrolb_core::k8s::service::TrafficPolicy;
use ferrolb_core::net::address::Family;
use ferrolb_core::resources::request::{FamilyPolicy, Service};
use proptest::prelude::*;

use super::{apply_in_every_order, mk_world, write, write_in_every_order};
use crate::api::Api;
use crate::objects::{
    in_namespace, ip, key, mk_dual_service, mk_pool, mk_service, mk_sharer, quarantining, requesting,
    with_quota,
};
use crate::oracle::requested;
use crate::properties::config;
use crate::world::World;

fn at(service: Service, host: usize) -> Service {
    requesting(service, &format!("10.0.0.{host}"))
}

fn assert_granted(world: &World, services: &[Service], how: &str) {
    for service in services {
        let requested: Vec<_> = requested::by(service).iter().map(ToString::to_string).collect();
        assert_eq!(
            world.api.ingress_ips(&service.key),
            requested,
            "{}: {how}",
            service.key
        );
    }
}

/// Three Services in their own namespaces, on the first three addresses.
fn rotated(by: usize) -> Vec<Service> {
    let service = |(index, name)| at(in_namespace(mk_service(name), name), (index + by) % 3);
    ["a", "b", "c"].into_iter().enumerate().map(service).collect()
}

#[test]
fn a_cycle_of_requests_completes_without_a_quarantine() {
    let with_sharers = |dns, web| {
        vec![
            at(mk_sharer("tcp", "k", 53), dns),
            at(mk_sharer("udp", "k", 54), dns),
            at(mk_service("web"), web),
        ]
    };
    let dual_stack = |a, b| {
        let service = |name| mk_dual_service(name, FamilyPolicy::RequireDualStack, Family::V4);
        vec![requesting(service("a"), a), requesting(service("b"), b)]
    };
    let both = dual_stack("10.0.0.1,fd00::1", "10.0.0.2,fd00::2");
    for (before, after) in [
        (rotated(0), rotated(1)),
        (with_sharers(0, 1), with_sharers(1, 0)),
        (both.clone(), dual_stack("10.0.0.2,fd00::2", "10.0.0.1,fd00::1")),
        (both.clone(), dual_stack("10.0.0.2,fd00::1", "10.0.0.1,fd00::2")),
        (both, dual_stack("10.0.0.2,fd00::3", "10.0.0.3,fd00::1")),
    ] {
        apply_in_every_order(&mk_world(&before), &after, |world, how| {
            assert_granted(world, &after, how);
        });
    }
}

#[test]
fn a_swapped_address_is_withdrawn_before_it_is_granted() {
    let mut world = mk_world(&[mk_service("a"), mk_service("b")]);
    world
        .api
        .edit_claim(ip("10.0.0.1"), |claim| claim.has_owner = true);
    let after = [at(mk_service("a"), 1), at(mk_service("b"), 0)];
    after.iter().for_each(|service| write(&mut world, service));
    world.settle();
    assert_eq!(
        world.message("a"),
        "Requested address 10.0.0.1 is being released. The controller retries automatically."
    );
    world
        .api
        .edit_claim(ip("10.0.0.1"), |claim| claim.has_owner = false);
    world.settle();
    assert_granted(&world, &after, "after the withdrawal");
}

#[test]
fn services_keep_their_addresses_until_the_whole_cycle_can_complete() {
    let obstacles: [fn(&mut Api, bool); 3] = [
        |api, is_present| match is_present {
            true => api.create_service(at(mk_service("rival"), 1)),
            false => api.delete_service(&key("rival")),
        },
        |api, is_present| api.edit_claim(ip("10.0.0.1"), |claim| claim.spec.reserved = is_present),
        |api, is_present| {
            let invalid = Vec::from_iter(is_present.then(|| "invalid".to_owned()));
            api.edit_pool("pool", |pool| pool.spec.exclude = invalid);
        },
    ];
    for set_obstacle in obstacles {
        let mut start = mk_world(&rotated(0));
        set_obstacle(&mut start.api, true);
        apply_in_every_order(&start, &rotated(1), |world, how| {
            world.run(Duration::from_secs(120));
            assert_granted(world, &rotated(0), how);
            set_obstacle(&mut world.api, false);
            world.settle();
            assert_granted(world, &rotated(1), how);
        });
    }
}

fn reserve(world: &mut World, host: usize, service: &Service) {
    world.api.edit_claim(ip(&format!("10.0.0.{host}")), |claim| {
        claim.spec.reserved = true;
        claim.spec.reserved_for = [service.key.clone()].into();
    });
}

#[test]
fn services_swap_their_reservations() {
    let plain = [mk_service("a"), in_namespace(mk_service("b"), "other")];
    let shifted = |by: usize| [0, 1].map(|index| at(plain[index].clone(), (index + by) % 2));
    // The Services request nothing, follow their reservations, or are overridden by them.
    for (before, after) in [
        (plain.clone(), plain.clone()),
        (shifted(0), shifted(1)),
        (shifted(0), shifted(0)),
    ] {
        let mut start = mk_world(&before);
        reserve(&mut start, 0, &plain[0]);
        reserve(&mut start, 1, &plain[1]);
        // Reservations are exempt.
        set_quota(&mut start, 0);
        let apply = |world: &mut World, index: usize| match index {
            0 | 1 => reserve(world, index, &plain[1 - index]),
            _ => write(world, &after[index - 2]),
        };
        write_in_every_order(&start, 4, apply, |world, how| {
            assert_granted(world, &shifted(1), how);
        });
    }
}

fn set_quota(world: &mut World, limit: usize) {
    let limit = u32::try_from(limit).ok();
    world
        .api
        .edit_pool("pool", |pool| pool.spec.allocation.max_per_namespace = limit);
    world.settle();
}

#[test]
fn services_move_within_a_full_quota_only_if_the_end_state_fits() {
    let placed = |[tcp, udp, web]: [usize; 3]| {
        [
            at(mk_sharer("tcp", "k", 53), tcp),
            at(mk_sharer("udp", "k", 54), udp),
            at(mk_service("web"), web),
        ]
    };
    let mut start = mk_world(&placed([0, 0, 1]));
    set_quota(&mut start, 2);
    for (requested, expected) in [
        ([1, 1, 0], [1, 1, 0]),
        ([2, 2, 1], [2, 2, 1]),
        ([2, 2, 0], [2, 2, 0]),
        ([1, 1, 2], [1, 1, 2]),
        ([1, 2, 0], [0, 0, 1]),
    ] {
        apply_in_every_order(&start, &placed(requested), |world, how| {
            assert_granted(world, &placed(expected), how);
        });
    }
}

#[test]
fn services_swap_between_pools_with_full_quotas() {
    let placed = |a, b| [at(mk_service("a"), a), at(mk_service("b"), b)];
    let mut start = mk_world(&placed(0, 8));
    start
        .api
        .put_pool(with_quota(mk_pool("other", &["10.0.0.8/29"]), 1));
    set_quota(&mut start, 1);
    for after in [placed(8, 0), placed(9, 1)] {
        apply_in_every_order(&start, &after, |world, how| assert_granted(world, &after, how));
    }
}

fn in_pool(mut service: Service, host: usize) -> Service {
    service.request.pool = Some(format!("only-{host}").as_str().into());
    service
}

/// These Services, and three pools with one address of each family.
fn with_small_pools(services: &[Service], quarantine: u64) -> World {
    let mut world = World::new();
    for host in 1..=3 {
        let pool = mk_pool(
            &format!("only-{host}"),
            &[&format!("10.0.0.{host}/32"), &format!("fd00::{host}/128")],
        );
        world.api.put_pool(quarantining(with_quota(pool, 2), quarantine));
    }
    for service in services {
        world.api.create_service(service.clone());
    }
    world.run(Duration::from_secs(5));
    world
}

#[test]
fn services_exchange_full_pools() {
    let plain = |name| in_namespace(mk_service(name), name);
    let dual = |name| mk_dual_service(name, FamilyPolicy::RequireDualStack, Family::V4);
    let sharer = |name, port| mk_sharer(name, "k", port);
    for moves in [
        vec![(plain("a"), 1, 2), (plain("b"), 2, 3), (plain("c"), 3, 1)],
        vec![
            (sharer("tcp", 53), 1, 2),
            (sharer("udp", 54), 1, 2),
            (plain("web"), 2, 1),
        ],
        vec![(dual("a"), 1, 2), (dual("b"), 2, 1)],
    ] {
        let before = Vec::from_iter(moves.iter().map(|(it, from, _)| in_pool(it.clone(), *from)));
        let after = Vec::from_iter(moves.iter().map(|(it, _, to)| in_pool(it.clone(), *to)));
        for quarantine in [0, 60] {
            let fresh = with_small_pools(&after, quarantine);
            apply_in_every_order(&with_small_pools(&before, quarantine), &after, |world, how| {
                for Service { key, request, .. } in &after {
                    let addresses = world.api.ingress_ips(key);
                    assert_eq!(addresses.len(), request.cluster_ips.len(), "{key}: {how}");
                    assert_eq!(addresses, fresh.api.ingress_ips(key), "{key}: {how}");
                }
            });
        }
    }
}

#[test]
fn a_swap_does_not_lose_a_full_pool_to_a_pending_service() {
    let placed = |a, b| [at(mk_service("a"), a), at(mk_service("b"), b)];
    let mut start = with_small_pools(&placed(1, 2), 0);
    start.api.create_service(in_pool(mk_service("rival"), 2));
    let after = [in_pool(mk_service("a"), 2), at(mk_service("b"), 1)];
    apply_in_every_order(&start, &after, |world, how| {
        assert_granted(world, &placed(1, 2), how);
        world.api.delete_service(&key("rival"));
        world.settle();
        assert_granted(world, &placed(2, 1), how);
    });
}

#[test]
fn a_swap_does_not_lose_its_quota_to_a_pending_service() {
    let mut start = mk_world(&rotated(0));
    set_quota(&mut start, 1);
    let pending = in_namespace(mk_service("pending"), "a");
    start.api.create_service(pending.clone());
    apply_in_every_order(&start, &rotated(1), |world, how| {
        assert_granted(world, &rotated(0), how);
        world.api.delete_service(&pending.key);
        world.settle();
        assert_granted(world, &rotated(1), how);
    });
}

/// Regression: both moves were granted, and each claim waited for the other Service to leave it.
#[test]
fn a_swap_completes_while_a_third_service_takes_over_a_port() {
    let service = |(name, key, port, host)| at(mk_sharer(name, key, port), host);
    let before = [("a", "old", 81, 2), ("b", "k", 81, 1), ("c", "k", 82, 1)].map(service);
    let after = [("a", "k", 81, 1), ("b", "k", 82, 1), ("c", "k", 82, 2)].map(service);
    apply_in_every_order(&mk_world(&before), &after, |world, how| {
        assert_granted(world, &after, how);
    });
}

/// Four Services on up to four addresses. Those on one address are compatible.
fn any_valid_state() -> impl Strategy<Value = Vec<Service>> {
    let hosts = [0_usize..4, 0..4, 0..4, 0..4];
    (hosts, any::<[(bool, bool); 4]>()).prop_map(|(hosts, terms)| {
        let mut ports = [80; 4];
        let service = |(name, host): (&str, usize)| {
            let (has_other_key, is_local) = terms[host];
            ports[host] += 1;
            let mut service = mk_sharer(name, if has_other_key { "other" } else { "k" }, ports[host]);
            if is_local {
                service.request.traffic_policy = TrafficPolicy::Local;
            }
            at(service, host)
        };
        ["a", "b", "c", "d"].into_iter().zip(hosts).map(service).collect()
    })
}

proptest! {
    // Each case has 120 histories.
    #![proptest_config(ProptestConfig { cases: config().cases.div_ceil(25), ..config() })]

    #[test]
    fn any_valid_state_is_reached_from_any_other(before in any_valid_state(), after in any_valid_state(), has_quota: bool) {
        let mut start = mk_world(&before);
        if has_quota {
            let usage = |state: &[Service]| state.iter().flat_map(requested::by).collect::<BTreeSet<_>>().len();
            set_quota(&mut start, usage(&before).max(usage(&after)));
        }
        apply_in_every_order(&start, &after, |world, how| {
            world.run(Duration::from_secs(10));
            assert_granted(world, &after, how);
        });
    }
}
