//! Notes which of the SYNs that peers send in one round of the address check reach this node's link.
//!
//! An unanswered SYN that did arrive was dropped by this node or by a pod. One that never arrived was dropped in front
//! of this node, as by a hypervisor's firewall.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::wire::Probe;

#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// Whether a SYN has arrived, for each destination of the round's probes.
    has_arrived: BTreeMap<SocketAddr, bool>,
    /// Whether this node's socket has missed frames in this round.
    has_overflowed: bool,
}

impl Arrivals {
    pub(super) fn expecting<'a>(probes: impl Iterator<Item = &'a Probe>) -> Self {
        Self {
            has_arrived: probes.flat_map(destinations).map(|to| (to, false)).collect(),
            has_overflowed: false,
        }
    }

    /// Notes a peer's SYN, unless no probe of this round has its destination.
    pub(super) fn handle_syn(&mut self, to: SocketAddr) {
        if let Some(has_arrived) = self.has_arrived.get_mut(&to) {
            *has_arrived = true;
        }
    }

    pub(super) const fn handle_overflow(&mut self) {
        self.has_overflowed = true;
    }

    /// Whether a SYN of the probe has arrived, or may have been among the frames that the socket missed.
    pub(super) fn may_include(&self, probe: &Probe) -> bool {
        self.has_overflowed || destinations(probe).any(|to| self.has_arrived.get(&to) == Some(&true))
    }
}

fn destinations(probe: &Probe) -> impl Iterator<Item = SocketAddr> {
    probe
        .ports
        .iter()
        .map(|port| SocketAddr::new(probe.address, *port))
}
