//! Checks quotas against the state after a set of moves, because the states in between can exceed them.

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
    applicants: Vec<&'a ServiceKey>,
    taken: BTreeSet<IpAddr>,
    left: BTreeMap<IpAddr, Vec<&'a ServiceKey>>,
    /// Whether the quota has no room for an applicant before the moves.
    is_full: bool,
}

impl Ipam {
    pub(super) fn check_quotas(&self, moves: &BTreeMap<ServiceKey, Move>) -> QuotaCheck {
        let mut check = QuotaCheck::default();
        for ((pool, namespace), mut turnover) in self.turnovers(moves) {
            let Some((used, limit)) = self.table.usage(pool, namespace) else {
                continue;
            };
            // Pending Services could use the room first, and leave a moving one without an address.
            let needs = FamilyNeed::ALL.map(|need| Need::Pool(pool.clone(), need));
            let pending = needs
                .iter()
                .flat_map(|need| self.pending.of_namespace(need, namespace))
                .filter(|key| !moves.get(*key).is_some_and(|planned| planned.is_chosen));
            let mut automatic = 0_u32;
            for entry in pending.filter_map(|key| self.services.get(key)) {
                match &entry.service.request.addresses {
                    AddressRequest::Exactly(requested) if entry.decision.refusal.is_some() => {
                        turnover.taken.extend(requested);
                    }
                    AddressRequest::Exactly(_) | AddressRequest::Any | AddressRequest::Invalid(_) => {
                        automatic += entry.decision.wanted;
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
                mut left,
                is_full,
            } = turnover;
            left.retain(|address, keys| {
                !taken.contains(address) && users(*address).all(|it| keys.contains(&it))
            });
            let added = taken.iter().filter(|it| users(**it).next().is_none()).count();
            if (used + automatic) as usize + added > limit as usize + left.len() {
                check.refused.extend(applicants.into_iter().cloned());
            } else if is_full {
                for (address, keys) in left {
                    check
                        .leaving
                        .extend(keys.into_iter().map(|key| (key.clone(), address)));
                }
            }
        }
        check
    }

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
                    turnover.left.entry(*address).or_default().push(key);
                }
            }
        }
        turnovers
    }
}
