//! Reports the failures that the speakers' address check has found.

use std::net::IpAddr;

use ferrolb_crds::node_state::AddressCheck;

use super::claims::describe;
use crate::finding::{Finding, Reason, severity_of};
use crate::snapshot::service::{ports, protocol, target_port};
use crate::snapshot::{self, Snapshot};

pub(crate) fn of_address(snapshot: &Snapshot, address: IpAddr) -> impl Iterator<Item = Finding> {
    snapshot
        .failed_checks(address)
        .filter_map(move |(node, check)| of_failure(snapshot, address, node, check))
}

/// Only a warning while another node serves the address. `None` if no Service is affected any more.
pub(crate) fn of_failure(
    snapshot: &Snapshot,
    address: IpAddr,
    node: &str,
    check: &AddressCheck,
) -> Option<Finding> {
    let claim = snapshot
        .claims
        .get(&address)
        .filter(|it| !it.spec.holders.is_empty())?;
    let object = describe(address, claim);
    let target = check
        .port
        .map_or(address.to_string(), |port| format!("{address} port {port}"));
    let avoided = |reason, mut message: String| {
        let owner = snapshot.owner(address).filter(|owner| *owner != node);
        message.extend(
            owner.map(|it| format!(" The address is on {it}, and avoids {node} until the check passes.")),
        );
        Finding::new(reason, &object, message).error_if(owner.is_none())
    };
    Some(match Reason::from_code(&check.reason) {
        Some(reason @ Reason::Unanswered) => {
            let stage = if address.is_ipv4() { "ARP" } else { "NDP" };
            avoided(
                reason,
                format!("{stage} requests for {address} get no reply from {node}."),
            )
        }
        Some(reason @ Reason::NotForwarded) => avoided(
            reason,
            format!("No TCP connection to {target} gets through {node}."),
        ),
        Some(reason @ Reason::PartlyForwarded) => {
            let other = check
                .passes_through
                .as_deref()
                .filter(|it| snapshot.nodes.contains_key(*it));
            let message = format!(
                "Some TCP connections to {target} fail through {node}, but none through {}.",
                other.unwrap_or("another node")
            );
            Finding::new(reason, object, message).with_fix(format!(
                "Check the pod network and kube-proxy on {node}. To move the address, which can break open connections, run: kubectl ferrolb move {address} {}",
                other.unwrap_or("NODE")
            ))
        }
        Some(reason @ Reason::PortClosed) => snapshot::holders(claim).find_map(|key| {
            let tcp = ports(snapshot.services.get(&key)?)
                .iter()
                .filter(|it| protocol(it) == "TCP");
            let port = tcp.clone().find(|it| Some(it.port) == check.port)?;
            let message = format!(
                "TCP connections to {target} are refused: a ready pod does not listen on targetPort {}.",
                target_port(port)
            );
            let finding = Finding::new(reason, format!("Service {key}"), message);
            // Charts often list optional ports.
            Some(if tcp.count() > 1 {
                finding.into_warning()
            } else {
                finding
            })
        })?,
        _ => {
            let message = format!("{target} fails its check through {node}.");
            Finding::reported(severity_of(&check.reason), &check.reason, object, message)
        }
    })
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
