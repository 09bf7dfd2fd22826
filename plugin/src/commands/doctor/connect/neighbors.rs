//! Finds addresses that this machine resolves to a host other than their owner.
//!
//! Such a host may answer only by unicast, which no speaker sees.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Connection;
use crate::finding::{Finding, Reason};
use crate::snapshot::Snapshot;

/// Linux's ARP table. Other systems have no such file.
pub(super) const TABLE: &str = "/proc/net/arp";
const INCOMPLETE: &str = "00:00:00:00:00:00";

/// Reports the tried addresses with an unexpected ARP entry. `table` is the text of [`TABLE`] after the
/// connections.
pub(super) fn check(
    snapshot: &Snapshot,
    connections: &[Connection],
    table: &str,
) -> BTreeMap<IpAddr, Finding> {
    let entries = table.lines().filter_map(|line| {
        let mut columns = line.split_whitespace();
        // The columns are the IP address, the hardware type, the flags and the MAC address.
        let address: IpAddr = columns.next()?.parse().ok()?;
        let mac = columns.nth(2)?;
        let tried = || {
            connections
                .iter()
                .filter(|connection| connection.address == address)
        };
        if tried().count() == 0 {
            return None;
        }
        let owner = snapshot.owner_details(address)?;
        let expected = owner.mac_address.as_ref()?;
        let state = snapshot.node_states.current.get(&owner.node);
        let may_belong_to_owner = match state {
            Some(state) => state
                .network
                .interfaces
                .iter()
                .any(|link| link.mac_address == mac),
            None => owner.interfaces.len() > 1,
        };
        if mac == INCOMPLETE || mac == expected || may_belong_to_owner {
            return None;
        }
        let mut message = format!(
            "This machine resolves it to {mac}, but its owner {} has {expected}. \
             Another host uses the address, or the ARP entry is static.",
            owner.node
        );
        let works = !tried().any(|connection| connection.result.is_failure());
        if works {
            message += " Or a Wi-Fi bridge or proxy ARP answers for the owner, which is harmless.";
        }
        let finding = Finding::new(Reason::ForeignHost, format!("Address {address}"), message);
        Some((address, finding.error_if(!works)))
    });
    entries.collect()
}

/// The warning for a machine without [`TABLE`].
pub(super) fn skipped() -> Finding {
    let message = format!("The check for another host that uses an address needs Linux's {TABLE}.");
    Finding::new(Reason::CheckSkipped, "ARP table", message).with_fix(
        "If a connection fails or reaches the wrong host, compare `arp -a` with status.owner.macAddress in: kubectl get addressclaim ADDRESS -o yaml",
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::dial::Outcome;
    use super::super::tests::connection;
    use super::*;
    use crate::finding::Severity;
    use crate::snapshot::fixture::{VIP, claim, merged, with};

    #[test]
    fn compares_the_arp_entry_with_the_owners_mac_address() {
        let owner = json!({"status": {"owner": {"macAddress": "02:00:00:00:00:01"}}});
        let snapshot = with(&[merged(claim(), owner)]);
        for (mac, result, expected) in [
            ("02:00:00:00:00:01", Outcome::Refused, None),
            (INCOMPLETE, Outcome::HostUnreachable, None),
            ("02:00:00:00:00:99", Outcome::Refused, Some(Severity::Error)),
            ("02:00:00:00:00:99", Outcome::Connected, Some(Severity::Warning)),
        ] {
            let table = format!(
                "IP address  HW type  Flags  HW address  Mask  Device\n\
                 192.0.2.1  0x1  0x2  02:00:00:00:00:fe  *  eth0\n\
                 {VIP}  0x1  0x2  {mac}  *  eth0\n"
            );
            let connection = connection("", 80, &[result]);
            let found = check(&snapshot, &[connection], &table).into_values();
            assert!(found.map(|it| it.severity).eq(expected), "{mac} {result:?}");
        }
    }
}
