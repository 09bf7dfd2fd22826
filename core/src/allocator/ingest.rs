//! Passes new object versions, from watches and from API responses, to the components.
//!
//! The components are the IPAM (IP address management), which decides the allocation, and the reconcilers
//! `services`, `claims` and `pools`, which write it to the API server.
//!
//! A response can overtake the watch. For example, the controller updates a claim and then deletes it, and only
//! afterwards does the watch deliver the update. That event must not bring the claim back. The deletion therefore
//! leaves a *tombstone*, the claim's UID, and versions with that UID are ignored until the watch reports the
//! deletion too.

use std::net::IpAddr;
use std::sync::Arc;

use super::Allocator;
use super::ipam::Change;
use super::queue::Task;
use super::reconcile::claim::events;
use crate::k8s::object::{ResourceVersion, Uid};
use crate::k8s::service::ServiceKey;
use crate::resources::claim::Claim;
use crate::resources::pool::{Pool, PoolName};
use crate::resources::request::Service;
use crate::time::Time;

impl Allocator {
    /// Starts allocation once the initial lists are complete.
    pub(super) fn sync(&mut self, now: Time) {
        if self.ipam.is_synced() {
            return;
        }
        // A Service that stopped being a LoadBalancer while no leader ran may still need cleanup. Look for those.
        self.queue.push(Task::CleanupSweep);
        // Claims may name pools that no longer exist. Each such pool has until `end` to be recreated.
        for (pool, end) in self.ipam.sync(now) {
            self.queue.schedule(Task::DeletedPoolTimeout(pool), end);
        }
    }

    pub(super) fn apply_pool(&mut self, pool: Pool) {
        let name = pool.name.clone();
        let has_changed = self.ipam.apply_pool(pool);
        self.pools.observe(name, has_changed, &mut self.queue);
    }

    pub(super) fn delete_pool(&mut self, name: PoolName, now: Time) {
        self.pools.remove(&name);
        if let Some(end) = self.ipam.remove_pool(&name, now) {
            self.queue.schedule(Task::DeletedPoolTimeout(name), end);
        }
    }

    /// Stores a Service, unless this version or a newer one is known.
    pub(super) fn apply_service(&mut self, mut service: Service) {
        let known = self.ipam.services().get(&service.key).map(|entry| &entry.service);
        if known.is_some_and(|known| {
            known.uid == service.uid && is_stale(&service.resource_version, &known.resource_version)
        }) {
            return;
        }
        // If a pool follows the LAN's IPv6 prefix, move the requested addresses into the current prefix.
        self.ipam.translate_request(&mut service);
        let table = self.ipam.table();
        let known = self.ipam.services().get(&service.key).map(|entry| &entry.service);
        if known.is_some_and(|known| known.uid == service.uid && known.request != service.request) {
            // Retry rejected writes of the Service's claims at once, because the edit may have fixed the cause.
            for address in table.addresses_of(&service.key) {
                self.claims.desired_changed(address);
            }
        }
        self.services.observe(known, &service, table, &mut self.queue);
        self.ipam.apply_service(service);
        self.enqueue_changes();
    }

    pub(super) fn delete_service(&mut self, key: &ServiceKey) {
        self.services.remove(key, &self.ipam, &mut self.queue);
        self.ipam.remove_service(key);
        self.enqueue_changes();
    }

    /// Stores a claim from the watch, and notes whether the watch has reached the newest known version.
    pub(super) fn apply_watched_claim(&mut self, claim: Claim) {
        let address = claim.spec.address;
        let version = claim.resource_version.clone();
        self.apply_claim(claim);
        if self.claim_version(address) == Some(&version) {
            self.claims.watch_caught_up(address, &mut self.queue);
        }
    }

    /// Stores a claim that a direct read returned, which may be ahead of the watch.
    pub(super) fn apply_read_claim(&mut self, claim: Claim) {
        let address = claim.spec.address;
        let before = self.claim_version(address).cloned();
        self.apply_claim(claim);
        if self.claim_version(address) != before.as_ref() {
            // The watch lags, so this replica may be a deposed leader with an outdated view of the Services. It must
            // not release the address until the watch has delivered this version too.
            self.claims.await_watch(address);
        }
    }

    /// Stores a claim, unless it was deleted, or this version or a newer one is known.
    pub(super) fn apply_claim(&mut self, claim: Claim) {
        let address = claim.spec.address;
        let known = self.ipam.claim(address).filter(|known| known.uid == claim.uid);
        let is_known = known.is_some_and(|known| is_stale(&claim.resource_version, &known.resource_version));
        let is_deleted = self.claims.check_tombstone(address, &claim.uid);
        if !is_deleted && !is_known {
            self.replace_claim(address, Some(claim));
        }
    }

    /// Removes a claim that the watch reports as deleted, unless `uid` shows that the stored claim is a different
    /// one.
    pub(super) fn delete_watched_claim(&mut self, address: IpAddr, uid: Option<&Uid>) {
        self.claims.remove_tombstone(address);
        if self.matching_claim_uid(address, uid).is_some() {
            self.replace_claim(address, None);
        }
    }

    /// Removes a claim that an API response reports as gone, unless the watch did so first.
    pub(super) fn delete_missing_claim(&mut self, address: IpAddr, uid: Option<&Uid>) {
        if let Some(uid) = self.matching_claim_uid(address, uid).cloned() {
            self.claims.add_tombstone(address, uid);
            self.replace_claim(address, None);
        }
    }

    /// Stores a new version of a claim, or its deletion, and notifies every component.
    fn replace_claim(&mut self, address: IpAddr, claim: Option<Claim>) {
        self.queue.push(Task::Claim(address));
        let claim = claim.map(Arc::new);
        let previous = self
            .ipam
            .table()
            .get(address)
            .and_then(|state| state.claim.clone());
        let before = previous.as_deref();
        let after = claim.as_deref();
        self.pools.observe_claim(before, after, &mut self.queue);
        // Publish an Event if the status shows a new address conflict. Conflicts that exist at startup were already
        // reported by the previous leader.
        if self.ipam.is_synced()
            && let Some(after) = after
        {
            events::report_conflict(before, after, || self.pools.node_with(address), &mut self.queue);
        }
        if before.map(|claim| &claim.spec) == after.map(|claim| &claim.spec) {
            self.ipam.set_claim_status(address, claim);
            return;
        }

        let affected = self.ipam.set_claim(address, claim.as_ref());
        self.enqueue_changes();
        self.claims.observe(address, before, self.ipam.table());
        // A Service that is deleted or changes its type leaves the watch. Its entry in the claim may then be the last
        // trace of it. When that entry goes, `track_if_departed` queues a read of the Service, to find out whether it
        // needs cleanup.
        for holder in before.into_iter().flat_map(|claim| &claim.spec.holders) {
            if after.is_none_or(|claim| !claim.names(&holder.service)) {
                self.services
                    .track_if_departed(&holder.service, &self.ipam, &mut self.queue);
            }
        }
        for key in &affected {
            self.services
                .claim_changed(key, self.ipam.table(), &mut self.queue);
        }
    }

    fn claim_version(&self, address: IpAddr) -> Option<&ResourceVersion> {
        self.ipam.claim(address).map(|claim| &claim.resource_version)
    }

    /// The UID of the stored claim, if it equals `expected`. Without `expected`, any stored claim matches.
    fn matching_claim_uid(&self, address: IpAddr, expected: Option<&Uid>) -> Option<&Uid> {
        let uid = &self.ipam.claim(address)?.uid;
        expected.is_none_or(|expected| expected == uid).then_some(uid)
    }

    /// Queues work for the changes that [`Ipam`](super::Ipam) has recorded. Call this after each update of the
    /// allocation that can record a change.
    pub(super) fn enqueue_changes(&mut self) {
        for change in self.ipam.drain_changes() {
            match change {
                Change::Service(key) => self.queue.push(Task::Service(key)),
                Change::Address(address) => self.queue.push(Task::Claim(address)),
                Change::Pool(name) => self.queue.push(Task::Pool(name)),
                // `desired_changed` lets a rejected write be retried at once, because its content is new.
                Change::Decision(key) => {
                    self.services.desired_changed(&key);
                    self.queue.push(Task::Service(key));
                }
                // These two start a time limit. In the first, a Service waits for its pool to be restored. In the
                // second, an edit has made it incompatible with the Services that share its address, and it waits for
                // them to get the same edit.
                Change::AwaitsPool(key) => self.queue.push(Task::RestoreTimeout(key)),
                Change::AwaitsSharers(key, end) => {
                    self.queue.schedule(Task::SharingConflictTimeout(key), end);
                }
                Change::Holders(address) => self.claims.desired_changed(address),
                Change::Freed(address) => self.claims.remove(address),
            }
        }
    }
}

fn is_stale(version: &ResourceVersion, known: &ResourceVersion) -> bool {
    version == known || version.is_older_than(known)
}
