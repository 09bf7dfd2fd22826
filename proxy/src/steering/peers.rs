//! The states of the other nodes, and what each means for their traffic.
//!
//! Liveness probes decide the state. A peer that fails goes from `Up` through `Suspect` to `Down`, and returns through
//! `Answering` and `Joining`. If a search finds no node with a flow's conntrack entry, the connection is reset.
//!
//! [Glossary](ferrolb_core::glossary): liveness probe, search, standby.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// The state of each peer, by its node address.
pub(crate) type Peers = BTreeMap<IpAddr, PeerState>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerState {
    /// Runs without rules, or has never replied. If it has ready endpoints, it lacks a proxy.
    Absent,
    /// Has been silent for less than the grace period, and may only be paused.
    Suspect,
    /// Has been silent for the whole grace period.
    Down,
    /// Does not answer, but the fault may be in this node's own link.
    Unreachable,
    /// Has just started to answer, and may still believe that all other nodes are down.
    Answering,
    /// Has just returned, and takes part in searches. Other nodes may still skip it, so new flows prefer a node that
    /// is `Up`.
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
    /// The last resort: the node's rules leave new flows to its kube-proxy.
    Expired,
    Standby,
    Joining,
    Up,
}

impl PeerState {
    /// The values of [`Self::label`].
    pub(crate) const LABELS: [&str; 5] = ["up", "joining", "standby", "down", "absent"];

    /// Whether packets are forwarded to the peer, and searches visit it.
    pub(crate) const fn is_live(self) -> bool {
        matches!(self, Self::Joining | Self::Up | Self::Standby | Self::Expired)
    }

    /// Whether the peer gets no packets now, but its flows wait because it may be back soon.
    pub(crate) const fn is_awaited(self) -> bool {
        matches!(self, Self::Suspect | Self::Answering)
    }

    /// Whether the peer has been answering for some seconds.
    pub(crate) const fn is_steady(self) -> bool {
        matches!(self, Self::Up | Self::Standby | Self::Expired)
    }

    /// Whether the peer has stopped answering probes.
    pub(crate) const fn is_silent(self) -> bool {
        matches!(self, Self::Suspect | Self::Down | Self::Unreachable)
    }

    /// Whether the peer can get new flows, and its rules rather than its kube-proxy would handle them.
    pub(crate) fn steers_new_flows(self) -> bool {
        self.priority()
            .is_some_and(|priority| priority > Priority::Expired)
    }

    /// The peer's priority for new flows; `None` if it gets none at all.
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

/// Whether a failed search proves that a connection is gone. That requires the search to visit every peer that may be
/// alive. Searches skip a peer that is `Suspect`, `Answering` or `Unreachable`. Other nodes may also skip a `Joining`
/// peer, until they notice its return.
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
