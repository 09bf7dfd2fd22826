//! The state machine of one IP family: decides what to steer, and keeps the kernel's rules in line with that.
//!
//! The event loop has two entry points:
//!
//! - [`Datapath::tick`] runs the failure detectors and checks the installed rules. It returns whether a sync is needed.
//! - [`Datapath::sync`] computes new rules, installs them, and updates the report for the Lease.
//!
//! For example, a tick finds that the node's firewall drops clients' packets to a Service's pods. The next sync makes
//! the rules masquerade that Service, and reports the firewall in the Lease, so that the other nodes do the same.
//!
//! A new process passes through each [`Stage`] before it replaces the previous process's rules.
//!
//! The state machine reads no clock and opens no socket. Time is an argument, and every effect goes through [`Backend`].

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
use ferrolb_crds::datapath::{Cause, Fallback, FamilyDetails, FamilyReport};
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
use crate::health::paths::Paths;
use crate::health::peers::{self, Target};
use crate::health::{Environment, Health, WATCHES_FAIL};
use crate::steering::peers::Peers;
use crate::steering::{Heartbeat, Host, Standing, Steering};

#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) node: String,
    pub(crate) probe_port: u16,
    /// Whether Services with policy Cluster are masqueraded even without an obstacle.
    pub(crate) masquerades: bool,
    pub(crate) masquerade_mark: u32,
    /// Whether Cilium replaces kube-proxy, so that steered packets need the bypass program.
    pub(crate) bypasses_cilium: bool,
    /// How long a peer must be silent before its connections are reset.
    pub(crate) grace: Duration,
    /// How long the rules go without a heartbeat from a proxy before they take it to have stopped.
    pub(crate) heartbeat_timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting for the lists of the cluster's objects. The previous process's rules are kept in force.
    Starting,
    /// Learning the state of all peers and paths. Until then, the previous process's rules stay in force.
    Warming,
    /// This process installs its own rules.
    Steering,
}

pub(crate) struct Datapath<B> {
    family: Family,
    config: Config,
    backend: B,
    metrics: Metrics,
    stage: Stage,
    /// Whether a previous process's rules were in force at startup. They are not after a reboot.
    has_predecessor: bool,
    /// Whether the back end has accepted the rules for probes.
    has_probe_rules: bool,
    /// Why even kube-proxy cannot serve clients through this node, which then gives up its VIPs.
    fallback_fault: Option<&'static str>,
    /// The peers as the liveness probes show them.
    peers: Peers,
    /// This node's address and interfaces.
    node: LocalNode,
    /// The failure detectors.
    health: Health,
    /// Which nodes may have each port's flows, and which conntrack entries to delete.
    flows: Flows,
    /// The timers that verify the rules and renew their permits.
    upkeep: Upkeep,
    /// This IP family's part of the Lease.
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
        let probe_id_seed = now.subsec_micros() as u16;
        Self {
            family,
            health: Health::new(family, config.grace, probe_id_seed),
            flows: Flows::new(backend.was_steering()),
            has_predecessor: backend.has_permit(),
            config,
            backend,
            metrics,
            stage: Stage::Starting,
            has_probe_rules: false,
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

    /// This IP family's part of the Lease. `None` until the first sync.
    pub(crate) fn report(&self) -> Option<(FamilyReport, FamilyDetails)> {
        let (report, mut details) = self.report.get()?;
        // If the node has lost the address that its Node lists, as after an IPv6 prefix change, it picks a
        // substitute address. The peers learn that address from the Lease.
        details.node_address = self.node.substitute();
        details.masquerades = self.config.masquerades;
        details.bypasses_cilium = self.config.bypasses_cilium;
        details.translates_replies = self.health.translates_replies();
        Some((report, details))
    }

    /// Why this node's rules are not up to date, if so. The proxy is then unready, and the node should own no VIP.
    pub(crate) fn unready(&self) -> Option<&'static str> {
        if self.health.standing() == Standing::Stale {
            return Some(WATCHES_FAIL);
        }
        // An IP family that is left to kube-proxy has no rules to wait for.
        if !self.has_probe_rules || self.stage == Stage::Steering {
            return None;
        }
        // When the IPv6 prefix changes, the node takes a substitute address, and this family warms up again. The proxy
        // stays ready meanwhile: readiness covers both IP families, so the IPv4 VIPs would move too.
        let is_renumbered = self.node.substitute().is_some() && self.report.unavailable().is_some();
        if is_renumbered {
            return None;
        }
        Some("probing the peers")
    }

    /// Whether the previous process's rules serve the clients, because this process has yet to install its own.
    pub(crate) fn is_restarting(&self) -> bool {
        self.has_predecessor && self.report.is_empty() && self.health.standing() != Standing::Stale
    }

    /// Why even kube-proxy cannot serve clients through this node, if so. The node should then own no VIP.
    pub(crate) fn fallback_fault(&self) -> Option<&'static str> {
        if self.has_probe_rules {
            self.fallback_fault
        } else {
            None
        }
    }

    /// This node's address, and the heartbeat to send from it. `None` while the datapath is off.
    pub(crate) fn heartbeat(&self, cluster: &Cluster) -> Option<(IpAddr, Heartbeat)> {
        let host = self.node.host()?;
        let is_serving = self.stage == Stage::Steering
            && self.health.standing() == Standing::Serving
            && self.report.unavailable().is_none();
        let heartbeat = if !is_serving {
            Heartbeat::Standby
        } else if cluster.watches_work() {
            // This node serves, and its view of the cluster is up to date.
            Heartbeat::Current
        } else {
            // This node serves, but may have missed changes in the cluster.
            Heartbeat::Serving
        };
        Some((host.address, heartbeat))
    }

    /// The nodes whose liveness to probe. Empty until the cluster's objects are listed.
    pub(crate) fn peers(&self, cluster: &Cluster) -> Vec<(IpAddr, Target)> {
        let (Some(host), Stage::Warming | Stage::Steering) = (self.node.host(), self.stage) else {
            return Vec::new();
        };
        peers::targets(host, &cluster.members(self.family), self.flows.probed())
    }

    /// Does the periodic work and returns whether a sync is needed.
    pub(crate) fn tick(&mut self, cluster: &Cluster, now: Duration) -> bool {
        let fault = self.node.routing_fault(cluster, &self.peers);
        // This comes first, because the standing also decides which permits of the previous process are renewed.
        let mut needs_sync = self
            .health
            .update_standing(now, cluster, fault, &mut self.backend);
        needs_sync |= self.health.renew_bypass(&mut self.backend);
        if !cluster.is_listed() {
            // New rules need the cluster's objects. Until those are listed, keep the previous process's rules in
            // force.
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
            needs_sync |= self.check_rules_and_host(cluster, now);
        }
        // Delete the conntrack entries of the flows that an obstacle blocks, so that their next packets are steered again.
        let blocked_flows = self.health.take_stale(now);
        self.backend.forget(blocked_flows);
        needs_sync |= self.flows.tick(now, &mut self.backend);
        if !self.has_probe_rules {
            return needs_sync;
        }
        let Some(host) = self.node.host() else {
            return needs_sync;
        };
        let environment = Environment {
            host,
            members: &members,
            peers: &self.peers,
        };
        needs_sync |= self
            .health
            .tick(now, environment, &mut self.backend, is_check_due);
        self.update_fallback_fault(now);
        needs_sync || self.report.lacks_verdicts(&self.node, &self.health)
    }

    /// Decides and applies the steering. Returns whether that changed any rule.
    pub(crate) fn sync(&mut self, cluster: &Cluster, mut liveness: Peers, now: Duration) -> bool {
        liveness.retain(|node, _| Family::of(*node) == self.family);
        self.metrics.peers(self.family, &liveness);
        self.peers = liveness;
        if self.stage == Stage::Steering && !self.peers.values().any(|state| state.is_live()) {
            // No peer answers, perhaps because this node has lost its carrier. Look now, because the carrier may
            // return before the next check.
            self.refresh_host(cluster);
        }
        let members = cluster.members(self.family);
        let endpoint_nodes = cluster.hosting(self.family);
        let Some(host) = self.warm_up(cluster, &members, &endpoint_nodes) else {
            self.metrics
                .unsteered(self.family, cluster.count_services(self.family));
            return false;
        };
        let environment = Environment {
            host: &host,
            members: &members,
            peers: &self.peers,
        };
        // From here on, the peers' states also reflect the path probes and this node's own link.
        let peers = self.health.states(environment, self.flows.probed());
        let environment = Environment {
            host: &host,
            members: &members,
            peers: &peers,
        };
        let (resolved, decisions) = self.decide(cluster, environment, now);
        // The decision may have found further nodes with flows, which need liveness probes too.
        self.flows.choose_probed(host.address, &members, &endpoint_nodes);
        let mut ports = resolved.ports;
        let endpoints = LocalEndpoints::new(host.address, &ports);
        self.health.choose_probe_destinations(&host, &ports);
        // The rules search for an unknown flow by passing its packet from peer to peer. If this node is isolated,
        // turn off the searches whose packets the firewall would only drop.
        self.flows
            .stop_blocked_searches(&mut ports, &peers, decisions.isolated.as_ref());
        // The VIPs that arrive through a BGP router.
        let mut routed = cluster.routed(&host, self.node.network().default_source);
        if decisions.isolated.is_some() {
            // The filter that blocks steered packets between the nodes would also block those to the router.
            routed.router = None;
        }
        let delegation_targets = delegation_targets(&members, self.health.paths(), &decisions);
        let steering = Steering {
            routed: &routed,
            host: &host,
            peers: &peers,
            delegation_targets: &delegation_targets,
            may_have_missed_notices: self.flows.may_have_missed_notices(now, &members, &self.peers),
            standing: self.health.standing(),
            ports: &ports,
        };
        match self.backend.apply(steering) {
            Ok(has_changed) => {
                self.after_apply(now, steering, endpoints, &decisions);
                has_changed
            }
            Err(error) => {
                self.metrics.unsteered(self.family, resolved.services.len());
                self.report_rejection(&error);
                false
            }
        }
    }

    /// Finds out whether this node's firewall or default route also defeats kube-proxy, and logs when that begins.
    fn update_fallback_fault(&mut self, now: Duration) {
        self.node.observe(now, self.health.clients().replies());
        let reason = self.health.fallback_fault(self.node.default_route_works());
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

    /// Returns the ports to steer, each with its step and the nodes that may have its flows, and the reasons to report.
    fn decide<'c>(
        &mut self,
        cluster: &'c Cluster,
        environment: Environment<'_>,
        now: Duration,
    ) -> (Resolved<'c>, Decisions) {
        let Environment { host, members, peers } = environment;
        // Turn the Services and their endpoints into ports.
        let mut resolved = cluster.resolve(host.address, members, peers);
        if host.bypasses_cilium {
            let is_steerable = self.health.cilium_fault().is_none();
            for service in &mut resolved.services {
                service.restrict_for_cilium(is_steerable);
            }
        }
        // Find out which nodes cannot exchange steered packets, as with a firewall between them.
        let partition = self
            .health
            .partition(&self.config.node, environment, cluster.watches_work());
        let knowledge = Knowledge {
            masquerades: self.config.masquerades,
            may_use_local_pods: !host.bypasses_cilium || self.health.translates_replies(),
            host,
            members,
            peers,
            paths: self.health.paths(),
            partition: &partition,
            clients: self.health.clients(),
        };
        // Choose each Service's step, and store it in its ports.
        let decisions = knowledge.decide(&mut resolved);
        // Store in each port the nodes that may have conntrack entries of its flows.
        self.flows.set_tracking_nodes(
            now,
            &mut resolved.ports,
            environment,
            self.health.standing(),
            &partition,
            cluster.watches_work(),
        );
        (resolved, decisions)
    }

    /// Leaves [`Stage::Starting`], and restores the verdicts that the previous process published. Returns whether the
    /// stage changed.
    fn start(&mut self, cluster: &Cluster, members: &[Member<'_>], now: Duration) -> bool {
        if self.stage != Stage::Starting {
            return false;
        }
        let own = members.iter().find(|member| member.name == self.config.node);
        if let Some(details) = own.and_then(|own| own.details) {
            self.restore_verdicts(now, cluster, details);
        }
        self.stage = Stage::Warming;
        true
    }

    fn restore_verdicts(&mut self, now: Duration, cluster: &Cluster, details: &FamilyDetails) {
        self.health.restore_obstacles(now, self.family, cluster, details);
        if !self.has_predecessor {
            // The node has rebooted, which may have changed its default route and Cilium's mode.
            return;
        }
        // A proxy of 0.7.0 or older publishes no verdict about the route, only the clients that it has blocked.
        let misrouted = self.health.clients().blocked_by(Cause::NodeRoute);
        if let Some(works) = details.default_route_works.or(misrouted.map(|_| false)) {
            self.node.restore_default_route(now, works);
        }
        if self.config.bypasses_cilium {
            self.health.restore_host_routing(now, details);
        }
    }

    /// Checks the rules for damage, renews their permits, and rereads the interfaces. Returns whether a sync is needed.
    fn check_rules_and_host(&mut self, cluster: &Cluster, now: Duration) -> bool {
        let family = self.family.as_str();
        let is_rejected = matches!(self.report.unavailable(), Some(Fallback::RulesRejected(_)));
        let needs_reload = self
            .upkeep
            .check(now, is_rejected, &mut self.backend, &self.metrics);
        if needs_reload {
            // kube-proxy may have taken flows while the rules were broken. The next sync cleans up after that.
            self.flows.note_damage();
            self.install_probe_rules();
        }
        // The proxy's own table of blocked clients is reported like the nftables sets.
        let clients = ("clients".to_owned(), self.health.clients().is_full());
        for (set, is_full) in self.backend.overflows().into_iter().chain([clients]) {
            let has_become_full = self.metrics.set_full(self.family, &set, is_full);
            if has_become_full {
                warn!(
                    event = "set_full",
                    family, set, "A set of the datapath has no room for further entries"
                );
            }
        }
        let has_host_changed = self.refresh_host(cluster);
        needs_reload || has_host_changed
    }

    /// Installs the rules for probes, unless the datapath is off.
    fn install_probe_rules(&mut self) {
        self.has_probe_rules = false;
        let Some(host) = self.node.host() else { return };
        match self.backend.install_probe_rules(host) {
            Ok(()) => self.has_probe_rules = true,
            Err(error) => self.report_rejection(&error),
        }
    }

    /// Advances to [`Stage::Steering`] once the existing flows, the peers' states and the paths to them are known.
    /// Returns the host if rules may be installed.
    fn warm_up(
        &mut self,
        cluster: &Cluster,
        members: &[Member<'_>],
        endpoint_nodes: &BTreeSet<&str>,
    ) -> Option<Host> {
        if !self.has_probe_rules {
            return None;
        }
        let host = self.node.host()?.clone();
        self.flows.choose_probed(host.address, members, endpoint_nodes);
        if self.stage == Stage::Warming {
            let peers = &self.peers;
            let ports = cluster.resolve(host.address, members, peers).ports;
            // A firewall between the nodes may admit only the Services' ports.
            self.health.choose_probe_destinations(&host, &ports);
            let knows_existing_flows = self.flows.warm_up(host.address, &ports);
            if knows_existing_flows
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
    fn after_apply(
        &mut self,
        now: Duration,
        steering: Steering<'_>,
        endpoints: LocalEndpoints,
        decisions: &Decisions,
    ) {
        // Collect the flows to delete from conntrack: those to removed endpoints, and those that an obstacle
        // blocks.
        let mut stale = self.health.set_endpoints(endpoints);
        stale.extend(self.health.take_stale(now));
        let applied = Applied {
            steering,
            lowered: decisions.lowered.clone(),
            masqueraded_to_live_pods: &decisions.masqueraded_to_live_pods,
            // The endpoints of local pods that have exited.
            failing: self.health.clients().failing(),
        };
        self.flows.after_apply(now, applied, stale, &mut self.backend);
        let handlings = decisions.services.iter().map(|decision| &decision.handling);
        self.metrics.services(self.family, handlings);
        self.report
            .update(&self.node, steering.host, decisions, &self.health, &self.flows);
    }

    /// Rereads the node's address, interfaces and carrier. Returns whether they changed.
    fn refresh_host(&mut self, cluster: &Cluster) -> bool {
        let network = match self.backend.discover() {
            Ok(network) => network,
            Err(error) => {
                warn!(event = "interfaces_unreadable", %error, "Failed to list the interfaces");
                return false;
            }
        };
        // The update may pick another substitute address, which a sync must then publish in the Lease.
        let previous_substitute = self.node.substitute();
        let has_changed = match self.node.update(&self.config, network, cluster, self.family) {
            Err(reason) => self.turn_off(reason),
            Ok(Change::Host) => {
                self.install_probe_rules();
                true
            }
            Ok(Change::Addresses) => true,
            Ok(Change::None) => false,
        };
        has_changed || previous_substitute != self.node.substitute()
    }

    /// Leaves this IP family to kube-proxy. Returns whether that changed the report.
    fn turn_off(&mut self, reason: Fallback) -> bool {
        self.has_probe_rules = false;
        if self.stage == Stage::Steering {
            self.stage = Stage::Warming;
        }
        // Forget that this node's own link was seen to work.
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
        if reason == Fallback::NoNodeAddress {
            // Leave the rules in force until their permits expire. Some network managers remove the address while the
            // carrier is down. Without the rules, kube-proxy would reset the steered connections when the link returns.
            self.backend.abandon();
        } else if let Err(error) = self.backend.remove() {
            debug!(%error, "Failed to delete the table; its permits will expire");
        }
        self.report.set_unavailable(reason);
        true
    }

    fn report_rejection(&mut self, error: &anyhow::Error) {
        error!(
            event = "rules_rejected",
            family = self.family.as_str(),
            %error,
            "The kernel rejected the rules; the previous ones stay in force until their permits expire"
        );
        self.metrics.rejected();
        let reason = Fallback::RulesRejected(error.to_string());
        self.report.set_unavailable(reason);
    }
}

/// The peers to which the rules may pass clients' packets while this proxy cannot serve. They have an open path to
/// this node, and have not left all Services to kube-proxy. The rules check which of them are alive.
fn delegation_targets(members: &[Member<'_>], paths: &Paths, decisions: &Decisions) -> Vec<IpAddr> {
    if decisions.isolated.is_some() {
        return Vec::new();
    }
    let steers = |member: &&Member<'_>| !member.reports_isolation();
    let steering_nodes = members.iter().filter(steers).map(|member| member.address);
    let sorted = BTreeSet::from_iter(steering_nodes.filter(|node| paths.is_open(*node)));
    sorted.into_iter().collect()
}
