//! Network interfaces and MAC addresses.

use std::fmt;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::net::address::Family;
use crate::net::subnet;

/// The kernel's interface index. Unlike the name, it never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct IfIndex(pub u32);

/// A 48-bit link-layer address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct MacAddress(pub [u8; 6]);

/// One interface that frames can be sent on: up, with carrier, ARP-capable, not enslaved.
///
/// The speaker's netlink module filters out all other links.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Interface {
    /// The interface index.
    pub index: IfIndex,
    /// The current name.
    pub name: String,
    /// The current link-layer address.
    pub mac: MacAddress,
    /// The addresses of a bond's ports, which appear in ARP replies in `balance-alb` mode.
    pub port_macs: Vec<MacAddress>,
    /// Addresses with their prefix lengths.
    pub addresses: Vec<IpNet>,
    /// The families whose default route leaves by this interface. If several interfaces on one LAN have a default
    /// route, only the one with the lowest metric lists the family.
    pub default_routes: Vec<Family>,
}

/// The known links of one node.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Links<'a> {
    /// The links that can send frames.
    pub usable: &'a [Interface],
    /// The subnets of links that are currently down.
    pub away: &'a [IpNet],
}

impl Interface {
    /// Every source MAC address that the interface's frames may have.
    pub fn macs(&self) -> impl Iterator<Item = MacAddress> {
        self.port_macs.iter().copied().chain([self.mac])
    }

    /// Whether both interfaces have a subnet of this family in common.
    pub fn shares_lan(&self, other: &Self, family: Family) -> bool {
        subnet::of_lans(&self.addresses)
            .filter(|own| Family::of(own.addr()) == family)
            .any(|own| subnet::of_lans(&other.addresses).any(|subnet| subnet == own))
    }

    /// Whether IPv6 is enabled. The kernel assigns at least a link-local address unless IPv6 is disabled or
    /// the MTU is below 1280.
    pub fn has_ipv6(&self) -> bool {
        self.addresses.iter().any(|subnet| subnet.addr().is_ipv6())
    }
}

impl MacAddress {
    /// ff:ff:ff:ff:ff:ff.
    pub const BROADCAST: Self = Self([0xff; 6]);

    /// Whether the address is neither zero nor multicast.
    pub const fn is_unicast(self) -> bool {
        let [first, ..] = self.0;
        first & 1 == 0 && !matches!(self.0, [0, 0, 0, 0, 0, 0])
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
