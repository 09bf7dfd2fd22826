//! Path probes: packets that look like a client's, which a peer sends back the way it forwards a client's.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use crate::steering::Protocol;

/// Below the ephemeral ports, so that a probe does not share a tuple with a client's connection.
const IDS: Range<u16> = 1024..32_768;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Probe {
    pub(crate) kind: ProbeKind,
    pub(crate) protocol: Protocol,
    /// The port is the probe's ID.
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
    /// The peer that returns it, or this node if it goes straight to the prerouting hook.
    pub(crate) via: IpAddr,
    /// The endpoint that it continues to, unless it only tests the path between the nodes.
    pub(crate) endpoint: Option<SocketAddr>,
}

/// The discriminant is on the wire, so it is frozen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeKind {
    /// The first segment of a connection.
    Syn = 0xfe20,
    /// The second segment. A firewall sees no SYN-ACK before it, because replies bypass the owner.
    Ack = 0xfe21,
    /// A new flow that continues to an endpoint.
    Direct = 0xfe22,
    /// The same, masqueraded.
    Masqueraded = 0xfe23,
    /// Addressed to its sender. The peer's rules ignore it, so it returns only if the peer's firewall forwards it.
    Routed = 0xfe24,
}

/// Where a probe, or the reply to it, was seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Checkpoint {
    /// It came back from the peer.
    Returned,
    /// So did the [`ProbeKind::Ack`] with the same ID.
    AckReturned,
    /// It passed the node's filters on the way to the endpoint.
    Delivered,
    /// The endpoint's reply passed them too.
    Replied,
    /// The reply was about to leave by an Ethernet interface.
    Answered,
    /// The reply was a reset.
    Refused,
}

impl Checkpoint {
    pub(crate) const ALL: [Self; 6] = [
        Self::Returned,
        Self::AckReturned,
        Self::Delivered,
        Self::Replied,
        Self::Answered,
        Self::Refused,
    ];
}

/// The checkpoints that recent probes have passed, by their IDs.
pub(crate) type Results = BTreeSet<(u16, Checkpoint)>;

/// Hands out IDs in a cycle that outlasts the probes' conntrack entries.
pub(crate) struct Ids(u16);

impl Ids {
    /// The seed keeps a restarted process away from the IDs of the previous one.
    pub(crate) const fn new(seed: u16) -> Self {
        Self(seed)
    }

    pub(crate) const fn next(&mut self) -> u16 {
        self.0 = self.0.wrapping_add(1) % (IDS.end - IDS.start);
        IDS.start + self.0
    }
}
