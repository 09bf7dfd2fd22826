//! Asks the kernel how it would route a packet, which takes all rules and tables into account. Nothing is sent.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::IfIndex;
use rtnetlink::packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::sys::Socket;
use rtnetlink::sys::protocols::NETLINK_ROUTE;

/// Whether the node can route to the dummy address of RFC 7600, or to the discard prefix of RFC 6666.
///
/// The protocol thread calls this, so it avoids netlink, which can wait for a kernel lock.
pub(crate) fn has_default(family: Family) -> bool {
    let (any, foreign): (IpAddr, IpAddr) = match family {
        Family::V4 => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 0, 8).into()),
        Family::V6 => (
            Ipv6Addr::UNSPECIFIED.into(),
            Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1).into(),
        ),
    };
    UdpSocket::bind((any, 0)).is_ok_and(|socket| socket.connect((foreign, 9)).is_ok())
}

/// Like `ip route get`. The kernel replies within the system call.
pub(crate) fn outgoing_link(from: IpAddr, to: IpAddr) -> Option<IfIndex> {
    let mut route = RouteMessage::default();
    (
        route.header.address_family,
        route.header.destination_prefix_length,
    ) = match to {
        IpAddr::V4(_) => (AddressFamily::Inet, 32),
        IpAddr::V6(_) => (AddressFamily::Inet6, 128),
    };
    route.header.source_prefix_length = route.header.destination_prefix_length;
    route.attributes = vec![
        RouteAttribute::Source(from.into()),
        RouteAttribute::Destination(to.into()),
    ];
    let mut request = NetlinkMessage::from(RouteNetlinkMessage::GetRoute(route));
    request.header.flags = NLM_F_REQUEST;
    request.finalize();
    let (mut bytes, mut reply) = (vec![0; request.buffer_len()], Vec::with_capacity(1024));
    request.serialize(&mut bytes);
    let socket = Socket::new(NETLINK_ROUTE).ok()?;
    socket.send(&bytes, 0).ok()?;
    socket.recv(&mut reply, libc::MSG_DONTWAIT).ok()?;
    let NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewRoute(route)) =
        NetlinkMessage::deserialize(&reply).ok()?.payload
    else {
        return None;
    };
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(IfIndex(*index)),
        _ => None,
    })
}
