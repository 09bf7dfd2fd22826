//! The allocation policy. A Service gets, in order of precedence:
//!
//! 1. Addresses reserved for it.
//! 2. Its current addresses, while they satisfy its request and are in a pool.
//! 3. The requested addresses.
//! 4. Its recorded addresses, if they are available.
//! 5. The addresses in `spec.externalIPs` that are in a pool.
//! 6. Addresses from the requested pool.
//! 7. Addresses from restricted pools that admit it, by priority, then name.
//! 8. Addresses from open pools, by priority, then name.
//!
//! Within a pool, it gets its own quarantined address; else the first compatible address with its sharing
//! key; else the first free address, in listed order, that no pending Service requests. A control plane VIP
//! goes to no Service that does not have it already.
//!
//! If a request cannot be granted, the Service gets a refusal and keeps its addresses, except in a [`Swap`]. A
//! decision depends only on the current state and does not change it, so it is idempotent.

mod candidate;
mod hinted;
mod messages;
pub(crate) mod misplaced;
mod pool_search;
pub(super) mod requested;
mod reserved;
pub(super) mod sharing;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::conflicts::ConflictedAddresses;
use super::pending::{Join, Need};
use super::pools::Pools;
use super::requirements::{FamilyNeed, Requirements, cluster_families};
use super::service::{Decision, ServiceEntry};
use super::sharing_grace::PreviousTerms;
use super::swaps::Swap;
use super::table::AddressTable;
use super::table::address::Bucket;
use crate::k8s::selector::Labels;
use crate::net::address::Family;
use crate::reason::Refusal;
use crate::resources::pool::PoolName;
use crate::resources::pool::allocation::Applicant;
use crate::resources::request::{Eligibility, Service};
use crate::resources::sharing::SharingSpec;
use crate::time::Timestamp;
use crate::util::small::SmallMap;
use candidate::{Candidate, Finder};
use pool_search::PoolOrder;
use sharing::Neighbors;

/// The inputs of a decision, besides the table and the Service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inputs<'a> {
    pub(crate) pools: &'a Pools,
    pub(crate) namespace_labels: &'a Labels,
    pub(crate) neighbors: Neighbors<'a>,
    pub(crate) conflicted: &'a ConflictedAddresses,
    /// An address whose restored claim waits for the Service.
    pub(crate) restored: Option<IpAddr>,
    pub(crate) previous_terms: &'a PreviousTerms,
    pub(crate) swap: Option<&'a Swap>,
    pub(crate) now: Timestamp,
}

/// The working state of one decision.
struct Decider<'a> {
    table: &'a mut AddressTable,
    pools: &'a Pools,
    neighbors: Neighbors<'a>,
    conflicted: &'a ConflictedAddresses,
    service: &'a Service,
    terms: Arc<SharingSpec>,
    applicant: Applicant<'a>,
    candidates: Vec<Candidate>,
    former: &'a [IpAddr],
    external_ips: &'a [IpAddr],
    restored: Option<IpAddr>,
    swap: Option<&'a Swap>,
    now: Timestamp,
    wanted: u32,
    awaits_pool_until: Option<Timestamp>,
    /// What would let a pending Service have its recorded addresses, whose pool it may not search otherwise.
    record_needs: Vec<Need>,
}

/// Returns the decision for a Service, and what it should wait for if it is not fully satisfied.
pub(crate) fn decide(
    table: &mut AddressTable,
    inputs: Inputs<'_>,
    entry: &ServiceEntry,
) -> (Decision, Vec<Need>) {
    let service = &entry.service;
    let (former, external_ips) = (entry.former_addresses(), entry.hints().external_ips.as_slice());
    let Inputs {
        pools,
        namespace_labels,
        neighbors,
        conflicted,
        restored,
        previous_terms,
        swap,
        now,
    } = inputs;
    match service.request.eligibility {
        Eligibility::Eligible => {}
        Eligibility::ForeignClass | Eligibility::NotLoadBalancer | Eligibility::Deleting => {
            return Default::default();
        }
    }
    let wants = match Requirements::read(&service.request) {
        Ok(Some(wants)) => Ok(wants),
        Ok(None) => return Default::default(),
        Err(refusal) => Err((refusal, Vec::new())),
    };
    let applicant = Applicant {
        namespace: service.key.namespace(),
        namespace_labels,
        labels: &service.request.labels,
    };
    let terms = Arc::new(SharingSpec::of_request(&service.request));
    let asked = wants.as_ref().ok().and_then(|wants| wants.exactly.as_deref());
    let finder = Finder {
        table,
        pools,
        neighbors,
        conflicted,
        asked: asked.unwrap_or(external_ips),
        former,
        service,
        terms: &terms,
        previous_terms,
        swap,
        applicant,
    };
    let candidates = finder.find();
    let mut decider = Decider {
        table,
        pools,
        neighbors,
        conflicted,
        service,
        terms: Arc::clone(&terms),
        applicant,
        candidates,
        former,
        external_ips,
        restored,
        swap,
        now,
        wanted: 0,
        awaits_pool_until: None,
        record_needs: Vec::new(),
    };
    let granted = wants.and_then(|wants| decider.grant_with_reservations(wants, &service.key));
    let (addresses, refusal, needs) = granted.unwrap_or_else(|(refusal, mut needs)| {
        needs.append(&mut decider.record_needs);
        needs.extend(
            swap.iter()
                .flat_map(|swap| &swap.takes)
                .copied()
                .map(Need::Address),
        );
        let families = cluster_families(&service.request);
        let is_given = |address| swap.is_some_and(|swap| swap.gives.contains(&address));
        let kept = decider.held(|candidate| {
            families.contains(&Family::of(candidate.address)) && !is_given(candidate.address)
        });
        (kept, Some(refusal), needs)
    });
    let (wanted, awaits_pool_until) = (decider.wanted, decider.awaits_pool_until);
    let is_over = |pool: &&PoolName| table.is_over_quota(pool, &service.key, wanted);
    let over_quota = needs
        .iter()
        .filter_map(Need::pool)
        .filter(is_over)
        .cloned()
        .collect();
    let decision = Decision {
        addresses,
        refusal,
        terms,
        wanted,
        over_quota,
        awaits_pool_until,
    };
    (decision, needs)
}

type Granted = SmallMap<IpAddr, PoolName>;
type Denied = (Refusal, Vec<Need>);

impl<'a> Decider<'a> {
    /// Returns the granted addresses, and what to wait for if a preferred family is missing.
    fn grant(&mut self, wants: &Requirements) -> Result<(Granted, Vec<Need>), Denied> {
        self.wanted = wants.least();
        let held = self.held(|candidate| wants.allows(candidate.address, &candidate.pool));
        if let Some(exactly) = &wants.exactly {
            return self.grant_requested(exactly, &held, wants);
        }
        let families: BTreeSet<Family> = held.keys().copied().map(Family::of).collect();
        if wants.need.is_met_by(&families) {
            return Ok(match self.leave_shrunk_pool(&held, wants) {
                Some(both) => (both, Vec::new()),
                None => self.complete(held, wants),
            });
        }
        if held.is_empty()
            && let Some(granted) = self.grant_hinted(wants)?
        {
            return Ok(granted);
        }
        let order = self.order(wants)?;
        match self.take_from(&order, wants) {
            Some(granted) => Ok(self.complete(granted, wants)),
            None => Err((self.exhausted(&order, wants), self.needs(&order, wants))),
        }
    }

    /// Grants the requested addresses. A family that a PreferDualStack request leaves out is allocated
    /// from the same pool, if possible.
    fn grant_requested(
        &mut self,
        exactly: &[IpAddr],
        held: &Granted,
        wants: &Requirements,
    ) -> Result<(Granted, Vec<Need>), Denied> {
        let with_pool = |address: &IpAddr| Some((*address, held.get(address)?.clone()));
        let Some(requested) = exactly.iter().map(with_pool).collect::<Option<Granted>>() else {
            let granted = self.grant_exactly(exactly, wants)?;
            return Ok(self.complete(granted, wants));
        };
        // A pair that is already in the status stays, even if its pool was split since.
        let ingress = &self.service.status.ingress;
        let is_in_status = |address: &IpAddr| ingress.iter().any(|entry| entry.address == Some(*address));
        let kept = if held.keys().all(is_in_status) {
            held.clone()
        } else {
            requested
        };
        Ok(self.complete(kept, wants))
    }

    /// What to wait for when no pool can serve the Service.
    fn needs(&self, order: &PoolOrder, wants: &Requirements) -> Vec<Need> {
        let of_pool = |pool: &PoolName| Need::Pool(pool.clone(), self.need_of(pool, wants));
        let mut needs: Vec<Need> = order.first.iter().map(of_pool).collect();
        if order.then_open {
            needs.push(Need::Open(wants.need));
            // `Need::Open` does not cover pools in which the Service has an address, or pools with a
            // quota.
            let related = self.related_open(order).into_iter().map(|rank| &rank.pool);
            needs.extend(related.chain(self.pools.open_with_quota()).map(of_pool));
        }
        needs.extend(self.join(order, wants.need));
        needs
    }

    /// What to wait for if the Service has a sharing key.
    fn join(&self, order: &PoolOrder, need: FamilyNeed) -> Option<Need> {
        self.terms.key.as_ref()?;
        Some(Need::Join(Box::new(Join {
            terms: Arc::clone(&self.terms),
            namespace: self.service.key.namespace().into(),
            need,
            pools: order.first.clone(),
            then_open: order.then_open,
            related: self.candidates.iter().map(|it| it.address).collect(),
        })))
    }

    fn exhausted(&self, order: &PoolOrder, wants: &Requirements) -> Refusal {
        let open = self.pools.open().filter(|_| order.then_open);
        let mut tried: Vec<&PoolName> = order.first.iter().chain(open).collect();
        if tried.len() > messages::MAX_LISTED {
            // The message is truncated. List pools with a quota first, since the others are simply full.
            let limited: BTreeSet<&PoolName> = self.pools.open_with_quota().collect();
            tried.sort_by_key(|pool| !limited.contains(pool));
        }
        let mut notes = Vec::new();
        if wants.pool.is_none() {
            notes.extend(messages::label_mismatches(self.pools, self.applicant));
        }
        notes.extend(self.terms.key.as_deref().map(messages::none_to_share));
        messages::exhausted(self.table, wants.need, &tried, &self.service.key, notes)
    }

    /// The families needed from a pool, without one that the Service already has there.
    fn need_of(&self, pool: &PoolName, wants: &Requirements) -> FamilyNeed {
        let is_missing = |family: &&Family| self.related(pool, **family, wants).is_none();
        let mut missing = wants.need.families().iter().filter(is_missing);
        match (wants.need, missing.next(), missing.next()) {
            (FamilyNeed::Both, Some(family), None) => FamilyNeed::One(*family),
            (need, ..) => need,
        }
    }

    /// Adds the second family for PreferDualStack from the pool of the first, if it is available.
    fn complete(&mut self, granted: Granted, wants: &Requirements) -> (Granted, Vec<Need>) {
        let has = |family| {
            granted
                .keys()
                .copied()
                .any(|address| Family::of(address) == family)
        };
        let missing = wants.need.families().iter().find(|family| !has(**family));
        let (Some(missing), Some(pool)) = (missing.copied(), granted.values().next().cloned()) else {
            return (granted, Vec::new());
        };
        match self.extend(granted.clone(), &pool, &[missing], wants) {
            Some(both) => (both, Vec::new()),
            None => {
                let missing = FamilyNeed::One(missing);
                let order = PoolOrder {
                    first: vec![pool.clone()],
                    then_open: false,
                };
                let join = self.join(&order, missing);
                let needs = [Need::Pool(pool, missing)].into_iter().chain(join);
                (granted, needs.collect())
            }
        }
    }

    /// The Service's best current address of each family that passes `test`.
    ///
    /// A pair from one pool is preferred, which matters during a move between pools. Otherwise the two
    /// may be in different pools, because a pool may have been split.
    fn held(&self, test: impl Fn(&Candidate) -> bool) -> Granted {
        let best = |pool: Option<&PoolName>| -> Granted {
            let of_family = |family| {
                let candidates = self.candidates.iter().filter(|candidate| {
                    candidate.relation.is_held()
                        && Family::of(candidate.address) == family
                        && pool.is_none_or(|pool| candidate.pool == *pool)
                });
                candidates.filter(|candidate| test(candidate)).min()
            };
            let found = Family::ALL.into_iter().filter_map(of_family);
            found
                .map(|candidate| (candidate.address, candidate.pool.clone()))
                .collect()
        };
        let held = best(None);
        if held.len() < 2 {
            return held;
        }
        let pools: BTreeSet<&PoolName> = held.values().collect();
        if pools.len() < 2 {
            return held;
        }
        let mut of_one_pool = pools.iter().map(|pool| best(Some(pool)));
        of_one_pool
            .find(|of_pool| of_pool.len() == held.len())
            .unwrap_or(held)
    }

    fn grant_exactly(&self, exactly: &[IpAddr], wants: &Requirements) -> Result<Granted, Denied> {
        let mut granted = Granted::default();
        for address in exactly {
            if let Some(why) = self.table.exclusion(*address)
                && !self.is_candidate(*address)
            {
                return Err((messages::excluded(why).of_requested(*address), Vec::new()));
            }
            let pool = self.table.layout().pool_of(*address);
            let pool = pool.ok_or_else(|| (messages::not_in_pool(*address, self.pools), Vec::new()))?;
            if let Some(asked) = wants.pool.as_ref().filter(|asked| *asked != pool) {
                return Err((messages::in_other_pool(*address, pool, asked), Vec::new()));
            }
            if let Some(unadmitted) = self.unadmitted(pool) {
                let what = format!("requested address {address}");
                return Err((
                    messages::not_admitted(&what, pool, unadmitted, self.applicant),
                    Vec::new(),
                ));
            }
            granted.insert(*address, pool.clone());
        }
        let pools: BTreeSet<&PoolName> = granted.values().collect();
        if pools.len() > 1 {
            return Err((messages::in_two_pools(&granted), Vec::new()));
        }
        // Wait for all of them, because the refusal names the first that is unavailable.
        let needs = || -> Vec<Need> { granted.keys().copied().map(Need::Address).collect() };
        for (address, pool) in &granted {
            if self.is_candidate(*address) {
                continue;
            }
            let in_status = self.table.in_status();
            if let Some(state) = self.table.get(*address) {
                if let Some(reservation) = state.reservation()
                    && state.bucket() != Bucket::Assigned
                {
                    return Err((messages::reserved(*address, reservation), needs()));
                }
                // The holders that leave in a swap need no advice about sharing.
                let is_swapped =
                    state.holders.is_empty() && self.swap.is_some_and(|swap| swap.takes.contains(address));
                let objection = self.may_join(pool, state).err().filter(|_| !is_swapped);
                // An address that is being released cannot be joined.
                if objection.is_some() || state.holders.is_empty() {
                    let usage = messages::usage(state, objection.as_ref(), pool, self.pools);
                    return Err((usage.of_requested(*address), needs()));
                }
                if state.is_blocked_by_release(&self.service.key, &self.terms) {
                    return Err((messages::unavailable().of_requested(*address), needs()));
                }
                if let Some(other) = in_status.by_foreign(*address) {
                    return Err((messages::in_status_of(other).of_requested(*address), needs()));
                }
            } else {
                let mut others = in_status.by(*address).filter(|other| **other != self.service.key);
                if let Some(other) = in_status.by_foreign(*address).or(others.next()) {
                    return Err((messages::in_status_of(other).of_requested(*address), needs()));
                }
                if let Some(other) = self.table.external_of_other(*address, &self.service.key) {
                    return Err((messages::external_ip_of(other).of_requested(*address), needs()));
                }
            }
            let share = self.table.layout().share(pool);
            if let Some(share) = share.filter(|share| share.is_frozen()) {
                return Err((messages::frozen(pool, share), needs()));
            }
        }
        // All addresses are in one pool.
        if let Some(pool) = granted.values().next()
            && !self.fits_quota(pool, &granted, wants)
        {
            let share = self.table.layout().share(pool);
            let refusal = messages::quota(share, pool, &self.service.key, wants.least());
            // The refusal changes if another Service takes one of the addresses meanwhile.
            let of_pool = Need::Pool(pool.clone(), wants.need);
            return Err((refusal, needs().into_iter().chain([of_pool]).collect()));
        }
        Ok(granted)
    }

    /// Moves a PreferDualStack Service that had both families to another pool, if its own lost a family.
    fn leave_shrunk_pool(&mut self, held: &Granted, wants: &Requirements) -> Option<Granted> {
        let (FamilyNeed::Prefer(_), 1) = (wants.need, held.len()) else {
            return None;
        };
        let (only, pool) = held.first_key_value()?;
        let other = Family::of(*only).other();
        if self.table.covers_any(pool, other) {
            return None;
        }
        let had = |address| {
            let state = self.table.get(address);
            Family::of(address) == other && state.is_some_and(|state| state.names(&self.service.key))
        };
        if !self.table.addresses_of(&self.service.key).any(had) {
            return None;
        }
        let order = self.order(wants).ok()?;
        self.take_first(&order.first, &Family::ALL, wants)
            .or_else(|| self.take_open(&order, &Family::ALL, wants))
    }

    fn is_candidate(&self, address: IpAddr) -> bool {
        self.candidates
            .iter()
            .any(|candidate| candidate.address == address)
    }
}
