//! Subnet helpers, including the addresses that a subnet reserves but a pool may still contain.
//!
//! IPv4 hosts broadcast to a subnet's last address without resolving it, and many do the same for the first.
//! The first address of an IPv6 subnet is the Subnet-Router anycast address (RFC 4291 section 2.6.1), which
//! any forwarding Linux host answers for. Point-to-point subnets (RFC 3021, RFC 6164) and single addresses
//! reserve none.

use std::net::IpAddr;

use ipnet::IpNet;

/// The role of an address that its subnet reserves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum ReservedRole {
    /// The network address: the first of an IPv4 subnet.
    Network,
    /// The broadcast address: the last of an IPv4 subnet.
    Broadcast,
    /// The Subnet-Router anycast address: the first of an IPv6 subnet.
    Routers,
}

/// The addresses that a subnet reserves ("keeps" from its hosts), in ascending order, each with its role.
pub fn kept(subnet: IpNet) -> impl Iterator<Item = (IpAddr, ReservedRole)> {
    reserved_addresses(subnet)
}

/// Implements [`kept`], whose released name cannot change.
pub(crate) fn reserved_addresses(subnet: IpNet) -> impl Iterator<Item = (IpAddr, ReservedRole)> {
    let [first, last] = match subnet {
        _ if !is_lan_sized(subnet) => [None, None],
        IpNet::V4(subnet) => [
            Some((subnet.network().into(), ReservedRole::Network)),
            Some((subnet.broadcast().into(), ReservedRole::Broadcast)),
        ],
        IpNet::V6(subnet) => [Some((subnet.network().into(), ReservedRole::Routers)), None],
    };
    first.into_iter().chain(last)
}

/// The role for which a subnet reserves an address, or `None` for an ordinary host address.
pub fn keeping(subnet: IpNet, address: IpAddr) -> Option<ReservedRole> {
    reserved_addresses(subnet)
        .find(|(reserved, _)| *reserved == address)
        .map(|(_, role)| role)
}

/// The longest prefix that contains an address, without host bits. Prefixes of one or two addresses are
/// ignored, because they usually denote a secondary address rather than a LAN.
pub fn smallest(subnets: impl IntoIterator<Item = IpNet>, address: IpAddr) -> Option<IpNet> {
    let containing = subnets
        .into_iter()
        .filter(|subnet| is_lan_sized(*subnet) && subnet.contains(&address));
    containing
        .max_by_key(IpNet::prefix_len)
        .map(|subnet| subnet.trunc())
}

/// The subnets that identify a LAN, without host bits. Link-local subnets do not, since every LAN has them.
pub fn of_lans(subnets: &[IpNet]) -> impl Iterator<Item = IpNet> {
    let subnets = subnets
        .iter()
        .filter(|subnet| is_lan_sized(**subnet) && !is_link_local(subnet.addr()));
    subnets.map(IpNet::trunc)
}

/// Whether an address is link-local.
pub const fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

/// Parses a claim's `status.subnet`. Returns `None` if it is invalid or does not contain the address.
pub fn parse(text: &str, address: IpAddr) -> Option<IpNet> {
    let subnet: IpNet = text.parse().ok()?;
    subnet.contains(&address).then(|| subnet.trunc())
}

/// Whether the subnet has more than two addresses, unlike a point-to-point subnet or a single address.
fn is_lan_sized(subnet: IpNet) -> bool {
    subnet.max_prefix_len() - subnet.prefix_len() > 1
}

impl ReservedRole {
    /// The role as used in messages, such as "the broadcast address of 192.0.2.0/24".
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Network => "the network address",
            Self::Broadcast => "the broadcast address",
            Self::Routers => "the Subnet-Router anycast address",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mk_subnet(text: &str) -> IpNet {
        text.parse().expect("a literal subnet")
    }

    fn mk_address(text: &str) -> IpAddr {
        text.parse().expect("a literal address")
    }

    #[test]
    fn reserves_addresses_except_in_point_to_point_subnets() {
        let cases: [(&str, &[(&str, ReservedRole)]); 11] = [
            (
                "192.0.2.0/24",
                &[
                    ("192.0.2.0", ReservedRole::Network),
                    ("192.0.2.255", ReservedRole::Broadcast),
                ],
            ),
            (
                "192.0.2.77/26",
                &[
                    ("192.0.2.64", ReservedRole::Network),
                    ("192.0.2.127", ReservedRole::Broadcast),
                ],
            ),
            (
                "192.0.2.4/30",
                &[
                    ("192.0.2.4", ReservedRole::Network),
                    ("192.0.2.7", ReservedRole::Broadcast),
                ],
            ),
            (
                "0.0.0.0/0",
                &[
                    ("0.0.0.0", ReservedRole::Network),
                    ("255.255.255.255", ReservedRole::Broadcast),
                ],
            ),
            ("192.0.2.4/31", &[]),
            ("192.0.2.4/32", &[]),
            ("2001:db8::b/64", &[("2001:db8::", ReservedRole::Routers)]),
            ("2001:db8::c/126", &[("2001:db8::c", ReservedRole::Routers)]),
            ("::/0", &[("::", ReservedRole::Routers)]),
            ("2001:db8::c/127", &[]),
            ("2001:db8::c/128", &[]),
        ];
        for (subnet, expected) in cases {
            let expected: Vec<_> = expected
                .iter()
                .map(|(text, keeping)| (mk_address(text), *keeping))
                .collect();
            let found: Vec<_> = kept(mk_subnet(subnet)).collect();
            assert_eq!(found, expected, "{subnet}");
            for (address, role) in expected {
                assert_eq!(keeping(mk_subnet(subnet), address), Some(role), "{subnet}");
            }
        }
        for (subnet, address) in [
            ("192.0.2.0/24", "192.0.2.1"),
            ("192.0.2.0/24", "192.0.2.254"),
            ("192.0.2.0/24", "192.0.3.255"),
            ("2001:db8::/64", "2001:db8::ffff:ffff:ffff:ffff"),
            ("2001:db8::/64", "192.0.2.0"),
        ] {
            assert_eq!(
                keeping(mk_subnet(subnet), mk_address(address)),
                None,
                "{address} in {subnet}"
            );
        }
    }

    #[test]
    fn parse_rejects_invalid_or_unrelated_subnets() {
        for (text, expected) in [
            ("192.0.2.0/24", Some("192.0.2.0/24")),
            ("192.0.2.11/24", Some("192.0.2.0/24")),
            ("192.0.3.0/24", None),
            ("2001:db8::/64", None),
            ("192.0.2.0", None),
            ("lan", None),
            ("", None),
        ] {
            assert_eq!(
                parse(text, mk_address("192.0.2.255")),
                expected.map(mk_subnet),
                "{text}"
            );
        }
    }

    #[test]
    fn selects_longest_prefix_with_more_than_two_addresses() {
        let all = [
            "10.0.0.7/8",
            "10.1.2.3/24",
            "10.1.2.255/32",
            "10.1.2.254/31",
            "fe80::1/64",
        ];
        for (subnets, address, expected) in [
            (&all[..], "10.1.2.255", Some("10.1.2.0/24")),
            (&all[..], "10.9.9.9", Some("10.0.0.0/8")),
            (&all[..], "192.0.2.1", None),
            (&all[..], "fe80::", Some("fe80::/64")),
            (&[], "192.0.2.1", None),
        ] {
            let subnets = subnets.iter().map(|text| mk_subnet(text));
            let found = smallest(subnets, mk_address(address));
            assert_eq!(found, expected.map(mk_subnet), "{address}");
        }
    }
}
