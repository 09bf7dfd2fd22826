//! Probes the hosts on one second network (a network that has VIPs but carries no gossip) by ARP or NDP.
//!
//! A link can have a carrier and still not reach its network, as when its switch port lacks the VLAN. Gossip does not
//! notice, because it uses the node's main link. Unanswered probes alone prove nothing either, because the probed host
//! may be down. So the node compares its results with those of its peers.
//!
//! Probes go out in rounds of 400 ms. A router is a *better* host than a client, and a client better than a peer,
//! because its reply shows more about whether clients can reach this node.
//!
//! The best reference host that a peer has reported serves as the control: it is known to be up, so it should answer
//! this node too. Each round probes this node's reference host, a better control, and any other known host that would
//! be better.
//!
//! Three detectors use the replies, and each can declare the link cut off:
//!
//! - [`Verdict`]: the control answers a peer, but not this node.
//! - [`Misplacement`]: the link is on the main link's LAN by mistake. To find out, it sends a frame (the *echo*) to
//!   the main link, which arrives only if both are on one LAN.
//! - [`Split`]: the link is on another VLAN than the peers' links.
//!
//! The last two are needed because a Linux router answers ARP for all its addresses on every VLAN. It therefore
//! answers a miswired link too.
//!
//! For example, only a peer answers this node, while another peer reports the router. The router becomes the control. If it
//! ignores this node's probes in five rounds, the link is cut off, and its VIPs move to other nodes.
//!
//! [Glossary](crate::glossary): control, cut off, main link, reference host, round.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use super::RouteCheck;
use super::misplacement::Misplacement;
use super::networks::{Network, PeerLink};
use super::split::Split;
use super::verdict::{HostKind, Verdict};
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::Ownership;
use crate::time::Time;
use crate::wire::Frame;
use crate::wire::arp::ArpPacket;
use crate::wire::ethernet::{ETHER_TYPE_ARP, EthernetFrame};
use crate::wire::ndp::NdpMessage;
use crate::wire::neighbor::{Reply, Request};

/// The rounds without a reply after which a client is forgotten, and the probes of any other host back off.
const ROUNDS_UNTIL_BACKOFF: u32 = 3;

/// The rounds between two probes of a host that does not reply. Switches limit the rate of ARP.
const BACKOFF_ROUNDS: u32 = 20;

/// The most peer addresses that are tried as reference hosts.
const MAX_PEERS: usize = 4;

/// The most overheard clients that are tried as reference hosts.
const MAX_CLIENTS: usize = 2;

/// This node's link to a second network.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) network: Network,
    /// The peers' addresses on the network, starting with the peer that follows this node by name.
    peers: Vec<IpAddr>,
    /// The hosts whose reply counts in the current round.
    targets: BTreeMap<IpAddr, Target>,
    reference_host: Option<Host>,
    rounds_without_reference_host: usize,
    /// The best reference host that a peer has reported in the current round.
    reported_control: Option<Host>,
    /// The control that was reported in the last round, if it was better than this node's reference host.
    control_to_probe: Option<IpAddr>,
    verdict: Verdict,
    misplacement: Misplacement,
    pub(super) split: Split,
}

/// A host on the network. A better kind sorts higher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Host {
    kind: HostKind,
    address: IpAddr,
}

/// The probes of one host.
#[derive(Clone, Copy, Debug, Default)]
struct Target {
    /// The source MAC address of the host's reply in the current round. The next probe is unicast to it.
    reply_mac: Option<MacAddress>,
    rounds_without_reply: u32,
    has_ever_replied: bool,
    /// Whether the current round has sent the host a probe.
    is_probed: bool,
}

impl Link {
    pub(super) fn new(network: Network) -> Self {
        Self {
            network,
            peers: Vec::new(),
            targets: BTreeMap::new(),
            reference_host: None,
            rounds_without_reference_host: 0,
            reported_control: None,
            control_to_probe: None,
            verdict: Verdict::REACHABLE,
            misplacement: Misplacement::default(),
            split: Split::default(),
        }
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.verdict.is_cut_off() || self.misplacement.is_confirmed() || self.split.is_confirmed()
    }

    /// Whether to ask the peers for their reference hosts. That is needed if no router answers, or if this link may
    /// be plugged into the main LAN, where a router's answer proves nothing.
    pub(super) fn needs_control(&self) -> bool {
        self.reference_kind() != Some(HostKind::Router) || self.misplacement.is_suspected()
    }

    pub(super) fn reference_address(&self) -> Option<IpAddr> {
        self.reference_host.map(|host| host.address)
    }

    fn reference_kind(&self) -> Option<HostKind> {
        self.reference_host.map(|host| host.kind)
    }

    fn is_better_than_reference(&self, kind: HostKind) -> bool {
        self.reference_host.is_none_or(|reference| kind > reference.kind)
    }

    /// The addresses whose ARP and NDP frames the socket's filter must let through.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        // Requests for the VIPs reveal clients, which can serve as reference hosts.
        let vips: &[IpAddr] = if self.needs_control() {
            &self.network.vips
        } else {
            &[]
        };
        // `Misplacement` and `Split` probe peers of their own choice, and need those replies too.
        let peer = self.misplacement.awaited().map(|peer| peer.address);
        self.targets
            .keys()
            .chain(vips)
            .copied()
            .chain(peer)
            .chain(self.split.addresses())
    }

    /// Handles a frame that arrived on another link. It may be the echo that this link has sent to the main link.
    pub(super) fn handle_echo(&mut self, index: IfIndex, frame: &[u8]) {
        if let Ok(frame) = EthernetFrame::parse(frame)
            && frame.source == self.network.interface.mac
            && let Some(main) = self.network.main
            && main.index == index
            && main.mac == frame.destination
        {
            self.misplacement.note_echo();
        }
    }

    /// Records that a peer has reported `address` as its reference host. `reporter` is that peer's link, if it is known.
    pub(super) fn note_control(&mut self, address: IpAddr, reporter: Option<PeerLink>) {
        let control = self.host(address);
        if control.kind != HostKind::Peer
            && let Some(reporter) = reporter
        {
            // A host outside the cluster answers that peer, so its link is a good one to compare with.
            self.misplacement.note_working(reporter);
        }
        if !self.is_own(address) {
            self.reported_control = self.reported_control.max(Some(control));
        }
    }

    /// Records a reply to a probe. A client's request for a VIP does not count as one, but gets that client probed.
    pub(super) fn handle_frame(&mut self, frame: &[u8], ownership: &Ownership) {
        if let Some(reply) = Reply::parse(frame) {
            self.misplacement.note_reply(reply.source_mac, reply.address);
            self.split.note_reply(reply.source_mac, reply.address);
            if let Some(target) = self.targets.get_mut(&reply.address) {
                target.reply_mac = Some(reply.source_mac);
            }
        } else if let Some(client) = parse_client(frame, ownership)
            && self.clients().count() < MAX_CLIENTS
        {
            self.targets.entry(client).or_default();
        }
    }

    /// Judges the replies of the current round. `next_peer` is the IPv4 link of the peer that follows this node by name.
    pub(super) fn end_round(&mut self, now: Time, next_peer: Option<PeerLink>) {
        self.misplacement.end_round();

        self.reference_host = self.best_replying_host();
        if self.reference_host.is_some() {
            self.rounds_without_reference_host = 0;
        } else {
            self.rounds_without_reference_host = self.rounds_without_reference_host.saturating_add(1);
        }
        let heard = self.reference_kind();

        // `Split` probes the next peer. If that peer does not answer, one of the two nodes may be on the wrong VLAN.
        // An IP query of the router shows which, because the router sends IP replies only to the right VLAN. So give
        // `Split` a peer only while that query is possible.
        let can_query_router = heard == Some(HostKind::Router) && self.router_query().is_some();
        self.split
            .end_round(if can_query_router { next_peer } else { None });

        self.control_to_probe = match self.reported_control.take() {
            Some(control) if self.is_better_than_reference(control.kind) => Some(control.address),
            _ => None,
        };
        self.verdict = if self.has_missed_control() {
            self.verdict.after_miss(now, heard)
        } else {
            self.verdict.after_round_without_miss(now, heard)
        };
    }

    /// The best kind of host wins. Among peers, each node prefers the next one, so that no peer has to answer all others.
    fn best_replying_host(&self) -> Option<Host> {
        let peer_position = |host: &Host| self.peers.iter().position(|peer| *peer == host.address);
        self.targets
            .iter()
            .filter(|(_, target)| target.reply_mac.is_some())
            .map(|(address, _)| self.host(*address))
            .max_by_key(|host| (host.kind, Reverse(peer_position(host))))
    }

    /// Whether the control ignored a probe in this round.
    ///
    /// There is no need to look for its reply. `control_to_probe` is set only if the control is better than every host
    /// that replied, so the control cannot be among them.
    fn has_missed_control(&self) -> bool {
        let Some(control) = self.control_to_probe else {
            return false;
        };
        self.targets.get(&control).is_some_and(|target| target.is_probed)
    }

    /// Starts a round, and returns its probes. `peers` are the peers' addresses on this network.
    pub(super) fn start_round(&mut self, peers: Vec<IpAddr>) -> Vec<Frame> {
        self.peers = peers;
        let mut frames = self.misplacement_probes();
        frames.extend(
            self.split
                .probes()
                .map(|peer| self.request(peer.address, Some(peer.mac))),
        );

        let addresses = self.next_targets();
        let previous_targets = std::mem::take(&mut self.targets);
        for address in addresses {
            if self.targets.contains_key(&address) {
                continue;
            }
            let previous = previous_targets.get(&address).copied().unwrap_or_default();
            let is_control = self.control_to_probe == Some(address);
            let mut target = previous.in_next_round();
            target.is_probed = is_control || target.is_probe_due(self.kind(address));
            if target.is_probed {
                frames.push(self.request(address, previous.reply_mac));
            }
            if is_control && !self.is_cut_off() {
                // A second copy keeps packet loss on a busy link from adding up to a verdict.
                frames.push(self.request(address, previous.reply_mac));
            }
            self.targets.insert(address, target);
        }
        frames
    }

    /// The next round's targets: the known hosts that would be better than the reference host, the reference host
    /// itself, and the control. An address may appear twice.
    fn next_targets(&self) -> Vec<IpAddr> {
        // Each round in which nothing answers tries one more peer.
        let peer_count = self.rounds_without_reference_host.min(MAX_PEERS);
        let peers = self.peers.iter().take(peer_count);
        let clients = self
            .clients()
            .filter(|(_, target)| !target.is_unresponsive())
            .map(|(address, _)| address);
        let known = self.network.routers.iter().chain(peers).chain(clients).copied();
        let better = known
            .filter(|address| self.is_better_than_reference(self.kind(*address)) && !self.is_own(*address));
        better
            .chain(self.reference_address())
            .chain(self.control_to_probe)
            .collect()
    }

    /// The frames for [`Misplacement`]: the echo to this node's main link, and probes of a peer whose link is known
    /// to work.
    fn misplacement_probes(&self) -> Vec<Frame> {
        let mut frames = Vec::new();
        // The echo is an ordinary ARP or NDP request, sent to the main link's MAC address. The socket's filter admits
        // frames by IP address, so ask for an address that is probed anyway.
        let probed_address = self.reference_address().or(self.network.routers.first().copied());
        if self.misplacement.is_echo_due()
            && let Some(main) = self.network.main
            && let Some(address) = probed_address
        {
            frames.push(self.request(address, Some(main.mac)));
        }
        if let Some(peer) = self.misplacement.awaited() {
            let request = self.request(peer.address, Some(peer.mac));
            frames.push(request);
            if !self.is_cut_off() {
                // A second copy guards against packet loss.
                frames.push(request);
            }
        }
        frames
    }

    /// The IP query of the router, if [`Split`] needs one in this round.
    pub(super) fn router_check(&self) -> Option<RouteCheck> {
        if !self.split.is_query_due() {
            return None;
        }
        self.router_query()
    }

    /// A query of an IPv4 router, preferably the one that answers. `None` unless this node has an address in its subnet.
    fn router_query(&self) -> Option<RouteCheck> {
        let routers = || self.network.routers.iter().copied().filter(IpAddr::is_ipv4);
        let answering = routers().find(|router| Some(*router) == self.reference_address());
        let router = answering.or_else(|| routers().next())?;
        let from = self.own_address_in_subnet_of(router)?;
        Some(RouteCheck::Router {
            link: self.network.interface.index,
            from,
            to: router,
        })
    }

    fn request(&self, target: IpAddr, unicast_to: Option<MacAddress>) -> Frame {
        let request = Request {
            sender_mac: self.network.interface.mac,
            sender_ip: self.own_address_in_subnet_of(target),
            target,
            unicast_to,
        };
        request.frame()
    }

    fn clients(&self) -> impl Iterator<Item = (&IpAddr, &Target)> {
        self.targets
            .iter()
            .filter(|(address, _)| self.kind(**address) == HostKind::Client)
    }

    fn host(&self, address: IpAddr) -> Host {
        Host {
            kind: self.kind(address),
            address,
        }
    }

    fn kind(&self, address: IpAddr) -> HostKind {
        if self.peers.contains(&address) {
            HostKind::Peer
        } else if self.network.routers.contains(&address) {
            HostKind::Router
        } else {
            HostKind::Client
        }
    }

    fn own_address_in_subnet_of(&self, host: IpAddr) -> Option<IpAddr> {
        let addresses = &self.network.interface.addresses;
        let own = addresses.iter().find(|own| own.contains(&host))?;
        Some(own.addr())
    }

    fn is_own(&self, address: IpAddr) -> bool {
        let addresses = &self.network.interface.addresses;
        addresses.iter().any(|own| own.addr() == address)
    }
}

impl Target {
    fn in_next_round(self) -> Self {
        if self.reply_mac.is_some() {
            return Self {
                has_ever_replied: true,
                ..Self::default()
            };
        }
        Self {
            rounds_without_reply: self.rounds_without_reply.wrapping_add(1),
            is_probed: false,
            ..self
        }
    }

    fn is_probe_due(self, kind: HostKind) -> bool {
        if self.rounds_without_reply <= ROUNDS_UNTIL_BACKOFF {
            return true;
        }
        if kind == HostKind::Router && self.has_ever_replied {
            // A router that restarts must become the reference host again soon after it is back.
            return self.rounds_without_reply.is_multiple_of(2);
        }
        self.rounds_without_reply.is_multiple_of(BACKOFF_ROUNDS)
    }

    const fn is_unresponsive(self) -> bool {
        self.reply_mac.is_none() && self.rounds_without_reply >= ROUNDS_UNTIL_BACKOFF
    }
}

/// The sender's address, if the frame is a request for a VIP from a host outside the cluster.
fn parse_client(frame: &[u8], ownership: &Ownership) -> Option<IpAddr> {
    let frame = EthernetFrame::parse(frame).ok()?;
    let (sender, target): (IpAddr, IpAddr) = if frame.ether_type == ETHER_TYPE_ARP {
        let packet = ArpPacket::parse(frame.payload).ok()?;
        (packet.sender_ip.into(), packet.target_ip.into())
    } else if let Ok(NdpMessage::Solicitation(request)) = NdpMessage::parse(frame.payload) {
        (request.source.into(), request.target.into())
    } else {
        return None;
    };
    let is_vip = |address| ownership.cluster_state().claims.contains_key(&address);
    if !is_vip(target) || sender.is_unspecified() || is_vip(sender) {
        return None;
    }
    let mut peer_links = ownership.peer_interfaces().flat_map(|(_, links)| links);
    if peer_links.any(|link| link.mac == frame.source) {
        return None;
    }
    Some(sender)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::simulator::fixtures::mk_interface;

    const ROUTER: IpAddr = host(254);

    const fn host(number: u8) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(192, 0, 2, number))
    }

    fn link() -> Link {
        Link::new(Network {
            interface: mk_interface(0),
            main: None,
            vips: Vec::new(),
            routers: [ROUTER].into(),
        })
    }

    /// Runs a round with the peers 2 and 3.
    fn round(link: &mut Link, replying: &[IpAddr]) {
        link.start_round(vec![host(2), host(3)]);
        for address in replying {
            link.targets.get_mut(address).unwrap().reply_mac = Some(MacAddress([2; 6]));
        }
        link.end_round(Time::ZERO, None);
    }

    #[test]
    fn each_silent_round_tries_another_peer_and_the_best_reply_wins() {
        let mut link = link();
        round(&mut link, &[]);
        assert_eq!(link.next_targets(), [ROUTER, host(2)]);
        round(&mut link, &[]);
        round(&mut link, &[host(2), host(3)]);
        assert_eq!(link.reference_address(), Some(host(2)));
        assert!(link.needs_control());
        round(&mut link, &[host(2), ROUTER]);
        assert_eq!(link.next_targets(), [ROUTER]);
        assert!(!link.needs_control());
    }

    #[test]
    fn a_control_is_missed_only_once_it_has_been_probed() {
        let mut link = link();
        for is_missed in [false, true] {
            link.note_control(host(50), None);
            round(&mut link, &[]);
            assert_eq!(link.has_missed_control(), is_missed);
        }
    }

    #[test]
    fn probes_back_off_less_for_a_router_that_has_replied() {
        let due_rounds = |has_ever_replied| {
            Vec::from_iter((1..=20).filter(|&rounds_without_reply| {
                let target = Target {
                    rounds_without_reply,
                    has_ever_replied,
                    ..Target::default()
                };
                target.is_probe_due(HostKind::Router)
            }))
        };
        assert_eq!(due_rounds(false), [1, 2, 3, 20]);
        assert_eq!(due_rounds(true)[..6], [1, 2, 3, 4, 6, 8]);
    }
}
