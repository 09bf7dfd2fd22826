//! The faults that a speaker reports about its node.

use ferrolb_core::reason::Reason;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const MAX_SUBJECTS: usize = 16;

/// A fault of the node.
#[derive(JsonSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Fault {
    /// Reason code, such as GossipBlocked.
    pub reason: String,
    /// Up to 16 of the Nodes, interfaces or addresses that the message refers to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subjects: Vec<String>,
    /// What is wrong.
    pub message: String,
    /// How to fix it.
    pub fix: String,
}

/// The reasons for a fault that this release knows. Each variant's comment says what [`Fault::subjects`] lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum FaultReason {
    /// The Node's InternalIP, which no link has.
    NodeAddressMissing,
    /// Interfaces without working packet sockets.
    InterfaceFailed,
    /// A health endpoint fails. No subjects.
    ProxyUnhealthy,
    /// Peers whose gossip cannot be decrypted.
    GossipKeyMismatch,
    /// Peers whose gossip cannot be decoded.
    GossipUnreadable,
    /// Peers that are heard only in Ethernet frames.
    GossipBlocked,
    /// Peers that repeatedly time out.
    GossipUnstable,
    /// Links that have VIPs for which the kernel answers.
    KernelAnswers,
    /// Pool addresses that a DHCP server leased.
    DhcpConflict,
    /// BGPPeers whose session has been down for 10 s.
    BgpSessionDown,
    /// The sysctls that turn IP forwarding off.
    ForwardingDisabled,
    /// Endpoints on the node that the datapath avoids.
    PodUnreachable,
    /// Interfaces that are cut off from their network.
    NetworkUnreachable,
    /// Gateways that the datapath cannot use, each with its pool and the cause.
    GatewayUnused,
}

/// A fault's row in the table of reasons.
struct Texts {
    code: &'static str,
    message: &'static str,
    fix: &'static str,
}

impl Fault {
    /// A fault with the reason's standard message and fix, and the first 16 of these subjects.
    pub fn new(reason: FaultReason, subjects: impl IntoIterator<Item = String>) -> Self {
        let Texts { code, message, fix } = reason.texts();
        Self {
            reason: code.to_owned(),
            subjects: subjects.into_iter().take(MAX_SUBJECTS).collect(),
            message: message.to_owned(),
            fix: fix.to_owned(),
        }
    }
}

impl FaultReason {
    /// The stable reason code.
    pub const fn as_str(self) -> &'static str {
        self.texts().code
    }

    const fn texts(self) -> Texts {
        // The `const` blocks look the texts up at compile time, so the speaker does not link the whole table.
        const fn of(reason: Reason) -> Texts {
            Texts {
                code: reason.as_str(),
                message: reason.meaning(),
                fix: reason.fix(),
            }
        }
        match self {
            Self::NodeAddressMissing => const { of(Reason::NodeAddressMissing) },
            Self::InterfaceFailed => const { of(Reason::InterfaceFailed) },
            Self::ProxyUnhealthy => const { of(Reason::ProxyUnhealthy) },
            Self::GossipKeyMismatch => const { of(Reason::GossipKeyMismatch) },
            Self::GossipUnreadable => const { of(Reason::GossipUnreadable) },
            Self::GossipBlocked => const { of(Reason::GossipBlocked) },
            Self::GossipUnstable => const { of(Reason::GossipUnstable) },
            Self::KernelAnswers => const { of(Reason::KernelAnswers) },
            Self::DhcpConflict => const { of(Reason::DhcpConflict) },
            Self::ForwardingDisabled => const { of(Reason::ForwardingDisabled) },
            Self::PodUnreachable => const { of(Reason::PodUnreachable) },
            Self::NetworkUnreachable => const { of(Reason::NetworkUnreachable) },
            Self::GatewayUnused => const { of(Reason::GatewayUnused) },
            Self::BgpSessionDown => const { of(Reason::BgpSessionDown) },
        }
    }
}
