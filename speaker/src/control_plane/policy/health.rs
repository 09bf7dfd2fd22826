//! Decides from the checks of the local API server whether this node should own a VIP, and paces a planned move.
//!
//! The control plane VIP should be on a node whose API server works. But all API servers depend on etcd, so they
//! often fail together, and then a move gains nothing. A failing owner therefore gives up the VIP only after a peer
//! has stayed healthy for a while.
//!
//! A move resets the connections of the old owner. That node therefore first *drains* them: it drops the SYNs of new
//! connections, and lets the requests in flight finish. The clients retransmit their SYNs after 1 s (RFC 6298 section
//! 2.1), and by then the new owner answers.
//!
//! ```text
//!                       a healthy peer        owner
//!  Healthy --> NoSuccessor <------> Overdue -------> Draining --> HandingOver --> Replaced
//!                                      | non-owner                                   ^
//!                                      +-----------> Unhealthy <----> Lagging -------+
//! ```
//!
//! A successful check leads from every state to `Healthy`. An owner whose API server has exited drains at once.
//!
//! A *successor* is a healthy peer that could take over.
//!
//! A non-owner can have connections too. If n1 pauses and n2 takes the VIP, n2 relays the segments of n1's
//! connections to n1 (see `previous.rs`). The lower row of states decides when an unhealthy n1 resets them.
//!
//! For example, the owner's checks start to fail while a peer is healthy. The owner stays `Healthy` for 1 s after
//! its last success, passes through `NoSuccessor`, and is `Overdue` for 1.25 s. It then drains for 300 ms, and
//! hands over.

use std::time::Duration;

use ferrolb_core::time::Time;

use super::previous::RECOVERY;
use crate::source::Role;

/// How long requests in flight have before a planned move.
const DRAIN: Duration = Role::ControlPlane.handover_delay();

/// How long new connections are still held back after [`DRAIN`]. This covers a handover offer that times out.
const HANDOVER: Duration = Duration::from_millis(300);

/// How long an API server may fail its checks before its node is unhealthy.
const TOLERANCE: Duration = Duration::from_secs(1);

/// How long an unhealthy owner keeps its VIPs while a peer is healthy. An API server's etcd check can be 1 s out of
/// date. If etcd has failed for all nodes, the peer may look healthy for that long, so this delay is longer.
const MOVE_DELAY: Duration = Duration::from_millis(1_250);

/// Replaces [`MOVE_DELAY`] after an outage of all API servers. They recover in any order, so the owner gets more time
/// to follow the first one.
const MOVE_DELAY_AFTER_OUTAGE: Duration = Duration::from_secs(3);

/// If the first healthy peer appears this long after the last successful local check, all API servers count as having
/// had an outage. A shorter gap may be the owner's own fault: its etcd member broke, and the other members had to
/// elect a leader.
const MIN_OUTAGE: Duration = Duration::from_millis(2_500);

/// The result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    Ready,
    /// An error that may pass, or a timeout.
    Failed,
    /// The API server has exited or is shutting down.
    Gone,
}

/// How the node treats connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The node accepts new connections.
    Serving,
    /// A planned move is in progress, so the node drops the SYNs of new connections.
    Holding,
    /// The API server is unhealthy. The node accepts new connections only at the VIPs that it owns.
    Failing,
    /// Like `Failing`, and the node resets its API connections at the VIPs that it does not own.
    Evicting,
}

/// The election's results, as far as they affect a handover.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Situation {
    /// This node answers for any VIP.
    pub(super) is_owner: bool,
    /// A peer is healthy and reachable.
    pub(super) has_successor: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// A check has succeeded within the last [`TOLERANCE`].
    Healthy { until: Time },
    /// The checks fail, and no peer could take over. A non-owner enters this state too. It may have lost its VIPs
    /// only because its link is down, and be about to get them back.
    NoSuccessor,
    /// A peer could take over. The local API server has until the deadline to recover.
    Overdue { until: Time },
    /// The owner holds new connections back, and keeps its VIPs while the requests in flight finish.
    Draining { until: Time },
    /// The owner yields its VIPs, and still holds new connections back.
    HandingOver { until: Time },
    /// The initial state, and the state of a failed non-owner while no peer is healthy. Unlike in `NoSuccessor`, the
    /// node would give up a VIP without delay.
    #[default]
    Unhealthy,
    /// This non-owner is unhealthy, and a peer is healthy. The node may have connections from its time as the owner,
    /// and keeps them until the deadline in case its API server recovers.
    Lagging { until: Time },
    /// This node's clients should use another API server.
    Replaced,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    state: State,
    /// The last successful check. `None` once the API server has exited, which leaves no connection to keep.
    ready_at: Option<Time>,
    /// How much of [`MOVE_DELAY_AFTER_OUTAGE`] has passed. A flapping peer makes this node enter `Overdue`
    /// repeatedly, and each entry must continue the wait instead of restarting it.
    waited: Duration,
    /// The time of the last update, if that ended in [`State::Overdue`].
    overdue_at: Option<Time>,
    is_stopping: bool,
}

impl Health {
    /// Records the result of a check. Call [`Self::update`] afterward.
    pub(super) fn record(&mut self, now: Time, check: Check) {
        match check {
            Check::Ready => {
                self.ready_at = Some(now);
                self.waited = Duration::ZERO;
                self.state = State::Healthy {
                    until: now + TOLERANCE,
                };
            }
            Check::Gone => self.ready_at = None,
            Check::Failed => {}
        }
    }

    /// Holds new connections back until the process exits.
    pub(super) const fn stop(&mut self) {
        self.is_stopping = true;
    }

    pub(super) const fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Makes all state transitions that are due.
    pub(super) fn update(&mut self, now: Time, situation: Situation) {
        if let Some((overdue_at, ready_at)) = self.overdue_at.zip(self.ready_at) {
            // Count the time in `Overdue`, but only from when the failure became an outage.
            let counted_from = overdue_at.max(ready_at + MIN_OUTAGE);
            self.waited += now.saturating_since(counted_from);
        }
        while let Some(next) = self.next(now, situation) {
            self.state = next;
        }
        self.overdue_at = matches!(self.state, State::Overdue { .. }).then_some(now);
    }

    pub(super) const fn poll_timeout(&self) -> Option<Time> {
        match self.state {
            State::Healthy { until, .. }
            | State::Overdue { until }
            | State::Draining { until }
            | State::HandingOver { until }
            | State::Lagging { until } => Some(until),
            State::NoSuccessor | State::Unhealthy | State::Replaced => None,
        }
    }

    pub(super) const fn is_healthy(&self) -> bool {
        matches!(self.state, State::Healthy { .. })
    }

    /// Whether the node keeps its VIPs even if a peer is healthier.
    pub(super) const fn keeps_vips(&self) -> bool {
        matches!(
            self.state,
            State::Healthy { .. } | State::NoSuccessor | State::Overdue { .. } | State::Draining { .. }
        )
    }

    pub(super) const fn phase(&self) -> Phase {
        match self.state {
            _ if self.is_stopping => Phase::Holding,
            State::Healthy { .. } | State::Overdue { .. } => Phase::Serving,
            State::Draining { .. } | State::HandingOver { .. } => Phase::Holding,
            State::NoSuccessor | State::Unhealthy | State::Lagging { .. } => Phase::Failing,
            State::Replaced => Phase::Evicting,
        }
    }

    /// The transition that applies now, if any.
    fn next(&self, now: Time, situation: Situation) -> Option<State> {
        use State::{Draining, HandingOver, Healthy, Lagging, NoSuccessor, Overdue, Replaced, Unhealthy};
        let Situation {
            is_owner,
            has_successor,
        } = situation;
        let is_due = self.poll_timeout().is_some_and(|at| at <= now);
        let has_exited = self.ready_at.is_none();
        // A non-owner has nothing to drain or hand over.
        let if_owner = |state| if is_owner { state } else { Unhealthy };
        Some(match self.state {
            // An API server that has exited will not recover soon, so skip the waits.
            Healthy { .. } | NoSuccessor | Overdue { .. } if has_exited => {
                if_owner(Draining { until: now + DRAIN })
            }
            Healthy { .. } if is_due => NoSuccessor,
            NoSuccessor if has_successor => Overdue {
                until: now + self.move_delay(now),
            },
            // The successor has failed too. Call the move off, because this API server may recover first.
            Overdue { .. } | Draining { .. } | HandingOver { .. } if !has_successor && !has_exited => {
                NoSuccessor
            }
            Overdue { .. } if is_due => if_owner(Draining { until: now + DRAIN }),
            Draining { .. } if is_due => if_owner(HandingOver {
                until: now + HANDOVER,
            }),
            // The new owner gives this node `RECOVERY` to become healthy, so keep the connections equally long.
            Unhealthy if has_successor => Lagging {
                until: now + RECOVERY,
            },
            Lagging { .. } if !has_successor => Unhealthy,
            HandingOver { .. } | Lagging { .. } if is_due => Replaced,
            _ => return None,
        })
    }

    /// How long to stay in [`State::Overdue`].
    fn move_delay(&self, now: Time) -> Duration {
        let is_after_outage = self.ready_at.is_some_and(|at| at + MIN_OUTAGE <= now);
        if is_after_outage {
            MOVE_DELAY_AFTER_OUTAGE.saturating_sub(self.waited)
        } else {
            MOVE_DELAY
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::Check::{Failed, Gone, Ready};
    use super::Phase::{Evicting, Failing, Holding, Serving};
    use super::*;

    const ALWAYS: Range<u64> = 0..20_000;
    const NEVER: Range<u64> = 0..0;

    /// The changes of the phase and of [`Health::keeps_vips`] after a success at time 0, in milliseconds.
    fn changes(owner: Range<u64>, outage: Range<u64>, check: (u64, Check)) -> Vec<(u64, Phase, bool)> {
        let (mut health, mut changes, mut last) = (Health::default(), Vec::new(), (Serving, true));
        health.record(Time::ZERO, Ready);
        for millis in ALWAYS {
            let now = Time::from_millis(millis);
            health.record(now, if check.0 == millis { check.1 } else { Failed });
            let situation = Situation {
                is_owner: owner.contains(&millis),
                has_successor: !outage.contains(&millis),
            };
            health.update(now, situation);
            let current = (health.phase(), health.keeps_vips());
            if std::mem::replace(&mut last, current) != current {
                changes.push((millis, current.0, current.1));
            }
        }
        changes
    }

    #[test]
    fn an_owner_whose_server_was_never_ready_keeps_nothing() {
        let mut health = Health::default();
        health.record(Time::ZERO, Failed);
        health.update(
            Time::ZERO,
            Situation {
                is_owner: true,
                has_successor: false,
            },
        );
        assert!(!health.is_healthy() && !health.keeps_vips());
    }

    #[test]
    fn owner_drains_then_hands_over_then_resets_its_connections() {
        for (outage, check, at) in [
            (NEVER, (250, Gone), 250),
            (NEVER, (250, Failed), 2_250),
            (1_100..2_000, (250, Failed), 3_250),
            (2_000..6_000, (250, Failed), 9_000),
            (2_000..6_000, (7_000, Gone), 7_000),
        ] {
            let changes = changes(ALWAYS, outage, check);
            let expected = [
                (at, Holding, true),
                (at + 300, Holding, false),
                (at + 600, Evicting, false),
            ];
            let before = changes.strip_suffix(&expected);
            assert!(
                before.is_some_and(|before| before.iter().all(|(.., keeps)| *keeps)),
                "{changes:?}"
            );
        }
    }

    #[test]
    fn a_node_that_did_not_hand_over_gets_time_to_recover() {
        for owner in [NEVER, 0..200] {
            assert_eq!(
                changes(owner, NEVER, (0, Ready)),
                [(2_250, Failing, false), (12_250, Evicting, false)]
            );
        }
        assert_eq!(
            changes(NEVER, 3_000..5_000, (0, Ready))[1],
            (15_000, Evicting, false)
        );
    }

    #[test]
    fn a_success_during_the_drain_cancels_the_move() {
        assert_eq!(
            changes(ALWAYS, NEVER, (2_350, Ready))[..2],
            [(2_250, Holding, true), (2_350, Serving, true)]
        );
    }

    #[test]
    fn a_stopping_node_holds_connections_back_although_it_is_healthy() {
        let mut health = Health::default();
        health.stop();
        health.record(Time::ZERO, Ready);
        assert_eq!((health.phase(), health.is_healthy()), (Holding, true));
    }
}
