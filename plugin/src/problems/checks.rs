//! Reports the failures that the speakers' address check has found.
//!
//! In that check, other speakers test a VIP *through* a node, normally its owner, with ARP or NDP and then TCP. If
//! the node is at fault, the VIP *avoids* it by moving to another candidate. Other failures, such as a closed port,
//! would be the same on every node.

use std::net::IpAddr;

use ferrolb_core::address_check::diagnosis::{Diagnosis, avoids_node, generic_symptom};
use ferrolb_crds::node_state::AddressCheck;

use super::claims::describe;
use crate::finding::{Finding, Reason, Severity, severity_of};
use crate::snapshot::Snapshot;
use crate::snapshot::checks::JudgedPort;

/// The errors and warnings about an address. An unused port is neither.
pub(crate) fn of_address(snapshot: &Snapshot, address: IpAddr) -> impl Iterator<Item = Finding> {
    let ports = snapshot
        .failed_ports(address)
        .into_iter()
        .map(move |port| of_port(address, &port));
    snapshot
        .failed_checks(address)
        .filter_map(move |(node, check)| of_failure(snapshot, address, node, check))
        .chain(ports.filter(|finding| finding.severity != Severity::Info))
}

/// The finding for a check that has failed through `node`. `None` if no Service is affected any more.
pub(crate) fn of_failure(
    snapshot: &Snapshot,
    address: IpAddr,
    node: &str,
    check: &AddressCheck,
) -> Option<Finding> {
    let claim = snapshot.claims.get(&address)?;
    if claim.spec.holders.is_empty() {
        return None;
    }
    let object = describe(address, claim);
    let Some(reason) = Reason::from_code(&check.reason) else {
        let message = format!("{}.", generic_symptom(address, check.port, node));
        return Some(Finding::reported(
            severity_of(&check.reason),
            &check.reason,
            object,
            message,
        ));
    };

    let mut diagnosis = Diagnosis::new(reason, address, node);
    diagnosis.port = check.port;
    // Another node through which the same check succeeds, if there is one.
    diagnosis.passes_through = check
        .passes_through
        .as_deref()
        .filter(|other| snapshot.nodes.contains_key(*other));

    let mut message = format!("{}.", diagnosis.symptom());
    if matches!(reason, Reason::PartlyForwarded | Reason::OtherNode) {
        return Some(Finding::new(reason, object, message).with_fix(diagnosis.fix()));
    }
    if !avoids_node(reason) {
        // A newer speaker may reuse another reason code, whose usual fix need not apply here.
        return Some(Finding::reported(
            reason.severity(),
            &check.reason,
            object,
            message,
        ));
    }
    // The failure is only a warning while another node serves the address.
    let other_owner = snapshot.owner(address).filter(|owner| *owner != node);
    if let Some(owner) = other_owner {
        message += &format!(" The address is on {owner}, and avoids {node} until the check passes.");
    }
    Some(Finding::new(reason, object, message).error_if(other_owner.is_none()))
}

pub(crate) fn of_port(address: IpAddr, judged: &JudgedPort<'_>) -> Finding {
    let fault = judged.fault;
    let message = fault.message(address, judged.port, &judged.target_port, judged.node);
    let object = format!("Service {}", judged.service);
    Finding::reported(fault.severity(), fault.reason().as_str(), object, message).with_fix(fault.fix())
}

#[cfg(test)]
mod tests {
    use crate::problems::all;
    use crate::snapshot::fixture::{assert_has, checked};

    #[test]
    fn reports_each_verdict_with_its_node_and_stage() {
        for (node, reason, parts) in [
            (
                "n1",
                "Unanswered",
                ["Error", "ARP requests for 192.0.2.200 get no reply from n1"],
            ),
            ("n2", "Unanswered", ["Warning", "is on n1, and avoids n2"]),
            ("n2", "NotForwarded", ["Warning", "port 80 gets through n2"]),
            (
                "n1",
                "PartlyForwarded",
                ["Error", "kubectl ferrolb move 192.0.2.200 n3"],
            ),
            ("n1", "PortClosed", ["Service default/web", "targetPort 8080"]),
            ("n2", "PortClosed", ["The ready pod on n2 refuses", "!kube-proxy"]),
            (
                "n1",
                "OtherNode",
                ["answered by n3", "CiliumL2AnnouncementPolicy"],
            ),
            ("n1", "OfALaterRelease", ["Warning", "through n1"]),
        ] {
            let found = all(&checked(&[(node, reason, Some(80))]), None);
            assert_eq!(crate::finding::reasons(&found), [reason]);
            assert_has(format!("{found:?}"), &parts);
        }
    }

    #[test]
    fn ignores_inconclusive_and_outdated_verdicts() {
        for verdict in [
            ("n1", "CheckInconclusive", None),
            ("n2", "PartlyForwarded", Some(80)),
            ("n1", "PortClosed", Some(81)),
        ] {
            assert_eq!(all(&checked(&[verdict]), None), []);
        }
    }
}
