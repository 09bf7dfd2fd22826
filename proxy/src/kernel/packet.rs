//! Encodes path probes and sends them on a raw socket.
//!
//! The fields that rules read have the same offsets in a TCP header and in a UDP header with its payload.

use std::io;
use std::net::{IpAddr, SocketAddr};

use ferrolb_core::net::address::Family;
use pnet_packet::ip::IpNextHeaderProtocol;
use pnet_packet::util;
use socket2::{Domain, Socket, Type};

use super::field::octets;
use crate::backend::SendError;
use crate::plan::node_id;
use crate::probe::{Probe, ProbeKind};
use crate::ruleset::Phase;
use crate::steering::Protocol;

/// The sequence number of every probe. The endpoint's reply acknowledges it.
pub(super) const SEQUENCE: u32 = 0xfe22_01b0;

/// The position of the sender's ID: TCP's acknowledgment number.
pub(super) const SENDER_OFFSET: u32 = 8;

/// The position of the [`ProbeKind`]: TCP's window.
pub(super) const KIND_OFFSET: u32 = 14;

pub(super) const SYN: u8 = 0x02;
pub(super) const ACK: u8 = 0x10;

/// The length of an IPv4 header, and of a probe's TCP segment or UDP datagram.
const HEADER_BYTES: u8 = 20;

pub(super) struct Sender(io::Result<Socket>);

impl Sender {
    pub(super) fn open(family: Family) -> Self {
        let domain = match family {
            Family::V4 => Domain::IPV4,
            Family::V6 => Domain::IPV6,
        };
        Self(Socket::new(
            domain,
            Type::RAW.nonblocking(),
            Some(libc::IPPROTO_RAW.into()),
        ))
    }

    /// With a header of our own, the kernel takes the socket address as the next hop.
    pub(super) fn send(&self, probe: &Probe, node: IpAddr) -> Result<(), SendError> {
        let socket = self.0.as_ref().map_err(|_| SendError::Forbidden)?;
        match socket.send_to(&encode(probe, node), &SocketAddr::new(probe.via, 0).into()) {
            Ok(_) => Ok(()),
            Err(error) if error.raw_os_error() == Some(libc::EPERM) => Err(SendError::Filtered),
            Err(_) => Err(SendError::Other),
        }
    }
}

/// The kernel fills in the checksum of an IPv4 header.
fn encode(probe: &Probe, node: IpAddr) -> Vec<u8> {
    let (protocol, ttl) = (probe.protocol as u8, Phase::Probe as u8);
    let header: &[u8] = match probe.via {
        IpAddr::V4(_) => &[0x45, 0, 0, 2 * HEADER_BYTES, 0, 0, 0x40, 0, ttl, protocol, 0, 0],
        IpAddr::V6(_) => &[0x60, 0, 0, 0, 0, HEADER_BYTES, protocol, ttl],
    };
    let (source, destination) = (probe.source.ip(), probe.destination.ip());
    let (checksum_word, protocol) = match probe.protocol {
        Protocol::Tcp => (8, IpNextHeaderProtocol(protocol)),
        Protocol::Udp => (3, IpNextHeaderProtocol(protocol)),
    };
    let blank = transport(probe, node, 0);
    let checksum = match (source, destination) {
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            util::ipv4_checksum(&blank, checksum_word, &[], &from, &to, protocol)
        }
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            util::ipv6_checksum(&blank, checksum_word, &[], &from, &to, protocol)
        }
        _ => 0,
    };
    [
        header,
        &octets(source),
        &octets(destination),
        &transport(probe, node, checksum),
    ]
    .concat()
}

fn transport(probe: &Probe, node: IpAddr, checksum: u16) -> Vec<u8> {
    let (flags, sequence) = match probe.kind {
        ProbeKind::Ack => (ACK, SEQUENCE + 1),
        _ => (SYN, SEQUENCE),
    };
    let (second_word, tcp_checksum) = match probe.protocol {
        Protocol::Tcp => (sequence, checksum),
        Protocol::Udp => (u32::from(HEADER_BYTES) << 16 | u32::from(checksum), 0),
    };
    let parts: [&[u8]; 8] = [
        &probe.source.port().to_be_bytes(),
        &probe.destination.port().to_be_bytes(),
        &second_word.to_be_bytes(),
        &node_id(node).to_be_bytes(),
        &[(HEADER_BYTES / 4) << 4, flags],
        &(probe.kind as u16).to_be_bytes(),
        &tcp_checksum.to_be_bytes(),
        &[0, 0],
    ];
    parts.concat()
}
