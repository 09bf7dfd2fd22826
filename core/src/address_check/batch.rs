//! Collects the results of one round of the address check, for `evidence` to judge.
//!
//! Most results come from the peers that send probes for this node. [`Batch`] numbers the round's probes, packs them
//! into requests, and matches each reported outcome to its probe by that number. For example, n1 asks n2 to run the
//! probes 7 and 8, and n3 to run probe 9. n2 replies with two outcomes, starting at 7.
//!
//! This node observes two more things itself: whether the probes' SYNs reach it ([`Arrivals`]), and whether its own IP
//! stack can connect ([`OwnConnections`]).
//!
//! [Glossary](crate::glossary): address check, prober, round.

use super::arrivals::Arrivals;
use super::own_connections::OwnConnections;
use super::probe_set::Task;
use super::prober::MAX_TRIES;
use super::wire::{Answer, Message, Outcome, PER_MESSAGE};
use crate::k8s::node::NodeName;

/// The probes of all checks of the current round, and their results so far.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// Sorted by prober, so that the probes of one request have consecutive numbers.
    entries: Vec<Entry>,
    /// The number of the first entry. Numbers continue across rounds, so that a late outcome matches no entry.
    first_number: u32,
    pub(super) arrivals: Arrivals,
    pub(super) own_connections: OwnConnections,
}

#[derive(Debug)]
struct Entry {
    /// The probe, and the node that sends it.
    task: Task,
    /// `None` until that node has replied.
    outcome: Option<Outcome>,
}

impl Batch {
    /// Replaces the last round's probes. A probe that several checks need is sent only once.
    pub(super) fn start<'a>(&mut self, tasks: impl Iterator<Item = &'a Task>) {
        self.first_number = self.first_number.wrapping_add(self.entries.len() as u32);
        self.entries.clear();
        for task in tasks {
            if self.entry(task).is_none() {
                self.entries.push(Entry {
                    task: task.clone(),
                    outcome: None,
                });
            }
        }
        self.entries.sort_by(|a, b| a.task.prober.cmp(&b.task.prober));
        self.arrivals = Arrivals::expecting(self.entries.iter().map(|entry| &entry.task.probe));
    }

    /// Appends the messages that ask each prober to run its probes.
    pub(super) fn append_requests(&self, requests: &mut Vec<(NodeName, Message)>) {
        let mut first = self.first_number;
        for same_prober in self.entries.chunk_by(|a, b| a.task.prober == b.task.prober) {
            for entries in same_prober.chunks(PER_MESSAGE) {
                let probes = entries.iter().map(|entry| entry.task.probe.clone()).collect();
                if let Some(entry) = entries.first() {
                    requests.push((entry.task.prober.clone(), Message::Probes { first, probes }));
                }
                first = first.wrapping_add(entries.len() as u32);
            }
        }
    }

    /// Stores the outcomes of the probes numbered from `first`, provided that `from` was asked to run them.
    pub(super) fn handle_outcomes(&mut self, from: &NodeName, first: u32, outcomes: Vec<Outcome>) {
        // A number from an earlier round wraps around to an offset beyond all entries.
        let offset = first.wrapping_sub(self.first_number) as usize;
        for (entry, outcome) in self.entries.iter_mut().skip(offset).zip(outcomes) {
            if entry.task.prober == *from {
                entry.outcome = Some(outcome);
            }
        }
    }

    /// The outcome of a probe; `None` until its prober has replied.
    pub(super) fn outcome(&self, task: &Task) -> Option<&Outcome> {
        self.entry(task)?.outcome.as_ref()
    }

    /// The answers that a probe got; empty until its prober has replied.
    pub(super) fn answers(&self, task: &Task) -> &[Answer] {
        self.outcome(task).map_or(&[], |outcome| &outcome.answers)
    }

    /// The SYNs to count against a pod's limit for a probe that opens a single connection.
    ///
    /// An outcome says whether the SYN was retransmitted, but not how often. Unless the first SYN is known to have been
    /// answered, this assumes that the prober used all its tries.
    pub(super) fn max_syns_sent(&self, task: &Task) -> usize {
        if task.probe.is_resolution() {
            return 0;
        }
        match self.outcome(task) {
            Some(outcome) if outcome.retried == 0 => 1,
            _ => MAX_TRIES.into(),
        }
    }

    fn entry(&self, task: &Task) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.task == *task)
    }
}
