//! Finds the interfaces that a VIP's traffic arrives on, and the node address that it is delivered to.

use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::{IfIndex, Interface, Links};
use ferrolb_core::net::subnet;
use ferrolb_core::placement::interfaces::{allowed_interfaces, is_excluded};
use ferrolb_crds::control_plane::Fault;
use ipnet::IpNet;

use crate::netlink::Interfaces;

/// This node's connection to the LAN of a VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) interfaces: Vec<IfIndex>,
    pub(super) node_address: IpAddr,
    /// Another program has put the VIP on an interface.
    pub(super) has_vip: bool,
}

/// Finds the link for a VIP among the interfaces that `patterns` allow. Keeps the previous node address while it
/// exists, and otherwise prefers one in the VIP's subnet.
pub(super) fn locate(
    vip: IpAddr,
    patterns: &[String],
    interfaces: &Interfaces,
    previous: Option<&Link>,
) -> Option<Link> {
    let links = Links {
        usable: &interfaces.usable,
        // The subnets of links that are down. By default, their VIPs are not announced on other links.
        away: &interfaces.away,
    };
    let allowed: Vec<_> = allowed_interfaces(patterns, vip, links).into_iter().collect();
    let is_usable =
        |own: IpAddr| own != vip && Family::of(own) == Family::of(vip) && !subnet::is_link_local(own);
    let is_previous = |own: IpAddr| previous.is_some_and(|link| link.node_address == own);
    let usable = || addresses(&allowed, interfaces).filter(|own| is_usable(own.addr()));
    let own = usable()
        .find(|own| is_previous(own.addr()))
        .or_else(|| usable().find(|own| own.contains(&vip)))
        .or_else(|| usable().next())?;
    Some(Link {
        node_address: own.addr(),
        interfaces: allowed,
        has_vip: has_address(&interfaces.usable, vip),
    })
}

pub(super) fn has_address(interfaces: &[Interface], address: IpAddr) -> bool {
    let mut all = interfaces.iter().flat_map(|interface| &interface.addresses);
    all.any(|own| own.addr() == address)
}

/// A peer's address in the same subnet as this node's address `own`. `interfaces` are those that the peer gossips,
/// which list its subnets and, as host prefixes, its addresses.
pub(super) fn neighbor(interfaces: &[Interface], own: IpAddr, vip: IpAddr) -> Option<IpAddr> {
    let all = || interfaces.iter().flat_map(|interface| &interface.addresses);
    let subnet = all().find(|subnet| subnet.contains(&own))?;
    let hosts = all().filter(|net| net.prefix_len() == net.max_prefix_len());
    hosts
        .map(IpNet::addr)
        .find(|host| *host != vip && subnet.contains(host))
}

/// The faults that the interfaces show, each with its subject.
pub(super) fn faults(
    vip: IpAddr,
    patterns: &[String],
    interfaces: &Interfaces,
    link: Option<&Link>,
) -> Vec<(Fault, String)> {
    let has_vip = |interface: &&Interface| interface.addresses.iter().any(|own| own.addr() == vip);
    let configured = interfaces.usable.iter().filter(has_vip);
    let mut faults: Vec<_> = configured
        .map(|interface| {
            (
                Fault::AddressConflict,
                format!("{vip} is configured on {}", interface.name),
            )
        })
        .collect();
    let Some(link) = link else {
        let wanted = match patterns {
            [] => vip.to_string(),
            _ => format!("{vip} with --interface {}", patterns.join(",")),
        };
        faults.push((Fault::NoInterface, format!("{wanted}; {}", describe(interfaces))));
        return faults;
    };
    let mut subnets = addresses(&link.interfaces, interfaces).filter(|own| own.addr() != vip);
    // The VIP must be an ordinary host address in one of the link's subnets. `subnet::keeping` returns `Some` if the
    // subnet reserves the VIP, for example as its broadcast address.
    let is_host_address = subnets.any(|own| own.contains(&vip) && subnet::keeping(own, vip).is_none());
    if !is_host_address {
        faults.push((Fault::AddressOffLink, format!("{vip}; {}", describe(interfaces))));
    }
    faults
}

fn addresses<'a>(indexes: &'a [IfIndex], interfaces: &'a Interfaces) -> impl Iterator<Item = IpNet> {
    let selected = indexes.iter().filter_map(|index| interfaces.get(*index));
    selected.flat_map(|interface| interface.addresses.iter().copied())
}

/// Lists the LAN interfaces with their subnets.
fn describe(interfaces: &Interfaces) -> String {
    let lans = interfaces
        .usable
        .iter()
        .filter(|interface| !is_excluded(&interface.name));
    let described = lans.map(|interface| {
        let subnets: Vec<_> = subnet::of_lans(&interface.addresses)
            .map(|subnet| subnet.to_string())
            .collect();
        format!("{} ({})", interface.name, subnets.join(" "))
    });
    match described.collect::<Vec<_>>().as_slice() {
        [] => "no interface is up".to_owned(),
        all => format!("the node has {}", all.join(", ")),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use ferrolb_core::net::interface::MacAddress;

    use super::*;

    pub(in crate::control_plane) fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    pub(in crate::control_plane) fn mk_interface(index: u32, name: &str, addresses: &[&str]) -> Interface {
        Interface {
            index: IfIndex(index),
            name: name.to_owned(),
            mac: MacAddress([2, 0, 0, 0, 0, 1]),
            port_macs: Vec::new(),
            addresses: addresses.iter().map(|text| text.parse().unwrap()).collect(),
            default_routes: Family::ALL.into(),
        }
    }

    fn mk_node(addresses: &[&str]) -> Interfaces {
        Interfaces {
            usable: vec![mk_interface(2, "eth0", addresses)],
            ..Interfaces::default()
        }
    }

    fn faults_of(vip: &str, patterns: &[String], node: &Interfaces) -> Vec<(Fault, String)> {
        faults(
            ip(vip),
            patterns,
            node,
            locate(ip(vip), patterns, node, None).as_ref(),
        )
    }

    #[test]
    fn delivers_to_the_nodes_own_address_in_the_subnet() {
        let node = mk_node(&[
            "10.0.0.5/32",
            "192.0.2.10/32",
            "192.0.2.11/24",
            "2001:db8::11/64",
            "fe80::1/64",
        ]);
        for (vip, expected) in [("192.0.2.10", "192.0.2.11"), ("2001:db8::10", "2001:db8::11")] {
            assert_eq!(
                locate(ip(vip), &[], &node, None).unwrap().node_address,
                ip(expected)
            );
        }
    }

    #[test]
    fn keeps_the_node_address_when_another_appears() {
        let first = locate(ip("2001:db8::10"), &[], &mk_node(&["2001:db8::12/64"]), None);
        let node = mk_node(&["2001:db8::11/64", "2001:db8::12/64"]);
        assert_eq!(locate(ip("2001:db8::10"), &[], &node, first.as_ref()), first);
    }

    #[test]
    fn unknown_interface_fault_lists_the_existing_ones() {
        let faults = faults_of("192.0.2.10", &["eth9".to_owned()], &mk_node(&["192.0.2.11/24"]));
        let subject = "192.0.2.10 with --interface eth9; the node has eth0 (192.0.2.0/24)";
        assert_eq!(faults, [(Fault::NoInterface, subject.to_owned())]);
    }

    #[test]
    fn reports_addresses_that_cannot_work() {
        let node = mk_node(&["192.0.2.11/24", "192.0.2.20/32", "fe80::1/64"]);
        for (vip, expected) in [
            ("192.0.2.10", &[][..]),
            ("192.0.2.255", &[Fault::AddressOffLink]),
            ("198.51.100.10", &[Fault::AddressOffLink]),
            ("192.0.2.20", &[Fault::AddressConflict]),
            ("2001:db8::10", &[Fault::NoInterface]),
        ] {
            let found: Vec<_> = faults_of(vip, &[], &node)
                .into_iter()
                .map(|(fault, _)| fault)
                .collect();
            assert_eq!(found, expected, "{vip}");
        }
    }
}
