//! Determines which requested addresses to withhold from automatic allocation.
//!
//! Without this, a Service that accepts any address could take the one that another Service requests and waits for.
//!
//! For example, Service A requests 192.0.2.10, which is in quarantine. When the quarantine ends, the address
//! stays off the free list, so it goes to A even if an older Service is pending too.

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
pub(crate) fn addresses_to_withhold(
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
    // An address that the Service already holds, or that is reserved for it, needs no protection.
    let is_secured = |address: &IpAddr| {
        let state = table.get(*address);
        state.is_some_and(|state| state.users().any(|user| user == key))
            || table.reserved_for(key).any(|reserved| reserved == *address)
    };
    let mut missing: SmallSet<IpAddr> = requested
        .iter()
        .copied()
        .filter(|address| !is_secured(address))
        .collect();
    let first_missing = *missing.iter().next()?;
    let pool = table.layout().pool_of(first_missing)?;
    let pool_addresses = table.layout().pool_addresses(pool)?;
    let Ok(Some(requirements)) = Requirements::read(request) else {
        return None;
    };
    let reserved = requirements.of_wanted_families(table.reserved_for(key));
    let addresses = requirements.requested_with(&reserved)?;
    let no_labels = Labels::new();
    let applicant = Applicant {
        namespace: key.namespace(),
        namespace_labels: namespaces.get(key.namespace()).unwrap_or(&no_labels),
        labels: &request.labels,
    };
    let fits_quota = match stage {
        Stage::Queued => !table.is_over_quota(pool, key, requirements.min_addresses()),
        // Withheld addresses do not count toward a quota, and a refused request can wait indefinitely. One namespace
        // could thus tie up a whole pool with requests. A pool with a quota therefore withholds an address only until
        // the decision.
        Stage::Decided => pool_addresses.quota.is_none(),
    };
    // A reservation overrides the requested pool.
    let is_right_pool = !reserved.is_empty() || requirements.pool.as_ref().is_none_or(|asked| asked == pool);
    let is_valid = fits_quota
        && is_right_pool
        && pools.admits(pool, applicant)
        && addresses
            .iter()
            .all(|address| pool_addresses.can_allocate(*address));
    if !is_valid {
        return None;
    }
    let is_unobtainable = |address: &IpAddr| {
        if table
            .get(*address)
            .is_some_and(|state| state.is_reserved_for_others(key))
        {
            return true;
        }
        table.is_excluded(*address) && !is_secured(address)
    };
    // The two addresses of a dual-stack request are granted together, so withholding one is pointless if the
    // Service can never get the other.
    let has_unobtainable_partner = |address: &IpAddr| {
        addresses
            .iter()
            .any(|other| other != address && is_unobtainable(other))
    };
    missing.retain(|address| !has_unobtainable_partner(address));
    Some(missing)
}
