//! Probes the witnesses on one network, and compares the result with the peers'.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ipnet::IpNet;

use super::RouteCheck;
use super::misplacement::{Misplacement, PeerLink};
use super::networks::Network;
use super::split::Split;
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::Ownership;
use crate::speaker::grace::parse_reply;
use crate::time::Time;
use crate::wire::Frame;
use crate::wire::arp::{self, ArpPacket};
use crate::wire::ethernet::{ETHER_TYPE_ARP, EthernetFrame};
use crate::wire::ndp::{self, NdpMessage};

/// The rounds that must fail before the link counts as cut off, and that must pass before it no longer does.
const CONFIRMATIONS: u8 = 5;

/// A verdict outlasts a router's restart, during which no peer can confirm it.
const LIFETIME: Duration = Duration::from_secs(300);

/// After so many misses, a host is probed only once in [`BACKOFF`] rounds. Switches limit the rate of ARP.
const RETRIES: u32 = 3;
const BACKOFF: u32 = 20;

/// How many addresses of peers are probed, and how many other hosts.
const MAX_PEERS: usize = 4;
const MAX_HOSTS: usize = 2;

/// How much a witness proves. Virtual machines hear each other even if their hypervisor's uplink lacks the VLAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Peer,
    Host,
    Router,
}

#[derive(Clone, Copy, Debug, Default)]
struct Target {
    /// Set by a reply in the current round.
    mac: Option<MacAddress>,
    /// The rounds since its last reply.
    misses: u32,
    has_answered: bool,
    is_probed: bool,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) network: Network,
    peers: Vec<IpAddr>,
    targets: BTreeMap<IpAddr, Target>,
    /// The best host that answered in the last round.
    witness: Option<(Kind, IpAddr)>,
    /// The rounds since there was one.
    silence: usize,
    /// The best witness that a peer has named in the current round.
    control: Option<(Kind, IpAddr)>,
    /// That of the last round, if it was better than this node's.
    last_control: Option<IpAddr>,
    /// The rounds that contradict `verdict`.
    streak: u8,
    /// The best that this node has heard while it was cut off, and when the verdict expires. Anything better ends it.
    verdict: Option<(Option<Kind>, Time)>,
    misplacement: Misplacement,
    pub(super) split: Split,
}

impl Link {
    pub(super) fn new(network: Network) -> Self {
        Self {
            network,
            peers: Vec::new(),
            targets: BTreeMap::new(),
            witness: None,
            silence: 0,
            control: None,
            last_control: None,
            streak: 0,
            verdict: None,
            misplacement: Misplacement::default(),
            split: Split::default(),
        }
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.verdict.is_some() || self.misplacement.is_confirmed() || self.split.is_confirmed()
    }

    /// Whether a peer could have a better witness.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.witness.is_none_or(|(kind, _)| kind < Kind::Router) || self.misplacement.is_suspected()
    }

    pub(super) fn witness(&self) -> Option<IpAddr> {
        self.witness.map(|(_, address)| address)
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let vips = self.network.vips.iter().filter(|_| self.is_in_doubt());
        let peer = self.misplacement.awaited().map(|peer| peer.address);
        self.targets
            .keys()
            .chain(vips)
            .copied()
            .chain(peer)
            .chain(self.split.addresses())
    }

    /// Handles a frame that arrived on another link.
    pub(super) fn handle_echo(&mut self, index: IfIndex, frame: &[u8]) {
        if let Ok(frame) = EthernetFrame::parse(frame)
            && frame.source == self.network.interface.mac
            && self.network.main == Some((index, frame.destination))
        {
            self.misplacement.note_echo();
        }
    }

    /// Records the witness of the peer with this link.
    pub(super) fn note_control(&mut self, address: IpAddr, peer: Option<PeerLink>) {
        if let Some(peer) = peer.filter(|_| self.kind(address) > Kind::Peer) {
            self.misplacement.note_working(peer);
        }
        if !self.is_own(address) {
            self.control = self.control.max(Some((self.kind(address), address)));
        }
    }

    /// A reply counts for its sender. A request for a VIP only suggests its sender as a witness.
    pub(super) fn handle_frame(&mut self, frame: &[u8], ownership: &Ownership) {
        if let Some((mac, address)) = parse_reply(frame) {
            self.misplacement.note_reply(mac, address);
            self.split.note_reply(mac, address);
            self.targets
                .entry(address)
                .and_modify(|target| target.mac = Some(mac));
        } else if let Some(sender) = parse_client(frame, ownership)
            && self
                .targets
                .keys()
                .filter(|it| self.kind(**it) == Kind::Host)
                .count()
                < MAX_HOSTS
        {
            self.targets.entry(sender).or_default();
        }
    }

    pub(super) fn end_round(&mut self, now: Time, next_peer: Option<PeerLink>) {
        self.misplacement.end_round();
        let answered = self.targets.iter().filter(|(_, target)| target.mac.is_some());
        // Each node prefers its next peer, so that no peer has to answer all the others.
        let position = |address: &IpAddr| Reverse(self.peers.iter().position(|peer| peer == address));
        self.witness = answered
            .map(|(address, _)| (self.kind(*address), *address))
            .max_by_key(|(kind, address)| (*kind, position(address)));
        self.silence = self.witness.map_or(self.silence.saturating_add(1), |_| 0);
        let heard = self.witness.map(|(kind, _)| kind);
        let can_query = heard == Some(Kind::Router) && self.router_path().is_some();
        self.split.end_round(next_peer.filter(|_| can_query));
        let better = self.control.take().filter(|(kind, _)| Some(*kind) > heard);
        self.last_control = better.map(|(_, address)| address);
        let was_probed =
            |(_, address): &(Kind, IpAddr)| self.targets.get(address).is_some_and(|it| it.is_probed);
        let best = heard.max(self.verdict.and_then(|(best, _)| best));
        let missed = better.filter(was_probed).map(|_| (best, now + LIFETIME));
        self.streak = match (self.verdict, missed) {
            (None, Some(_)) => self.streak + 1,
            (Some((before, _)), None) if heard > before => self.streak + 1,
            // A peer's answer may have been lost.
            (None, None) if heard.is_none() => self.streak.saturating_sub(1),
            _ => 0,
        };
        if self.streak >= CONFIRMATIONS || self.verdict.is_some_and(|(_, until)| until <= now) {
            (self.verdict, self.streak) = (missed, 0);
        } else if self.verdict.is_some() {
            self.verdict = missed.or(self.verdict);
        }
    }

    /// Probes the witness, and the hosts that would be better. `peers` are the peers' addresses on this network.
    pub(super) fn start_round(&mut self, peers: Vec<IpAddr>) -> Vec<Frame> {
        self.peers = peers;
        let mut old = std::mem::take(&mut self.targets);
        let hosts = old
            .iter()
            .filter(|(_, target)| target.misses < RETRIES || target.mac.is_some());
        let hosts = hosts
            .map(|(address, _)| *address)
            .filter(|it| self.kind(*it) == Kind::Host);
        let known = self
            .network
            .routers
            .iter()
            .chain(self.peers.iter().take(self.silence.min(MAX_PEERS)));
        let heard = self.witness.map(|(kind, _)| kind);
        let better = known
            .copied()
            .chain(hosts)
            .filter(|it| Some(self.kind(*it)) > heard && !self.is_own(*it));
        let mut frames = self.misplacement_probes();
        for address in Vec::from_iter(better.chain(self.witness()).chain(self.last_control)) {
            if self.targets.contains_key(&address) {
                continue;
            }
            let before = old.remove(&address).unwrap_or_default();
            let (mac, has_answered) = (before.mac, before.has_answered || before.mac.is_some());
            let misses = mac.map_or(before.misses.wrapping_add(1), |_| 0);
            // A router that restarts must be a witness again soon after it is back.
            let is_awaited = has_answered && self.kind(address) == Kind::Router && misses.is_multiple_of(2);
            let is_control = self.last_control == Some(address);
            let is_probed = is_control || is_awaited || misses <= RETRIES || misses.is_multiple_of(BACKOFF);
            // Loss on a busy link must not add up to a verdict.
            let copies = usize::from(is_probed) + usize::from(is_control && !self.is_cut_off());
            frames.extend(std::iter::repeat_n(self.request(address, mac), copies));
            self.targets.insert(
                address,
                Target {
                    mac: None,
                    misses,
                    has_answered,
                    is_probed,
                },
            );
        }
        frames
    }

    pub(super) fn router_check(&self) -> Option<RouteCheck> {
        let (from, to) = self.router_path().filter(|_| self.split.is_query_due())?;
        Some(RouteCheck::Router {
            link: self.network.interface.index,
            from,
            to,
        })
    }

    /// This node's IPv4 address and the router's.
    fn router_path(&self) -> Option<(IpAddr, IpAddr)> {
        let known = self.network.routers.iter().copied().filter(IpAddr::is_ipv4);
        let router = known.min_by_key(|it| Some(*it) != self.witness())?;
        let own = self
            .network
            .interface
            .addresses
            .iter()
            .find(|own| own.contains(&router))?;
        Some((own.addr(), router))
    }

    /// The echo asks for a probed address, so that it passes the socket's filter.
    fn misplacement_probes(&self) -> Vec<Frame> {
        let subject = self.witness().or(self.network.routers.first().copied());
        let main = self.network.main.filter(|_| self.misplacement.is_echo_due());
        let echo = subject.zip(main.map(|(_, mac)| mac));
        let peer = self.misplacement.awaited().map(|peer| (peer.address, peer.mac));
        let probes = [echo, peer, peer.filter(|_| !self.is_cut_off())]
            .into_iter()
            .chain(
                self.split
                    .probes()
                    .map(|peer| peer.map(|it| (it.address, it.mac))),
            )
            .flatten();
        probes
            .map(|(address, mac)| self.request(address, Some(mac)))
            .collect()
    }

    fn request(&self, address: IpAddr, to: Option<MacAddress>) -> Frame {
        let link = &self.network.interface;
        match (address, to) {
            (IpAddr::V6(address), Some(to)) => ndp::question(link.mac, address, to),
            (IpAddr::V6(address), None) => ndp::resolution(link.mac, address),
            (IpAddr::V4(address), _) => {
                let own = link.addresses.iter().find_map(|own| match own {
                    IpNet::V4(own) if own.contains(&address) => Some(own.addr()),
                    _ => None,
                });
                let sender = (own.unwrap_or(Ipv4Addr::UNSPECIFIED), link.mac);
                arp::request(sender, (address, to.unwrap_or(MacAddress::BROADCAST)))
            }
        }
    }

    fn kind(&self, address: IpAddr) -> Kind {
        if self.peers.contains(&address) {
            Kind::Peer
        } else if self.network.routers.contains(&address) {
            Kind::Router
        } else {
            Kind::Host
        }
    }

    fn is_own(&self, address: IpAddr) -> bool {
        self.network
            .interface
            .addresses
            .iter()
            .any(|own| own.addr() == address)
    }
}

/// The address of a host outside the cluster that resolves a VIP.
fn parse_client(frame: &[u8], ownership: &Ownership) -> Option<IpAddr> {
    let frame = EthernetFrame::parse(frame).ok()?;
    let (sender, target): (IpAddr, IpAddr) = if frame.ether_type == ETHER_TYPE_ARP {
        let packet = ArpPacket::parse(frame.payload).ok()?;
        (packet.sender_ip.into(), packet.target_ip.into())
    } else if let NdpMessage::Solicitation(request) = NdpMessage::parse(frame.payload).ok()? {
        (request.source.into(), request.target.into())
    } else {
        return None;
    };
    let is_vip = |address| ownership.cluster_state().claims.contains_key(&address);
    let mut links = ownership.peer_interfaces().flat_map(|(_, links)| links);
    let is_client = !sender.is_unspecified() && !is_vip(sender) && links.all(|link| link.mac != frame.source);
    (is_vip(target) && is_client).then_some(sender)
}
