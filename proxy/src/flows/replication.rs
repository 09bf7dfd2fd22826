//! Decides when this node repeats its notices, and whether it may have missed notices of its peers.
//!
//! A datagram does not show whether its flow is new. A node that does not know the flow treats it as new, and may
//! choose another pod. The flow's node therefore sends its peers a notice. The same applies to a client with session
//! affinity.
//!
//! The nftables rules make notices by copying the client's packets, so an idle client causes none. The proxy makes up
//! for that with a replay: it sends a notice for each flow and client of a Service port.
//!
//! For example, a Service scales up to n3, which changes the hash that places new flows. n1 and n2 replay the port at
//! once, and twice more, so n3 passes their flows on to them.
//!
//! A node that has just started or was cut off has a *gap*: it has missed notices. Until 2 s after the gap, its rules
//! pass each unknown flow from peer to peer, in case one has its conntrack entry.
//!
//! [Glossary](ferrolb_core::glossary): notice, replay.

use std::collections::BTreeMap;
use std::mem;
use std::net::IpAddr;
use std::time::Duration;

use crate::backend::{Replay, Replays};
use crate::cluster::Member;
use crate::cluster::older_proxies;
use crate::steering::peers::{Peers, Priority};
use crate::steering::{Frontend, Steering};

/// How long after a gap the peers need to replay their notices.
const CATCH_UP: Duration = Duration::from_secs(2);

/// The pauses before the replays that follow a change, which are popped from the end. There are several replays,
/// because notices can be lost.
const PAUSES: [Duration; 3] = [Duration::from_secs(1), Duration::from_millis(100), Duration::ZERO];

/// The interval between *reminders*: notices of long-lived UDP flows that are sent although nothing has changed.
/// Without a notice, the peers forget such a flow after 60 s.
const REMINDER_INTERVAL: Duration = Duration::from_secs(45);

#[derive(Default)]
pub(super) struct Replication {
    remind_at: Duration,
    ports: BTreeMap<Frontend, Port>,
    state: State,
}

/// Whether this node has had all its peers' notices.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    /// Notices may be getting lost.
    #[default]
    Gap,
    /// Notices arrive again, and the peers' replays will be complete at this time.
    CatchingUp(Duration),
    Complete,
}

struct Port {
    replay: Replay,
    /// The node of each usable endpoint, with its priority for new flows. These are the inputs of the hash that places
    /// unknown flows, so a change needs a replay.
    nodes: Vec<(IpAddr, Option<Priority>)>,
    /// What is left of [`PAUSES`].
    pauses: Vec<Duration>,
    pause_started: Duration,
}

impl Replication {
    /// Records that the nftables maps with the peers' notices were deleted or replaced.
    pub(super) const fn note_gap(&mut self) {
        self.state = State::Gap;
    }

    /// Updates the state. Returns whether a flow or client that this node does not know may be on a peer.
    pub(super) fn may_have_missed_notices(
        &mut self,
        now: Duration,
        members: &[Member<'_>],
        peers: &Peers,
    ) -> bool {
        if may_miss_notices(members, peers) {
            self.state = State::Gap;
        } else if self.state == State::Gap {
            self.state = State::CatchingUp(now + CATCH_UP);
            // The peers may have missed this node's notices as well. Forgetting the ports makes the next `update`
            // replay them all.
            self.ports.clear();
        }
        self.state != State::Complete
    }

    /// Returns whether this node has just caught up.
    pub(super) fn tick(&mut self, now: Duration) -> bool {
        let has_caught_up = matches!(self.state, State::CatchingUp(end) if now >= end);
        if has_caught_up {
            self.state = State::Complete;
        }
        has_caught_up
    }

    /// Schedules replays for the ports whose nodes have changed. A node that was cut off waits, because its flows may
    /// have moved meanwhile.
    pub(super) fn update(&mut self, now: Duration, steering: Steering<'_>) {
        let mut before = mem::take(&mut self.ports);
        if may_be_cut_off(steering.peers) {
            return;
        }
        for port in steering.ports {
            let Some(replay) = Replay::new(steering, port) else {
                continue;
            };
            let nodes = Vec::from_iter(
                steering
                    .usable(port)
                    .iter()
                    .map(|pod| (pod.node, steering.priority(pod.node))),
            );
            let schedule = match before.remove(&port.frontend) {
                Some(old) if old.replay == replay && old.nodes == nodes => old,
                _ => Port {
                    replay,
                    nodes,
                    pauses: PAUSES.into(),
                    pause_started: now,
                },
            };
            self.ports.insert(port.frontend, schedule);
        }
    }

    /// Returns the replays and reminders to send now.
    pub(super) fn take_due(&mut self, now: Duration) -> Replays {
        let is_reminder_due = now >= self.remind_at;
        if is_reminder_due {
            self.remind_at = now + REMINDER_INTERVAL;
        }
        let mut due = BTreeMap::new();
        for (&frontend, port) in &mut self.ports {
            if port
                .pauses
                .last()
                .is_some_and(|pause| now >= port.pause_started + *pause)
            {
                port.pauses.pop();
                port.pause_started = now;
                due.insert(frontend, port.replay.clone());
            } else if is_reminder_due && let Some(reminder) = port.replay.reminder() {
                due.insert(frontend, reminder);
            }
        }
        Replays(due)
    }
}

/// Whether this node's own link may be down or only just back. A single *steady* peer rules that out: one that has been
/// answering liveness probes for some seconds.
fn may_be_cut_off(peers: &Peers) -> bool {
    !peers.values().any(|state| state.is_steady())
}

/// Whether this node may be cut off, or a live peer runs a version that is unknown or too old to send all notices.
fn may_miss_notices(members: &[Member<'_>], peers: &Peers) -> bool {
    let is_live_without_lease = |member: &Member<'_>| {
        member.details.is_none() && peers.get(&member.address).is_some_and(|state| state.is_live())
    };
    may_be_cut_off(peers)
        || members.iter().any(is_live_without_lease)
        || older_proxies::any_in_use(members, peers)
}
