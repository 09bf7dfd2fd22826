//! Decides when this node repeats its notices, and when it cannot rely on having had those of its peers.

use std::collections::BTreeMap;
use std::mem;
use std::net::IpAddr;
use std::time::Duration;

use crate::backend::{Replay, Replays};
use crate::cluster::Member;
use crate::cluster::older_proxies;
use crate::steering::peers::{Peers, Priority};
use crate::steering::{Frontend, Steering};

/// By this time after a gap, the peers have repeated their notices.
const CATCH_UP: Duration = Duration::from_secs(2);

/// The pauses before each replay after a change, the first one last. Notices can be lost.
const PAUSES: [Duration; 3] = [Duration::from_secs(1), Duration::from_millis(100), Duration::ZERO];

/// Less than the time for which the peers remember a session.
const REMINDER_INTERVAL: Duration = Duration::from_secs(45);

#[derive(Default)]
pub(super) struct Replication {
    remind_at: Duration,
    ports: BTreeMap<Frontend, Port>,
    state: State,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Gap,
    CatchingUp(Duration),
    Complete,
}

struct Port {
    replay: Replay,
    /// The node of each usable endpoint. These decide where a flow without a notice is expected.
    nodes: Vec<(IpAddr, Option<Priority>)>,
    pauses: Vec<Duration>,
    last: Duration,
}

impl Replication {
    /// The flow tables were deleted or replaced.
    pub(super) const fn note_gap(&mut self) {
        self.state = State::Gap;
    }

    /// Whether a flow or client that this node does not know may be on a peer.
    pub(super) fn lacks_notices(&mut self, now: Duration, members: &[Member<'_>], peers: &Peers) -> bool {
        let lacks_lease = |member: &Member<'_>| {
            member.details.is_none()
                && peers
                    .get(&member.address)
                    .is_some_and(|state| state.is_searched())
        };
        if may_be_cut_off(peers)
            || members.iter().any(lacks_lease)
            || older_proxies::is_needed(members, peers)
        {
            self.state = State::Gap;
        } else if self.state == State::Gap {
            self.state = State::CatchingUp(now + CATCH_UP);
            // The peers may have had the same gap, or were too old to record clients.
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
            let same = before
                .remove(&port.frontend)
                .filter(|old| old.replay == replay && old.nodes == nodes);
            let changed = || Port {
                replay,
                nodes,
                pauses: PAUSES.into(),
                last: now,
            };
            self.ports.insert(port.frontend, same.unwrap_or_else(changed));
        }
    }

    pub(super) fn take_due(&mut self, now: Duration) -> Replays {
        let reminds = now >= self.remind_at;
        if reminds {
            self.remind_at = now + REMINDER_INTERVAL;
        }
        let due = self.ports.iter_mut().filter_map(|(frontend, port)| {
            if port.pauses.pop_if(|pause| now >= port.last + *pause).is_none() {
                let reminder = reminds.then(|| port.replay.reminder()).flatten();
                return reminder.map(|replay| (*frontend, replay));
            }
            port.last = now;
            Some((*frontend, port.replay.clone()))
        });
        Replays(due.collect())
    }
}

fn may_be_cut_off(peers: &Peers) -> bool {
    !peers.values().any(|state| state.is_steady())
}
