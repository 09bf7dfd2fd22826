//! Determines where a blocked Service would move, and which holders are in its way.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::allocator::ipam::Ipam;
use crate::allocator::ipam::decide::misplaced::reservation_pool;
use crate::allocator::ipam::pending::Need;
use crate::allocator::ipam::requirements::{Requirements, displaces};
use crate::allocator::ipam::service::ServiceEntry;
use crate::k8s::selector::Labels;
use crate::k8s::service::ServiceKey;
use crate::net::address::Family;
use crate::reason::Refused;
use crate::resources::pool::PoolName;
use crate::resources::pool::allocation::Applicant;

/// A change of addresses that only other holders or a quota prevent.
pub(super) struct Move {
    pub(super) pool: PoolName,
    /// The requested, reserved or chosen addresses.
    pub(super) targets: Vec<IpAddr>,
    /// The Service requests only the pool.
    pub(super) is_chosen: bool,
    /// The current addresses that the targets replace.
    pub(super) leaves: Vec<IpAddr>,
    /// The holders that must leave first, each with the address.
    pub(super) blockers: Vec<(ServiceKey, IpAddr)>,
    /// False if reservations, which are exempt, satisfy the Service.
    pub(super) needs_quota: bool,
}

impl Ipam {
    /// `None` if the Service would still be refused after the other holders have left and its quota has room.
    pub(super) fn move_of(&self, key: &ServiceKey, chosen: Option<Vec<IpAddr>>) -> Option<Move> {
        let (table, entry) = (&self.table, self.services.get(key)?);
        let (request, held) = (&entry.service.request, &entry.decision.addresses);
        let wants = Requirements::read(request).ok()??;
        let reserved = wants.of_wanted_families(table.reserved_for(key));
        let is_chosen = chosen.is_some();
        // A reservation overrides the requested addresses and pool.
        let targets = wants
            .exactly_with(&reserved)
            .or(chosen)
            .unwrap_or_else(|| reserved.iter().copied().collect());
        let pool = table.layout().pool_of(*targets.first()?)?;
        let is_right_pool = !reserved.is_empty() || wants.pool.as_ref().is_none_or(|asked| asked == pool);
        let share = table.layout().share(pool)?;
        let no_labels = Labels::new();
        let applicant = Applicant {
            namespace: key.namespace(),
            namespace_labels: self.namespaces.get(key.namespace()).unwrap_or(&no_labels),
            labels: &request.labels,
        };
        let in_pool = held.keys().filter(|address| held.get(*address) == Some(pool));
        let is_valid = is_right_pool
            && self.pools.admits(pool, applicant)
            && wants.need.is_met_by(&families(targets.iter().chain(in_pool)))
            && targets
                .iter()
                .all(|it| share.can_allocate(*it) && !displaces(&targets, *it));
        if !is_valid {
            return None;
        }
        // A decision checks the quota last, so this refusal means that the addresses are available.
        let refusal = entry.decision.refusal.as_ref()?;
        let lacks_only_quota = !is_chosen && refusal.reason == Refused::QuotaExceeded;
        let mut blockers = Vec::new();
        for address in targets.iter().filter(|address| !held.contains_key(*address)) {
            if !lacks_only_quota && self.has_other_obstacle(key, *address) {
                return None;
            }
            blockers.extend(self.blockers(entry, *address)?);
        }
        let is_exempt = targets.len() == reserved.len() && wants.need.is_met_by(&families(&reserved));
        (!blockers.is_empty() || lacks_only_quota).then(|| Move {
            pool: pool.clone(),
            leaves: held
                .keys()
                .copied()
                .filter(|it| displaces(&targets, *it))
                .collect(),
            targets,
            is_chosen,
            blockers,
            needs_quota: !is_exempt,
        })
    }

    /// The incompatible holders of an address, or `None` if another Service waits for it too.
    fn blockers(&self, entry: &ServiceEntry, address: IpAddr) -> Option<Vec<(ServiceKey, IpAddr)>> {
        let (table, key) = (&self.table, &entry.service.key);
        let pool = table.pool_of(address)?;
        let conflicts = |other: &ServiceKey| other != key && !self.may_share(entry, other, pool);
        let state = table.get(address);
        // A rival request could win the address, and leave this Service without any.
        let is_rival =
            |other: &ServiceKey| conflicts(other) && state.is_none_or(|it| !it.is_reserved_for_others(other));
        let requesters = self.pending.first(&Need::Address(address), u128::MAX);
        if requesters.iter().any(is_rival) {
            return None;
        }
        let holders = state.into_iter().flat_map(|state| state.holders.keys());
        let blockers = holders.filter(|holder| conflicts(holder));
        Some(blockers.map(|holder| (holder.clone(), address)).collect())
    }

    pub(super) fn may_share(&self, entry: &ServiceEntry, other: &ServiceKey, pool: &PoolName) -> bool {
        let fits = |theirs: &ServiceEntry| entry.decision.terms.may_share(&theirs.decision.terms).is_ok();
        let (share, namespace) = (self.table.layout().share(pool), entry.service.key.namespace());
        share.is_some_and(|share| share.sharing.may_meet(namespace, other.namespace()).is_ok())
            && self.services.get(other).is_some_and(fits)
    }

    /// Whether anything besides its holders keeps a Service from an address.
    fn has_other_obstacle(&self, key: &ServiceKey, address: IpAddr) -> bool {
        let table = &self.table;
        let is_in_status = table.in_status().contains(address);
        let is_unavailable = match table.get(address) {
            None => is_in_status,
            Some(state) if state.is_reserved_for_others(key) || state.is_in_use_elsewhere() => true,
            Some(state) if state.is_idle_reservation() => {
                is_in_status || reservation_pool(table, address).is_err()
            }
            Some(state) => state.holders.is_empty(),
        };
        is_unavailable
            || table.is_excluded(address)
            || table.in_status().by_foreign(address).is_some()
            || table.external_of_other(address, key).is_some()
    }
}

fn families<'a>(addresses: impl IntoIterator<Item = &'a IpAddr>) -> BTreeSet<Family> {
    addresses.into_iter().copied().map(Family::of).collect()
}
