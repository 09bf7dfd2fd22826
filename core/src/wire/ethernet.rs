//! Ethernet II headers.

use pnet_packet::ethernet::{EtherType, MutableEthernetPacket};

use crate::net::interface::MacAddress;
use crate::wire::DropReason;

/// The length of the header.
pub const HEADER_LENGTH: usize = 14;

/// Maximum payload of a non-jumbo frame (RFC 894).
pub const MTU: usize = 1500;

/// IPv4.
pub const ETHER_TYPE_IPV4: u16 = 0x0800;
/// ARP.
pub const ETHER_TYPE_ARP: u16 = 0x0806;
/// IPv6.
pub const ETHER_TYPE_IPV6: u16 = 0x86dd;
/// An 802.1Q tag that the kernel left in the frame.
const ETHER_TYPE_VLAN: u16 = 0x8100;
/// An 802.1ad tag.
const ETHER_TYPE_QINQ: u16 = 0x88a8;

/// A received frame with a parsed header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct EthernetFrame<'a> {
    /// The destination address.
    pub destination: MacAddress,
    /// The source address.
    pub source: MacAddress,
    /// The protocol of the payload.
    pub ether_type: u16,
    /// The payload, including any padding.
    pub payload: &'a [u8],
}

impl<'a> EthernetFrame<'a> {
    /// Splits the header from the payload. Tagged frames are not for this interface.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, DropReason> {
        let (header, payload) = bytes
            .split_first_chunk::<HEADER_LENGTH>()
            .ok_or(DropReason::Truncated)?;
        let [d0, d1, d2, d3, d4, d5, s0, s1, s2, s3, s4, s5, t0, t1] = *header;
        let ether_type = u16::from_be_bytes([t0, t1]);
        if ether_type == ETHER_TYPE_VLAN || ether_type == ETHER_TYPE_QINQ {
            return Err(DropReason::VlanTagged);
        }
        Ok(Self {
            destination: MacAddress([d0, d1, d2, d3, d4, d5]),
            source: MacAddress([s0, s1, s2, s3, s4, s5]),
            ether_type,
            payload,
        })
    }
}

/// Encodes a header.
pub(super) fn header(destination: MacAddress, source: MacAddress, ether_type: u16) -> [u8; HEADER_LENGTH] {
    let mut bytes = [0; HEADER_LENGTH];
    let mut header = MutableEthernetPacket::new(&mut bytes).expect("the buffer fits a header");
    header.set_destination(destination.0.into());
    header.set_source(source.0.into());
    header.set_ethertype(EtherType(ether_type));
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_vlan_tags() {
        for ether_type in [[0x81, 0x00], [0x88, 0xa8]] {
            let mut bytes = [0; 64];
            bytes[12..14].copy_from_slice(&ether_type);
            assert_eq!(EthernetFrame::parse(&bytes), Err(DropReason::VlanTagged));
        }
    }

    #[test]
    fn rejects_truncated_header() {
        assert_eq!(EthernetFrame::parse(&[0; 13]), Err(DropReason::Truncated));
        assert!(EthernetFrame::parse(&[0; 14]).is_ok());
    }
}
