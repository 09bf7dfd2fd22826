//! Reference model of reservations.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_core::k8s::selector::Labels;
use ferrolb_core::net::address::Family;
use ferrolb_core::resources::claim::{Claim, ClaimSpec};
use ferrolb_core::resources::pool::PoolName;
use ferrolb_core::resources::pool::allocation::Applicant;
use ferrolb_core::resources::request::{AddressRequest, FamilyPolicy, Service};

use super::sharers::could_join;
use super::{is_frozen, is_in_status, requested};
use crate::admission;
use crate::api::{Api, Objects};

/// Invariants of a controller write to a reservation.
pub(super) fn check_update(before: &Objects, claim: &ClaimSpec, after: &ClaimSpec) {
    let address = claim.address;
    assert_eq!(
        (claim.reserved, &claim.reserved_for),
        (after.reserved, &after.reserved_for),
        "the view of the reservation of {address}"
    );
    for holder in &after.holders {
        let key = &holder.service;
        let has_it = claim.holders.iter().any(|held| held.service == *key);
        // Another client removed the holder, and the write restores it.
        let shows = before.services.get(key).is_some_and(|service| {
            let mut in_status = service.status.ingress.iter();
            in_status.any(|entry| entry.address == Some(address))
        });
        assert!(
            !claim.reserved || claim.reserved_for.contains(key) || has_it || shows,
            "{address} is allocated to {key}, but reserved for {:?}",
            claim.reserved_for
        );
    }
}

/// An idle reservation has only the user's fields.
pub(super) fn check_idle(spec: &ClaimSpec) {
    let ours = (&spec.held_by, &spec.last_holder, spec.state_since);
    assert_eq!(ours, (&None, &None, None), "{} is not held", spec.address);
}

/// Checks a Service that has a reservation. Returns false if it has none.
#[expect(clippy::too_many_lines, reason = "one check after another")]
pub(super) fn check_service(
    api: &Api,
    service: &Service,
    held: &BTreeSet<IpAddr>,
    belongs: &BTreeMap<IpAddr, PoolName>,
) -> bool {
    let Some(wanted) = families(service) else {
        return false;
    };
    let claims: Vec<&Claim> = api
        .claims
        .values()
        .filter(|claim| claim.spec.reserved && claim.spec.reserved_for.contains(&service.key))
        .filter(|claim| wanted.contains(&Family::of(claim.spec.address)))
        .collect();
    if claims.is_empty() {
        return false;
    }
    let key = &service.key;
    let Some(condition) = &service.status.condition else {
        // With no pools nothing is written.
        assert!(held.is_empty() && api.pools.is_empty(), "{key} has no condition");
        return true;
    };
    let reserved: BTreeSet<IpAddr> = claims.iter().map(|claim| claim.spec.address).collect();
    let pool = match common_pool(api, service, &claims, held, belongs) {
        Ok(pool) => pool,
        Err(reason) => {
            let reported = (condition.status, condition.reason.as_str());
            assert_eq!(
                reported,
                (false, reason),
                "{key}, for which {reserved:?} are reserved"
            );
            return true;
        }
    };
    let agreed = requested::with_reserved(service, &reserved);
    let is_to_be_had = |address: &IpAddr| {
        let is_requested = agreed.as_ref().is_some_and(|agreed| agreed.contains(address));
        let is_free = !api.claims.contains_key(address)
            && !is_in_status(api, *address, Some(service))
            && (is_requested || !requested::is_withheld(api, *address, belongs));
        let rests = api
            .claims
            .get(address)
            .is_some_and(|claim| requested::may_reuse(claim, service));
        let can_join = || could_join(api, *address, service, &pool);
        // A reserved address is exempt from the quota, but the other family is not.
        let alone = BTreeSet::from([*address]);
        let has_quota = reserved.contains(address)
            || api
                .pools
                .get(&pool)
                .is_none_or(|pool| admission::is_within_quota(api, pool, service, &alone, belongs));
        let is_of_pool = belongs.get(address) == Some(&pool);
        // A Service that has both addresses does not move when the pool is split.
        let is_kept = held.contains(address) && (is_of_pool || held.is_superset(&reserved));
        let is_allocatable = is_of_pool && !is_frozen(&api.pools[&pool]);
        is_kept || (is_allocatable && has_quota && (is_free || rests || can_join()))
    };
    let other = wanted.iter().find(|family| {
        let mut of_family = reserved
            .iter()
            .filter(|address| Family::of(**address) == **family);
        of_family.next().is_none()
    });
    // A PreferDualStack request for just the reserved address leaves the other family open.
    let fixed = agreed.as_ref().filter(|agreed| agreed.len() == wanted.len());
    let can_complete = match (fixed, other) {
        (Some(asked), _) => asked.difference(&reserved).all(is_to_be_had),
        (None, None) => true,
        (None, Some(other)) => {
            let mut known = held.iter().chain(belongs.keys());
            known.any(|address| Family::of(*address) == *other && is_to_be_had(address))
        }
    };
    let is_optional = service.request.family_policy == FamilyPolicy::PreferDualStack && fixed.is_none();
    if !can_complete && !is_optional {
        assert!(!condition.status, "{key} has a True condition with {held:?}");
        return true;
    }
    assert!(
        held.is_superset(&reserved),
        "{key} has {held:?}, though {reserved:?} are reserved for it: {condition:?}"
    );
    let count = if can_complete {
        wanted.len()
    } else {
        reserved.len()
    };
    assert_eq!(
        held.len(),
        count,
        "{key} has {held:?} of pool {pool}: {condition:?}"
    );
    let is_asked_elsewhere = service.request.pool.as_ref().is_some_and(|asked| {
        let of = |address: &IpAddr| belongs.get(address).or(api.claims[address].spec.pool.as_ref());
        held.iter().any(|address| of(address) != Some(asked))
    });
    let contradicts = (!requested::by(service).is_empty() && agreed.is_none()) || is_asked_elsewhere;
    let expected = if contradicts {
        "RequestOverridden"
    } else {
        "Assigned"
    };
    assert_eq!(
        (condition.status, condition.reason.as_str()),
        (!contradicts, expected),
        "{key} with {held:?}, for which {reserved:?} are reserved: {condition:?}"
    );
    true
}

/// The families that a Service needs, or `None` if its request is invalid.
pub(super) fn families(service: &Service) -> Option<BTreeSet<Family>> {
    let request = &service.request;
    let clusters: BTreeSet<Family> = request.cluster_ips.iter().copied().map(Family::of).collect();
    let first = request.cluster_ips.first().copied().map(Family::of)?;
    let wanted = match request.family_policy {
        FamilyPolicy::SingleStack => BTreeSet::from([first]),
        FamilyPolicy::PreferDualStack => clusters,
        FamilyPolicy::RequireDualStack if clusters.len() == 2 => clusters,
        FamilyPolicy::RequireDualStack => return None,
    };
    match &request.addresses {
        AddressRequest::Any => Some(wanted),
        AddressRequest::Exactly(asked) => {
            let asked: BTreeSet<Family> = asked.iter().copied().map(Family::of).collect();
            let may_omit = request.family_policy == FamilyPolicy::PreferDualStack;
            (asked == wanted || may_omit && asked.is_subset(&wanted)).then_some(wanted)
        }
        AddressRequest::Invalid(_) => None,
    }
}

/// The pool of all reserved addresses if the Service can have them, else the reason.
fn common_pool(
    api: &Api,
    service: &Service,
    claims: &[&Claim],
    held: &BTreeSet<IpAddr>,
    belongs: &BTreeMap<IpAddr, PoolName>,
) -> Result<PoolName, &'static str> {
    let of = |family| {
        claims
            .iter()
            .filter(move |claim| Family::of(claim.spec.address) == family)
    };
    if Family::ALL.into_iter().any(|family| of(family).count() > 1) {
        return Err("SeveralReservations");
    }
    let mut pools = BTreeSet::new();
    for claim in claims {
        let address = claim.spec.address;
        let recorded = claim.spec.pool.clone().filter(|_| held.contains(&address));
        let pool = belongs.get(&address).cloned().or(recorded);
        let pool = pool.ok_or("ReservationOutsidePool")?;
        let is_other = |named: &PoolName| claim.is_idle_reservation() && *named != pool;
        if claim.spec.pool.as_ref().is_some_and(is_other) {
            return Err("ReservationOutsidePool");
        }
        pools.insert(pool);
    }
    let has_all = claims.iter().all(|claim| held.contains(&claim.spec.address));
    if pools.len() > 1 && !has_all {
        return Err("AddressesInTwoPools");
    }
    let nothing = Labels::new();
    let applicant = Applicant {
        namespace: service.key.namespace(),
        namespace_labels: api.namespaces.get(service.key.namespace()).unwrap_or(&nothing),
        labels: &service.request.labels,
    };
    for claim in claims {
        let address = claim.spec.address;
        let pool = &api.pools[pools.first().expect("a pool")];
        let rests = requested::may_reuse(claim, service);
        if held.contains(&address) {
            continue;
        }
        if !pool.spec.allocation.admits(applicant) {
            return Err("NotAdmitted");
        }
        let of_pool = belongs.get(&address);
        let can_join = of_pool.is_some_and(|pool| could_join(api, address, service, pool));
        if !claim.is_idle_reservation() && !rests && !can_join {
            return Err("AddressInUse");
        }
        if is_frozen(pool) {
            return Err("PoolInvalid");
        }
        if is_in_status(api, address, Some(service)) && !can_join {
            return Err("AddressInUse");
        }
    }
    Ok(pools.pop_first().expect("a pool"))
}
