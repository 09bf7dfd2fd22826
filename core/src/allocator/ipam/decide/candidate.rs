//! Finds the addresses that a Service already holds or has a prior right to.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::misplaced::reservation_pool;
use super::sharing::{Joiner, Neighbors};
use crate::allocator::ipam::conflicts::ConflictedAddresses;
use crate::allocator::ipam::pools::Pools;
use crate::allocator::ipam::sharing_grace::PreviousTerms;
use crate::allocator::ipam::swaps::Swap;
use crate::allocator::ipam::table::AddressTable;
use crate::allocator::ipam::table::address::AddressState;
use crate::k8s::service::ServiceKey;
use crate::resources::pool::allocation::Applicant;
use crate::resources::pool::{PoolName, Sharing};
use crate::resources::request::Service;
use crate::resources::sharing::SharingSpec;
use crate::util::small::SmallSet;

/// An address that a Service may keep or take back.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate {
    pub(super) relation: Relation,
    pub(super) address: IpAddr,
    pub(super) pool: PoolName,
}

/// How a Service is related to an address, strongest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    /// The claim lists the Service, and the address is in its status.
    HeldInStatus,
    /// The claim lists the Service.
    Held,
    /// The address was granted, but the claim has not been written yet.
    Granted,
    /// The address is in its status, and in that of any other holder.
    InStatus,
    /// The Service's address record has the address, which is free, quarantined for it, or can be shared.
    Recorded,
    /// The address is quarantined, and the Service held it last or may skip the quarantine.
    Quarantined,
    /// The address is reserved for the Service, and is idle or can be shared.
    Reserved,
}

impl Relation {
    /// Whether the Service already has the address.
    pub(super) const fn is_held(self) -> bool {
        match self {
            Self::HeldInStatus | Self::Held | Self::Granted | Self::InStatus => true,
            Self::Recorded | Self::Quarantined | Self::Reserved => false,
        }
    }
}

/// The inputs of the search for candidates.
#[derive(Clone, Copy)]
pub(super) struct Finder<'a> {
    pub(super) table: &'a AddressTable,
    pub(super) pools: &'a Pools,
    pub(super) neighbors: Neighbors<'a>,
    pub(super) conflicted: &'a ConflictedAddresses,
    /// The requested addresses, or else `spec.externalIPs`.
    pub(super) asked: &'a [IpAddr],
    /// The recorded addresses of a Service that has none.
    pub(super) former: &'a [IpAddr],
    pub(super) service: &'a Service,
    pub(super) terms: &'a SharingSpec,
    pub(super) previous_terms: &'a PreviousTerms,
    pub(super) swap: Option<&'a Swap>,
    pub(super) applicant: Applicant<'a>,
}

impl Finder<'_> {
    /// The related addresses that their pools allow the Service to hold.
    pub(super) fn find(self) -> Vec<Candidate> {
        let in_status: SmallSet<IpAddr> = self
            .service
            .status
            .ingress
            .iter()
            .filter_map(|entry| entry.address)
            .collect();
        let mut known: SmallSet<IpAddr> = self.table.addresses_of(&self.service.key).collect();
        known.extend(in_status.iter().chain(self.former).copied());
        known.extend(self.table.reserved_for(&self.service.key));
        let swapped = self.swap.into_iter().flat_map(|swap| &swap.takes);
        known.extend(
            self.asked
                .iter()
                .chain(swapped)
                .copied()
                .filter(|it| self.skips_quarantine(*it)),
        );
        let mut candidates: Vec<Candidate> = known
            .into_iter()
            .filter_map(|address| self.candidate(address, in_status.contains(&address)))
            .collect();
        self.drop_over_quota(&mut candidates);
        candidates
    }

    /// Applies the quota to addresses that appear only in the status, which many clients can write.
    fn drop_over_quota(self, candidates: &mut Vec<Candidate>) {
        candidates.sort_unstable();
        let key = &self.service.key;
        let mut taken: BTreeMap<PoolName, u32> = BTreeMap::new();
        candidates.retain(|candidate| {
            let state = self.table.get(candidate.address);
            if !candidate.relation.is_held() || state.is_some_and(|state| state.is_shared_in_namespace(key)) {
                return true;
            }
            let own = taken.entry(candidate.pool.clone()).or_default();
            let quota = self.table.quota(&candidate.pool, key);
            let has_room = quota.is_none_or(|(others, limit)| others + *own < limit);
            let stays = candidate.relation != Relation::InStatus || has_room;
            *own += u32::from(stays);
            stays
        });
    }

    fn candidate(self, address: IpAddr, is_in_status: bool) -> Option<Candidate> {
        let (table, pools) = (self.table, self.pools);
        if self.conflicted.contains(address) && !self.requires(address) {
            return None;
        }
        let (relation, pool) = match table.get(address) {
            None if is_in_status => (Relation::InStatus, table.layout().pool_of(address)?),
            None if table.in_status().contains(address) => return None,
            None => (Relation::Recorded, table.layout().pool_of(address)?),
            Some(state) => {
                let relation = self.relation(address, state, is_in_status)?;
                (relation, pools.holding_pool(table, address, state)?)
            }
        };
        if matches!(
            relation,
            Relation::InStatus | Relation::Recorded | Relation::Quarantined
        ) && table.in_status().by_foreign(address).is_some()
        {
            // Another load balancer serves the address, and we cannot revoke it.
            return None;
        }
        let share = table.layout().share(pool);
        let is_allowed = match relation {
            Relation::Recorded | Relation::Quarantined | Relation::Reserved => {
                pools.admits(pool, self.applicant)
                    && share.is_some_and(|share| share.can_allocate(address))
                    && !table.is_excluded(address)
            }
            Relation::HeldInStatus | Relation::Held | Relation::Granted | Relation::InStatus => {
                pools.lets_keep(pool, self.applicant)
            }
        };
        is_allowed.then(|| Candidate {
            relation,
            address,
            pool: pool.clone(),
        })
    }

    /// Whether the address is requested by the Service or reserved for it.
    fn requires(self, address: IpAddr) -> bool {
        let reservation = self.table.get(address).and_then(AddressState::reservation);
        self.asked.contains(&address)
            || reservation.is_some_and(|spec| spec.is_reserved_for(&self.service.key))
    }

    /// Whether the Service requests or has recorded a quarantined address that its namespace held last, as after a
    /// rename, or that was released for it in a swap.
    ///
    /// A Releasing claim does not qualify: it is still needed to clean up the last holder.
    fn skips_quarantine(self, address: IpAddr) -> bool {
        let key = &self.service.key;
        let state = self
            .table
            .get(address)
            .filter(|state| !state.is_in_use_elsewhere());
        let last = state.and_then(|state| state.quarantined()?.last_holder.as_ref());
        let is_swapped = self.swap.is_some_and(|swap| swap.takes.contains(&address));
        let is_in_asked_pool = || self.service.request.pool.as_ref() == self.table.pool_of(address);
        let is_wanted =
            self.asked.contains(&address) || is_swapped && (self.requires(address) || is_in_asked_pool());
        let is_asked = || is_wanted && self.table.external_of_other(address, key).is_none();
        last.is_some_and(|last| is_swapped || last.namespace() == key.namespace())
            && (self.former.contains(&address) || is_asked())
            && self.table.in_status().by(address).all(|other| other == key)
    }

    /// The Service's relation to an address in use, if it is compatible with the holders.
    fn relation(self, address: IpAddr, state: &AddressState, is_in_status: bool) -> Option<Relation> {
        let key = &self.service.key;
        let is_recorded = self.former.contains(&address);
        let is_reserved = || state.reservation().is_some_and(|spec| spec.is_reserved_for(key));
        // Sharing set up by another load balancer is adopted if all Services have the address in their
        // status. Once a claim exists, a status proves nothing, because the Service's owner can forge it.
        let mut sharing = Sharing::CrossNamespace;
        let relation = if state.names(key) && is_in_status {
            Relation::HeldInStatus
        } else if state.names(key) {
            Relation::Held
        } else if state.holders.contains_key(key) {
            Relation::Granted
        } else if state.is_idle_reservation() {
            if !is_available(self.table, address, state, key) {
                return None;
            }
            Relation::Reserved
        } else if is_in_status && (state.is_quarantined_for(key) || self.is_adopted(address, state)) {
            Relation::InStatus
        } else if state.is_quarantined_for(key) || self.skips_quarantine(address) {
            if is_recorded {
                Relation::Recorded
            } else {
                Relation::Quarantined
            }
        } else if !state.holders.is_empty() && (is_recorded || is_reserved()) {
            // Former sharers or other beneficiaries of the reservation hold it.
            let pool = self.table.pool_of(address)?;
            sharing = self.table.layout().share(pool)?.sharing;
            if is_recorded {
                Relation::Recorded
            } else {
                Relation::Reserved
            }
        } else {
            return None;
        };
        let joiner = Joiner {
            key,
            terms: self
                .previous_terms
                .get(&address)
                .map_or(self.terms, AsRef::as_ref),
            sharing,
        };
        state.admits(joiner, self.neighbors).is_ok().then_some(relation)
    }

    /// Whether the address never had a claim, and is in the status of all its holders.
    fn is_adopted(self, address: IpAddr, state: &AddressState) -> bool {
        let in_status = self.table.in_status();
        state.live.is_none()
            && state.confirmed.is_empty()
            && !state.holders.is_empty()
            && state
                .holders
                .keys()
                .all(|holder| in_status.by(address).any(|by| by == holder))
    }
}

/// Whether an idle reservation can be granted to the Service.
fn is_available(table: &AddressTable, address: IpAddr, state: &AddressState, key: &ServiceKey) -> bool {
    let is_reserved = state.reservation().is_some_and(|spec| spec.is_reserved_for(key));
    let is_in_status = table.in_status().by(address).any(|other| other != key);
    is_reserved && !is_in_status && reservation_pool(table, address).is_ok()
}
