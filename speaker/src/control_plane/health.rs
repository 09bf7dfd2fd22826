//! Decides from the checks of the local API server whether this node should own a VIP, and paces a planned move.
//!
//! A move resets the connections of the old owner. It therefore first holds new connections back by dropping their
//! SYNs, so that the requests in flight can finish. The clients retransmit after 1 s (RFC 6298 section 2.1), when the
//! new owner answers.

use std::time::Duration;

use ferrolb_core::time::Time;

use crate::source::Role;

/// How long requests in flight have before a planned move.
const DRAIN: Duration = Role::ControlPlane.handover_delay();

/// How long new connections are held back after that. It covers an offer that times out.
const HANDOVER: Duration = Duration::from_millis(300);

/// How long an owner's API server may fail its checks.
const OWNER_TOLERANCE: Duration = Duration::from_millis(2_250);

/// How long an API server may fail its checks before its node takes no further VIP. It is shorter, so that an owner
/// finds no successor when etcd loses its quorum.
/// An API server can report a result of its etcd check that is 1 s old.
const STANDBY_TOLERANCE: Duration = Duration::from_secs(1);

/// The result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Ready,
    /// An error that may pass, or a timeout.
    Failed,
    /// The API server has exited or is shutting down.
    Gone,
}

/// How the node treats new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Serving,
    /// A planned move is in progress.
    Holding,
    Failing,
}

/// What the election is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Healthy,
    /// The node should keep its VIPs, but take no other.
    Overdue,
    Unhealthy,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    Healthy {
        ready_at: Time,
    },
    /// The checks have failed for longer than [`STANDBY_TOLERANCE`], but not yet for [`OWNER_TOLERANCE`].
    Overdue {
        until: Time,
    },
    Draining {
        until: Time,
    },
    HandingOver {
        until: Time,
    },
    #[default]
    Unhealthy,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    state: State,
    is_owner: bool,
    /// Since the last successful check. An owner stops answering for a moment when a partition heals.
    was_owner: bool,
    is_stopping: bool,
}

impl Health {
    pub(super) fn record(&mut self, now: Time, check: Check) {
        match (check, self.state) {
            (Check::Ready, _) => {
                (self.state, self.was_owner) = (State::Healthy { ready_at: now }, self.is_owner);
            }
            (Check::Gone, State::Healthy { .. } | State::Overdue { .. }) => self.give_up(now),
            _ => {}
        }
    }

    /// Holds new connections back until the process exits.
    pub(super) const fn stop(&mut self) {
        self.is_stopping = true;
    }

    pub(super) const fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Call it at [`Self::poll_timeout`] and when ownership changes.
    pub(super) fn update(&mut self, now: Time, is_owner: bool) {
        self.is_owner = is_owner;
        self.was_owner |= is_owner;
        while self.poll_timeout().is_some_and(|at| at <= now) {
            self.advance(now);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        match self.state {
            State::Healthy { ready_at } => Some(ready_at + STANDBY_TOLERANCE),
            State::Overdue { until } | State::Draining { until } | State::HandingOver { until } => {
                Some(until)
            }
            State::Unhealthy => None,
        }
    }

    /// Whether the node should keep the VIPs that it has.
    pub(super) const fn is_healthy(&self) -> bool {
        !matches!(self.state, State::HandingOver { .. } | State::Unhealthy)
    }

    pub(super) const fn standing(&self) -> Standing {
        match self.state {
            State::Overdue { .. } | State::Draining { .. } if !self.is_stopping => Standing::Overdue,
            _ if self.is_healthy() => Standing::Healthy,
            _ => Standing::Unhealthy,
        }
    }

    pub(super) const fn phase(&self) -> Phase {
        match self.state {
            _ if self.is_stopping => Phase::Holding,
            State::Healthy { .. } | State::Overdue { .. } => Phase::Serving,
            State::Draining { .. } | State::HandingOver { .. } => Phase::Holding,
            State::Unhealthy => Phase::Failing,
        }
    }

    fn advance(&mut self, now: Time) {
        self.state = match self.state {
            State::Healthy { ready_at } if self.was_owner => State::Overdue {
                until: ready_at + OWNER_TOLERANCE,
            },
            State::Healthy { .. } | State::Overdue { .. } => return self.give_up(now),
            State::Draining { .. } => State::HandingOver {
                until: now + HANDOVER,
            },
            State::HandingOver { .. } | State::Unhealthy => State::Unhealthy,
        };
    }

    fn give_up(&mut self, now: Time) {
        self.state = match self.is_owner {
            true => State::Draining { until: now + DRAIN },
            false => State::Unhealthy,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::Phase::{Failing, Holding, Serving};
    use super::*;

    /// The changes of phase and health after checks at these times, in milliseconds.
    fn changes(is_owner: bool, checks: &[(u64, Check)]) -> Vec<(u64, Phase, bool)> {
        let (mut health, mut changes) = (Health::default(), Vec::new());
        let mut last = (health.phase(), health.is_healthy());
        for millis in 0..10_000 {
            let now = Time::from_millis(millis);
            for (_, check) in checks.iter().filter(|(at, _)| *at == millis) {
                health.record(now, *check);
            }
            health.update(now, is_owner);
            let current = (health.phase(), health.is_healthy());
            if std::mem::replace(&mut last, current) != current {
                changes.push((millis, current.0, current.1));
            }
        }
        changes
    }

    #[test]
    fn is_unhealthy_until_the_first_success() {
        assert_eq!(changes(true, &[(0, Check::Gone), (250, Check::Failed)]), []);
    }

    #[test]
    fn owner_drains_before_it_hands_over_and_refuses_connections_afterward() {
        assert_eq!(
            changes(true, &[(0, Check::Ready), (250, Check::Gone), (500, Check::Gone)]),
            [
                (0, Serving, true),
                (250, Holding, true),
                (550, Holding, false),
                (850, Failing, false)
            ]
        );
    }

    #[test]
    fn owner_keeps_its_tolerance_while_it_does_not_answer() {
        let mut health = Health::default();
        health.record(Time::ZERO, Check::Ready);
        health.update(Time::from_millis(200), true);
        health.update(Time::from_millis(1_500), false);
        assert!(health.is_healthy());
        health.record(Time::from_millis(1_750), Check::Ready);
        health.update(Time::from_millis(2_750), false);
        assert!(!health.is_healthy());
    }

    #[test]
    fn standby_gives_up_before_an_owner_that_failed_a_second_earlier() {
        let unhealthy_at = |is_owner, ready_at| {
            let changes = changes(
                is_owner,
                &[(ready_at, Check::Ready), (ready_at + 250, Check::Failed)],
            );
            changes
                .into_iter()
                .find(|(.., is_healthy)| !is_healthy)
                .unwrap()
                .0
        };
        assert_eq!(unhealthy_at(true, 0), 2_550);
        assert_eq!(unhealthy_at(false, 1_000), 2_000);
    }

    #[test]
    fn a_success_during_the_drain_cancels_the_move() {
        let changes = changes(true, &[(0, Check::Ready), (2_350, Check::Ready)]);
        assert_eq!(
            changes[..3],
            [(0, Serving, true), (2_250, Holding, true), (2_350, Serving, true)]
        );
    }

    #[test]
    fn a_stopping_node_holds_connections_back_although_it_is_healthy() {
        let mut health = Health::default();
        health.stop();
        health.record(Time::ZERO, Check::Ready);
        assert_eq!((health.phase(), health.is_healthy()), (Holding, true));
    }
}
