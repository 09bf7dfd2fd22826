//! Passes queued tasks and the outcomes of API calls to the reconcilers.
//!
//! A task names one object to reconcile, or one timer that has expired. The IPAM (IP address management)
//! component decides which Service gets which address, and the reconcilers write those decisions to the API
//! server.
//!
//! For example, when a Service is created:
//!
//! 1. `decide_all` lets the IPAM pick an address, and queues a `Task::Claim` for that address.
//! 2. `reconcile` passes the task to the claim reconciler, which returns a call that creates the claim.
//! 3. `start_call` records the call as in flight.
//! 4. `finish_call` stores the new claim, and queues the `Task::Service` that writes the Service's status.

use std::net::IpAddr;

use super::Allocator;
use super::call::{Call, CallId, Outcome, Stored};
use super::queue::Task;
use super::reconcile::Context;
use super::reconcile::claim::progress::Effect;
use crate::time::Now;

impl Allocator {
    /// Runs all queued decisions, so that the reconcilers see a consistent allocation.
    pub(super) fn decide_all(&mut self, now: Now) {
        // The layout maps addresses to pools. It is first built at startup, and rebuilt after a pool changes. Any
        // claim and any pool status may then be out of date.
        let is_startup = !self.ipam.has_layout();
        let have_pools_changed = self.ipam.update_layout();
        if have_pools_changed {
            for (address, _) in self.ipam.table().iter() {
                if is_startup {
                    self.claims.adopt_at_startup(address, self.ipam.table());
                }
                self.queue.push(Task::Claim(address));
            }
            self.pools.requeue_all(&mut self.queue);
        }
        // Each step decides at most one Service. Even the last step, which finds none, can record changes.
        while self.ipam.step(now) {
            self.enqueue_changes();
        }
        self.enqueue_changes();
    }

    /// Returns the next call for one object, if it needs one.
    pub(super) fn reconcile(&mut self, task: &Task, now: Now) -> Option<Call> {
        // The IPAM has no timers, so these tasks tell it that time has passed. If a deadline is still ahead, the
        // IPAM returns it, and the task runs again then.
        let recheck = match task {
            // Moving Services off an address that an external host uses is rate-limited.
            Task::Claim(address) => self.ipam.update_conflict(*address, now.time),
            Task::DeletedPoolTimeout(name) => self.ipam.expire_pool(name, now.time),
            Task::RestoreTimeout(key) => self.ipam.expire_pool_wait(key, now),
            Task::SharingConflictTimeout(key) => self.ipam.expire_sharing_grace(key, now.time),
            Task::Service(_) | Task::DepartedService(_) | Task::CleanupSweep | Task::Pool(_) => None,
        };
        if let Some(time) = recheck {
            self.queue.schedule(task.clone(), time);
        }
        let cx = &mut Context::new(&self.ipam, &mut self.queue, now);
        match task {
            Task::Service(key) => self.services.reconcile(cx, key, &self.claims),
            // The Service was deleted, or changed its type or class, and may need cleanup.
            Task::DepartedService(key) => self.services.reconcile_departed(cx, key, &self.claims),
            Task::Claim(address) => self.claims.reconcile(cx, *address, &mut self.services),
            Task::Pool(name) => self.pools.reconcile(cx, name),
            // A new leader lists, once, the former LoadBalancer Services that still need cleanup.
            Task::CleanupSweep => self.sweep.reconcile(cx),
            Task::DeletedPoolTimeout(_) | Task::RestoreTimeout(_) | Task::SharingConflictTimeout(_) => None,
        }
    }

    /// Records a call as in flight.
    pub(super) fn start_call(&mut self, task: Task, call: Call) -> CallId {
        self.last_call += 1;
        let id = CallId(self.last_call);
        match &task {
            Task::Service(key) => self.services.start(key, id),
            Task::DepartedService(key) => self.services.start_departed(key, id),
            // The call may create the claim, so the address must not become free before the outcome is known.
            Task::Claim(address) => self.ipam.pin(*address),
            Task::Pool(_)
            | Task::CleanupSweep
            | Task::DeletedPoolTimeout(_)
            | Task::RestoreTimeout(_)
            | Task::SharingConflictTimeout(_) => {}
        }
        self.in_flight.insert(id, (task, call));
        id
    }

    /// Passes an outcome to its reconciler and stores the returned object.
    pub(super) fn finish_call(&mut self, id: CallId, task: Task, call: Call, outcome: Outcome, now: Now) {
        let cx = &mut Context::new(&self.ipam, &mut self.queue, now);
        match (task, call) {
            (Task::Claim(address), call) => self.finish_claim_call(address, &call, outcome, now),
            (Task::Service(key), Call::PatchService(patch)) => {
                if let Some((service, write)) = self.services.finish(cx, id, &patch, outcome) {
                    self.apply_service(service);
                    self.services.record_write(&key, write, now.time);
                }
            }
            (Task::DepartedService(key), _) => self.services.finish_departed(cx, id, &key, outcome),
            (Task::Pool(_), Call::PatchPool(patch)) => {
                if let Some(pool) = self.pools.finish(cx, &patch, outcome) {
                    self.apply_pool(pool);
                }
            }
            (Task::CleanupSweep, _) => {
                for key in self.sweep.finish(cx, outcome) {
                    self.services.track_if_departed(&key, &self.ipam, &mut self.queue);
                }
            }
            (
                Task::Service(_)
                | Task::Pool(_)
                | Task::DeletedPoolTimeout(_)
                | Task::RestoreTimeout(_)
                | Task::SharingConflictTimeout(_),
                _,
            ) => {}
        }
    }

    /// Stores the result of a call for a claim, and requeues the Services that may be waiting for that claim.
    fn finish_claim_call(&mut self, address: IpAddr, call: &Call, outcome: Outcome, now: Now) {
        self.queue.push(Task::Claim(address));
        if let Outcome::Done(stored) = outcome {
            // Work out what the call achieved before the response replaces the known version of the claim.
            let effect = Effect::of(call, &stored, self.ipam.claim(address));
            match (*stored, call) {
                (Stored::Claim(claim), Call::ReadClaim(_)) => self.apply_read_claim(claim),
                (Stored::Claim(claim), _) => self.apply_claim(claim),
                (_, Call::DeleteClaim { uid, .. }) => self.delete_missing_claim(address, Some(uid)),
                // A read found no claim.
                (_, _) => self.delete_missing_claim(address, None),
            }
            self.claims.succeed(address, effect, now.time);
        } else {
            if outcome == Outcome::NotFound {
                self.delete_missing_claim(address, None);
            }
            let cx = &mut Context::new(&self.ipam, &mut self.queue, now);
            self.claims.fail(cx, address, call, outcome);
        }
        // A pinned address cannot become free. It stays pinned if only a read can tell whether the claim exists.
        // Otherwise the returned claim, if any, was stored above and now keeps the address in use.
        if self.claims.is_uncertain(address) {
            self.ipam.pin(address);
        } else {
            self.ipam.unpin(address);
        }
        self.enqueue_changes();
        if let Some(state) = self.ipam.table().get(address) {
            for key in state.holders.keys() {
                self.queue.push(Task::Service(key.clone()));
            }
        }
    }
}
