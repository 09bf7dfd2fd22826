//! Summarizes an address, so that comparing two summaries reveals which derived data to update.
//!
//! The derived data are the address table's free lists, counters and indexes. For example, when a second Service
//! joins an address, `services` and `offer` change but `charge` does not. The table then updates its indexes by
//! Service and by sharing key, and leaves the pool's counters alone.

use std::net::IpAddr;
use std::sync::Arc;

use super::AddressTable;
use super::address::{AddressState, Bucket};
use super::inventory::Charge;
use super::sharing_index::Offer;
use crate::k8s::service::ServiceKey;
use crate::resources::claim::{Claim, ClaimSpec};
use crate::resources::pool::PoolName;
use crate::resources::sharing::SharingSpec;
use crate::time::Timestamp;
use crate::util::small::{SmallMap, SmallSet};

/// The parts of an address's state that affect the indexes or other Services.
///
/// The private fields are only compared. A change in one marks the address dirty, which requeues the Services that
/// wait for it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    /// The Services that hold the address or held it last.
    pub(super) services: SmallSet<ServiceKey>,
    /// The Services that the address is reserved for.
    pub(super) beneficiaries: SmallSet<ServiceKey>,
    holders: SmallMap<ServiceKey, Arc<SharingSpec>>,
    /// The terms on which another Service may share the address.
    pub(super) offer: Option<Offer>,
    /// The namespaces whose quota the address counts toward.
    pub(super) namespaces: SmallSet<Arc<str>>,
    /// Whether the claim is missing or lists no Service.
    is_vacant: bool,
    is_reserved: bool,
    /// Whether a host outside the cluster uses the address.
    is_in_use_elsewhere: bool,
    quarantined_since: Option<Timestamp>,
    /// For an address that is only reserved or quarantined, how many Services have it in their status. Such a status
    /// blocks requests for the address.
    status_count: usize,
    /// The pool, and its counter (assigned, reserved or quarantined), that the address counts toward.
    pub(super) charge: Option<Charge>,
}

impl AddressTable {
    /// The summary of an address, or `None` if it is free.
    pub(super) fn summary(&self, address: IpAddr) -> Option<Summary> {
        let Some(state) = self.states.get(&address) else {
            // The address has no claim. It is free unless it is in the status of a Service, or is *withheld* from
            // automatic allocation, as when a pending Service requests it.
            if !self.in_status.contains(address) && !self.withheld.contains(address) {
                return None;
            }
            return Some(Summary {
                charge: self.charge_of_unclaimed(address),
                ..Summary::default()
            });
        };
        let beneficiaries = state.reservation().into_iter().flat_map(ClaimSpec::beneficiaries);
        let charge = self.charge_of(address, state);
        Some(Summary {
            services: state.services(),
            holders: state.holders.clone(),
            beneficiaries: beneficiaries.cloned().collect(),
            status_count: if state.is_idle() {
                self.in_status.services_with(address).count()
            } else {
                0
            },
            offer: self.offer_of(address, state),
            namespaces: self.namespaces(state, charge.as_ref()),
            is_vacant: state.claim.as_deref().is_none_or(Claim::is_vacant),
            is_reserved: state.reservation().is_some(),
            is_in_use_elsewhere: state.is_in_use_elsewhere(),
            quarantined_since: state.quarantined().and_then(|spec| spec.state_since),
            charge,
        })
    }

    /// Whether Service statuses can affect the summary, which is rare for an allocated address.
    pub(super) fn depends_on_status(&self, address: IpAddr) -> bool {
        let state = self.states.get(&address);
        // An idle address is only reserved or quarantined. An address with an offer can be shared.
        state.is_none_or(|state| state.is_idle() || state.offer().is_some())
    }

    /// The pool and counter that an address counts toward.
    pub(super) fn charge_of(&self, address: IpAddr, state: &AddressState) -> Option<Charge> {
        let bucket = state.bucket();
        if let Some(pool) = self.layout.pool_of(address) {
            return Some(Charge {
                pool: pool.clone(),
                bucket,
                is_auto_assignable: self.is_automatic(pool, address),
            });
        }
        // No pool contains the address. Perhaps the user mistyped the pool's entry that covered it. A Service keeps its
        // address in that case, so the address still counts toward that pool.
        match bucket {
            Bucket::Assigned => {
                let pool = self.pool_with_invalid_entry(address, state)?;
                Some(Charge {
                    pool: pool.clone(),
                    bucket,
                    is_auto_assignable: false,
                })
            }
            Bucket::Reserved | Bucket::Quarantined => None,
        }
    }

    /// An address without a claim counts as assigned if it is in a status, and as reserved if it is only
    /// withheld from automatic allocation.
    pub(super) fn charge_of_unclaimed(&self, address: IpAddr) -> Option<Charge> {
        let pool = self.layout.pool_of(address)?.clone();
        Some(Charge {
            is_auto_assignable: self.is_automatic(&pool, address),
            pool,
            bucket: if self.in_status.contains(address) {
                Bucket::Assigned
            } else {
                Bucket::Reserved
            },
        })
    }

    /// Whether automatic allocation could use the address if it were free.
    fn is_automatic(&self, pool: &PoolName, address: IpAddr) -> bool {
        self.layout
            .pool_addresses(pool)
            .is_some_and(|pool| !pool.skips(address))
    }

    /// The namespaces whose quota an address counts toward.
    pub(super) fn namespaces(&self, state: &AddressState, charge: Option<&Charge>) -> SmallSet<Arc<str>> {
        let pool_addresses = charge.and_then(|charge| self.layout.pool_addresses(&charge.pool));
        if pool_addresses.is_none_or(|pool| pool.quota.is_none()) {
            return SmallSet::default();
        }
        state.users().map(|user| user.namespace().into()).collect()
    }

    /// The terms for sharing an address, unless another load balancer serves it, it is excluded, or its pool
    /// cannot allocate it.
    pub(super) fn offer_of(&self, address: IpAddr, state: &AddressState) -> Option<Offer> {
        let offer = state.offer()?;
        let pool = self.layout.pool_of(address)?;
        let pool_addresses = self.layout.pool_addresses(pool)?;
        let is_foreign = self.in_status.foreign_service_with(address).is_some() || self.is_excluded(address);
        (pool_addresses.can_allocate(address) && !is_foreign).then_some(offer)
    }

    /// The pool that the address was allocated from, if one of its invalid entries may have been meant to cover the
    /// address. A typo in a pool must not take addresses from Services.
    pub(super) fn pool_with_invalid_entry<'a>(
        &self,
        address: IpAddr,
        state: &'a AddressState,
    ) -> Option<&'a PoolName> {
        let pool = state.source_pool()?;
        let pool_addresses = self.layout.pool_addresses(pool)?;
        pool_addresses.may_have_meant(address).then_some(pool)
    }
}
