//! IP address management: decides which Service gets which address.
//!
//! The inputs are Services, pools, namespace labels and claims. The outputs are a decision per
//! Service and a list of [`Change`]s. API calls, retries and the work queue are unknown here.
//!
//! An input that may affect a Service *requeues* it. [`Ipam::step`] then decides one queued Service at a time, and
//! commits the decision to the address table.
//!
//! | Term | Meaning |
//! |---|---|
//! | layout | Which address belongs to which pool |
//! | holder | A Service that an address is allocated to |
//! | terms | A Service's sharing key, ports, traffic policy and pod selector, which decide whether it can share |
//! | hints | A Service's `spec.externalIPs`, and the annotation that records its addresses for backups |
//! | withheld | Skipped by automatic allocation, because a Service asks for the address |
//!
//! For example, Service B is pending because its pool is full. Then a claim in that pool is deleted, and the
//! table marks the pool as dirty. The next step requeues B, decides that B gets the free address, and records
//! [`Change::Decision`] and [`Change::Address`]. The reconcilers react by writing a claim and B's status.

mod advertisements;
mod claims;
mod conflicts;
pub(super) mod decide;
mod decision_queue;
mod pending;
mod pools;
mod prefixes;
mod renumbering;
mod requeue;
mod requirements;
mod restore;
pub(super) mod service;
mod sharing_grace;
mod swaps;
pub(super) mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::registry::Registry;
use crate::k8s::object::ResourceVersion;
use crate::k8s::selector::Labels;
use crate::k8s::service::ServiceKey;
use crate::resources::hints::ServiceHints;
use crate::resources::pool::config::PoolConfig;
use crate::resources::pool::prefix::PrefixMode;
use crate::resources::pool::{Pool, PoolName};
use crate::resources::request::Service;
use crate::resources::selection::ServiceSelectors;
use crate::time::{Now, Time};
use crate::util::small::SmallSet;
use advertisements::Advertisements;
use conflicts::ConflictedAddresses;
use decide::requested::{Stage, addresses_to_withhold};
use decide::sharing::Neighbors;
use decide::{Inputs, decide};
use decision_queue::DecisionQueue;
use pending::PendingServices;
use pools::Pools;
use prefixes::Prefixes;
use restore::RestoredClaims;
use service::{Decision, ServiceEntry, StatusAddresses};
use sharing_grace::{PreviousTerms, SharingGrace};
use swaps::Swaps;
use table::AddressTable;
use table::address::AddressState;
use table::excluded::Exclusion;

/// The capacity that the list of changes keeps after a burst.
const RETAINED_CHANGES: usize = 64;

/// The allocation state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ipam {
    /// Whether the initial lists are complete. No decision is made before that.
    is_synced: bool,
    /// Whether the layout has been compiled at least once.
    has_layout: bool,
    /// The pools changed since the layout was compiled.
    is_layout_stale: bool,
    services: Registry<ServiceKey, ServiceEntry>,
    namespaces: BTreeMap<String, Labels>,
    pools: Pools,
    advertisements: Advertisements,
    /// The current IPv6 prefixes of the pools with `followPrefix`.
    prefixes: Prefixes,
    /// Every address in use, and each pool's free list.
    table: AddressTable,
    /// The addresses that hosts outside the cluster use.
    conflicted: ConflictedAddresses,
    /// The claims that were recreated from a backup, and wait for their Services and pools.
    restored: RestoredClaims,
    /// The holders that keep a shared address for a while, although an edit made their terms conflict.
    sharing_grace: SharingGrace,
    /// The Services that wait for each other's addresses.
    swaps: Swaps,
    /// The Services that are queued for a decision.
    undecided: DecisionQueue,
    /// The Services whose last decision left them waiting for an address.
    pending: PendingServices,
    /// The pools and namespaces whose quota usage changed. The Services that were refused for these quotas may need a
    /// new message.
    changed_quotas: BTreeSet<(PoolName, Arc<str>)>,
    changes: Vec<Change>,
    decision_count: u64,
}

/// A change that may affect the desired state of an object.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// The Service, or an address in its status, changed.
    Service(ServiceKey),
    /// The Service has a different decision.
    Decision(ServiceKey),
    /// The Service was restored from a backup before its pool, and waits for that pool. The wait has a deadline, so
    /// the caller must schedule `expire_pool_wait`.
    AwaitsPool(ServiceKey),
    /// The Service shares an address, and an edit has made its terms conflict with those of the other holders. It
    /// keeps the address until this time, so that the user can edit the others to match.
    AwaitsSharers(ServiceKey, Time),
    /// A Service that is associated with the address changed.
    Address(IpAddr),
    /// The address has different holders or sharing terms.
    Holders(IpAddr),
    /// The address left the table.
    Freed(IpAddr),
    /// The pool's counts may have changed.
    Pool(PoolName),
}

impl Ipam {
    pub(super) fn is_synced(&self) -> bool {
        self.is_synced
    }

    pub(super) fn has_layout(&self) -> bool {
        self.has_layout
    }

    pub(super) fn services(&self) -> &Registry<ServiceKey, ServiceEntry> {
        &self.services
    }

    pub(super) fn pools(&self) -> &Pools {
        &self.pools
    }

    pub(super) fn table(&self) -> &AddressTable {
        &self.table
    }

    /// Whether a known Service has the address in its status.
    pub(super) fn has_in_status(&self, key: &ServiceKey, address: IpAddr) -> bool {
        self.services
            .get(key)
            .is_some_and(|entry| entry.has_in_status(address))
    }

    pub(super) fn decision_count(&self) -> u64 {
        self.decision_count
    }

    pub(super) fn object_count(&self) -> usize {
        self.services.len() + self.table.len() + self.pools.len()
    }

    /// Takes the changes that Service and claim updates, [`Self::unpin`] and [`Self::step`] recorded.
    pub(super) fn drain_changes(&mut self) -> impl Iterator<Item = Change> {
        self.changes.drain(..)
    }

    /// Enables decisions. Returns the missing pools that claims refer to, with the end of their grace period.
    pub(super) fn sync(&mut self, now: Time) -> BTreeMap<PoolName, Time> {
        self.is_synced = true;
        self.is_layout_stale = true;
        let mut missing = BTreeMap::new();
        // A claim may name a pool that does not exist. That pool gets a grace period, during which Services keep its
        // addresses. Two kinds of claim start no grace period:
        // - A reservation that no Service uses.
        // - A claim from a backup whose address is in no Service's status yet. During a grace period, the controller
        //   would write that address to the status, although its pool is missing.
        let is_unpublished_restore =
            |address| self.restored.contains(address) && !self.table.in_status().contains(address);
        let allocated = self
            .table
            .iter()
            .filter(|(address, state)| !state.is_idle_reservation() && !is_unpublished_restore(*address));
        for pool in allocated.filter_map(|(_, state)| state.source_pool()) {
            if !self.pools.contains(pool) {
                missing.insert(pool.clone(), self.pools.begin_grace(pool, now));
            }
        }
        missing
    }

    /// Stores or removes a namespace's labels, which affect the pools that admit its Services.
    pub(super) fn apply_namespace(&mut self, name: &str, labels: Option<Labels>) {
        if self.namespaces.get(name) == labels.as_ref() {
            return;
        }
        match labels {
            Some(labels) => self.namespaces.insert(name.to_owned(), labels),
            None => self.namespaces.remove(name),
        };
        self.requeue_matching(|key| key.namespace() == name);
    }

    /// Stops granting an address. Requeues every Service, which is acceptable because a cluster has at most two
    /// control plane VIPs.
    pub(super) fn exclude_control_plane_vip(&mut self, address: IpAddr) {
        if self.table.set_excluded(address, Exclusion::ControlPlaneVip, true) {
            self.requeue_matching(|_| true);
        }
    }

    /// Replaces the addresses of BGP routers and next hops. A change is rare, and requeues every Service.
    pub(super) fn set_bgp_addresses(&mut self, addresses: &BTreeSet<IpAddr>) {
        if self.table.set_bgp_addresses(addresses) {
            self.requeue_matching(|_| true);
        }
    }

    pub(super) fn configure_pool(&mut self, pool: &PoolName, config: PoolConfig) {
        let PoolConfig {
            prefix_mode,
            layer2_selectors,
        } = config;
        if let Some(mode) = prefix_mode {
            self.set_prefix_mode(pool, mode);
        }
        if let Some(entries) = layer2_selectors {
            self.is_layout_stale |= self.advertisements.set_layer2(pool, entries);
        }
    }

    pub(super) fn set_bgp_selectors(&mut self, advertisements: ServiceSelectors) {
        if self.advertisements.set_bgp(advertisements) {
            self.requeue_matching(|_| true);
        }
    }

    /// The advertisements that a claim should list for a Service. `recorded` is the claim's current list.
    pub(super) fn advertisements(
        &self,
        pool: &PoolName,
        service: &Service,
        recorded: &[String],
    ) -> Arc<[String]> {
        self.advertisements.of(&self.pools, pool, service, recorded)
    }

    /// Stores a pool. Returns whether the change may affect allocation.
    pub(super) fn apply_pool(&mut self, pool: Pool) -> bool {
        let has_changed = self.pools.apply(pool);
        self.is_layout_stale |= has_changed;
        has_changed
    }

    /// Removes a pool. Returns when to call [`Self::expire_pool`], if the pool existed.
    pub(super) fn remove_pool(&mut self, name: &PoolName, now: Time) -> Option<Time> {
        // Reset the pool to the default, in which it does not follow the LAN's IPv6 prefix.
        self.set_prefix_mode(name, PrefixMode::Written);
        self.advertisements.remove_pool(name);
        let end = self.pools.remove(name, now)?;
        self.is_layout_stale = true;
        Some(end)
    }

    /// Ends the grace period of a deleted pool, if it is over. Otherwise returns when to call again.
    pub(super) fn expire_pool(&mut self, name: &PoolName, now: Time) -> Option<Time> {
        self.is_layout_stale |= self.pools.end_grace(name, now);
        self.pools.grace_of(name)
    }

    /// Stores a new version of a Service.
    pub(super) fn apply_service(&mut self, service: Service) {
        let key = service.key.clone();
        let known = self.services.get_mut(&key);
        let before = known
            .as_ref()
            .map(|entry| StatusAddresses::of(&entry.service))
            .unwrap_or_default();
        let after = StatusAddresses::of(&service);
        if let Some(entry) = known.filter(|entry| entry.service.uid == service.uid) {
            let has_changed =
                entry.service.request != service.request || entry.service.status != service.status;
            // The decision still holds if the new version only publishes the granted addresses.
            let keeps_decision = has_changed && entry.is_unaffected_by_version(&service);
            entry.service = service;
            if keeps_decision {
                self.report_service(&key);
            } else if has_changed {
                self.requeue(&key);
            }
        } else {
            // The Service is new, or was recreated under the same name.
            if let Some(replaced) = self.services.insert(key.clone(), ServiceEntry::new(service)) {
                self.table
                    .set_external_ips(&key, &replaced.hints().external_ips, &[]);
            }
            self.requeue(&key);
        }
        if before != after {
            self.index_status(&key, &before, &after);
            // Suppose that another client edits a claim to name Service B instead of A. While only A's status has the
            // address, A remains the holder. Once the address leaves that status, the claim wins and A is dropped.
            for address in before.addresses.difference(&after.addresses) {
                self.drop_displaced(*address);
            }
        }
    }

    /// Stores the hints of a Service, unless a newer version of it is known.
    pub(super) fn apply_hints(
        &mut self,
        key: &ServiceKey,
        version: &ResourceVersion,
        mut hints: ServiceHints,
    ) {
        let Some(entry) = self.services.get_mut(key) else {
            return;
        };
        // The recorded IPv6 address may date from an earlier prefix of its pool.
        self.prefixes.translate_record(&entry.service, &mut hints);
        if *entry.hints() == hints || entry.service.resource_version != *version {
            return;
        }
        self.table
            .set_external_ips(key, &entry.hints().external_ips, &hints.external_ips);
        let changes_namespaces = entry.hints().sharing_namespaces != hints.sharing_namespaces;
        entry.set_hints(hints);
        self.requeue(key);
        if changes_namespaces {
            self.requeue_joiners_of(key);
        }
    }

    /// Whether the Service has an address annotation that is ignored until it is edited.
    pub(super) fn has_ignored_request(&self, key: &ServiceKey) -> bool {
        let entry = self.services.get(key);
        entry.is_some_and(|entry| entry.hints().has_ignored_request)
    }

    /// Removes a Service. Its addresses stay in use as long as their claims exist.
    pub(super) fn remove_service(&mut self, key: &ServiceKey) {
        let Some(entry) = self.services.remove(key) else {
            return;
        };
        self.index_status(
            key,
            &StatusAddresses::of(&entry.service),
            &StatusAddresses::default(),
        );
        self.undecided.remove(key);
        self.restored.stop_awaiting(key, &self.table);
        self.pending.remove(key);
        self.sharing_grace.remove(key);
        self.swaps.remove(key);
        self.prefixes.forget(key);
        self.table.withhold(key, SmallSet::default());
        self.table.set_external_ips(key, &entry.hints().external_ips, &[]);
        let addresses: SmallSet<IpAddr> = self.table.addresses_of(key).collect();
        for address in addresses {
            self.drop_holder(address, key);
            self.changes.push(Change::Address(address));
        }
    }

    /// Keeps an address from becoming free while its claim may or may not exist, as after a creation that timed out.
    pub(super) fn pin(&mut self, address: IpAddr) {
        self.table.set_pinned(address, true);
    }

    /// Undoes [`Self::pin`], which frees the address if nothing else keeps it in use.
    pub(super) fn unpin(&mut self, address: IpAddr) {
        let became_free = self.table.set_pinned(address, false);
        if became_free {
            self.changes.push(Change::Freed(address));
        }
    }

    /// If the pools changed, recompiles the layout, requeues every Service and returns true.
    ///
    /// The cost is linear in the number of objects, which is acceptable because pools rarely change.
    pub(super) fn update_layout(&mut self) -> bool {
        if !self.is_layout_stale {
            return false;
        }
        self.is_layout_stale = false;
        self.compile_layout();
        self.requeue_matching(|_| true);
        if !self.has_layout {
            self.has_layout = true;
            // At startup, load the claims' records of addresses that other hosts use, before any is allocated.
            self.restore_conflicts();
        }
        let names: Vec<PoolName> = self.pools.names().cloned().collect();
        for name in &names {
            self.update_vacancies(name);
        }
        true
    }

    /// Propagates table changes and makes at most one decision. Returns false when no work is left.
    pub(super) fn step(&mut self, now: Now) -> bool {
        self.changes.shrink_to(RETAINED_CHANGES);
        let dirty = self.table.take_dirty();
        for pool in &dirty.pools {
            self.update_vacancies(pool);
            self.changes.push(Change::Pool(pool.clone()));
        }
        for address in &dirty.addresses {
            let keys = self.table.in_status().services_with(*address);
            self.changes.extend(keys.cloned().map(Change::Service));
        }
        // The changed addresses may unblock `accept_agreed_terms` or `start_swaps` below, so both must look again.
        self.sharing_grace.observe(&dirty.addresses);
        if !dirty.addresses.is_empty() {
            self.swaps.invalidate();
        }
        if !self.pending.is_empty() {
            self.requeue_unblocked(&dirty);
            self.changed_quotas.extend(dirty.quotas);
        }
        if let Some(key) = self.undecided.pop() {
            self.decision_count += 1;
            self.decide_service(key, now);
            return true;
        }
        // Every Service is decided. What remains are changes that several Services must make together. First, apply
        // new terms to a shared address whose holders have all been edited to match.
        if self.accept_agreed_terms() {
            return true;
        }
        // Second, let Services that wait only for each other's addresses exchange them.
        if self.start_swaps(now.time) {
            return true;
        }
        if self.changed_quotas.is_empty() {
            return false;
        }
        // Update the messages of the Services that are over quota. This comes last, so that they show the final
        // usage.
        for (pool, namespace) in std::mem::take(&mut self.changed_quotas) {
            self.refresh_quota_refusals(&pool, &namespace);
        }
        true
    }

    /// Makes the decision for a Service and commits it to the table.
    fn decide_service(&mut self, key: ServiceKey, now: Now) {
        let Some(entry) = self.services.get(&key) else {
            return;
        };
        let no_labels = Labels::new();
        // After an edit that conflicts with the other holders of a shared address, the Service keeps that address
        // under its previous terms for a grace period. Otherwise this map is empty.
        let previous_terms = self.previous_terms(entry, now.time);
        let inputs = Inputs {
            pools: &self.pools,
            namespace_labels: self.namespaces.get(key.namespace()).unwrap_or(&no_labels),
            neighbors: Neighbors(&self.services),
            conflicted: &self.conflicted,
            restored_claim_address: self.restored.awaiting(&key, &self.table),
            previous_terms: &previous_terms,
            swap: self.swaps.of(&key, now.time),
            now: now.wall,
        };
        let (decision, needs) = decide(&mut self.table, inputs, entry);
        // `needs` is what the Service still waits for, and `dropped_needs` what it has stopped waiting for.
        //
        // A freed address requeues only the oldest Service that waits for its pool. That Service may take an address
        // from another pool instead. The freed one is then still available, so requeue the next Service in line.
        let dropped_needs = self.pending.insert(&key, entry.service.created, needs);
        for need in dropped_needs {
            self.requeue_next(&need);
        }
        self.commit(&key, &decision, &previous_terms);
        if let Some(end) = self
            .sharing_grace
            .update(&key, &decision, &previous_terms, now.time)
        {
            self.changes.push(Change::AwaitsSharers(key.clone(), end));
        }

        let Some(entry) = self.services.get_mut(&key) else {
            return;
        };
        // Keep automatic allocation away from the Service's outstanding request and its `spec.externalIPs`.
        let requested = addresses_to_withhold(
            &entry.service,
            Stage::Decided,
            &self.table,
            &self.pools,
            &self.namespaces,
        );
        self.table.withhold(&key, entry.withheld(requested));
        if decision.awaits_pool_until.is_some() {
            self.changes.push(Change::AwaitsPool(key.clone()));
        }
        if entry.decision == decision {
            self.changes.push(Change::Service(key));
        } else {
            self.changes.push(Change::Decision(key));
        }
        entry.decision = decision;
        entry.is_decided = true;
        self.swaps.update(entry, &self.table);
    }

    /// Makes a Service a holder of exactly the addresses in its decision.
    fn commit(&mut self, key: &ServiceKey, decision: &Decision, previous_terms: &PreviousTerms) {
        // Once the Service has an address, claims that were restored from a backup stop waiting for it.
        if !decision.addresses.is_empty() {
            self.restored.stop_awaiting(key, &self.table);
        }
        let addresses: SmallSet<IpAddr> = self.table.addresses_of(key).collect();
        for address in addresses {
            if !decision.addresses.contains_key(&address) {
                self.drop_holder(address, key);
            }
            self.changes.push(Change::Address(address));
        }
        for (address, pool) in &decision.addresses {
            let terms = previous_terms.get(address).unwrap_or(&decision.terms);
            let is_done = |state: &AddressState| {
                state.holders.get(key) == Some(terms) && state.allocated_from.as_ref() == Some(pool)
            };
            if !self.table.get(*address).is_some_and(is_done) {
                let terms = Arc::clone(terms);
                self.table
                    .update(*address, |state| state.add_holder(key, pool, terms));
                self.changes.push(Change::Holders(*address));
            }
            self.changes.push(Change::Address(*address));
        }
    }

    fn drop_holder(&mut self, address: IpAddr, key: &ServiceKey) {
        let is_holder = |state: &AddressState| state.holders.contains_key(key);
        if self.table.get(address).is_some_and(is_holder) {
            self.table.update(address, |state| state.drop_holder(key));
            self.changes.push(Change::Holders(address));
            self.report_if_freed(address);
        }
    }

    fn report_if_freed(&mut self, address: IpAddr) {
        if self.table.get(address).is_none() {
            self.changes.push(Change::Freed(address));
        }
    }

    /// Reports a Service and its addresses as changed, although its decision still holds.
    fn report_service(&mut self, key: &ServiceKey) {
        self.changes
            .extend(self.table.addresses_of(key).map(Change::Address));
        self.changes.push(Change::Service(key.clone()));
    }

    fn index_status(&mut self, key: &ServiceKey, before: &StatusAddresses, after: &StatusAddresses) {
        self.table
            .update_status(key, after.is_foreign, &before.addresses, &after.addresses);
    }

    /// Records which families of a pool have free addresses, so that searches can skip a full pool.
    fn update_vacancies(&mut self, pool: &PoolName) {
        let (v4, v6) = self.table.available(pool);
        self.pools.update_vacancies(pool, v4 > 0, v6 > 0);
    }
}
