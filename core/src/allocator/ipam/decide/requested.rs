//! Determines which requested addresses to withhold from automatic allocation.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::allocator::ipam::pools::Pools;
use crate::allocator::ipam::requirements::Requirements;
use crate::allocator::ipam::table::AddressTable;
use crate::k8s::selector::Labels;
use crate::resources::pool::allocation::Applicant;
use crate::resources::request::{AddressRequest, Eligibility, Service};
use crate::util::small::SmallSet;

/// How far the controller has processed a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stage {
    /// A decision is queued.
    Queued,
    /// The decision was made. The request may still wait for an address that is in use.
    Decided,
}

/// The addresses to withhold from automatic allocation for a Service, or `None` without a valid request.
///
/// A request is valid if it would be granted once its addresses are free.
pub(crate) fn outstanding(
    service: &Service,
    stage: Stage,
    table: &AddressTable,
    pools: &Pools,
    namespaces: &BTreeMap<String, Labels>,
) -> Option<SmallSet<IpAddr>> {
    let Service { key, request, .. } = service;
    let (AddressRequest::Exactly(requested), Eligibility::Eligible) =
        (&request.addresses, request.eligibility)
    else {
        return None;
    };
    let is_secured = |address: &IpAddr| {
        let state = table.get(*address);
        state.is_some_and(|state| state.users().any(|user| user == key))
            || table.reserved_for(key).any(|reserved| reserved == *address)
    };
    let mut missing: SmallSet<IpAddr> = requested.iter().copied().filter(|it| !is_secured(it)).collect();
    let pool = table.layout().pool_of(*missing.iter().next()?)?;
    let share = table.layout().share(pool)?;
    let wants = Requirements::read(request).ok()??;
    let reserved = wants.of_wanted_families(table.reserved_for(key));
    let addresses = wants.exactly_with(&reserved)?;
    let no_labels = Labels::new();
    let applicant = Applicant {
        namespace: key.namespace(),
        namespace_labels: namespaces.get(key.namespace()).unwrap_or(&no_labels),
        labels: &request.labels,
    };
    let fits_quota = match stage {
        Stage::Queued => !table.is_over_quota(pool, key, wants.least()),
        // Withheld addresses do not count toward a quota, so waiting requests could tie up the whole pool.
        Stage::Decided => share.quota.is_none(),
    };
    // A reservation overrides the requested pool.
    let is_right_pool = !reserved.is_empty() || wants.pool.as_ref().is_none_or(|asked| asked == pool);
    let is_valid = fits_quota
        && is_right_pool
        && pools.admits(pool, applicant)
        && addresses.iter().all(|address| share.can_allocate(*address));
    // Two addresses are granted together, so neither is of use if the other is reserved for another Service or is
    // excluded.
    let is_barred = |address: &IpAddr| {
        let state = table.get(*address);
        state.is_some_and(|state| state.is_reserved_for_others(key))
            || table.is_excluded(*address) && !is_secured(address)
    };
    missing.retain(|address| !addresses.iter().any(|other| other != address && is_barred(other)));
    is_valid.then_some(missing)
}
