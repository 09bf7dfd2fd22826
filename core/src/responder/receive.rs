//! Handles received frames: filters them, replies to requests and detects conflicts.
//!
//! For example, this node answers for 192.0.2.10. An ARP request for that address gets a reply. An ARP packet *from*
//! that address shows that another host uses it, and yields `Handled::ForeignClaim`. If this node is still probing
//! the address before its first use, the same packet yields `Handled::Answered`.
//!
//! A `ForeignClaim` is a host's use of an IP address on the wire, and is unrelated to an AddressClaim.

use std::net::IpAddr;

use super::{ForeignClaim, Handled, PacketType, Responder};
use crate::net::interface::MacAddress;
use crate::responder::plan::ProbePurpose;
use crate::wire::arp::{self, ArpPacket, Operation};
use crate::wire::ethernet::{ETHER_TYPE_ARP, ETHER_TYPE_IPV4, ETHER_TYPE_IPV6, EthernetFrame};
use crate::wire::ndp::{self, NdpMessage};
use crate::wire::{DropReason, Frame, dhcp, echo};

impl Responder {
    /// Rewrites an echo request for an announced VIP into its reply, and returns the length.
    pub fn answer_ping(&self, bytes: &mut [u8], packet_type: PacketType) -> Option<usize> {
        let frame = self.admit(bytes, packet_type).ok()?;
        let target = echo::target(&frame).ok()?;
        if !self.is_announced(target) {
            return None;
        }
        echo::turn(bytes, self.mac)
    }

    pub(super) fn receive(&mut self, bytes: &[u8], packet_type: PacketType) -> Result<Handled, DropReason> {
        let frame = self.admit(bytes, packet_type)?;
        match frame.ether_type {
            ETHER_TYPE_ARP => self.receive_arp(&frame),
            ETHER_TYPE_IPV6 => self.receive_ndp(&frame),
            ETHER_TYPE_IPV4 => {
                // A DHCP lease for a pool address shows that the DHCP server's range overlaps the pool.
                let lease = dhcp::Lease::parse(frame.payload)?;
                let address = lease.address.into();
                let is_vip = self.is_announced(address);
                if is_vip || self.pooled.contains(address) {
                    Ok(Handled::Leased { lease, is_vip })
                } else {
                    Err(DropReason::NotAnnounced)
                }
            }
            _ => Err(DropReason::EtherType),
        }
    }

    /// Parses the Ethernet header, rejecting frames that are for other hosts or from this node.
    fn admit<'a>(&self, bytes: &'a [u8], packet_type: PacketType) -> Result<EthernetFrame<'a>, DropReason> {
        match packet_type {
            PacketType::Host | PacketType::Broadcast | PacketType::Multicast => {}
            PacketType::OtherHost => return Err(DropReason::OtherHost),
            PacketType::Outgoing => return Err(DropReason::OwnFrame),
        }
        let frame = EthernetFrame::parse(bytes)?;
        if self.is_own(frame.source) {
            return Err(DropReason::OwnFrame);
        }
        Ok(frame)
    }

    fn receive_arp(&mut self, frame: &EthernetFrame<'_>) -> Result<Handled, DropReason> {
        // ARP is broadcast (RFC 826) or unicast (RFC 1122), never multicast.
        if !frame.destination.is_unicast() && frame.destination != MacAddress::BROADCAST {
            return Err(DropReason::OtherHost);
        }
        let packet = ArpPacket::parse(frame.payload)?;
        if self.is_own(packet.sender_mac) {
            return Err(DropReason::OwnFrame);
        }
        let claim = ForeignClaim {
            vip: packet.sender_ip.into(),
            mac: packet.sender_mac,
            is_answer: frame.destination.is_unicast(),
        };
        let target = (packet.operation == Operation::Request).then_some(packet.target_ip.into());
        let mac = self.mac;
        self.receive_packet(claim, target, || Some(arp::reply(mac, packet.target_ip, &packet)))
    }

    fn receive_ndp(&mut self, frame: &EthernetFrame<'_>) -> Result<Handled, DropReason> {
        // The address that the sender uses is the source of a solicitation, or the target of an advertisement.
        let (claimed, mac, asked) = match NdpMessage::parse(frame.payload)? {
            NdpMessage::Solicitation(asked) => (asked.source, asked.source_mac, Some(asked)),
            NdpMessage::Advertisement(advert) => (advert.target, advert.target_mac, None),
        };
        let mac = mac.unwrap_or(frame.source);
        if self.is_own(mac) {
            return Err(DropReason::OwnFrame);
        }
        if !mac.is_unicast() {
            return Err(DropReason::Sender);
        }
        let claim = ForeignClaim {
            vip: claimed.into(),
            mac,
            is_answer: frame.destination.is_unicast(),
        };
        let own = self.mac;
        self.receive_packet(claim, asked.map(|asked| asked.target.into()), || {
            asked.map(|asked| ndp::solicited(own, asked.target, asked.source, mac))
        })
    }

    /// Handles an ARP or NDP packet. `sender` has the address that the sender uses, which need not be a VIP, and
    /// `target` is the address that it requests, if any.
    ///
    /// The two are handled independently, so that a host in conflict over one VIP can still resolve the others.
    fn receive_packet(
        &mut self,
        sender: ForeignClaim,
        target: Option<IpAddr>,
        reply: impl FnOnce() -> Option<Frame>,
    ) -> Result<Handled, DropReason> {
        // RFC 5227 section 2.4: the sender address of any packet, request or reply, can conflict.
        let conflict = self.detect_conflict(sender);
        // A request for the sender's own address is an announcement. Replying would make two defending hosts loop.
        if let Some(vip) = target.filter(|target| *target != sender.vip) {
            let is_probe = sender.vip.is_unspecified();
            if !is_probe {
                self.note_asked(vip, sender.mac);
            } else if self.is_about_to_use(vip) {
                // RFC 5227 section 2.1.1, RFC 4862 section 5.4.3: a simultaneous probe is a conflict.
                return Ok(Handled::Answered(ForeignClaim { vip, ..sender }));
            }
            if self.is_announced(vip)
                && let Some(reply) = reply()
            {
                // Only one result can be returned, so the caller fetches the conflict separately.
                self.sender_conflict = conflict;
                return Ok(Handled::Reply(reply));
            }
        }
        conflict.ok_or(DropReason::NotAnnounced)
    }

    /// Records a request for a VIP, so that the caller learns from [`Self::poll_asked`] that clients use it.
    ///
    /// One client is enough to show that. But peers also resolve the VIP, to check that its owner answers. The first
    /// requester may be such a peer, so the second distinct requester is queued too.
    fn note_asked(&mut self, vip: IpAddr, by: MacAddress) {
        let is_first_request = self.schedule.note_asked(vip);
        if is_first_request && self.is_announced(vip) {
            self.only_askers.insert(vip, by);
            self.asked.insert(vip, by);
        } else if self.only_askers.get(&vip).is_some_and(|first| *first != by) {
            // `only_askers` has the VIPs with a single requester so far, and this is a second one.
            self.only_askers.remove(&vip);
            self.asked.insert(vip, by);
        }
    }

    /// Handles another host's use of an address. Returns `None` if there is nothing to report.
    fn detect_conflict(&mut self, claim: ForeignClaim) -> Option<Handled> {
        // If two nodes own a VIP and cannot gossip, one stops answering and *watches* the VIP: it keeps probing, and
        // resumes if several probes go unanswered. This packet shows that the other node is still there, so reset
        // that count.
        if let Some(unanswered) = self.watched.get_mut(&claim.vip) {
            *unanswered = 0;
        }
        if self.is_announced(claim.vip) {
            self.counters.foreign_claims += 1;
            return Some(Handled::ForeignClaim(claim));
        }
        match self.probes.purpose(claim.vip)? {
            ProbePurpose::FirstUse => Some(Handled::Answered(claim)),
            // The probe asked whether a peer answers for its VIP, and this is a unicast reply.
            ProbePurpose::Check if claim.is_answer => {
                self.probes.note_answered(claim.vip);
                // Every host on the link received this probe, so any other user of the address has had its chance to
                // reply. Cancel the repeats.
                self.schedule.stop(claim.vip);
                Some(Handled::Answered(claim))
            }
            // A broadcast or multicast announcement does not show that the host replies.
            ProbePurpose::Check => None,
        }
    }

    /// Whether the address is being probed before first use.
    fn is_about_to_use(&self, vip: IpAddr) -> bool {
        self.probes.purpose(vip) == Some(ProbePurpose::FirstUse)
    }

    fn is_own(&self, mac: MacAddress) -> bool {
        mac == self.mac || self.node_macs.contains(&mac)
    }

    fn is_announced(&self, address: IpAddr) -> bool {
        self.announced.contains_key(&address)
    }
}
