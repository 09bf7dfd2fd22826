//! The commands and events that a speaker gives to its driver.
//!
//! The speaker protocol does no I/O. Its driver owns the sockets, and answers ARP and NDP for the VIPs that the current
//! [`Plan`] lists. The [`Boot`] ID should be higher after each restart.
//!
//! [Glossary](crate::glossary): announcement plan, boot, driver.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use crate::k8s::node::{Boot, NodeName};
use crate::membership::{Departure, Member, Peer};
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::Move;
use crate::reason::Unconfirmed;
use crate::responder::plan::Plan;

/// A command that the driver completes before it polls for the next.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Output {
    /// Pass one queued datagram to [`Speaker::handle_datagram`](super::Speaker::handle_datagram), or do nothing
    /// if the sockets are empty.
    Receive,
    /// Send a datagram.
    Send {
        /// The destination.
        to: Peer,
        /// The encrypted bytes.
        datagram: Vec<u8>,
    },
    /// Send a datagram in Ethernet broadcast frames.
    Broadcast {
        /// The links to send on.
        links: BTreeSet<IfIndex>,
        /// The encrypted bytes.
        datagram: Vec<u8>,
    },
    /// Announce and answer according to this plan.
    Apply(Arc<Plan>),
    /// Install this plan, but send no ARP or NDP until the next [`Self::Apply`]. The process has not run for a while, so
    /// peers may have taken its VIPs.
    ///
    /// The plan keeps its announcements, so that VIPs that did not move need no new setup. It drops its ARP and
    /// NDP probes, whose replies may have been missed.
    Suspend(Arc<Plan>),
    /// VIPs were offered to or by a peer. Do not report its announcements of them as conflicts.
    Handover {
        /// The other node.
        peer: NodeName,
        /// The MAC addresses of its interfaces.
        macs: BTreeSet<MacAddress>,
        /// The offered VIPs.
        vips: Vec<IpAddr>,
    },
    /// Peers remember an earlier run on this node with this boot ID, which is at least the current run's boot ID. They
    /// therefore take this speaker for the outdated one. Execute the remaining outputs, and then replace the speaker
    /// with a new one whose boot ID is higher than this.
    Superseded(Boot),
    /// Log and count an event.
    Event(Event),
}

/// An event for logs and metrics. Ignoring it does not affect the protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Event {
    /// A peer joined or restarted.
    MemberUp(Member),
    /// A peer left or failed.
    MemberDown(NodeName, Boot, Departure),
    /// This node gained or lost a VIP, or raised the VIP's epoch (the counter that orders successive owners).
    OwnerChanged(Move),
    /// A peer probed a VIP of this node and got no reply, or a reply from another host.
    ProbeFailed {
        /// The probed VIP.
        vip: IpAddr,
        /// The probing peer.
        by: NodeName,
        /// The host that replied instead.
        answered_by: Option<MacAddress>,
        /// The reason code.
        reason: Unconfirmed,
    },
    /// A message for this peer was dropped, because the peer is down or the message is too long.
    MessageNotSent(NodeName),
    /// A peer sent a gossip extension (an optional message type) with this unknown ID.
    UnknownExtension(NodeName, u32),
    /// A peer's ownership message failed to decode.
    UnreadableMessage(NodeName),
    /// A peer's cluster state snapshot failed to decode.
    UnreadableSnapshot(NodeName),
}
