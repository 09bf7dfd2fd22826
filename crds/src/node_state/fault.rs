//! The faults that a speaker reports about its node.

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

/// The reasons of this release. Each variant says what its subjects are.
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
}

impl Fault {
    /// A fault with the standard texts and the first of these subjects.
    pub fn new(reason: FaultReason, subjects: impl IntoIterator<Item = String>) -> Self {
        let (code, message, fix) = reason.texts();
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
        self.texts().0
    }

    const fn texts(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::NodeAddressMissing => (
                "NodeAddressMissing",
                "No interface has the Node's InternalIP, so other nodes cannot reach this one at it.",
                "Restore the address, or restart the kubelet with the new one. Give nodes static addresses.",
            ),
            Self::InterfaceFailed => (
                "InterfaceFailed",
                "The speaker has no packet sockets for these interfaces.",
                "See interface_failed in its log. If the reason is NoSocket, raise speaker.maxInterfaces.",
            ),
            Self::ProxyUnhealthy => (
                "ProxyUnhealthy",
                "A health check of the node's service proxy fails, so addresses prefer other nodes.",
                "Check the proxy's pod. proxy_unhealthy in the speaker's log names the URL.",
            ),
            Self::GossipKeyMismatch => (
                "GossipKeyMismatch",
                "The speaker cannot decrypt gossip from these peers.",
                "Give all speakers the same gossip key, or finish its rotation.",
            ),
            Self::GossipUnreadable => (
                "GossipUnreadable",
                "The speaker cannot decode gossip from these peers.",
                "Run the same release on all nodes.",
            ),
            Self::GossipBlocked => (
                "GossipBlocked",
                "The speaker receives no UDP gossip from these peers, and falls back to Ethernet frames.",
                "Open the gossip port, by default UDP 7979, between all nodes, and check their InternalIPs.",
            ),
            Self::GossipUnstable => (
                "GossipUnstable",
                "These peers repeatedly time out, which can move their addresses.",
                "Look for packet loss, CPU starvation and restarts. Only the failover profile auto waits for a stalled \
                 speaker; balanced suits a network that loses packets.",
            ),
            Self::KernelAnswers => (
                "KernelAnswers",
                "The kernel answers for the load balancer addresses on these links, regardless of their owner.",
                "Enable strictARP if kube-proxy runs in IPVS mode. Otherwise remove the addresses from the links.",
            ),
            Self::DhcpConflict => (
                "DhcpConflict",
                "A DHCP server leased these pool addresses within the last hour.",
                "Shrink the DHCP range or the pool.",
            ),
            Self::BgpSessionDown => (
                "BGPSessionDown",
                "The BGP sessions with these peers are down, so their routers send this node no traffic.",
                "See lastError in the NodeState's bgp list, which names the cause and the fix.",
            ),
        }
    }
}
