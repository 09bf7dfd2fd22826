//! Inputs for tests and fuzzing. Prefix `N` is `2001:db8:N::/64`, and router `N` is `fe80::N`.

use std::net::Ipv6Addr;

use ferrolb_core::net::interface::{IfIndex, Interface, MacAddress};
use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::wire::ipv6::ALL_NODES;

use super::wire::frame;

pub(super) const ETH0: IfIndex = IfIndex(2);

pub(super) fn eth0() -> Interface {
    Interface {
        index: ETH0,
        name: "eth0".to_owned(),
        mac: MacAddress([2, 0, 0, 0, 0, 9]),
        port_macs: Vec::new(),
        addresses: Vec::new(),
        default_routes: Vec::new(),
    }
}

fn network(number: u16) -> Ipv6Addr {
    Ipv6Addr::new(0x2001, 0xdb8, number, 0, 0, 0, 0, 0)
}

pub(super) fn prefix(number: u16) -> Prefix {
    Prefix::of(network(number).into()).expect("a global address")
}

/// An advertisement without its checksum. Each prefix comes with its lifetime.
pub(super) fn message(router_lifetime: u16, prefixes: &[(u16, u32)]) -> Vec<u8> {
    let mut message = vec![134, 0, 0, 0, 64, 0];
    message.extend(router_lifetime.to_be_bytes());
    message.extend([0; 8]);
    for (number, lifetime) in prefixes {
        message.extend(
            [
                [3, 4, 64, 0xc0],
                lifetime.to_be_bytes(),
                lifetime.to_be_bytes(),
                [0; 4],
            ]
            .concat(),
        );
        message.extend(network(*number).octets());
    }
    message
}

pub(super) fn sent_by(router: u16, message: Vec<u8>) -> Vec<u8> {
    let source = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, router);
    frame(MacAddress([2, 0, 0, 0, 0, 1]), source, ALL_NODES, message)
}
