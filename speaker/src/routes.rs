//! Asks the kernel how it would route a packet, which takes all rules and tables into account. Nothing is sent.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::IfIndex;
use rtnetlink::packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::sys::Socket;
use rtnetlink::sys::protocols::NETLINK_ROUTE;

/// Whether the node has a default route for this family, in any table.
///
/// The protocol thread calls this, so it avoids netlink, which can wait for a kernel lock.
pub(crate) fn has_default(family: Family) -> bool {
    let Ok(socket) = UdpSocket::bind((unspecified(family), 0)) else {
        return false;
    };
    // Connecting a UDP socket only looks up the route, so the port does not matter.
    socket.connect((remote_destination(family), 9)).is_ok()
}

/// The link of the default route that the kernel uses for this family.
pub(crate) fn default_link(family: Family) -> Option<IfIndex> {
    outgoing_link(unspecified(family), remote_destination(family))
}

fn unspecified(family: Family) -> IpAddr {
    match family {
        Family::V4 => Ipv4Addr::UNSPECIFIED.into(),
        Family::V6 => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// An address that only a default route leads to: the dummy address of RFC 7600, or one in the discard prefix
/// of RFC 6666.
fn remote_destination(family: Family) -> IpAddr {
    match family {
        Family::V4 => Ipv4Addr::new(192, 0, 0, 8).into(),
        Family::V6 => Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1).into(),
    }
}

/// The link by which a packet would leave, like `ip route get`.
pub(crate) fn outgoing_link(from: IpAddr, to: IpAddr) -> Option<IfIndex> {
    let mut route = RouteMessage::default();
    let (family, prefix_length) = match to {
        IpAddr::V4(_) => (AddressFamily::Inet, 32),
        IpAddr::V6(_) => (AddressFamily::Inet6, 128),
    };
    route.header.address_family = family;
    route.header.destination_prefix_length = prefix_length;
    route.header.source_prefix_length = prefix_length;
    route.attributes = vec![
        RouteAttribute::Source(from.into()),
        RouteAttribute::Destination(to.into()),
    ];
    let mut request = NetlinkMessage::from(RouteNetlinkMessage::GetRoute(route));
    request.header.flags = NLM_F_REQUEST;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    let socket = Socket::new(NETLINK_ROUTE).ok()?;
    socket.send(&bytes, 0).ok()?;
    // The kernel has queued its reply by the time `send` returns.
    let mut reply = Vec::with_capacity(1024);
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
