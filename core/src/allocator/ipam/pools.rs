//! The known pools and their search order.
//!
//! A deleted pool keeps its claims for a grace period, so that recreating it moves no address. It
//! allocates nothing meanwhile.
//!
//! A Service that requests no pool first tries the restricted pools that admit it, and then the open pools. A *restore*
//! is the recreation of pools from a backup, one after another.
//!
//! [Glossary](crate::glossary): open pool, restricted pool.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::table::AddressTable;
use super::table::address::AddressState;
use crate::net::address::Family;
use crate::resources::pool::allocation::{Allocation, Applicant};
use crate::resources::pool::{DEFAULT_QUARANTINE, Pool, PoolName};
use crate::time::{Time, Timestamp};

/// How long a deleted pool keeps its claims: longer than `kubectl replace --force` takes.
pub(crate) const GRACE: Duration = Duration::from_secs(10);

/// How long after one restored pool the next may still arrive. Pools that are restored together arrive within 30 s
/// of each other, and two more seconds allow for truncated creation times and the watch's delay.
const RESTORE_GAP_SECONDS: u32 = 32;

#[derive(Clone, Debug, Default)]
pub(crate) struct Pools {
    by_name: BTreeMap<PoolName, Pool>,
    /// Pools with autoAssign that admit only some Services.
    restricted: BTreeSet<Rank>,
    /// Pools with autoAssign that admit every Service.
    open: BTreeSet<Rank>,
    /// The open pools that have a namespace quota.
    open_with_quota: BTreeSet<Rank>,
    /// Open pools with a free address, so that full pools add no cost to a decision.
    vacant_v4: BTreeSet<Rank>,
    vacant_v6: BTreeSet<Rank>,
    /// The end of each deleted pool's grace period.
    deleted: BTreeMap<PoolName, Time>,
}

/// A pool's position in the search order: by priority, then name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// Makes pools without a priority sort last.
    has_no_priority: bool,
    priority: u32,
    pub(crate) pool: PoolName,
}

impl Rank {
    fn of(pool: &Pool) -> Self {
        let priority = pool.spec.allocation.priority;
        Self {
            has_no_priority: priority.is_none(),
            priority: priority.unwrap_or_default(),
            pool: pool.name.clone(),
        }
    }
}

impl Pools {
    /// Stores a pool. Returns whether the change may affect allocation.
    pub(super) fn apply(&mut self, pool: Pool) -> bool {
        self.deleted.remove(&pool.name);
        let name = pool.name.clone();
        let known = self.by_name.get(&name);
        let is_stale = known.is_some_and(|known| {
            pool.uid == known.uid && pool.resource_version.is_older_than(&known.resource_version)
        });
        if is_stale {
            return false;
        }
        let is_same = known.is_some_and(|known| {
            known.spec == pool.spec
                && known.unreadable == pool.unreadable
                && known.uid == pool.uid
                && known.created == pool.created
        });
        if !is_same {
            self.unrank(&name);
        }
        self.by_name.insert(name.clone(), pool);
        if !is_same {
            self.rank(&name);
        }
        !is_same
    }

    /// Removes a pool. Returns the end of its grace period, if it existed.
    pub(crate) fn remove(&mut self, name: &PoolName, now: Time) -> Option<Time> {
        self.unrank(name);
        self.by_name.remove(name)?;
        Some(self.begin_grace(name, now))
    }

    /// Starts the grace period of a missing pool, and returns its end.
    pub(super) fn begin_grace(&mut self, name: &PoolName, now: Time) -> Time {
        *self.deleted.entry(name.clone()).or_insert(now + GRACE)
    }

    /// When the oldest pool was created.
    pub(super) fn first_created(&self) -> Option<Timestamp> {
        self.stored().map(|pool| pool.created).min()
    }

    /// If a pool was just created, the time until which more pools of the same restore may arrive. Creation times
    /// far in the future come from a wrong clock, and are ignored.
    pub(super) fn expects_more_until(&self, now: Timestamp) -> Option<Timestamp> {
        let created = self.stored().map(|pool| pool.created.0);
        let newest = created
            .filter(|seconds| seconds.abs_diff(now.0) < RESTORE_GAP_SECONDS.into())
            .max()?;
        Some(Timestamp(newest.saturating_add(RESTORE_GAP_SECONDS.into())))
    }

    /// Extends the grace period of every deleted pool. Called when one pool has been restored, since the others
    /// will probably be restored soon.
    pub(super) fn extend_graces(&mut self, now: Time) {
        for end in self.deleted.values_mut() {
            *end = now + Duration::from_secs(RESTORE_GAP_SECONDS.into());
        }
    }

    pub(super) fn is_any_in_grace(&self) -> bool {
        !self.deleted.is_empty()
    }

    /// Forgets a deleted pool if its grace period is over. Returns whether the pool was forgotten.
    pub(super) fn end_grace(&mut self, name: &PoolName, now: Time) -> bool {
        let is_over = self.deleted.get(name).is_some_and(|end| *end <= now);
        if is_over {
            self.deleted.remove(name);
        }
        is_over
    }

    /// The end of a deleted pool's grace period.
    pub(super) fn grace_of(&self, name: &PoolName) -> Option<Time> {
        self.deleted.get(name).copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// The number of pools, including those in their grace period.
    pub(crate) fn len(&self) -> usize {
        self.by_name.len() + self.deleted.len()
    }

    pub(crate) fn contains(&self, name: &PoolName) -> bool {
        self.by_name.contains_key(name)
    }

    pub(crate) fn get(&self, name: &PoolName) -> Option<&Pool> {
        self.by_name.get(name)
    }

    pub(super) fn stored(&self) -> impl Iterator<Item = &Pool> {
        self.by_name.values()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &PoolName> {
        self.by_name.keys()
    }

    /// A pool's `spec.allocation`.
    pub(crate) fn allocation(&self, name: &PoolName) -> Option<&Allocation> {
        self.get(name).map(|pool| &pool.spec.allocation)
    }

    /// Whether the pool exists and admits a Service.
    pub(crate) fn admits(&self, name: &PoolName, applicant: Applicant<'_>) -> bool {
        self.allocation(name)
            .is_some_and(|allocation| allocation.admits(applicant))
    }

    /// Whether a Service may keep its addresses in a pool. A pool that has an invalid selector, or was just
    /// deleted, revokes no address.
    pub(super) fn lets_keep(&self, name: &PoolName, applicant: Applicant<'_>) -> bool {
        self.allocation(name)
            .is_none_or(|allocation| allocation.admits(applicant) || allocation.invalid_selector().is_some())
    }

    /// The restricted pools, in search order.
    pub(super) fn restricted(&self) -> impl Iterator<Item = &PoolName> {
        self.restricted.iter().map(|rank| &rank.pool)
    }

    /// The open pools, in search order.
    pub(super) fn open(&self) -> impl Iterator<Item = &PoolName> + Clone {
        self.open.iter().map(|rank| &rank.pool)
    }

    /// The open pools that have a namespace quota.
    pub(super) fn open_with_quota(&self) -> impl Iterator<Item = &PoolName> {
        self.open_with_quota.iter().map(|rank| &rank.pool)
    }

    /// The open pools with a free address of a family, in search order.
    pub(super) fn vacant(&self, family: Family) -> impl Iterator<Item = &Rank> {
        self.vacancies(family).iter()
    }

    /// The rank of a pool, if it is open.
    pub(super) fn open_rank(&self, name: &PoolName) -> Option<&Rank> {
        self.open.get(&Rank::of(self.get(name)?))
    }

    /// Records which families have free addresses in a pool.
    pub(super) fn update_vacancies(&mut self, name: &PoolName, has_free_v4: bool, has_free_v6: bool) {
        let Some(rank) = self.open_rank(name).cloned() else {
            return;
        };
        for (vacancies, is_vacant) in [
            (&mut self.vacant_v4, has_free_v4),
            (&mut self.vacant_v6, has_free_v6),
        ] {
            if is_vacant {
                vacancies.insert(rank.clone());
            } else {
                vacancies.remove(&rank);
            }
        }
    }

    /// The pool of an address in use, which may be a deleted pool in its grace period.
    pub(super) fn holding_pool<'a>(
        &'a self,
        table: &'a AddressTable,
        address: IpAddr,
        state: &'a AddressState,
    ) -> Option<&'a PoolName> {
        table.pool_of(address).or_else(|| {
            state
                .source_pool()
                .filter(|pool| self.deleted.contains_key(*pool))
        })
    }

    /// A pool's quarantine period, or the default.
    pub(crate) fn quarantine(&self, pool: Option<&PoolName>) -> Duration {
        pool.and_then(|pool| self.get(pool))
            .map_or(DEFAULT_QUARANTINE, |pool| pool.spec.quarantine)
    }

    /// The names of a pool's advertisements, or `None` if the pool is missing or unreadable.
    pub(crate) fn advertisements(&self, pool: &PoolName) -> Option<&Arc<[String]>> {
        self.get(pool)
            .filter(|pool| pool.unreadable.is_none())
            .map(|pool| &pool.spec.advertisements)
    }

    /// Whether addresses are probed for conflicts before first use. True for a missing pool.
    pub(crate) fn detects_conflicts(&self, pool: &PoolName) -> bool {
        self.get(pool).is_none_or(|pool| pool.spec.detects_conflicts)
    }

    fn vacancies(&self, family: Family) -> &BTreeSet<Rank> {
        match family {
            Family::V4 => &self.vacant_v4,
            Family::V6 => &self.vacant_v6,
        }
    }

    /// Adds a pool to the search order.
    fn rank(&mut self, name: &PoolName) {
        let Some(pool) = self.by_name.get(name) else {
            return;
        };
        let spec = &pool.spec;
        let rank = Rank::of(pool);
        if !spec.auto_assign {
            return;
        }
        if spec.allocation.is_pinned() {
            self.restricted.insert(rank);
            return;
        }
        if spec.allocation.max_per_namespace.is_some() {
            self.open_with_quota.insert(rank.clone());
        }
        self.open.insert(rank);
    }

    /// Removes a pool from the search order.
    fn unrank(&mut self, name: &PoolName) {
        let Some(pool) = self.by_name.get(name) else {
            return;
        };
        let rank = Rank::of(pool);
        for ranks in [
            &mut self.restricted,
            &mut self.open,
            &mut self.open_with_quota,
            &mut self.vacant_v4,
            &mut self.vacant_v6,
        ] {
            ranks.remove(&rank);
        }
    }
}
