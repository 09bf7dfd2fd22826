//! Chooses the address at which the peers reach this node.
//!
//! This is normally the address that the Node lists. After a change of the IPv6 prefix, however, the Node may keep
//! listing its old address, or list none. The proxy then chooses one of the interface's new SLAAC addresses.
//!
//! A change can break connections, so an address stays until it is gone, or is deprecated and the VIPs have moved.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::backend::Network;

/// An address that an interface has.
#[derive(Clone, Copy)]
struct Assigned {
    /// The interface's index.
    link: u32,
    net: IpNet,
}

/// Chooses the node's address.
///
/// `in_use` is the address that the peers use now, and `listed` is the Node's address. `last_link` is the index of the
/// interface that last had the node's address. `has_vip` tells whether any VIP matches a predicate.
pub(super) fn choose(
    network: &Network,
    in_use: Option<IpAddr>,
    listed: Option<IpAddr>,
    last_link: Option<u32>,
    has_vip: impl Fn(&dyn Fn(IpAddr) -> bool) -> bool,
) -> Option<IpAddr> {
    // Keep the address in use, or else take the Node's address, if an interface has it and it is not deprecated.
    let mut deprecated = None;
    for address in [in_use, listed].into_iter().flatten() {
        let Some(assigned) = locate(network, address) else {
            continue;
        };
        if !is_deprecated(network, address) {
            return Some(address);
        }
        deprecated = deprecated.or(Some(assigned));
    }
    // Without any VIP of this IP family, the node needs no new address.
    if !has_vip(&|_| true) {
        return in_use;
    }

    // The new address must be on the interface of the old one, or else on the default route's interface.
    let link = deprecated
        .map(|old| old.link)
        .or(last_link)
        .or_else(|| default_route_link(network));
    let mut choices = network
        .slaac
        .iter()
        .filter(|slaac| slaac.is_preferred)
        .filter_map(|slaac| locate(network, slaac.address))
        .filter(|assigned| Some(assigned.link) == link)
        .chain(deprecated);
    // Prefer an address in a VIP's subnet. The deprecated address is last, so it wins only while no new address shares
    // a subnet with a VIP, or if there is no new one.
    let in_vip_subnet = choices
        .clone()
        .find(|assigned| has_vip(&|vip| assigned.net.contains(&vip)));
    let best = in_vip_subnet.or_else(|| choices.next());
    best.map(|assigned| assigned.net.addr()).or(in_use)
}

fn locate(network: &Network, address: IpAddr) -> Option<Assigned> {
    network.interfaces.iter().find_map(|link| {
        let net = *link.addresses.iter().find(|net| net.addr() == address)?;
        Some(Assigned {
            link: link.index,
            net,
        })
    })
}

fn is_deprecated(network: &Network, address: IpAddr) -> bool {
    network
        .slaac
        .iter()
        .any(|slaac| slaac.address == address && !slaac.is_preferred)
}

fn default_route_link(network: &Network) -> Option<u32> {
    let source = network.default_source?;
    locate(network, source).map(|assigned| assigned.link)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::SlaacAddress;
    use crate::steering::Interface;

    fn ip(prefix: char) -> IpAddr {
        format!("2001:db8:{prefix}::1").parse().unwrap()
    }

    /// Each letter is a prefix, and a capital is a deprecated one.
    #[test]
    fn changes_only_for_an_address_that_was_left_behind() {
        for (case, own, known, vips, expected) in [
            ("a second prefix", "ba", "aa", "b", Some('a')),
            ("a router's reboot", "Ab", "aa", "a", Some('a')),
            ("the VIPs have moved", "Acb", "aa", "b", Some('b')),
            ("some VIPs have moved", "Ab", "aa", "ab", Some('b')),
            ("VIPs on another network", "Ab", "aa", "f", Some('b')),
            ("expired", "b", "aa", "b", Some('b')),
            ("not listed", "b", "", "b", Some('b')),
            ("the old prefix returns", "ab", "ba", "b", Some('b')),
            ("no carrier", "", "ba", "b", Some('b')),
            ("an IPv4 cluster", "b", "", "", None),
        ] {
            let link = Interface {
                name: "eth0".to_owned(),
                index: 2,
                has_carrier: true,
                addresses: own.chars().map(|it| IpNet::new(ip(it), 64).unwrap()).collect(),
            };
            let network = Network {
                interfaces: vec![link],
                slaac: own
                    .chars()
                    .map(|prefix| SlaacAddress {
                        address: ip(prefix),
                        is_preferred: prefix.is_lowercase(),
                    })
                    .collect(),
                default_source: own.chars().last().map(ip),
                ..Network::default()
            };
            let [in_use, listed] = [0, 1].map(|index| known.chars().nth(index).map(ip));
            let chosen = choose(&network, in_use, listed, None, |matches| {
                vips.chars().map(ip).any(matches)
            });
            assert_eq!(chosen, expected.map(ip), "{case}");
        }
    }
}
