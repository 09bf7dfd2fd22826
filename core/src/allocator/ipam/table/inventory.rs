//! The free list and usage counters of one pool.

use std::collections::BTreeMap;

use super::address::Bucket;
use crate::net::address::Family;
use crate::resources::pool::free::FreeList;
use crate::resources::pool::layout::PoolAddresses;
use crate::resources::pool::order::Order;
use crate::resources::pool::{Capacity, PoolName};

/// The free and used addresses of one pool.
#[derive(Clone, Debug, Default)]
pub(super) struct Inventory {
    pub(super) free: FreeList,
    /// The position of each address in allocation order.
    pub(super) order: Order,
    v4: Counts,
    v6: Counts,
    /// How many addresses each namespace holds, if the pool has a quota.
    by_namespace: BTreeMap<String, u32>,
}

/// The pool and counter that an address counts toward.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Charge {
    pub(super) pool: PoolName,
    pub(super) bucket: Bucket,
    /// Whether automatic allocation could use the address if it were free.
    pub(super) is_auto_assignable: bool,
}

/// Whether an address enters or leaves a counter or an index.
#[derive(Clone, Copy, Debug)]
pub(super) enum Adjustment {
    Add,
    Remove,
}

/// Addresses in use of one pool and family.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    /// The addresses that automatic allocation can use.
    covered: u128,
    /// How many of the `covered` addresses are not free.
    used: u128,
    assigned: u128,
    reserved: u128,
    quarantined: u128,
}

impl Inventory {
    /// The inventory of an unused pool.
    pub(super) fn of(pool_addresses: &PoolAddresses) -> Self {
        let counts = |family| Counts {
            covered: pool_addresses.count_automatic(family),
            ..Counts::default()
        };
        Self {
            free: FreeList::of(pool_addresses),
            order: Order::of(pool_addresses),
            v4: counts(Family::V4),
            v6: counts(Family::V6),
            by_namespace: BTreeMap::new(),
        }
    }

    /// Adds an address to the counters, or subtracts it.
    pub(super) fn charge(&mut self, family: Family, charge: &Charge, adjustment: Adjustment) {
        let counts = match family {
            Family::V4 => &mut self.v4,
            Family::V6 => &mut self.v6,
        };
        counts.charge(charge, adjustment);
    }

    /// Increments or decrements a namespace's usage.
    pub(super) fn charge_namespace(&mut self, namespace: &str, adjustment: Adjustment) {
        let count = self.by_namespace.entry(namespace.to_owned()).or_default();
        *count = match adjustment {
            Adjustment::Add => count.saturating_add(1),
            Adjustment::Remove => count.saturating_sub(1),
        };
        if *count == 0 {
            self.by_namespace.remove(namespace);
        }
    }

    /// How many addresses a namespace holds; counted only where there is a quota.
    pub(super) fn held_by(&self, namespace: &str) -> u32 {
        self.by_namespace.get(namespace).copied().unwrap_or_default()
    }

    /// The number of unused IPv4 and IPv6 addresses.
    pub(super) fn unused(&self) -> (u128, u128) {
        (self.v4.unused(), self.v6.unused())
    }

    /// Whether automatic allocation can use any address of this family, free or not.
    pub(super) fn covers(&self, family: Family) -> bool {
        match family {
            Family::V4 => self.v4.covered > 0,
            Family::V6 => self.v6.covered > 0,
        }
    }

    /// The counts for the pool's status, given the available addresses per family.
    pub(super) fn capacity(&self, available_v4: u128, available_v6: u128) -> (Capacity, Capacity) {
        (self.v4.capacity(available_v4), self.v6.capacity(available_v6))
    }
}

impl Counts {
    fn unused(self) -> u128 {
        self.covered.saturating_sub(self.used)
    }

    fn charge(&mut self, charge: &Charge, adjustment: Adjustment) {
        let step = |count: &mut u128| {
            *count = match adjustment {
                Adjustment::Add => count.saturating_add(1),
                Adjustment::Remove => count.saturating_sub(1),
            };
        };
        match charge.bucket {
            Bucket::Assigned => step(&mut self.assigned),
            Bucket::Reserved => step(&mut self.reserved),
            Bucket::Quarantined => step(&mut self.quarantined),
        }
        if charge.is_auto_assignable {
            step(&mut self.used);
        }
    }

    fn capacity(self, available: u128) -> Capacity {
        let cap = |count: u128| i64::try_from(count).unwrap_or(i64::MAX);
        let total = available
            .saturating_add(self.assigned)
            .saturating_add(self.reserved)
            .saturating_add(self.quarantined);
        Capacity {
            total: cap(total),
            assigned: cap(self.assigned),
            reserved: cap(self.reserved),
            quarantined: cap(self.quarantined),
            available: cap(available),
        }
    }
}
