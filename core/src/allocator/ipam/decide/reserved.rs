//! Applies reservations, which take precedence over a Service's request.
//!
//! A reservation adds its address and pool to the requirements. Conflicting parts of the request are
//! overridden, and the condition reports it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::candidate::{Candidate, Relation};
use super::misplaced::reservation_pool;
use super::{Decider, Denied, Granted, messages};
use crate::allocator::ipam::pending::Need;
use crate::allocator::ipam::requirements::Requirements;
use crate::allocator::ipam::table::address::AddressState;
use crate::k8s::service::ServiceKey;
use crate::net::address::Family;
use crate::reason::{Refusal, Refused};
use crate::resources::pool::PoolName;

impl Decider<'_> {
    /// Grants addresses after applying reservations. The refusal reports an overridden request.
    pub(super) fn grant_with_reservations(
        &mut self,
        wants: Requirements,
        key: &ServiceKey,
    ) -> Result<(Granted, Option<Refusal>, Vec<Need>), Denied> {
        let reserved = wants.of_wanted_families(self.table.reserved_for(key));
        let (wants, overridden) = if reserved.is_empty() {
            (wants, None)
        } else {
            self.merge_reservations(&wants, reserved)?
        };
        let (addresses, needs) = self.grant(&wants)?;
        Ok((addresses, overridden, needs))
    }

    /// Adds reserved addresses to the requirements, and reports what they override.
    fn merge_reservations(
        &self,
        wants: &Requirements,
        reserved: BTreeSet<IpAddr>,
    ) -> Result<(Requirements, Option<Refusal>), Denied> {
        check_one_per_family(&reserved)?;
        let exactly = wants.exactly_with(&reserved);
        let mut merged = Requirements {
            need: wants.need,
            exactly: None,
            pool: None,
            reserved,
        };
        let reserved = &merged.reserved;
        let had = self.held(|candidate| merged.allows(candidate.address, &candidate.pool));
        // A complete set in the status stays, even if its pool was split since. Any other Service may
        // still be moving to the pool of the reserved address.
        let in_status = self.held(|candidate| {
            candidate.relation == Relation::HeldInStatus && merged.allows(candidate.address, &candidate.pool)
        });
        let has_all = in_status.len() == wants.need.families().len()
            && reserved.iter().all(|address| in_status.contains_key(address));
        let pool = if has_all {
            None
        } else {
            Some(self.common_pool(wants, reserved, &had)?)
        };
        let missing: Vec<IpAddr> = reserved
            .iter()
            .copied()
            .filter(|address| !self.is_candidate(*address))
            .collect();
        if let Some(first) = missing.first() {
            let needs = missing.iter().copied().map(Need::Address).collect();
            return Err((self.explain_unavailable(*first), needs));
        }
        let overridden = if exactly.is_some() || wants.exactly.is_none() {
            let mut pools = pool.iter().chain(in_status.values().filter(|_| has_all));
            wants.pool.as_ref().and_then(|asked| {
                let other = pools.find(|pool| *pool != asked)?;
                Some(overrides_pool(asked, other, reserved))
            })
        } else {
            Some(overrides(wants.exactly.as_deref().unwrap_or_default(), reserved))
        };
        merged.exactly = exactly;
        merged.pool = pool;
        Ok((merged, overridden))
    }

    /// The pool that contains all reserved addresses.
    fn common_pool(
        &self,
        wants: &Requirements,
        reserved: &BTreeSet<IpAddr>,
        had: &Granted,
    ) -> Result<PoolName, Denied> {
        let mut pools = BTreeSet::new();
        for address in reserved {
            let pool = match self.had(*address) {
                Some(candidate) => candidate.pool.clone(),
                None => reservation_pool(self.table, *address)
                    .map_err(|misplaced| (misplaced.refusal(*address, self.pools), Vec::new()))?,
            };
            pools.insert(pool);
        }
        let families = had.keys().copied().map(Family::of).collect();
        match (pools.pop_first(), pools.pop_first()) {
            (Some(pool), None) if self.pools.contains(&pool) || wants.need.is_met_by(&families) => Ok(pool),
            // The pool was just deleted and cannot supply the other family.
            (Some(pool), None) => Err((messages::pool_not_found(&pool, self.pools), Vec::new())),
            (_, _) => Err((in_two_pools(reserved), Vec::new())),
        }
    }

    /// A reserved address, if the Service has it already.
    fn had(&self, address: IpAddr) -> Option<&Candidate> {
        let mut candidates = self.candidates.iter();
        candidates.find(|candidate| candidate.address == address && candidate.relation.is_held())
    }

    /// Why a Service cannot get its reserved address, although a pool contains it.
    fn explain_unavailable(&self, address: IpAddr) -> Refusal {
        if let Some(why) = self.table.exclusion(address) {
            return messages::excluded(why).of_reserved(address);
        }
        let pool = self.table.layout().pool_of(address);
        let unadmitted = pool.and_then(|pool| Some((pool, self.unadmitted(pool)?)));
        if let Some((pool, unadmitted)) = unadmitted {
            let what = format!("reserved address {address}");
            return messages::not_admitted(&what, pool, unadmitted, self.applicant);
        }
        let in_the_way = |state: &&AddressState| {
            let may_join = |pool| !state.holders.is_empty() && self.may_join(pool, state).is_ok();
            !state.is_idle_reservation() && !pool.is_some_and(may_join)
        };
        if let Some((state, pool)) = self.table.get(address).filter(in_the_way).zip(pool) {
            return messages::usage(state, None, pool, self.pools).of_reserved(address);
        }
        let share = pool.and_then(|pool| Some((pool, self.table.layout().share(pool)?)));
        if let Some((pool, share)) = share.filter(|(_, share)| share.is_frozen()) {
            return messages::frozen(pool, share);
        }
        match self.table.in_status().by(address).next() {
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
            return Err((refusal, Vec::new()));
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
