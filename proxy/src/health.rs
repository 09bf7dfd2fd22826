//! The detectors. They find out which peers run, which paths carry steered traffic, and which clients reach this
//! node's pods.

pub(crate) mod clients;
pub(crate) mod default_route;
mod evidence;
mod firewall;
pub(crate) mod partition;
pub(crate) mod paths;
pub(crate) mod peers;
mod standing;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::Cause;
use ipnet::IpNet;

use self::clients::{ClientMonitor, Finding, LocalEndpoints, Route};
use self::evidence::Scope;
use self::firewall::Firewall;
use self::partition::Partition;
use self::paths::{Paths, Target};
use self::peers::Link;
use self::standing::OwnStanding;
pub(crate) use self::standing::{BEHIND, RoutingFault};
use crate::backend::probe::{Ids, Results};
use crate::backend::{Backend, Stale};
use crate::cluster::{Cluster, Member};
use crate::steering::peers::{PeerState, Peers, Priority, is_changing};
use crate::steering::{Host, Protocol, ServicePort, Standing};

/// The interval between rounds of path probes and trials, and of all other periodic work.
pub(crate) const TICK: Duration = Duration::from_millis(250);

/// Fewer than the failed rounds that block a path, so that each is tried before.
const MAX_SERVERS: usize = Scope::Path.confirmations() as usize * 3 / 4;

/// The node and its peers.
#[derive(Clone, Copy)]
pub(crate) struct Environment<'a> {
    pub(crate) host: &'a Host,
    pub(crate) members: &'a [Member<'a>],
    pub(crate) peers: &'a Peers,
}

pub(crate) struct Health {
    standing: OwnStanding,
    link: Link,
    paths: Paths,
    clients: ClientMonitor,
    firewall: Firewall,
    /// TCP ports of VIPs. Probes to them meet the same filters and eBPF programs as clients do.
    servers: Vec<SocketAddr>,
    ids: Ids,
}

impl Health {
    pub(crate) fn new(family: Family, grace: Duration, seed: u16) -> Self {
        Self {
            standing: OwnStanding::new(family),
            link: Link::new(grace),
            paths: Paths::default(),
            clients: ClientMonitor::default(),
            firewall: Firewall::new(),
            servers: Vec::new(),
            ids: Ids::new(seed),
        }
    }

    pub(crate) const fn standing(&self) -> Standing {
        self.standing.current()
    }

    pub(crate) const fn paths(&self) -> &Paths {
        &self.paths
    }

    pub(crate) const fn clients(&self) -> &ClientMonitor {
        &self.clients
    }

    /// Why this node's kube-proxy fails the clients that have fallen back to it, if a peer's would serve them.
    pub(crate) fn fallback_fault(&self, doubts_default_route: bool) -> Option<&'static str> {
        if self.firewall.drops_clients() {
            return Some("the node's firewall does not forward the clients' packets");
        }
        (doubts_default_route && self.clients.blocked_by(Cause::NodeRoute).is_some())
            .then_some("the node's default route sends the replies to another interface")
    }

    pub(crate) fn partition(&self, node: &str, around: Environment<'_>, is_current: bool) -> Partition {
        Partition::new(
            (node, around.host),
            around.members,
            (around.peers, &self.paths),
            is_current,
        )
    }

    /// Returns whether the standing changed.
    pub(crate) fn update_standing(
        &mut self,
        now: Duration,
        cluster: &Cluster,
        fault: Option<RoutingFault>,
        backend: &mut impl Backend,
    ) -> bool {
        let is_behind = !cluster.is_current() && (cluster.is_locked_out() || backend.hears_current_proxy());
        self.standing.update(now, is_behind, fault)
    }

    /// Takes over what the previous process found about a Service.
    pub(crate) fn restore(&mut self, now: Duration, service: &str, finding: Finding) {
        self.clients.restore(now, service, finding);
        if self.clients.blocked_by(Cause::ForwardFilter).is_some() {
            self.firewall.restore(now);
        }
    }

    /// Follows the rules in force. Returns the flows of the endpoints that are gone.
    pub(crate) fn set_endpoints(&mut self, endpoints: LocalEndpoints) -> Vec<Stale> {
        self.clients.set_endpoints(endpoints)
    }

    /// The flows that an obstacle has caught, once they are due.
    pub(crate) fn take_stale(&mut self, now: Duration) -> Vec<Stale> {
        self.clients.take_stale(now)
    }

    pub(crate) const fn reset_link(&mut self) {
        self.link.reset();
    }

    pub(crate) fn choose_servers(&mut self, ports: &[ServicePort]) {
        let served = ports.iter().filter(|port| !port.endpoints.is_empty());
        let frontends = served
            .map(|port| port.frontend)
            .filter(|at| at.protocol == Protocol::Tcp);
        self.servers = frontends
            .map(|at| SocketAddr::new(at.vip, at.port))
            .take(MAX_SERVERS)
            .collect();
    }

    /// Ends one round of probes and starts the next. Returns whether the steering may have to change.
    pub(crate) fn tick(
        &mut self,
        now: Duration,
        around: Environment<'_>,
        backend: &mut impl Backend,
        takes_sample: bool,
    ) -> bool {
        let mut has_changed = self.link.tick(now, || backend.has_strays());
        let is_waiting =
            self.paths.awaits_results() || self.clients.awaits_results() || self.firewall.awaits_results();
        let results = match is_waiting {
            true => backend.results(),
            false => Some(Results::new()),
        };
        let Some(results) = results else {
            return has_changed;
        };
        let targets = around.targets();
        has_changed |= self.paths.evaluate(now, &targets, &results);
        let failing = self.clients.failing();
        self.clients.evaluate(now, &results, backend);
        self.firewall.evaluate(now, &results);
        let route = self.route(around);
        if takes_sample {
            has_changed |= self.sample(now, around, backend, route);
        }
        let destination = (self.servers.as_slice(), around.host.probe_port);
        for probe in self.paths.probe(now, &targets, &mut self.ids, destination) {
            if let Err(error) = backend.send(&probe) {
                self.paths.note_unsent(probe.via, error);
            }
        }
        let mut trials = self.clients.probe(now, route, &mut self.ids, backend);
        let (filtered, peers) = (
            self.clients.blocked_by(Cause::ForwardFilter),
            around.usable(&self.paths),
        );
        trials.extend(self.firewall.probe(now, filtered, (route, peers), &mut self.ids));
        for probe in trials {
            // A trial that lacks a probe is inconclusive.
            let _ = backend.send(&probe);
        }
        has_changed || self.clients.failing() != failing
    }

    /// Whether every path to a live peer has been probed.
    pub(crate) fn has_probed(&self, around: Environment<'_>) -> bool {
        let mut targets = around.targets().into_iter();
        targets.all(|(via, target)| !(target.is_alive && self.paths.is_new(via)))
    }

    /// The peers' states, given that some of the `probed` nodes, or the paths to them, have no result yet.
    ///
    /// Such a peer gets no traffic, unless it answers and both nodes have open paths to others. It is then the last
    /// resort, which matters when a Service's only pod moves to a node that had none.
    pub(crate) fn states(&mut self, around: Environment<'_>, probed: &BTreeSet<IpAddr>) -> Peers {
        let mut peers = around.peers.clone();
        let has_open_path = peers.keys().any(|node| self.paths.is_open(*node));
        for member in around.others().filter(|member| self.paths.is_new(member.address)) {
            let is_trusted = has_open_path && member.reports_steering();
            let state = match peers.get(&member.address) {
                None if is_trusted && probed.contains(&member.address) => PeerState::Answering,
                Some(state) if state.priority() <= Some(Priority::Expired) => continue,
                Some(_) if is_trusted => PeerState::Joining,
                Some(_) => PeerState::Answering,
                None => continue,
            };
            peers.insert(member.address, state);
        }
        self.link.evaluate(&mut peers, around.host.primary.has_carrier);
        peers
    }

    fn sample(
        &mut self,
        now: Duration,
        around: Environment<'_>,
        backend: &mut impl Backend,
        route: Route,
    ) -> bool {
        let mut traffic = backend.traffic();
        if is_changing(around.peers) {
            // Handshakes also stall while a node is silent.
            traffic.retried.clear();
        }
        let peers = Vec::from_iter(around.others().filter_map(|member| member.details));
        self.clients
            .sample(now, (&traffic, &peers), route, |flow| backend.flow_state(flow))
    }

    fn route(&self, around: Environment<'_>) -> Route {
        Route {
            peer: around.usable(&self.paths).next(),
            node: around.host.address,
            other: around.others().next().map(|member| member.address),
            port: around.host.probe_port,
        }
    }
}

impl Environment<'_> {
    fn others(&self) -> impl Iterator<Item = &Member<'_>> {
        let members = self.members.iter();
        members.filter(|member| member.address != self.host.address)
    }

    /// The peers that return probes.
    fn usable(&self, paths: &Paths) -> impl Iterator<Item = IpAddr> {
        self.others().map(|member| member.address).filter(|peer| {
            matches!(self.peers.get(peer), Some(PeerState::Up | PeerState::Standby)) && paths.is_open(*peer)
        })
    }

    /// Each peer that has or had a proxy, on every steered network.
    fn targets(&self) -> BTreeMap<IpAddr, Target> {
        let mut targets = BTreeMap::new();
        for member in self.others() {
            let Some(state) = self.peers.get(&member.address) else {
                continue;
            };
            let is_absent = *state == PeerState::Absent;
            if is_absent && member.details.is_none() {
                continue;
            }
            let target = Target {
                is_alive: *state == PeerState::Answering || state.priority() > Some(Priority::Expired),
                own_source: is_absent.then_some(self.host.address),
                is_dead: matches!(state, PeerState::Down | PeerState::Unreachable),
            };
            let addresses = member.details.into_iter().flat_map(|details| &details.addresses);
            let secondary = addresses
                .map(IpNet::addr)
                .filter(|via| self.host.segment(*via).is_some());
            targets.extend(secondary.chain([member.address]).map(|via| (via, target.clone())));
        }
        targets
    }
}
