//! The ARP and NDP responder of one interface: replies, announcements and probes.
//!
//! The responder is given the complete set of VIPs on every change, and stops replying for a removed VIP
//! immediately. Frames go in and out as bytes.
//!
//! To *announce* a VIP is to answer requests for it, starting with a burst of gratuitous ARP or unsolicited NAs. The
//! responder also probes two kinds of VIP that it does not announce:
//!
//! - [`Responder::watch`]: this node has left the VIP to a competing owner. One probe per second shows whether that
//!   node still answers.
//! - [`Responder::inquire`]: the VIP is about to be used for the first time. Three probes show whether another host
//!   already has the address. The same probes can check that a peer answers for a VIP that it owns.
//!
//! [`Responder::poll_vacant`] reports when a competing owner has stopped answering, or the three probes are over.
//!
//! Every valid request for an announced VIP gets exactly one reply, including unicast requests, ARP probes
//! and duplicate address detection. Replies, this node's own frames, and frames for other hosts or VLANs get
//! none.
//!
//! [Glossary](crate::glossary): burst, competing owner.
//!
//! # Example
//!
//! A VIP is on no interface, so the kernel does not answer for it. The responder does, while this node owns the VIP:
//!
//! ```
//! use std::collections::BTreeMap;
//! use std::net::Ipv4Addr;
//!
//! use ferrolb_core::net::interface::MacAddress;
//! use ferrolb_core::responder::burst::Pacing;
//! use ferrolb_core::responder::plan::AnnounceTrigger;
//! use ferrolb_core::responder::{Handled, PacketType, Responder};
//! use ferrolb_core::time::Time;
//! use ferrolb_core::wire::{DropReason, arp};
//!
//! let node = MacAddress([2, 0, 0, 0, 0, 1]);
//! let client = MacAddress([2, 0, 0, 0, 0, 2]);
//! let vip = Ipv4Addr::new(192, 0, 2, 10);
//! let now = Time::from_millis(1_000);
//! let mut responder = Responder::new(node, Pacing::default(), 0);
//!
//! // The node becomes the owner, and updates its neighbors' caches at once.
//! responder.converge(now, node, BTreeMap::from([(vip.into(), AnnounceTrigger::default())]));
//! assert_eq!(responder.poll_frame(now), Some(arp::gratuitous_request(node, vip)));
//!
//! // A client asks who has the VIP, and gets a reply.
//! let request = arp::probe(client, vip);
//! let handled = responder.handle_frame(request.as_bytes(), PacketType::Broadcast);
//! assert!(matches!(handled, Handled::Reply(_)));
//!
//! // The VIP moves away. The node stops replying, and cancels its remaining announcements.
//! responder.converge(now, node, BTreeMap::new());
//! let handled = responder.handle_frame(request.as_bytes(), PacketType::Broadcast);
//! assert_eq!(handled, Handled::Dropped(DropReason::NotAnnounced));
//! assert_eq!(responder.poll_timeout(), None);
//! ```
//!
//! # Deviations from the RFCs
//!
//! Most of them shorten a failover or the wait for a new Service.
//!
//! - RFC 5227 section 2.1, RFC 4862 section 5.4.2: probes start without a random delay, because only one node probes,
//!   and take 600 ms. They are not repeated in a failover or when a link returns, because clients are waiting. Peers do
//!   check announced VIPs periodically.
//! - RFC 5227 section 2.3: there are five announcements instead of two. A lost one is costly, and Linux locks a cache
//!   entry for 1 s.
//! - RFC 5227 section 2.4: giving up a VIP resets no connections, because they belong to the service proxy.
//! - RFC 4861 section 7.2.4: a solicitation without a source option is answered at the frame's source MAC, because the
//!   kernel has the neighbor cache.
//! - RFC 4861 section 7.2.6: unsolicited advertisements are refreshed indefinitely, because switch entries expire.
//! - RFC 7527 section 4: probes carry no nonce. This node's own frames are recognized by their MAC address.
//! - RFC 9131 section 6.1.2: a new address is advertised to all nodes and with Override, because another node may just
//!   have owned it.

pub mod burst;
mod counters;
pub mod plan;
mod probes;
mod receive;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::net::address_set::AddressSet;
use crate::net::interface::MacAddress;
use crate::responder::burst::{BurstSchedule, FrameKind, Pacing, Urgency};
use crate::responder::plan::{AnnounceTrigger, ProbePurpose};
use crate::time::Time;
use crate::wire::{DropReason, Frame, arp, dhcp, ndp};
pub use counters::Counters;
use probes::Probes;

/// An address is unused after this many unanswered probes (`PROBE_NUM` of RFC 5227).
const PROBES: u8 = 3;

/// The responder of one interface.
#[derive(Debug)]
pub struct Responder {
    mac: MacAddress,
    /// The MACs of all the node's interfaces, some of which may be on this LAN.
    node_macs: BTreeSet<MacAddress>,
    /// The announced VIPs, with the last trigger applied to each.
    announced: BTreeMap<IpAddr, AnnounceTrigger>,
    /// The number of consecutive unanswered probes of each watched VIP.
    watched: BTreeMap<IpAddr, u8>,
    /// The VIPs whose probing has ended, until [`Self::poll_vacant`] returns them.
    vacant: BTreeSet<IpAddr>,
    /// The VIPs that a client has requested, with its MAC, until [`Self::poll_asked`] returns them.
    asked: BTreeMap<IpAddr, MacAddress>,
    /// The VIPs that only one host has requested since their last burst or refresh, with that host's MAC.
    only_askers: BTreeMap<IpAddr, MacAddress>,
    /// The deadlines and replies of the probes that [`Self::inquire`] started.
    probes: Probes,
    /// See [`Self::poll_sender_conflict`].
    sender_conflict: Option<Handled>,
    /// The addresses of all pools.
    pooled: Arc<AddressSet>,
    /// When each VIP's next announcement or probe is due.
    schedule: BurstSchedule,
    counters: Counters,
    /// The number of replies already counted against the rate limit.
    counted_replies: u64,
}

/// The kernel's classification of a received frame: `PACKET_*` in packet(7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum PacketType {
    /// For this interface or one of its bond ports. On a passthru macvlan, this includes frames for other
    /// hosts.
    Host,
    /// Link-layer broadcast.
    Broadcast,
    /// Link-layer multicast.
    Multicast,
    /// For another host, seen in promiscuous mode, or for another interface, such as a VLAN interface.
    OtherHost,
    /// Sent by this interface.
    Outgoing,
}

/// The outcome of handling a received frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Handled {
    /// A reply to send once.
    Reply(Frame),
    /// Another host uses an announced VIP.
    ForeignClaim(ForeignClaim),
    /// Another host uses a probed VIP, or is probing for it too.
    Answered(ForeignClaim),
    /// A DHCP client accepted an offer for a VIP or a pool address.
    Leased {
        /// The address and server.
        lease: dhcp::Lease,
        /// The address is announced on this interface.
        is_vip: bool,
    },
    /// The frame was ignored.
    Dropped(DropReason),
}

/// Evidence that another host uses a VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ForeignClaim {
    /// The VIP.
    pub vip: IpAddr,
    /// The other host's MAC address.
    pub mac: MacAddress,
    /// The frame was unicast, as replies are, which indicates that the host receives our requests.
    pub is_answer: bool,
}

impl Responder {
    /// A responder that announces nothing yet. The seed only jitters re-announcements.
    pub fn new(mac: MacAddress, pacing: Pacing, seed: u64) -> Self {
        Self {
            mac,
            node_macs: BTreeSet::new(),
            announced: BTreeMap::new(),
            watched: BTreeMap::new(),
            vacant: BTreeSet::new(),
            asked: BTreeMap::new(),
            only_askers: BTreeMap::new(),
            probes: Probes::default(),
            sender_conflict: None,
            pooled: Arc::default(),
            schedule: BurstSchedule::new(pacing, seed),
            counters: Counters::default(),
            counted_replies: 0,
        }
    }

    /// Sets the MACs of all the node's interfaces, whose frames are ignored.
    pub fn set_node_macs(&mut self, macs: BTreeSet<MacAddress>) {
        self.node_macs = macs;
    }

    /// Sets the pool addresses, for which DHCP leases are reported.
    pub fn set_pooled(&mut self, pooled: Arc<AddressSet>) {
        self.pooled = pooled;
    }

    /// Replaces the interface's MAC and the VIPs announced on it. Removed VIPs are withdrawn immediately.
    ///
    /// A new VIP or a changed MAC starts a burst. The caller can request another burst by changing a VIP's
    /// [`AnnounceTrigger::burst`], or one frame against a conflicting host by changing [`AnnounceTrigger::defenses`].
    pub fn converge(&mut self, now: Time, mac: MacAddress, announced: BTreeMap<IpAddr, AnnounceTrigger>) {
        let has_new_mac = self.mac != mac;
        self.mac = mac;
        self.retain(|vip| announced.contains_key(vip));
        for (&vip, trigger) in &announced {
            let previous = self.announced.get(&vip);
            if has_new_mac || previous.is_none_or(|previous| previous.burst != trigger.burst) {
                let urgency = self.urgency(vip, *trigger);
                self.schedule.start(now, vip, urgency);
            } else if previous.is_some_and(|previous| previous.defenses != trigger.defenses) {
                // Defend the VIP with one announcement.
                self.schedule.contradict(now, vip);
            }
        }
        self.announced = announced;
    }

    /// Immediately withdraws the VIPs that do not match the predicate.
    pub fn retain(&mut self, is_kept: impl Fn(&IpAddr) -> bool) {
        self.announced.retain(|vip, _| {
            let is_kept = is_kept(vip);
            if !is_kept {
                self.schedule.stop(*vip);
                self.only_askers.remove(vip);
            }
            is_kept
        });
    }

    /// Withdraws all VIPs and stops probing, as when the link goes down. The rate limiter keeps its state.
    pub fn fall_silent(&mut self, now: Time) {
        self.retain(|_| false);
        self.watch(now, &BTreeSet::new());
        self.inquire(now, &BTreeMap::new());
    }

    /// Sets the VIPs whose competing owner is probed once a second. They must not be announced.
    pub fn watch(&mut self, now: Time, watched: &BTreeSet<IpAddr>) {
        for (vip, _) in self.watched.extract_if(.., |vip, _| !watched.contains(vip)) {
            // The schedule has one entry per VIP, which may by now be an announcement or a conflict probe.
            if !self.announced.contains_key(&vip) && self.probes.purpose(vip).is_none() {
                self.schedule.stop(vip);
            }
        }
        self.vacant
            .retain(|vip| watched.contains(vip) || self.probes.purpose(*vip).is_some());
        for vip in watched {
            if let Entry::Vacant(entry) = self.watched.entry(*vip) {
                entry.insert(0);
                self.schedule.probe(now, *vip);
            }
        }
    }

    /// Sets the VIPs that get three probes, either to detect a conflict before their first use or to check that the
    /// peer that owns them answers. They must not be announced here.
    pub fn inquire(&mut self, now: Time, asked: &BTreeMap<IpAddr, ProbePurpose>) {
        // Compare with the previous set: stop probing the VIPs that have left it, and start on the new ones.
        let (ended, new) = self.probes.replace(asked);
        for vip in ended {
            if !self.announced.contains_key(&vip) && !self.watched.contains_key(&vip) {
                self.schedule.stop(vip);
            }
        }
        for vip in new {
            self.schedule.inquire(now, vip);
        }
    }

    /// Returns the next VIP whose probes went unanswered, once.
    ///
    /// A VIP that is probed before first use is returned when its probes are over, even if a host replied. The caller
    /// has then already learned of the conflict from [`Handled::Answered`].
    pub fn poll_vacant(&mut self, now: Time) -> Option<IpAddr> {
        while let Some(result) = self.probes.poll_result(now) {
            if result.is_late {
                // This process stalled past the deadline and may have missed replies, so probe again.
                self.schedule.inquire(now, result.vip);
            } else if result.purpose == ProbePurpose::FirstUse || !result.is_answered {
                self.vacant.insert(result.vip);
            }
        }
        self.vacant.pop_first()
    }

    /// Starts a burst for every VIP, as after a link flap.
    pub fn announce_again(&mut self, now: Time) {
        for (&vip, trigger) in &self.announced {
            self.schedule.start(now, vip, self.urgency(vip, *trigger));
        }
    }

    /// The priority of a VIP's first announcement.
    fn urgency(&self, vip: IpAddr, trigger: AnnounceTrigger) -> Urgency {
        match self.probes.purpose(vip) {
            Some(ProbePurpose::FirstUse) => Urgency::FirstUse,
            _ if trigger.is_in_demand => Urgency::InDemand,
            _ => Urgency::Usual,
        }
    }

    /// Returns the next announced VIP that a host requested, and that host's MAC. The election learns from this which
    /// VIPs have clients.
    ///
    /// Only the first two requesters after each burst or refresh of a VIP are returned. One would not be enough,
    /// because it may be a peer that checks the VIP.
    pub fn poll_asked(&mut self) -> Option<(IpAddr, MacAddress)> {
        self.asked.pop_first()
    }

    /// Counts the replies since the last call against the rate limit.
    pub fn pace_answers(&mut self, now: Time) {
        let count = self.counters.replies - self.counted_replies;
        self.counted_replies = self.counters.replies;
        self.schedule.note_answered(now, count);
    }

    /// Handles a received frame. Call [`Self::poll_sender_conflict`] afterwards.
    pub fn handle_frame(&mut self, bytes: &[u8], packet_type: PacketType) -> Handled {
        self.sender_conflict = None;
        let handled = self.receive(bytes, packet_type).unwrap_or_else(Handled::Dropped);
        match handled {
            Handled::Reply(_) => self.counters.replies += 1,
            Handled::Leased { .. } => self.counters.leases += 1,
            Handled::ForeignClaim(_) | Handled::Answered(_) => {}
            Handled::Dropped(reason) => self.counters.count_dropped(reason),
        }
        handled
    }

    /// The conflict that the last frame revealed, if [`Self::handle_frame`] returned a reply instead. That happens
    /// when a host requests one VIP while it uses another VIP as its sender address.
    pub const fn poll_sender_conflict(&mut self) -> Option<Handled> {
        self.sender_conflict.take()
    }

    /// Leaves the [`Handled::ForeignClaim`] just returned out of the counters, because the caller expected it.
    pub const fn discount_foreign_claim(&mut self) {
        self.counters.foreign_claims = self.counters.foreign_claims.saturating_sub(1);
    }

    /// When to call [`Self::poll_frame`] and [`Self::poll_vacant`] next.
    pub fn poll_timeout(&self) -> Option<Time> {
        let deadlines = [self.schedule.poll_timeout(), self.probes.poll_timeout()];
        deadlines.into_iter().flatten().min()
    }

    /// The next announcement or probe that is due.
    pub fn poll_frame(&mut self, now: Time) -> Option<Frame> {
        let (vip, kind) = self.schedule.poll(now)?;
        // A `Probe` comes from `watch`, and an `Inquiry` from `inquire`. All other frames are announcements.
        if !matches!(kind, FrameKind::Probe | FrameKind::Inquiry) {
            self.counters.announcements += 1;
        }
        // A watched VIP is never announced, so this frame is a probe of its competing owner. The probe counts as
        // unanswered until a frame from that owner resets the count.
        if let Some(unanswered) = self.watched.get_mut(&vip) {
            if *unanswered == PROBES {
                self.vacant.insert(vip);
            }
            *unanswered = unanswered.saturating_add(1);
        }
        self.probes.note_sent(now, vip);
        Some(self.build_frame(vip, kind))
    }

    fn build_frame(&self, vip: IpAddr, kind: FrameKind) -> Frame {
        match (vip, kind) {
            // Check a peer's VIP with an ordinary solicitation. Unlike a DAD probe, that gets a unicast reply.
            (IpAddr::V6(vip), FrameKind::Inquiry)
                if self.probes.purpose(vip.into()) == Some(ProbePurpose::Check) =>
            {
                ndp::resolution(self.mac, vip)
            }
            (IpAddr::V4(vip), FrameKind::Probe | FrameKind::Inquiry) => arp::probe(self.mac, vip),
            (IpAddr::V6(vip), FrameKind::Probe | FrameKind::Inquiry) => ndp::probe(self.mac, vip),
            (IpAddr::V4(vip), FrameKind::GratuitousReply) => arp::gratuitous_reply(self.mac, vip),
            (IpAddr::V4(vip), FrameKind::GratuitousRequest | FrameKind::Unsolicited) => {
                arp::gratuitous_request(self.mac, vip)
            }
            (
                IpAddr::V6(vip),
                FrameKind::GratuitousRequest | FrameKind::GratuitousReply | FrameKind::Unsolicited,
            ) => ndp::unsolicited(self.mac, vip),
        }
    }

    /// Records that the frames from [`Self::poll_frame`] have been transmitted.
    pub fn note_left(&mut self, now: Time) {
        self.schedule.note_left(now);
    }

    /// Builds a probe for a conflicting host. Probe and reply are unicast, so they arrive even if a snooping
    /// switch has not seen the host join the VIP's group.
    pub fn question(&self, claim: ForeignClaim) -> Frame {
        let ForeignClaim { vip, mac, .. } = claim;
        match vip {
            IpAddr::V4(vip) => arp::question(self.mac, vip, mac),
            IpAddr::V6(vip) => ndp::question(self.mac, vip, mac),
        }
    }

    /// The announced VIPs.
    pub fn announced(&self) -> impl Iterator<Item = IpAddr> {
        self.announced.keys().copied()
    }

    /// The frame counters.
    pub const fn counters(&self) -> Counters {
        self.counters
    }
}

#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
#[cfg(test)]
mod tests;
