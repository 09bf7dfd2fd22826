//! Finds the TCP ports on which another program listens on the VIP itself, as HAProxy does beside keepalived.
//!
//! Such a port works only while the VIP is on an interface, so translating the VIP to the node's address would cut
//! it off.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::time::Time;
use ferrolb_runtime::netfilter::Family;
use socket2::{Domain, Socket, Type};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The state of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";

/// Checks without blocking whether another host accepts connections to given ports of the VIP.
///
/// In a migration, this shows whether HAProxy still serves the VIP on a node whose speaker has fallen silent.
#[derive(Default)]
pub(super) struct Probe {
    sockets: Vec<Socket>,
    next_at: Time,
}

impl Probe {
    /// Replaces the connection attempts if that is due. Returns whether one has succeeded since the last call.
    pub(super) fn poll(&mut self, now: Time, vip: IpAddr, ports: &BTreeSet<u16>) -> bool {
        let is_connected = self.sockets.iter().any(|socket| socket.peer_addr().is_ok());
        if is_connected {
            self.sockets.clear();
        }
        if self.next_at <= now {
            self.next_at = now + PROBE_INTERVAL;
            self.sockets = ports
                .iter()
                .filter_map(|port| connect((vip, *port).into()))
                .collect();
        }
        is_connected
    }
}

fn connect(address: SocketAddr) -> Option<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None).ok()?;
    // After any other error than EINPROGRESS, the socket never gets a peer.
    let _pending = socket.connect(&address.into());
    Some(socket)
}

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
        let wanted = listeners.iter().filter(|listener| is_wanted(listener.ip()));
        wanted.map(SocketAddr::port).collect::<BTreeSet<_>>()
    };
    let on_vip = ports(&|address| address == vip);
    let on_node = ports(&|address| address == node_address || address.is_unspecified());
    &on_vip - &on_node
}

/// The local address in a line of `/proc/net/tcp` or `tcp6`; `None` unless the socket listens.
///
/// A line starts like `0: 0100007F:1F90 00000000:0000 0A`: number, local address, remote address and state.
fn parse(line: &str) -> Option<SocketAddr> {
    let mut columns = line.split_whitespace();
    let (address, port) = columns.nth(1)?.split_once(':')?;
    let state = columns.nth(1)?;
    if state != TCP_LISTEN {
        return None;
    }
    // The address is one or four 32-bit words in host byte order, each as eight hexadecimal digits.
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

    #[test]
    fn probe_counts_an_accepted_connection_once_and_a_refused_one_never() {
        let vip = IpAddr::from([127, 0, 54, 12]);
        let listener = TcpListener::bind((vip, 0)).unwrap();
        let (ports, mut probe) = ([listener.local_addr().unwrap().port()].into(), Probe::default());
        let mut poll = |millis| probe.poll(Time::from_millis(millis), vip, &ports);
        assert!(!poll(0));
        let _accepted = listener.accept().unwrap();
        assert_eq!([500, 1_000].map(&mut poll), [true, false]);
        drop(listener);
        assert_eq!([2_000, 2_500, 4_000].map(poll), [false; 3]);
    }
}
