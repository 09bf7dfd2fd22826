//! The events that the benchmark causes, their order and their budgets.

use std::time::Duration;

use clap::ValueEnum;

/// The events of a stage take turns. An event that leaves a process starting is followed by one that does not need
/// that process and mostly waits for timers, which shortens the run.
pub(super) const STAGES: [&[Event]; 7] = [
    &[Event::Cut],
    &[Event::CutLeader],
    &[Event::ApiKilled, Event::ProgramKilled, Event::AllRestarted],
    &[Event::ApiStopped, Event::ApiFrozen],
    &[Event::ProgramUpgraded],
    &[Event::NoQuorum],
    &[Event::AllApiFrozen],
];

/// A fault or a planned disruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Event {
    /// The owner loses its link or power, and its etcd member is a follower.
    Cut,
    /// The owner loses its link or power, and its etcd member is the leader.
    CutLeader,
    /// The owner's API server gets SIGKILL.
    ApiKilled,
    /// The owner's API server gets SIGSTOP.
    ApiFrozen,
    /// The owner's API server gets SIGTERM.
    ApiStopped,
    /// The owner's program gets SIGTERM and is started again.
    ProgramUpgraded,
    /// The owner's program gets SIGKILL.
    ProgramKilled,
    /// All programs get SIGKILL and are started again.
    AllRestarted,
    /// Two etcd members get SIGSTOP, and resume once all API servers count as unhealthy.
    NoQuorum,
    /// All API servers get SIGSTOP, and one on another node than the owner resumes once all count as unhealthy.
    AllApiFrozen,
}

impl Event {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Cut => "link or power loss, etcd follower",
            Self::CutLeader => "link or power loss, etcd leader, less its election",
            Self::ApiKilled => "API server killed",
            Self::ApiFrozen => "API server frozen",
            Self::ApiStopped => "API server shut down",
            Self::ProgramUpgraded => "program upgraded",
            Self::ProgramKilled => "program killed",
            Self::AllRestarted => "all programs killed and restarted",
            Self::NoQuorum => "etcd regains its quorum",
            Self::AllApiFrozen => "one of three frozen API servers resumes",
        }
    }

    /// Its part of the rounds. The two variants of a fault take half each.
    pub(super) const fn share_of(self, rounds: usize) -> usize {
        match self {
            Self::Cut | Self::CutLeader | Self::NoQuorum | Self::AllApiFrozen => rounds.div_ceil(2),
            _ => rounds,
        }
    }

    /// How many nodes besides the owner must have recovered from the previous event.
    pub(super) const fn standbys(self) -> usize {
        match self {
            Self::AllRestarted => 0,
            Self::ApiFrozen | Self::ProgramKilled => 1,
            _ => 2,
        }
    }

    /// Whether the owner is only away, while its API server keeps running.
    pub(super) const fn is_absence(self) -> bool {
        matches!(
            self,
            Self::Cut | Self::CutLeader | Self::ProgramUpgraded | Self::ProgramKilled
        )
    }

    /// The budget for the gap: a percentile and its limit.
    pub(super) const fn limit(self) -> Option<(usize, Duration)> {
        match self {
            Self::Cut | Self::CutLeader => Some((99, Duration::from_millis(400))),
            Self::ApiKilled | Self::ApiFrozen | Self::NoQuorum => Some((100, Duration::from_secs(3))),
            // After an outage of all API servers, the owner has 3 s to recover. The move gets 1 s.
            Self::AllApiFrozen => Some((100, Duration::from_secs(3 + 1))),
            Self::ApiStopped | Self::ProgramUpgraded | Self::ProgramKilled | Self::AllRestarted => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_is_in_one_stage() {
        let mut events = STAGES.concat();
        events.sort();
        assert_eq!(events, Event::value_variants());
    }
}
