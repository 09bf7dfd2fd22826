//! The failed address checks in a NodeState.

use std::net::IpAddr;

use ferrolb_core::reason::Reason;
use ferrolb_crds::node_state::AddressCheck;
use kube::api::DynamicObject;
use serde_json::Value;

use crate::bgp::{self, Report};
use crate::untyped::items;

const FAILURES: [Reason; 4] = [
    Reason::Unanswered,
    Reason::NotForwarded,
    Reason::PartlyForwarded,
    Reason::PortClosed,
];

/// A NodeState with at least one failure.
#[derive(Debug, PartialEq)]
pub(crate) struct NodeChecks {
    /// Tells whether the NodeState is current.
    pub(crate) writer: Report,
    pub(crate) failures: Vec<Failure>,
}

/// A parsed [`AddressCheck`].
#[derive(Debug, PartialEq)]
pub(crate) struct Failure {
    pub(crate) address: IpAddr,
    pub(crate) reason: Reason,
    pub(crate) port: Option<i32>,
    pub(crate) passes_through: Option<String>,
}

impl NodeChecks {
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
            reason: FAILURES.into_iter().find(|it| it.as_str() == check.reason)?,
            port: check.port,
            passes_through: check.passes_through,
        })
    }
}
