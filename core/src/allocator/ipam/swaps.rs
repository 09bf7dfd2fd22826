//! Completes cycles of requests and reservations, such as two Services that swap their addresses.
//!
//! A refused Service keeps its addresses, so the members of a cycle would wait for each other forever. If every
//! member's request can then be granted, they all give up the addresses that the others wait for. Those go through the
//! usual release, so none has two holders, but they skip the quarantine. Services that wait for each other's part of a
//! quota form a cycle too.
//!
//! For example, Service A holds .1 and requests .2, while B holds .2 and requests .1. Both are blocked. The swap makes
//! A give up .1 and B give up .2, and each takes the other's address once it is released.
//!
//! No swap is stored in the API. A new leader finds either the cycle or a released address, and continues from there.
//!
//! [Glossary](crate::glossary): blocked Service.

mod moves;
mod pool_requests;
mod quotas;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::Ipam;
use super::service::ServiceEntry;
use super::table::AddressTable;
use crate::k8s::service::ServiceKey;
use crate::reason::Refused;
use crate::resources::request::AddressRequest;
use crate::time::Time;
use crate::util::small::SmallSet;
use moves::Move;

/// How long a swap stays in effect. The limit ends a Service's right to skip the quarantine if a further edit keeps
/// the swap from completing.
const VALIDITY: Duration = Duration::from_secs(60);

/// One Service's part in a cycle.
#[derive(Clone, Debug, Default)]
pub(crate) struct Swap {
    /// The addresses that the Service gives up, although its request is still refused.
    pub(super) gives: SmallSet<IpAddr>,
    /// The addresses that other members of the cycle release for the Service.
    pub(super) takes: SmallSet<IpAddr>,
    /// When the swap expires.
    until: Time,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Swaps {
    /// The possible members of a cycle. Each Service holds an address, wants another address or pool, and was refused.
    blocked: BTreeSet<ServiceKey>,
    /// Whether a cycle may have formed since the last search.
    needs_search: bool,
    started: BTreeMap<ServiceKey, Swap>,
}

impl Swaps {
    pub(super) fn of(&self, key: &ServiceKey, now: Time) -> Option<&Swap> {
        self.started.get(key).filter(|swap| swap.until > now)
    }

    /// Schedules a search for cycles after a Service or an address changed. A cycle needs two blocked Services.
    pub(super) fn invalidate(&mut self) {
        self.needs_search = self.blocked.len() > 1;
    }

    /// Notes a Service's new decision.
    pub(super) fn update(&mut self, entry: &ServiceEntry, table: &AddressTable) {
        let ServiceEntry {
            service, decision, ..
        } = entry;
        // `RequestOverridden` only says that a reservation took precedence over the request, which no swap changes.
        let is_refused = decision
            .refusal
            .as_ref()
            .is_some_and(|refusal| refusal.reason != Refused::RequestOverridden);
        let has_target = || {
            matches!(service.request.addresses, AddressRequest::Exactly(_))
                || service.request.pool.is_some()
                || table.reserved_for(&service.key).next().is_some()
        };
        if !is_refused || !has_target() {
            self.remove(&service.key);
            return;
        }
        // A Service without an address blocks no other. It keeps a started swap, in order to take its new address.
        if decision.addresses.is_empty() {
            self.blocked.remove(&service.key);
        } else {
            self.blocked.insert(service.key.clone());
        }
        self.invalidate();
    }

    pub(super) fn remove(&mut self, key: &ServiceKey) {
        self.blocked.remove(key);
        self.started.remove(key);
        self.invalidate();
    }

    /// Starts a Service's part in a swap, or extends one that has not expired.
    fn start(&mut self, key: &ServiceKey, now: Time) -> &mut Swap {
        let mut swap = self.of(key, now).cloned().unwrap_or_default();
        swap.until = now + VALIDITY;
        self.started.remove(key);
        self.started.entry(key.clone()).or_insert(swap)
    }
}

impl Ipam {
    /// Starts swaps for the Services that wait only for each other, and requeues them. Returns whether any started.
    ///
    /// Call this only while the decision queue is empty, so that every refusal is up to date.
    pub(super) fn start_swaps(&mut self, now: Time) -> bool {
        if !self.swaps.needs_search {
            return false;
        }
        self.swaps.needs_search = false;
        // Plan a move for each blocked Service: the addresses that it would take, and the holders in its way. For
        // a Service that requests only a pool, those addresses have to be chosen first.
        let mut chosen = self.choose_targets();
        let mut moves = BTreeMap::new();
        for key in &self.swaps.blocked {
            let chosen_targets = chosen.remove(key);
            if let Some(planned) = self.move_of(key, chosen_targets) {
                moves.insert(key.clone(), planned);
            }
        }
        // A Service must not give up its address and then get none. Drop the moves that would exceed a quota, or
        // whose target a pending Service could take first. Other moves may depend on the dropped ones, so repeat.
        let quotas = loop {
            retain_deadlocked(&mut moves);
            let mut quotas = self.check_quotas(&moves);
            quotas.refused.extend(self.services_with_rivals(&moves));
            if quotas.refused.is_empty() {
                break quotas;
            }
            for key in &quotas.refused {
                moves.remove(key);
            }
        };
        // Collect each Service that must give up an address, with that address. Some make room in a quota, and the
        // others hold the target of a move.
        let mut leaving = quotas.leaving;
        for (key, planned) in moves {
            for (holder, address) in planned.blockers {
                self.swaps.start(&key, now).takes.insert(address);
                leaving.push((holder, address));
                self.requeue(&key);
            }
        }
        for (holder, address) in &leaving {
            self.swaps.start(holder, now).gives.insert(*address);
            self.requeue(holder);
        }
        !leaving.is_empty()
    }
}

/// Removes each Service that waits, directly or through others, for a holder that stays.
fn retain_deadlocked(moves: &mut BTreeMap<ServiceKey, Move>) {
    let mut waiting_for: BTreeMap<ServiceKey, Vec<ServiceKey>> = BTreeMap::new();
    let mut staying = Vec::new();
    for (key, planned) in &*moves {
        for (holder, address) in &planned.blockers {
            if moves
                .get(holder)
                .is_some_and(|holder_move| holder_move.leaves.contains(address))
            {
                waiting_for.entry(holder.clone()).or_default().push(key.clone());
            } else {
                staying.push(key.clone());
            }
        }
    }
    while let Some(key) = staying.pop() {
        moves.remove(&key);
        staying.extend(waiting_for.remove(&key).unwrap_or_default());
    }
}
