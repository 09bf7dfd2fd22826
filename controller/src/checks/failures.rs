//! Parses the failed address checks in a NodeState. An address check tests whether a VIP answers through a node.

use std::net::IpAddr;

use ferrolb_core::address_check::diagnosis::PortReport;
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::reason::Reason;
use ferrolb_crds::node_state::AddressCheck;
use kube::api::DynamicObject;
use serde_json::Value;

use crate::bgp::{self, Report};
use crate::untyped::items;

/// The reasons that mean a failure of the node.
const FAILURES: [Reason; 4] = [
    Reason::Unanswered,
    Reason::NotForwarded,
    Reason::PartlyForwarded,
    Reason::OtherNode,
];

/// A NodeState with at least one failure.
#[derive(Debug, PartialEq)]
pub(crate) struct NodeChecks {
    /// The speaker that wrote the NodeState. The failures count only while [`Report::is_live`] holds for it.
    pub(crate) writer: Report,
    pub(crate) failures: Vec<Failure>,
    /// The Services whose ready pods have none of the ports that their `targetPort`s name.
    pub(crate) without_ports: Vec<ServiceKey>,
}

/// A parsed [`AddressCheck`].
#[derive(Debug, PartialEq)]
pub(crate) struct Failure {
    pub(crate) address: IpAddr,
    /// The failure of the node. `None` if only pods fail.
    pub(crate) reason: Option<Reason>,
    pub(crate) ports: PortReport,
    pub(crate) port: Option<i32>,
    /// Another node, through which the same check passes.
    pub(crate) passes_through: Option<String>,
}

impl NodeChecks {
    /// Returns `None` if the NodeState lists no failure.
    pub(crate) fn new(state: &DynamicObject) -> Option<Self> {
        let failures = Vec::from_iter(items(state, "/checks").filter_map(Failure::new));
        let names = items(state, "/servicesWithoutPorts").filter_map(|name| name.as_str()?.split_once('/'));
        let without_ports = Vec::from_iter(names.map(|(namespace, name)| ServiceKey::new(namespace, name)));
        if failures.is_empty() && without_ports.is_empty() {
            return None;
        }
        Some(Self {
            writer: bgp::report(state),
            failures,
            without_ports,
        })
    }
}

impl Failure {
    fn new(entry: &Value) -> Option<Self> {
        let check: AddressCheck = serde_json::from_value(entry.clone()).ok()?;
        let reason = FAILURES
            .into_iter()
            .find(|reason| reason.as_str() == check.reason);
        let ports = check.port_report();
        if reason.is_none() && ports.is_empty() {
            return None;
        }
        Some(Self {
            address: check.address.parse().ok()?,
            reason,
            ports,
            port: check.port,
            passes_through: check.passes_through,
        })
    }
}
