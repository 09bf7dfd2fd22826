//! Updates the table's indexes, free lists and counters when one address changes.
//!
//! A [`Charge`] names the pool counter that the address counts toward, and an [`Offer`] states the terms on which
//! another Service may share it. An update removes the old value of each, and adds the new one.
//!
//! A [`Summary`] is a snapshot of those values for one address. For example, when a claim loses its last Service,
//! the charge changes from "assigned" to "quarantined", and the namespace's quota usage drops by one. Each change
//! is noted in `dirty`, so that the pending Services that it may unblock are rechecked.

use std::net::IpAddr;
use std::sync::Arc;

use super::AddressTable;
use super::inventory::{Adjustment, Charge};
use super::sharing_index::Offer;
use super::summary::Summary;
use crate::net::address::Family;
use crate::util::small::SmallSet;

impl AddressTable {
    /// Applies the difference between two summaries of an address. A free address has no summary.
    pub(super) fn reindex(&mut self, address: IpAddr, before: Option<Summary>, after: Option<Summary>) {
        match (&before, &after) {
            (None, Some(_)) => self.take_from_free_list(address),
            (Some(_), None) => self.return_to_free_list(address),
            (Some(_), Some(_)) | (None, None) => {}
        }
        let before = before.unwrap_or_default();
        let after = after.unwrap_or_default();
        self.charge_namespaces(before.charge.as_ref(), &before.namespaces, Adjustment::Remove);
        self.charge_namespaces(after.charge.as_ref(), &after.namespaces, Adjustment::Add);
        if before.offer != after.offer {
            self.index_offer(address, before.offer.as_ref(), Adjustment::Remove);
            self.index_offer(address, after.offer.as_ref(), Adjustment::Add);
        }
        self.by_service
            .replace(address, &before.services, &after.services);
        // The beneficiaries are the Services that the address is reserved for.
        self.reservations
            .replace(address, &before.beneficiaries, &after.beneficiaries);
        if before.charge != after.charge {
            self.charge(address, before.charge, Adjustment::Remove);
            self.charge(address, after.charge, Adjustment::Add);
        }
        self.dirty.addresses.insert(address);
    }

    /// Adds an address to the counters, or subtracts it.
    pub(super) fn charge(&mut self, address: IpAddr, charge: Option<Charge>, adjustment: Adjustment) {
        let Some(charge) = charge else {
            return;
        };
        if let Some(inventory) = self.inventories.get_mut(&charge.pool) {
            inventory.charge(Family::of(address), &charge, adjustment);
        }
        self.dirty.pools.insert(charge.pool);
    }

    /// Increments or decrements the usage of each namespace.
    pub(super) fn charge_namespaces(
        &mut self,
        charge: Option<&Charge>,
        namespaces: &SmallSet<Arc<str>>,
        adjustment: Adjustment,
    ) {
        let Some(pool) = charge.map(|charge| &charge.pool) else {
            return;
        };
        for namespace in namespaces {
            if let Some(inventory) = self.inventories.get_mut(pool) {
                inventory.charge_namespace(namespace, adjustment);
            }
            self.dirty.quotas.insert((pool.clone(), namespace.clone()));
        }
    }

    /// Adds an address to `sharers`, the index of addresses that can be shared, or removes it. The index identifies an
    /// address by its `number`, which is its position in the pool's allocation order.
    pub(super) fn index_offer(&mut self, address: IpAddr, offer: Option<&Offer>, adjustment: Adjustment) {
        if let Some(offer) = offer
            && let Some(pool) = self.layout.pool_of(address)
            && let Some(pool_addresses) = self.layout.pool_addresses(pool)
            && let Some(inventory) = self.inventories.get(pool)
            && let Some(number) = inventory.order.number_of(pool_addresses, address)
        {
            let family = Family::of(address);
            match adjustment {
                Adjustment::Add => self.sharers.insert(pool, family, number, offer),
                Adjustment::Remove => self.sharers.remove(pool, family, number, offer),
            }
            // Recheck the pending Services that have this sharing key.
            self.dirty.keys.insert(offer.key.clone());
        }
    }

    /// Removes an address from its pool's free list.
    pub(super) fn take_from_free_list(&mut self, address: IpAddr) {
        if let Some(pool) = self.layout.pool_of(address)
            && let Some(pool_addresses) = self.layout.pool_addresses(pool)
            && let Some(inventory) = self.inventories.get_mut(pool)
        {
            inventory.free.take(pool_addresses, address);
        }
    }

    /// Returns an address to its pool's free list.
    pub(super) fn return_to_free_list(&mut self, address: IpAddr) {
        if let Some(pool) = self.layout.pool_of(address)
            && let Some(pool_addresses) = self.layout.pool_addresses(pool)
            && let Some(inventory) = self.inventories.get_mut(pool)
        {
            inventory.free.give(pool_addresses, address);
            self.dirty.pools.insert(pool.clone());
        }
    }
}
