//! A routing netlink socket. The kernel handles a request within the system call, so nothing here waits.

use std::io;
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use netlink_packet_core::{
    DefaultNla, Emitable, NLA_F_NESTED, NLM_F_CREATE, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer,
    NetlinkHeader, NlasIterator,
};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::link::LinkHeader;
use netlink_packet_route::neighbour::{
    NeighbourAttribute, NeighbourFlags, NeighbourHeader, NeighbourMessage, NeighbourState,
};

/// The largest datagram that the kernel sends.
const RECEIVE_BYTES: usize = 32 * 1024;

const IFLA_XDP_ATTACHED: u16 = 2;
const XDP_ATTACHED_NONE: u8 = 0;
const IFLA_INET_CONF: u16 = 1;
const IPV4_DEVCONF_SRC_VMARK: u16 = 24;

pub(super) struct Socket(netlink_sys::Socket);

impl Socket {
    pub(super) fn open() -> io::Result<Self> {
        let socket = netlink_sys::Socket::new(netlink_sys::protocols::NETLINK_ROUTE)?;
        socket.set_non_blocking(true)?;
        // The kernel then filters dumps by the request's header.
        socket.set_netlink_get_strict_chk(true)?;
        Ok(Self(socket))
    }

    /// Sends a request, and returns the payloads of the replies.
    pub(super) fn request(&self, kind: u16, flags: u16, payload: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let mut header = NetlinkHeader::default();
        header.message_type = kind;
        header.flags = NLM_F_REQUEST | flags;
        header.length = (header.buffer_len() + payload.len()) as u32;
        self.0.send(&[&encode(&header), payload].concat(), 0)?;
        let mut replies = Vec::new();
        let mut datagram = Vec::with_capacity(RECEIVE_BYTES);
        loop {
            datagram.clear();
            match self.0.recv(&mut datagram, 0) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(replies),
                received => received?,
            };
            let mut rest = datagram.as_slice();
            while let Ok(frame) = NetlinkBuffer::new_checked(rest) {
                match (frame.message_type(), frame.payload().first_chunk()) {
                    (NLMSG_ERROR, Some(code)) => {
                        return Err(io::Error::from_raw_os_error(-i32::from_ne_bytes(*code)));
                    }
                    (NLMSG_DONE, _) => {}
                    _ => replies.push(frame.payload().to_vec()),
                }
                rest = rest
                    .get(frame.length().next_multiple_of(4) as usize..)
                    .unwrap_or_default();
            }
        }
    }

    /// Returns whether the kernel has a neighbor's MAC address. If the entry is missing or stale, this also triggers
    /// ARP or NDP, as a packet to the neighbor would.
    pub(super) fn resolve(&self, link: u32, address: IpAddr) -> bool {
        use NeighbourState::{Failed, Incomplete, Stale};

        let mut message = neighbor(link, address);
        let state = self.neighbor_state(&message);
        let is_resolved = !matches!(state, Failed | Incomplete | NeighbourState::None);
        if !is_resolved || state == Stale {
            message.header.flags = NeighbourFlags::Use;
            // After a failure, the neighbor stays unresolved.
            let _ = self.request(libc::RTM_NEWNEIGH, NLM_F_CREATE, &encode(&message));
        }
        is_resolved
    }

    /// Whether packets are waiting for a neighbor's MAC address. The state FAILED does not count, because such an
    /// entry remains after the route has changed.
    pub(super) fn is_resolving(&self, link: u32, address: IpAddr) -> bool {
        self.neighbor_state(&neighbor(link, address)) == NeighbourState::Incomplete
    }

    fn neighbor_state(&self, neighbor: &NeighbourMessage) -> NeighbourState {
        let replies = self
            .request(libc::RTM_GETNEIGH, 0, &encode(neighbor))
            .unwrap_or_default();
        let header = replies
            .first()
            .and_then(|reply| NeighbourHeader::parse(reply).ok());
        header.map_or(NeighbourState::Failed, |header| header.state)
    }

    /// Whether an XDP program is attached to an interface.
    pub(super) fn has_xdp(&self, link: u32) -> bool {
        let header = encode(&LinkHeader {
            index: link,
            ..LinkHeader::default()
        });
        let replies = self.request(libc::RTM_GETLINK, 0, &header).unwrap_or_default();
        let mode = replies.first().and_then(|reply| {
            let xdp = find_attribute(reply.get(header.len()..)?, libc::IFLA_XDP)?;
            find_attribute(&xdp, IFLA_XDP_ATTACHED)
        });
        mode.is_some_and(|mode| mode != [XDP_ATTACHED_NONE])
    }

    /// Sets an interface's sysctl `src_valid_mark` by netlink, because a container's `/proc/sys` is read-only.
    /// The attributes are encoded here, because `netlink_packet_route` cannot encode the value zero.
    pub(super) fn set_source_marks(&self, link: &str, is_on: bool) -> io::Result<()> {
        let attribute = |kind: u16, value: Vec<u8>| encode(&DefaultNla::new(kind, value));
        let setting = attribute(IPV4_DEVCONF_SRC_VMARK, u32::from(is_on).to_ne_bytes().into());
        let settings = attribute(IFLA_INET_CONF | NLA_F_NESTED, setting);
        let ipv4 = attribute(libc::AF_INET as u16 | NLA_F_NESTED, settings);
        let parts = [
            encode(&LinkHeader::default()),
            attribute(libc::IFLA_IFNAME, format!("{link}\0").into()),
            attribute(libc::IFLA_AF_SPEC | NLA_F_NESTED, ipv4),
        ];
        self.request(libc::RTM_SETLINK, 0, &parts.concat()).map(drop)
    }
}

fn neighbor(link: u32, address: IpAddr) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = address_family(Family::of(address));
    message.header.ifindex = link;
    message
        .attributes
        .push(NeighbourAttribute::Destination(address.into()));
    message
}

/// The value of the first netlink attribute of this kind.
pub(super) fn find_attribute(attributes: &[u8], kind: u16) -> Option<Vec<u8>> {
    let mut attributes = NlasIterator::new(attributes).map_while(Result::ok);
    let found = attributes.find(|attribute| attribute.kind() == kind)?;
    Some(found.value().to_vec())
}

pub(super) fn encode(message: &impl Emitable) -> Vec<u8> {
    let mut bytes = vec![0; message.buffer_len()];
    message.emit(&mut bytes);
    bytes
}

pub(super) const fn address_family(family: Family) -> AddressFamily {
    match family {
        Family::V4 => AddressFamily::Inet,
        Family::V6 => AddressFamily::Inet6,
    }
}
