//! Runs the probes that check the way from clients to pods: between the nodes, and on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;

use super::clients::ClientMonitor;
use super::paths::{Paths, Target};
use super::trial::Route;
use crate::backend::Backend;
use crate::cluster::Member;
use crate::peers::{self, PeerState, Peers, Priority};
use crate::policy::Scope;
use crate::probe::{Ids, Results};
use crate::steering::{Host, Protocol, ServicePort};

/// Fewer than the failed rounds that block a path, so that each is tried before.
const MAX_SERVERS: usize = Scope::Path.confirmations() as usize * 3 / 4;

/// The node and its peers.
#[derive(Clone, Copy)]
pub(super) struct Environment<'a> {
    pub(super) host: &'a Host,
    pub(super) members: &'a [Member<'a>],
    pub(super) peers: &'a Peers,
}

pub(super) struct Monitor {
    pub(super) paths: Paths,
    pub(super) clients: ClientMonitor,
    /// TCP ports of VIPs. Probes to them meet the same filters and eBPF programs as clients do.
    servers: Vec<SocketAddr>,
    ids: Ids,
}

impl Monitor {
    pub(super) fn new(seed: u16) -> Self {
        Self {
            paths: Paths::default(),
            clients: ClientMonitor::default(),
            servers: Vec::new(),
            ids: Ids::new(seed),
        }
    }

    pub(super) fn choose_servers(&mut self, ports: &[ServicePort]) {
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
    pub(super) fn tick(
        &mut self,
        now: Duration,
        around: Environment<'_>,
        backend: &mut impl Backend,
        takes_sample: bool,
    ) -> bool {
        let results = match self.paths.awaits_results() || self.clients.awaits_results() {
            true => backend.results(),
            false => Some(Results::new()),
        };
        let Some(results) = results else {
            return false;
        };
        let targets = around.targets();
        let mut has_changed = self.paths.evaluate(now, &targets, &results);
        let failing = self.clients.failing();
        self.clients.evaluate(now, &results, backend);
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
        for probe in self.clients.probe(now, route, &mut self.ids, backend) {
            // A trial that lacks a probe is inconclusive.
            let _ = backend.send(&probe);
        }
        has_changed || self.clients.failing() != failing
    }

    /// Whether every path to a live peer has been probed.
    pub(super) fn has_probed(&self, around: Environment<'_>) -> bool {
        let mut targets = around.targets().into_iter();
        targets.all(|(via, target)| !(target.is_alive && self.paths.is_new(via)))
    }

    /// The peers' states, given that some of the `probed` nodes, or the paths to them, have no result yet.
    ///
    /// Such a peer gets no traffic, unless it answers and both nodes have open paths to others. It is then the last
    /// resort, which matters when a Service's only pod moves to a node that had none.
    pub(super) fn states(&self, around: Environment<'_>, probed: &BTreeSet<IpAddr>) -> Peers {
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
        if peers::is_changing(around.peers) {
            // Handshakes also stall while a node is silent.
            traffic.retried.clear();
        }
        let peers = Vec::from_iter(around.others().filter_map(|member| member.details));
        self.clients
            .sample(now, (&traffic, &peers), route, |flow| backend.flow_state(flow))
    }

    fn route(&self, around: Environment<'_>) -> Route {
        let is_usable = |member: &&Member<'_>| {
            matches!(
                around.peers.get(&member.address),
                Some(PeerState::Up | PeerState::Standby)
            ) && self.paths.is_open(member.address)
        };
        Route {
            peer: around.others().find(is_usable).map(|member| member.address),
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
