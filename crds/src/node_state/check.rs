//! What the address check has found about an address on one node.
//!
//! In the address check, the speakers connect to each other's VIPs like clients, to see whether they answer.

use std::net::IpAddr;

use ferrolb_core::address_check::Finding;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An address that fails its check through this node, or whose check is inconclusive.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AddressCheck {
    /// The address.
    pub address: String,
    /// The reason code: Unanswered, NotForwarded, PartlyForwarded, PortClosed or CheckInconclusive.
    pub reason: String,
    /// The TCP port of the Service that fails. Absent if the address did not resolve, or no peer could check it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<i32>,
    /// A node through which the same check has passed.
    #[serde(rename = "passesThrough", default, skip_serializing_if = "Option::is_none")]
    pub passes_through: Option<String>,
}

impl AddressCheck {
    /// The report of a finding.
    pub fn new(address: IpAddr, finding: &Finding) -> Self {
        Self {
            address: address.to_string(),
            reason: finding.reason.to_string(),
            port: finding.port.map(i32::from),
            passes_through: finding.passes_through.as_ref().map(ToString::to_string),
        }
    }
}
