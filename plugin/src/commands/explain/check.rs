//! Describes the result of the address check, and whether ping is a valid test.

use std::net::IpAddr;

use ferrolb_crds::convert::node::own_addresses;
use serde::Serialize;

use crate::snapshot::Snapshot;
use crate::snapshot::checks::CheckState;

const CONNECT: &str = "To test from a client, run: kubectl ferrolb doctor --connect";

#[derive(Debug, Serialize)]
pub(super) struct CheckReport {
    result: &'static str,
    pub(super) message: String,
}

impl CheckReport {
    pub(super) fn of(snapshot: &Snapshot, address: IpAddr) -> Self {
        let stage = if address.is_ipv4() { "ARP" } else { "NDP" };
        let (result, message) = match snapshot.check_state(address) {
            CheckState::NotChecked(cause) => ("NotChecked", format!("Not checked, because {cause}")),
            CheckState::Failed(reason) => ("Failed", format!("Failed with {reason}; see above")),
            CheckState::Inconclusive(None) => (
                "Inconclusive",
                format!(
                    "Inconclusive: no peer can check it, or {stage} passes between no nodes, as with isolated switch ports. {CONNECT}"
                ),
            ),
            CheckState::Inconclusive(Some(port)) => (
                "Inconclusive",
                format!(
                    "Inconclusive: {stage} works, but port {port} fails for an unknown reason. Source ranges, a NetworkPolicy or a firewall may block the nodes. {CONNECT}"
                ),
            ),
            CheckState::Resolves(limit) => (
                "NoFault",
                format!("Peers have found no fault in {stage}; {limit}. {CONNECT}"),
            ),
            CheckState::Passes => (
                "NoFault",
                format!("Peers have found no fault in {stage} or TCP. {CONNECT}"),
            ),
        };
        Self { result, message }
    }
}

/// `None` if the owner's settings are unknown, or its kernel has the address.
pub(super) fn ping(snapshot: &Snapshot, address: IpAddr) -> Option<&'static str> {
    let owner = snapshot.owner(address)?;
    let text = match snapshot.states.current.get(owner)?.settings.answer_ping {
        true => "The owner replies, whether or not the Service works",
        false => "Gets no reply even if the Service works, because speaker.answerPing is false",
    };
    (!own_addresses(snapshot.nodes.get(owner)?).contains(&address)).then_some(text)
}
