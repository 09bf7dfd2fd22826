//! Checks quotas against the state after a set of moves, because the states in between can exceed them.
//!
//! For example, a namespace may hold one address in each of two pools, and its two Services exchange pools. Neither
//! move fits the quota alone, but both together do, provided that the Services give up their old addresses first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::moves::Move;
use crate::allocator::ipam::Ipam;
use crate::allocator::ipam::pending::Need;
use crate::allocator::ipam::requirements::FamilyNeed;
use crate::allocator::ipam::table::address::AddressState;
use crate::k8s::service::ServiceKey;
use crate::resources::pool::PoolName;
use crate::resources::request::AddressRequest;

/// What the quotas require of a set of moves.
#[derive(Default)]
pub(super) struct QuotaCheck {
    /// The Services whose namespace would end over its quota.
    pub(super) refused: Vec<ServiceKey>,
    /// The holders that must leave an address to make room.
    pub(super) leaving: Vec<(ServiceKey, IpAddr)>,
}

/// The moves of one namespace into and out of one pool.
#[derive(Default)]
struct Turnover<'a> {
    /// The Services that move into the pool and must fit the quota.
    applicants: Vec<&'a ServiceKey>,
    /// The addresses that Services move to.
    taken: BTreeSet<IpAddr>,
    /// The addresses that Services move away from, each with those Services.
    vacated: BTreeMap<IpAddr, Vec<&'a ServiceKey>>,
    /// Whether the quota has no room for an applicant before the moves.
    is_full: bool,
}

impl Ipam {
    /// Checks each namespace's quota in each pool, as if all the moves were complete.
    pub(super) fn check_quotas(&self, moves: &BTreeMap<ServiceKey, Move>) -> QuotaCheck {
        let mut check = QuotaCheck::default();
        for ((pool, namespace), mut turnover) in self.turnovers(moves) {
            let Some((used, limit)) = self.table.quota_usage(pool, namespace) else {
                continue;
            };
            // Count the namespace's pending Services as demand too. They could use the freed quota first, and leave
            // a moving Service without an address.
            let needs = FamilyNeed::ALL.map(|need| Need::Pool(pool.clone(), need));
            let pending = needs
                .iter()
                .flat_map(|need| self.pending.of_namespace(need, namespace))
                // Skip the moving Services whose targets the allocator chose: `taken` already counts them.
                .filter(|key| !moves.get(*key).is_some_and(|planned| planned.is_chosen));
            // How many addresses the pending Services need without naming them.
            let mut automatic = 0_u32;
            for entry in pending.filter_map(|key| self.services.get(key)) {
                match &entry.service.request.addresses {
                    AddressRequest::Exactly(requested) if entry.decision.refusal.is_some() => {
                        turnover.taken.extend(requested);
                    }
                    AddressRequest::Exactly(_) | AddressRequest::Any | AddressRequest::Invalid(_) => {
                        automatic += entry.decision.min_addresses;
                    }
                }
            }
            let users = |address: IpAddr| {
                let all = self.table.get(address).into_iter().flat_map(AddressState::users);
                all.filter(move |user| user.namespace() == namespace)
            };
            let Turnover {
                applicants,
                taken,
                mut vacated,
                is_full,
            } = turnover;
            // An address stops counting only if all its users in the namespace leave, and none moves in.
            vacated.retain(|address, leavers| {
                !taken.contains(address) && users(*address).all(|user| leavers.contains(&user))
            });
            let added = taken
                .iter()
                .filter(|address| users(**address).next().is_none())
                .count();
            let demand = (used + automatic) as usize + added;
            let room = limit as usize + vacated.len();
            if demand > room {
                check.refused.extend(applicants.into_iter().cloned());
            } else if is_full {
                // The end state fits, but there is no room to start. The old addresses must be given up first.
                for (address, keys) in vacated {
                    check
                        .leaving
                        .extend(keys.into_iter().map(|key| (key.clone(), address)));
                }
            }
        }
        check
    }

    /// Groups the moves by pool and namespace.
    fn turnovers<'a>(
        &'a self,
        moves: &'a BTreeMap<ServiceKey, Move>,
    ) -> BTreeMap<(&'a PoolName, &'a str), Turnover<'a>> {
        let mut turnovers: BTreeMap<_, Turnover<'_>> = BTreeMap::new();
        for (key, planned) in moves {
            let turnover = turnovers.entry((&planned.pool, key.namespace())).or_default();
            turnover.taken.extend(&planned.targets);
            if planned.needs_quota {
                let wanted = u32::try_from(planned.targets.len()).unwrap_or(u32::MAX);
                turnover.is_full |= self.table.is_over_quota(&planned.pool, key, wanted);
                turnover.applicants.push(key);
            }
            for address in &planned.leaves {
                if let Some(pool) = self.table.pool_of(*address) {
                    let turnover = turnovers.entry((pool, key.namespace())).or_default();
                    turnover.vacated.entry(*address).or_default().push(key);
                }
            }
        }
        turnovers
    }
}
