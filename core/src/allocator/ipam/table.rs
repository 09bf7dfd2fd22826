//! The allocation table: every address in use, with derived indexes, free lists and counts.
//!
//! Addresses change through [`AddressTable::update`], which maintains the derived data incrementally.
//! Only a pool change requires a full scan.
//!
//! To see what an update has changed, the table takes a *summary* of the address before and after it. The summary has
//! everything that the derived data depends on. That includes the *charge*: the pool and the counter, such as
//! "assigned", under which the address is counted. It also includes the `Offer`, with the sharing terms on which
//! another Service may share the address.
//!
//! For example, an update makes a Service the first holder of a free address. The table compares the summaries from
//! before and after, takes the address off the free list, and counts it as assigned. It also marks the address and its
//! pool *dirty*, so that the caller rechecks the objects that depend on them.
//!
//! [Glossary](crate::glossary): holder, sharing terms.

pub(crate) mod address;
mod availability;
mod by_service;
pub(super) mod excluded;
mod external;
mod inventory;
mod reindex;
pub(super) mod sharing_index;
mod status_index;
mod summary;
mod withheld;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::allocator::registry::Registry;
use crate::k8s::service::ServiceKey;
use crate::resources::pool::PoolName;
use crate::resources::pool::layout::Layout;
use crate::util::small::SmallSet;
use address::AddressState;
use by_service::ByService;
use excluded::Exclusion;
use inventory::{Adjustment, Inventory};
use sharing_index::SharingIndex;
use status_index::StatusIndex;
use withheld::WithheldAddresses;

/// Every address in use.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddressTable {
    /// Which address belongs to which pool.
    layout: Layout,
    states: Registry<IpAddr, AddressState>,
    in_status: StatusIndex,
    /// The addresses that automatic allocation must skip even without a claim, such as one that a pending Service
    /// requests.
    withheld: WithheldAddresses,
    /// The Services that have each address in `spec.externalIPs`.
    external: BTreeMap<IpAddr, SmallSet<ServiceKey>>,
    /// The addresses that have a use outside Services, such as a control plane VIP.
    excluded: BTreeSet<(IpAddr, Exclusion)>,
    /// The addresses that each Service holds or held last.
    by_service: ByService,
    /// The addresses that an AddressClaim reserves for each Service.
    reservations: ByService,
    /// Each pool's free list and counters.
    inventories: BTreeMap<PoolName, Inventory>,
    /// The addresses that have an offer, by sharing key.
    sharers: SharingIndex,
    /// The steps spent searching for addresses to share, for metrics. A `Cell`, because searches take `&self`.
    steps: Cell<u64>,
    dirty: Dirty,
}

/// The changes since the last [`AddressTable::take_dirty`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Dirty {
    /// Pools whose counts may have changed.
    pub(crate) pools: BTreeSet<PoolName>,
    /// Namespaces that hold more or fewer addresses of a pool with a quota.
    pub(crate) quotas: BTreeSet<(PoolName, Arc<str>)>,
    /// Sharing keys whose joinable addresses changed.
    pub(crate) keys: BTreeSet<String>,
    /// Addresses whose state changed.
    pub(crate) addresses: BTreeSet<IpAddr>,
}

impl AddressTable {
    /// Which address belongs to which pool.
    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Replaces the layout and rebuilds the derived data with a full scan.
    pub(super) fn set_layout(&mut self, layout: Layout) {
        self.inventories = layout
            .shares()
            .map(|(name, pool_addresses)| (name.clone(), Inventory::of(pool_addresses)))
            .collect();
        self.layout = layout;
        self.sharers.clear();
        // Count each address in use toward its pool and its namespaces' quotas. The states are moved out meanwhile,
        // because the loop borrows `self` mutably.
        let states = std::mem::take(&mut self.states);
        for (address, state) in states.iter() {
            self.take_from_free_list(*address);
            let charge = self.charge_of(*address, state);
            self.charge_namespaces(
                charge.as_ref(),
                &self.namespaces(state, charge.as_ref()),
                Adjustment::Add,
            );
            self.charge(*address, charge, Adjustment::Add);
            self.index_offer(*address, self.offer_of(*address, state).as_ref(), Adjustment::Add);
        }
        self.states = states;
        // An address without a state is also taken if it is in a Service's status, or is withheld.
        let known = self.in_status.addresses().chain(self.withheld.addresses());
        let unclaimed: BTreeSet<IpAddr> = known
            .filter(|address| !self.states.contains_key(address))
            .collect();
        for address in unclaimed {
            self.take_from_free_list(address);
            self.charge(address, self.charge_of_unclaimed(address), Adjustment::Add);
        }
    }

    /// Replaces the addresses that are withheld from automatic allocation for a Service.
    pub(super) fn withhold(&mut self, service: &ServiceKey, addresses: SmallSet<IpAddr>) {
        let added_or_removed = self.withheld.replace(service, addresses);
        for address in added_or_removed {
            if self.states.contains_key(&address) || self.in_status.contains(address) {
                continue;
            }
            // The address is not marked dirty. That would requeue the Service that waits for it, and requeuing
            // calls this function again, in an endless loop.
            let charge = self.charge_of_unclaimed(address);
            if self.withheld.contains(address) {
                self.take_from_free_list(address);
                self.charge(address, charge, Adjustment::Add);
            } else {
                self.return_to_free_list(address);
                self.charge(address, charge, Adjustment::Remove);
            }
        }
    }

    /// Records the addresses in a Service's status, which are not allocated to other Services. `is_foreign` means
    /// that the Service belongs to another load balancer.
    pub(super) fn update_status(
        &mut self,
        service: &ServiceKey,
        is_foreign: bool,
        before: &SmallSet<IpAddr>,
        after: &SmallSet<IpAddr>,
    ) {
        let either: SmallSet<IpAddr> = before.iter().chain(after).copied().collect();
        for address in &either {
            // Skip the comparison for an address that is allocated and cannot be shared. Its summary does not depend
            // on any Service's status.
            let may_matter = self.depends_on_status(*address);
            let summary = may_matter.then(|| self.summary(*address));
            if after.contains(address) {
                self.in_status.add(*address, service, is_foreign);
            } else {
                self.in_status.remove(*address, service);
            }
            if let Some(summary) = summary {
                let new_summary = self.summary(*address);
                if summary != new_summary {
                    self.reindex(*address, summary, new_summary);
                }
            }
        }
    }

    /// The Services that have each address in their status.
    pub(crate) fn in_status(&self) -> &StatusIndex {
        &self.in_status
    }

    pub(crate) fn get(&self, address: IpAddr) -> Option<&AddressState> {
        self.states.get(&address)
    }

    /// How many addresses are in use.
    pub(crate) fn len(&self) -> usize {
        self.states.len()
    }

    /// Every address in use.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (IpAddr, &AddressState)> {
        self.states.iter().map(|(address, state)| (*address, state))
    }

    /// The addresses that a Service was granted, or whose claims list it as a holder or as the last holder.
    pub(crate) fn addresses_of(&self, key: &ServiceKey) -> impl Iterator<Item = IpAddr> + use<'_> {
        self.by_service.of(key)
    }

    /// Modifies the state of an address, creating it if necessary and removing it once it is free.
    ///
    /// The address is marked dirty only if its summary changed.
    pub(super) fn update<T>(&mut self, address: IpAddr, change: impl FnOnce(&mut AddressState) -> T) -> T {
        let before = self.summary(address);
        let state = self.states.get_or_default(&address);
        let result = change(state);
        if state.is_free() {
            self.states.remove(&address);
        }
        let after = self.summary(address);
        if before != after {
            self.reindex(address, before, after);
        }
        result
    }

    /// Pins or unpins an address in use. Returns whether it became free.
    ///
    /// An address is pinned while it is uncertain whether its claim exists on the API server. It then stays in use
    /// even without holders or a known claim.
    pub(crate) fn set_pinned(&mut self, address: IpAddr, is_pinned: bool) -> bool {
        let Some(state) = self.states.get_mut(&address) else {
            return false;
        };
        state.is_pinned = is_pinned;
        let is_free = state.is_free();
        if is_free {
            // The empty update removes the address and updates the indexes.
            self.update(address, |_| ());
        }
        is_free
    }

    /// The pool that contains an address.
    ///
    /// A typo in a pool must not take addresses from Services. An allocated address therefore stays in its pool if an
    /// invalid entry there may have been meant to cover it.
    pub(crate) fn pool_of(&self, address: IpAddr) -> Option<&PoolName> {
        if let Some(pool) = self.layout.pool_of(address) {
            return Some(pool);
        }
        let state = self.states.get(&address)?;
        self.pool_with_invalid_entry(address, state)
    }

    /// The pools that have an address with this sharing key.
    pub(super) fn pools_of_key(&self, key: &str) -> impl Iterator<Item = &PoolName> {
        self.sharers.pools(key)
    }

    /// Marks a pool dirty, to recheck its pending Services.
    pub(super) fn mark_pool_dirty(&mut self, pool: &PoolName) {
        self.dirty.pools.insert(pool.clone());
    }

    /// Marks a sharing key dirty, to recheck its pending Services.
    pub(super) fn mark_sharing_key_dirty(&mut self, key: &str) {
        self.dirty.keys.insert(key.to_owned());
    }

    /// The addresses reserved for a Service.
    pub(crate) fn reserved_for(&self, key: &ServiceKey) -> impl Iterator<Item = IpAddr> + '_ {
        self.reservations.of(key)
    }

    /// Takes the changes since the last call.
    pub(super) fn take_dirty(&mut self) -> Dirty {
        std::mem::take(&mut self.dirty)
    }
}

#[cfg(test)]
mod tests;
