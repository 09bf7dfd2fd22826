//! Tracks the connections that this node opens through its own IP stack in one round of the address check.
//!
//! They go to a VIP or a pod that a peer's probe could not reach, and show whether that failure depends on the source.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

#[derive(Debug, Default)]
pub(super) struct OwnConnections {
    /// The destinations to which the driver has yet to connect.
    unopened: BTreeSet<SocketAddr>,
    /// Whether the connection was accepted, for each destination of the round.
    is_accepted: BTreeMap<SocketAddr, bool>,
}

impl OwnConnections {
    /// Replaces the last round's connections.
    pub(super) fn start(&mut self, destinations: impl Iterator<Item = SocketAddr>) {
        self.unopened = destinations.collect();
        self.is_accepted = self.unopened.iter().map(|to| (*to, false)).collect();
    }

    /// The next destination to which the driver should connect.
    pub(super) fn poll_unopened(&mut self) -> Option<SocketAddr> {
        self.unopened.pop_first()
    }

    /// Notes that a connection was accepted, unless it does not belong to this round.
    pub(super) fn handle_accepted(&mut self, to: SocketAddr) {
        if let Some(is_accepted) = self.is_accepted.get_mut(&to) {
            *is_accepted = true;
        }
    }

    pub(super) fn is_accepted(&self, to: SocketAddr) -> bool {
        self.is_accepted.get(&to) == Some(&true)
    }
}
