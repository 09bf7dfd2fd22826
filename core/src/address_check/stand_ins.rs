//! Answers ARP or NDP requests for a VIP that this node does not own, so that the address check can test this node.
//!
//! A hypervisor or switch may filter each address differently, so only a reply for the VIP itself shows whether this
//! node could announce it. This node *stands in* for the owner for one round at a time, when a speaker that fails its
//! check asks for that. It replies only to the node that runs the probe, so no client is misled.
//!
//! [Glossary](crate::glossary): prober, round.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::ROUND;
use crate::net::interface::{IfIndex, Interface, MacAddress};
use crate::time::Time;
use crate::wire::Frame;
use crate::wire::arp::{self, ArpPacket, Operation};
use crate::wire::ethernet::{ETHER_TYPE_ARP, EthernetFrame};
use crate::wire::ndp::{self, NdpMessage};

#[derive(Debug, Default)]
pub(super) struct StandIns {
    expires_at: BTreeMap<StandIn, Time>,
}

/// Permission to answer one prober's requests for one VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StandIn {
    link: IfIndex,
    vip: IpAddr,
    prober: MacAddress,
}

impl StandIns {
    pub(super) fn add(&mut self, now: Time, link: IfIndex, vip: IpAddr, prober: MacAddress) {
        self.expires_at.insert(StandIn { link, vip, prober }, now + ROUND);
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.expires_at.retain(|_, expires_at| now < *expires_at);
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = (IfIndex, IpAddr)> {
        self.expires_at
            .keys()
            .map(|stand_in| (stand_in.link, stand_in.vip))
    }

    /// The reply to a frame, if it is a request that this node should answer.
    pub(super) fn answer(&self, link: &Interface, frame: &EthernetFrame<'_>) -> Option<Frame> {
        if frame.ether_type == ETHER_TYPE_ARP {
            self.answer_arp(link, frame.payload)
        } else {
            self.answer_ndp(link, frame.payload)
        }
    }

    fn answer_arp(&self, link: &Interface, payload: &[u8]) -> Option<Frame> {
        let packet = ArpPacket::parse(payload).ok()?;
        let is_gratuitous = packet.sender_ip == packet.target_ip;
        if packet.operation != Operation::Request || is_gratuitous {
            return None;
        }
        if !self.contains(link.index, packet.target_ip.into(), packet.sender_mac) {
            return None;
        }
        Some(arp::reply(link.mac, packet.target_ip, &packet))
    }

    fn answer_ndp(&self, link: &Interface, payload: &[u8]) -> Option<Frame> {
        let Ok(NdpMessage::Solicitation(request)) = NdpMessage::parse(payload) else {
            return None;
        };
        let prober = request.source_mac?;
        if !self.contains(link.index, request.target.into(), prober) {
            return None;
        }
        Some(ndp::solicited(link.mac, request.target, request.source, prober))
    }

    fn contains(&self, link: IfIndex, vip: IpAddr, prober: MacAddress) -> bool {
        self.expires_at.contains_key(&StandIn { link, vip, prober })
    }
}
