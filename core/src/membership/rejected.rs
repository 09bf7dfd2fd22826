//! Reason codes for rejected datagrams.
//!
//! The *envelope* is the header and authentication tag around a gossip packet.
//!
//! [Glossary](crate::glossary): boot.

use super::SenderId;
use crate::k8s::node::Boot;

/// Why a datagram was dropped without effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Rejected {
    /// Shorter than the envelope.
    #[error("the datagram is too short")]
    Truncated,
    /// Another version of the envelope.
    #[error("the datagram has envelope version {0}, which this speaker does not know")]
    Version(u8),
    /// Encrypted with an unknown secret.
    #[error("the datagram is encrypted with an unknown secret (key id {0})")]
    UnknownKey(u8),
    /// Failed authentication: modified or forged.
    #[error("the datagram is not authentic")]
    Unauthentic,
    /// Sent under this node's name: reflected, or from another speaker with the same name.
    #[error("the datagram has this node as its sender")]
    FromOurselves {
        /// The sender's boot ID.
        boot: Boot,
    },
    /// From a superseded boot of the sender.
    #[error("the datagram is from an earlier boot of its sender")]
    StaleBoot {
        /// The sender.
        sender: SenderId,
        /// The boot ID in the datagram.
        boot: Boot,
        /// The sender's latest boot ID.
        known: Boot,
    },
    /// Older than the replay window.
    #[error("the datagram is too old")]
    Stale,
    /// Accepted before.
    #[error("the datagram was received before")]
    Replayed,
    /// From a boot that has not completed the handshake, so possibly a replay. Triggers a rate-limited handshake.
    #[error("the datagram may be a replay: its sender has not completed the handshake")]
    Unproven,
    /// Authentic, but failed to decode.
    #[error("the datagram is malformed")]
    Malformed,
}

impl Rejected {
    /// The stable metric label and log value.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Truncated => "Truncated",
            Self::Version(_) => "Version",
            Self::UnknownKey(_) => "UnknownKey",
            Self::Unauthentic => "Unauthentic",
            Self::FromOurselves { .. } => "FromOurselves",
            Self::StaleBoot { .. } => "StaleBoot",
            Self::Stale => "Stale",
            Self::Replayed => "Replayed",
            Self::Unproven => "Unproven",
            Self::Malformed => "Malformed",
        }
    }
}
