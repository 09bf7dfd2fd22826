//! Gives the objects of a backup time to arrive in any order.
//!
//! A restored claim waits for its Services and its pool, and a restored Service waits for its pool. The deadlines
//! follow from creation times, so a new leader computes the same ones.
//!
//! For example, a claim is restored a minute before the Service that it lists. A claim without its Service would
//! normally be released. This one keeps listing the Service, which gets its old address when it arrives.
//!
//! [Glossary](crate::glossary): holder.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::Ipam;
use super::table::AddressTable;
use crate::k8s::object::Uid;
use crate::k8s::service::ServiceKey;
use crate::resources::pool::PoolName;
use crate::resources::request::Eligibility;
use crate::time::{Now, Time, Timestamp};
use crate::util::small::SmallSet;

/// How long a restored object waits for the others.
const WINDOW_SECONDS: u32 = 15 * 60;

/// The claims that were recreated from a backup.
#[derive(Clone, Debug, Default)]
pub(super) struct RestoredClaims {
    by_address: BTreeMap<IpAddr, Restored>,
}

#[derive(Clone, Debug)]
struct Restored {
    uid: Uid,
    until: Time,
    /// The holders that have neither got an address nor been deleted since the restore.
    awaited: SmallSet<ServiceKey>,
}

impl RestoredClaims {
    /// Forgets a restored claim that was deleted or replaced. `uid` identifies the address's current claim, if any.
    pub(super) fn observe(&mut self, address: IpAddr, uid: Option<&Uid>) {
        if let Some(restored) = self.by_address.get(&address)
            && Some(&restored.uid) != uid
        {
            self.by_address.remove(&address);
        }
    }

    /// The first address whose claim waits for a Service.
    pub(super) fn awaiting(&self, key: &ServiceKey, table: &AddressTable) -> Option<IpAddr> {
        if self.by_address.is_empty() {
            return None;
        }
        let awaits = |address: &IpAddr| {
            self.by_address
                .get(address)
                .is_some_and(|restored| restored.awaited.contains(key))
                && table.get(*address).is_some_and(|state| state.claim_lists(key))
        };
        table.addresses_of(key).find(awaits)
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.by_address.contains_key(&address)
    }

    /// Handles a Service that got an address or was deleted.
    pub(super) fn stop_awaiting(&mut self, key: &ServiceKey, table: &AddressTable) {
        if self.by_address.is_empty() {
            return;
        }
        for address in table.addresses_of(key) {
            if let Some(restored) = self.by_address.get_mut(&address) {
                restored.awaited.remove(key);
            }
        }
    }
}

impl Ipam {
    /// Marks a stored claim as restored, unless its wait is over.
    pub(crate) fn await_restore(&mut self, address: IpAddr, uid: Uid, created: Timestamp, now: Now) {
        let Some(claim) = self.claim(address) else {
            return;
        };
        if claim.uid != uid || self.restored.contains(address) {
            return;
        }
        let Some(until) = next_check(deadline(created), now) else {
            return;
        };
        let holders = claim.spec.holders.iter().map(|holder| holder.service.clone());
        let awaited: SmallSet<ServiceKey> = holders.collect();
        for key in &awaited {
            self.requeue(key);
        }
        self.restored
            .by_address
            .insert(address, Restored { uid, until, awaited });
    }

    /// The time until which a restored claim keeps listing a holder, because that Service or the address's pool has
    /// not been restored yet. The time may be in the past.
    pub(crate) fn awaited_until(&self, key: &ServiceKey, address: IpAddr) -> Option<Time> {
        let restored = self.restored.by_address.get(&address)?;
        let is_incomplete = self.services.get(key).is_none_or(|entry| {
            entry.service.request.eligibility == Eligibility::Eligible
                && self.table.pool_of(address).is_none()
        });
        (is_incomplete && restored.awaited.contains(key)).then_some(restored.until)
    }

    /// Call this before storing the pool `name`. A deleted pool has a grace period before its addresses are
    /// released. If `name` existed before and is now recreated, a restore is probably under way, so this extends
    /// the grace periods of the other deleted pools.
    pub(crate) fn await_other_pools(&mut self, name: &PoolName, now: Time) {
        let has_claims = || {
            self.table
                .iter()
                .any(|(_, state)| state.source_pool() == Some(name))
        };
        if !self.pools.is_any_in_grace() || self.pools.contains(name) {
            return;
        }
        let existed_before = self.pools.grace_of(name).is_some() || has_claims();
        if existed_before {
            self.pools.extend_graces(now);
        }
    }

    /// Requeues a Service whose wait for a pool is over. Otherwise returns when to call again.
    pub(crate) fn expire_pool_wait(&mut self, key: &ServiceKey, now: Now) -> Option<Time> {
        let until = self.services.get(key)?.decision.awaits_pool_until?;
        let next = next_check(until, now);
        if next.is_none() {
            self.requeue(key);
        }
        next
    }
}

/// The end of a restored object's wait that begins at `start`.
pub(super) fn deadline(start: Timestamp) -> Timestamp {
    Timestamp(start.0.saturating_add(WINDOW_SECONDS.into()))
}

/// A deadline in monotonic time, or `None` if it has passed. At most one window ahead, even if a clock is wrong.
fn next_check(deadline: Timestamp, now: Now) -> Option<Time> {
    let left = deadline.seconds_since(now.wall).min(WINDOW_SECONDS.into());
    (left > 0).then(|| now.time + Duration::from_secs(left))
}
