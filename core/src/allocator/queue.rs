//! The work queue: objects to reconcile, now or at a deadline, and Events to publish.
//!
//! Tasks are deduplicated, so the queue is bounded by the number of objects, and a burst of watch
//! events for one object costs one reconcile.

pub(super) mod backoff;
pub(super) mod throttle;

use std::collections::{BTreeSet, VecDeque};
use std::hash::Hash;
use std::net::IpAddr;

use foldhash::{HashMap, HashSet};

use super::event::{KubernetesEvent, Regarding};
use crate::k8s::service::ServiceKey;
use crate::resources::pool::PoolName;
use crate::time::Time;

/// The number of priority levels, each with its own FIFO queue. See [`Task::lane`].
const LANES: usize = 4;

/// An object to reconcile.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Task {
    /// A Service's status.
    Service(ServiceKey),
    /// An address and its claim.
    Claim(IpAddr),
    /// A Service that is missing from the watch and may need cleanup.
    DepartedService(ServiceKey),
    /// The search for Services of other types that need cleanup.
    CleanupSweep,
    /// A pool's status.
    Pool(PoolName),
    /// The end of a deleted pool's grace period.
    DeletedPoolTimeout(PoolName),
    /// The end of a restored Service's wait for its pool.
    RestoreTimeout(ServiceKey),
    /// The end of an edited Service's wait for the Services that share its address to be edited too.
    SharingConflictTimeout(ServiceKey),
}

/// Pending work. The hash tables only serve lookups, so the order is deterministic.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkQueue {
    lanes: [VecDeque<Task>; LANES],
    queued: HashSet<Task>,
    timers: BTreeSet<(Time, Task)>,
    timer_by_task: HashMap<Task, Time>,
    /// The Kubernetes Events to publish. The queue stays short, because the driver drains it after each input.
    events: VecDeque<KubernetesEvent>,
}

impl Task {
    /// Lower lanes run first. Statuses precede claims, to finish allocations that are in progress.
    const fn lane(&self) -> usize {
        match self {
            Self::Service(_) => 0,
            Self::Claim(_) => 1,
            Self::DepartedService(_) => 2,
            Self::Pool(_)
            | Self::DeletedPoolTimeout(_)
            | Self::RestoreTimeout(_)
            | Self::SharingConflictTimeout(_)
            | Self::CleanupSweep => 3,
        }
    }
}

impl WorkQueue {
    /// Queues a task, unless it is already queued.
    pub(super) fn push(&mut self, task: Task) {
        if let Some(lane) = self.lanes.get_mut(task.lane())
            && self.queued.insert(task.clone())
        {
            lane.push_back(task);
        }
    }

    /// The oldest task of the first non-empty lane.
    pub(super) fn pop(&mut self) -> Option<Task> {
        let task = self.lanes.iter_mut().find_map(VecDeque::pop_front)?;
        self.queued.remove(&task);
        Some(task)
    }

    /// Queues a task at a deadline, unless it has an earlier one.
    pub(super) fn schedule(&mut self, task: Task, at: Time) {
        match self.timer_by_task.get(&task) {
            Some(earlier) if *earlier <= at => {}
            Some(_) | None => {
                self.cancel_timer(&task);
                self.timer_by_task.insert(task.clone(), at);
                self.timers.insert((at, task));
            }
        }
    }

    fn cancel_timer(&mut self, task: &Task) {
        if let Some(at) = self.timer_by_task.remove(task) {
            self.timers.remove(&(at, task.clone()));
        }
    }

    /// The earliest deadline.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Queues the tasks whose deadline has passed.
    pub(super) fn fire_timers(&mut self, now: Time) {
        while let Some((at, task)) = self.timers.pop_first() {
            if at > now {
                self.timers.insert((at, task));
                return;
            }
            self.timer_by_task.remove(&task);
            self.push(task);
        }
    }

    /// Queues a Kubernetes Event.
    pub(super) fn publish(&mut self, event: KubernetesEvent) {
        self.events.push_back(event);
    }

    /// Queues a Kubernetes Event of type Warning.
    pub(super) fn warn(&mut self, regarding: Regarding, reason: &str, message: String) {
        self.publish(KubernetesEvent {
            regarding,
            is_warning: true,
            reason: reason.to_owned(),
            message,
        });
    }

    pub(super) fn pop_event(&mut self) -> Option<KubernetesEvent> {
        self.events.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str) -> Task {
        Task::Service(ServiceKey::new("default", name))
    }

    #[test]
    fn deduplicates_tasks_and_runs_statuses_before_claims() {
        let mut queue = WorkQueue::default();
        let claim = Task::Claim([10, 0, 0, 1].into());
        for task in [Task::Pool("p".into()), claim.clone(), service("a"), claim.clone()] {
            queue.push(task);
        }
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, [service("a"), claim.clone(), Task::Pool("p".into())]);
        queue.push(claim.clone());
        assert_eq!(queue.pop(), Some(claim));
    }

    #[test]
    fn only_the_earliest_timer_of_a_task_fires() {
        let mut queue = WorkQueue::default();
        queue.schedule(service("a"), Time::from_millis(30));
        queue.schedule(service("a"), Time::from_millis(10));
        queue.schedule(service("a"), Time::from_millis(20));
        queue.schedule(service("b"), Time::from_millis(15));
        assert_eq!(queue.next_deadline(), Some(Time::from_millis(10)));
        queue.fire_timers(Time::from_millis(9));
        assert_eq!(queue.pop(), None);
        queue.fire_timers(Time::from_millis(10));
        assert_eq!(queue.pop(), Some(service("a")));
        assert_eq!(queue.next_deadline(), Some(Time::from_millis(15)));
        queue.fire_timers(Time::from_millis(100));
        assert_eq!(queue.pop(), Some(service("b")));
        assert_eq!((queue.pop(), queue.next_deadline()), (None, None));
    }
}
