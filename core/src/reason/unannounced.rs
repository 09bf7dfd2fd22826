//! Reasons of the `Announced` condition on claims and Services.

use std::net::IpAddr;

use super::Reason;
use super::macros::subset;

subset! {
    /// Why no node announces an allocated address.
    ///
    /// If nodes fail for different reasons, the one declared first is reported.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    #[non_exhaustive]
    pub enum Unannounced {
        NoAdvertisement,
        NoLocalEndpoint,
        NoInterface,
        SpeakerDown,
        InvalidSelector,
        NoEligibleNode,
        NodeNotSelected,
        InUse,
        NoSpeaker,
        NoSpeakerReady,
        NoBGPSession,
    }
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

    /// Parses a reason code. An unknown one, as from a newer speaker, counts as [`Self::NoEligibleNode`].
    pub fn from_code(code: &str) -> Self {
        let known = Self::ALL.iter().find(|reason| reason.as_str() == code);
        known.copied().unwrap_or(Self::NoEligibleNode)
    }

    /// Whether speakers write this reason. The controller writes all other reasons, and overwrites a speaker's
    /// reason only with [`Self::InUse`].
    pub const fn is_from_speaker(self) -> bool {
        !matches!(
            self,
            Self::InUse | Self::NoSpeaker | Self::NoSpeakerReady | Self::NoBGPSession
        )
    }

    /// Whether this reason also rules out BGP. An address can use both layer 2 and BGP, and most layer 2 reasons
    /// say nothing about its routes.
    pub(crate) const fn covers_bgp(self) -> bool {
        matches!(self, Self::NoLocalEndpoint | Self::NoEligibleNode)
    }

    /// The cause and the fix.
    pub fn message(self, address: IpAddr, pool: &str) -> String {
        let cause = match self {
            Self::NoAdvertisement => {
                "the pool does not exist, or no spec.layer2 entry or BGPAdvertisement selects the Service"
            }
            Self::NoLocalEndpoint => {
                "externalTrafficPolicy is Local, and no node that could announce it has a ready endpoint"
            }
            Self::NoInterface => "no eligible node has a matching interface that is up",
            Self::SpeakerDown => "no eligible node has a reachable speaker or, with BGP, a session",
            Self::InvalidSelector => "a selector in the pool's spec.layer2[].nodeSelectors is invalid",
            Self::NoEligibleNode => "no node is eligible",
            Self::NodeNotSelected => "the pool's spec.layer2[].nodeSelectors match no node",
            Self::InUse => "another host uses it",
            Self::NoSpeaker => "no speaker has reported on it",
            Self::NoSpeakerReady => "no speaker pod is ready, so the claim's owner may be stale",
            Self::NoBGPSession => {
                "no ready speaker has an established BGP session for its pool and IP family"
            }
        };
        let verb = if self == Self::NoSpeakerReady {
            "may not be"
        } else {
            "is not"
        };
        format!(
            "{address} from pool {pool:?} {verb} announced: {cause}. {}",
            self.fix()
        )
    }
}
