//! The allocation policy. A Service gets, in order of precedence:
//!
//! 1. Addresses reserved for it.
//! 2. Its current addresses, while they satisfy its request and are in a pool.
//! 3. The requested addresses.
//! 4. The addresses in its address record (an annotation that survives a backup), if they are available.
//! 5. The addresses in `spec.externalIPs` that are in a pool.
//! 6. Addresses from the requested pool.
//! 7. Addresses from restricted pools (those for certain Services only) that admit it, by priority, then name.
//! 8. Addresses from open pools (those for every Service), by priority, then name.
//!
//! Within a pool, the order is:
//!
//! 1. An address that the Service itself released, and that is still in *quarantine* (withheld from other Services).
//! 2. The first address that it can share with Services that have its sharing key.
//! 3. The first free address in listed order, skipping those that a pending Service requests.
//!
//! A control plane VIP is never newly allocated, but a Service that already has it keeps it.
//!
//! If a request cannot be granted, the Service gets a refusal and keeps its addresses, except in a [`Swap`]. A
//! decision depends only on the current state and does not change it, so it is idempotent.
//!
//! For example, a Service has 192.0.2.10 and is edited to request 192.0.2.20, which another Service holds. The
//! decision keeps .10, has the refusal `AddressInUse`, and comes with a [`Need`] for .20. A *need* is what a
//! Service waits for: when .20 changes, the Service is decided again.
//!
//! An *entitlement* is an address that the Service holds or has a prior right to, as by a reservation. A *holder* is
//! a Service that an address is allocated to.

mod entitlement;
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
use super::table::address::{AddressState, Bucket};
use crate::k8s::selector::Labels;
use crate::net::address::Family;
use crate::reason::Refusal;
use crate::resources::pool::PoolName;
use crate::resources::pool::allocation::Applicant;
use crate::resources::request::{Eligibility, Service};
use crate::resources::sharing::SharingSpec;
use crate::time::Timestamp;
use crate::util::small::SmallMap;
use entitlement::{Entitlement, Finder};
use pool_search::PoolOrder;
use sharing::Neighbors;

/// The inputs of a decision, besides the table and the Service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inputs<'a> {
    pub(crate) pools: &'a Pools,
    pub(crate) namespace_labels: &'a Labels,
    /// The other Services.
    pub(crate) neighbors: Neighbors<'a>,
    /// The addresses that hosts outside the cluster use.
    pub(crate) conflicted: &'a ConflictedAddresses,
    /// The address of a claim that was restored from a backup and lists this Service. The objects of a backup arrive
    /// in any order, so such a claim keeps the address until its Service exists.
    pub(crate) restored_claim_address: Option<IpAddr>,
    /// The Service's sharing terms from before an edit, for the addresses where the new terms do not fit yet.
    pub(crate) previous_terms: &'a PreviousTerms,
    /// The Service's part in an exchange of addresses with other Services.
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
    /// The Service's sharing key, ports, traffic policy and pod selector.
    terms: Arc<SharingSpec>,
    /// The Service's namespace and labels, by which pools admit it.
    applicant: Applicant<'a>,
    /// The addresses that the Service holds or has a prior right to.
    entitlements: Vec<Entitlement>,
    /// The addresses in the address record, if the status has none.
    address_record: &'a [IpAddr],
    external_ips: &'a [IpAddr],
    restored_claim_address: Option<IpAddr>,
    swap: Option<&'a Swap>,
    now: Timestamp,
    /// The minimum number of addresses that satisfies the Service.
    min_addresses: u32,
    /// Set if the Service was restored from a backup before its pool. It waits for the pool until this time.
    awaits_pool_until: Option<Timestamp>,
    /// The needs for the addresses in `address_record`, which are added to a refusal. The pool search may not produce
    /// them, because it may never visit the pool of those addresses.
    record_needs: Vec<Need>,
}

/// Returns the decision for a Service, and what it should wait for if it is not fully satisfied.
pub(crate) fn decide(
    table: &mut AddressTable,
    inputs: Inputs<'_>,
    entry: &ServiceEntry,
) -> (Decision, Vec<Need>) {
    let service = &entry.service;
    let address_record = entry.recorded_addresses();
    let external_ips = entry.hints().external_ips.as_slice();
    let Inputs {
        pools,
        namespace_labels,
        neighbors,
        conflicted,
        restored_claim_address,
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
    let requirements = match Requirements::read(&service.request) {
        Ok(Some(requirements)) => Ok(requirements),
        // A headless Service needs no address.
        Ok(None) => return Default::default(),
        Err(refusal) => Err(Denied::from(refusal)),
    };
    let applicant = Applicant {
        namespace: service.key.namespace(),
        namespace_labels,
        labels: &service.request.labels,
    };
    let terms = Arc::new(SharingSpec::of_request(&service.request));
    let requested = requirements
        .as_ref()
        .ok()
        .and_then(|requirements| requirements.requested.as_deref());
    let finder = Finder {
        table,
        pools,
        neighbors,
        conflicted,
        requested: requested.unwrap_or(external_ips),
        address_record,
        service,
        terms: &terms,
        previous_terms,
        swap,
        applicant,
    };
    let entitlements = finder.find();
    let mut decider = Decider {
        table,
        pools,
        neighbors,
        conflicted,
        service,
        terms: Arc::clone(&terms),
        applicant,
        entitlements,
        address_record,
        external_ips,
        restored_claim_address,
        swap,
        now,
        min_addresses: 0,
        awaits_pool_until: None,
        record_needs: Vec::new(),
    };
    // Rule 1. This applies the reservations to the requirements, and calls `grant` for the other rules.
    let result =
        requirements.and_then(|requirements| decider.grant_with_reservations(requirements, &service.key));
    let Verdict {
        addresses,
        refusal,
        needs,
    } = match result {
        Ok(verdict) => verdict,
        Err(denied) => decider.keep_current_addresses(denied),
    };
    let Decider {
        min_addresses,
        awaits_pool_until,
        ..
    } = decider;
    // Remember which pools refuse the Service because of a quota, so that the refusal is updated if that changes.
    let is_over = |pool: &&PoolName| table.is_over_quota(pool, &service.key, min_addresses);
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
        min_addresses,
        over_quota,
        awaits_pool_until,
    };
    (decision, needs)
}

/// Addresses for a Service, at most one per family, each with its pool.
type Granted = SmallMap<IpAddr, PoolName>;

/// Why a request cannot be granted now.
struct Denied {
    refusal: Refusal,
    /// What the Service waits for. Empty if no released address would help.
    needs: Vec<Need>,
}

/// The addresses that a Service ends up with, whether or not they satisfy its request.
struct Verdict {
    addresses: Granted,
    /// Why the addresses are not what the Service requests.
    refusal: Option<Refusal>,
    /// What the Service still waits for.
    needs: Vec<Need>,
}

impl From<Refusal> for Denied {
    fn from(refusal: Refusal) -> Self {
        Self {
            refusal,
            needs: Vec::new(),
        }
    }
}

impl<'a> Decider<'a> {
    /// Lets a refused Service keep the addresses that it can still use, except those that it gives up in a swap.
    fn keep_current_addresses(&mut self, denied: Denied) -> Verdict {
        let Denied { refusal, mut needs } = denied;
        needs.append(&mut self.record_needs);
        if let Some(swap) = self.swap {
            needs.extend(swap.takes.iter().copied().map(Need::Address));
        }
        let families = cluster_families(&self.service.request);
        let is_given_up = |address| self.swap.is_some_and(|swap| swap.gives.contains(&address));
        let addresses = self.best_held(|entitlement| {
            families.contains(&Family::of(entitlement.address)) && !is_given_up(entitlement.address)
        });
        Verdict {
            addresses,
            refusal: Some(refusal),
            needs,
        }
    }

    /// Returns the granted addresses, and what to wait for if a preferred family is missing.
    fn grant(&mut self, requirements: &Requirements) -> Result<(Granted, Vec<Need>), Denied> {
        self.min_addresses = requirements.min_addresses();
        let held = self.best_held(|entitlement| requirements.allows(entitlement.address, &entitlement.pool));
        // Rules 2 and 3, for a Service that requests specific addresses.
        if let Some(requested) = &requirements.requested {
            return self.grant_requested(requested, &held, requirements);
        }
        // Rule 2: the current addresses stay if they cover the required families.
        let families: BTreeSet<Family> = held.keys().copied().map(Family::of).collect();
        if requirements.need.is_met_by(&families) {
            return Ok(match self.leave_shrunk_pool(&held, requirements) {
                Some(both) => (both, Vec::new()),
                None => self.add_missing_family(held, requirements),
            });
        }
        // Rules 4 and 5: the address record, then `spec.externalIPs`.
        if held.is_empty()
            && let Some(granted) = self.grant_hinted(requirements)?
        {
            return Ok(granted);
        }
        // Rules 6 to 8: search the pools.
        let order = self.pool_order(requirements)?;
        match self.take_from(&order, requirements) {
            Some(granted) => Ok(self.add_missing_family(granted, requirements)),
            None => Err(Denied {
                refusal: self.exhausted(&order, requirements),
                needs: self.needs(&order, requirements),
            }),
        }
    }

    /// Grants the requested addresses. A family that a PreferDualStack request leaves out is allocated
    /// from the same pool, if possible.
    fn grant_requested(
        &mut self,
        requested: &[IpAddr],
        held: &Granted,
        requirements: &Requirements,
    ) -> Result<(Granted, Vec<Need>), Denied> {
        let with_pool = |address: &IpAddr| held.get(address).map(|pool| (*address, pool.clone()));
        let Some(already_held) = requested.iter().map(with_pool).collect::<Option<Granted>>() else {
            // The Service lacks at least one of the requested addresses.
            let granted = self.grant_exactly(requested, requirements)?;
            return Ok(self.add_missing_family(granted, requirements));
        };
        // The Service has all that it requests. It may also hold an unrequested address of the other family, such as
        // an IPv6 address beside a requested IPv4 one. If the status already shows both, keep both, even from
        // different pools. Otherwise choose the unrequested one again.
        let ingress = &self.service.status.ingress;
        let is_in_status = |address: &IpAddr| ingress.iter().any(|entry| entry.address == Some(*address));
        let kept = if held.keys().all(is_in_status) {
            held.clone()
        } else {
            already_held
        };
        Ok(self.add_missing_family(kept, requirements))
    }

    /// What to wait for when no pool can serve the Service.
    fn needs(&self, order: &PoolOrder, requirements: &Requirements) -> Vec<Need> {
        let of_pool = |pool: &PoolName| Need::Pool(pool.clone(), self.awaited_families(pool, requirements));
        // `order.first` has the requested or restricted pools. `then_open` says that the open pools come next.
        let mut needs: Vec<Need> = order.first.iter().map(of_pool).collect();
        if order.then_open {
            needs.push(Need::Open(requirements.need));
            // `Need::Open` wakes the Service only for a free address in an open pool without a quota. So also wait by
            // name for the pools with a quota, and for those that could serve it with an address that is not free:
            // one of its entitlements, or one with its sharing key.
            let related = self.related_open_pools(order).into_iter().map(|rank| &rank.pool);
            needs.extend(related.chain(self.pools.open_with_quota()).map(of_pool));
        }
        needs.extend(self.sharing_need(order, requirements.need));
        needs
    }

    /// The need for an address to share, or `None` if the Service has no sharing key.
    fn sharing_need(&self, order: &PoolOrder, need: FamilyNeed) -> Option<Need> {
        if !self.has_sharing_key() {
            return None;
        }
        Some(Need::Join(Box::new(Join {
            terms: Arc::clone(&self.terms),
            namespace: self.service.key.namespace().into(),
            sharing_namespaces: self.neighbors.sharing_namespaces(&self.service.key).cloned(),
            need,
            pools: order.first.clone(),
            then_open: order.then_open,
            related: self
                .entitlements
                .iter()
                .map(|entitlement| entitlement.address)
                .collect(),
        })))
    }

    fn has_sharing_key(&self) -> bool {
        self.terms.key.is_some()
    }

    /// The refusal for a Service that none of the pools in `order` can serve.
    fn exhausted(&self, order: &PoolOrder, requirements: &Requirements) -> Refusal {
        let mut tried: Vec<&PoolName> = order.first.iter().collect();
        if order.then_open {
            tried.extend(self.pools.open());
        }
        if tried.len() > messages::MAX_LISTED {
            // The message is truncated. List pools with a quota first, since the others are simply full.
            let limited: BTreeSet<&PoolName> = self.pools.open_with_quota().collect();
            tried.sort_by_key(|pool| !limited.contains(pool));
        }
        let mut notes = Vec::new();
        if requirements.pool.is_none() {
            notes.extend(messages::label_mismatches(self.pools, self.applicant));
        }
        notes.extend(self.terms.key.as_deref().map(messages::none_to_share));
        messages::exhausted(self.table, requirements.need, &tried, &self.service.key, notes)
    }

    /// The families to wait for in a pool. A Service that needs both, and already has an entitlement of one family
    /// there, waits only for the other family.
    fn awaited_families(&self, pool: &PoolName, requirements: &Requirements) -> FamilyNeed {
        let is_missing = |family: &&Family| self.best_entitlement(pool, **family, requirements).is_none();
        let mut missing = requirements.need.families().iter().filter(is_missing);
        if requirements.need == FamilyNeed::Both
            && let Some(family) = missing.next()
            && missing.next().is_none()
        {
            return FamilyNeed::One(*family);
        }
        requirements.need
    }

    /// Adds an address of a dual-stack Service's missing family, from the pool of the granted address. If there is
    /// none, returns `granted` unchanged, and what to wait for.
    fn add_missing_family(&mut self, granted: Granted, requirements: &Requirements) -> (Granted, Vec<Need>) {
        let has = |family| {
            granted
                .keys()
                .copied()
                .any(|address| Family::of(address) == family)
        };
        let missing = requirements.need.families().iter().find(|family| !has(**family));
        let (Some(missing), Some(pool)) = (missing.copied(), granted.values().next().cloned()) else {
            return (granted, Vec::new());
        };
        match self.extend(granted.clone(), &pool, &[missing], requirements) {
            Some(both) => (both, Vec::new()),
            None => {
                let missing = FamilyNeed::One(missing);
                let order = PoolOrder {
                    first: vec![pool.clone()],
                    then_open: false,
                };
                let sharing_need = self.sharing_need(&order, missing);
                let needs = [Need::Pool(pool, missing)].into_iter().chain(sharing_need);
                (granted, needs.collect())
            }
        }
    }

    /// The Service's best current address of each family that passes `test`.
    ///
    /// A pair from one pool is preferred, which matters during a move between pools. Otherwise the two
    /// may be in different pools, because a pool may have been split.
    fn best_held(&self, test: impl Fn(&Entitlement) -> bool) -> Granted {
        let best = |pool: Option<&PoolName>| -> Granted {
            let of_family = |family| {
                let entitlements = self.entitlements.iter().filter(|entitlement| {
                    entitlement.relation.is_held()
                        && Family::of(entitlement.address) == family
                        && pool.is_none_or(|pool| entitlement.pool == *pool)
                });
                // Entitlements sort from the strongest to the weakest.
                entitlements.filter(|entitlement| test(entitlement)).min()
            };
            let found = Family::ALL.into_iter().filter_map(of_family);
            found
                .map(|entitlement| (entitlement.address, entitlement.pool.clone()))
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

    /// Grants all the requested addresses, or none of them.
    fn grant_exactly(&self, requested: &[IpAddr], requirements: &Requirements) -> Result<Granted, Denied> {
        let mut granted = Granted::default();
        for address in requested {
            let pool = self.pool_of_requested(*address, requirements)?;
            granted.insert(*address, pool.clone());
        }
        let pools: BTreeSet<&PoolName> = granted.values().collect();
        if pools.len() > 1 {
            return Err(messages::in_two_pools(&granted).into());
        }
        // The refusal names the first unavailable address, so a change to any of them can alter it. Wait for them
        // all.
        let address_needs = || -> Vec<Need> { granted.keys().copied().map(Need::Address).collect() };
        for (address, pool) in &granted {
            if let Err(refusal) = self.check_available(*address, pool) {
                let needs = address_needs();
                return Err(Denied { refusal, needs });
            }
        }
        // All addresses are in one pool.
        if let Some(pool) = granted.values().next()
            && !self.fits_quota(pool, &granted, requirements)
        {
            let pool_addresses = self.table.layout().pool_addresses(pool);
            let refusal = messages::quota(
                pool_addresses,
                pool,
                &self.service.key,
                requirements.min_addresses(),
            );
            // The refusal changes if another Service takes one of the addresses meanwhile.
            let mut needs = address_needs();
            needs.push(Need::Pool(pool.clone(), requirements.need));
            return Err(Denied { refusal, needs });
        }
        Ok(granted)
    }

    /// The pool of a requested address, or why the Service may not have the address even if it is free.
    fn pool_of_requested(&self, address: IpAddr, requirements: &Requirements) -> Result<&PoolName, Refusal> {
        if let Some(why) = self.table.exclusion(address)
            && !self.is_entitlement(address)
        {
            return Err(messages::excluded(why).of_requested(address));
        }
        let Some(pool) = self.table.layout().pool_of(address) else {
            return Err(messages::not_in_pool(address, self.pools));
        };
        if let Some(asked) = &requirements.pool
            && asked != pool
        {
            return Err(messages::in_other_pool(address, pool, asked));
        }
        if let Some(unadmitted) = self.admission_error(pool) {
            let subject = format!("requested address {address}");
            return Err(messages::not_admitted(&subject, pool, unadmitted, self.applicant));
        }
        Ok(pool)
    }

    /// Checks that the Service can take a requested address now.
    fn check_available(&self, address: IpAddr, pool: &PoolName) -> Result<(), Refusal> {
        if self.is_entitlement(address) {
            return Ok(());
        }
        match self.table.get(address) {
            Some(state) => self.check_shareable(address, pool, state)?,
            None => self.check_unused(address)?,
        }
        // A pool is frozen while it is malformed or has an invalid `exclude` entry. It then allocates nothing new.
        if let Some(pool_addresses) = self.table.layout().pool_addresses(pool)
            && pool_addresses.is_frozen()
        {
            return Err(messages::frozen(pool, pool_addresses));
        }
        Ok(())
    }

    /// Checks that the Service can join the holders of a requested address that is not free.
    fn check_shareable(&self, address: IpAddr, pool: &PoolName, state: &AddressState) -> Result<(), Refusal> {
        // The address is reserved, and no Service holds it yet.
        if let Some(reservation) = state.reservation()
            && state.bucket() != Bucket::Assigned
        {
            return Err(messages::reserved(address, reservation));
        }
        // If the holders are leaving in a swap, advice about sharing with them would mislead.
        let is_swapped =
            state.holders.is_empty() && self.swap.is_some_and(|swap| swap.takes.contains(&address));
        let objection = if is_swapped {
            None
        } else {
            self.may_join(pool, state).err()
        };
        // An address without holders is being released or in quarantine, and cannot be joined.
        if objection.is_some() || state.holders.is_empty() {
            let usage = messages::usage(state, objection.as_ref(), pool, self.pools);
            return Err(usage.of_requested(address));
        }
        // The claim still lists a former holder, which leaves only once it has its new address. If that entry keeps
        // this Service out of the claim, refuse for now. Two Services that move to each other's address could
        // otherwise wait forever.
        if state.is_blocked_by_release(&self.service.key, &self.terms) {
            return Err(messages::unavailable().of_requested(address));
        }
        // A foreign Service is one of another load balancer class.
        if let Some(other) = self.table.in_status().foreign_service_with(address) {
            return Err(messages::in_status_of(other).of_requested(address));
        }
        Ok(())
    }

    /// Checks that no other Service has an unclaimed address in its status or its `spec.externalIPs`.
    fn check_unused(&self, address: IpAddr) -> Result<(), Refusal> {
        let in_status = self.table.in_status();
        let first_other = in_status
            .services_with(address)
            .find(|other| **other != self.service.key);
        if let Some(other) = in_status.foreign_service_with(address).or(first_other) {
            return Err(messages::in_status_of(other).of_requested(address));
        }
        if let Some(other) = self.table.other_with_external_ip(address, &self.service.key) {
            return Err(messages::external_ip_of(other).of_requested(address));
        }
        Ok(())
    }

    /// Moves a PreferDualStack Service that had both families to another pool, if its current pool no longer has
    /// addresses of one family. Returns the new pair.
    fn leave_shrunk_pool(&mut self, held: &Granted, requirements: &Requirements) -> Option<Granted> {
        if !matches!(requirements.need, FamilyNeed::Prefer(_)) || held.len() != 1 {
            return None;
        }
        let (only, pool) = held.first_key_value()?;
        let other = Family::of(*only).other();
        if self.table.covers_any(pool, other) {
            return None;
        }
        // A claim of the other family that still lists the Service shows that it had both families.
        let is_claimed_in_other_family = |address| {
            let state = self.table.get(address);
            Family::of(address) == other && state.is_some_and(|state| state.claim_lists(&self.service.key))
        };
        if !self
            .table
            .addresses_of(&self.service.key)
            .any(is_claimed_in_other_family)
        {
            return None;
        }
        let order = self.pool_order(requirements).ok()?;
        self.take_first(&order.first, &Family::ALL, requirements)
            .or_else(|| self.take_open(&order, &Family::ALL, requirements))
    }

    fn is_entitlement(&self, address: IpAddr) -> bool {
        self.entitlements
            .iter()
            .any(|entitlement| entitlement.address == address)
    }
}
