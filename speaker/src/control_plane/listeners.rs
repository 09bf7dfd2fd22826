//! Finds the TCP ports that work only while the VIP is on an interface, such as HAProxy's beside keepalived.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

use ferrolb_runtime::netfilter::Family;

/// The ports on which a program listens on the VIP, and none on the node's address.
pub(super) fn only_on(vip: IpAddr, node_address: IpAddr) -> BTreeSet<u16> {
    let files = ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .flat_map(File::open);
    // The kernel lists the listeners first.
    let listeners = files.flat_map(|file| {
        BufReader::new(file)
            .lines()
            .skip(1)
            .map_while(|line| parse(&line.ok()?))
    });
    let listeners: Vec<_> = listeners.collect();
    let ports = |is_wanted: &dyn Fn(IpAddr) -> bool| {
        let wanted = listeners.iter().filter(|it| is_wanted(it.ip()));
        wanted.map(SocketAddr::port).collect::<BTreeSet<_>>()
    };
    &ports(&|address| address == vip) - &ports(&|address| address == node_address || address.is_unspecified())
}

/// The address of a listening socket. Its 32-bit words are in host byte order.
fn parse(line: &str) -> Option<SocketAddr> {
    let mut columns = line.split_whitespace();
    let (address, port) = columns.nth(1)?.split_once(':')?;
    columns.nth(1).filter(|state| *state == "0A")?;
    let words = (0..4).map_while(|word| u32::from_str_radix(address.get(word * 8..word * 8 + 8)?, 16).ok());
    let bytes: Vec<_> = words.flat_map(u32::to_ne_bytes).collect();
    let address = Family::V6
        .address(&bytes)
        .or_else(|| Family::V4.address(&bytes))?;
    Some(SocketAddr::new(
        address.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn finds_a_port_unless_the_nodes_address_has_it_too() {
        let [vip, own] = [[127, 0, 54, 10], [127, 0, 54, 11]].map(IpAddr::from);
        let listener = TcpListener::bind((vip, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        assert_eq!(only_on(vip, own), [port].into());
        let _other = TcpListener::bind((own, port)).unwrap();
        assert_eq!(only_on(vip, own), [].into());
    }
}
