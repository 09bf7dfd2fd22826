//! Passes queued tasks and the outcomes of API calls to the reconcilers.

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
        let is_startup = !self.ipam.has_layout();
        if self.ipam.update_layout() {
            for (address, _) in self.ipam.table().iter() {
                if is_startup {
                    self.claims.adopt(address, self.ipam.table());
                }
                self.queue.push(Task::Claim(address));
            }
            self.pools.requeue_all(&mut self.queue);
        }
        while self.ipam.step(now) {
            self.route_changes();
        }
        self.route_changes();
    }

    /// Returns the next call for one object, if it needs one.
    pub(super) fn reconcile(&mut self, task: &Task, now: Now) -> Option<Call> {
        // Some tasks first advance a wait in the allocation, which says when to check it again.
        let recheck = match task {
            Task::Claim(address) => self.ipam.update_conflict(*address, now.time),
            Task::PoolGrace(name) => self.ipam.expire_pool(name, now.time),
            Task::PoolWait(key) => self.ipam.expire_pool_wait(key, now),
            Task::SharingGrace(key) => self.ipam.expire_sharing_grace(key, now.time),
            Task::Service(_) | Task::Departed(_) | Task::Sweep | Task::Pool(_) => None,
        };
        if let Some(time) = recheck {
            self.queue.schedule(task.clone(), time);
        }
        let cx = &mut Context::new(&self.ipam, &mut self.queue, now);
        match task {
            Task::Service(key) => self.services.reconcile(cx, key, &self.claims),
            Task::Departed(key) => self.services.reconcile_departed(cx, key, &self.claims),
            Task::Claim(address) => self.claims.reconcile(cx, *address, &mut self.services),
            Task::Pool(name) => self.pools.reconcile(cx, name),
            Task::Sweep => self.sweep.reconcile(cx),
            Task::PoolGrace(_) | Task::PoolWait(_) | Task::SharingGrace(_) => None,
        }
    }

    /// Records a call as in flight.
    pub(super) fn start_call(&mut self, task: Task, call: Call) -> CallId {
        self.last_call += 1;
        let id = CallId(self.last_call);
        match &task {
            Task::Service(key) => self.services.start(key, id),
            Task::Departed(key) => self.services.start_departed(key, id),
            // The call may create the claim, so the address must not become free before the outcome is known.
            Task::Claim(address) => self.ipam.pin(*address, true),
            Task::Pool(_) | Task::Sweep | Task::PoolGrace(_) | Task::PoolWait(_) | Task::SharingGrace(_) => {}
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
            (Task::Departed(key), _) => self.services.finish_departed(cx, id, &key, outcome),
            (Task::Pool(_), Call::PatchPool(patch)) => {
                if let Some(pool) = self.pools.finish(cx, &patch, outcome) {
                    self.apply_pool(pool);
                }
            }
            (Task::Sweep, _) => {
                for key in self.sweep.finish(cx, outcome) {
                    self.services.track_if_departed(&key, &self.ipam, &mut self.queue);
                }
            }
            (
                Task::Service(_)
                | Task::Pool(_)
                | Task::PoolGrace(_)
                | Task::PoolWait(_)
                | Task::SharingGrace(_),
                _,
            ) => {}
        }
    }

    /// Stores the result of a call for a claim, and requeues the Services that may be waiting for that claim.
    fn finish_claim_call(&mut self, address: IpAddr, call: &Call, outcome: Outcome, now: Now) {
        self.queue.push(Task::Claim(address));
        if let Outcome::Done(stored) = outcome {
            let effect = Effect::of(call, &stored, self.ipam.claim(address));
            match (*stored, call) {
                (Stored::Claim(claim), Call::ReadClaim(_)) => self.apply_read_claim(claim),
                (Stored::Claim(claim), _) => self.apply_claim(claim),
                (_, Call::DeleteClaim { uid, .. }) => self.delete_missing_claim(address, Some(uid)),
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
        // Unpin only after storing the claim, so that the address is never free in between.
        self.ipam.pin(address, self.claims.is_uncertain(address));
        self.route_changes();
        if let Some(state) = self.ipam.table().get(address) {
            for key in state.holders.keys() {
                self.queue.push(Task::Service(key.clone()));
            }
        }
    }
}
