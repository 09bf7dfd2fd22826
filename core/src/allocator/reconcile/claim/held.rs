//! Builds the desired spec of a claim in the Held state.
//!
//! A former holder is *staying* while the claim must still list it, usually because the address is still in its status.
//!
//! For example, A on port 80 is leaving a shared address, and B changes from port 443 to 80. A claim must never
//! list one port twice, so B's entry keeps port 443 until A's entry is gone.
//!
//! [Glossary](crate::glossary): holder.

use std::net::IpAddr;

use crate::allocator::ipam::Ipam;
use crate::allocator::ipam::table::address::AddressState;
use crate::allocator::reconcile::Context;
use crate::k8s::service::ServiceKey;
use crate::resources::claim::{Claim, ClaimSpec, ClaimState, Holder};
use crate::resources::pool::PoolName;
use crate::resources::sharing::SharingSpec;

/// The desired spec, or `None` without holders. `staying` are former holders that must remain listed.
pub(super) fn spec(
    cx: &Context<'_>,
    address: IpAddr,
    state: &AddressState,
    staying: &[Holder],
) -> Option<ClaimSpec> {
    let ipam = cx.ipam;
    let claim = state.claim.as_deref();
    let pool = state.source_pool()?;
    let holders = written_holders(ipam, state, pool, claim, staying);
    if holders.is_empty() {
        return None;
    }
    let since = claim
        .filter(|claim| claim.spec.state == Some(ClaimState::Held))
        .and_then(|claim| claim.spec.state_since);
    let reserved = claim.is_some_and(|claim| claim.spec.reserved);
    let reserved_for = claim
        .map(|claim| claim.spec.reserved_for.clone())
        .unwrap_or_default();
    let pool_detects_conflicts = ipam.pools().detects_conflicts(pool);
    // A claim without a state, such as an unused reservation, is not allocated yet, and is treated like a new claim.
    let allocated_claim = claim.filter(|claim| claim.spec.state.is_some());
    let detects_conflicts = match allocated_claim {
        // The user overrides a conflict by disabling detection in the pool.
        Some(claim) if claim.is_in_use_elsewhere() && !pool_detects_conflicts => false,
        // Otherwise the first setting stays, so that detection is never enabled for an address in use.
        Some(claim) => claim.spec.detects_conflicts,
        // An address in a status is already in use, and is not probed.
        None => pool_detects_conflicts && ipam.table().in_status().services_with(address).next().is_none(),
    };
    Some(ClaimSpec {
        address,
        reserved,
        reserved_for,
        pool: Some(pool.clone()),
        state: Some(ClaimState::Held),
        state_since: since.or(Some(cx.now.wall)),
        held_by: ClaimSpec::join_holders(&holders),
        last_holder: None,
        detects_conflicts,
        holders,
    })
}

/// The entries of `spec.holders`, which must be pairwise compatible.
///
/// The `staying` entries are fixed. A holder whose new entry conflicts with a fixed one has to wait: it keeps its
/// previous entry, or is not listed yet. That previous entry is then fixed too and can block further holders, so the
/// check repeats until no more holders have to wait.
fn written_holders(
    ipam: &Ipam,
    state: &AddressState,
    pool: &PoolName,
    claim: Option<&Claim>,
    staying: &[Holder],
) -> Vec<Holder> {
    let mut fixed = staying.to_vec();
    let holders = state.holders.iter();
    let mut wanted: Vec<Holder> = holders
        .filter_map(|(key, terms)| claim_entry(ipam, key, terms, pool, claim))
        .collect();
    let mut is_settled = fixed.is_empty();
    while !is_settled {
        let fixed_terms: Vec<SharingSpec> = fixed.iter().map(SharingSpec::of_holder).collect();
        let fits = |holder: &Holder| {
            let terms = SharingSpec::of_holder(holder);
            fixed_terms.iter().all(|other| terms.may_share(other).is_ok())
        };
        let (fitting, waiting): (Vec<_>, Vec<_>) = wanted.into_iter().partition(fits);
        let previous_entries = waiting
            .iter()
            .filter_map(|holder| state.claim_entry_of(&holder.service));
        fixed.extend(previous_entries.cloned());
        wanted = fitting;
        is_settled = waiting.is_empty();
    }
    fixed.extend(wanted);
    fixed.sort_by(|a, b| a.service.cmp(&b.service));
    fixed
}

/// The up-to-date claim entry for a Service, or `None` if the Service is unknown.
fn claim_entry(
    ipam: &Ipam,
    key: &ServiceKey,
    terms: &SharingSpec,
    pool: &PoolName,
    claim: Option<&Claim>,
) -> Option<Holder> {
    let service = &ipam.services().get(key)?.service;
    let recorded = claim.and_then(|claim| claim.spec.holders.iter().find(|holder| holder.service == *key));
    // The entry names the advertisements that select the Service. A controller that has just started may not have
    // listed the BGPAdvertisements yet, and keeps the claim's present names until then.
    let advertisements = ipam.advertisements(
        pool,
        service,
        recorded.map_or(&[], |holder| &holder.advertisements),
    );
    Some(Holder {
        service: key.clone(),
        uid: service.uid.clone(),
        ports: terms.ports.clone(),
        traffic_policy: terms.policy,
        sharing_key: terms.key.clone(),
        selector: terms.selector.clone(),
        advertisements,
    })
}
