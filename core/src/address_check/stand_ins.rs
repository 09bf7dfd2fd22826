//! Answers a prober's ARP or NDP requests for a VIP that this node does not own.
//!
//! Filters treat each address differently, so nothing else shows whether this node could announce it. Only the prober
//! gets the reply, and only while the VIP fails to resolve through some node.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::ROUND;
use crate::net::interface::{IfIndex, Interface, MacAddress};
use crate::time::Time;
use crate::wire::Frame;
use crate::wire::arp::{self, ArpPacket, Operation};
use crate::wire::ethernet::{ETHER_TYPE_ARP, EthernetFrame};
use crate::wire::ndp::{self, NdpMessage};

/// Until when each prober is answered.
#[derive(Debug, Default)]
pub(super) struct StandIns(BTreeMap<(IfIndex, IpAddr, MacAddress), Time>);

impl StandIns {
    pub(super) fn add(&mut self, now: Time, link: IfIndex, vip: IpAddr, prober: MacAddress) {
        self.0.insert((link, vip, prober), now + ROUND);
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.0.retain(|_, until| now < *until);
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = (IfIndex, IpAddr)> {
        self.0.keys().map(|&(link, vip, _)| (link, vip))
    }

    pub(super) fn answer(&self, link: &Interface, frame: &EthernetFrame<'_>) -> Option<Frame> {
        let (vip, prober, reply) = if frame.ether_type == ETHER_TYPE_ARP {
            let it = ArpPacket::parse(frame.payload).ok()?;
            let is_request = it.operation == Operation::Request && it.sender_ip != it.target_ip;
            is_request.then(|| {
                (
                    it.target_ip.into(),
                    it.sender_mac,
                    arp::reply(link.mac, it.target_ip, &it),
                )
            })?
        } else if let NdpMessage::Solicitation(it) = NdpMessage::parse(frame.payload).ok()? {
            let prober = it.source_mac?;
            (
                it.target.into(),
                prober,
                ndp::solicited(link.mac, it.target, it.source, prober),
            )
        } else {
            return None;
        };
        self.0.contains_key(&(link.index, vip, prober)).then_some(reply)
    }
}
