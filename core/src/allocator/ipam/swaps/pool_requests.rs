//! Chooses addresses for blocked Services that request only a pool, so that they can be part of a cycle.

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

impl Ipam {
    /// Distributes the addresses that their holders want to leave. Services that share an address stay together.
    pub(super) fn choose_targets(&self) -> BTreeMap<&ServiceKey, Vec<IpAddr>> {
        let mut unwanted = self.unwanted_addresses();
        let (mut targets, mut successors) = (
            BTreeMap::<_, Vec<_>>::new(),
            BTreeMap::<_, (IpAddr, &ServiceKey)>::new(),
        );
        for (entry, wants) in self.blocked_requests() {
            let (key, request) = (&entry.service.key, &entry.service.request);
            let is_free_to_choose = wants.exactly.is_none() && self.table.reserved_for(key).next().is_none();
            let Some(pool) = request.pool.as_ref().filter(|_| is_free_to_choose) else {
                continue;
            };
            for family in wants.need.families() {
                let current = entry
                    .decision
                    .addresses
                    .keys()
                    .find(|it| Family::of(**it) == *family);
                let shared = successors
                    .get(&(pool, current))
                    .filter(|(_, sharer)| current.is_some() && self.may_share(entry, sharer, pool))
                    .map(|(target, _)| *target);
                if let Some(target) = shared.or_else(|| unwanted.get_mut(&(pool, *family))?.pop_first()) {
                    successors.insert((pool, current), (target, key));
                    targets.entry(key).or_default().push(target);
                }
            }
        }
        targets
    }

    /// The Services whose chosen address could go to a pending Service outside the cycle.
    pub(super) fn with_pool_rivals(&self, moves: &BTreeMap<ServiceKey, Move>) -> Vec<ServiceKey> {
        let has_rival = |pool: &PoolName, family: Family| {
            let is_open = self.pools.open_rank(pool).is_some();
            let needs = FamilyNeed::ALL
                .into_iter()
                .filter(|need| need.families().contains(&family));
            needs
                .flat_map(|need| {
                    [
                        Some(Need::Pool(pool.clone(), need)),
                        is_open.then_some(Need::Open(need)),
                    ]
                })
                .flatten()
                .flat_map(|need| self.pending.first(&need, u128::MAX))
                .any(|key| !moves.contains_key(&key))
        };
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
        let mut leavers = BTreeMap::<_, usize>::new();
        for (entry, wants) in self.blocked_requests() {
            for (address, pool) in &entry.decision.addresses {
                *leavers.entry((*address, pool)).or_default() += usize::from(!wants.allows(*address, pool));
            }
        }
        let mut unwanted = BTreeMap::<_, BTreeSet<_>>::new();
        for ((address, pool), count) in leavers {
            if self
                .table
                .get(address)
                .is_some_and(|state| state.holders.len() == count)
                && self.pending.first(&Need::Address(address), 1).is_empty()
                && !self.conflicted.contains(address)
            {
                unwanted
                    .entry((pool, Family::of(address)))
                    .or_default()
                    .insert(address);
            }
        }
        unwanted
    }

    fn blocked_requests(&self) -> impl Iterator<Item = (&ServiceEntry, Requirements)> {
        let entries = self.swaps.blocked.iter().filter_map(|key| self.services.get(key));
        entries.filter_map(|entry| Some((entry, Requirements::read(&entry.service.request).ok()??)))
    }
}
