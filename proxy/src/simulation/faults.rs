//! What a test can put in the way of one node's packets and system calls.

use std::net::IpAddr;
use std::time::Duration;

use ferrolb_crds::datapath::{Cause, Step};
use rand::RngExt;
use rand::rngs::StdRng;

use super::network::number;
use super::packet::{Kind, Packet, Payload};
use crate::backend::TrackedFlow;

#[derive(Default)]
pub(super) struct Faults {
    /// The node runs, but no frame enters or leaves it.
    pub(super) is_detached: bool,
    /// Affects what it sends to its peers, except for liveness probes and heartbeats, which have priority.
    pub(super) queue: Link,
    /// What stops the steered packets that it sends to its peers.
    pub(super) path: Option<Cause>,
    /// The only peer that this affects.
    pub(super) path_to: Option<IpAddr>,
    /// The only port to which a firewall admits its steered packets.
    pub(super) open_port: Option<u16>,
    /// A firewall rejects the peers' liveness probes, so the node seems to have no rules.
    pub(super) refuses_probes: bool,
    pub(super) obstacle: Option<Obstacle>,
    /// The sources whose new flows a firewall does not forward, whatever their destination.
    pub(super) firewall: Option<fn(IpAddr) -> bool>,
    /// Whether the replies that [`Cause::NodeRoute`] sends into a tunnel, or the default route to another network, arrive.
    pub(super) has_working_tunnel: bool,
    pub(super) has_no_pod_route: bool,
    pub(super) is_conntrack_full: bool,
    pub(super) rejects_rules: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Link {
    /// A percentage.
    pub(super) loss: u32,
    pub(super) delay: Duration,
    /// The most that is added to the delay at random. That reorders frames.
    pub(super) jitter: Duration,
}

/// A forward filter, or a wrong route in the pods or on the node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Obstacle {
    pub(super) cause: Cause,
    /// The highest step that gets around it, if any does.
    pub(super) works: Option<Step>,
    pub(super) is_affected: fn(IpAddr) -> bool,
}

impl Faults {
    /// Whether the firewalls pass a packet that this node sends to a peer.
    pub(super) fn passes(&self, (own, peer): (IpAddr, IpAddr), packet: &Packet, is_untracked: bool) -> bool {
        let is_steered = packet.source.ip() != own;
        let is_dropped = match self.path.filter(|_| self.path_to.is_none_or(|only| only == peer)) {
            Some(Cause::OutputFilter) => is_untracked,
            Some(Cause::SourceFilter) => is_steered,
            Some(Cause::StatefulFirewall) => is_steered && packet.kind == Kind::Segment,
            _ => false,
        };
        !is_dropped
            && self
                .open_port
                .is_none_or(|port| !is_steered || port == packet.destination.port())
    }

    pub(super) fn queue_for(&self, packet: &Packet) -> Link {
        match packet.payload {
            Payload::Byte(_) => Link::default(),
            _ => self.queue,
        }
    }

    /// Whether this cause stops a flow. `is_remote` says that another node has masqueraded it.
    pub(super) fn stops(&self, cause: Cause, entry: &TrackedFlow, is_remote: bool) -> bool {
        let Some(obstacle) = self.obstacle.filter(|obstacle| obstacle.cause == cause) else {
            return false;
        };
        let client = entry.flow.client.ip();
        if is_remote || number(client).is_some() {
            obstacle.works.is_none()
        } else if entry.is_masqueraded && cause != Cause::NodeRoute {
            obstacle.works != Some(Step::Masquerade)
        } else {
            (obstacle.is_affected)(client)
        }
    }
}

impl Link {
    /// A frame's delay; `None` if it is lost.
    pub(super) fn cross(self, random: &mut StdRng) -> Option<Duration> {
        if self.loss > 0 && random.random_ratio(self.loss, 100) {
            None
        } else if self.jitter.is_zero() {
            Some(self.delay)
        } else {
            Some(self.delay + random.random_range(Duration::ZERO..self.jitter))
        }
    }
}
