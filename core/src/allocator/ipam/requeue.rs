//! Queues Services for a new decision, including pending Services that a change may unblock.
//!
//! A *decision* gives one Service its addresses, or refuses it. A refused Service is *pending*, and waits until a
//! change requeues it. Only as many pending Services are requeued as can be served, oldest first.
//!
//! A pending Service is indexed by its *needs*, the things that it waits for: a specific address, an address from
//! a certain pool, one from any *open* pool (a pool that admits every Service), or an address to share
//! ([`Join`]).
//!
//! For example, A, B and C wait for a full pool, and one address becomes free. Only A, the oldest, is requeued.
//! If A's decision takes an address from another pool instead, `requeue_next` causes B to be requeued.

use std::net::IpAddr;

use super::Ipam;
use super::decide::requested::{Stage, addresses_to_withhold};
use super::decision_queue::Priority;
use super::pending::{Join, Need};
use super::requirements::FamilyNeed;
use super::table::Dirty;
use super::table::sharing_index::Requester;
use crate::k8s::service::ServiceKey;
use crate::net::address::Family;
use crate::resources::pool::PoolName;

/// As a number of pending Services to select: all of them.
const NO_LIMIT: u128 = u128::MAX;

impl Ipam {
    /// Queues a decision for a known Service. Does nothing before the initial sync, which queues them
    /// all.
    pub(super) fn requeue(&mut self, key: &ServiceKey) {
        if !self.is_synced {
            return;
        }
        let Some(entry) = self.services.get(key) else {
            return;
        };
        // The specific addresses that the Service validly requests, if any.
        let requested = addresses_to_withhold(
            &entry.service,
            Stage::Queued,
            &self.table,
            &self.pools,
            &self.namespaces,
        );
        let is_listed_in_claim = |address| {
            self.table
                .get(address)
                .is_some_and(|state| state.claim_lists(key))
        };
        let is_unclaimed =
            |address: &IpAddr| self.table.get(*address).is_none() && self.table.pool_of(*address).is_some();
        // Services with a stronger right to an address are decided first. The strongest right is a claim that lists
        // the Service. Next comes an address in its status, then a free address that it had before (a recorded one),
        // and then a request for a specific address.
        let priority = if self.table.addresses_of(key).any(is_listed_in_claim) {
            Priority::Holding
        } else if entry
            .service
            .status
            .ingress
            .iter()
            .any(|entry| entry.address.is_some())
        {
            Priority::InStatus
        } else if entry.recorded_addresses().iter().any(is_unclaimed) {
            Priority::Returning
        } else if requested.is_some() || entry.hints().external_ips.iter().any(is_unclaimed) {
            Priority::Requesting
        } else {
            Priority::Pending
        };
        // Withhold from automatic allocation the addresses that this Service requests or had before, so that a
        // Service ahead of it in the queue cannot take them. `withheld` adds `spec.externalIPs`.
        let recorded = entry.recorded_addresses().iter().copied();
        let wanted = requested.into_iter().flatten().chain(recorded).collect();
        self.table.withhold(key, entry.withheld(Some(wanted)));
        self.undecided.push(key, priority, entry.service.created);
        // Take the Service off the waiting lists until its decision, so that the next free address requeues a
        // different Service.
        self.pending.suspend(key);
    }

    /// Requeues every Service that passes `test`. The queue determines their order.
    pub(super) fn requeue_matching(&mut self, test: impl Fn(&ServiceKey) -> bool) {
        if !self.is_synced {
            return;
        }
        let keys = self.services.values().map(|entry| &entry.service.key);
        let keys: Vec<ServiceKey> = keys.filter(|key| test(key)).cloned().collect();
        for key in &keys {
            self.requeue(key);
        }
    }

    /// Requeues the pending Services that table changes may unblock.
    pub(super) fn requeue_unblocked(&mut self, changes: &Dirty) {
        for pool in &changes.pools {
            self.requeue_for_pool(pool);
            self.requeue_dual_stack_sharers(pool);
        }
        for (pool, namespace) in &changes.quotas {
            self.requeue_for_quota(pool, namespace);
        }
        for sharing_key in &changes.keys {
            self.requeue_sharers(sharing_key);
        }
        for address in &changes.addresses {
            for key in self.pending.first(&Need::Address(*address), NO_LIMIT) {
                self.requeue(&key);
            }
        }
    }

    /// Requeues as many pending Services as a pool can serve, oldest first.
    fn requeue_for_pool(&mut self, pool: &PoolName) {
        let (v4, v6) = self.table.available(pool);
        let has_quota = self
            .table
            .layout()
            .pool_addresses(pool)
            .is_some_and(|pool| pool.quota.is_some());
        // `Need::Open` covers only pools without a quota. Services wait for a pool with a quota by name.
        let is_open = !has_quota && self.pools.open_rank(pool).is_some();
        for need in FamilyNeed::ALL {
            let of_pool = Need::Pool(pool.clone(), need);
            // How many Services that need these IP families the free addresses suffice for.
            let servable = need.servable(v4, v6);
            let mut unblocked = if has_quota {
                // Take from each namespace only as many Services as its remaining quota allows.
                let room = |namespace: &str| self.table.quota_left(pool, namespace) / need.min_addresses();
                self.pending.first_with_room(&of_pool, servable, room)
            } else {
                self.pending.first(&of_pool, servable)
            };
            if is_open {
                unblocked.extend(self.pending.first(&Need::Open(need), servable));
            }
            for key in unblocked {
                self.requeue(&key);
            }
        }
    }

    /// Requeues as many pending Services of a namespace as its quota allows.
    fn requeue_for_quota(&mut self, pool: &PoolName, namespace: &str) {
        let left = self.table.quota_left(pool, namespace);
        for need in FamilyNeed::ALL {
            let room = |other: &str| {
                if other == namespace {
                    left / need.min_addresses()
                } else {
                    0
                }
            };
            let of_pool = Need::Pool(pool.clone(), need);
            for key in self.pending.first_with_room(&of_pool, NO_LIMIT, room) {
                self.requeue(&key);
            }
        }
    }

    /// Keeps the conditions of a namespace's pending Services accurate. A condition says whether the pool's quota is
    /// in the way. If that has changed since the Service's last decision, the Service is requeued to get a new
    /// message.
    pub(super) fn refresh_quota_refusals(&mut self, pool: &PoolName, namespace: &str) {
        let is_wrong = |key: &&ServiceKey| {
            self.services.get(key).is_some_and(|entry| {
                let decision = &entry.decision;
                let is_over = self.table.is_over_quota(pool, key, decision.min_addresses);
                let was_over = decision.over_quota.contains(pool);
                is_over != was_over
            })
        };
        let needs = FamilyNeed::ALL.map(|need| Need::Pool(pool.clone(), need));
        let waiting = needs
            .iter()
            .flat_map(|need| self.pending.of_namespace(need, namespace));
        let wrong: Vec<ServiceKey> = waiting.filter(is_wrong).cloned().collect();
        for key in wrong {
            self.requeue(&key);
        }
    }

    /// Handles a change to the addresses with this sharing key. Pending Services with identical sharing needs wait in
    /// one list. This requeues the oldest Service of each list whose need may now be met.
    fn requeue_sharers(&mut self, key: &str) {
        let servable = self.pending.joins(key).filter(|join| self.may_serve(join));
        self.requeue_oldest(servable.cloned().collect());
    }

    /// Requeues the pending Services that wait to share one of this Service's addresses.
    pub(super) fn requeue_joiners_of(&mut self, holder: &ServiceKey) {
        let addresses = self.table.addresses_of(holder);
        let requesters: Vec<ServiceKey> = addresses
            .flat_map(|address| self.pending.first(&Need::Address(address), NO_LIMIT))
            .collect();
        for key in &requesters {
            self.requeue(key);
        }
        let entry = self.services.get(holder);
        if let Some(sharing_key) = entry.and_then(|entry| entry.decision.terms.key.clone()) {
            self.requeue_sharers(&sharing_key);
        }
    }

    /// Like [`Self::requeue_sharers`], after a change to a pool's free addresses. For example, a dual-stack Service
    /// can share an IPv4 address, but has been waiting for a free IPv6 address.
    fn requeue_dual_stack_sharers(&mut self, pool: &PoolName) {
        let is_concerned = |join: &&Join| self.may_use_pool(pool, join) && self.may_serve(join);
        let servable = self.pending.joins_of_both().filter(is_concerned);
        self.requeue_oldest(servable.cloned().collect());
    }

    /// Requeues the oldest Service of each of these sharing needs.
    fn requeue_oldest(&mut self, joins: Vec<Join>) {
        for join in joins {
            for key in self.pending.first(&Need::Join(Box::new(join)), 1) {
                self.requeue(&key);
            }
        }
    }

    /// Whether the Services with a sharing need search this pool.
    fn may_use_pool(&self, pool: &PoolName, join: &Join) -> bool {
        if join.pools.contains(pool) {
            return true;
        }
        join.then_open && self.pools.open_rank(pool).is_some()
    }

    /// Whether any pool can meet a sharing need.
    fn may_serve(&self, join: &Join) -> bool {
        let key = join.terms.key.as_deref().unwrap_or_default();
        self.table
            .pools_of_key(key)
            .any(|pool| self.may_use_pool(pool, join) && self.may_serve_from(pool, join))
    }

    /// Whether a pool has an address to share for this need, and can also supply a required second family.
    fn may_serve_from(&self, pool: &PoolName, join: &Join) -> bool {
        let requester = Requester {
            namespace: &join.namespace,
            terms: &join.terms,
        };
        let can_share = |family: &Family| {
            self.table
                .first_shared(pool, *family, requester, |_| true)
                .is_some()
        };
        let families = join.need.families();
        if !families.iter().any(can_share) {
            return false;
        }
        if join.need != FamilyNeed::Both {
            return true;
        }
        let (free_v4, free_v6) = self.table.available(pool);
        families.iter().all(|family| {
            let free = match family {
                Family::V4 => free_v4,
                Family::V6 => free_v6,
            };
            // `related` has the addresses that the Service already holds or may take back.
            let has_own_address = join.related.iter().any(|address| Family::of(*address) == *family);
            free > 0 || has_own_address || can_share(family)
        })
    }

    /// Gives the next pending Service its chance after another has stopped waiting for `need`. That one may have left
    /// the free address unused.
    ///
    /// For a pool or a sharing key, this only marks it dirty. The next [`Self::requeue_unblocked`] does the
    /// requeuing.
    pub(super) fn requeue_next(&mut self, need: &Need) {
        match need {
            // All Services that wait for one address are requeued together.
            Need::Address(_) => {}
            Need::Pool(pool, _) => self.table.mark_pool_dirty(pool),
            Need::Join(join) => {
                if let Some(key) = &join.terms.key {
                    self.table.mark_sharing_key_dirty(key);
                }
            }
            Need::Open(families) => {
                let has_any = |family: &Family| self.pools.vacant(*family).next().is_some();
                if families.families().iter().any(has_any) {
                    for key in self.pending.first(need, 1) {
                        self.requeue(&key);
                    }
                }
            }
        }
    }
}
