//! Encodes the TCP and UDP packets that the proxy and the control plane VIP send on raw sockets.
//!
//! `core/src/wire/tcp.rs` builds the address check's segments. Neither crate may depend on the other, so both leave
//! the TCP header's layout and checksum to `pnet_packet`.

use std::net::{IpAddr, SocketAddr};

use pnet_packet::ip::IpNextHeaderProtocol;
use pnet_packet::tcp::MutableTcpPacket;
use pnet_packet::udp::MutableUdpPacket;
use pnet_packet::{Packet as _, util};

use super::octets;
use super::program::TCP;

const IPV4_HEADER_BYTES: u16 = 20;
/// The length of the TCP segment, or of the UDP datagram with its payload.
const TRANSPORT_BYTES: u16 = 20;
const DONT_FRAGMENT: u16 = 0x4000;

// The position of each header's checksum, in 16-bit words.
const IPV4_CHECKSUM_WORD: usize = 5;
const TCP_CHECKSUM_WORD: usize = 8;
const UDP_CHECKSUM_WORD: usize = 3;

/// A TCP segment without data, or a UDP datagram of the same length.
///
/// The datagram has no `sequence`. Its payload carries `acknowledgment`, `flags` and `window` at their offsets in a
/// TCP header, so that nftables rules can read both protocols alike.
#[derive(Clone, Copy, Debug)]
pub struct Packet {
    pub source: SocketAddr,
    pub destination: SocketAddr,
    pub protocol: u8,
    pub ttl: u8,
    pub sequence: u32,
    pub acknowledgment: u32,
    pub flags: u8,
    pub window: u16,
}

impl Packet {
    /// The packet with its IP header.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with_urgent_pointer(0)
    }

    /// Like [`Self::encode`], with a value in the last two bytes. They are TCP's urgent pointer, which receivers
    /// ignore without the URG flag.
    pub fn encode_with_urgent_pointer(&self, pointer: u16) -> Vec<u8> {
        let mut packet = if self.source.is_ipv4() {
            let checksum = util::checksum(&self.ipv4_header(0), IPV4_CHECKSUM_WORD);
            self.ipv4_header(checksum)
        } else {
            self.ipv6_header()
        };
        packet.extend(self.transport(pointer));
        packet
    }

    fn ipv4_header(&self, checksum: u16) -> Vec<u8> {
        let fields: [&[u8]; 8] = [
            &[0x45, 0], // Version 4, a header of five words, and no DSCP.
            &(IPV4_HEADER_BYTES + TRANSPORT_BYTES).to_be_bytes(),
            &[0, 0], // Identification.
            &DONT_FRAGMENT.to_be_bytes(),
            &[self.ttl, self.protocol],
            &checksum.to_be_bytes(),
            &octets(self.source.ip()),
            &octets(self.destination.ip()),
        ];
        fields.concat()
    }

    fn ipv6_header(&self) -> Vec<u8> {
        let fields: [&[u8]; 5] = [
            &[0x60, 0, 0, 0], // Version 6, and no traffic class or flow label.
            &TRANSPORT_BYTES.to_be_bytes(),
            &[self.protocol, self.ttl],
            &octets(self.source.ip()),
            &octets(self.destination.ip()),
        ];
        fields.concat()
    }

    /// The TCP segment or UDP datagram, with its checksum.
    fn transport(&self, urgent_pointer: u16) -> [u8; TRANSPORT_BYTES as usize] {
        let mut bytes = [0; TRANSPORT_BYTES as usize];
        let mut tcp = MutableTcpPacket::new(&mut bytes).expect("the buffer fits a TCP header");
        tcp.set_source(self.source.port());
        tcp.set_destination(self.destination.port());
        tcp.set_acknowledgement(self.acknowledgment);
        tcp.set_data_offset(TRANSPORT_BYTES as u8 / 4);
        tcp.set_flags(self.flags);
        tcp.set_window(self.window);
        tcp.set_urgent_ptr(urgent_pointer);
        if self.protocol == TCP {
            tcp.set_sequence(self.sequence);
            tcp.set_checksum(self.transport_checksum(tcp.packet(), TCP_CHECKSUM_WORD));
        } else {
            // UDP's length and checksum take the place of the sequence number.
            let mut udp = MutableUdpPacket::new(&mut bytes).expect("the buffer fits a UDP header");
            udp.set_length(TRANSPORT_BYTES);
            udp.set_checksum(self.transport_checksum(udp.packet(), UDP_CHECKSUM_WORD));
        }
        bytes
    }

    /// The checksum of the pseudo header and `bytes`, without the 16-bit word at index `skip`.
    fn transport_checksum(&self, bytes: &[u8], skip: usize) -> u16 {
        let protocol = IpNextHeaderProtocol(self.protocol);
        match (self.source.ip(), self.destination.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => util::ipv4_checksum(bytes, skip, &[], &from, &to, protocol),
            (IpAddr::V6(from), IpAddr::V6(to)) => util::ipv6_checksum(bytes, skip, &[], &from, &to, protocol),
            _ => 0,
        }
    }
}
