//! Queues Services for a new decision, including pending Services that a change may unblock.
//!
//! Only as many pending Services are requeued as can be served, oldest first. If one does not take
//! the address, the next is requeued.

use std::net::IpAddr;

use super::Ipam;
use super::decide::requested::{Stage, outstanding};
use super::decision_queue::Priority;
use super::pending::{Join, Need};
use super::requirements::FamilyNeed;
use super::table::Dirty;
use super::table::sharing_index::Requester;
use crate::k8s::service::ServiceKey;
use crate::net::address::Family;
use crate::resources::pool::PoolName;

impl Ipam {
    /// Queues a decision for a known Service. Does nothing before the initial sync, which queues them
    /// all.
    pub(super) fn requeue(&mut self, key: &ServiceKey) {
        let Some(entry) = self.services.get(key).filter(|_| self.is_synced) else {
            return;
        };
        let requested = outstanding(
            &entry.service,
            Stage::Queued,
            &self.table,
            &self.pools,
            &self.namespaces,
        );
        let named = |address| self.table.get(address).is_some_and(|state| state.names(key));
        let is_unclaimed =
            |address: &IpAddr| self.table.get(*address).is_none() && self.table.pool_of(*address).is_some();
        let priority = if self.table.addresses_of(key).any(named) {
            Priority::Holding
        } else if entry
            .service
            .status
            .ingress
            .iter()
            .any(|entry| entry.address.is_some())
        {
            Priority::InStatus
        } else if entry.former_addresses().iter().any(is_unclaimed) {
            Priority::Returning
        } else if requested.is_some() || entry.hints().external_ips.iter().any(is_unclaimed) {
            Priority::Requesting
        } else {
            Priority::Pending
        };
        // Services that have an address are decided first, and may need another one.
        // A Service that is decided earlier must not take a recorded address.
        let recorded = entry.former_addresses().iter().copied();
        let wanted = requested.into_iter().flatten().chain(recorded).collect();
        self.table.withhold(key, entry.withheld(Some(wanted)));
        self.undecided.push(key, priority, entry.service.created);
        // A Service that is already queued must not use up another pending Service's turn.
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
        for key in &changes.keys {
            self.requeue_sharers(key);
        }
        for address in &changes.addresses {
            for key in self.pending.first(&Need::Address(*address), u128::MAX) {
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
            .share(pool)
            .is_some_and(|share| share.quota.is_some());
        let is_open = !has_quota && self.pools.open_rank(pool).is_some();
        for need in FamilyNeed::ALL {
            let of_pool = Need::Pool(pool.clone(), need);
            let servable = need.servable(v4, v6);
            let mut unblocked = if has_quota {
                // The oldest Service may be over its quota.
                let room = |namespace: &str| self.table.quota_left(pool, namespace) / need.least();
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
                    left / need.least()
                } else {
                    0
                }
            };
            let of_pool = Need::Pool(pool.clone(), need);
            for key in self.pending.first_with_room(&of_pool, u128::MAX, room) {
                self.requeue(&key);
            }
        }
    }

    /// Requeues the pending Services whose refusal no longer matches the state of their quota.
    pub(super) fn refresh_quota_refusals(&mut self, pool: &PoolName, namespace: &str) {
        let is_wrong = |key: &&ServiceKey| {
            self.services.get(key).is_some_and(|entry| {
                let decision = &entry.decision;
                let is_over = self.table.is_over_quota(pool, key, decision.wanted);
                is_over != decision.over_quota.contains(pool)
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

    /// Requeues the oldest Service of each sharing need with this key that may now be met.
    fn requeue_sharers(&mut self, key: &str) {
        let servable = self.pending.joins(key).filter(|join| self.may_serve(join));
        self.requeue_oldest(servable.cloned().collect());
    }

    /// The same for Services that may get one family from the pool's free addresses and share the other.
    fn requeue_dual_stack_sharers(&mut self, pool: &PoolName) {
        let is_concerned = |join: &&Join| self.may_use_pool(pool, join) && self.may_serve(join);
        let servable = self.pending.joins_of_both().filter(is_concerned);
        self.requeue_oldest(servable.cloned().collect());
    }

    fn requeue_oldest(&mut self, joins: Vec<Join>) {
        for join in joins {
            for key in self.pending.first(&Need::Join(Box::new(join)), 1) {
                self.requeue(&key);
            }
        }
    }

    fn may_use_pool(&self, pool: &PoolName, join: &Join) -> bool {
        join.pools.contains(pool) || join.then_open && self.pools.open_rank(pool).is_some()
    }

    /// Whether a pool can meet the need with at least one shared address.
    fn may_serve(&self, join: &Join) -> bool {
        let requester = Requester {
            namespace: &join.namespace,
            terms: &join.terms,
        };
        let key = join.terms.key.as_deref().unwrap_or_default();
        let pools = self.table.pools_of_key(key);
        pools.filter(|pool| self.may_use_pool(pool, join)).any(|pool| {
            let is_shared = |family: &Family| {
                let found = self.table.first_shared(pool, *family, requester, |_| true);
                found.is_some()
            };
            let (v4, v6) = self.table.available(pool);
            let is_available = |family: &Family| {
                let free = match family {
                    Family::V4 => v4,
                    Family::V6 => v6,
                };
                let mut related = join.related.iter();
                free > 0 || related.any(|address| Family::of(*address) == *family) || is_shared(family)
            };
            let mut families = join.need.families().iter();
            families.clone().any(is_shared) && (join.need != FamilyNeed::Both || families.all(is_available))
        })
    }

    /// Passes the turn to the next Service with this need, if it may be served.
    pub(super) fn requeue_next(&mut self, need: &Need) {
        match need {
            Need::Address(_) => {}
            Need::Pool(pool, _) => self.table.touch_pool(pool),
            Need::Join(join) => {
                if let Some(key) = &join.terms.key {
                    self.table.touch_key(key);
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
