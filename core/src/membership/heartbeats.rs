//! Heartbeats, which detect a failed owner several times faster than SWIM.
//!
//! A member that owns VIPs sends a small datagram every 50 ms to its *watchers*: all peers in a small group, and four
//! in a large one. Each heartbeat states when the next is due, and its receivers monitor the sender:
//!
//! ```text
//!  heard    three missed heartbeats    direct and indirect probes            down
//!    |----------50---------100---------125---------150---------175 ms----------|
//! ```
//!
//! Two measures save CPU wake-ups. First, owners *align* their heartbeats: if n1 receives n2's shortly before its own
//! is due, n1 sends at once. Soon all owners send at the same moment. Second, an owner that monitors many others
//! waits 1.5 ms after sending, and then reads their heartbeats in one batch.
//!
//! Any datagram from a member proves that it is alive. So does an *indirect probe*: n1 asks n3 about the silent n2,
//! and n3 replies that it has heard n2 more recently than n1 has.
//!
//! A member without VIPs sends no heartbeats. Its failure affects no client, so SWIM is fast enough.
//!
//! This module also verifies the verdicts of SWIM, the general membership protocol. SWIM can be wrong: it probes only
//! over UDP, and a node that receives nothing declares all others down. So when SWIM declares n2 down, n1 starts to
//! monitor n2, and keeps it up as long as it is heard or answers probes. That lasts until SWIM considers n2 up again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use sha2::{Digest, Sha256};

use super::clock::RunClock;
use crate::k8s::node::NodeName;
use crate::time::Time;

mod monitor;

use monitor::Monitor;

/// In groups up to this size, every member watches every owner. In larger groups, each owner picks [`WATCHERS`].
const SMALL_GROUP: usize = 16;
/// The number of watchers of each owner in a large group: enough that they do not all fail at once.
const WATCHERS: usize = 4;
/// Peers asked for an indirect probe in each round.
const INDIRECT_PROBES: usize = 3;
/// In a large group, only every Nth probe round is also broadcast over Ethernet.
const BROADCAST_EVERY: usize = 3;
/// Peers' aligned heartbeats arrive within this time after the local one.
const BATCH_WINDOW: Duration = Duration::from_micros(1_500);
/// The fewest monitored peers whose heartbeats are read in a batch. With fewer, the extra timer costs more than it
/// saves.
const MIN_BATCH: usize = 4;

/// Sends this member's heartbeats and monitors those of its peers.
#[derive(Debug)]
pub(super) struct Heartbeats {
    me: NodeName,
    interval: Duration,
    /// The *run clock*, on which all timers run. Unlike the clock of the caller (the driver), it leaves out stalls of
    /// this process, so that they do not look like the silence of a peer.
    clock: RunClock,
    /// The peers that are up.
    members: BTreeSet<NodeName>,
    /// When the next heartbeat is due; `None` while none are sent.
    next_heartbeat: Option<Time>,
    /// When the last heartbeat was sent, on the driver's clock.
    last_heartbeat: Option<Time>,
    /// The peers that get this member's heartbeats.
    watchers: BTreeSet<NodeName>,
    /// The timeouts of the peers that send heartbeats to this member, or that were reported down.
    monitors: BTreeMap<NodeName, Monitor>,
    actions: VecDeque<Action>,
}

/// An action for `Membership` to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Send a heartbeat with the time until the next; zero means that none follows.
    Heartbeat { to: Vec<NodeName>, next: Duration },
    /// Ask `peer` whether the member `about` is alive. The probe is direct if both are the same.
    Ask { peer: NodeName, about: NodeName },
    /// Probe a member by Ethernet broadcast, in case UDP is blocked.
    BroadcastProbe { node: NodeName },
    /// Mark a member down. `notify_peers`: also inform the peers, since not all of them watch it.
    MarkDown { node: NodeName, notify_peers: bool },
}

impl Heartbeats {
    pub(super) fn new(me: NodeName, interval: Duration) -> Self {
        Self {
            me,
            interval,
            clock: RunClock::default(),
            members: BTreeSet::new(),
            next_heartbeat: None,
            last_heartbeat: None,
            watchers: BTreeSet::new(),
            monitors: BTreeMap::new(),
            actions: VecDeque::new(),
        }
    }

    pub(super) const fn interval(&self) -> Duration {
        self.interval
    }

    /// Starts or stops sending heartbeats.
    pub(super) fn set_sending(&mut self, is_sending: bool, now: Time) {
        if self.next_heartbeat.is_some() != is_sending {
            let now = self.run_time(now);
            self.next_heartbeat = is_sending.then(|| now + self.interval);
            self.choose_watchers();
        }
    }

    /// Replaces the set of peers that are up.
    pub(super) fn set_members(&mut self, members: BTreeSet<NodeName>) {
        self.monitors.retain(|node, _| members.contains(node));
        self.members = members;
        self.choose_watchers();
    }

    /// Handles a heartbeat. `next` is the time until the following one, or zero for the last.
    pub(super) fn receive_heartbeat(&mut self, from: &NodeName, next: Duration, now: Time) {
        if self.members.contains(from) {
            let now = self.run_time(now);
            let monitor = self.monitors.entry(from.clone());
            monitor
                .or_insert_with(|| Monitor::new(now, next))
                .expect_next(next);
            self.remove_idle_monitor(from);
            // Align with the sender. A heartbeat may be sent early, but never late.
            if self
                .next_heartbeat
                .is_some_and(|at| at <= now + self.interval / 2)
            {
                self.next_heartbeat = Some(now);
            }
        }
    }

    /// Records direct or indirect evidence that a member was alive `ago` before now.
    pub(super) fn note_alive(&mut self, node: &NodeName, ago: Duration, now: Time) {
        let now = self.run_time(now);
        if let Some(monitor) = self.monitors.get_mut(node) {
            monitor.note_alive(before(now, ago), now);
            self.remove_idle_monitor(node);
        }
    }

    /// Starts monitoring a member that SWIM declared down, to verify that verdict.
    pub(super) fn note_swim_down(&mut self, node: &NodeName, heard_ago: Duration, now: Time) {
        self.monitor(node, heard_ago, now).is_down_in_swim = true;
    }

    /// Records that SWIM considers a member up, which undoes [`Self::note_swim_down`].
    pub(super) fn note_swim_up(&mut self, node: &NodeName) {
        if let Some(monitor) = self.monitors.get_mut(node) {
            monitor.is_down_in_swim = false;
            self.remove_idle_monitor(node);
        }
    }

    /// Handles a watcher's message that a member is down. This node probes the member before believing that. If it
    /// monitors the member already, its own timeout decides.
    pub(super) fn suspect(&mut self, node: &NodeName, heard_ago: Duration, now: Time) {
        if self.members.contains(node) {
            self.monitor(node, heard_ago, now);
        }
    }

    /// The members that are being probed.
    pub(super) fn suspects(&self) -> impl Iterator<Item = &NodeName> {
        let monitors = self.monitors.iter();
        monitors.filter_map(|(node, monitor)| monitor.is_probing().then_some(node))
    }

    /// Whether every member watches every owner.
    pub(super) fn is_small_group(&self) -> bool {
        self.members.len() < SMALL_GROUP
    }

    /// Sends one peer a heartbeat at once, as in reply to a probe. Only a watcher is told to expect another.
    pub(super) fn send_heartbeat_to(&mut self, peer: NodeName) {
        let next = if self.watchers.contains(&peer) {
            self.interval
        } else {
            Duration::ZERO
        };
        self.actions.push_back(Action::Heartbeat { to: vec![peer], next });
    }

    /// Restarts all timeouts after a local stall.
    pub(super) fn reset_timeouts(&mut self, now: Time) {
        let now = self.run_time(now);
        for monitor in self.monitors.values_mut() {
            monitor.note_alive(now, now);
        }
    }

    /// Fires due timers. The socket must have been drained.
    pub(super) fn handle_timeout(&mut self, now: Time) {
        let driver_now = now;
        let now = self.run_time(now);
        if self.next_heartbeat.is_some_and(|at| at <= now) {
            self.last_heartbeat = Some(driver_now);
            self.next_heartbeat = Some(now + self.interval);
            self.actions.push_back(Action::Heartbeat {
                to: self.watchers.iter().cloned().collect(),
                next: self.interval,
            });
        }
        self.check_monitors(now);
    }

    /// Probes the overdue members, and marks those down whose probe has timed out. `now` is on the run clock.
    fn check_monitors(&mut self, now: Time) {
        let is_large = !self.is_small_group();
        let Self {
            members,
            monitors,
            actions,
            ..
        } = self;
        monitors.retain(|node, monitor| {
            if monitor.has_timed_out(now) {
                // In a large group, only the few watchers of a heartbeat sender notice its failure this early.
                let notify_peers = is_large && monitor.is_sending();
                let node = node.clone();
                actions.push_back(Action::MarkDown { node, notify_peers });
                return false;
            }
            if let Some(round) = monitor.poll_probe(now) {
                let ask = |peer: &NodeName| Action::Ask {
                    peer: peer.clone(),
                    about: node.clone(),
                };
                actions.push_back(ask(node));
                if monitor.is_only_reported() {
                    // The reporting watcher has already tried indirect probes.
                    return true;
                }
                if !is_large || round % BROADCAST_EVERY == 0 {
                    actions.push_back(Action::BroadcastProbe { node: node.clone() });
                }
                // Rotate through the peers, asking each twice: the first request triggers its probe, and the second
                // fetches the result.
                let others = members.iter().filter(|other| *other != node);
                let count = members.len().saturating_sub(1).min(INDIRECT_PROBES);
                let others = others.cycle().skip(round / 2 * INDIRECT_PROBES).take(count);
                actions.extend(others.map(ask));
            }
            true
        });
    }

    /// When to call `handle_timeout`.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.deadline().map(|deadline| self.clock.driver_time(deadline))
    }

    /// The time until which reading is delayed, to batch heartbeats.
    pub(super) fn batch_until(&self) -> Option<Time> {
        if self.monitors.len() < MIN_BATCH {
            return None;
        }
        self.last_heartbeat.map(|at| at + BATCH_WINDOW)
    }

    /// The next action.
    pub(super) fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Returns a member's monitor, creating it if necessary.
    fn monitor(&mut self, node: &NodeName, heard_ago: Duration, now: Time) -> &mut Monitor {
        let now = self.run_time(now);
        let monitor = self.monitors.entry(node.clone());
        monitor.or_insert_with(|| Monitor::since(before(now, heard_ago), now, self.interval))
    }

    /// Stops monitoring a member that owes no heartbeat and is not suspected.
    fn remove_idle_monitor(&mut self, node: &NodeName) {
        if self.monitors.get(node).is_some_and(Monitor::is_idle) {
            self.monitors.remove(node);
        }
    }

    /// Selects the watchers. New ones get a heartbeat at once, and former ones a final heartbeat.
    fn choose_watchers(&mut self) {
        let mut watchers: Vec<_> = match self.next_heartbeat {
            Some(_) => self.members.iter().cloned().collect(),
            None => Vec::new(),
        };
        if !self.is_small_group() {
            watchers.sort_by_cached_key(|watcher| rendezvous(&self.me, watcher));
            watchers.truncate(WATCHERS);
        }
        let watchers = BTreeSet::from_iter(watchers);
        let mut changed: Vec<_> = watchers.symmetric_difference(&self.watchers).cloned().collect();
        changed.retain(|node| self.members.contains(node));
        self.watchers = watchers;
        for node in changed {
            self.send_heartbeat_to(node);
        }
    }

    /// The earliest timer, on the run clock.
    fn deadline(&self) -> Option<Time> {
        let monitors = self.monitors.values().map(Monitor::due);
        monitors.chain(self.next_heartbeat).min()
    }

    /// Converts the driver's time to the run clock, which leaves out stalls of this process.
    fn run_time(&mut self, now: Time) -> Time {
        // The clock detects a stall by how far `now` is past the earliest timer.
        let deadline = self.deadline();
        self.clock.read(now, deadline)
    }
}

fn before(now: Time, ago: Duration) -> Time {
    Time::from_origin(now.since_origin().saturating_sub(ago))
}

/// Ranks watchers by rendezvous hashing, which spreads the load and changes little when members join or leave.
fn rendezvous(owner: &NodeName, watcher: &NodeName) -> [u8; 32] {
    Sha256::new()
        .chain_update(owner.as_str())
        .chain_update([0])
        .chain_update(watcher.as_str())
        .finalize()
        .into()
}

#[cfg(test)]
mod tests;
