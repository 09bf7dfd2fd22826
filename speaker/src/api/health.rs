//! Decides whether this node can pass connections on to pods. A node that cannot do so owns VIPs only as a last
//! resort.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::{IfIndex, Interface};
use ferrolb_runtime::forwarding;
use tokio::time::Instant;

/// How long the InternalIP must be missing to count as lost. This outlasts a reload of the network configuration.
/// It also lets the peers fall back to gossip in Ethernet frames, which a handover needs because their UDP replies
/// go to the lost address.
const GRACE: Duration = Duration::from_secs(5);

/// Notices that the node lacks its InternalIP, as after a new DHCP lease. Its service proxy then gets no replies from
/// other nodes.
#[derive(Debug, Default)]
pub(super) struct NodeAddress {
    /// The interface that last had the InternalIP.
    last_interface: Option<IfIndex>,
    missing_since: Option<Instant>,
}

impl NodeAddress {
    /// Returns whether the InternalIP `address` has been missing for [`GRACE`]. `is_assigned` tells whether any
    /// link has it, including those that `usable` omits, such as tunnels.
    pub(super) fn is_lost(
        &mut self,
        now: Instant,
        address: Option<IpAddr>,
        usable: &[Interface],
        is_assigned: impl FnOnce(IpAddr) -> bool,
    ) -> bool {
        let current = usable.iter().find(|link| has_address(link, address));
        if let Some(link) = current {
            self.last_interface = Some(link.index);
        }
        // Some network managers remove the addresses of a link without a carrier, which does not count as a loss.
        let is_last_interface_up = self
            .last_interface
            .is_none_or(|last_interface| usable.iter().any(|link| link.index == last_interface));
        let is_missing =
            current.is_none() && is_last_interface_up && address.is_some_and(|address| !is_assigned(address));
        if !is_missing {
            self.missing_since = None;
            return false;
        }
        let missing_since = *self.missing_since.get_or_insert(now);
        missing_since + GRACE <= now
    }
}

/// The sysctls that turn off forwarding of these families on the link that has the InternalIP `address`.
pub(super) fn disabled_forwarding(
    families: impl Iterator<Item = Family>,
    address: Option<IpAddr>,
    usable: &[Interface],
) -> BTreeSet<String> {
    let link = usable.iter().find(|link| has_address(link, address));
    let link = link.map_or("all", |link| &link.name);
    families
        .filter_map(|family| forwarding::disabled_by(family == Family::V6, link))
        .collect()
}

fn has_address(link: &Interface, address: Option<IpAddr>) -> bool {
    link.addresses.iter().any(|net| Some(net.addr()) == address)
}

#[cfg(test)]
mod tests {
    use ferrolb_core::net::interface::MacAddress;

    use super::*;

    #[test]
    fn address_is_lost_once_no_link_has_had_it_for_the_grace_period() {
        let (mut node, start) = (NodeAddress::default(), Instant::now());
        let tunnel: IpAddr = "100.64.0.1".parse().unwrap();
        let steps = [
            (
                "192.0.2.11",
                0,
                "192.0.2.23/24",
                true,
                "after a reboot with a new lease",
            ),
            ("100.64.0.1", 0, "192.0.2.11/24", false, "on a tunnel"),
            ("192.0.2.11", 0, "192.0.2.11/24", false, "as usual"),
            ("192.0.2.11", 1, "198.51.100.11/24", false, "its link is down"),
            ("192.0.2.11", 0, "192.0.2.23/24", true, "with a new lease"),
            (
                "192.0.2.23",
                0,
                "192.0.2.23/24",
                false,
                "the kubelet has followed",
            ),
        ];
        for ((internal_ip, index, address, expected, case), step) in steps.into_iter().zip(0..) {
            let usable = [Interface {
                index: IfIndex(index),
                name: format!("eth{index}"),
                mac: MacAddress([2, 0, 0, 0, 0, 1]),
                port_macs: Vec::new(),
                addresses: vec![address.parse().unwrap()],
                default_routes: Vec::new(),
            }];
            for (millis, expected) in [(0, false), (4_999, false), (5_000, expected)] {
                let now = start + Duration::from_millis(step * 10_000 + millis);
                let is_lost = node.is_lost(now, internal_ip.parse().ok(), &usable, |address| {
                    address == tunnel
                });
                assert_eq!(is_lost, expected, "{case}, after {millis} ms");
            }
        }
    }
}
