//! Finds the links of this node that have a carrier but do not reach their network, as when a switch port lacks a VLAN.
//!
//! Gossip tests only the main LAN. On each second network, a speaker therefore resolves a few hosts by ARP or NDP in
//! every round. The best host that answers is its reference host. For example, n1's port lacks a VLAN:
//!
//! 1. No router answers n1, so it asks its peers for their reference hosts. n2 names the router.
//! 2. n1 probes that router. After five rounds in which it answers n2 but not n1, n1 declares its own link cut off.
//! 3. n1 repeats that verdict to its peers for as long as it holds, and owns the network's VIPs only as a last resort.
//!
//! ARP and NDP cannot show two other faults. Each needs a [`RouteCheck`], which the driver (the caller that does the
//! I/O) runs through the node's IP stack.
//!
//! The first is a port on the wrong VLAN. A Linux router answers ARP on every VLAN, but routes IP replies only to the
//! right one. A node that cannot resolve a peer therefore queries the router over IP. A reply *proves* its VLAN.
//!
//! The second is a missing default route. Gossip lists only plain routes over Ethernet. A node without one asks its
//! kernel, which may have a route through a tunnel.
//!
//! Speakers exchange two messages. A *link report* (`Report`) has the questions, answers and verdicts of the example.
//! A *route report* lists the route checks that have passed.
//!
//! Silence alone proves nothing, so a restarting router or isolated ports move no VIP.
//! `docs/contributing/reachability.md` lists the rules.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `networks` | Which networks are checked |
//! | `link` | Which hosts are probed on one network |
//! | `verdict` | A link misses the hosts that answer its peers |
//! | `misplacement` | A link is on the main LAN by mistake |
//! | `split` | A link is on the wrong VLAN |
//! | `routes` | A node lacks a default route |
//!
//! [Glossary](crate::glossary): control, cut off, last resort, main link, reference host, round, second network.

mod link;
mod misplacement;
mod networks;
mod routes;
mod split;
mod verdict;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use self::link::Link;
pub use self::networks::Gateways;
use self::routes::MissingRoutes;
use self::wire::ReferenceHost;
pub(super) use self::wire::{EXTENSION, ROUTES_EXTENSION, Report, RouteReport};
use crate::k8s::node::NodeName;
use crate::net::address::Family;
use crate::net::interface::IfIndex;
use crate::ownership::Ownership;
use crate::time::Time;
use crate::wire::Frame;

/// The interval between probes, and the time for their replies.
const ROUND: Duration = Duration::from_millis(400);

/// How long a peer's verdict stands without being repeated.
const VERDICT_LIFETIME: Duration = Duration::from_secs(3);

/// The most peers that are asked for their reference host, per network and round.
const FANOUT: usize = 6;

/// A check that needs the node's IP stack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RouteCheck {
    /// Whether the kernel can route to other networks at all, for example through a tunnel.
    DefaultRoute(Family),
    /// Whether a router replies to an IP packet.
    Router {
        /// The link to the router.
        link: IfIndex,
        /// This node's address on it.
        from: IpAddr,
        /// The router's address.
        to: IpAddr,
    },
    /// Whether a pod answers a TCP SYN to its own address or to a VIP. The handshake must not complete.
    Pod(std::net::SocketAddr),
}

#[derive(Debug, Default)]
pub(super) struct Reachability {
    gateways: Gateways,
    /// This node's links to second networks.
    links: BTreeMap<IfIndex, Link>,
    /// Whether `links` follows the current cluster state.
    are_links_current: bool,
    round: usize,
    next_round: Time,
    /// The links that peers have declared cut off, and when each verdict expires.
    peer_verdicts: BTreeMap<(NodeName, IfIndex), Time>,
    routes: MissingRoutes,
    /// The frames that the driver has yet to send.
    probes: Vec<(IfIndex, Frame)>,
    /// The unsent link report for each peer.
    reports: BTreeMap<NodeName, Report>,
    /// The checks that the driver has yet to start.
    checks: Vec<RouteCheck>,
    /// The route checks that have passed since the last route report.
    next_route_report: RouteReport,
    /// The unsent route report for each peer, encoded.
    route_reports: Vec<(NodeName, Vec<u8>)>,
}

impl Reachability {
    pub(super) fn set_gateways(&mut self, gateways: Gateways) {
        self.gateways = gateways;
        self.are_links_current = false;
    }

    pub(super) const fn note_cluster_change(&mut self) {
        self.are_links_current = false;
    }

    /// Runs a round if one is due, and passes all verdicts to the election.
    pub(super) fn advance(&mut self, now: Time, ownership: &mut Ownership) {
        if self.next_round <= now {
            self.next_round = now + ROUND;
            self.update_links(ownership);
            self.run_round(now, ownership);
            self.report_routes(now, ownership);
            self.routes.update(now, ownership);
            // If this node's interfaces list no default route in a family, ask the kernel, which may have one
            // through a tunnel.
            let unlisted = self.routes.unlisted(ownership.node());
            self.checks.extend(unlisted.map(RouteCheck::DefaultRoute));
        }
        self.peer_verdicts.retain(|_, until| now < *until);
        let own = self.cut_off().map(|link| (ownership.node().clone(), link));
        let all = own.chain(self.peer_verdicts.keys().cloned()).collect();
        let missing_default_routes = self.routes.confirmed();
        ownership.set_cut_off(now, all, missing_default_routes);
    }

    /// Adds and removes links after a change of the cluster state or the gateways.
    fn update_links(&mut self, ownership: &Ownership) {
        if self.are_links_current {
            return;
        }
        self.are_links_current = true;
        let networks = networks::find(ownership, &self.gateways);
        self.links.retain(|index, _| networks.contains_key(index));
        for (index, network) in networks {
            if let Some(link) = self.links.get_mut(&index) {
                link.network = network;
            } else {
                self.links.insert(index, Link::new(network));
            }
        }
    }

    /// Judges the last round on each link, and queues the probes and link reports of the next.
    fn run_round(&mut self, now: Time, ownership: &Ownership) {
        self.round = self.round.wrapping_add(1);
        self.probes.clear();
        self.checks.clear();
        for (&index, link) in &mut self.links {
            let peers = link.network.peers(ownership);
            // To detect a wrong VLAN, each node resolves the peer that follows it by name. IPv6 needs no such test,
            // because a router answers NDP only on the right link.
            let ipv4_vip = link.network.vips.iter().copied().find(IpAddr::is_ipv4);
            let next_peer = ipv4_vip.and_then(|vip| {
                peers
                    .iter()
                    .find_map(|(peer, _)| networks::peer_link(ownership, peer, vip))
            });
            link.end_round(now, next_peer);
            if peers.is_empty() {
                // There is no node to compare with, or to take the VIPs.
                continue;
            }

            self.checks.extend(link.router_check());
            // The router has replied, so tell the peers that this link is on the right VLAN. A VIP names the
            // network.
            if link.split.is_proven() {
                self.next_route_report.proven.extend(ipv4_vip);
            }
            let peer_addresses = peers.iter().flat_map(|(_, addresses)| addresses);
            for frame in link.start_round(peer_addresses.copied().collect()) {
                self.probes.push((index, frame));
            }

            // If hosts do not answer, either they or this link may be down. To tell which, ask the peers for a host
            // that answers them, to use as a control. Link indexes differ between nodes, so a VIP names the network.
            if link.needs_control()
                && let Some(&vip) = link.network.vips.first()
            {
                for &(peer, _) in peers_to_ask(&peers, self.round) {
                    self.reports.entry(peer.clone()).or_default().asks.push(vip);
                }
            }
            if link.is_cut_off() {
                for (peer, _) in ownership.peer_interfaces() {
                    self.reports.entry(peer.clone()).or_default().cut_off.push(index);
                }
            }
        }
    }

    /// Tells all peers which route checks have passed, if any has.
    fn report_routes(&mut self, now: Time, ownership: &Ownership) {
        let report = std::mem::take(&mut self.next_route_report);
        if report != RouteReport::default() {
            // Every speaker must reach the same result about missing routes, so apply this node's route report here
            // too.
            self.routes.note_correction(now, ownership.node(), &report.routed);
            let peers = ownership.peer_interfaces();
            self.route_reports = peers.map(|(peer, _)| (peer.clone(), report.encode())).collect();
        }
    }

    /// Records that a peer has default routes after all, or has proven that it is on the right VLAN.
    pub(super) fn handle_route_report(
        &mut self,
        now: Time,
        from: &NodeName,
        report: &RouteReport,
        ownership: &Ownership,
    ) {
        self.routes.note_correction(now, from, &report.routed);
        for vip in &report.proven {
            if let Some(link) = self.link_of(*vip, ownership)
                && let Some(peer) = networks::peer_link(ownership, from, *vip)
            {
                link.split.note_proven(peer);
            }
        }
    }

    pub(super) fn poll_check(&mut self) -> Option<RouteCheck> {
        self.checks.pop()
    }

    /// Records that a check has succeeded.
    pub(super) fn pass_check(&mut self, check: RouteCheck) {
        match check {
            RouteCheck::DefaultRoute(family) => self.next_route_report.routed.push(family),
            // Pods are probed for the address check, which handles their answers.
            RouteCheck::Pod(_) => {}
            RouteCheck::Router { link, .. } => {
                if let Some(link) = self.links.get_mut(&link) {
                    link.split.note_router_reply();
                }
            }
        }
    }

    /// Records a peer's verdicts and reference hosts, and answers its questions.
    pub(super) fn handle_report(
        &mut self,
        now: Time,
        from: &NodeName,
        report: Report,
        ownership: &Ownership,
    ) {
        for link in report.cut_off {
            self.peer_verdicts
                .insert((from.clone(), link), now + VERDICT_LIFETIME);
        }
        for ReferenceHost { vip, address } in report.reference_hosts {
            if let Some(link) = self.link_of(vip, ownership) {
                // This host answers the peer, so it is known to be up and can test this node's link.
                link.note_control(address, networks::peer_link(ownership, from, vip));
            }
        }
        let mut answers = Vec::new();
        for vip in report.asks {
            if let Some(link) = self.link_of(vip, ownership)
                && !link.is_cut_off()
                && let Some(address) = link.reference_address()
            {
                answers.push(ReferenceHost { vip, address });
            }
        }
        if !answers.is_empty() {
            self.reports.entry(from.clone()).or_default().reference_hosts = answers;
        }
    }

    /// The link to a VIP's network, if that is a second network.
    fn link_of(&mut self, vip: IpAddr, ownership: &Ownership) -> Option<&mut Link> {
        let interface = networks::link_of(ownership, vip)?;
        self.links.get_mut(&interface.index)
    }

    /// Handles an ARP or NDP frame that arrived on the link `index`.
    pub(super) fn handle_frame(&mut self, index: IfIndex, frame: &[u8], ownership: &Ownership) {
        if let Some(link) = self.links.get_mut(&index) {
            link.handle_frame(frame, ownership);
            return;
        }
        // Each link to a second network sends a test frame, the *echo*, to this node's main link. If it arrives, both
        // links are on one segment, which may be a wiring mistake.
        for link in self.links.values_mut() {
            link.handle_echo(index, frame);
        }
    }

    /// This node's links that are cut off.
    pub(super) fn cut_off(&self) -> impl Iterator<Item = IfIndex> {
        self.links
            .iter()
            .filter(|(_, link)| link.is_cut_off())
            .map(|(index, _)| *index)
    }

    pub(super) const fn missing_routes(&self) -> &BTreeSet<(NodeName, Family)> {
        self.routes.confirmed()
    }

    /// The addresses about which [`Self::handle_frame`] expects frames.
    pub(super) fn addresses(&self) -> BTreeSet<IpAddr> {
        self.links.values().flat_map(Link::addresses).collect()
    }

    pub(super) fn poll_probe(&mut self) -> Option<(IfIndex, Frame)> {
        self.probes.pop()
    }

    pub(super) fn poll_report(&mut self) -> Option<(NodeName, Vec<u8>)> {
        if let Some((peer, report)) = self.reports.pop_first() {
            return Some((peer, report.encode()));
        }
        self.route_reports.pop()
    }

    /// When the next round is due. With nothing to probe or confirm, rounds run only when something else wakes the speaker.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let has_work = !self.links.is_empty() || self.routes.has_unlisted();
        has_work.then_some(self.next_round)
    }
}

/// Up to [`FANOUT`] of `peers`, which must not be empty. Each round continues where the last one stopped.
fn peers_to_ask<T>(peers: &[T], round: usize) -> impl Iterator<Item = &T> {
    let first = round.wrapping_mul(FANOUT) % peers.len();
    peers.iter().cycle().skip(first).take(FANOUT.min(peers.len()))
}
