//! The state machine of one IP family: decides what to steer, and keeps the back end in line with that.
//!
//! It reads no clock and opens no socket. Time is an argument, and every effect goes through [`Backend`].

mod clients;
mod endpoints;
mod findings;
mod freshness;
mod holders;
mod host;
mod monitor;
mod obstacles;
mod partition;
mod paths;
mod pods;
mod replication;
mod retained;
mod served;
mod steps;
#[cfg(test)]
mod tests;
mod trial;

use std::collections::BTreeSet;
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Cause, Fallback, FamilyDetails, FamilyReport, Step};
use tracing::{debug, error, info, warn};

use self::endpoints::LocalEndpoints;
use self::findings::Published;
use self::freshness::Freshness;
use self::holders::Holders;
use self::monitor::{Environment, Monitor};
use self::partition::Partition;
use self::paths::Paths;
use self::replication::Replication;
use self::retained::Retained;
use self::steps::Knowledge;
use crate::backend::{Backend, Network, Stale};
use crate::cluster::{Cluster, Member, Resolved};
use crate::metrics::Metrics;
use crate::peers::{Link, PeerState, Peers, Target};
use crate::report;
use crate::steering::{Frontend, Heartbeat, Host, Protocol, RuleLease, ServicePort, Standing, Steering};
use crate::verdict::Decisions;

/// The interval of [`Datapath::tick`].
pub(crate) const TICK: Duration = Duration::from_millis(250);

/// The interval between looks at the interfaces, the rules and the traffic.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between lease renewals, and between retries of rejected rules.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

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
    network: Network,
    /// `None` while the datapath is off.
    host: Option<Host>,
    /// The latest host, also while the datapath is off.
    last_host: Option<Host>,
    freshness: Freshness,
    standing: Standing,
    /// The flows to forget, if packets may have met no rules or another program's since the last sync.
    misdirected: Option<fn(Frontend) -> Stale>,
    /// Whether the back end has accepted the rules for probes.
    is_listening: bool,
    /// Whether any connection may be on another node than its VIP's owner.
    has_steered: bool,
    /// The peers as the liveness probes show them, and those among them whose connections are reset.
    peers: Peers,
    dead: BTreeSet<IpAddr>,
    /// The peers to probe.
    probed: BTreeSet<IpAddr>,
    holders: Holders,
    retained: Retained,
    replication: Replication,
    link: Link,
    monitor: Monitor,
    lowered: BTreeSet<(Frontend, Step)>,
    /// The local endpoints that the rules avoid.
    failing: BTreeSet<SocketAddr>,
    check_at: Duration,
    renew_at: Duration,
    report: Option<(FamilyReport, FamilyDetails)>,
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
            link: Link::new(config.grace),
            config,
            has_steered: backend.was_steering(),
            backend,
            metrics,
            stage: Stage::Starting(None),
            network: Network::default(),
            host: None,
            last_host: None,
            freshness: Freshness::default(),
            standing: Standing::Serving,
            misdirected: Some(Stale::Untranslated),
            is_listening: false,
            peers: Peers::new(),
            dead: BTreeSet::new(),
            probed: BTreeSet::new(),
            holders: Holders::default(),
            retained: Retained::default(),
            replication: Replication::default(),
            monitor: Monitor::new(now.subsec_micros() as u16),
            lowered: BTreeSet::new(),
            failing: BTreeSet::new(),
            check_at: now,
            renew_at: now + CHECK_INTERVAL,
            report: None,
        }
    }

    /// `None` while the datapath is off.
    pub(crate) const fn host(&self) -> Option<&Host> {
        self.host.as_ref()
    }

    /// `None` until the first sync.
    pub(crate) fn report(&self) -> Option<(FamilyReport, FamilyDetails)> {
        self.report.clone()
    }

    /// Why the node should own no VIP, if the datapath gives a reason after its first sync.
    pub(crate) fn unready(&self) -> Option<&'static str> {
        if self.standing == Standing::Stale {
            Some("the watches fail, although the API server is up")
        } else {
            (self.is_listening && self.stage != Stage::Steering).then_some("probing the peers")
        }
    }

    /// This node's address, and what to send from it.
    pub(crate) fn heartbeat(&self, cluster: &Cluster) -> Option<(IpAddr, Heartbeat)> {
        let is_serving = self.stage == Stage::Steering
            && self.standing == Standing::Serving
            && self.unavailable().is_none();
        let heartbeat = match (is_serving, cluster.is_current()) {
            (true, true) => Heartbeat::Current,
            (true, false) => Heartbeat::Serving,
            (false, _) => Heartbeat::Standby,
        };
        Some((self.host.as_ref()?.address, heartbeat))
    }

    /// The nodes whose liveness to probe. Empty until the Leases are listed or [`REPORTS_TIMEOUT`] has passed.
    pub(crate) fn peers(&self, cluster: &Cluster) -> Vec<(IpAddr, Target)> {
        let (Some(host), Stage::Warming | Stage::Steering) = (&self.host, self.stage) else {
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
            .filter(|peer| self.probed.contains(&peer.address));
        probed.map(|peer| (peer.address, target(peer))).collect()
    }

    /// Does the periodic work and returns whether a sync is needed.
    pub(crate) fn tick(&mut self, cluster: &Cluster, now: Duration) -> bool {
        let mut needs_sync = self.update_standing(cluster, now);
        if !cluster.is_listed() {
            self.renew_inherited(now);
            return false;
        }
        let members = cluster.members(self.family);
        needs_sync |= self.start(cluster, &members, now);
        let is_check_due = now >= self.check_at;
        if is_check_due {
            self.check_at = now + CHECK_INTERVAL;
            needs_sync |= self.check(cluster, now);
        }
        let stale = self.monitor.clients.take_stale(now);
        self.backend.forget(stale);
        self.backend.replay(self.replication.take_due(now));
        needs_sync |=
            self.holders.tick(now) | self.replication.tick(now) | self.retained.tick(now, &mut self.backend);
        let Some(host) = self.host.as_ref().filter(|_| self.is_listening) else {
            return needs_sync;
        };
        let around = Environment {
            host,
            members: &members,
            peers: &self.peers,
        };
        needs_sync |= self.monitor.tick(now, around, &mut self.backend, is_check_due);
        needs_sync | self.link.tick(now, || self.backend.has_strays())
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
        let mut peers = self.monitor.states(around, &self.probed);
        self.link.evaluate(&mut peers, host.primary.has_carrier);
        let around = Environment {
            host: &host,
            members: &members,
            peers: &peers,
        };
        let (resolved, decisions) = self.decide(cluster, around, now);
        self.probed = self.holders.probed(host.address, &members, &hosting);
        let mut ports = resolved.ports;
        let endpoints = LocalEndpoints::new(host.address, &ports);
        self.monitor.choose_servers(&ports);
        self.release_unreachable(&mut ports, &peers, &decisions);
        let mut routed = cluster.routed(&host, self.network.default_source);
        // What blocks the packets between nodes would block those to the router.
        routed.router.take_if(|_| decisions.isolated.is_some());
        let delegates = delegates(&members, &self.monitor.paths, &decisions);
        let steering = Steering {
            routed: &routed,
            host: &host,
            peers: &peers,
            delegates: &delegates,
            lacks_notices: self.replication.lacks_notices(now, &members, &self.peers),
            standing: self.standing,
            ports: &ports,
        };
        let applied = self.backend.apply(steering);
        match &applied {
            Ok(_) => {
                self.forget_stale(steering, endpoints, &decisions, now);
                self.replication.update(now, steering);
                self.backend.replay(self.replication.take_due(now));
                self.publish(&host, &decisions);
            }
            Err(error) => {
                self.metrics.unsteered(self.family, resolved.services.len());
                self.rejected(error);
            }
        }
        applied.unwrap_or(false)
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
        let (own, paths) = ((self.config.node.as_str(), host), &self.monitor.paths);
        let partition = Partition::new(own, members, (peers, paths), cluster.is_current());
        let knowledge = Knowledge {
            host,
            members,
            peers,
            paths,
            partition: &partition,
            clients: &self.monitor.clients,
        };
        let decisions = knowledge.decide(&mut resolved);
        self.holders.update(
            (now, cluster.is_current()),
            &mut resolved.ports,
            around,
            &partition,
        );
        let has_gap = self.misdirected.is_some() || self.standing == Standing::Stale;
        self.retained.update(host.address, &resolved.ports, has_gap);
        (resolved, decisions)
    }

    /// Returns whether the standing changed.
    fn update_standing(&mut self, cluster: &Cluster, now: Duration) -> bool {
        let is_behind =
            !cluster.is_current() && (cluster.is_locked_out() || self.backend.hears_current_proxy());
        let forwards = |host: &Host| !self.network.not_forwarding.contains(&host.primary.index);
        let (standing, reason) = match self.freshness.update(now, is_behind) {
            Standing::Serving if self.host.as_ref().is_none_or(forwards) => (Standing::Serving, None),
            Standing::Serving => (Standing::Standby, Some("IP forwarding is off")),
            behind => (behind, Some("the watches fail, although the API server is up")),
        };
        let has_changed = mem::replace(&mut self.standing, standing) != standing;
        if has_changed {
            warn!(
                event = "standing_changed",
                family = self.family.as_str(),
                ?standing,
                reason,
                "This node's priority for new connections changed"
            );
        }
        has_changed
    }

    /// Without lists, the previous process's rules are the best available: unlike kube-proxy's, they avoid dead nodes.
    fn renew_inherited(&mut self, now: Duration) {
        if now < self.renew_at {
            return;
        }
        self.renew_at = now + RENEW_INTERVAL;
        if self.has_steered && !self.backend.was_steering() {
            warn!(
                event = "rules_damaged",
                family = self.family.as_str(),
                "The previous process's rules were deleted, and cannot be restored without the API server"
            );
        }
        for lease in RuleLease::ALL {
            if (lease == RuleLease::Established || self.standing != Standing::Stale)
                && let Err(error) = self.backend.renew_inherited(lease)
            {
                warn!(event = "update_rejected", family = self.family.as_str(), %error, "Failed to renew the leases of the previous process's rules");
            }
        }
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
                    self.monitor.clients.restore(now, uid, finding);
                }
            }
        }
        self.stage = Stage::Warming;
        true
    }

    /// Follows the host, and repairs and renews the rules. Returns whether a sync is needed.
    fn check(&mut self, cluster: &Cluster, now: Duration) -> bool {
        let family = self.family.as_str();
        let mut needs_sync = false;
        if !self.backend.verify() {
            warn!(
                event = "rules_damaged",
                family, "The table was changed externally; reloading it"
            );
            self.metrics.repaired();
            needs_sync = true;
        }
        if now >= self.renew_at {
            self.renew_at = now + RENEW_INTERVAL;
            if let Err(error) = self.backend.renew() {
                warn!(event = "update_rejected", family, %error, "Failed to renew the rules' leases; reloading the table");
                needs_sync = true;
            }
            needs_sync |= matches!(self.unavailable(), Some(Fallback::RulesRejected(_)));
        }
        if needs_sync {
            self.misdirected = Some(Stale::Unreplied);
            self.replication.note_gap();
            self.listen();
        }
        let clients = ("clients".to_owned(), self.monitor.clients.is_full());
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
        let result = self.host.as_ref().map(|host| self.backend.listen(host));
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
        let host = self.host.clone().filter(|_| self.is_listening)?;
        self.probed = self.holders.probed(host.address, members, hosting);
        if self.stage == Stage::Warming {
            let peers = &self.peers;
            let ports = cluster.resolve(host.address, members, peers).ports;
            self.retained.update(host.address, &ports, false);
            if self.probed.iter().all(|node| peers.contains_key(node))
                && self.monitor.has_probed(Environment {
                    host: &host,
                    members,
                    peers,
                })
                && self.retained.is_known()
            {
                self.stage = Stage::Steering;
            }
        }
        (self.stage == Stage::Steering).then_some(host)
    }

    /// Leaves out the ports for which a search behind a blocked path could only lose packets.
    fn release_unreachable(&mut self, ports: &mut Vec<ServicePort>, peers: &Peers, decisions: &Decisions) {
        let Some(blocked) = &decisions.isolated else {
            self.has_steered |= peers.values().any(|state| state.is_searched());
            return;
        };
        // A TCP connection may work although the probes fail. A UDP session can continue through kube-proxy.
        let passes_udp = paths::passes_udp(blocked.cause);
        ports.retain(|port| {
            port.step != Step::KubeProxy
                || self.has_steered && (port.frontend.protocol == Protocol::Tcp || passes_udp)
        });
    }

    fn forget_stale(
        &mut self,
        applied: Steering<'_>,
        endpoints: LocalEndpoints,
        new: &Decisions,
        now: Duration,
    ) {
        let mut stale = self.monitor.clients.set_endpoints(endpoints);
        stale.extend(self.monitor.clients.take_stale(now));
        let lowered = new.lowered.difference(&self.lowered);
        stale.extend(lowered.map(|(frontend, _)| Stale::Unanswered(*frontend)));
        self.lowered.clone_from(&new.lowered);
        let failing = self.monitor.clients.failing();
        stale.extend(failing.difference(&self.failing).copied().map(Stale::Connecting));
        self.failing = failing;
        if let Some(flows) = self.misdirected.take() {
            stale.extend(applied.ports.iter().map(|port| flows(port.frontend)));
        }
        let dead = applied
            .peers
            .iter()
            .filter(|(_, state)| **state == PeerState::Down);
        let dead: BTreeSet<IpAddr> = dead.map(|(node, _)| *node).collect();
        if !dead.is_subset(&self.dead) {
            stale.extend(applied.ports.iter().map(|port| Stale::Closed(port.frontend.vip)));
        }
        self.dead = dead;
        self.backend.forget(stale);
    }

    fn publish(&mut self, host: &Host, decisions: &Decisions) {
        let verdicts = decisions.services.iter().map(|decision| &decision.verdict);
        self.metrics.services(self.family, verdicts);
        let (fallbacks, mut details) = report::describe(decisions);
        details.failing = self.monitor.clients.failing();
        details.retained = Some(self.retained.frontends().map(holders::published).collect());
        details.interfaces = host.interfaces().map(|link| link.name.clone()).collect();
        details.addresses = host::addresses(host, &self.network);
        let cause = details.all.as_ref().map(|all| all.cause);
        let report = match &self.network.ebpf_interface {
            Some(name) if cause == Some(Cause::SourceFilter) => {
                FamilyReport::Unavailable(Fallback::EbpfDatapath(name.clone()))
            }
            _ => FamilyReport::Steering {
                interface: host.primary.name.clone(),
                fallbacks,
            },
        };
        let before = self.report.take().map(|(_, details)| details).unwrap_or_default();
        log_steps(self.family, &before, &details);
        for endpoint in details.failing.symmetric_difference(&before.failing) {
            let is_failing = details.failing.contains(endpoint);
            info!(event = "endpoint_changed", %endpoint, is_failing, "An endpoint stopped or resumed taking connections");
        }
        self.report = Some((report, details));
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
        let has_vip = |matches: &dyn Fn(IpAddr) -> bool| cluster.vips(self.family).any(matches);
        let found = host::describe(&self.config, &network, &cluster.members(self.family), has_vip);
        let before = mem::replace(&mut self.network, network);
        match found {
            Err(reason) => self.turn_off(reason),
            Ok(mut host) => {
                if let Some(last) = &self.last_host {
                    host.away = host::away(last, &self.network);
                }
                self.last_host = Some(host.clone());
                let has_moved = host::addresses(&host, &before) != host::addresses(&host, &self.network)
                    || before.default_source != self.network.default_source;
                let has_changed = self.host.replace(host) != self.host;
                if has_changed {
                    self.listen();
                }
                has_changed || has_moved
            }
        }
    }

    fn turn_off(&mut self, reason: Fallback) -> bool {
        (self.host, self.is_listening) = (None, false);
        if self.stage == Stage::Steering {
            self.stage = Stage::Warming;
        }
        self.link = Link::new(self.config.grace);
        if self.unavailable() == Some(&reason) {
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
            debug!(%error, "Failed to delete the table; its leases will expire");
        }
        self.report = Some((FamilyReport::Unavailable(reason), FamilyDetails::default()));
        true
    }

    fn rejected(&mut self, error: &anyhow::Error) {
        error!(event = "rules_rejected", family = self.family.as_str(), %error, "The kernel rejected the rules; the previous ones stay in force until their leases expire");
        self.metrics.rejected();
        let reason = Fallback::RulesRejected(error.to_string());
        self.report = Some((FamilyReport::Unavailable(reason), FamilyDetails::default()));
    }

    fn unavailable(&self) -> Option<&Fallback> {
        match &self.report {
            Some((FamilyReport::Unavailable(reason), _)) => Some(reason),
            _ => None,
        }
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

fn log_steps(family: Family, before: &FamilyDetails, after: &FamilyDetails) {
    let names: BTreeSet<&String> = before.services.keys().chain(after.services.keys()).collect();
    let services = names
        .into_iter()
        .map(|name| (name.as_str(), before.step_down(name), after.step_down(name)));
    for (service, old, new) in services.chain([("*", before.all.as_ref(), after.all.as_ref())]) {
        if old != new {
            info!(
                event = "step_changed",
                family = family.as_str(),
                service,
                step = new.map_or(Step::Direct, |down| down.step).as_str(),
                reason = new.map(|down| down.cause.as_str()),
                obstacle_node = new.map(|down| down.node.as_str()),
                "The path of new connections changed"
            );
        }
    }
}
