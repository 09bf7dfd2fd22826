//! Encodes path probes and notices, and sends them on a raw socket.
//!
//! A *probe* imitates a client's packet to test whether it gets through. A *notice* tells a peer that a flow is on
//! this node. The nftables rules recognize both by their TTL, which encodes a [`Phase`], and read further values from
//! TCP header fields. A UDP packet has those values at the same offsets, in its payload.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;

use ferrolb_core::net::address::Family;
use ferrolb_runtime::netfilter::packet::Packet;
use ferrolb_runtime::netfilter::program::{ACK, SYN};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, MsgFlags, sendto};
use socket2::{Domain, Socket, Type};

use crate::backend::SendError;
use crate::backend::probe::{Probe, ProbeKind};
use crate::rules::{NOTICE_TAG, Phase};
use crate::steering::Flow;
use crate::steering::ids::node_id;

/// The sequence number of every probe. The endpoint's reply acknowledges it.
pub(super) const SEQUENCE: u32 = 0xfe22_01b0;

/// The position of the sender's ID: TCP's acknowledgment number.
pub(super) const SENDER_OFFSET: u32 = 8;

/// The position of the [`ProbeKind`]: TCP's window.
pub(super) const KIND_OFFSET: u32 = 14;

/// The position of the number that tells the rules which endpoint a probe goes to: TCP's urgent pointer.
pub(super) const TARGET_OFFSET: u32 = 18;

pub(super) struct Sender {
    /// The raw IP socket. Opening it fails without the capability NET_RAW.
    raw: io::Result<Socket>,
    /// A packet socket that receives nothing, and the address of the loopback interface.
    loopback: Option<(Socket, LinkAddr)>,
}

impl Sender {
    pub(super) fn open(family: Family) -> Self {
        let domain = match family {
            Family::V4 => Domain::IPV4,
            Family::V6 => Domain::IPV6,
        };
        let raw = Type::RAW.nonblocking();
        let entries = getifaddrs().into_iter().flatten();
        let mut loopback = entries.filter(|entry| entry.flags.contains(InterfaceFlags::IFF_LOOPBACK));
        let address = loopback.find_map(|entry| entry.address?.as_link_addr().copied());
        Self {
            raw: Socket::new(domain, raw, Some(libc::IPPROTO_RAW.into())),
            loopback: Socket::new(Domain::PACKET, raw, None).ok().zip(address),
        }
    }

    /// Sends a probe. `node` is this node's address, and `target` is the number of the probe's endpoint, if it has one.
    pub(super) fn send(&self, probe: &Probe, node: IpAddr, target: u16) -> Result<(), SendError> {
        if probe.via == node {
            // A probe normally goes to the peer `via`, which sends it back. This one uses no peer, so it starts as
            // if it had just come back.
            return self.inject(&encode(probe, node, Phase::Returned, target), node);
        }
        self.send_via(&encode(probe, node, Phase::Probe, target), probe.via)
    }

    /// Sends a notice about a flow to a peer.
    pub(super) fn notify(&self, Flow { frontend, client }: Flow, peer: IpAddr) -> Result<(), SendError> {
        let packet = Packet {
            source: client,
            destination: SocketAddr::new(frontend.vip, frontend.port),
            protocol: frontend.protocol as u8,
            ttl: Phase::Notice as u8,
            sequence: SEQUENCE,
            acknowledgment: NOTICE_TAG,
            flags: SYN,
            window: 0,
        };
        self.send_via(&packet.encode(), peer)
    }

    /// Sends a packet through `peer`. The packet has its own IP header, so the socket address is only the next hop.
    fn send_via(&self, packet: &[u8], peer: IpAddr) -> Result<(), SendError> {
        let socket = self.raw.as_ref().map_err(|_| SendError::Forbidden)?;
        match socket.send_to(packet, &SocketAddr::new(peer, 0).into()) {
            Ok(_) => Ok(()),
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => Err(SendError::Filtered),
            Err(_) => Err(SendError::Other),
        }
    }

    /// Feeds a packet into this node's own network stack. A frame on the loopback interface skips the output hook,
    /// and is routed like one from outside.
    fn inject(&self, packet: &[u8], node: IpAddr) -> Result<(), SendError> {
        let (socket, address) = self.loopback.as_ref().ok_or(SendError::Forbidden)?;
        let ether_type = if node.is_ipv4() {
            libc::ETH_P_IP
        } else {
            libc::ETH_P_IPV6
        } as u16;
        // Both MAC addresses are zero.
        let frame = [&[0; 12], ether_type.to_be_bytes().as_slice(), packet].concat();
        let sent = sendto(socket.as_raw_fd(), &frame, address, MsgFlags::empty());
        sent.map(drop).map_err(|_| SendError::Other)
    }
}

fn encode(probe: &Probe, node: IpAddr, phase: Phase, target: u16) -> Vec<u8> {
    let (flags, sequence) = match probe.kind {
        ProbeKind::Ack => (ACK, SEQUENCE + 1),
        _ => (SYN, SEQUENCE),
    };
    let packet = Packet {
        source: probe.source,
        destination: probe.destination,
        protocol: probe.protocol as u8,
        ttl: phase as u8,
        sequence,
        acknowledgment: node_id(node),
        flags,
        window: probe.kind as u16,
    };
    packet.encode_with_urgent_pointer(target)
}
