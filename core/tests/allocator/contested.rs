//! Tests clients that keep reverting our writes: repairs back off, and one warning is published.

mod ineffective;

use std::time::Duration;

use ferrolb_core::allocator::{KubernetesEvent, Regarding};
use ferrolb_core::k8s::object::Uid;
use ferrolb_core::resources::claim::{Claim, ClaimState};
use ferrolb_core::resources::request::{Ingress, Service, ServiceStatus};

use crate::objects::{ip, key, mk_pool, mk_service};
use crate::world::World;

const SOON: Duration = Duration::from_secs(5);
/// The other client's polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Its number of polls in one minute.
const POLLS: usize = 600;
/// Status repairs in that minute: immediately, then after 1, 2, 4, 8 and 16 s.
const MAX_CALLS: usize = 6;
/// Our repairs of a claim: at once, then after 1, 2, 4 and 8 s, and every 15 s.
const MAX_CLAIM_CALLS: usize = 8;
/// Long enough for all reverts to expire.
const QUIET_PERIOD: Duration = Duration::from_secs(1200);

/// An edit that another client keeps applying to a Service.
struct Revert {
    name: &'static str,
    edit: fn(&mut Service),
    /// Text that the condition must contain.
    says: &'static str,
}

const REVERTS: [Revert; 11] = [
    Revert {
        name: "another address",
        edit: |service| service.status.ingress = vec![Ingress::vip(ip("9.9.9.9"))],
        says: "competitor keeps reverting status.loadBalancer",
    },
    Revert {
        name: "no address",
        edit: |service| service.status.ingress.clear(),
        says: "competitor keeps reverting status.loadBalancer",
    },
    Revert {
        name: "a hostname",
        edit: |service| service.status.ingress = vec![Ingress::default()],
        says: "competitor keeps reverting status.loadBalancer",
    },
    Revert {
        name: "the address in another form",
        edit: |service| service.status.ingress[0].is_ours = false,
        says: "competitor keeps reverting status.loadBalancer",
    },
    Revert {
        name: "the address twice",
        edit: |service| service.status.ingress = vec![Ingress::vip(ip("1.2.3.0")); 2],
        says: "competitor keeps reverting status.loadBalancer",
    },
    Revert {
        name: "no condition",
        edit: |service| service.status.condition = None,
        says: "Another client keeps reverting the condition ferrolb.io/AddressAssigned",
    },
    Revert {
        name: "another condition",
        edit: |service| {
            let condition = service.status.condition.as_mut().expect("a condition");
            (condition.status, condition.reason) = (false, "Nonsense".to_owned());
        },
        says: "Another client keeps reverting the condition ferrolb.io/AddressAssigned",
    },
    Revert {
        name: "no annotation",
        edit: |service| service.status.allocated_from = None,
        says: "Another client keeps reverting the annotation ferrolb.io/allocated-from-pool",
    },
    Revert {
        name: "another annotation",
        edit: |service| service.status.allocated_from = Some("elsewhere".into()),
        says: "Another client keeps reverting the annotation ferrolb.io/allocated-from-pool",
    },
    Revert {
        name: "no finalizer",
        edit: |service| service.status.has_finalizer = false,
        says: "Another client keeps reverting the finalizer service.kubernetes.io/load-balancer-cleanup",
    },
    Revert {
        name: "nothing of ours",
        edit: |service| service.status = Default::default(),
        says: "competitor keeps reverting status.loadBalancer",
    },
];

/// Services s1 at 1.2.3.0 and s2 at 1.2.3.1, and s3, which waits.
fn mk_world() -> World {
    let mut world = World::new();
    world.restart_with(true);
    world.api.put_pool(mk_pool("pool", &["1.2.3.0/31"]));
    for name in ["s1", "s2", "s3"] {
        world.api.create_service(mk_service(name));
    }
    world.run(SOON);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    assert_eq!(world.reason("s3"), "PoolExhausted");
    // The other client starts after a quiet period.
    world.run(Duration::from_secs(60));
    world.replicas[0].published.clear();
    world
}

/// Reverts every repair of a Service for one minute.
fn keep_reverting(world: &mut World, name: &str, edit: fn(&mut Service)) {
    for _ in 0..POLLS {
        let mut edited = world.api.services[&key(name)].clone();
        edit(&mut edited);
        let before = &world.api.services[&key(name)].status;
        let after = ServiceStatus {
            other_manager: before.other_manager.clone(),
            ..edited.status
        };
        if after != *before {
            let is_loadbalancer = after.ingress != before.ingress;
            world.api.edit_service(&key(name), |service| {
                service.status = after;
                service.status.other_manager = is_loadbalancer.then(|| "competitor".to_owned());
            });
        }
        world.run(POLL_INTERVAL);
    }
}

/// Our writes of a kind since a point.
fn writes(world: &World, since: usize, kind: &str) -> usize {
    let writes = world.api.writes[since..].iter();
    writes.filter(|write| write.contains(kind)).count()
}

fn reported(world: &World) -> Vec<(&str, &str)> {
    let published = world.replicas[0].published.iter();
    let reported = published.map(|event| (event.reason.as_str(), event.message.as_str()));
    reported.collect()
}

#[test]
fn backs_off_and_warns_once_for_any_reverted_field() {
    for Revert { name, edit, says } in REVERTS {
        let mut world = mk_world();
        let start = world.api.writes.len();
        keep_reverting(&mut world, "s1", edit);
        let ours = writes(&world, start, "PatchService");
        assert!(
            (3..=MAX_CALLS).contains(&ours),
            "{name}: {ours} writes in a minute"
        );
        let [(reason, message)] = reported(&world)[..] else {
            panic!("{name}: {:?}", reported(&world));
        };
        assert_eq!(reason, "StatusContested", "{name}");
        assert!(message.starts_with(says), "{name}: {message}");

        // The other client stops, and the recovery is reported once.
        world.run(QUIET_PERIOD);
        assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"], "{name}");
        let [_, (reason, _)] = reported(&world)[..] else {
            panic!("{name}: {:?}", reported(&world));
        };
        assert_eq!(reason, "Assigned", "{name}");
        world.api.edit_service(&key("s1"), |service| {
            service.status.other_manager = None;
        });
        world.assert_steady();
    }
}

#[test]
fn reports_reverts_in_the_condition_and_metric() {
    let mut world = mk_world();
    keep_reverting(&mut world, "s1", |service| {
        service.status.ingress = vec![Ingress::vip(ip("9.9.9.9"))];
    });
    assert_eq!(world.reason("s1"), "StatusContested");
    let refusals = world.replicas[0].allocator.sizes().refused;
    let counts: Vec<_> = refusals
        .iter()
        .map(|(reason, count)| (reason.as_str(), *count))
        .collect();
    assert_eq!(counts, [("PoolExhausted", 1), ("StatusContested", 1)]);
}

#[test]
fn a_pending_service_reports_its_refusal_and_the_reverts() {
    let mut world = mk_world();
    let start = world.api.writes.len();
    // Another Service's address is removed from the status.
    keep_reverting(&mut world, "s3", |service| {
        service.status.ingress = vec![Ingress::vip(ip("1.2.3.0"))];
    });
    let ours = writes(&world, start, "PatchService");
    assert!((3..=MAX_CALLS).contains(&ours), "{ours} writes in a minute");
    let [(reason, message)] = reported(&world)[..] else {
        panic!("{:?}", reported(&world));
    };
    assert_eq!(reason, "PoolExhausted");
    assert!(
        message.contains(". competitor keeps reverting status.loadBalancer"),
        "{message}"
    );
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    world.run(QUIET_PERIOD);
    assert_eq!(world.ingress_ips("s3"), [""; 0]);
    assert!(
        !world.message("s3").contains("competitor"),
        "{}",
        world.message("s3")
    );
    world.assert_steady();
}

/// Another client's edit of a claim.
type Edit = fn(&mut Claim);

/// Idempotent edits.
const EDITS: [(&str, Edit); 8] = [
    ("no holders", |claim| claim.spec.holders.clear()),
    ("released", |claim| {
        claim.spec.state = Some(ClaimState::Releasing);
        claim.spec.holders.clear();
        claim.spec.last_holder = Some(key("s3"));
    }),
    ("given to a pending Service", |claim| {
        claim.spec.holders[0].service = key("s3");
    }),
    ("another UID", |claim| {
        claim.spec.holders[0].uid = Uid::from("other");
    }),
    ("no ports", |claim| claim.spec.holders[0].ports.clear()),
    ("quarantined", |claim| {
        claim.spec.state = Some(ClaimState::Quarantined);
    }),
    ("another pool", |claim| claim.spec.pool = Some("elsewhere".into())),
    ("another word", |claim| claim.spec.held_by = Some("me".to_owned())),
];

/// Keeps editing the claim of s1 for one minute, and checks that no other Service gets the address.
/// Returns our write count and Events.
fn keep_editing_claim(world: &mut World, act: impl Fn(&mut World)) -> (usize, Vec<KubernetesEvent>) {
    world.has_foreign_writes = true;
    let start = world.api.writes.len();
    for _ in 0..POLLS {
        act(world);
        world.run(POLL_INTERVAL);
        let in_status = ["s1", "s2", "s3"].map(|name| world.ingress_ips(name).join(","));
        assert_eq!(in_status, ["1.2.3.0", "1.2.3.1", ""]);
    }
    let ours = writes(world, start, "Claim");
    let reported = std::mem::take(&mut world.replicas[0].published);
    world.run(QUIET_PERIOD);
    assert_eq!(world.ingress_ips("s1"), ["1.2.3.0"]);
    assert!(world.api.claims[&ip("1.2.3.0")].names(&key("s1")));
    world.assert_steady();
    (ours, reported)
}

fn assert_backoff(name: &str, (ours, reported): &(usize, Vec<KubernetesEvent>)) {
    assert!(
        (3..=MAX_CLAIM_CALLS).contains(ours),
        "{name}: {ours} writes in a minute"
    );
    let [reported] = &reported[..] else {
        panic!("{name}: {reported:?}");
    };
    let claim = Regarding::Claim {
        address: ip("1.2.3.0"),
    };
    assert_eq!(
        (&reported.regarding, reported.reason.as_str()),
        (&claim, "ClaimContested"),
        "{name}"
    );
}

#[test]
fn backs_off_on_a_reverted_claim_without_reallocating() {
    for (name, edit) in EDITS {
        let mut world = mk_world();
        let result = keep_editing_claim(&mut world, |world| {
            let claim = &world.api.claims[&ip("1.2.3.0")];
            let mut edited = claim.clone();
            edit(&mut edited);
            if edited != *claim {
                world.api.edit_claim(ip("1.2.3.0"), edit);
            }
        });
        assert_backoff(name, &result);
    }
}
