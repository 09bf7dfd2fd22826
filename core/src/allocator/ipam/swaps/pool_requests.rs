//! Lets Services that request only a pool take part in a swap of addresses.
//!
//! A swap resolves a circular wait, in which each Service waits for an address that the next one holds. That address is
//! the Service's *target*. A request for a pool names no address, so this module chooses the target.
//!
//! For example, two pools are full, and a Service in each is edited to request the other pool. Each blocked Service
//! keeps its address while it waits. Making each address the other Service's target turns this into an ordinary swap of
//! addresses.
//!
//! [Glossary](crate::glossary): blocked Service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::moves::Move;
use crate::allocator::ipam::Ipam;
use crate::allocator::ipam::pending::Need;
use crate::allocator::ipam::requirements::{FamilyNeed, Requirements};
use crate::allocator::ipam::service::ServiceEntry;
use crate::k8s::service::ServiceKey;
use crate::net::address::Family;
use crate::resources::pool::PoolName;

/// The address that was chosen to replace a current one. Other holders of the current address may follow.
struct Replacement<'a> {
    target: IpAddr,
    /// The latest Service that got this target.
    service: &'a ServiceKey,
}

impl Ipam {
    /// Chooses targets for each blocked Service that requests only a pool, among the addresses that their holders
    /// want to leave. Services that share an address get the same target.
    pub(super) fn choose_targets(&self) -> BTreeMap<&ServiceKey, Vec<IpAddr>> {
        let mut unwanted = self.unwanted_addresses();
        let mut targets = BTreeMap::<_, Vec<_>>::new();
        // Keyed by the requested pool and the current address.
        let mut replacements = BTreeMap::<(&PoolName, IpAddr), Replacement<'_>>::new();
        for (entry, requirements) in self.blocked_requests() {
            let key = &entry.service.key;
            let request = &entry.service.request;
            let is_free_to_choose =
                requirements.requested.is_none() && self.table.reserved_for(key).next().is_none();
            if !is_free_to_choose {
                continue;
            }
            let Some(pool) = &request.pool else {
                continue;
            };
            for family in requirements.need.families() {
                let current = entry
                    .decision
                    .addresses
                    .keys()
                    .find(|address| Family::of(**address) == *family);
                let replacement = current.and_then(|current| replacements.get(&(pool, *current)));
                // Follow a Service that shares the current address, or else take the lowest unwanted address.
                let target = match replacement {
                    Some(shared) if self.may_share(entry, shared.service, pool) => Some(shared.target),
                    _ => unwanted.get_mut(&(pool, *family)).and_then(BTreeSet::pop_first),
                };
                let Some(target) = target else {
                    continue;
                };
                if let Some(current) = current {
                    replacements.insert((pool, *current), Replacement { target, service: key });
                }
                targets.entry(key).or_default().push(target);
            }
        }
        targets
    }

    /// The Services that must not swap, because a pending Service outside the cycle waits for the same pool and
    /// family. That rival could take the chosen address once it is released, and leave the swapping Service
    /// without any.
    pub(super) fn services_with_rivals(&self, moves: &BTreeMap<ServiceKey, Move>) -> Vec<ServiceKey> {
        let is_awaited_outside_cycle = |need: Need| {
            // All pending Services that wait for `need`. The second argument limits their number.
            let waiting = self.pending.first(&need, u128::MAX);
            waiting.iter().any(|key| !moves.contains_key(key))
        };
        let has_rival = |pool: &PoolName, family: Family| {
            // A pool that admits every Service also serves those that wait for no particular pool.
            let is_open = self.pools.open_rank(pool).is_some();
            let mut needs = FamilyNeed::ALL
                .into_iter()
                .filter(|need| need.families().contains(&family));
            needs.any(|need| {
                if is_awaited_outside_cycle(Need::Pool(pool.clone(), need)) {
                    return true;
                }
                is_open && is_awaited_outside_cycle(Need::Open(need))
            })
        };
        // Group the swapping Services by the pool and family of their targets. `is_chosen` marks the targets that
        // come from `choose_targets`, rather than from a request for an address.
        let mut takers = BTreeMap::<_, Vec<_>>::new();
        for (key, planned) in moves.iter().filter(|(_, planned)| planned.is_chosen) {
            for target in &planned.targets {
                takers
                    .entry((&planned.pool, Family::of(*target)))
                    .or_default()
                    .push(key.clone());
            }
        }
        takers.retain(|(pool, family), _| has_rival(pool, *family));
        takers.into_values().flatten().collect()
    }

    /// The addresses that all their holders want to leave, and that no Service requests.
    fn unwanted_addresses(&self) -> BTreeMap<(&PoolName, Family), BTreeSet<IpAddr>> {
        // For each address, count the holders whose request no longer allows it.
        let mut leavers = BTreeMap::<_, usize>::new();
        for (entry, requirements) in self.blocked_requests() {
            for (address, pool) in &entry.decision.addresses {
                let count = leavers.entry((*address, pool)).or_default();
                if !requirements.allows(*address, pool) {
                    *count += 1;
                }
            }
        }
        let mut unwanted = BTreeMap::<_, BTreeSet<_>>::new();
        for ((address, pool), count) in leavers {
            let all_leave = self
                .table
                .get(address)
                .is_some_and(|state| state.holders.len() == count);
            let is_requested = || !self.pending.first(&Need::Address(address), 1).is_empty();
            if all_leave && !is_requested() && !self.conflicted.contains(address) {
                unwanted
                    .entry((pool, Family::of(address)))
                    .or_default()
                    .insert(address);
            }
        }
        unwanted
    }

    /// The blocked Services that have a valid request, each with its requirements.
    fn blocked_requests(&self) -> impl Iterator<Item = (&ServiceEntry, Requirements)> {
        let entries = self.swaps.blocked.iter().filter_map(|key| self.services.get(key));
        entries.filter_map(|entry| match Requirements::read(&entry.service.request) {
            Ok(Some(requirements)) => Some((entry, requirements)),
            Ok(None) | Err(_) => None,
        })
    }
}
