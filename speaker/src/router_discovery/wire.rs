//! Router advertisements and solicitations (RFC 4861, sections 4.1, 4.2 and 4.6.2).

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use ferrolb_core::net::interface::{Interface, MacAddress};
use ferrolb_core::net::prefix::Prefix;
use ferrolb_core::wire::ethernet::{ETHER_TYPE_IPV6, EthernetFrame};
use ferrolb_core::wire::icmpv6::checksum;
use ferrolb_core::wire::ipv6::{Icmpv6Datagram, multicast_mac};

const ALL_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2);
const HOP_LIMIT: u8 = 255;
const NEXT_HEADER_ICMPV6: u8 = 58;
const TYPE_SOLICITATION: u8 = 133;
const TYPE_ADVERTISEMENT: u8 = 134;
const OPTION_SOURCE_MAC: u8 = 1;
const OPTION_PREFIX: u8 = 3;
const FLAG_ON_LINK: u8 = 0x80;
const FLAG_AUTONOMOUS: u8 = 0x40;

/// An advertisement that passed every check of RFC 4861, section 6.1.2.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Advertisement {
    pub(super) router: Ipv6Addr,
    pub(super) router_lifetime: Duration,
    /// The global /64 prefixes with their preferred lifetimes. An infinite lifetime reads as 136 years.
    pub(super) prefixes: Vec<(Prefix, Duration)>,
}

impl Advertisement {
    pub(super) const fn is_default_router(&self) -> bool {
        !self.router_lifetime.is_zero()
    }

    /// Parses and validates a frame. Also rejects VLAN tags and extension headers, and thus fragments (RFC 6980).
    pub(super) fn parse(frame: &[u8]) -> Option<Self> {
        let frame = EthernetFrame::parse(frame).ok()?;
        let packet = Icmpv6Datagram::parse(frame.payload).ok()?;
        let (header, mut options) = packet.message.split_first_chunk::<16>()?;
        // The checksum, the hop limit and the flags precede the router lifetime.
        let [kind, code, _, _, _, _, lifetime_high, lifetime_low, ..] = *header;
        if frame.ether_type != ETHER_TYPE_IPV6
            || kind != TYPE_ADVERTISEMENT
            || code != 0
            || packet.hop_limit != HOP_LIMIT
            || !packet.source.is_unicast_link_local()
            || checksum(packet.source, packet.destination, packet.message) != 0
        {
            return None;
        }
        let mut prefixes = Vec::new();
        while !options.is_empty() {
            // An option's second byte is its length in units of 8 bytes.
            let units = options.get(1).filter(|units| **units > 0)?;
            let (option, rest) = options.split_at_checked(8 * usize::from(*units))?;
            prefixes.extend(prefix_information(option));
            options = rest;
        }
        Some(Self {
            router: packet.source,
            router_lifetime: Duration::from_secs(u16::from_be_bytes([lifetime_high, lifetime_low]).into()),
            prefixes,
        })
    }
}

/// Parses a Prefix Information option into its prefix and preferred lifetime. Returns `None` for other options, and
/// for prefixes that hosts on the link do not use (RFC 4862, section 5.5.3).
fn prefix_information(option: &[u8]) -> Option<(Prefix, Duration)> {
    let (words, _) = option.as_chunks::<4>();
    // The first word has the type, the option's length in units of 8 bytes, the prefix length and the flags.
    let &[[OPTION_PREFIX, 4, 64, flags], valid, preferred, ..] = words else {
        return None;
    };
    let valid = u32::from_be_bytes(valid);
    let preferred = u32::from_be_bytes(preferred);
    if flags & (FLAG_ON_LINK | FLAG_AUTONOMOUS) == 0 || preferred > valid {
        return None;
    }
    let address = *option.last_chunk::<16>()?;
    let prefix = Prefix::of(IpAddr::from(address))?;
    Some((prefix, Duration::from_secs(preferred.into())))
}

/// Builds a router solicitation. Its source is the link-local address if there is one, so that routers can answer
/// by unicast.
pub(super) fn solicitation(link: &Interface) -> Vec<u8> {
    let source = link.addresses.iter().find_map(|net| match net.addr() {
        IpAddr::V6(address) if address.is_unicast_link_local() => Some(address),
        _ => None,
    });
    let mut message = vec![TYPE_SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
    if source.is_some() {
        message.extend([OPTION_SOURCE_MAC, 1]);
        message.extend(link.mac.0);
    }
    frame(
        link.mac,
        source.unwrap_or(Ipv6Addr::UNSPECIFIED),
        ALL_ROUTERS,
        message,
    )
}

/// Adds the headers and the checksum to an ICMPv6 message.
pub(super) fn frame(mac: MacAddress, source: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let sum = checksum(source, group, &message);
    if let Some(field) = message.get_mut(2..4) {
        field.copy_from_slice(&sum.to_be_bytes());
    }
    let [high, low] = (message.len() as u16).to_be_bytes();
    [
        multicast_mac(group).0.as_slice(),
        &mac.0,
        &ETHER_TYPE_IPV6.to_be_bytes(),
        &[6 << 4, 0, 0, 0, high, low, NEXT_HEADER_ICMPV6, HOP_LIMIT],
        &source.octets(),
        &group.octets(),
        &message,
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::super::samples::{eth0, message, sent_by};
    use super::*;

    fn count_prefixes(frame: &[u8]) -> Option<usize> {
        Advertisement::parse(frame).map(|it| it.prefixes.len())
    }

    #[test]
    fn rejects_invalid_packets() {
        let valid = sent_by(1, message(1800, &[(0xa, 600)]));
        assert_eq!(count_prefixes(&valid), Some(1));
        for (case, at, byte) in [
            ("EtherType", 12, 8),
            ("IP version", 14, 0x40),
            ("fragment", 20, 44),
            ("hop limit", 21, 254),
            ("checksum", 57, !valid[57]),
        ] {
            let mut frame = valid.clone();
            frame[at] = byte;
            assert_eq!(count_prefixes(&frame), None, "{case}");
        }
        let tagged = [&valid[..12], &[0x81, 0, 0, 30], &valid[12..]].concat();
        let global = frame(
            eth0().mac,
            "2001:db8::1".parse().unwrap(),
            ALL_ROUTERS,
            message(1800, &[]),
        );
        assert_eq!([count_prefixes(&tagged), count_prefixes(&global)], [None; 2]);
        for length in (0..48).filter(|length| *length != 16) {
            let cut = sent_by(1, message(1800, &[(0xa, 600)])[..length].to_vec());
            assert_eq!(count_prefixes(&cut), None, "{length} bytes");
        }
    }

    #[test]
    fn rejects_invalid_messages_and_skips_unusable_prefixes() {
        for (case, at, byte, expected) in [
            ("type", 0, 133, None),
            ("code", 1, 1, None),
            ("an empty option after a valid one", 49, 0, None),
            ("an option beyond the end", 49, 255, None),
            ("an oversized prefix option", 17, 8, Some(0)),
            ("an unknown option", 16, 200, Some(1)),
            ("a /56", 18, 56, Some(1)),
            ("no flags", 19, 0, Some(1)),
            ("only on-link, as with DHCPv6", 19, FLAG_ON_LINK, Some(2)),
            ("only autonomous", 19, FLAG_AUTONOMOUS, Some(2)),
            ("preferred longer than valid", 24, 1, Some(1)),
            ("unique local", 32, 0xfd, Some(1)),
        ] {
            let mut message = message(1800, &[(0xa, 600), (0xb, 600)]);
            message[at] = byte;
            assert_eq!(count_prefixes(&sent_by(1, message)), expected, "{case}");
        }
    }

    #[test]
    fn a_solicitation_has_a_link_layer_option_only_with_a_source() {
        for (own, source, length) in [("fe80::9/64", "fe80::9", 16), ("2001:db8::9/64", "::", 8)] {
            let addresses = vec![own.parse().unwrap()];
            let frame = solicitation(&Interface { addresses, ..eth0() });
            let packet = Icmpv6Datagram::parse(&frame[14..]).unwrap();
            assert_eq!(
                (packet.source, packet.message.len()),
                (source.parse().unwrap(), length)
            );
            assert_eq!(checksum(packet.source, ALL_ROUTERS, packet.message), 0);
        }
    }
}
