//! The state machine of one IP family: decides what to steer, and keeps the back end in line with that.
//!
//! It reads no clock and opens no socket. Time is an argument, and every effect goes through [`Backend`].

mod decision;
mod host;
mod metrics;
mod node_address;
mod report;
mod steps;
mod upkeep;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Fallback, FamilyDetails, FamilyReport};
use tracing::{debug, error, info, warn};

use self::decision::Decisions;
use self::host::{Change, LocalNode};
pub(crate) use self::metrics::Metrics;
use self::report::Report;
use self::steps::Knowledge;
use self::upkeep::Upkeep;
use crate::backend::Backend;
use crate::cluster::{Cluster, Member, Resolved};
use crate::flows::{Applied, Flows};
use crate::health::clients::LocalEndpoints;
use crate::health::clients::findings::Published;
use crate::health::paths::Paths;
use crate::health::peers::Target;
use crate::health::{BEHIND, Environment, Health, RoutingFault};
use crate::steering::peers::{PeerState, Peers};
use crate::steering::{Heartbeat, Host, Standing, Steering};

/// How long the first sync waits for the list of Leases, which hold the known obstacles.
const REPORTS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) node: String,
    pub(crate) probe_port: u16,
    pub(crate) masquerade_mark: u32,
    /// How long a peer must be silent before its connections are reset.
    pub(crate) grace: Duration,
    pub(crate) heartbeat_timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting for the lists, and then for the Leases since that time. The previous process's rules are kept in force.
    Starting(Option<Duration>),
    /// Learning the state of all peers and paths. Until then, the previous process's rules stay in force.
    Warming,
    Steering,
}

pub(crate) struct Datapath<B> {
    family: Family,
    config: Config,
    backend: B,
    metrics: Metrics,
    stage: Stage,
    /// Whether the back end has accepted the rules for probes.
    is_listening: bool,
    /// Why the node gives up its VIPs although it steers.
    fallback_fault: Option<&'static str>,
    /// The peers as the liveness probes show them.
    peers: Peers,
    node: LocalNode,
    health: Health,
    flows: Flows,
    upkeep: Upkeep,
    report: Report,
}

impl<B: Backend> Datapath<B> {
    pub(crate) fn new(
        family: Family,
        config: Config,
        mut backend: B,
        metrics: Metrics,
        now: Duration,
    ) -> Self {
        Self {
            family,
            health: Health::new(family, config.grace, now.subsec_micros() as u16),
            flows: Flows::new(backend.was_steering()),
            config,
            backend,
            metrics,
            stage: Stage::Starting(None),
            is_listening: false,
            fallback_fault: None,
            peers: Peers::new(),
            node: LocalNode::default(),
            upkeep: Upkeep::new(family, now),
            report: Report::default(),
        }
    }

    /// `None` while the datapath is off.
    pub(crate) fn host(&self) -> Option<&Host> {
        self.node.host()
    }

    /// `None` until the first sync.
    pub(crate) fn report(&self) -> Option<(FamilyReport, FamilyDetails)> {
        let (report, mut details) = self.report.get()?;
        details.node_address = self.node.substitute();
        Some((report, details))
    }

    /// Why the node should own no VIP, if the datapath gives a reason after its first sync.
    pub(crate) fn unready(&self) -> Option<&'static str> {
        if self.health.standing() == Standing::Stale {
            Some(BEHIND)
        } else {
            // A new IPv6 prefix must not move the IPv4 addresses.
            let is_renumbered = self.node.substitute().is_some() && self.report.unavailable().is_some();
            (self.is_listening && self.stage != Stage::Steering && !is_renumbered)
                .then_some("probing the peers")
        }
    }

    /// Why the node should own no VIP although this process works.
    pub(crate) fn fallback_fault(&self) -> Option<&'static str> {
        self.fallback_fault.filter(|_| self.is_listening)
    }

    /// This node's address, and what to send from it.
    pub(crate) fn heartbeat(&self, cluster: &Cluster) -> Option<(IpAddr, Heartbeat)> {
        let is_serving = self.stage == Stage::Steering
            && self.health.standing() == Standing::Serving
            && self.report.unavailable().is_none();
        let heartbeat = match (is_serving, cluster.is_current()) {
            (true, true) => Heartbeat::Current,
            (true, false) => Heartbeat::Serving,
            (false, _) => Heartbeat::Standby,
        };
        Some((self.node.host()?.address, heartbeat))
    }

    /// The nodes whose liveness to probe. Empty until the Leases are listed or [`REPORTS_TIMEOUT`] has passed.
    pub(crate) fn peers(&self, cluster: &Cluster) -> Vec<(IpAddr, Target)> {
        let (Some(host), Stage::Warming | Stage::Steering) = (self.node.host(), self.stage) else {
            return Vec::new();
        };
        let members = cluster.members(self.family).into_iter();
        let (own, others): (Vec<_>, Vec<_>) = members.partition(|member| member.address == host.address);
        let target = |peer: Member<'_>| Target {
            source: host.address,
            // Probes are also refused behind a router or an output filter.
            had_rules: peer.reports_steering()
                && own
                    .iter()
                    .any(|own| own.reports_steering() && !own.reports_unreachable(peer.name))
                && host.primary.subnet(peer.address).is_some(),
        };
        let probed = others
            .into_iter()
            .filter(|peer| self.flows.probed().contains(&peer.address));
        probed.map(|peer| (peer.address, target(peer))).collect()
    }

    /// Does the periodic work and returns whether a sync is needed.
    pub(crate) fn tick(&mut self, cluster: &Cluster, now: Duration) -> bool {
        let fault = self.routing_fault(cluster);
        let mut needs_sync = self
            .health
            .update_standing(now, cluster, fault, &mut self.backend);
        if !cluster.is_listed() {
            self.upkeep.renew_inherited(
                now,
                self.flows.has_steered(),
                self.health.standing(),
                &mut self.backend,
            );
            return false;
        }
        let members = cluster.members(self.family);
        needs_sync |= self.start(cluster, &members, now);
        let is_check_due = self.upkeep.is_check_due(now);
        if is_check_due {
            needs_sync |= self.check(cluster, now);
        }
        self.backend.forget(self.health.take_stale(now));
        needs_sync |= self.flows.tick(now, &mut self.backend);
        let Some(host) = self.node.host().filter(|_| self.is_listening) else {
            return needs_sync;
        };
        let around = Environment {
            host,
            members: &members,
            peers: &self.peers,
        };
        needs_sync |= self.health.tick(now, around, &mut self.backend, is_check_due);
        self.update_fallback_fault();
        needs_sync
    }

    /// Decides and applies the steering. Returns whether that changed any rule.
    pub(crate) fn sync(&mut self, cluster: &Cluster, mut peers: Peers, now: Duration) -> bool {
        peers.retain(|node, _| Family::of(*node) == self.family);
        self.metrics.peers(self.family, &peers);
        self.peers = peers;
        if self.stage == Stage::Steering && !self.peers.values().any(|state| state.is_searched()) {
            // The carrier may return before the next check.
            self.follow_host(cluster);
        }
        let members = cluster.members(self.family);
        let hosting = cluster.hosting(self.family);
        let Some(host) = self.warm_host(cluster, &members, &hosting) else {
            self.metrics
                .unsteered(self.family, cluster.count_services(self.family));
            return false;
        };
        let around = Environment {
            host: &host,
            members: &members,
            peers: &self.peers,
        };
        let peers = self.health.states(around, self.flows.probed());
        let around = Environment {
            host: &host,
            members: &members,
            peers: &peers,
        };
        let (resolved, decisions) = self.decide(cluster, around, now);
        self.flows.choose_probed(host.address, &members, &hosting);
        let mut ports = resolved.ports;
        let endpoints = LocalEndpoints::new(host.address, &ports);
        self.health.choose_servers(&ports);
        self.flows
            .release_unreachable(&mut ports, &peers, decisions.isolated.as_ref());
        let mut routed = cluster.routed(&host, self.node.network().default_source);
        // What blocks the packets between nodes would block those to the router.
        routed.router.take_if(|_| decisions.isolated.is_some());
        let delegates = delegates(&members, self.health.paths(), &decisions);
        let steering = Steering {
            routed: &routed,
            host: &host,
            peers: &peers,
            delegates: &delegates,
            lacks_notices: self.flows.lacks_notices(now, &members, &self.peers),
            standing: self.health.standing(),
            ports: &ports,
        };
        let applied = self.backend.apply(steering);
        match &applied {
            Ok(_) => self.follow_rules(now, steering, endpoints, &decisions),
            Err(error) => {
                self.metrics.unsteered(self.family, resolved.services.len());
                self.rejected(error);
            }
        }
        applied.unwrap_or(false)
    }

    fn update_fallback_fault(&mut self) {
        self.node.observe(self.health.clients().handshakes());
        let reason = self.health.fallback_fault(self.node.doubts_default_route());
        if reason.is_some() && reason != self.fallback_fault && self.stage == Stage::Steering {
            warn!(
                event = "fallback_blocked",
                family = self.family.as_str(),
                reason,
                "kube-proxy cannot serve clients through this node either; the proxy is unready so that the VIPs move"
            );
        }
        self.fallback_fault = reason;
    }

    /// A missing default route counts only while a serving peer on the same LAN is known to have one.
    fn routing_fault(&self, cluster: &Cluster) -> Option<RoutingFault> {
        if !self.node.forwards() {
            return Some(RoutingFault::ForwardingOff);
        }
        let is_better = |peer: &Member<'_>| {
            self.peers.get(&peer.address) == Some(&PeerState::Up)
                && self
                    .node
                    .host()
                    .is_some_and(|host| peer.has_router_for(host.address))
        };
        let lacks_route = self.node.has_default_route() == Some(false)
            && cluster.is_current()
            && cluster.members(self.family).iter().any(is_better);
        lacks_route.then_some(RoutingFault::NoDefaultRoute)
    }

    /// The ports to steer, with their steps and holders.
    fn decide<'c>(
        &mut self,
        cluster: &'c Cluster,
        around: Environment<'_>,
        now: Duration,
    ) -> (Resolved<'c>, Decisions) {
        let Environment { host, members, peers } = around;
        let mut resolved = cluster.resolve(host.address, members, peers);
        let partition = self
            .health
            .partition(&self.config.node, around, cluster.is_current());
        let knowledge = Knowledge {
            host,
            members,
            peers,
            paths: self.health.paths(),
            partition: &partition,
            clients: self.health.clients(),
        };
        let decisions = knowledge.decide(&mut resolved);
        self.flows.locate(
            (now, cluster.is_current()),
            &mut resolved.ports,
            (around, self.health.standing()),
            &partition,
        );
        (resolved, decisions)
    }

    /// Takes over the obstacles that the previous process published. Returns whether it just did.
    fn start(&mut self, cluster: &Cluster, members: &[Member<'_>], now: Duration) -> bool {
        let Stage::Starting(since) = &mut self.stage else {
            return false;
        };
        if !cluster.has_reports() && now < *since.get_or_insert(now) + REPORTS_TIMEOUT {
            return false;
        }
        let own = members.iter().find(|member| member.name == self.config.node);
        if let Some(details) = own.and_then(|own| own.details) {
            for (name, uid) in cluster.service_uids(self.family) {
                if let Some(finding) = Published::read(details, &name.to_string(), uid).finding() {
                    self.health.restore(now, uid, finding);
                }
            }
        }
        self.stage = Stage::Warming;
        true
    }

    /// Follows the host, and repairs and renews the rules. Returns whether a sync is needed.
    fn check(&mut self, cluster: &Cluster, now: Duration) -> bool {
        let family = self.family.as_str();
        let is_rejected = matches!(self.report.unavailable(), Some(Fallback::RulesRejected(_)));
        let needs_sync = self
            .upkeep
            .check(now, is_rejected, &mut self.backend, &self.metrics);
        if needs_sync {
            self.flows.note_damage();
            self.listen();
        }
        let clients = ("clients".to_owned(), self.health.clients().is_full());
        for (set, is_full) in self.backend.overflows().into_iter().chain([clients]) {
            if self.metrics.set_full(self.family, &set, is_full) {
                warn!(
                    event = "set_full",
                    family, set, "A set of the datapath has no room for further entries"
                );
            }
        }
        needs_sync | self.follow_host(cluster)
    }

    fn listen(&mut self) {
        let result = self.node.host().map(|host| self.backend.listen(host));
        self.is_listening = matches!(result, Some(Ok(())));
        if let Some(Err(error)) = result {
            self.rejected(&error);
        }
    }

    /// The host, once everything that its rules depend on is known.
    fn warm_host(
        &mut self,
        cluster: &Cluster,
        members: &[Member<'_>],
        hosting: &BTreeSet<&str>,
    ) -> Option<Host> {
        let host = self.node.host().cloned().filter(|_| self.is_listening)?;
        self.flows.choose_probed(host.address, members, hosting);
        if self.stage == Stage::Warming {
            let peers = &self.peers;
            let ports = cluster.resolve(host.address, members, peers).ports;
            if self.flows.warm_up(host.address, &ports)
                && self.flows.probed().iter().all(|node| peers.contains_key(node))
                && self.health.has_probed(Environment {
                    host: &host,
                    members,
                    peers,
                })
            {
                self.stage = Stage::Steering;
            }
        }
        (self.stage == Stage::Steering).then_some(host)
    }

    /// Brings conntrack, the peers and the report in line with rules that have just come into force.
    fn follow_rules(
        &mut self,
        now: Duration,
        steering: Steering<'_>,
        endpoints: LocalEndpoints,
        decisions: &Decisions,
    ) {
        let mut stale = self.health.set_endpoints(endpoints);
        stale.extend(self.health.take_stale(now));
        let applied = Applied {
            steering,
            lowered: decisions.lowered.clone(),
            taken_back: &decisions.taken_back,
            failing: self.health.clients().failing(),
        };
        self.flows.follow(now, applied, stale, &mut self.backend);
        let handlings = decisions.services.iter().map(|decision| &decision.handling);
        self.metrics.services(self.family, handlings);
        self.report
            .update((&self.node, steering.host), decisions, &self.health, &self.flows);
    }

    /// Follows the node's address, interfaces and carrier. Returns whether they changed.
    fn follow_host(&mut self, cluster: &Cluster) -> bool {
        let network = match self.backend.discover() {
            Ok(network) => network,
            Err(error) => {
                warn!(event = "interfaces_unreadable", %error, "Failed to list the interfaces");
                return false;
            }
        };
        let published = self.node.substitute();
        let has_changed = match self.node.update(&self.config, network, cluster, self.family) {
            // The Lease, which is not listed yet, may have the address already.
            Err(_) if matches!(self.stage, Stage::Starting(_)) && self.node.substitute().is_some() => false,
            Err(reason) => self.turn_off(reason),
            Ok(Change::Host) => {
                self.listen();
                true
            }
            Ok(change) => change != Change::None,
        };
        has_changed || published != self.node.substitute()
    }

    fn turn_off(&mut self, reason: Fallback) -> bool {
        self.is_listening = false;
        if self.stage == Stage::Steering {
            self.stage = Stage::Warming;
        }
        self.health.reset_link();
        if self.report.unavailable() == Some(&reason) {
            return false;
        }
        info!(
            event = "datapath_off",
            family = self.family.as_str(),
            ?reason,
            "Leaving this IP family to kube-proxy"
        );
        // Some network managers remove the address along with the carrier. kube-proxy would reset the steered connections
        // when both return.
        if reason == Fallback::NoNodeAddress {
            self.backend.abandon();
        } else if let Err(error) = self.backend.remove() {
            debug!(%error, "Failed to delete the table; its permits will expire");
        }
        self.report.set_unavailable(reason);
        true
    }

    fn rejected(&mut self, error: &anyhow::Error) {
        error!(event = "rules_rejected", family = self.family.as_str(), %error, "The kernel rejected the rules; the previous ones stay in force until their permits expire");
        self.metrics.rejected();
        let reason = Fallback::RulesRejected(error.to_string());
        self.report.set_unavailable(reason);
    }
}

/// The peers that probes have reached, and that steer. The rules check which of them are alive.
fn delegates(members: &[Member<'_>], paths: &Paths, decisions: &Decisions) -> Vec<IpAddr> {
    let is_open = |member: &&Member<'_>| {
        decisions.isolated.is_none() && member.details.is_none_or(|details| details.all.is_none())
    };
    let open = members.iter().filter(is_open).map(|member| member.address);
    let sorted = BTreeSet::from_iter(open.filter(|node| paths.is_open(*node)));
    sorted.into_iter().collect()
}
