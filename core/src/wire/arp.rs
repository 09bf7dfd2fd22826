//! ARP for IPv4 over Ethernet (RFC 826, RFC 5227).

use std::net::Ipv4Addr;

use pnet_packet::arp::{ArpHardwareTypes, ArpOperations, MutableArpPacket};
use pnet_packet::ethernet::EtherTypes;

use crate::net::interface::MacAddress;
use crate::wire::ethernet::{self, ETHER_TYPE_ARP, HEADER_LENGTH};
use crate::wire::{DropReason, Frame};

/// Outgoing ARP frames are padded to the Ethernet minimum.
pub const FRAME_LENGTH: usize = 60;

/// The length of an ARP packet for IPv4 over Ethernet.
const PACKET_LENGTH: usize = 28;

/// Hardware type 1 (Ethernet), protocol type 0x0800 (IPv4), address lengths 6 and 4.
const FORMAT: [u8; 6] = [0x00, 0x01, 0x08, 0x00, 6, 4];

/// A received ARP packet, or one to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ArpPacket {
    /// Request or reply.
    pub operation: Operation,
    /// Sender hardware address.
    pub sender_mac: MacAddress,
    /// Sender protocol address; unspecified in a probe.
    pub sender_ip: Ipv4Addr,
    /// Target hardware address; ignored in a request.
    pub target_mac: MacAddress,
    /// Target protocol address.
    pub target_ip: Ipv4Addr,
}

/// The ARP opcode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Operation {
    /// Requests the target's MAC address.
    Request,
    /// Provides the sender's MAC address.
    Reply,
}

impl ArpPacket {
    /// Parses an Ethernet payload. Padding is ignored up to the standard MTU.
    pub fn parse(payload: &[u8]) -> Result<Self, DropReason> {
        if payload.len() > ethernet::MTU {
            return Err(DropReason::Oversized);
        }
        let mut rest = payload.get(..PACKET_LENGTH).ok_or(DropReason::Truncated)?;
        if take(&mut rest)? != FORMAT {
            return Err(DropReason::ArpFormat);
        }
        let operation = match u16::from_be_bytes(take(&mut rest)?) {
            1 => Operation::Request,
            2 => Operation::Reply,
            _ => return Err(DropReason::ArpOperation),
        };
        let sender_mac = MacAddress(take(&mut rest)?);
        let sender_ip = Ipv4Addr::from(take::<4>(&mut rest)?);
        let target_mac = MacAddress(take(&mut rest)?);
        let target_ip = Ipv4Addr::from(take::<4>(&mut rest)?);
        if !sender_mac.is_unicast() {
            return Err(DropReason::Sender);
        }
        Ok(Self {
            operation,
            sender_mac,
            sender_ip,
            target_mac,
            target_ip,
        })
    }

    /// Encodes the packet. The Ethernet source is always the sender MAC, because switches learn the port from
    /// it.
    fn frame(&self, destination: MacAddress) -> Frame {
        let mut bytes = [0; FRAME_LENGTH];
        let (header, payload) = bytes.split_at_mut(HEADER_LENGTH);
        header.copy_from_slice(&ethernet::header(destination, self.sender_mac, ETHER_TYPE_ARP));

        let mut packet = MutableArpPacket::new(payload).expect("the frame fits an ARP packet");
        packet.set_hardware_type(ArpHardwareTypes::Ethernet);
        packet.set_protocol_type(EtherTypes::Ipv4);
        packet.set_hw_addr_len(6);
        packet.set_proto_addr_len(4);
        packet.set_operation(match self.operation {
            Operation::Request => ArpOperations::Request,
            Operation::Reply => ArpOperations::Reply,
        });
        packet.set_sender_hw_addr(self.sender_mac.0.into());
        packet.set_sender_proto_addr(self.sender_ip);
        packet.set_target_hw_addr(self.target_mac.0.into());
        packet.set_target_proto_addr(self.target_ip);
        Frame::Arp(bytes)
    }
}

/// Removes the next field of `N` bytes from the front of `bytes`.
fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], DropReason> {
    let (field, rest) = bytes.split_first_chunk().ok_or(DropReason::Truncated)?;
    *bytes = rest;
    Ok(*field)
}

/// The reply to a request or probe for `vip`.
pub fn reply(mac: MacAddress, vip: Ipv4Addr, request: &ArpPacket) -> Frame {
    ArpPacket {
        operation: Operation::Reply,
        sender_mac: mac,
        sender_ip: vip,
        target_mac: request.sender_mac,
        target_ip: request.sender_ip,
    }
    .frame(request.sender_mac)
}

/// The gratuitous request: the announcement of RFC 5227 section 2.3, target MAC zero.
pub fn gratuitous_request(mac: MacAddress, vip: Ipv4Addr) -> Frame {
    ArpPacket {
        operation: Operation::Request,
        sender_mac: mac,
        sender_ip: vip,
        target_mac: MacAddress([0; 6]),
        target_ip: vip,
    }
    .frame(MacAddress::BROADCAST)
}

/// The gratuitous reply. The target MAC equals the sender MAC, as RFC 5944 section 4.6 requires. Otherwise
/// Linux ignores it during a neighbor entry's 1 s lock time.
pub fn gratuitous_reply(mac: MacAddress, vip: Ipv4Addr) -> Frame {
    ArpPacket {
        operation: Operation::Reply,
        sender_mac: mac,
        sender_ip: vip,
        target_mac: mac,
        target_ip: vip,
    }
    .frame(MacAddress::BROADCAST)
}

/// An ARP probe (RFC 5227 section 2.1.1). It elicits a reply without updating any ARP cache.
pub fn probe(mac: MacAddress, vip: Ipv4Addr) -> Frame {
    question(mac, vip, MacAddress::BROADCAST)
}

/// An ARP probe sent to a single host.
pub fn question(mac: MacAddress, vip: Ipv4Addr, to: MacAddress) -> Frame {
    request(mac, Ipv4Addr::UNSPECIFIED, vip, to)
}

/// A request in a frame from `mac` to `to`. With a sender address it is not a probe, so a host that is itself probing
/// the target address sees no conflict (RFC 5227 section 2.1.1).
pub(crate) fn request(mac: MacAddress, sender_ip: Ipv4Addr, target_ip: Ipv4Addr, to: MacAddress) -> Frame {
    ArpPacket {
        operation: Operation::Request,
        sender_mac: mac,
        sender_ip,
        target_mac: MacAddress([0; 6]),
        target_ip,
    }
    .frame(to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::testing::hex;

    const MAC: MacAddress = MacAddress([0x02, 0, 0, 0, 0, 0x11]);
    const CLIENT: MacAddress = MacAddress([0x02, 0, 0, 0, 0, 0x64]);
    const VIP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 200);

    /// As a Linux kernel sends it for `ip neigh` resolution, padded by the NIC.
    const REQUEST: &str = "ffffffffffff 020000000064 0806 0001 0800 06 04 0001
        020000000064 c0000264 000000000000 c00002c8 000000000000000000000000000000000000";

    fn parse(text: &str) -> Result<ArpPacket, DropReason> {
        ArpPacket::parse(&hex(text)[HEADER_LENGTH..])
    }

    #[test]
    fn parses_linux_request() {
        let expected = ArpPacket {
            operation: Operation::Request,
            sender_mac: CLIENT,
            sender_ip: Ipv4Addr::new(192, 0, 2, 100),
            target_mac: MacAddress([0; 6]),
            target_ip: VIP,
        };
        assert_eq!(parse(REQUEST), Ok(expected));
    }

    #[test]
    fn reply_is_unicast_to_the_requester() {
        let request = parse(REQUEST).expect("a valid request");
        let expected = "020000000064 020000000011 0806 0001 0800 06 04 0002
            020000000011 c00002c8 020000000064 c0000264 000000000000000000000000000000000000";
        assert_eq!(reply(MAC, VIP, &request).as_bytes(), hex(expected));
    }

    #[test]
    fn a_probe_is_answered_with_its_unspecified_address() {
        let probe = parse(&REQUEST.replace("c0000264", "00000000")).expect("a valid probe");
        let expected = "020000000064 020000000011 0806 0001 0800 06 04 0002
            020000000011 c00002c8 020000000064 00000000 000000000000000000000000000000000000";
        assert_eq!(reply(MAC, VIP, &probe).as_bytes(), hex(expected));
    }

    #[test]
    fn the_gratuitous_request_has_no_target_mac() {
        let expected = "ffffffffffff 020000000011 0806 0001 0800 06 04 0001
            020000000011 c00002c8 000000000000 c00002c8 000000000000000000000000000000000000";
        assert_eq!(gratuitous_request(MAC, VIP).as_bytes(), hex(expected));
    }

    #[test]
    fn the_gratuitous_reply_has_our_mac_as_target_too() {
        let expected = "ffffffffffff 020000000011 0806 0001 0800 06 04 0002
            020000000011 c00002c8 020000000011 c00002c8 000000000000000000000000000000000000";
        assert_eq!(gratuitous_reply(MAC, VIP).as_bytes(), hex(expected));
    }

    #[test]
    fn probe_has_unspecified_sender_address() {
        let expected = "ffffffffffff 020000000011 0806 0001 0800 06 04 0001
            020000000011 00000000 000000000000 c00002c8 000000000000000000000000000000000000";
        assert_eq!(probe(MAC, VIP).as_bytes(), hex(expected));
    }

    #[test]
    fn unicast_probe_differs_only_in_destination() {
        let expected = "020000000064 020000000011 0806 0001 0800 06 04 0001
            020000000011 00000000 000000000000 c00002c8 000000000000000000000000000000000000";
        assert_eq!(question(MAC, VIP, CLIENT).as_bytes(), hex(expected));
    }

    #[test]
    fn rejects_jumbo_frame() {
        let mut payload = hex(REQUEST).split_off(HEADER_LENGTH);
        payload.resize(ethernet::MTU, 0);
        assert!(ArpPacket::parse(&payload).is_ok());
        payload.push(0);
        assert_eq!(ArpPacket::parse(&payload), Err(DropReason::Oversized));
    }

    #[test]
    fn rejects_invalid_format_operation_and_sender() {
        for (text, reason) in [
            (REQUEST.replace("0001 0800", "0006 0800"), DropReason::ArpFormat),
            (REQUEST.replace("0001 0800", "0001 86dd"), DropReason::ArpFormat),
            (REQUEST.replace("06 04", "08 04"), DropReason::ArpFormat),
            (REQUEST.replace("06 04", "06 10"), DropReason::ArpFormat),
            (
                REQUEST.replace("06 04 0001", "06 04 0003"),
                DropReason::ArpOperation,
            ),
            (
                REQUEST.replace("06 04 0001", "06 04 0000"),
                DropReason::ArpOperation,
            ),
            (
                REQUEST.replace("020000000064 c0000264", "ffffffffffff c0000264"),
                DropReason::Sender,
            ),
            (
                REQUEST.replace("020000000064 c0000264", "010000000064 c0000264"),
                DropReason::Sender,
            ),
            (
                REQUEST.replace("020000000064 c0000264", "000000000000 c0000264"),
                DropReason::Sender,
            ),
        ] {
            assert_eq!(parse(&text), Err(reason), "{text}");
        }
    }

    #[test]
    fn a_packet_one_byte_short_is_truncated() {
        let bytes = hex(REQUEST);
        assert_eq!(
            ArpPacket::parse(&bytes[HEADER_LENGTH..HEADER_LENGTH + 27]),
            Err(DropReason::Truncated)
        );
        assert!(ArpPacket::parse(&bytes[HEADER_LENGTH..HEADER_LENGTH + 28]).is_ok());
    }
}
