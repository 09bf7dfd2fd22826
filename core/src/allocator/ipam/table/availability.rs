//! Queries for what a pool can allocate: free addresses, shareable addresses, quotas and counts.

use std::net::IpAddr;

use super::AddressTable;
use super::sharing_index::Requester;
use crate::k8s::service::ServiceKey;
use crate::net::address::Family;
use crate::resources::pool::layout::PoolAddresses;
use crate::resources::pool::{Capacity, PoolName};

impl AddressTable {
    /// The lowest free address of a pool, in the order of its entries.
    pub(crate) fn first_free(&mut self, pool: &PoolName, family: Family) -> Option<IpAddr> {
        let pool_addresses = self.layout.pool_addresses(pool)?;
        let inventory = self.inventories.get_mut(pool)?;
        inventory.free.first(pool_addresses, family)
    }

    /// The first address of a pool, in allocation order, that the Service may join and that passes
    /// `test`.
    pub(crate) fn first_shared(
        &self,
        pool: &PoolName,
        family: Family,
        requester: Requester<'_>,
        test: impl Fn(IpAddr) -> bool,
    ) -> Option<IpAddr> {
        let pool_addresses = self.layout.pool_addresses(pool)?;
        let order = &self.inventories.get(pool)?.order;
        // The sharing index identifies an address by its position in the pool's allocation order.
        let mut from = 0;
        loop {
            let (found, steps) = self
                .sharers
                .first(pool, family, requester, pool_addresses.sharing, from);
            self.steps.set(self.steps.get() + steps);
            let position = found?;
            let address = order.address_at(family, position)?;
            if test(address) {
                return Some(address);
            }
            from = position.checked_add(1)?;
        }
    }

    /// The total number of steps spent searching for addresses to share.
    pub(crate) fn steps(&self) -> u64 {
        self.steps.get()
    }

    /// The namespace's usage and limit, or `None` without a quota.
    pub(crate) fn quota_usage(&self, pool: &PoolName, namespace: &str) -> Option<(u32, u32)> {
        let limit = self.layout.pool_addresses(pool)?.quota?;
        let used = self.inventories.get(pool)?.held_by(namespace);
        Some((used, limit))
    }

    /// Like [`Self::quota_usage`] for the namespace of the Service `except`. The usage omits each address whose only
    /// user in that namespace is `except`, which may be about to give it up.
    pub(crate) fn quota_usage_of_others(&self, pool: &PoolName, except: &ServiceKey) -> Option<(u32, u32)> {
        let (all, limit) = self.quota_usage(pool, except.namespace())?;
        let own = self.by_service.of(except).filter(|address| {
            self.states.get(address).is_some_and(|state| {
                state.users().any(|user| user == except)
                    && !state.is_shared_in_namespace(except)
                    && self.pool_of(*address) == Some(pool)
            })
        });
        let own = u32::try_from(own.count()).unwrap_or(u32::MAX);
        Some((all.saturating_sub(own), limit))
    }

    /// Whether `wanted` addresses would exceed the quota of the Service's namespace.
    pub(crate) fn is_over_quota(&self, pool: &PoolName, key: &ServiceKey, wanted: u32) -> bool {
        let quota = self.quota_usage_of_others(pool, key);
        quota.is_some_and(|(others, limit)| others.saturating_add(wanted) > limit)
    }

    /// How many more addresses of a pool a namespace may hold.
    pub(crate) fn quota_left(&self, pool: &PoolName, namespace: &str) -> u32 {
        let Some(limit) = self.layout.pool_addresses(pool).and_then(|pool| pool.quota) else {
            return u32::MAX;
        };
        let inventory = self.inventories.get(pool);
        limit.saturating_sub(inventory.map_or(0, |inventory| inventory.held_by(namespace)))
    }

    /// The number of IPv4 and IPv6 addresses that a pool can allocate now.
    pub(crate) fn available(&self, pool: &PoolName) -> (u128, u128) {
        // A frozen pool allocates nothing, because its spec is invalid.
        let is_frozen = self
            .layout
            .pool_addresses(pool)
            .is_none_or(PoolAddresses::is_frozen);
        match self.inventories.get(pool) {
            Some(inventory) if !is_frozen => inventory.unused(),
            Some(_) | None => (0, 0),
        }
    }

    /// Whether a pool covers any address of a family, free or not.
    pub(crate) fn covers_any(&self, pool: &PoolName, family: Family) -> bool {
        let inventory = self.inventories.get(pool);
        inventory.is_some_and(|inventory| inventory.covers(family))
    }

    /// The counts of a pool, IPv4 and IPv6.
    pub(crate) fn capacity(&self, pool: &PoolName) -> (Capacity, Capacity) {
        let Some(inventory) = self.inventories.get(pool) else {
            return Default::default();
        };
        let (available_v4, available_v6) = self.available(pool);
        inventory.capacity(available_v4, available_v6)
    }
}
