//! Address resolution in either IP family: ARP for IPv4, and neighbor discovery for IPv6.
//!
//! The speaker uses it to probe a peer's kernel, the hosts on a second network, and the VIPs of the address check.

use std::net::{IpAddr, Ipv4Addr};

use crate::net::interface::MacAddress;
use crate::wire::Frame;
use crate::wire::arp::{self, ArpPacket, Operation};
use crate::wire::ethernet::{ETHER_TYPE_ARP, ETHER_TYPE_IPV6, EthernetFrame};
use crate::wire::ndp::{self, NdpMessage};

/// An ARP request or neighbor solicitation to send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) sender_mac: MacAddress,
    /// The sender address for ARP; `None` sends a probe from 0.0.0.0. NDP always uses the MAC's link-local address.
    pub(crate) sender_ip: Option<IpAddr>,
    /// The address to resolve.
    pub(crate) target: IpAddr,
    /// The only host to ask. `None` asks all hosts, by broadcast or solicited-node multicast.
    pub(crate) unicast_to: Option<MacAddress>,
}

/// A received ARP reply or neighbor advertisement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reply {
    /// The resolved address.
    pub(crate) address: IpAddr,
    /// The MAC address that the reply gives for `address`.
    pub(crate) advertised_mac: MacAddress,
    /// The source in the Ethernet header.
    pub(crate) source_mac: MacAddress,
    /// Whether a router may have answered for another host. Proxy ARP ignores probes from 0.0.0.0.
    pub(crate) may_be_proxy_arp: bool,
}

impl Request {
    pub(crate) fn frame(self) -> Frame {
        match self.target {
            IpAddr::V4(target) => {
                let sender_ip = match self.sender_ip {
                    Some(IpAddr::V4(address)) => address,
                    Some(IpAddr::V6(_)) | None => Ipv4Addr::UNSPECIFIED,
                };
                let to = self.unicast_to.unwrap_or(MacAddress::BROADCAST);
                arp::request(self.sender_mac, sender_ip, target, to)
            }
            IpAddr::V6(target) => match self.unicast_to {
                Some(to) => ndp::question(self.sender_mac, target, to),
                None => ndp::resolution(self.sender_mac, target),
            },
        }
    }
}

impl Reply {
    /// Parses a whole Ethernet frame. Returns `None` for anything but a valid reply.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let frame = EthernetFrame::parse(bytes).ok()?;
        match frame.ether_type {
            ETHER_TYPE_ARP | ETHER_TYPE_IPV6 => Self::parse_payload(&frame),
            _ => None,
        }
    }

    /// Parses a frame's payload as ARP if it has that EtherType, and otherwise as NDP.
    pub(crate) fn parse_payload(frame: &EthernetFrame<'_>) -> Option<Self> {
        if frame.ether_type == ETHER_TYPE_ARP {
            Self::parse_arp(frame)
        } else {
            Self::parse_ndp(frame)
        }
    }

    fn parse_arp(frame: &EthernetFrame<'_>) -> Option<Self> {
        let packet = ArpPacket::parse(frame.payload).ok()?;
        if packet.operation != Operation::Reply {
            return None;
        }
        // A host addresses its reply to a probe either to 0.0.0.0 or to its own address.
        let answers_probe = packet.target_ip.is_unspecified() || packet.target_ip == packet.sender_ip;
        Some(Self {
            address: packet.sender_ip.into(),
            advertised_mac: packet.sender_mac,
            source_mac: frame.source,
            may_be_proxy_arp: !answers_probe,
        })
    }

    fn parse_ndp(frame: &EthernetFrame<'_>) -> Option<Self> {
        let Ok(NdpMessage::Advertisement(advertisement)) = NdpMessage::parse(frame.payload) else {
            return None;
        };
        Some(Self {
            address: advertisement.target.into(),
            advertised_mac: advertisement.target_mac.unwrap_or(frame.source),
            source_mac: frame.source,
            may_be_proxy_arp: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reply_to_a_probe_rules_out_proxy_arp() {
        let target = Ipv4Addr::new(192, 0, 2, 9);
        let host = MacAddress([4; 6]);
        for sender_ip in [None, Some([192, 0, 2, 1].into())] {
            let request = Request {
                sender_mac: MacAddress([2; 6]),
                sender_ip,
                target: target.into(),
                unicast_to: None,
            }
            .frame();
            assert_eq!(Reply::parse(request.as_bytes()), None);
            let packet = ArpPacket::parse(EthernetFrame::parse(request.as_bytes()).unwrap().payload).unwrap();
            let reply = Reply::parse(arp::reply(host, target, &packet).as_bytes()).unwrap();
            assert_eq!((reply.address, reply.advertised_mac), (target.into(), host));
            assert_eq!(reply.may_be_proxy_arp, sender_ip.is_some());
        }
    }
}
