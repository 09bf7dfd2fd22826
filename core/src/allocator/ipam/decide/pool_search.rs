//! Searches the eligible pools, in order, for addresses to allocate.
//!
//! A *restricted* pool admits only certain Services, which search it before the *open* pools that admit all. Within
//! a pool, a Service prefers an *entitlement* (an address that it holds or has a prior right to), then an address that
//! it can share, then a free one. The search only picks addresses; the caller commits them to the table.
//!
//! For example, a new Service in namespace `shop` requests no pool. It tries the pool that is restricted to
//! `shop`. If that pool is full, the Service gets the first free address of the open pool that ranks first, by
//! priority and then name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::sharing::{Joiner, NamespaceRules, Objection};
use super::{Decider, Denied, Granted, messages};
use crate::allocator::ipam::pools::Rank;
use crate::allocator::ipam::requirements::{FamilyNeed, Requirements};
use crate::allocator::ipam::table::address::AddressState;
use crate::allocator::ipam::table::sharing_index::Requester;
use crate::net::address::Family;
use crate::resources::pool::PoolName;
use crate::resources::pool::allocation::AdmissionError;

/// The pools that may serve a request.
pub(super) struct PoolOrder {
    /// The requested pool, or the restricted pools in search order.
    pub(super) first: Vec<PoolName>,
    /// Whether the open pools are searched next.
    pub(super) then_open: bool,
}

impl<'a> Decider<'a> {
    /// The pools that may serve a request.
    pub(super) fn pool_order(&self, requirements: &Requirements) -> Result<PoolOrder, Denied> {
        if let Some(asked) = &requirements.pool {
            if !self.pools.contains(asked) {
                return Err(messages::pool_not_found(asked, self.pools).into());
            }
            if let Some(unadmitted) = self.admission_error(asked) {
                let refusal = messages::not_admitted("the requested pool", asked, unadmitted, self.applicant);
                return Err(refusal.into());
            }
            return Ok(PoolOrder {
                first: vec![asked.clone()],
                then_open: false,
            });
        }
        let restricted = self.pools.restricted();
        let order = PoolOrder {
            first: restricted
                .filter(|pool| self.pools.admits(pool, self.applicant))
                .cloned()
                .collect(),
            then_open: self.pools.open().next().is_some(),
        };
        if order.first.is_empty() && !order.then_open {
            return Err(messages::no_automatic_pool(self.pools, self.applicant).into());
        }
        Ok(order)
    }

    /// Why a pool does not admit the Service. `None` if it does, or if the pool is missing.
    pub(super) fn admission_error(&self, pool: &PoolName) -> Option<AdmissionError> {
        self.pools.allocation(pool)?.unadmitted(self.applicant)
    }

    /// Picks addresses for a Service whose current ones do not satisfy it.
    pub(super) fn take_from(&mut self, order: &PoolOrder, requirements: &Requirements) -> Option<Granted> {
        let with_entitlements = self.pools_with_entitlements(order);
        match requirements.need {
            FamilyNeed::One(_) | FamilyNeed::Both => {
                let families = requirements.need.families();
                self.take_first(&with_entitlements, families, requirements)
                    .or_else(|| self.take_first(&order.first, families, requirements))
                    .or_else(|| self.take_open(order, families, requirements))
            }
            FamilyNeed::Prefer(primary) => {
                // With PreferDualStack, the kind of pool matters more than the number of families: one address
                // from a restricted pool beats two from an open pool.
                let only_primary = [primary];
                let only_secondary = [primary.other()];
                self.take_first(&with_entitlements, &Family::ALL, requirements)
                    .or_else(|| self.take_first(&with_entitlements, &only_primary, requirements))
                    .or_else(|| self.take_first(&order.first, &Family::ALL, requirements))
                    .or_else(|| self.take_first(&order.first, &only_primary, requirements))
                    .or_else(|| self.take_first(&order.first, &only_secondary, requirements))
                    .or_else(|| self.take_open(order, &Family::ALL, requirements))
                    .or_else(|| self.take_open(order, &only_primary, requirements))
                    .or_else(|| self.take_open(order, &only_secondary, requirements))
            }
        }
    }

    /// The pools in which the Service has an entitlement, in search order. These are searched before all others.
    fn pools_with_entitlements(&self, order: &PoolOrder) -> Vec<PoolName> {
        let has_entitlement = |pool: &&PoolName| {
            self.entitlements
                .iter()
                .any(|entitlement| entitlement.pool == **pool)
        };
        let in_first = order.first.iter().filter(has_entitlement);
        let in_open = self.related_open_pools(order).into_iter().map(|rank| &rank.pool);
        in_first.chain(in_open.filter(has_entitlement)).cloned().collect()
    }

    /// Picks addresses from the first of these pools that has them.
    pub(super) fn take_first(
        &mut self,
        pools: &[PoolName],
        families: &[Family],
        requirements: &Requirements,
    ) -> Option<Granted> {
        pools
            .iter()
            .find_map(|pool| self.pick(pool, families, requirements))
    }

    /// Picks addresses from the first open pool that has them. Only two kinds of pool can: `vacant` ones, which
    /// have a free address, and `related` ones, which have an entitlement or an address with the Service's sharing
    /// key.
    pub(super) fn take_open(
        &mut self,
        order: &PoolOrder,
        families: &[Family],
        requirements: &Requirements,
    ) -> Option<Granted> {
        if !order.then_open {
            return None;
        }
        let pools = self.pools;
        let mut related = self.related_open_pools(order).into_iter().peekable();
        let family = families.first()?;
        let mut vacant = pools.vacant(*family).peekable();
        // Both lists are sorted by rank, so merging them visits the pools in search order.
        loop {
            let next = match (related.peek(), vacant.peek()) {
                (Some(related_next), Some(vacant_next)) if vacant_next < related_next => vacant.next(),
                (Some(_), _) => related.next(),
                (None, _) => vacant.next(),
            };
            let rank = next?;
            if let Some(granted) = self.pick(&rank.pool, families, requirements) {
                return Some(granted);
            }
        }
    }

    /// The open pools that have an entitlement address, or an address with the Service's sharing key.
    pub(super) fn related_open_pools(&self, order: &PoolOrder) -> BTreeSet<&'a Rank> {
        if !order.then_open {
            return BTreeSet::new();
        }
        let pools = self.pools;
        let related = self.entitlements.iter().map(|entitlement| &entitlement.pool);
        let key = self.terms.key.iter();
        let with_sharing_key = key.flat_map(|key| self.table.pools_of_key(key));
        related
            .chain(with_sharing_key)
            .filter_map(|pool| pools.open_rank(pool))
            .collect()
    }

    /// Picks one address per family from a pool, all or nothing.
    fn pick(&mut self, pool: &PoolName, families: &[Family], requirements: &Requirements) -> Option<Granted> {
        self.extend(Granted::default(), pool, families, requirements)
    }

    /// Adds one address per family from a pool, all or nothing.
    pub(super) fn extend(
        &mut self,
        mut granted: Granted,
        pool: &PoolName,
        families: &[Family],
        requirements: &Requirements,
    ) -> Option<Granted> {
        for family in families {
            let entitled = self.best_entitlement(pool, *family, requirements);
            let address = match entitled.or_else(|| self.shared(pool, *family, requirements)) {
                Some(address) => address,
                None => self.table.first_free(pool, *family)?,
            };
            granted.insert(address, pool.clone());
        }
        self.fits_quota(pool, &granted, requirements).then_some(granted)
    }

    /// Whether these addresses fit the namespace's quota in the pool.
    pub(super) fn fits_quota(&self, pool: &PoolName, granted: &Granted, requirements: &Requirements) -> bool {
        let key = &self.service.key;
        let Some((used_by_others, limit)) = self.table.quota_usage_of_others(pool, key) else {
            return true;
        };
        let is_held_anyway = |address: &IpAddr| {
            let state = self.table.get(*address);
            state.is_some_and(|state| state.is_shared_in_namespace(key))
        };
        // Two kinds of address use no quota: one that is reserved for the Service, and one that another Service of
        // the namespace already holds.
        let counts = |address: &&IpAddr| !requirements.reserved.contains(address) && !is_held_anyway(address);
        let added = granted.keys().filter(counts).count();
        added == 0 || u32::try_from(added).is_ok_and(|added| used_by_others.saturating_add(added) <= limit)
    }

    /// The Service's best entitlement in a pool and family.
    pub(super) fn best_entitlement(
        &self,
        pool: &PoolName,
        family: Family,
        requirements: &Requirements,
    ) -> Option<IpAddr> {
        self.entitlements
            .iter()
            .filter(|entitlement| entitlement.pool == *pool && Family::of(entitlement.address) == family)
            .filter(|entitlement| requirements.allows(entitlement.address, pool))
            .min()
            .map(|entitlement| entitlement.address)
    }

    /// The first address of a pool and family that the Service may share.
    pub(super) fn shared(
        &self,
        pool: &PoolName,
        family: Family,
        requirements: &Requirements,
    ) -> Option<IpAddr> {
        if !self.has_sharing_key() {
            return None;
        }
        let requester = Requester {
            namespace: self.service.key.namespace(),
            terms: &self.terms,
        };
        let is_joinable = |address| {
            let state = self.table.get(address);
            let alone = Granted::from_iter([(address, pool.clone())]);
            // A conflicted address is one that a host outside the cluster uses.
            !self.conflicted.contains(address)
                && state.is_some_and(|state| self.may_join(pool, state).is_ok())
                && self.fits_quota(pool, &alone, requirements)
        };
        self.table.first_shared(pool, family, requester, is_joinable)
    }

    /// Checks whether the Service may share an address with its holders, under the rules about namespaces.
    pub(super) fn may_join(&self, pool: &PoolName, state: &AddressState) -> Result<(), Objection> {
        let pool_addresses = self.table.layout().pool_addresses(pool);
        let sharing = pool_addresses.map(|pool| pool.sharing).unwrap_or_default();
        let joiner = Joiner {
            key: &self.service.key,
            terms: &self.terms,
            namespace_rules: NamespaceRules::Enforced(sharing),
        };
        state.admits(joiner, self.neighbors)
    }
}
