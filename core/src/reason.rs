//! Stable reason codes.
//!
//! `reason/table.rs` defines every [`Reason`]. Conditions, Events, metric labels, logs and the plugin all use its
//! code, so that one search finds them all. The other enums list the reasons that one decision can have.

mod macros;
mod refused;
mod table;
mod unannounced;

use std::fmt;

use serde::{Deserialize, Serialize};

use self::macros::subset;
pub use refused::{Refusal, Refused};
pub use table::{Reason, TOPICS};
pub use unannounced::Unannounced;

/// How much a reason matters, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[non_exhaustive]
pub enum Severity {
    /// Traffic is lost, or a request is not met.
    Error,
    /// Something is probably not as intended.
    Warning,
    /// Not a problem.
    Info,
}

impl Reason {
    /// The first reason in the table with this code. `None` for an unknown code, such as one from a newer release.
    pub fn from_code(code: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| reason.as_str() == code)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

subset! {
    /// Why a VIP's owner or epoch changed. The epoch is a counter that orders the VIP's successive ownerships.
    ///
    /// Gossip encodes a variant as its position, so the order must not change.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[expect(clippy::exhaustive_enums, reason = "released")]
    pub enum MoveReason {
        Unowned,
        NodeDown,
        Leave,
        Drain,
        Ineligible,
        Healed,
        Gone,
        /// A handover timed out, and the owner raised its epoch to invalidate its offer of the VIP.
        OfferFailed,
        /// The owner learned of a higher epoch, and raised its own above it.
        FloorRaised,
        Preferred,
        Requested,
        Rebalanced,
    }
}

subset! {
    /// Why this node does not announce a VIP.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[expect(clippy::exhaustive_enums, reason = "released")]
    pub enum Withheld {
        NoHolder,
        NoAdvertisement,
        NodeNotSelected,
        /// While a selector is invalid, the current owner stays, and no new owner is elected.
        InvalidSelector,
        NodeUnknown,
        /// The exclusion applies only if another node could serve the VIP.
        NodeExcluded,
        /// The drain applies only if another node could serve the VIP.
        NodeDrained,
        NetworkUnavailable,
        Draining,
        NoInterface,
        /// A terminating endpoint counts as a local endpoint only while the Service has no ready one.
        NoLocalEndpoint,
        ProxyUnhealthy,
        NotSynced,
        ViewOutdated,
        Waiting,
        OtherOwner,
        OwnerUnheard,
        Probing,
        InUse,
        NodeNotReady,
        OtherNodesAddress,
    }
}

subset! {
    /// Why a check of a peer's VIP failed.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[expect(clippy::exhaustive_enums, reason = "released")]
    pub enum Unconfirmed {
        Unanswered,
        OtherNode,
        ForeignHost,
    }
}
