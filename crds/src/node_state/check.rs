//! What the address check has found about an address on one node.
//!
//! In the address check, the speakers connect to each other's VIPs like clients, to see whether they answer.

use std::net::IpAddr;

use ferrolb_core::address_check::diagnosis::PortReport;
use ferrolb_core::address_check::{Finding, PortAnswer};
use ferrolb_core::reason::Reason;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An address that fails its check through this node, or whose check is inconclusive.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AddressCheck {
    /// The address.
    pub address: String,
    /// The reason code: Unanswered, NotForwarded, PartlyForwarded, OtherNode, PortClosed or CheckInconclusive.
    pub reason: String,
    /// The TCP port of the Service that fails. Absent if the address did not resolve, or no peer could check it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<i32>,
    /// A node through which the same check has passed.
    #[serde(rename = "passesThrough", default, skip_serializing_if = "Option::is_none")]
    pub passes_through: Option<String>,
    /// The TCP ports that fail because of their pods, whatever the reason code.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<FailedPort>,
}

/// A TCP port on which the pods do not accept every connection.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailedPort {
    /// The port of the Service.
    pub port: i32,
    /// How connections fail: Refused, PartlyRefused, TimedOut or Filtered.
    pub answer: String,
    /// Whether this speaker has seen the same pods accept a connection on the port.
    #[serde(rename = "hasWorked", default)]
    pub has_worked: bool,
}

impl FailedPort {
    /// How connections fail; `None` for an answer that only a later release knows.
    pub fn answer(&self) -> Option<PortAnswer> {
        PortAnswer::from_name(&self.answer)
    }
}

impl AddressCheck {
    /// The report of a finding.
    pub fn new(address: IpAddr, finding: &Finding) -> Self {
        let ports = finding.ports.iter().map(|failed| FailedPort {
            port: failed.port.into(),
            answer: failed.answer.as_str().to_owned(),
            has_worked: failed.has_worked,
        });
        Self {
            address: address.to_string(),
            reason: finding.reason.to_string(),
            port: finding.port.map(i32::from),
            passes_through: finding.passes_through.as_ref().map(ToString::to_string),
            ports: ports.collect(),
        }
    }

    /// Whether the check has no result, and no port has stopped working or is filtered.
    pub fn is_merely_inconclusive(&self) -> bool {
        self.reason == Reason::CheckInconclusive.as_str()
            && !self
                .ports
                .iter()
                .any(|port| port.has_worked || port.answer() == Some(PortAnswer::Filtered))
    }

    /// The failures that are due to the pods.
    pub fn port_report(&self) -> PortReport {
        let is_closed = self.reason == Reason::PortClosed.as_str();
        let mut report = PortReport::default();
        report.avoids_node = is_closed && self.passes_through.is_some();
        for failed in &self.ports {
            if let (Ok(port), Some(answer)) = (failed.port.try_into(), failed.answer()) {
                report.add(port, answer, failed.has_worked);
            }
        }
        // An older speaker does not write `ports`, and an older CRD prunes it.
        if is_closed
            && self.ports.is_empty()
            && let Some(Ok(port)) = self.port.map(u16::try_from)
        {
            let answer = if report.avoids_node {
                PortAnswer::PartlyRefused
            } else {
                PortAnswer::Refused
            };
            report.add(port, answer, false);
            report.is_partial = true;
        }
        report
    }
}
