//! What a failed check means for its address, and how the controller's Events and the plugin describe it.
//!
//! In the address check, speakers test each other's VIPs with ARP, NDP and TCP SYNs. A check goes *through* the node
//! that receives those packets. A [`Diagnosis`] describes a fault of that node, and a [`PortFault`] one of the pods.

mod ports;

use std::net::IpAddr;

pub use self::ports::{PortFault, PortReport};
use crate::reason::Reason;

/// Whether the election avoids a node as the address's owner after the check through it has failed for this reason.
pub const fn avoids_node(reason: Reason) -> bool {
    matches!(reason, Reason::Unanswered | Reason::NotForwarded)
}

/// Whether a node's finding is a failure of that node which users should see. `is_owner` tells whether the node owns
/// the address. [`PortReport::judge`] covers the failures of pods.
pub const fn is_current_failure(reason: Reason, is_owner: bool) -> bool {
    match reason {
        Reason::CheckInconclusive | Reason::PortClosed => false,
        // These failures end when the address leaves the node, but its NodeState is updated only later.
        Reason::PartlyForwarded | Reason::OtherNode => is_owner,
        _ => true,
    }
}

/// The name of the protocol that resolves an address to a MAC address.
pub const fn resolution_protocol(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ARP" } else { "NDP" }
}

/// The messages about a check of an address that has failed through a node.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Diagnosis<'a> {
    reason: Reason,
    address: IpAddr,
    node: &'a str,
    /// The Service port that fails. `None` if the address did not resolve.
    pub port: Option<i32>,
    /// A node through which the same check has passed.
    pub passes_through: Option<&'a str>,
}

impl<'a> Diagnosis<'a> {
    /// A diagnosis without the optional details.
    pub const fn new(reason: Reason, address: IpAddr, node: &'a str) -> Self {
        Self {
            reason,
            address,
            node,
            port: None,
            passes_through: None,
        }
    }

    /// What fails, as a sentence without its period, so that the caller can add the consequence.
    pub fn symptom(&self) -> String {
        let Self { address, node, .. } = *self;
        let target = destination(address, self.port);
        match self.reason {
            Reason::Unanswered => {
                let protocol = resolution_protocol(address);
                format!("{protocol} requests for {address} get no reply from {node}")
            }
            Reason::NotForwarded => format!("No TCP connection to {target} gets through {node}"),
            Reason::PartlyForwarded => {
                let other = self.passes_through.unwrap_or("another node");
                format!("Some TCP connections to {target} fail through {node}, but none through {other}")
            }
            Reason::OtherNode => {
                let protocol = resolution_protocol(address);
                let other = self.passes_through.unwrap_or("a node without a speaker");
                format!(
                    "{protocol} requests for {address} are answered by {other}, although {node} owns the address"
                )
            }
            _ => generic_symptom(address, self.port, node),
        }
    }

    /// What the user should do.
    pub fn fix(&self) -> String {
        if self.reason != Reason::PartlyForwarded {
            return self.reason.fix().to_owned();
        }
        let Self { address, node, .. } = *self;
        let other = self.passes_through.unwrap_or("NODE");
        format!(
            "Check the pod network and kube-proxy on {node}. \
             To move the address, which can break open connections, run: kubectl ferrolb move {address} {other}"
        )
    }
}

/// Like [`Diagnosis::symptom`], for a reason code that only a later release knows.
pub fn generic_symptom(address: IpAddr, port: Option<i32>, node: &str) -> String {
    format!("{} fails its check through {node}", destination(address, port))
}

fn destination(address: IpAddr, port: Option<i32>) -> String {
    match port {
        Some(port) => format!("{address} port {port}"),
        None => address.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diagnosis(reason: Reason) -> Diagnosis<'static> {
        Diagnosis {
            port: Some(80),
            passes_through: Some("n2"),
            ..Diagnosis::new(reason, [192, 0, 2, 1].into(), "n1")
        }
    }

    #[test]
    fn only_failures_that_move_the_address_outlast_its_ownership() {
        for (reason, moves) in [
            (Reason::Unanswered, true),
            (Reason::NotForwarded, true),
            (Reason::PartlyForwarded, false),
            (Reason::OtherNode, false),
        ] {
            assert_eq!(avoids_node(reason), moves, "{reason}");
            assert_eq!(is_current_failure(reason, false), moves, "{reason}");
            assert!(is_current_failure(reason, true), "{reason}");
        }
        assert!(!is_current_failure(Reason::CheckInconclusive, true));
    }

    #[test]
    fn describes_each_failure() {
        for (reason, end) in [
            (
                Reason::Unanswered,
                "ARP requests for 192.0.2.1 get no reply from n1",
            ),
            (Reason::NotForwarded, "192.0.2.1 port 80 gets through n1"),
            (Reason::PartlyForwarded, "through n1, but none through n2"),
            (Reason::OtherNode, "answered by n2, although n1 owns the address"),
        ] {
            let symptom = diagnosis(reason).symptom();
            assert!(symptom.ends_with(end), "{symptom}");
        }
    }

    #[test]
    fn suggests_a_move_to_the_node_that_passes() {
        let mut partial = diagnosis(Reason::PartlyForwarded);
        assert!(partial.fix().ends_with("move 192.0.2.1 n2"));
        partial.passes_through = None;
        assert!(partial.fix().ends_with("move 192.0.2.1 NODE"));
    }
}
