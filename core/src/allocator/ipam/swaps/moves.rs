//! Determines where a blocked Service would move, and which holders are in its way.
//!
//! A *blocked* Service holds addresses, and is refused the different ones that it requests or that are reserved for
//! it. The parent module looks for cycles among these moves, such as two Services that want each other's address.
//!
//! For example, A holds .1 and requests .2, which B holds. A's move has the target .2, leaves .1, and has B as
//! its blocker. A will give up .1 before it gets .2, so a move is planned only if nothing else can make it fail.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::allocator::ipam::Ipam;
use crate::allocator::ipam::decide::misplaced::reservation_pool;
use crate::allocator::ipam::decide::sharing::Neighbors;
use crate::allocator::ipam::pending::Need;
use crate::allocator::ipam::requirements::{Requirements, displaces};
use crate::allocator::ipam::service::ServiceEntry;
use crate::k8s::selector::Labels;
use crate::k8s::service::ServiceKey;
use crate::net::address::Family;
use crate::reason::Refused;
use crate::resources::pool::PoolName;
use crate::resources::pool::allocation::Applicant;

/// A change of addresses that only other holders or a quota prevent.
pub(super) struct Move {
    pub(super) pool: PoolName,
    /// The requested, reserved or chosen addresses.
    pub(super) targets: Vec<IpAddr>,
    /// Whether the allocator chose the targets, because the Service requests only a pool.
    pub(super) is_chosen: bool,
    /// The current addresses that the targets replace.
    pub(super) leaves: Vec<IpAddr>,
    /// The holders that must leave first, each with the address.
    pub(super) blockers: Vec<(ServiceKey, IpAddr)>,
    /// Whether the targets must fit the namespace's quota. Reserved addresses are exempt.
    pub(super) needs_quota: bool,
}

impl Ipam {
    /// The move that a blocked Service waits for. `chosen` has the targets of a Service that requests only a pool.
    ///
    /// Returns `None` if a swap cannot help the Service. The checks run in this order:
    ///
    /// 1. The Service has a valid request, and targets in a pool that it may use.
    /// 2. The targets complete its IP families, with at most one per family, and the pool can allocate them.
    /// 3. The Service is currently refused, and only holders or a quota keep it from the targets.
    /// 4. No rival Service waits for a target.
    /// 5. A holder or the quota is in fact in the way.
    pub(super) fn move_of(&self, key: &ServiceKey, chosen: Option<Vec<IpAddr>>) -> Option<Move> {
        let table = &self.table;
        let entry = self.services.get(key)?;
        let request = &entry.service.request;
        let held = &entry.decision.addresses;
        let Ok(Some(requirements)) = Requirements::read(request) else {
            return None;
        };
        let reserved = requirements.of_wanted_families(table.reserved_for(key));
        let is_chosen = chosen.is_some();
        // A reservation overrides the requested addresses and pool.
        let targets = requirements
            .requested_with(&reserved)
            .or(chosen)
            .unwrap_or_else(|| reserved.iter().copied().collect());
        // The targets must be in a pool that the Service may use.
        let first_target = *targets.first()?;
        let pool = table.layout().pool_of(first_target)?;
        let is_right_pool =
            !reserved.is_empty() || requirements.pool.as_ref().is_none_or(|asked| asked == pool);
        let pool_addresses = table.layout().pool_addresses(pool)?;
        let no_labels = Labels::new();
        let applicant = Applicant {
            namespace: key.namespace(),
            namespace_labels: self.namespaces.get(key.namespace()).unwrap_or(&no_labels),
            labels: &request.labels,
        };
        if !is_right_pool || !self.pools.admits(pool, applicant) {
            return None;
        }
        // Together with the Service's current addresses in that pool, the targets must cover its IP families.
        let held_in_pool = held.keys().filter(|address| held.get(*address) == Some(pool));
        if !requirements
            .need
            .is_met_by(&families(targets.iter().chain(held_in_pool)))
        {
            return None;
        }
        // A Service has at most one address per family. `displaces` finds a different target of the same family.
        let has_two_of_one_family = targets.iter().any(|target| displaces(&targets, *target));
        if has_two_of_one_family || !targets.iter().all(|target| pool_addresses.can_allocate(*target)) {
            return None;
        }
        // A decision checks the quota last, so `QuotaExceeded` means that the requested or reserved addresses are
        // available. It says nothing about chosen targets.
        let refusal = entry.decision.refusal.as_ref()?;
        let lacks_only_quota = !is_chosen && refusal.reason == Refused::QuotaExceeded;
        let mut blockers = Vec::new();
        // Collect the holders of each new target. Give up if a target has another obstacle, or a rival waits for it.
        for address in targets.iter().filter(|address| !held.contains_key(*address)) {
            if !lacks_only_quota && self.has_other_obstacle(key, *address) {
                return None;
            }
            let holders = self.blockers(entry, *address)?;
            blockers.extend(holders);
        }
        // Neither a holder nor a quota is in the way, so a swap would not help.
        if blockers.is_empty() && !lacks_only_quota {
            return None;
        }
        let uses_only_reserved =
            targets.len() == reserved.len() && requirements.need.is_met_by(&families(&reserved));
        Some(Move {
            pool: pool.clone(),
            leaves: held
                .keys()
                .copied()
                .filter(|address| displaces(&targets, *address))
                .collect(),
            targets,
            is_chosen,
            blockers,
            needs_quota: !uses_only_reserved,
        })
    }

    /// The incompatible holders of an address, or `None` if another Service waits for it too.
    fn blockers(&self, entry: &ServiceEntry, address: IpAddr) -> Option<Vec<(ServiceKey, IpAddr)>> {
        let table = &self.table;
        let key = &entry.service.key;
        let pool = table.pool_of(address)?;
        let conflicts = |other: &ServiceKey| other != key && !self.may_share(entry, other, pool);
        let state = table.get(address);
        // A swap releases this Service's address first. If a third Service also waits for the target, it could get the
        // target, and leave this Service with no address. That Service is a *rival*, unless it can share the target
        // with this one, or a reservation excludes it from the target.
        let is_rival = |other: &ServiceKey| {
            conflicts(other) && state.is_none_or(|state| !state.is_reserved_for_others(other))
        };
        let no_limit = u128::MAX;
        let requesters = self.pending.first(&Need::Address(address), no_limit);
        if requesters.iter().any(is_rival) {
            return None;
        }
        let holders = state.into_iter().flat_map(|state| state.holders.keys());
        let blockers = holders.filter(|holder| conflicts(holder));
        Some(blockers.map(|holder| (holder.clone(), address)).collect())
    }

    /// Whether two Services may share an address of this pool.
    pub(super) fn may_share(&self, entry: &ServiceEntry, other: &ServiceKey, pool: &PoolName) -> bool {
        let Some(pool_addresses) = self.table.layout().pool_addresses(pool) else {
            return false;
        };
        let namespace = entry.service.key.namespace();
        let pool_allows_namespaces = pool_addresses
            .sharing
            .may_meet(namespace, other.namespace())
            .is_ok();
        let services_allow_namespaces = Neighbors(&self.services)
            .check_namespaces(&entry.service.key, other)
            .is_ok();
        // The terms are a Service's sharing key, ports, traffic policy and pod selector.
        let has_compatible_terms =
            |theirs: &ServiceEntry| entry.decision.terms.may_share(&theirs.decision.terms).is_ok();
        pool_allows_namespaces
            && services_allow_namespaces
            && self.services.get(other).is_some_and(has_compatible_terms)
    }

    /// Whether anything besides its holders keeps a Service from an address.
    fn has_other_obstacle(&self, key: &ServiceKey, address: IpAddr) -> bool {
        let table = &self.table;
        let is_in_any_service_status = table.in_status().contains(address);
        let is_unavailable = match table.get(address) {
            // The allocator has no state for the address, but a Service may still have it in its status.
            None => is_in_any_service_status,
            // The address is reserved for other Services, or a host outside the cluster uses it.
            Some(state) if state.is_reserved_for_others(key) || state.is_in_use_elsewhere() => true,
            // An unused reservation is available, unless a status has the address or its pool is missing or wrong.
            Some(state) if state.is_idle_reservation() => {
                is_in_any_service_status || reservation_pool(table, address).is_err()
            }
            // Without holders, the address is being released or in quarantine.
            Some(state) => state.holders.is_empty(),
        };
        is_unavailable
            || table.is_excluded(address)
            || table.in_status().foreign_service_with(address).is_some()
            || table.other_with_external_ip(address, key).is_some()
    }
}

fn families<'a>(addresses: impl IntoIterator<Item = &'a IpAddr>) -> BTreeSet<Family> {
    addresses.into_iter().copied().map(Family::of).collect()
}
