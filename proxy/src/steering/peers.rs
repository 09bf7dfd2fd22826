//! The states of the other nodes, and what each means for their traffic.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// The state of each peer, by its node address.
pub(crate) type Peers = BTreeMap<IpAddr, PeerState>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerState {
    /// Runs without rules, or has never replied. If it has ready endpoints, it lacks a proxy.
    Absent,
    /// Has not answered for less than the grace period, and may only be paused.
    Suspect,
    /// Has not answered for longer.
    Down,
    /// Does not answer, but the fault may be in this node's own link.
    Unreachable,
    /// Has just started to answer, and may still believe that all other nodes are down.
    Answering,
    /// Takes part in searches. It gets no new flows until all nodes can find them there.
    Joining,
    Up,
    /// Its rules work, but its proxy has stopped or cannot serve. Its pods may have stopped too.
    Standby,
    /// Its proxy is gone, but its rules still serve established connections.
    Expired,
}

/// New flows go to the nodes with the highest priority among those that have an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// The node's kube-proxy takes them.
    Expired,
    Standby,
    Joining,
    Up,
}

impl PeerState {
    /// The values of [`Self::label`].
    pub(crate) const LABELS: [&str; 5] = ["up", "joining", "standby", "down", "absent"];

    pub(crate) const fn is_searched(self) -> bool {
        matches!(self, Self::Joining | Self::Up | Self::Standby | Self::Expired)
    }

    /// Whether it is not searched, but may still have its flows.
    pub(crate) const fn is_awaited(self) -> bool {
        matches!(self, Self::Suspect | Self::Answering)
    }

    /// Whether it has been answering for some seconds.
    pub(crate) const fn is_steady(self) -> bool {
        matches!(self, Self::Up | Self::Standby | Self::Expired)
    }

    /// Whether it has stopped answering probes.
    pub(crate) const fn is_silent(self) -> bool {
        matches!(self, Self::Suspect | Self::Down | Self::Unreachable)
    }

    /// `None` if it gets no new flows at all.
    pub(crate) const fn priority(self) -> Option<Priority> {
        match self {
            Self::Up => Some(Priority::Up),
            Self::Joining => Some(Priority::Joining),
            Self::Standby => Some(Priority::Standby),
            Self::Expired => Some(Priority::Expired),
            _ => None,
        }
    }

    /// The name in logs and metrics.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Standby => "standby",
            Self::Answering | Self::Joining => "joining",
            Self::Suspect | Self::Down | Self::Unreachable => "down",
            Self::Absent | Self::Expired => "absent",
        }
    }
}

/// Whether a failed search proves that a connection is gone. It does not if a peer that may be alive was left
/// out, or if the others may still be looking for a returning node's connections.
pub(crate) fn is_settled(peers: &Peers) -> bool {
    !is_changing(peers) && !peers.values().any(|state| *state == PeerState::Unreachable)
}

/// Whether a peer has just gone silent or come back.
pub(crate) fn is_changing(peers: &Peers) -> bool {
    use PeerState::{Answering, Joining, Suspect};

    peers
        .values()
        .any(|state| matches!(state, Suspect | Answering | Joining))
}
