//! Encodes the packets that the programs send on raw sockets.

use std::net::{IpAddr, SocketAddr};

use pnet_packet::ip::IpNextHeaderProtocol;
use pnet_packet::util;

use super::octets;
use super::program::TCP;

/// The length of an IPv4 header, and of the TCP segment or UDP datagram.
const HEADER_BYTES: u8 = 20;
const IPV4_CHECKSUM_WORD: usize = 5;

/// A TCP segment without data, or a UDP datagram whose payload has the last three fields at the same offsets.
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

    /// The same with a value in the last two bytes, which TCP ignores without the flag URG.
    pub fn encode_with_urgent_pointer(&self, pointer: u16) -> Vec<u8> {
        let (source, destination) = (self.source.ip(), self.destination.ip());
        let (blank, protocol) = (self.transport(0, pointer), IpNextHeaderProtocol(self.protocol));
        let word = if self.protocol == TCP { 8 } else { 3 };
        let checksum = match (source, destination) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                util::ipv4_checksum(&blank, word, &[], &from, &to, protocol)
            }
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                util::ipv6_checksum(&blank, word, &[], &from, &to, protocol)
            }
            _ => 0,
        };
        let (addresses, ttl) = ([octets(source), octets(destination)].concat(), self.ttl);
        let header = |[high, low]: [u8; 2]| {
            let fixed: &[u8] = match source {
                IpAddr::V4(_) => &[
                    0x45,
                    0,
                    0,
                    2 * HEADER_BYTES,
                    0,
                    0,
                    0x40,
                    0,
                    ttl,
                    protocol.0,
                    high,
                    low,
                ],
                IpAddr::V6(_) => &[0x60, 0, 0, 0, 0, HEADER_BYTES, protocol.0, ttl],
            };
            [fixed, &addresses].concat()
        };
        let header = header(util::checksum(&header([0; 2]), IPV4_CHECKSUM_WORD).to_be_bytes());
        [header, self.transport(checksum, pointer)].concat()
    }

    fn transport(&self, checksum: u16, urgent_pointer: u16) -> Vec<u8> {
        let (second_word, tcp_checksum) = match self.protocol {
            TCP => (self.sequence, checksum),
            _ => (u32::from(HEADER_BYTES) << 16 | u32::from(checksum), 0),
        };
        let parts: [&[u8]; 8] = [
            &self.source.port().to_be_bytes(),
            &self.destination.port().to_be_bytes(),
            &second_word.to_be_bytes(),
            &self.acknowledgment.to_be_bytes(),
            &[(HEADER_BYTES / 4) << 4, self.flags],
            &self.window.to_be_bytes(),
            &tcp_checksum.to_be_bytes(),
            &urgent_pointer.to_be_bytes(),
        ];
        parts.concat()
    }
}
