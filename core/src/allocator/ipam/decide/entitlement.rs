//! Finds the addresses that a Service already holds or has a prior right to.
//!
//! These *entitlements* come from claims, reservations, the Service's status, and its address record (an annotation
//! that survives a backup). A decision prefers them to free addresses, so that a Service's address stays stable.
//!
//! For example, a Service with 192.0.2.10 is deleted and recreated. The address is now in *quarantine*, the
//! period after a release in which other Services cannot get it. Its claim names the Service as the last holder,
//! so [`Finder::find`] returns the address with [`Relation::Quarantined`], and the Service gets it back.
//!
//! A *holder* is a Service that an address is allocated to. In a *swap*, Services that wait for each other's
//! addresses all release theirs at once.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::misplaced::reservation_pool;
use super::sharing::{Joiner, NamespaceRules, Neighbors};
use crate::allocator::ipam::conflicts::ConflictedAddresses;
use crate::allocator::ipam::pools::Pools;
use crate::allocator::ipam::sharing_grace::PreviousTerms;
use crate::allocator::ipam::swaps::Swap;
use crate::allocator::ipam::table::AddressTable;
use crate::allocator::ipam::table::address::AddressState;
use crate::k8s::service::ServiceKey;
use crate::resources::pool::PoolName;
use crate::resources::pool::allocation::Applicant;
use crate::resources::request::Service;
use crate::resources::sharing::SharingSpec;
use crate::util::small::SmallSet;

/// An address that a Service may keep or take back.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entitlement {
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
    /// No claim lists the Service, but the address is in its status, and in the status of every other holder.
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

/// The inputs of the search for entitlements.
#[derive(Clone, Copy)]
pub(super) struct Finder<'a> {
    pub(super) table: &'a AddressTable,
    pub(super) pools: &'a Pools,
    /// The other Services.
    pub(super) neighbors: Neighbors<'a>,
    /// The addresses that hosts outside the cluster use.
    pub(super) conflicted: &'a ConflictedAddresses,
    /// The addresses that the Service asks for. If it requests none, its `spec.externalIPs` count as the request.
    pub(super) requested: &'a [IpAddr],
    /// The addresses in the Service's address record, if its status has none.
    pub(super) address_record: &'a [IpAddr],
    pub(super) service: &'a Service,
    /// The Service's sharing key, ports, traffic policy and pod selector.
    pub(super) terms: &'a SharingSpec,
    /// The Service's terms from before a recent edit, by address. A user who changes the sharing key of two Services
    /// writes them one at a time. The first keeps the address under its old terms for a while, so that the second can
    /// follow.
    pub(super) previous_terms: &'a PreviousTerms,
    /// The Service's part in an exchange of addresses with other Services.
    pub(super) swap: Option<&'a Swap>,
    /// The Service's namespace and labels, by which pools admit it.
    pub(super) applicant: Applicant<'a>,
}

impl Finder<'_> {
    /// The related addresses that their pools allow the Service to hold.
    pub(super) fn find(self) -> Vec<Entitlement> {
        let in_status: SmallSet<IpAddr> = self
            .service
            .status
            .ingress
            .iter()
            .filter_map(|entry| entry.address)
            .collect();
        let mut known: SmallSet<IpAddr> = self.table.addresses_of(&self.service.key).collect();
        known.extend(in_status.iter().chain(self.address_record).copied());
        known.extend(self.table.reserved_for(&self.service.key));
        // Add the wanted addresses that another Service has released, where this one may skip the quarantine.
        let swapped = self.swap.into_iter().flat_map(|swap| &swap.takes);
        known.extend(
            self.requested
                .iter()
                .chain(swapped)
                .copied()
                .filter(|address| self.skips_quarantine(*address)),
        );
        let mut entitlements: Vec<Entitlement> = known
            .into_iter()
            .filter_map(|address| self.entitlement(address, in_status.contains(&address)))
            .collect();
        self.drop_over_quota(&mut entitlements);
        entitlements
    }

    /// Sorts the entitlements, and applies the namespace's quota to those with the relation `InStatus`.
    ///
    /// An address in a Service's status is adopted without a claim, as after a migration from another load balancer.
    /// Many clients can write a status, so that must not be a way around the quota.
    fn drop_over_quota(self, entitlements: &mut Vec<Entitlement>) {
        entitlements.sort_unstable();
        let key = &self.service.key;
        // The number of addresses per pool that this Service keeps so far. The strongest entitlements count first.
        let mut taken: BTreeMap<PoolName, u32> = BTreeMap::new();
        entitlements.retain(|entitlement| {
            let state = self.table.get(entitlement.address);
            // Two kinds of address use no quota here: one that the Service does not hold yet, and one that already
            // counts for another Service of the namespace.
            if !entitlement.relation.is_held() || state.is_some_and(|state| state.is_shared_in_namespace(key))
            {
                return true;
            }
            let own = taken.entry(entitlement.pool.clone()).or_default();
            let quota = self.table.quota_usage_of_others(&entitlement.pool, key);
            let has_room = quota.is_none_or(|(others, limit)| others + *own < limit);
            if entitlement.relation == Relation::InStatus && !has_room {
                return false;
            }
            *own += 1;
            true
        });
    }

    /// Checks one address that [`Self::find`] collected. `None` if the Service may not have it.
    fn entitlement(self, address: IpAddr, is_in_status: bool) -> Option<Entitlement> {
        let table = self.table;
        let pools = self.pools;
        // An address that an outside host uses is given up, unless the user chose that very address.
        if self.conflicted.contains(address) && !self.is_requested_or_reserved(address) {
            return None;
        }
        // The table has an entry only for an address that is in use.
        let (relation, pool) = match table.get(address) {
            None if is_in_status => (Relation::InStatus, table.layout().pool_of(address)?),
            // Another Service has the address in its status.
            None if table.in_status().contains(address) => return None,
            // The address has no claim and is in no status, so `find` must have taken it from the address record.
            None => (Relation::Recorded, table.layout().pool_of(address)?),
            Some(state) => {
                let relation = self.relation(address, state, is_in_status)?;
                let pool = pools.holding_pool(table, address, state)?;
                (relation, pool)
            }
        };
        if matches!(
            relation,
            Relation::InStatus | Relation::Recorded | Relation::Quarantined
        ) && table.in_status().foreign_service_with(address).is_some()
        {
            // Another load balancer serves the address, and we cannot revoke it.
            return None;
        }
        let pool_addresses = table.layout().pool_addresses(pool);
        // Taking an address has stricter rules than keeping one. An invalid or just deleted pool, for example,
        // allocates nothing, but revokes nothing either.
        let is_allowed = match relation {
            Relation::Recorded | Relation::Quarantined | Relation::Reserved => {
                pools.admits(pool, self.applicant)
                    && pool_addresses.is_some_and(|pool| pool.can_allocate(address))
                    && !table.is_excluded(address)
            }
            Relation::HeldInStatus | Relation::Held | Relation::Granted | Relation::InStatus => {
                pools.lets_keep(pool, self.applicant)
            }
        };
        is_allowed.then(|| Entitlement {
            relation,
            address,
            pool: pool.clone(),
        })
    }

    /// Whether the address is requested by the Service or reserved for it.
    fn is_requested_or_reserved(self, address: IpAddr) -> bool {
        let reservation = self.table.get(address).and_then(AddressState::reservation);
        self.requested.contains(&address)
            || reservation.is_some_and(|spec| spec.is_reserved_for(&self.service.key))
    }

    /// Whether the Service may take a quarantined address at once, although another Service held it last.
    ///
    /// Before its quarantine, a claim is in the state Releasing, in which the owner stops announcing the address. That
    /// state cannot be skipped, because the claim is still needed to clean up after its last holder.
    fn skips_quarantine(self, address: IpAddr) -> bool {
        let key = &self.service.key;
        let Some(state) = self.table.get(address) else {
            return false;
        };
        let Some(last_holder) = state.quarantined().and_then(|spec| spec.last_holder.as_ref()) else {
            return false;
        };
        // The quarantine keeps old clients from reaching an unrelated Service. It is waived only in a swap, or
        // within one namespace, as when a Service is renamed.
        let is_swapped = self.swap.is_some_and(|swap| swap.takes.contains(&address));
        if !is_swapped && last_holder.namespace() != key.namespace() {
            return false;
        }
        // Neither another Service nor a host outside the cluster may still be using the address.
        let is_in_other_status = self
            .table
            .in_status()
            .services_with(address)
            .any(|other| other != key);
        if is_in_other_status || state.is_in_use_elsewhere() {
            return false;
        }
        // Finally, the Service must want this particular address. If its address record has the address, it has used it
        // before, and that is enough. Otherwise it gives way to any Service that has the address in `spec.externalIPs`.
        if self.address_record.contains(&address) {
            return true;
        }
        if self.table.other_with_external_ip(address, key).is_some() {
            return false;
        }
        if is_swapped {
            // A Service can also enter a swap by requesting a pool rather than an address.
            let is_in_requested_pool = self.service.request.pool.as_ref() == self.table.pool_of(address);
            return self.is_requested_or_reserved(address) || is_in_requested_pool;
        }
        self.requested.contains(&address)
    }

    /// The Service's relation to an address in use, if it is compatible with the holders. The first rule that
    /// matches decides.
    fn relation(self, address: IpAddr, state: &AddressState, is_in_status: bool) -> Option<Relation> {
        let key = &self.service.key;
        let is_recorded = self.address_record.contains(&address);
        let relation = if state.claim_lists(key) && is_in_status {
            Relation::HeldInStatus
        } else if state.claim_lists(key) {
            Relation::Held
        } else if state.holders.contains_key(key) {
            Relation::Granted
        } else if state.is_idle_reservation() {
            // The address is reserved and unused. Neither a status nor an address record overrides that.
            if !is_available(self.table, address, state, key) {
                return None;
            }
            Relation::Reserved
        } else if is_in_status && (state.is_quarantined_for(key) || self.is_adopted(address, state)) {
            // The status counts only if no claim contradicts it.
            Relation::InStatus
        } else if state.is_quarantined_for(key) || self.skips_quarantine(address) {
            // The address was released, and the Service may take it without waiting.
            if is_recorded {
                Relation::Recorded
            } else {
                Relation::Quarantined
            }
        } else {
            return self.relation_as_joiner(address, state);
        };
        // This Service already uses the address, or would be its only holder.
        self.fits_holders(address, state, NamespaceRules::Waived)
            .then_some(relation)
    }

    /// The Service's relation to an address that only other Services hold. It has a right to join them if it
    /// shared the address before, or if the address is reserved for it.
    fn relation_as_joiner(self, address: IpAddr, state: &AddressState) -> Option<Relation> {
        if state.holders.is_empty() {
            return None;
        }
        let key = &self.service.key;
        let relation = if self.address_record.contains(&address) {
            Relation::Recorded
        } else if state.reservation().is_some_and(|spec| spec.is_reserved_for(key)) {
            Relation::Reserved
        } else {
            return None;
        };
        let pool = self.table.pool_of(address)?;
        let sharing = self.table.layout().pool_addresses(pool)?.sharing;
        self.fits_holders(address, state, NamespaceRules::Enforced(sharing))
            .then_some(relation)
    }

    /// Whether the Service may hold the address along with its other holders.
    fn fits_holders(self, address: IpAddr, state: &AddressState, namespace_rules: NamespaceRules) -> bool {
        let joiner = Joiner {
            key: &self.service.key,
            terms: self
                .previous_terms
                .get(&address)
                .map_or(self.terms, AsRef::as_ref),
            namespace_rules,
        };
        state.admits(joiner, self.neighbors).is_ok()
    }

    /// Whether no claim has recorded the address yet, and it is in the status of all its holders.
    ///
    /// This adopts sharing that another load balancer set up. Once a claim exists, a status proves nothing,
    /// because a user who can edit the Service can forge it.
    fn is_adopted(self, address: IpAddr, state: &AddressState) -> bool {
        let in_status = self.table.in_status();
        let is_never_claimed = state.claim.is_none() && state.ever_listed.is_empty();
        is_never_claimed
            && !state.holders.is_empty()
            && state
                .holders
                .keys()
                .all(|holder| in_status.services_with(address).any(|service| service == holder))
    }
}

/// Whether a reserved address without holders can be granted to the Service. It must be reserved for that
/// Service, be in no other Service's status, and be in a pool that matches the reservation.
fn is_available(table: &AddressTable, address: IpAddr, state: &AddressState, key: &ServiceKey) -> bool {
    let is_reserved = state.reservation().is_some_and(|spec| spec.is_reserved_for(key));
    let is_in_status = table.in_status().services_with(address).any(|other| other != key);
    is_reserved && !is_in_status && reservation_pool(table, address).is_ok()
}
