//! Applies stored claims to the allocation: displaced holders, reservations and address conflicts.
//!
//! The allocator decides in memory first, and writes the claim afterward. The stored claim can disagree, for example
//! because another leader wrote it first. An intended holder that loses the address this way is *displaced*.
//!
//! For example, this leader decides on 192.0.2.10 for Service A, but then the watch delivers a claim that gives
//! the address to B. Unless the two can share, A is displaced, and is requeued to get another address.
//!
//! [Glossary](crate::glossary): intended holder.

use std::net::IpAddr;
use std::sync::Arc;

use super::conflicts::ConflictedAddresses;
use super::table::address::AddressState;
use super::{Change, Ipam};
use crate::k8s::service::ServiceKey;
use crate::resources::claim::Claim;
use crate::resources::sharing::SharingSpec;
use crate::time::Time;
use crate::util::small::SmallSet;

impl Ipam {
    /// The last known version of an address's claim.
    pub(crate) fn claim(&self, address: IpAddr) -> Option<&Claim> {
        self.table.get(address)?.claim.as_deref()
    }

    /// Stores a version of a claim whose spec is unchanged.
    pub(crate) fn set_claim_status(&mut self, address: IpAddr, claim: Option<Arc<Claim>>) {
        self.table.update(address, |state| state.claim = claim);
    }

    /// Stores or removes a claim. Requeues and returns the affected Services.
    pub(crate) fn set_claim(&mut self, address: IpAddr, claim: Option<&Arc<Claim>>) -> SmallSet<ServiceKey> {
        // Claims that were restored from a backup are tracked by UID. Stop tracking one that is deleted or replaced.
        self.restored.observe(address, claim.map(|claim| &claim.uid));
        let before = self.table.get(address);
        // Collect the Services related to the address, both before and after the change: its users, its last holder,
        // and those that it is reserved for. `unaffected` are the holders for which the new version changes nothing.
        let mut affected = before.map(AddressState::related).unwrap_or_default();
        let unaffected = before.zip(claim).map(|(state, claim)| state.unaffected_by(claim));
        let is_new_claim = before.is_none_or(|state| state.claim.is_none());
        let displaced = claim
            .map(|claim| self.displaced(address, claim))
            .unwrap_or_default();
        self.table.update(address, |state| {
            state.claim = claim.cloned();
            for key in &displaced {
                state.drop_holder(key);
            }
            // Remember which holders a claim has ever listed, so that `displaced` can recognize another client's
            // edit.
            state.note_listed_holders();
            affected.extend(state.related());
        });
        if !displaced.is_empty() {
            self.changes.push(Change::Holders(address));
        }
        // A pool with `followPrefix` is renumbered when the network's IPv6 prefix changes. If this claim is a
        // reservation, make it cover the corresponding address in the current prefix.
        self.move_reservation(address);
        self.report_if_freed(address);

        if let Some(unaffected) = &unaffected {
            affected.retain(|key| !unaffected.contains(key));
        }
        for key in &affected {
            if is_new_claim
                && let Some(claim) = claim
                && let Some(entry) = self.services.get(key)
                && entry.is_unaffected_by_claim(claim)
            {
                // The claim only records what was decided, so the Service needs a reconcile but no new decision.
                self.report_service(key);
            } else {
                self.requeue(key);
            }
        }
        affected
    }

    /// Drops the displaced holders of an address that has just left a Service's status. The watch events of the
    /// claim and of the Service can arrive in either order, so both trigger this check.
    pub(super) fn drop_displaced(&mut self, address: IpAddr) {
        let displaced = self.claim(address).map(|claim| self.displaced(address, claim));
        for key in &displaced.unwrap_or_default() {
            self.drop_holder(address, key);
            self.requeue(key);
        }
    }

    /// The intended holders that lose the address because of a claim.
    ///
    /// Suppose that A is an intended holder, but the claim lists only B, with which A cannot share. Normally the
    /// claim wins, and A is displaced.
    ///
    /// The exception is a claim that another client has edited. The signs are that it listed A before, and that the
    /// address is in A's status but not in B's. A then stays, and the claim is repaired.
    fn displaced(&self, address: IpAddr, claim: &Claim) -> SmallSet<ServiceKey> {
        let Some(state) = self.table.get(address) else {
            return SmallSet::default();
        };
        let has_in_status = |key: &ServiceKey| self.has_in_status(key, address);
        let pool = self.table.pool_of(address);
        let pool_addresses = pool.and_then(|pool| self.table.layout().pool_addresses(pool));
        let sharing = pool_addresses.map(|pool| pool.sharing).unwrap_or_default();
        // The Services that the claim lists, but that no decision has given the address.
        let others: Vec<(&ServiceKey, SharingSpec)> = claim
            .spec
            .holders
            .iter()
            .filter(|holder| !state.holders.contains_key(&holder.service))
            .map(|holder| (&holder.service, SharingSpec::of_holder(holder)))
            .collect();
        let is_displaced = |key: &ServiceKey, terms: &SharingSpec| {
            if claim.names(key) {
                return false;
            }
            let was_listed = state.ever_listed.contains(key);
            let mut incompatible = others
                .iter()
                .filter(|(other, other_terms)| {
                    // The pool may forbid sharing across namespaces. That never evicts a Service that was listed
                    // before.
                    let namespaces_fit =
                        was_listed || sharing.may_meet(key.namespace(), other.namespace()).is_ok();
                    terms.may_share(other_terms).is_err() || !namespaces_fit
                })
                .peekable();
            let belongs_to_others = if claim.spec.is_reserved_from(key) {
                // The address is reserved for other Services.
                true
            } else if claim.is_idle_reservation() {
                // The address is unused, and its reservation admits this Service.
                false
            } else if claim.is_vacant() {
                // The claim has no holder. While it is being released or quarantined, it belongs to the last one.
                claim.spec.last_holder.as_ref().is_some_and(|last| last != key)
            } else {
                incompatible.peek().is_some()
            };
            let is_in_other_status = incompatible.any(|(other, _)| has_in_status(other));
            let was_edited_by_other_client = was_listed && has_in_status(key) && !is_in_other_status;
            belongs_to_others && !was_edited_by_other_client
        };
        state
            .holders
            .iter()
            .filter(|(key, terms)| is_displaced(key, terms))
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Requeues an address's Services when a conflict with an external host begins or ends.
    ///
    /// A conflict can move a Service to another address, so a router that answers for every address could exhaust the
    /// pool. New conflicts are therefore rate-limited. Returns when to call again if this one has to wait.
    pub(crate) fn update_conflict(&mut self, address: IpAddr, now: Time) -> Option<Time> {
        let is_conflicted = self.claim(address).is_some_and(|claim| self.is_conflicted(claim));
        if is_conflicted == self.conflicted.contains(address) {
            return None;
        }
        if !is_conflicted {
            self.conflicted.remove(address);
        } else if let Err(time) = self.conflicted.try_insert(address, now) {
            return Some(time);
        }
        let services = self.table.get(address).map(AddressState::services);
        for key in &services.unwrap_or_default() {
            self.requeue(key);
        }
        None
    }

    /// Whether an external host uses the address, according to the claim's status.
    ///
    /// Speakers keep that status current only while the claim's pool contains the address and has conflict detection
    /// enabled. Otherwise the conflict would never end, so it is ignored.
    pub(crate) fn is_conflicted(&self, claim: &Claim) -> bool {
        let pool = self.table.layout().pool_of(claim.spec.address);
        claim.is_in_use_elsewhere()
            && pool == claim.spec.pool.as_ref()
            && pool.is_some_and(|pool| self.pools.detects_conflicts(pool))
    }

    /// Loads existing conflicts at startup. Skips the rate limit so that none of them is allocated
    /// meanwhile.
    pub(super) fn restore_conflicts(&mut self) {
        let states = self.table.iter();
        let claims = states.filter_map(|(_, state)| state.claim.as_deref());
        let conflicted = claims.filter(|claim| self.is_conflicted(claim));
        self.conflicted = ConflictedAddresses::new(conflicted.map(|claim| claim.spec.address).collect());
    }
}
