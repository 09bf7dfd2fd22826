//! A pool's free list.
//!
//! An entry is one CIDR or range in the pool's `spec.addresses`. Entries with a free address are indexed, so
//! finding the next free address does not slow down as the pool fills.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::net::address::Family;
use crate::net::address_set::AddressSet;
use crate::net::range::AddressRange;
use crate::resources::pool::layout::PoolAddresses;

/// The free addresses of one pool. Every method must be given the [`PoolAddresses`] that it was created from.
#[derive(Clone, Debug, Default)]
pub struct FreeList {
    set: AddressSet,
    /// Indexes of the IPv4 entries that have an address in `set`, even one that automatic allocation skips.
    v4: BTreeSet<usize>,
    /// The same index for the IPv6 entries.
    v6: BTreeSet<usize>,
}

impl FreeList {
    /// Starts with every address free, or with none if an invalid spec blocks new allocations.
    pub fn of(pool_addresses: &PoolAddresses) -> Self {
        if pool_addresses.is_frozen() {
            return Self::default();
        }
        let mut free = Self {
            set: pool_addresses.belongs().clone(),
            ..Self::default()
        };
        for (index, entry) in pool_addresses.entries.iter().enumerate() {
            free.reindex(index, *entry);
        }
        free
    }

    /// The first free address of a family: by the order of the entries, then the lowest.
    ///
    /// Addresses that automatic allocation skips, such as .0 with `avoidBuggyIPs`, are removed on the way, so that
    /// each is visited at most once.
    pub fn first(&mut self, pool_addresses: &PoolAddresses, family: Family) -> Option<IpAddr> {
        loop {
            let index = *self.indexes(family).first()?;
            let entry = *pool_addresses.entries.get(index)?;
            match self.set.first_in(entry) {
                Some(address) if !pool_addresses.skips(address) => return Some(address),
                Some(address) => self.set.remove(AddressRange::single(address)),
                None => {}
            }
            self.reindex(index, entry);
        }
    }

    /// Marks an address as used.
    pub fn take(&mut self, pool_addresses: &PoolAddresses, address: IpAddr) {
        self.set.remove(AddressRange::single(address));
        if let Some((index, entry)) = pool_addresses.entry_of(address) {
            self.reindex(index, entry);
        }
    }

    /// Marks an address as free, if the pool can allocate it.
    pub fn give(&mut self, pool_addresses: &PoolAddresses, address: IpAddr) {
        if let Some((index, entry)) = pool_addresses.entry_of(address)
            && pool_addresses.can_allocate(address)
        {
            self.set.insert(AddressRange::single(address));
            self.reindex(index, entry);
        }
    }

    /// Records whether the entry at `index` still has a free address.
    fn reindex(&mut self, index: usize, entry: AddressRange) {
        let has_any = self.set.first_in(entry).is_some();
        let indexes = self.indexes(entry.family());
        if has_any {
            indexes.insert(index);
        } else {
            indexes.remove(&index);
        }
    }

    fn indexes(&mut self, family: Family) -> &mut BTreeSet<usize> {
        match family {
            Family::V4 => &mut self.v4,
            Family::V6 => &mut self.v6,
        }
    }
}
