//! Reconciles the status of AddressPools.
//!
//! The counts change with every allocation, so each pool is written at most once per second. The
//! last change is always written.

mod conditions;
mod subnets;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::Context;
use crate::allocator::call::{Call, Outcome, PoolPatch, Stored};
use crate::allocator::event::{KubernetesEvent, Regarding};
use crate::allocator::queue::backoff::Backoff;
use crate::allocator::queue::{Task, WorkQueue};
use crate::k8s::condition::Condition;
use crate::resources::claim::Claim;
use crate::resources::pool::{Pool, PoolName, PoolStatus};
use crate::time::Time;
use conditions::{HOST_BITS_SET, overlap, ready};
use subnets::Subnets;

/// The minimum time between writes of a pool's status, so that 10,000 new Services cost only a few.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// The write state of all pools, and the inputs of their `Overlap` condition.
#[derive(Clone, Debug, Default)]
pub(crate) struct PoolReconciler {
    progress: BTreeMap<PoolName, PoolProgress>,
    /// The addresses of each Node.
    nodes: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The nodes' subnets, whose network and broadcast addresses a pool should not contain.
    subnets: Subnets,
}

#[derive(Clone, Debug, Default)]
struct PoolProgress {
    is_in_flight: bool,
    /// The earliest time for the next write.
    next_write: Option<Time>,
    backoff: Backoff,
    /// The status from before the pending write. Once the write succeeds, each condition that differs from this
    /// status may get an Event. `None` means that no write is pending, and `Some(None)` that the pool had no status.
    reported: Option<Option<PoolStatus>>,
}

impl PoolReconciler {
    /// Handles a new version of a pool. `has_changed` is false if only its status or metadata was updated.
    pub(crate) fn observe(&mut self, name: PoolName, has_changed: bool, queue: &mut WorkQueue) {
        let progress = self.progress.entry(name.clone()).or_default();
        if has_changed {
            // The next patch will differ, so earlier rejections should not delay it.
            progress.backoff.on_new_content();
        }
        queue.push(Task::Pool(name));
    }

    pub(crate) fn remove(&mut self, name: &PoolName) {
        self.progress.remove(name);
    }

    /// Stores or removes the addresses of a Node.
    pub(crate) fn apply_node(
        &mut self,
        name: String,
        addresses: Option<BTreeSet<IpAddr>>,
        queue: &mut WorkQueue,
    ) {
        if self.nodes.get(&name) == addresses.as_ref() {
            return;
        }
        match addresses {
            Some(addresses) => self.nodes.insert(name, addresses),
            None => self.nodes.remove(&name),
        };
        self.requeue_all(queue);
    }

    /// The name of the Node that has an address.
    pub(crate) fn node_with(&self, address: IpAddr) -> Option<&str> {
        let node = self.nodes.iter().find(|(_, own)| own.contains(&address));
        node.map(|(name, _)| name.as_str())
    }

    /// Tracks the subnet in a claim's status.
    pub(crate) fn observe_claim(
        &mut self,
        before: Option<&Claim>,
        after: Option<&Claim>,
        queue: &mut WorkQueue,
    ) {
        let subnet = |claim: Option<&Claim>| claim?.subnet;
        if self.subnets.replace(subnet(before), subnet(after)) {
            self.requeue_all(queue);
        }
    }

    pub(crate) fn requeue_all(&self, queue: &mut WorkQueue) {
        for name in self.progress.keys() {
            queue.push(Task::Pool(name.clone()));
        }
    }

    /// Returns the next patch for a pool, if its status is out of date.
    pub(crate) fn reconcile(&mut self, cx: &mut Context<'_>, name: &PoolName) -> Option<Call> {
        let ipam = cx.ipam;
        let now = cx.now;
        let (v4, v6) = ipam.table().capacity(name);
        let pool_addresses = ipam.table().layout().pool_addresses(name)?;
        let pool = ipam.pools().get(name)?;
        let progress = self.progress.get_mut(name)?;
        if progress.is_in_flight {
            return None;
        }
        let before = pool.status.as_ref();
        // The next write waits for both the write interval and the backoff. `pause` is `None` if both have ended.
        let paced = progress.next_write.filter(|time| *time > now.time);
        let pause = paced.max(progress.backoff.blocked_until(now.time));
        let has_same_counts = before.is_some_and(|before| before.v4 == v4 && before.v6 == v6);
        if !has_same_counts && let Some(time) = pause {
            // A write is due anyway, so skip computing the conditions, which scans every Node.
            return cx.defer(Task::Pool(name.clone()), time);
        }
        let was_ready = before.and_then(|status| status.ready.as_ref());
        let did_overlap = before.and_then(|status| status.overlap.as_ref());
        let overlap = overlap(pool_addresses, &self.nodes, &self.subnets);
        // `begin` sets a condition's transition time, or keeps the previous one if its status is unchanged.
        let status = PoolStatus {
            v4,
            v6,
            ready: Some(ready(pool_addresses, &pool.spec.allocation).begin(was_ready, now.wall)),
            overlap: Some(overlap.begin(did_overlap, now.wall)),
        };
        if before.is_some_and(|before| says_same(before, &status)) {
            return None;
        }
        if let Some(time) = pause {
            return cx.defer(Task::Pool(name.clone()), time);
        }
        progress.is_in_flight = true;
        progress.next_write = Some(now.time + WRITE_INTERVAL);
        progress.reported.get_or_insert_with(|| pool.status.clone());
        Some(Call::PatchPool(PoolPatch {
            name: name.clone(),
            uid: pool.uid.clone(),
            status,
        }))
    }

    /// Handles the outcome of a patch, and returns the pool from the response.
    pub(crate) fn finish(
        &mut self,
        cx: &mut Context<'_>,
        patch: &PoolPatch,
        outcome: Outcome,
    ) -> Option<Pool> {
        let progress = self.progress.get_mut(&patch.name)?;
        progress.is_in_flight = false;
        cx.queue.push(Task::Pool(patch.name.clone()));
        match outcome {
            Outcome::Done(stored) => {
                if let Stored::Pool(pool) = *stored {
                    // Keep backing off if the API server accepted the patch but stored another status.
                    let is_effective = pool.status.iter().any(|status| says_same(status, &patch.status));
                    progress.backoff.on_accepted(is_effective, cx.now.time);
                    let reported = progress.reported.take().flatten();
                    report_conditions(cx.queue, reported.as_ref(), &pool);
                    return Some(pool);
                }
            }
            Outcome::AlreadyExists | Outcome::Conflict | Outcome::NotFound | Outcome::Unknown => {
                progress.backoff.on_error(cx.now.time);
            }
            Outcome::Throttled(_) => {}
            Outcome::Rejected(_) => {
                progress.backoff.on_rejected(cx.now.time);
            }
        }
        None
    }
}

/// Publishes an Event for each condition that changed.
fn report_conditions(queue: &mut WorkQueue, before: Option<&PoolStatus>, pool: &Pool) {
    let Some(after) = &pool.status else { return };
    if let Some(ready) = &after.ready {
        let previous = before.and_then(|status| status.ready.as_ref());
        report_condition(queue, pool, previous, ready, |ready| !ready.status);
    }
    if let Some(overlap) = &after.overlap {
        let previous = before.and_then(|status| status.overlap.as_ref());
        report_condition(queue, pool, previous, overlap, |overlap| overlap.status);
    }
}

/// Publishes an Event if a warning begins, ends or changes its message.
fn report_condition(
    queue: &mut WorkQueue,
    pool: &Pool,
    before: Option<&Condition>,
    after: &Condition,
    is_unhealthy: fn(&Condition) -> bool,
) {
    // A CIDR with host bits set leaves the pool Ready, but still deserves a Warning.
    let warns = |condition: &Condition| is_unhealthy(condition) || condition.reason == HOST_BITS_SET;
    let needs_event = match before {
        Some(before) if warns(before) => !warns(after) || before.message != after.message,
        // A pool that is new or was healthy needs an Event only for a warning.
        Some(_) | None => warns(after),
    };
    if !needs_event {
        return;
    }
    queue.publish(KubernetesEvent {
        regarding: Regarding::Pool {
            name: pool.name.clone(),
            uid: pool.uid.clone(),
        },
        is_warning: warns(after),
        reason: after.reason.clone(),
        message: after.message.clone(),
    });
}

/// Whether two statuses are equal apart from transition times.
fn says_same(before: &PoolStatus, after: &PoolStatus) -> bool {
    before.v4 == after.v4
        && before.v6 == after.v6
        && Condition::say_same(before.ready.as_ref(), after.ready.as_ref())
        && Condition::say_same(before.overlap.as_ref(), after.overlap.as_ref())
}
