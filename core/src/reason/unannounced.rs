//! Reasons of the `Announced` condition on claims and Services.

use std::net::IpAddr;

/// Why no node announces an allocated address.
///
/// If nodes fail for different reasons, the one declared first is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Unannounced {
    /// The pool is missing, or none of its `layer2` entries applies.
    NoAdvertisement,
    /// The traffic policy is Local, and no eligible node has an endpoint.
    NoLocalEndpoint,
    /// No eligible node has a usable, matching interface.
    NoInterface,
    /// No eligible node has a live speaker.
    SpeakerDown,
    /// A node selector is invalid.
    InvalidSelector,
    /// Nodes are ruled out by their state, such as `NetworkUnavailable`.
    NoEligibleNode,
    /// The node selectors match no node.
    NodeNotSelected,
    /// The conflict probe found another host with the address.
    InUse,
    /// No speaker has reported an owner or a cause.
    NoSpeaker,
    /// The claim names an owner, but no speaker pod is ready.
    NoSpeakerReady,
    /// A BGPAdvertisement selects the pool, but no established session carries the address.
    NoBGPSession,
}

impl Unannounced {
    /// Every reason.
    pub const ALL: &[Self] = &[
        Self::NoAdvertisement,
        Self::NoLocalEndpoint,
        Self::NoInterface,
        Self::SpeakerDown,
        Self::InvalidSelector,
        Self::NoEligibleNode,
        Self::NodeNotSelected,
        Self::InUse,
        Self::NoSpeaker,
        Self::NoSpeakerReady,
        Self::NoBGPSession,
    ];

    /// The reason code.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoAdvertisement => "NoAdvertisement",
            Self::NoLocalEndpoint => "NoLocalEndpoint",
            Self::NoInterface => "NoInterface",
            Self::SpeakerDown => "SpeakerDown",
            Self::InvalidSelector => "InvalidSelector",
            Self::NoEligibleNode => "NoEligibleNode",
            Self::NodeNotSelected => "NodeNotSelected",
            Self::InUse => "InUse",
            Self::NoSpeaker => "NoSpeaker",
            Self::NoSpeakerReady => "NoSpeakerReady",
            Self::NoBGPSession => "NoBGPSession",
        }
    }

    /// Parses a reason code. An unknown one, as from a newer speaker, counts as [`Self::NoEligibleNode`].
    pub fn from_code(code: &str) -> Self {
        let known = Self::ALL.iter().find(|reason| reason.as_str() == code);
        known.copied().unwrap_or(Self::NoEligibleNode)
    }

    /// Whether speakers write this reason. The controller writes the others, and replaces a speaker's only
    /// with [`Self::InUse`].
    pub const fn is_from_speaker(self) -> bool {
        !matches!(
            self,
            Self::InUse | Self::NoSpeaker | Self::NoSpeakerReady | Self::NoBGPSession
        )
    }

    /// The cause and the fix.
    pub fn message(self, address: IpAddr, pool: &str) -> String {
        let cause = match self {
            Self::NoAdvertisement => {
                "the pool does not exist, or no spec.layer2 entry applies. Restore the pool or add an entry. For BGP, \
                 create a BGPPeer and a BGPAdvertisement."
            }
            Self::NoLocalEndpoint => {
                "externalTrafficPolicy is Local, and no node that could announce it has a ready endpoint. Run a pod \
                 on such a node, or set the policy to Cluster."
            }
            Self::NoInterface => {
                "no eligible node has a matching interface that is up. Correct the pool's spec.layer2[].interfaces, \
                 or bring the link up."
            }
            Self::SpeakerDown => {
                "no eligible node has a reachable speaker. Check those nodes and their ferrolb-speaker pods."
            }
            Self::InvalidSelector => {
                "a node selector is invalid. Correct the pool's spec.layer2[].nodeSelectors."
            }
            Self::NoEligibleNode => {
                "no node is eligible. Check the Nodes' conditions and the pool's spec.layer2[].nodeSelectors."
            }
            Self::NodeNotSelected => {
                "the pool's spec.layer2[].nodeSelectors match no node. Correct them, or label a node."
            }
            Self::InUse => "another host uses it. Remove it from that host, or request a different address.",
            Self::NoSpeaker => {
                "no speaker has reported on it. Check that the ferrolb-speaker pods are ready, up to date and can \
                 reach the API server."
            }
            Self::NoSpeakerReady => {
                "no speaker pod is ready, so the claim's owner may be stale. Check the ferrolb-speaker DaemonSet, \
                 its pods and their nodes."
            }
            Self::NoBGPSession => {
                "no ready speaker has an established BGP session for its pool and IP family. Check the BGPPeers and \
                 BGPAdvertisements. `kubectl describe nodestates` shows the last error of each session."
            }
        };
        let verb = if self == Self::NoSpeakerReady {
            "may not be"
        } else {
            "is not"
        };
        format!("{address} from pool {pool:?} {verb} announced: {cause}")
    }
}
