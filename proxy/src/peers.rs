//! The liveness of the other nodes.
//!
//! A node's nftables rules answer probes, not its proxy. An answer therefore shows that the node forwards
//! packets, even while its proxy and speaker restart or get no CPU time.
//!
//! The speaker's membership would not do, because a node whose speaker is dead still serves its connections.
//!
//! A node without rules refuses probes, and a dead one is silent. Only the first leaves its Services to kube-proxy,
//! which would keep sending connections to the second. A node that has never answered may have a firewall and no proxy,
//! and counts as lacking one after two minutes.

mod link;
mod liveness;
mod prober;

use std::collections::BTreeMap;
use std::net::IpAddr;

pub(crate) use self::link::Link;
#[cfg(test)]
pub(crate) use self::liveness::{Liveness, Replies};
pub(crate) use self::prober::{Prober, Targets};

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
    /// Its proxy is gone, but its rules still serve established connections.
    Expired,
}

impl PeerState {
    /// The values of [`Self::label`].
    pub(crate) const LABELS: [&str; 4] = ["up", "joining", "down", "absent"];

    pub(crate) const fn is_searched(self) -> bool {
        matches!(self, Self::Joining | Self::Up | Self::Expired)
    }

    pub(crate) const fn lacks_proxy(self) -> bool {
        matches!(self, Self::Absent | Self::Expired)
    }

    /// The name in logs and metrics.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Up => "up",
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
