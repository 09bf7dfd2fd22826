//! Gossip datagrams in Ethernet frames, which reach a peer even if a firewall blocks UDP.
//!
//! ```text
//!  0                 14       16              16 + length
//!  +-----------------+--------+----------------+---------+
//!  | Ethernet header | length | datagram       | padding |
//!  +-----------------+--------+----------------+---------+
//! ```
//!
//! The length field is needed because short frames are padded in transit.

use std::ops::Range;

use crate::net::interface::MacAddress;
use crate::wire::DropReason;
use crate::wire::ethernet::{EthernetFrame, HEADER_LENGTH, header};

/// "Local Experimental EtherType 1" of IEEE 802: for protocols within one organization.
pub const ETHER_TYPE_GOSSIP: u16 = 0x88b5;

/// "Local Experimental EtherType 2", which keeps the gossip about the control plane VIP apart from the speakers'.
pub const ETHER_TYPE_CONTROL_PLANE: u16 = 0x88b6;

/// The offset of the datagram.
const DATAGRAM_AT: usize = HEADER_LENGTH + 2;

/// Wraps a datagram of at most 65,535 bytes in a frame.
pub fn build(destination: MacAddress, source: MacAddress, datagram: &[u8]) -> Vec<u8> {
    build_as(ETHER_TYPE_GOSSIP, destination, source, datagram)
}

/// [`build`] with any EtherType.
pub fn build_as(ether_type: u16, destination: MacAddress, source: MacAddress, datagram: &[u8]) -> Vec<u8> {
    let length = u16::try_from(datagram.len()).unwrap_or(u16::MAX);
    let mut frame = Vec::with_capacity(DATAGRAM_AT + datagram.len());
    frame.extend(header(destination, source, ether_type));
    frame.extend(length.to_be_bytes());
    frame.extend(datagram);
    frame
}

/// Returns the source MAC and the position of the datagram in the frame.
pub fn parse(frame: &[u8]) -> Result<(MacAddress, Range<usize>), DropReason> {
    parse_as(ETHER_TYPE_GOSSIP, frame)
}

/// [`parse`] for any EtherType.
pub fn parse_as(expected: u16, frame: &[u8]) -> Result<(MacAddress, Range<usize>), DropReason> {
    let EthernetFrame {
        source,
        ether_type,
        payload,
        ..
    } = EthernetFrame::parse(frame)?;
    if ether_type != expected {
        return Err(DropReason::EtherType);
    }
    if !source.is_unicast() {
        return Err(DropReason::Sender);
    }
    let (length, _) = payload.split_first_chunk().ok_or(DropReason::Truncated)?;
    let end = DATAGRAM_AT + usize::from(u16::from_be_bytes(*length));
    if end > frame.len() {
        return Err(DropReason::Truncated);
    }
    Ok((source, DATAGRAM_AT..end))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: MacAddress = MacAddress([2, 0, 0, 0, 0, 1]);

    #[test]
    fn datagram_round_trips_despite_padding() {
        let mut frame = build(MacAddress::BROADCAST, SOURCE, b"datagram");
        let expected = b"\xff\xff\xff\xff\xff\xff\x02\0\0\0\0\x01\x88\xb5\0\x08datagram";
        assert_eq!(frame, expected);
        frame.resize(60, 0);
        assert_eq!(parse(&frame), Ok((SOURCE, 16..24)));
    }

    #[test]
    fn rejects_truncation_invalid_source_and_other_ether_types() {
        let frame = build(MacAddress::BROADCAST, SOURCE, b"datagram");
        for length in 0..frame.len() {
            assert_eq!(
                parse(&frame[..length]),
                Err(DropReason::Truncated),
                "{length} bytes"
            );
        }
        let from_group = build(MacAddress::BROADCAST, MacAddress::BROADCAST, b"datagram");
        assert_eq!(parse(&from_group), Err(DropReason::Sender));
        let mut other = frame;
        other[13] = 0xb6;
        assert_eq!(parse(&other), Err(DropReason::EtherType));
    }
}
