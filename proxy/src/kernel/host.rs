//! Reads the node's interfaces and settings.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::{fs, io};

use ferrolb_core::net::address::Family;
use ferrolb_runtime::forwarding;
use ipnet::IpNet;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

use crate::backend::{CILIUM_INTERFACE, Network, SlaacAddress};
use crate::steering::{Interface, dummy_address};

/// The interfaces that reveal Cilium, and Calico in eBPF mode.
const EBPF_INTERFACES: [&str; 2] = [CILIUM_INTERFACE, "bpfin.cali"];

/// A file that exists once the IPVS module is loaded.
const IPVS: &str = "/proc/net/ip_vs";

/// The list of IPv6 addresses with their flags, which `getifaddrs` omits.
const IPV6_ADDRESSES: &str = "/proc/net/if_inet6";

/// The sysctl that lets conntrack pick up a TCP connection without having seen its handshake.
const TCP_LOOSE: &str = "/proc/sys/net/netfilter/nf_conntrack_tcp_loose";

pub(super) fn discover(family: Family) -> io::Result<Network> {
    let entries: Vec<InterfaceAddress> = getifaddrs()?.collect();
    let mut interfaces = BTreeMap::new();
    for entry in entries.iter().filter(|entry| is_ethernet(entry.flags)) {
        if let Some(link) = entry.address.as_ref().and_then(SockaddrStorage::as_link_addr) {
            let interface = Interface {
                name: entry.interface_name.clone(),
                index: link.ifindex() as u32,
                has_carrier: entry.flags.contains(InterfaceFlags::IFF_LOWER_UP),
                addresses: Vec::new(),
            };
            interfaces.insert(entry.interface_name.as_str(), interface);
        }
    }
    for entry in &entries {
        // An IPv4 address may have a label such as `eth0:1`.
        let name = entry.interface_name.split(':').next().unwrap_or_default();
        let address = subnet(entry).filter(|address| Family::of(address.addr()) == family);
        if let Some(interface) = interfaces.get_mut(name) {
            interface.addresses.extend(address);
        }
    }
    let mut names = entries.iter().map(|entry| &entry.interface_name);
    let interfaces = Vec::from_iter(interfaces.into_values().filter(|link| !link.addresses.is_empty()));
    let is_forwarding_off = |link: &&Interface| {
        let is_subnet = |net: &IpNet| net.prefix_len() < net.max_prefix_len();
        link.addresses.iter().any(is_subnet)
            && forwarding::disabled_by(family == Family::V6, &link.name).is_some()
    };
    let network = Network {
        not_forwarding: interfaces
            .iter()
            .filter(is_forwarding_off)
            .map(|link| link.index)
            .collect(),
        interfaces,
        slaac: match family {
            Family::V4 => Vec::new(),
            Family::V6 => fs::read_to_string(IPV6_ADDRESSES)
                .unwrap_or_default()
                .lines()
                .filter_map(slaac)
                .collect(),
        },
        ebpf_interface: names
            .find(|name| EBPF_INTERFACES.contains(&name.as_str()))
            .cloned(),
        ..Network::default()
    };
    Ok(refresh(family, network))
}

/// Rereads what can change without a netlink notification. That includes the default route, which can expire in IPv6.
pub(super) fn refresh(family: Family, known: Network) -> Network {
    Network {
        // The dummy address stands for an arbitrary remote host, so its route is the default route.
        default_source: source_for(dummy_address(family)).ok(),
        is_tracking_loose: !fs::read_to_string(TCP_LOOSE).is_ok_and(|value| value.trim() == "0"),
        has_ipvs: fs::exists(IPVS).unwrap_or(true),
        ..known
    }
}

/// Parses a line of [`IPV6_ADDRESSES`]. Returns `None` unless it is a stable SLAAC address.
fn slaac(line: &str) -> Option<SlaacAddress> {
    // The columns are the address, interface index, prefix length, scope and flags, all in hexadecimal.
    let column = |index| {
        let text = line.split_whitespace().nth(index)?;
        u128::from_str_radix(text, 16).ok()
    };
    let address = Ipv6Addr::from_bits(column(0)?);
    let prefix_length = column(2)?;
    let flags = column(4)? as u32;
    let excluded_flags = libc::IFA_F_PERMANENT | libc::IFA_F_TEMPORARY | libc::IFA_F_TENTATIVE;
    if prefix_length != 64 || flags & excluded_flags != 0 {
        return None;
    }
    Some(SlaacAddress {
        address: address.into(),
        is_preferred: flags & libc::IFA_F_DEPRECATED == 0,
    })
}

/// The source address of the route to `destination`. Connecting a UDP socket looks the route up, and sends nothing.
fn source_for(destination: IpAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind(if destination.is_ipv4() {
        "0.0.0.0:0"
    } else {
        "[::]:0"
    })?;
    socket.connect((destination, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// Whether the node has a usable route to `destination`. `EINVAL` comes from a blackhole route, as Calico has for the
/// addresses of a node's former pods.
pub(super) fn has_route(destination: IpAddr) -> bool {
    let error = source_for(destination)
        .err()
        .and_then(|error| error.raw_os_error());
    !matches!(error, Some(libc::EINVAL | libc::EHOSTUNREACH | libc::ENETUNREACH))
}

fn is_ethernet(flags: InterfaceFlags) -> bool {
    flags.contains(InterfaceFlags::IFF_BROADCAST) && !flags.contains(InterfaceFlags::IFF_NOARP)
}

/// An entry's IP address with its prefix length, unless it is an IPv6 link-local address.
fn subnet(entry: &InterfaceAddress) -> Option<IpNet> {
    let address = entry.address.and_then(ip)?;
    if matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()) {
        return None;
    }
    let netmask = entry.netmask.and_then(ip)?;
    IpNet::with_netmask(address, netmask).ok()
}

fn ip(address: SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|address| address.ip().into());
    v4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
}
