//! Serves a Service without an address from its address record or its `spec.externalIPs`.
//!
//! These two are the Service's *hints*. The address record is an annotation that repeats the addresses in the
//! status, because backups omit the status. It is a preference: if its addresses are taken, the Service gets
//! others. An external IP in a pool is a request, because the user chose it.
//!
//! A restore can bring the pools back in any order. A Service whose former pool is still missing therefore waits
//! for a while, instead of taking an address from another pool.
//!
//! For example, a Service is restored with the record 192.0.2.10 from pool `lan`, while only pool `dmz` exists.
//! The Service stays pending. It gets 192.0.2.10 if `lan` is restored within 15 minutes, and otherwise an address
//! from `dmz`.
//!
//! [Glossary](crate::glossary): need.

use std::net::IpAddr;

use super::entitlement::Relation;
use super::pool_search::PoolOrder;
use super::{Decider, Denied, Granted, messages};
use crate::allocator::ipam::pending::Need;
use crate::allocator::ipam::requirements::{FamilyNeed, Requirements};
use crate::allocator::ipam::restore;
use crate::net::address::Family;
use crate::reason::Refusal;
use crate::resources::pool::PoolName;
use crate::time::Timestamp;

/// A Service's wait for the pool of its former address.
struct PoolWait {
    until: Timestamp,
    /// The refusal that the Service shows meanwhile.
    refusal: Refusal,
}

impl Decider<'_> {
    /// Grants addresses from the hints, and returns them with what the Service still waits for. Returns `None` if
    /// no hint applies.
    pub(super) fn grant_hinted(
        &mut self,
        requirements: &Requirements,
    ) -> Result<Option<(Granted, Vec<Need>)>, Denied> {
        if self.address_record.is_empty()
            && self.external_ips.is_empty()
            && self.restored_claim_address.is_none()
        {
            return Ok(None);
        }
        let wait = self
            .wait_after_service_restore(requirements)
            .or_else(|| self.wait_after_pool_loss(requirements));
        if let Some(wait) = wait {
            self.awaits_pool_until = Some(wait.until);
            return Err(wait.refusal.into());
        }
        if let Some(recorded) = self.grant_recorded(requirements) {
            return Ok(Some(self.add_missing_family(recorded, requirements)));
        }
        match self.grant_external(requirements) {
            Ok(granted) => Ok(granted),
            // The external IP is unavailable. If the `AddressAssigned` condition is still True, the Service had an
            // address until now. Give it any other address rather than none.
            Err(_) if self.service.status.says_assigned() => Ok(None),
            Err(Denied { refusal, needs }) => Err(Denied {
                refusal: messages::from_external_ips(refusal),
                needs,
            }),
        }
    }

    /// Makes a Service that was restored from a backup wait until its former pool is restored too.
    fn wait_after_service_restore(&self, requirements: &Requirements) -> Option<PoolWait> {
        let (address, pool) = self.before_restore()?;
        let is_missing = !self.pools.contains(pool) && self.table.layout().pool_of(address).is_none();
        // The wait keeps a Service out of a wrong pool, so a Service that requests its pool need not wait. A True
        // `AddressAssigned` condition shows that the Service was not just restored, because backups omit the status.
        if !is_missing || requirements.pool.is_some() || self.service.status.says_assigned() {
            return None;
        }
        let Some(first_pool_created) = self.pools.first_created() else {
            // The time limit starts only when the first pool exists.
            return Some(PoolWait {
                until: Timestamp(i64::MAX),
                refusal: messages::no_pool(),
            });
        };
        let until = restore::deadline(self.service.created.max(first_pool_created));
        if self.now >= until {
            return None;
        }
        let refusal = messages::awaited_pool(address, pool, until);
        Some(PoolWait { until, refusal })
    }

    /// Makes a Service that lost its address along with its pool wait while pools are being recreated, because the
    /// next pool may contain that address.
    fn wait_after_pool_loss(&self, requirements: &Requirements) -> Option<PoolWait> {
        let status = &self.service.status;
        // The controller sets the condition to False and removes the `allocated-from-pool` annotation when a
        // Service loses its address. Only such a Service waits here, and only if it requests no pool.
        let has_lost_address = !status.says_assigned() && status.allocated_from.is_none();
        if !has_lost_address || requirements.pool.is_some() {
            return None;
        }
        let wanted = requirements.of_wanted_families(self.address_record.iter().copied());
        let address = wanted
            .into_iter()
            .find(|address| self.table.layout().pool_of(*address).is_none())?;
        let until = self.pools.expects_more_until(self.now)?;
        let refusal = messages::awaited_address(address, until);
        Some(PoolWait { until, refusal })
    }

    /// An address of a restored Service and its pool, from a restored claim or the Service's annotations.
    ///
    /// When the controller takes an address away, it also removes the `allocated-from-pool` annotation. A backup keeps
    /// annotations but omits the status. A Service with the annotation and no address was therefore restored.
    fn before_restore(&self) -> Option<(IpAddr, &PoolName)> {
        if let Some(address) = self.restored_claim_address {
            let pool = self.table.get(address)?.source_pool()?;
            return Some((address, pool));
        }
        let key = &self.service.key;
        let address = *self.address_record.first()?;
        // A Service that is still releasing the address has the annotation too, but was not restored. With the
        // finalizer, the annotation stays until the release is complete.
        if let Some(state) = self.table.get(address) {
            let awaits_release = self.service.status.has_finalizer && state.is_releasing_from(key);
            if state.claim_lists(key) || awaits_release {
                return None;
            }
        }
        let pool = self.service.status.allocated_from.as_ref()?;
        Some((address, pool))
    }

    /// The recorded addresses, if they are available and satisfy the Service.
    ///
    /// A pending Service is retried when one of its needs, such as an address, becomes available. This stores the
    /// record's needs in `record_needs`, in case the Service ends up pending.
    fn grant_recorded(&mut self, requirements: &Requirements) -> Option<Granted> {
        // The entitlements are the addresses that the Service has a prior right to and may take now.
        let entitlements = self.entitlements.iter();
        let recorded: Granted = entitlements
            .filter(|entitlement| {
                entitlement.relation == Relation::Recorded
                    && requirements.allows(entitlement.address, &entitlement.pool)
            })
            .map(|entitlement| (entitlement.address, entitlement.pool.clone()))
            .collect();
        self.record_needs = self.address_record.iter().copied().map(Need::Address).collect();
        if !is_enough(&recorded, requirements) {
            return None;
        }
        let (first, _) = recorded.first_key_value()?;
        let Some(over_quota) = recorded
            .values()
            .find(|pool| !self.fits_quota(pool, &recorded, requirements))
        else {
            return Some(recorded);
        };
        // The namespace's quota is used up in this pool, so also wait for the pool to have room.
        let families = match recorded.len() {
            1 => FamilyNeed::One(Family::of(*first)),
            _ => FamilyNeed::Both,
        };
        self.record_needs.push(Need::Pool(over_quota.clone(), families));
        None
    }

    /// Requests the first external IP of each family that is in a pool. That pool supplies a missing family.
    fn grant_external(
        &mut self,
        requirements: &Requirements,
    ) -> Result<Option<(Granted, Vec<Need>)>, Denied> {
        let pool_of = |address: IpAddr| {
            self.table
                .layout()
                .pool_of(address)
                .filter(|pool| requirements.allows(address, pool))
        };
        let first_of = |family: &Family| {
            let mut addresses = self.external_ips.iter().copied();
            addresses.find(|address| Family::of(*address) == *family && pool_of(*address).is_some())
        };
        let requested: Vec<IpAddr> = requirements.need.families().iter().filter_map(first_of).collect();
        if requested.is_empty() {
            return Ok(None);
        }
        let granted = self.grant_exactly(&requested, requirements)?;
        let (granted, mut needs) = self.add_missing_family(granted, requirements);
        if is_enough(&granted, requirements) {
            return Ok(Some((granted, needs)));
        }
        // The Service requires both families, and the pool of its external IP cannot supply the second. Refuse it
        // with a message that names only that pool as exhausted.
        let order = PoolOrder {
            first: granted.values().cloned().collect(),
            then_open: false,
        };
        needs.extend(requested.into_iter().map(Need::Address));
        let refusal = self.exhausted(&order, requirements);
        Err(Denied { refusal, needs })
    }
}

/// Whether the granted addresses cover the families that the Service requires.
fn is_enough(granted: &Granted, requirements: &Requirements) -> bool {
    requirements
        .need
        .is_met_by(&granted.keys().copied().map(Family::of).collect())
}
