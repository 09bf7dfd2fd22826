//! Finds clients whose flows keep failing, where no probe can confirm an obstacle.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Subject;
use crate::steering::Flow;

/// How long a client must keep failing. One flow stays in the samples for less.
const SPAN: Duration = Duration::from_secs(5);

/// A client without a failure for this long starts over.
const MEMORY: Duration = Duration::from_secs(15);

const MAX_CLIENTS: usize = 1024;

struct Streak {
    first: Duration,
    last: Duration,
    ports: BTreeSet<u16>,
}

#[derive(Default)]
pub(super) struct Failures(BTreeMap<Subject, Streak>);

impl Failures {
    pub(super) fn expire(&mut self, now: Duration) {
        self.0.retain(|_, streak| now < streak.last + MEMORY);
    }

    /// Returns whether the client has now failed long enough, with at least so many flows.
    pub(super) fn record(&mut self, now: Duration, flow: Flow, flows: usize) -> bool {
        let subject = Subject::from(flow);
        if self.0.len() >= MAX_CLIENTS && !self.0.contains_key(&subject) {
            return false;
        }
        let streak = self.0.entry(subject).or_insert(Streak {
            first: now,
            last: now,
            ports: BTreeSet::new(),
        });
        streak.last = now;
        if streak.ports.len() < flows {
            streak.ports.insert(flow.client.port());
        }
        streak.ports.len() >= flows && now >= streak.first + SPAN
    }
}
