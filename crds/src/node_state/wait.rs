//! Reports why the election delays moving an address to another node.

use std::net::IpAddr;

use ferrolb_core::ownership::Wait;
use k8s_openapi::jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An address that waits for its former owner, or stays away from a better node.
#[derive(JsonSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AddressWait {
    /// The address.
    pub address: String,
    /// The node that should get it.
    pub node: String,
    /// The reason code.
    pub reason: String,
    /// When the wait ends unless something changes, in RFC 3339 format. Absent if it has no deadline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
}

impl AddressWait {
    /// Converts a wait of the election. `origin` is the wall-clock time at which the speaker's monotonic clock was zero.
    pub fn new(address: IpAddr, wait: &Wait, origin: Timestamp) -> Self {
        let until = wait
            .until
            .and_then(|at| origin.checked_add(at.since_origin()).ok());
        Self {
            address: address.to_string(),
            node: wait.node.to_string(),
            reason: wait.reason.to_string(),
            until: until.map(|at| format!("{at:.0}")),
        }
    }
}
