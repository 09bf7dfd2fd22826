//! A node's BGP sessions.

use ferrolb_core::bgp::failure::Failure;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The value of [`BgpSession::state`] for a session that carries routes.
const ESTABLISHED: &str = "Established";

/// The session with one router.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct BgpSession {
    /// Name of the BGPPeer.
    pub peer: String,
    /// The router's address.
    pub address: String,
    /// Idle, Connect, OpenSent, OpenConfirm or Established.
    pub state: String,
    /// The IP families that the session carries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub families: Vec<String>,
    /// The number of advertised routes.
    pub routes: i64,
    /// Names of the BGPAdvertisements that select this node and this peer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advertisements: Vec<String>,
    /// The floating next hops that this node answers for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub next_hops: Vec<String>,
    /// The state of BFD: AdminDown, Down, Init or Up. Absent without BFD.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bfd: Option<String>,
    /// Why the session last failed. It remains after the session has recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<BgpError>,
}

/// The failure of a session.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BgpError {
    /// Reason code, such as WrongPeerASN.
    pub reason: String,
    /// What happened.
    pub message: String,
    /// How to fix it.
    pub fix: String,
}

impl BgpSession {
    /// Whether the session carries routes.
    pub fn is_established(&self) -> bool {
        self.state == ESTABLISHED
    }

    /// The last error, unless the session has recovered from it.
    pub fn current_error(&self) -> Option<&BgpError> {
        let error = self.last_error.as_ref();
        // Some errors, such as a missing next hop, persist while the session is established.
        error.filter(|error| !self.is_established() || Failure::is_survivable(&error.reason))
    }
}
