//! The packets with which a proxy tests whether clients' traffic would get through, and their results.
//!
//! A firewall may pass the nodes' own traffic and still drop steered packets, which have a client's source address.
//! A probe therefore imitates a client. For example, n1 sends a SYN with a foreign source address to n2. n2's rules
//! forward it back as they would a client's packet, and n1's rules record [`Checkpoint::Returned`] under its ID.
//! A probe with an endpoint then continues to that local pod, and passes further checkpoints.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use crate::steering::Protocol;

/// The probes' IDs, which are their source ports. They are below the ephemeral ports, so that a probe does not share
/// a tuple with a client's connection.
const IDS: Range<u16> = 1024..32_768;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Probe {
    pub(crate) kind: ProbeKind,
    pub(crate) protocol: Protocol,
    /// The port is the probe's ID.
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
    /// The peer that returns the probe, or this node if the probe goes straight to the local prerouting hook.
    pub(crate) via: IpAddr,
    /// The local endpoint that the probe continues to. `None` if it only tests the path between the nodes.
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
    /// A new flow that is masqueraded on its way to an endpoint.
    Masqueraded = 0xfe23,
    /// A probe that is addressed to its sender. The peer's rules ignore it, so it returns only if the peer's firewall
    /// forwards it.
    Routed = 0xfe24,
}

/// Where a probe, or the reply to it, was seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Checkpoint {
    /// The probe came back from the peer.
    Returned,
    /// The [`ProbeKind::Ack`] with the same ID came back too.
    AckReturned,
    /// The probe passed the node's filters on the way to the endpoint.
    Delivered,
    /// The endpoint's reply passed the node's filters.
    Replied,
    /// The reply was about to leave by an Ethernet interface.
    Answered,
    /// The reply was a reset.
    Refused,
    /// A firewall rule exempted the returned probe from conntrack.
    Untracked,
}

impl Checkpoint {
    pub(crate) const ALL: [Self; 7] = [
        Self::Returned,
        Self::AckReturned,
        Self::Delivered,
        Self::Replied,
        Self::Answered,
        Self::Refused,
        Self::Untracked,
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
