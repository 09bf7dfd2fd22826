//! ICMP and ICMPv6 echo (RFC 792, RFC 4443 section 4). Requests are rewritten into replies in place.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::net::interface::MacAddress;
use crate::wire::ethernet::{ETHER_TYPE_IPV4, ETHER_TYPE_IPV6, EthernetFrame, HEADER_LENGTH};
use crate::wire::ipv6::{self, Icmpv6Datagram};
use crate::wire::{DropReason, icmpv6, sum};

/// The length of an IPv4 header without options.
const IPV4_HEADER_LENGTH: usize = 20;
/// The first byte of such a header: version 4, and a length of five words.
const IPV4_WITHOUT_OPTIONS: u8 = 0x45;
const PROTOCOL_ICMP: u8 = 1;
const ICMP_ECHO_REQUEST: u8 = 8;
const ICMP_ECHO_REPLY: u8 = 0;
const ICMPV6_ECHO_REQUEST: u8 = 128;
const ICMPV6_ECHO_REPLY: u8 = 129;
/// The hop limit of replies, equal to the Linux default.
const HOP_LIMIT: u8 = 64;

/// The destination address of an echo request.
///
/// # Errors
///
/// If the frame is not a valid echo request, is fragmented, or has IP options.
pub fn target(frame: &EthernetFrame<'_>) -> Result<IpAddr, DropReason> {
    match frame.ether_type {
        ETHER_TYPE_IPV4 => target_v4(frame.payload).map(Into::into),
        ETHER_TYPE_IPV6 => target_v6(frame.payload).map(Into::into),
        _ => Err(DropReason::EtherType),
    }
}

fn target_v4(payload: &[u8]) -> Result<Ipv4Addr, DropReason> {
    let header = payload
        .first_chunk::<IPV4_HEADER_LENGTH>()
        .ok_or(DropReason::Truncated)?;
    let [
        IPV4_WITHOUT_OPTIONS,
        _,
        length_high,
        length_low,
        _,
        _,
        fragment_high,
        fragment_low,
        _,
        PROTOCOL_ICMP,
        _,
        _,
        addresses @ ..,
    ] = header
    else {
        return Err(DropReason::NotIcmp);
    };
    let [s0, s1, s2, s3, d0, d1, d2, d3] = *addresses;
    // A fragment has the flag "more fragments" or an offset.
    if u16::from_be_bytes([*fragment_high, *fragment_low]) & 0x3fff != 0 {
        return Err(DropReason::NotIcmp);
    }
    let length = usize::from(u16::from_be_bytes([*length_high, *length_low]));
    let message = payload
        .get(IPV4_HEADER_LENGTH..length)
        .ok_or(DropReason::Truncated)?;
    let source = Ipv4Addr::new(s0, s1, s2, s3);
    if source.is_unspecified() || source.is_multicast() || source.is_broadcast() {
        return Err(DropReason::Sender);
    }
    if sum::checksum(0, header) != 0 || sum::checksum(0, message) != 0 {
        return Err(DropReason::Checksum);
    }
    match *message {
        [ICMP_ECHO_REQUEST, 0, _, _, _, _, _, _, ..] => Ok(Ipv4Addr::new(d0, d1, d2, d3)),
        _ => Err(DropReason::IcmpType),
    }
}

fn target_v6(payload: &[u8]) -> Result<Ipv6Addr, DropReason> {
    let Icmpv6Datagram {
        source,
        destination,
        message,
        ..
    } = Icmpv6Datagram::parse(payload)?;
    if source.is_unspecified() || source.is_multicast() {
        return Err(DropReason::Sender);
    }
    if icmpv6::checksum(source, destination, message) != 0 {
        return Err(DropReason::Checksum);
    }
    match *message {
        [ICMPV6_ECHO_REQUEST, 0, _, _, _, _, _, _, ..] => Ok(destination),
        _ => Err(DropReason::IcmpType),
    }
}

/// Rewrites a request that [`target`] accepted into its reply. Returns the length without padding.
pub fn turn(frame: &mut [u8], mac: MacAddress) -> Option<usize> {
    let (header, payload) = frame.split_first_chunk_mut::<HEADER_LENGTH>()?;
    let requester = *header.get(6..12)?.first_chunk::<6>()?;
    let ether_type = u16::from_be_bytes(*header.last_chunk::<2>()?);
    header.first_chunk_mut::<6>()?.copy_from_slice(&requester);
    header.get_mut(6..12)?.copy_from_slice(&mac.0);
    let length = match ether_type {
        ETHER_TYPE_IPV4 => reply_v4(payload)?,
        _ => reply_v6(payload)?,
    };
    Some(HEADER_LENGTH + length)
}

fn reply_v4(payload: &mut [u8]) -> Option<usize> {
    let length = usize::from(u16::from_be_bytes(*payload.get(2..4)?.first_chunk()?));
    let (header, message) = payload
        .get_mut(..length)?
        .split_first_chunk_mut::<IPV4_HEADER_LENGTH>()?;
    let [
        _,
        _,
        _,
        _,
        _,
        _,
        _,
        _,
        hop_limit,
        _,
        sum_high,
        sum_low,
        addresses @ ..,
    ] = header;
    *hop_limit = HOP_LIMIT;
    // Swap the source and the destination.
    addresses.rotate_left(4);
    *sum_high = 0;
    *sum_low = 0;
    let checksum = sum::checksum(0, header);
    header.get_mut(10..12)?.copy_from_slice(&checksum.to_be_bytes());

    // Set the type and code, and zero the checksum before computing it.
    message
        .first_chunk_mut::<4>()?
        .copy_from_slice(&[ICMP_ECHO_REPLY, 0, 0, 0]);
    let checksum = sum::checksum(0, message);
    message.get_mut(2..4)?.copy_from_slice(&checksum.to_be_bytes());
    Some(length)
}

fn reply_v6(payload: &mut [u8]) -> Option<usize> {
    let (header, rest) = payload.split_first_chunk_mut::<{ ipv6::HEADER_LENGTH }>()?;
    let length = usize::from(u16::from_be_bytes(*header.get(4..6)?.first_chunk()?));
    let message = rest.get_mut(..length)?;
    let [_, _, _, _, _, _, _, hop_limit, addresses @ ..] = header;
    *hop_limit = HOP_LIMIT;
    // Swap the source and the destination.
    addresses.rotate_left(16);
    let [source, destination] = addresses.as_chunks::<16>().0 else {
        return None;
    };
    let source = Ipv6Addr::from(*source);
    let destination = Ipv6Addr::from(*destination);

    // Set the type and code, and zero the checksum before computing it.
    message
        .first_chunk_mut::<4>()?
        .copy_from_slice(&[ICMPV6_ECHO_REPLY, 0, 0, 0]);
    let checksum = icmpv6::checksum(source, destination, message);
    message.get_mut(2..4)?.copy_from_slice(&checksum.to_be_bytes());
    Some(ipv6::HEADER_LENGTH + length)
}

#[cfg(test)]
mod tests;
