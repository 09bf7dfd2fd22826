//! Parses the failed address checks in a NodeState. An address check tests whether a VIP answers through a node.

use std::net::IpAddr;

use ferrolb_core::reason::Reason;
use ferrolb_crds::node_state::AddressCheck;
use kube::api::DynamicObject;
use serde_json::Value;

use crate::bgp::{self, Report};
use crate::untyped::items;

/// The reasons that mean a failure. Entries with any other reason are ignored.
const FAILURES: [Reason; 4] = [
    Reason::Unanswered,
    Reason::NotForwarded,
    Reason::PartlyForwarded,
    Reason::PortClosed,
];

/// A NodeState with at least one failure.
#[derive(Debug, PartialEq)]
pub(crate) struct NodeChecks {
    /// The speaker that wrote the NodeState. The failures count only while [`Report::is_live`] holds for it.
    pub(crate) writer: Report,
    pub(crate) failures: Vec<Failure>,
}

/// A parsed [`AddressCheck`].
#[derive(Debug, PartialEq)]
pub(crate) struct Failure {
    pub(crate) address: IpAddr,
    pub(crate) reason: Reason,
    pub(crate) port: Option<i32>,
    /// Another node, through which the same check passes.
    pub(crate) passes_through: Option<String>,
}

impl NodeChecks {
    /// Returns `None` if the NodeState lists no failure.
    pub(crate) fn new(state: &DynamicObject) -> Option<Self> {
        let failures = Vec::from_iter(items(state, "/checks").filter_map(Failure::new));
        (!failures.is_empty()).then(|| Self {
            writer: bgp::report(state),
            failures,
        })
    }
}

impl Failure {
    fn new(entry: &Value) -> Option<Self> {
        let check: AddressCheck = serde_json::from_value(entry.clone()).ok()?;
        Some(Self {
            address: check.address.parse().ok()?,
            reason: FAILURES
                .into_iter()
                .find(|reason| reason.as_str() == check.reason)?,
            port: check.port,
            passes_through: check.passes_through,
        })
    }
}
