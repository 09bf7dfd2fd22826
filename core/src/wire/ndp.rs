//! Neighbor solicitations and advertisements (RFC 4861, RFC 4862).

use std::net::Ipv6Addr;

use pnet_packet::Packet;
use pnet_packet::icmpv6::ndp::{
    MutableNdpOptionPacket, MutableNeighborAdvertPacket, MutableNeighborSolicitPacket, NdpOptionType,
};
use pnet_packet::icmpv6::{Icmpv6Types, MutableIcmpv6Packet};

use crate::net::interface::MacAddress;
use crate::wire::ethernet::{self, ETHER_TYPE_IPV6};
use crate::wire::ipv6::{self, ALL_NODES, Icmpv6Datagram, NDP_HOP_LIMIT};
use crate::wire::{DropReason, Frame, icmpv6};

/// The length of an outgoing frame with a link-layer address option.
pub const FRAME_LENGTH: usize = 86;

/// The length of an outgoing probe, which has no options.
pub const PROBE_LENGTH: usize = 78;

/// The length of a message without options.
const FIXED_LENGTH: usize = 24;
/// The offset of the message in a frame.
const MESSAGE_AT: usize = ethernet::HEADER_LENGTH + ipv6::HEADER_LENGTH;

const TYPE_SOLICITATION: u8 = 135;
const TYPE_ADVERTISEMENT: u8 = 136;
const OPTION_SOURCE_MAC: u8 = 1;
const OPTION_TARGET_MAC: u8 = 2;

/// Flag S: this answers a solicitation.
const FLAG_SOLICITED: u8 = 0x40;
/// Flag O: replace the address in the cache.
const FLAG_OVERRIDE: u8 = 0x20;
// Flag R (router, 0x80) is never set: no host has the VIP as its router.

/// A received message that passed every check of RFC 4861 section 7.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum NdpMessage {
    /// A request for the target's MAC address.
    Solicitation(Solicitation),
    /// An announcement of the target's MAC address.
    Advertisement(Advertisement),
}

/// A valid neighbor solicitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Solicitation {
    /// The source address; unspecified during duplicate address detection.
    pub source: Ipv6Addr,
    /// The address to resolve.
    pub target: Ipv6Addr,
    /// The source link-layer address option. Absent during duplicate address detection, and optional in
    /// unicast solicitations.
    pub source_mac: Option<MacAddress>,
}

/// A valid neighbor advertisement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Advertisement {
    /// The advertised address.
    pub target: Ipv6Addr,
    /// The target link-layer address option.
    pub target_mac: Option<MacAddress>,
}

impl NdpMessage {
    /// Parses an Ethernet payload.
    pub fn parse(payload: &[u8]) -> Result<Self, DropReason> {
        if payload.len() > ethernet::MTU {
            return Err(DropReason::Oversized);
        }
        let datagram = Icmpv6Datagram::parse(payload)?;
        let Icmpv6Datagram {
            source,
            destination,
            hop_limit,
            message,
        } = datagram;
        if hop_limit != NDP_HOP_LIMIT {
            return Err(DropReason::HopLimit);
        }
        if source.is_multicast() {
            return Err(DropReason::Sender);
        }
        let (fixed, options) = message
            .split_first_chunk::<FIXED_LENGTH>()
            .ok_or(DropReason::Truncated)?;
        if icmpv6::checksum(source, destination, message) != 0 {
            return Err(DropReason::Checksum);
        }
        let (header, target) = fixed.split_first_chunk::<8>().ok_or(DropReason::Truncated)?;
        let target = Ipv6Addr::from(*target.first_chunk::<16>().ok_or(DropReason::Truncated)?);
        if target.is_multicast() {
            return Err(DropReason::MulticastTarget);
        }
        let [message_type, code, _, _, flags, ..] = *header;
        match (message_type, code) {
            (TYPE_SOLICITATION, 0) => solicitation(&datagram, target, options).map(Self::Solicitation),
            (TYPE_ADVERTISEMENT, 0) if destination.is_multicast() && flags & FLAG_SOLICITED != 0 => {
                Err(DropReason::SolicitedMulticast)
            }
            (TYPE_ADVERTISEMENT, 0) => {
                let target_mac = mac_option(options, OPTION_TARGET_MAC)?;
                Ok(Self::Advertisement(Advertisement { target, target_mac }))
            }
            _ => Err(DropReason::IcmpType),
        }
    }
}

fn solicitation(
    datagram: &Icmpv6Datagram<'_>,
    target: Ipv6Addr,
    options: &[u8],
) -> Result<Solicitation, DropReason> {
    let source_mac = mac_option(options, OPTION_SOURCE_MAC)?;
    // RFC 4861 section 7.1.1, the last two conditions.
    if datagram.source.is_unspecified()
        && (source_mac.is_some() || !ipv6::is_solicited_node_group(datagram.destination))
    {
        return Err(DropReason::UnspecifiedSource);
    }
    Ok(Solicitation {
        source: datagram.source,
        target,
        source_mac,
    })
}

/// Returns the first link-layer address option of the wanted type, and validates the length of every option.
fn mac_option(mut options: &[u8], wanted: u8) -> Result<Option<MacAddress>, DropReason> {
    let mut found = None;
    while let [kind, units, ..] = *options {
        let length = usize::from(units) * 8;
        if length == 0 {
            return Err(DropReason::OptionLength);
        }
        let (option, rest) = options.split_at_checked(length).ok_or(DropReason::OptionLength)?;
        if kind == wanted && found.is_none() {
            let [_, _, a, b, c, d, e, f] = *option else {
                return Err(DropReason::OptionLength);
            };
            let mac = MacAddress([a, b, c, d, e, f]);
            if !mac.is_unicast() {
                return Err(DropReason::Sender);
            }
            found = Some(mac);
        }
        options = rest;
    }
    if options.is_empty() {
        Ok(found)
    } else {
        Err(DropReason::OptionLength)
    }
}

/// The reply to a solicitation.
///
/// Duplicate address detection solicits from `::`. Its reply goes to all nodes, without the Solicited flag
/// (RFC 4861 section 7.2.4).
pub fn solicited(mac: MacAddress, vip: Ipv6Addr, requester: Ipv6Addr, requester_mac: MacAddress) -> Frame {
    if requester.is_unspecified() {
        return unsolicited(mac, vip);
    }
    advertise(mac, vip, FLAG_SOLICITED | FLAG_OVERRIDE, requester, requester_mac)
}

/// The advertisement to all nodes after a takeover. Without the Override flag, caches would keep the old MAC.
/// With the Solicited flag, Linux would ignore it.
pub fn unsolicited(mac: MacAddress, vip: Ipv6Addr) -> Frame {
    advertise(mac, vip, FLAG_OVERRIDE, ALL_NODES, ipv6::multicast_mac(ALL_NODES))
}

/// An address resolution request (RFC 4861 section 7.2.2) in a frame for a single host. Unlike a [`probe`],
/// it gets a unicast reply.
pub fn question(mac: MacAddress, vip: Ipv6Addr, to: MacAddress) -> Frame {
    let group = ipv6::solicited_node_group(vip);
    Frame::Ndp(frame(ipv6::link_local(mac), mac, group, to, |message| {
        let mut packet = write_solicitation(message, vip);
        write_mac_option(packet.get_options_raw_mut(), OPTION_SOURCE_MAC, mac);
    }))
}

/// An ordinary multicast address resolution request.
pub fn resolution(mac: MacAddress, vip: Ipv6Addr) -> Frame {
    question(mac, vip, ipv6::multicast_mac(ipv6::solicited_node_group(vip)))
}

/// A duplicate address detection probe (RFC 4862 section 5.4.2). Replies go to all nodes.
pub fn probe(mac: MacAddress, vip: Ipv6Addr) -> Frame {
    let group = ipv6::solicited_node_group(vip);
    let group_mac = ipv6::multicast_mac(group);
    Frame::NdpProbe(frame(Ipv6Addr::UNSPECIFIED, mac, group, group_mac, |message| {
        write_solicitation(message, vip);
    }))
}

fn advertise(mac: MacAddress, vip: Ipv6Addr, flags: u8, to: Ipv6Addr, to_mac: MacAddress) -> Frame {
    Frame::Ndp(frame(vip, mac, to, to_mac, |message| {
        let mut packet = MutableNeighborAdvertPacket::new(message).expect("the frame fits a message");
        packet.set_icmpv6_type(Icmpv6Types::NeighborAdvert);
        packet.set_flags(flags);
        packet.set_target_addr(vip);
        write_mac_option(packet.get_options_raw_mut(), OPTION_TARGET_MAC, mac);
    }))
}

fn write_solicitation(message: &mut [u8], target: Ipv6Addr) -> MutableNeighborSolicitPacket<'_> {
    let mut packet = MutableNeighborSolicitPacket::new(message).expect("the frame fits a message");
    packet.set_icmpv6_type(Icmpv6Types::NeighborSolicit);
    packet.set_target_addr(target);
    packet
}

/// Writes the option in place, because pnet's `set_options` takes heap-allocated data.
fn write_mac_option(options: &mut [u8], option_type: u8, mac: MacAddress) {
    let mut option = MutableNdpOptionPacket::new(options).expect("the frame fits an option");
    option.set_option_type(NdpOptionType(option_type));
    option.set_length(1); // in units of 8 bytes
    option.set_data(&mac.0);
}

/// Builds a frame of `N` bytes: the headers, the message that `write` fills in, and its checksum.
fn frame<const N: usize>(
    from: Ipv6Addr,
    from_mac: MacAddress,
    to: Ipv6Addr,
    to_mac: MacAddress,
    write: impl FnOnce(&mut [u8]),
) -> [u8; N] {
    let mut bytes = [0; N];
    let (headers, message) = bytes.split_at_mut(MESSAGE_AT);
    let (link, network) = headers.split_at_mut(ethernet::HEADER_LENGTH);
    link.copy_from_slice(&ethernet::header(to_mac, from_mac, ETHER_TYPE_IPV6));
    network.copy_from_slice(&ipv6::header(from, to, message.len() as u16));
    write(message);
    let mut packet = MutableIcmpv6Packet::new(message).expect("the frame fits a message");
    packet.set_checksum(icmpv6::checksum(from, to, packet.packet()));
    bytes
}

#[cfg(test)]
mod tests;
