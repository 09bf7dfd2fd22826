//! The order in which Services get their allocation decisions.

use std::collections::BTreeSet;

use foldhash::HashMap;

use crate::k8s::service::ServiceKey;
use crate::time::Timestamp;

/// Highest priority first, so that a Service keeps its address before another can request it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// A claim names the Service.
    Holding,
    /// The Service has an address in its status.
    InStatus,
    /// The Service has no address, and its former one is free.
    Returning,
    /// The Service has no address, and a valid request for a specific one.
    Requesting,
    /// Any other Service.
    Pending,
}

/// Services that need a decision, each at most once.
#[derive(Clone, Debug, Default)]
pub(super) struct DecisionQueue {
    ordered: BTreeSet<(Priority, Timestamp, ServiceKey)>,
    by_key: HashMap<ServiceKey, (Priority, Timestamp)>,
}

impl DecisionQueue {
    pub(super) fn push(&mut self, key: &ServiceKey, priority: Priority, created: Timestamp) {
        if self.by_key.get(key) == Some(&(priority, created)) {
            return;
        }
        self.remove(key);
        self.by_key.insert(key.clone(), (priority, created));
        self.ordered.insert((priority, created, key.clone()));
    }

    pub(super) fn remove(&mut self, key: &ServiceKey) {
        if let Some((priority, created)) = self.by_key.remove(key) {
            self.ordered.remove(&(priority, created, key.clone()));
        }
    }

    /// The next Service, by priority, then age.
    pub(super) fn pop(&mut self) -> Option<ServiceKey> {
        let (_, _, key) = self.ordered.pop_first()?;
        self.by_key.remove(&key);
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> ServiceKey {
        ServiceKey::new("default", name)
    }

    #[test]
    fn orders_by_priority_then_age() {
        let mut queue = DecisionQueue::default();
        queue.push(&key("young"), Priority::Pending, Timestamp(2));
        queue.push(&key("old"), Priority::Pending, Timestamp(1));
        queue.push(&key("shows"), Priority::InStatus, Timestamp(8));
        queue.push(&key("holds"), Priority::Holding, Timestamp(9));
        queue.push(&key("gone"), Priority::Holding, Timestamp(0));
        queue.remove(&key("gone"));
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, ["holds", "shows", "old", "young"].map(key));
    }

    #[test]
    fn requeueing_replaces_the_priority() {
        let mut queue = DecisionQueue::default();
        queue.push(&key("a"), Priority::Pending, Timestamp(1));
        queue.push(&key("b"), Priority::InStatus, Timestamp(1));
        queue.push(&key("a"), Priority::Holding, Timestamp(1));
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, ["a", "b"].map(key));
    }
}
