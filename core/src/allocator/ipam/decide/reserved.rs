//! Applies reservations, which take precedence over a Service's request.
//!
//! A reservation is an AddressClaim whose `spec.reservedFor` names the Service. It adds its address and pool to the
//! Service's requirements. Conflicting parts of the request are overridden, and the Service's condition says so.
//!
//! For example, 192.0.2.10 is reserved for a Service that requests 192.0.2.20. The Service gets .10, and its
//! condition has the reason `RequestOverridden`.
//!
//! A reserved address is not an entitlement while, say, an incompatible Service still holds it.
//!
//! [Glossary](crate::glossary): entitlement.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::entitlement::{Entitlement, Relation};
use super::misplaced::reservation_pool;
use super::{Decider, Denied, Granted, Verdict, messages};
use crate::allocator::ipam::pending::Need;
use crate::allocator::ipam::requirements::Requirements;
use crate::k8s::service::ServiceKey;
use crate::net::address::Family;
use crate::reason::{Refusal, Refused};
use crate::resources::pool::PoolName;

impl Decider<'_> {
    /// Grants addresses after applying reservations. If a reservation overrides the Service's request, the verdict
    /// has both the addresses and a `refusal` that explains the override.
    pub(super) fn grant_with_reservations(
        &mut self,
        requirements: Requirements,
        key: &ServiceKey,
    ) -> Result<Verdict, Denied> {
        let reserved = requirements.of_wanted_families(self.table.reserved_for(key));
        let (requirements, overridden) = if reserved.is_empty() {
            (requirements, None)
        } else {
            self.merge_reservations(&requirements, reserved)?
        };
        let (addresses, needs) = self.grant(&requirements)?;
        Ok(Verdict {
            addresses,
            refusal: overridden,
            needs,
        })
    }

    /// Adds reserved addresses to the requirements, and reports what they override.
    fn merge_reservations(
        &self,
        requirements: &Requirements,
        reserved: BTreeSet<IpAddr>,
    ) -> Result<(Requirements, Option<Refusal>), Denied> {
        check_one_per_family(&reserved)?;
        // The requested and the reserved addresses together. `None` without a request, or if the two conflict.
        let requested = requirements.requested_with(&reserved);
        let mut merged = Requirements {
            need: requirements.need,
            requested: None,
            pool: None,
            reserved,
        };
        let reserved = &merged.reserved;
        // For each IP family, the best address that the Service holds and that the reservations allow.
        let held = self.best_held(|entitlement| merged.allows(entitlement.address, &entitlement.pool));
        // If the status has every wanted family and every reserved address, those addresses stay, even if their pool
        // has been split since. Otherwise all addresses must come from the pool of the reservation.
        let in_status = self.best_held(|entitlement| {
            entitlement.relation == Relation::HeldInStatus
                && merged.allows(entitlement.address, &entitlement.pool)
        });
        let has_all = in_status.len() == requirements.need.families().len()
            && reserved.iter().all(|address| in_status.contains_key(address));
        let pool = if has_all {
            None
        } else {
            Some(self.common_pool(requirements, reserved, &held)?)
        };
        // The Service waits until it may take every reserved address.
        let missing: Vec<IpAddr> = reserved
            .iter()
            .copied()
            .filter(|address| !self.is_entitlement(*address))
            .collect();
        if let Some(first) = missing.first() {
            let needs = missing.iter().copied().map(Need::Address).collect();
            let refusal = self.explain_unavailable(*first);
            return Err(Denied { refusal, needs });
        }
        let overridden = if let Some(asked) = &requirements.requested
            && requested.is_none()
        {
            // The requested addresses conflict with the reserved ones.
            Some(overrides(asked, reserved))
        } else if let Some(asked) = &requirements.pool {
            // The requested pool is overridden if an address comes from another one.
            let other_pool = match &pool {
                Some(pool) if pool == asked => None,
                Some(pool) => Some(pool),
                None => in_status.values().find(|pool| *pool != asked),
            };
            other_pool.map(|other| overrides_pool(asked, other, reserved))
        } else {
            None
        };
        merged.requested = requested;
        merged.pool = pool;
        Ok((merged, overridden))
    }

    /// The one pool that contains all reserved addresses, or a refusal. `held` has the Service's current
    /// addresses.
    fn common_pool(
        &self,
        requirements: &Requirements,
        reserved: &BTreeSet<IpAddr>,
        held: &Granted,
    ) -> Result<PoolName, Denied> {
        let mut pools = BTreeSet::new();
        for address in reserved {
            let pool = match self.held_entitlement(*address) {
                Some(entitlement) => entitlement.pool.clone(),
                None => reservation_pool(self.table, *address)
                    .map_err(|misplaced| misplaced.refusal(*address, self.pools))?,
            };
            pools.insert(pool);
        }
        let families = held.keys().copied().map(Family::of).collect();
        let is_one_pool = pools.len() == 1;
        match pools.pop_first() {
            Some(pool) if is_one_pool => {
                if self.pools.contains(&pool) || requirements.need.is_met_by(&families) {
                    return Ok(pool);
                }
                // The pool was just deleted, and cannot supply the family that the Service still lacks.
                Err(messages::pool_not_found(&pool, self.pools).into())
            }
            _ => Err(in_two_pools(reserved).into()),
        }
    }

    /// The entitlement for an address, if the Service already holds that address.
    fn held_entitlement(&self, address: IpAddr) -> Option<&Entitlement> {
        let mut entitlements = self.entitlements.iter();
        entitlements.find(|entitlement| entitlement.address == address && entitlement.relation.is_held())
    }

    /// Why a Service cannot get its reserved address, although a pool contains it.
    fn explain_unavailable(&self, address: IpAddr) -> Refusal {
        if let Some(why) = self.table.exclusion(address) {
            return messages::excluded(why).of_reserved(address);
        }
        if let Some(pool) = self.table.layout().pool_of(address) {
            if let Some(unadmitted) = self.admission_error(pool) {
                let subject = format!("reserved address {address}");
                return messages::not_admitted(&subject, pool, unadmitted, self.applicant);
            }
            if let Some(state) = self.table.get(address) {
                let is_shareable = !state.holders.is_empty() && self.may_join(pool, state).is_ok();
                if !state.is_idle_reservation() && !is_shareable {
                    return messages::usage(state, None, pool, self.pools).of_reserved(address);
                }
            }
            if let Some(pool_addresses) = self.table.layout().pool_addresses(pool)
                && pool_addresses.is_frozen()
            {
                return messages::frozen(pool, pool_addresses);
            }
        }
        match self.table.in_status().services_with(address).next() {
            Some(other) => messages::in_status_of(other).of_reserved(address),
            None => messages::unavailable().of_reserved(address),
        }
    }
}

fn check_one_per_family(reserved: &BTreeSet<IpAddr>) -> Result<(), Denied> {
    for family in Family::ALL {
        let of_family = reserved.iter().filter(|address| Family::of(**address) == family);
        let of_family: Vec<String> = of_family.map(ToString::to_string).collect();
        if of_family.len() > 1 {
            let refusal = Refusal::new(
                Refused::SeveralReservations,
                format!(
                    "{} are reserved for the Service, but it can have only one {} address. Remove it from \
                     spec.reservedFor of all but one AddressClaim.",
                    of_family.join(" and "),
                    family.as_str()
                ),
            );
            return Err(refusal.into());
        }
    }
    Ok(())
}

fn in_two_pools(reserved: &BTreeSet<IpAddr>) -> Refusal {
    Refusal::new(
        Refused::AddressesInTwoPools,
        format!(
            "{} are reserved for the Service, but are in different pools. Reserve both from one pool.",
            join(reserved)
        ),
    )
}

fn overrides(asked: &[IpAddr], reserved: &BTreeSet<IpAddr>) -> Refusal {
    override_with(&join(asked), reserved)
}

fn overrides_pool(asked: &PoolName, pool: &PoolName, reserved: &BTreeSet<IpAddr>) -> Refusal {
    let Refusal { reason, message } = override_with(&format!("pool {asked}"), reserved);
    Refusal::new(reason, format!("{message} (in pool {pool})"))
}

fn override_with(asked: &str, reserved: &BTreeSet<IpAddr>) -> Refusal {
    Refusal::new(
        Refused::RequestOverridden,
        format!(
            "The Service requests {asked}, but a reservation takes precedence: {}",
            join(reserved)
        ),
    )
}

fn join<'a>(addresses: impl IntoIterator<Item = &'a IpAddr>) -> String {
    let texts: Vec<String> = addresses.into_iter().map(ToString::to_string).collect();
    texts.join(" and ")
}
