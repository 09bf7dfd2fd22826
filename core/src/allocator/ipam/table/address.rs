//! The state of one address in use: its intended holders and its stored claim.
//!
//! The stored claim may list other Services than the intended holders. A Service of either kind is a *user* of the
//! address.
//!
//! For example, a decision adds Service A to `holders`, and `claim` is set once the claim is stored. When A is
//! deleted, `holders` is emptied at once. The claim then goes through Releasing and Quarantined, with A as its
//! *last holder*. Once the claim is deleted too, the address is free.
//!
//! [Glossary](crate::glossary): holder, intended holder, sharing terms.

use std::sync::Arc;

use super::sharing_index::Offer;
use crate::k8s::service::ServiceKey;
use crate::resources::claim::{Claim, ClaimSpec, ClaimState, Holder};
use crate::resources::pool::PoolName;
use crate::resources::sharing::SharingSpec;
use crate::util::small::{SmallMap, SmallSet};

/// An address that is not free.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddressState {
    /// The intended holders and their pairwise compatible terms. Empty while the address is being
    /// released.
    pub(crate) holders: SmallMap<ServiceKey, Arc<SharingSpec>>,
    /// The intended holders that the claim has listed at some time. If the claim stops listing one of them, another
    /// client edited it.
    pub(crate) ever_listed: SmallSet<ServiceKey>,
    /// The pool of the latest decision.
    pub(crate) allocated_from: Option<PoolName>,
    /// The last known version of the claim.
    pub(crate) claim: Option<Arc<Claim>>,
    /// Whether a claim may exist on the API server even if `claim` is `None`, so that the address is not free.
    pub(super) is_pinned: bool,
    pub(crate) alias: Alias,
}

/// Links two addresses of a pool with `followPrefix`, which follows the LAN's changing IPv6 prefix.
///
/// For example, the pool's spec is written with `2001:db8:1::/64`, and the current prefix is `2001:db8:2::/64`. A
/// claim that reserves `2001:db8:1::5` then in effect reserves `2001:db8:2::5`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Alias {
    #[default]
    None,
    /// This address is in the written prefix, so its claim reserves the address in the current prefix instead.
    Written,
    /// This address is in the current prefix, and the given claim from the written prefix reserves it.
    Current(Arc<Claim>),
}

/// The pool counter that an address counts toward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bucket {
    /// Held by a Service, or still in its status.
    Assigned,
    /// Not held, but reserved by an AddressClaim or withheld for a pending request, `spec.externalIPs` or the
    /// control plane.
    Reserved,
    /// Being released or in quarantine.
    Quarantined,
}

impl AddressState {
    pub(crate) fn bucket(&self) -> Bucket {
        let claim_has_holders = self.claim.as_ref().is_some_and(|claim| !claim.is_vacant());
        if !self.holders.is_empty() || claim_has_holders {
            Bucket::Assigned
        } else if self.is_idle_reservation() {
            Bucket::Reserved
        } else {
            Bucket::Quarantined
        }
    }

    /// The pool from the decision, else from the claim.
    pub(crate) fn source_pool(&self) -> Option<&PoolName> {
        let claimed = self.claim.as_ref().and_then(|claim| claim.spec.pool.as_ref());
        self.allocated_from.as_ref().or(claimed)
    }

    /// The intended holders and those that the claim lists. After a restart, only the latter are known.
    pub(crate) fn users(&self) -> impl Iterator<Item = &ServiceKey> {
        let claim = self.claim.iter().flat_map(|claim| &claim.spec.holders);
        self.holders.keys().chain(claim.map(|holder| &holder.service))
    }

    /// The users and the last holder.
    pub(crate) fn services(&self) -> SmallSet<ServiceKey> {
        let last = self
            .claim
            .as_ref()
            .and_then(|claim| claim.spec.last_holder.as_ref());
        self.users().chain(last).cloned().collect()
    }

    /// The users, the last holder and the Services that the address is reserved for.
    pub(crate) fn related(&self) -> SmallSet<ServiceKey> {
        let mut keys = self.services();
        keys.extend(
            self.reservation()
                .into_iter()
                .flat_map(ClaimSpec::beneficiaries)
                .cloned(),
        );
        keys
    }

    /// The spec of the claim that reserves the address.
    pub(crate) fn reservation(&self) -> Option<&ClaimSpec> {
        let own = self
            .claim
            .as_ref()
            .map(|claim| &claim.spec)
            .filter(|spec| spec.reserved);
        match &self.alias {
            Alias::None => own,
            Alias::Written => None,
            Alias::Current(claim) => own.or(Some(&claim.spec)),
        }
    }

    /// Whether the address is reserved and otherwise unused.
    pub(crate) fn is_idle_reservation(&self) -> bool {
        self.holders.is_empty()
            && self.reservation().is_some()
            && self.claim.as_deref().is_none_or(Claim::is_idle_reservation)
    }

    /// Whether a reservation excludes the Service. It never excludes a current holder.
    pub(crate) fn is_reserved_for_others(&self, key: &ServiceKey) -> bool {
        let excludes_service = |spec: &ClaimSpec| spec.is_reserved_from(key);
        !self.claim_lists(key)
            && !self.holders.contains_key(key)
            && self.reservation().is_some_and(excludes_service)
    }

    /// Whether the stored claim lists a Service as a holder.
    pub(crate) fn claim_lists(&self, key: &ServiceKey) -> bool {
        self.claim.as_ref().is_some_and(|claim| claim.names(key))
    }

    /// Whether the address has no holder and the Service held it last, so that it may take it back.
    pub(crate) fn is_quarantined_for(&self, key: &ServiceKey) -> bool {
        self.holders.is_empty()
            && self
                .claim
                .as_ref()
                .is_some_and(|claim| claim.is_vacant() && claim.spec.last_holder.as_ref() == Some(key))
    }

    /// The claim, if the address is in quarantine and has not been granted again.
    pub(crate) fn quarantined(&self) -> Option<&ClaimSpec> {
        if !self.holders.is_empty() {
            return None;
        }
        let claim = self.claim.as_ref()?;
        (claim.is_vacant() && claim.spec.state == Some(ClaimState::Quarantined)).then_some(&claim.spec)
    }

    /// Whether the claim only reserves or quarantines the address.
    pub(super) fn is_idle(&self) -> bool {
        self.is_idle_reservation() || self.quarantined().is_some()
    }

    /// Whether a conflict probe found the address on a host outside the cluster.
    pub(crate) fn is_in_use_elsewhere(&self) -> bool {
        self.claim.as_deref().is_some_and(Claim::is_in_use_elsewhere)
    }

    /// Whether another Service in the same namespace uses the address.
    pub(crate) fn is_shared_in_namespace(&self, key: &ServiceKey) -> bool {
        self.users()
            .any(|user| user != key && user.namespace() == key.namespace())
    }

    pub(crate) fn add_holder(&mut self, key: &ServiceKey, pool: &PoolName, terms: Arc<SharingSpec>) {
        self.holders.insert(key.clone(), terms);
        self.allocated_from = Some(pool.clone());
        self.note_listed_holders();
    }

    pub(crate) fn drop_holder(&mut self, key: &ServiceKey) {
        self.holders.remove(key);
        self.ever_listed.remove(key);
        if self.holders.is_empty() {
            self.allocated_from = None;
        }
    }

    /// Adds the intended holders that the claim now lists to `ever_listed`.
    pub(crate) fn note_listed_holders(&mut self) {
        let named = self.holders.keys().filter(|key| self.claim_lists(key));
        let named: Vec<ServiceKey> = named.cloned().collect();
        self.ever_listed.extend(named);
    }

    /// The holders that need no new decision when `claim` replaces the stored version.
    ///
    /// Both versions must list the holder, and have the same pool, state and reservation. Changes to other holders
    /// do not matter, because those holders were already checked against this one.
    pub(crate) fn unaffected_by(&self, claim: &Claim) -> SmallSet<ServiceKey> {
        let Some(stored) = &self.claim else {
            return SmallSet::default();
        };
        let before = &stored.spec;
        let after = &claim.spec;
        let differs_only_in_holders = before.reserved == after.reserved
            && before.reserved_for == after.reserved_for
            && before.pool == after.pool
            && before.state == after.state;
        if !differs_only_in_holders {
            return SmallSet::default();
        }
        let listed_before: SmallSet<&ServiceKey> =
            before.holders.iter().map(|holder| &holder.service).collect();
        let holders = after.holders.iter().map(|holder| &holder.service);
        holders
            .filter(|key| listed_before.contains(key) && self.holders.contains_key(*key))
            .cloned()
            .collect()
    }

    /// Whether the claim has no holders and its quarantine has not begun.
    pub(crate) fn is_releasing(&self) -> bool {
        self.claim.as_ref().is_some_and(|claim| {
            claim.is_vacant()
                && !claim.is_idle_reservation()
                && claim.spec.state != Some(ClaimState::Quarantined)
        })
    }

    /// Whether no intended holder is left, and the Service will become the claim's last holder. Of several Services
    /// that the claim lists, the first one does.
    pub(crate) fn is_last_holder(&self, key: &ServiceKey) -> bool {
        let first = self.claim.as_ref().and_then(|claim| claim.spec.holders.first());
        self.holders.is_empty() && first.is_some_and(|first| first.service == *key)
    }

    /// Whether the claim is being released, and the Service was its last holder.
    pub(crate) fn is_releasing_from(&self, key: &ServiceKey) -> bool {
        self.is_releasing()
            && self
                .claim
                .as_ref()
                .is_some_and(|claim| claim.spec.last_holder.as_ref() == Some(key))
    }

    /// Whether the address can leave the table.
    pub(super) fn is_free(&self) -> bool {
        self.holders.is_empty() && self.claim.is_none() && !self.is_pinned && self.alias == Alias::None
    }

    /// The terms for joining the holders, or `None` if the address is not open to sharing.
    pub(super) fn offer(&self) -> Option<Offer> {
        if self.reservation().is_some() {
            return None;
        }
        let (first, terms) = self.holders.first_key_value()?;
        let has_sharing_key = terms.key.is_some();
        if !has_sharing_key {
            return None;
        }
        // A joining Service must be compatible with the intended holders, and with any other Services that the
        // stored claim still lists.
        let agreed = self.holders.iter().map(|(key, terms)| (key, terms.as_ref()));
        let recorded: Vec<(&ServiceKey, SharingSpec)> = self
            .other_claim_entries(first)
            .map(|holder| (&holder.service, SharingSpec::of_holder(holder)))
            .collect();
        let recorded = recorded.iter().map(|(key, terms)| (*key, terms));
        let all = agreed.chain(recorded);
        Offer::of(all.map(|(key, terms)| (key.namespace(), terms)))
    }

    /// The claim's entry for a Service.
    pub(crate) fn claim_entry_of(&self, key: &ServiceKey) -> Option<&Holder> {
        let claim = self.claim.as_ref()?;
        claim.spec.holders.iter().find(|holder| holder.service == *key)
    }

    /// The claim's entries for Services that are not intended holders, apart from `except`.
    pub(crate) fn other_claim_entries(&self, except: &ServiceKey) -> impl Iterator<Item = &Holder> {
        let named = self.claim.iter().flat_map(|claim| &claim.spec.holders);
        named.filter(move |holder| holder.service != *except && !self.holders.contains_key(&holder.service))
    }
}
