//! Finds the second networks that this node cannot reach, although their links have a carrier.
//!
//! Each speaker resolves a few hosts on such a network, its witnesses. One that hears no router asks its peers for their
//! witnesses, and tries those. It is cut off if a better witness than its own keeps answering a peer and not itself.
//! Silence alone proves nothing, so a restarting router or isolated ports move no VIP.
//!
//! Only the node itself reaches that verdict, and repeats it to its peers for as long as it holds.
//!
//! `misplacement` finds a link on the main LAN, `split` one on another VLAN, and `routes` the nodes without a default route.

mod link;
mod misplacement;
mod networks;
mod routes;
mod split;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use self::link::Link;
pub use self::networks::Gateways;
use self::routes::MissingRoutes;
use self::wire::Witness;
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

/// The peers that are asked per network and round.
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
    /// Whether a pod answers a TCP SYN. The handshake must not complete.
    Pod(std::net::SocketAddr),
}

#[derive(Debug, Default)]
pub(super) struct Reachability {
    gateways: Gateways,
    links: BTreeMap<IfIndex, Link>,
    /// Whether `links` follows the current cluster state.
    is_current: bool,
    round: usize,
    next_round: Time,
    /// The links from which peers are cut off, and when that expires.
    verdicts: BTreeMap<(NodeName, IfIndex), Time>,
    routes: MissingRoutes,
    probes: Vec<(IfIndex, Frame)>,
    reports: BTreeMap<NodeName, Report>,
    checks: Vec<RouteCheck>,
    /// The next report to all peers.
    passed: RouteReport,
    route_reports: Vec<(NodeName, Vec<u8>)>,
}

impl Reachability {
    pub(super) fn set_gateways(&mut self, gateways: Gateways) {
        (self.gateways, self.is_current) = (gateways, false);
    }

    pub(super) const fn note_cluster_change(&mut self) {
        self.is_current = false;
    }

    /// Runs a round if one is due, and passes all verdicts to the election.
    pub(super) fn advance(&mut self, now: Time, ownership: &mut Ownership) {
        if self.next_round <= now {
            self.next_round = now + ROUND;
            self.follow_networks(ownership);
            self.run_round(now, ownership);
            self.report_routes(now, ownership);
            self.routes.update(now, ownership);
            self.checks.extend(
                self.routes
                    .unlisted(ownership.node())
                    .map(RouteCheck::DefaultRoute),
            );
        }
        self.verdicts.retain(|_, until| now < *until);
        let own = self.cut_off().map(|link| (ownership.node().clone(), link));
        let all = own.chain(self.verdicts.keys().cloned()).collect();
        ownership.set_cut_off(now, all, self.routes.confirmed());
    }

    fn follow_networks(&mut self, ownership: &Ownership) {
        if !std::mem::replace(&mut self.is_current, true) {
            let networks = networks::find(ownership, &self.gateways);
            self.links.retain(|index, _| networks.contains_key(index));
            for (index, network) in networks {
                match self.links.get_mut(&index) {
                    Some(link) => link.network = network,
                    None => _ = self.links.insert(index, Link::new(network)),
                }
            }
        }
    }

    fn run_round(&mut self, now: Time, ownership: &Ownership) {
        self.round = self.round.wrapping_add(1);
        self.probes.clear();
        self.checks.clear();
        for (index, link) in &mut self.links {
            let peers = link.network.peers(ownership);
            let ipv4 = link.network.vips.iter().copied().find(IpAddr::is_ipv4);
            let next_peer = peers
                .iter()
                .find_map(|(peer, _)| networks::peer_link(ownership, peer, ipv4?));
            link.end_round(now, next_peer);
            if peers.is_empty() {
                continue;
            }
            self.checks.extend(link.router_check());
            self.passed.proven.extend(ipv4.filter(|_| link.split.is_proven()));
            let probes = link.start_round(peers.iter().flat_map(|(_, own)| own).copied().collect());
            self.probes
                .extend(probes.into_iter().map(|frame| (*index, frame)));
            if let Some(vip) = link.network.vips.first().filter(|_| link.is_in_doubt()) {
                let first = self.round.wrapping_mul(FANOUT) % peers.len();
                for (peer, _) in peers.iter().cycle().skip(first).take(FANOUT.min(peers.len())) {
                    self.reports.entry((*peer).clone()).or_default().asks.push(*vip);
                }
            }
            for (peer, _) in ownership.peer_interfaces().filter(|_| link.is_cut_off()) {
                self.reports.entry(peer.clone()).or_default().cut_off.push(*index);
            }
        }
    }

    fn report_routes(&mut self, now: Time, ownership: &Ownership) {
        let report = std::mem::take(&mut self.passed);
        if report != RouteReport::default() {
            self.routes.note_routed(now, ownership.node(), &report.routed);
            let peers = ownership.peer_interfaces();
            self.route_reports = peers.map(|(peer, _)| (peer.clone(), report.encode())).collect();
        }
    }

    pub(super) fn handle_route_report(
        &mut self,
        now: Time,
        from: &NodeName,
        report: &RouteReport,
        ownership: &Ownership,
    ) {
        self.routes.note_routed(now, from, &report.routed);
        for vip in &report.proven {
            if let Some(link) =
                networks::link_of(ownership, *vip).and_then(|it| self.links.get_mut(&it.index))
                && let Some(peer) = networks::peer_link(ownership, from, *vip)
            {
                link.split.note_proven(peer);
            }
        }
    }

    pub(super) fn poll_check(&mut self) -> Option<RouteCheck> {
        self.checks.pop()
    }

    pub(super) fn pass_check(&mut self, check: RouteCheck) {
        match check {
            RouteCheck::DefaultRoute(family) => self.passed.routed.push(family),
            RouteCheck::Pod(_) => {}
            RouteCheck::Router { link, .. } => {
                self.links
                    .entry(link)
                    .and_modify(|link| link.split.note_router_reply());
            }
        }
    }

    pub(super) fn handle_report(
        &mut self,
        now: Time,
        from: &NodeName,
        report: Report,
        ownership: &Ownership,
    ) {
        for link in report.cut_off {
            self.verdicts.insert((from.clone(), link), now + VERDICT_LIFETIME);
        }
        let link_of = |vip| Some(networks::link_of(ownership, vip)?.index);
        for Witness { vip, address } in report.witnesses {
            if let Some(link) = link_of(vip).and_then(|index| self.links.get_mut(&index)) {
                link.note_control(address, networks::peer_link(ownership, from, vip));
            }
        }
        let answer = |vip| {
            let address = self
                .links
                .get(&link_of(vip)?)
                .filter(|link| !link.is_cut_off())?
                .witness()?;
            Some(Witness { vip, address })
        };
        let witnesses = Vec::from_iter(report.asks.into_iter().filter_map(answer));
        if !witnesses.is_empty() {
            self.reports.entry(from.clone()).or_default().witnesses = witnesses;
        }
    }

    pub(super) fn handle_frame(&mut self, index: IfIndex, frame: &[u8], ownership: &Ownership) {
        if let Some(link) = self.links.get_mut(&index) {
            link.handle_frame(frame, ownership);
        } else {
            self.links
                .values_mut()
                .for_each(|link| link.handle_echo(index, frame));
        }
    }

    /// The links from which this node is cut off.
    pub(super) fn cut_off(&self) -> impl Iterator<Item = IfIndex> {
        let links = self.links.iter();
        links.filter_map(|(index, link)| link.is_cut_off().then_some(*index))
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
        let report = self
            .reports
            .pop_first()
            .map(|(peer, report)| (peer, report.encode()));
        report.or_else(|| self.route_reports.pop())
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        (!self.links.is_empty() || !self.routes.is_empty()).then_some(self.next_round)
    }
}
