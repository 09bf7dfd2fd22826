//! The packet kinds inside the encrypted envelope.
//!
//! [Glossary](crate::glossary): boot.

use super::identity::{Identity, SenderId};
use crate::k8s::node::Boot;

/// The plaintext of one datagram. `codec.rs` defines its wire format; serde is only for fuzz inputs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(any(test, feature = "fuzz"), derive(serde::Serialize, serde::Deserialize))]
pub(super) enum Packet<'a> {
    /// A SWIM message, encoded by foca.
    Swim(&'a [u8]),
    /// An opaque ownership message.
    Ownership(&'a [u8]),
    /// Discovers a peer or starts a handshake. The receiver replies with `Welcome` and changes no membership state.
    Hello(Identity),
    /// Completes a handshake, and lets the receiver join through the sender.
    Welcome {
        /// The sender.
        identity: Identity,
        /// The requester's boot ID, which a packet captured before that boot cannot contain.
        echo: Boot,
    },
    /// The sender leaves the group on purpose.
    Leave,
    /// The sender knows a later boot of the receiver: the receiver's clock went back, or two speakers share a name.
    Superseded {
        /// The intended receiver. Other nodes ignore the packet.
        target: SenderId,
        /// The latest known boot ID of that node.
        known: Boot,
        /// The rejected boot ID.
        echo: Boot,
    },
    /// A heartbeat.
    Heartbeat {
        /// Milliseconds until the next heartbeat; 0 if none follows.
        next: u16,
    },
    /// A probe: asks for evidence that a member has sent anything after this datagram. That member itself replies
    /// with `Heartbeat`, and any other member that has such evidence with `Heard`.
    Ask(LastSeen),
    /// The reply to an indirect probe.
    Heard {
        /// The member's latest datagram.
        last_seen: LastSeen,
        /// How many milliseconds ago.
        ago: u16,
    },
    /// Reports a member down: neither the sender nor the peers that it asked have a later datagram.
    Silent(LastSeen),
    /// Confirms that UDP works, so that the receiver stops sending Ethernet frames.
    Reached,
}

/// Identifies a member's latest datagram, as evidence that it was alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(any(test, feature = "fuzz"), derive(serde::Serialize, serde::Deserialize))]
pub(super) struct LastSeen {
    /// The member.
    pub(super) of: SenderId,
    /// Its boot ID.
    pub(super) boot: Boot,
    /// The envelope counter, which is shared across all receivers.
    pub(super) counter: u64,
}
