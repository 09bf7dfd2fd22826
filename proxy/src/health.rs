//! The proxy's failure detectors, and the loop that runs them.
//!
//! A steered packet keeps its client's source address, and the reply bypasses the node where the packet entered.
//! Firewalls and routes that work with kube-proxy can break that, and Kubernetes is slow to report dead nodes and
//! pods. The proxy therefore finds these faults itself:
//!
//! | Module | Question |
//! |---|---|
//! | [`peers`] | Is each other node alive, and does its proxy run? |
//! | [`paths`] | Does the network between this node and a peer carry steered traffic? |
//! | [`partition`] | Which end of a blocked path stops steering? |
//! | [`clients`] | Can clients reach this node's pods, and has a pod exited? |
//! | [`firewall`], [`default_route`] | Would kube-proxy on this node fail those clients too? |
//! | [`host_routing`] | Beside Cilium, do the replies of this node's pods pass netfilter? |
//! | [`standing`] | Should this node get new flows? |
//!
//! The detectors change no rules. The `datapath` module chooses each Service's *step* from their results: direct,
//! masquerade or kube-proxy.
//!
//! Three kinds of probe appear here:
//!
//! - A *liveness probe* asks whether a peer and its nftables rules are there. Another thread sends these.
//! - A *path probe* imitates a steered packet. It goes to a peer, whose rules send it back.
//! - A *trial* is a set of probes that imitate a client on its way to a pod on this node.
//!
//! # Example
//!
//! Docker sets this node's forward policy to drop. [`Health::tick`] samples a connection without a reply, and sends a
//! trial with its client's address. The next tick reads the results: the direct probe was dropped, and the masqueraded
//! one was answered. After four such trials, `tick` reports a change, and the datapath masquerades that client.
//!
//! A firewall or route that blocks clients like this is an *obstacle*. A *finding* describes the obstacle of one
//! Service.

pub(crate) mod clients;
pub(crate) mod default_route;
mod evidence;
mod firewall;
mod host_routing;
pub(crate) mod partition;
pub(crate) mod paths;
pub(crate) mod peers;
mod standing;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Cause, FamilyDetails};
use ipnet::IpNet;

use self::clients::findings::Published;
use self::clients::{ClientMonitor, LocalEndpoints, Route};
use self::evidence::Scope;
use self::firewall::Firewall;
use self::host_routing::HostRouting;
use self::partition::Partition;
use self::paths::{Paths, Target};
use self::peers::Link;
use self::standing::OwnStanding;
pub(crate) use self::standing::{RoutingFault, WATCHES_FAIL};
use crate::backend::probe::{Ids, Results};
use crate::backend::{Backend, Stale};
use crate::cluster::{Cluster, Member};
use crate::steering::peers::{PeerState, Peers, is_changing};
use crate::steering::{Host, Protocol, ServicePort, Standing};

/// The interval between rounds of path probes and trials, and of all other periodic work.
pub(crate) const TICK: Duration = Duration::from_millis(250);

/// The most Service ports that path probes try. Each round tries one port, and a path counts as blocked after 16
/// failed rounds (`confirmations`). A firewall may admit only some ports, so every port must be tried before then.
const MAX_PROBED_PORTS: usize = Scope::Path.confirmations() as usize * 3 / 4;

/// What is known about this node and its peers at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Environment<'a> {
    pub(crate) host: &'a Host,
    /// The cluster's nodes, this one included, with the reports from their proxies' Leases.
    pub(crate) members: &'a [Member<'a>],
    /// The liveness of the probed nodes.
    pub(crate) peers: &'a Peers,
}

/// The detectors of one IP family.
pub(crate) struct Health {
    standing: OwnStanding,
    /// Decides whether silent peers are dead, or this node's own link has failed.
    link: Link,
    paths: Paths,
    clients: ClientMonitor,
    firewall: Firewall,
    /// It gets pods to test only under `--cilium`.
    host_routing: HostRouting,
    /// Why the bypass program cannot take packets from Cilium, if so.
    bypass_fault: Option<Cause>,
    /// The destinations of path probes: TCP ports of VIPs, where probes meet the same filters and eBPF programs as
    /// clients do.
    servers: Vec<SocketAddr>,
    ids: Ids,
}

impl Health {
    /// `grace` is how long a silent peer may only be paused. `seed` selects the first probe ID.
    pub(crate) fn new(family: Family, grace: Duration, seed: u16) -> Self {
        Self {
            standing: OwnStanding::new(family),
            link: Link::new(grace),
            paths: Paths::default(),
            clients: ClientMonitor::default(),
            firewall: Firewall::new(),
            host_routing: HostRouting::new(),
            bypass_fault: None,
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

    /// Why falling back to kube-proxy does not help on this node; `None` if it does. The firewall or route that
    /// blocks steered clients may block them with kube-proxy too. The node should then give its VIPs to a peer.
    pub(crate) fn fallback_fault(&self, default_route_works: Option<bool>) -> Option<&'static str> {
        if self.firewalled_vip().is_some() {
            return Some("the node's firewall does not forward the clients' packets");
        }
        if default_route_works == Some(false) {
            return Some("the node's default route sends the replies to another interface");
        }
        None
    }

    /// Why this node must leave all its Services to Cilium, if so.
    pub(crate) fn cilium_fault(&self) -> Option<Cause> {
        self.bypass_fault.or(self.host_routing.fault())
    }

    /// Whether Cilium is known to send the replies of this node's pods through netfilter.
    pub(crate) const fn translates_replies(&self) -> bool {
        self.host_routing.works()
    }

    /// Keeps the bypass program in force. Returns whether it has begun or ceased to work.
    pub(crate) fn renew_bypass(&mut self, backend: &mut impl Backend) -> bool {
        let fault = backend.renew_bypass();
        mem::replace(&mut self.bypass_fault, fault) != fault
    }

    /// Takes over what the previous process published about Cilium's routing of replies.
    pub(crate) fn restore_host_routing(&mut self, now: Duration, details: &FamilyDetails) {
        match details.all.as_ref().map(|all| all.cause) {
            Some(cause @ (Cause::BpfHostRouting | Cause::UntrackedPods)) => {
                self.host_routing.restore(now, Err(cause));
            }
            _ if details.translates_replies => self.host_routing.restore(now, Ok(())),
            _ => {}
        }
    }

    /// Which nodes exchange no steered traffic. `watches_work` is false while the peers' Leases may be outdated.
    pub(crate) fn partition(
        &self,
        own_name: &str,
        environment: Environment<'_>,
        watches_work: bool,
    ) -> Partition {
        match self.cilium_fault() {
            Some(cause) => Partition::isolate(cause, own_name),
            None => Partition::new(own_name, environment, &self.paths, watches_work),
        }
    }

    /// Decides whether this node should get new flows. Returns whether that changed.
    pub(crate) fn update_standing(
        &mut self,
        now: Duration,
        cluster: &Cluster,
        fault: Option<RoutingFault>,
        backend: &mut impl Backend,
    ) -> bool {
        // This proxy is behind if it misses changes that its peers see. In an API server outage, all are equally
        // outdated. Failing watches therefore count only if the server is up: it rejects this proxy, or a peer's
        // watches work.
        let is_behind = !cluster.watches_work() && (cluster.is_locked_out() || backend.hears_current_proxy());
        self.standing.update(now, is_behind, fault)
    }

    /// Takes over what the previous process published about this node's firewall and each Service's obstacles.
    pub(crate) fn restore_obstacles(
        &mut self,
        now: Duration,
        family: Family,
        cluster: &Cluster,
        details: &FamilyDetails,
    ) {
        if let Some(vip) = details.firewalled_vip.filter(|vip| Family::of(*vip) == family) {
            self.firewall.restore(now, vip);
        }
        for (name, uid) in cluster.service_uids(family) {
            if let Some(finding) = Published::read(details, &name.to_string(), uid).finding() {
                self.clients.restore(now, uid, finding);
            }
        }
    }

    /// The VIP whose probes show that this node's firewall, unlike a peer's, forwards no clients.
    pub(crate) fn firewalled_vip(&self) -> Option<IpAddr> {
        self.firewall.blocked_vip()
    }

    /// Sets the local endpoints of the rules that were just applied. Returns the flows of the removed endpoints.
    pub(crate) fn set_endpoints(&mut self, endpoints: LocalEndpoints) -> Vec<Stale> {
        self.clients.set_endpoints(endpoints)
    }

    /// Returns the flows that are stuck behind an obstacle, and whose conntrack entries should now be deleted.
    pub(crate) fn take_stale(&mut self, now: Duration) -> Vec<Stale> {
        self.clients.take_stale(now)
    }

    /// Discards the evidence that this node's own link works. The datapath calls this when it becomes unavailable.
    pub(crate) const fn reset_link(&mut self) {
        self.link.reset();
    }

    /// Chooses the Service ports and the pods that path probes are addressed to.
    pub(crate) fn choose_probe_destinations(&mut self, host: &Host, ports: &[ServicePort]) {
        if host.bypasses_cilium {
            self.host_routing.choose_pods(host, ports);
        }
        self.servers = ports
            .iter()
            .filter(|port| !port.endpoints.is_empty() && port.frontend.protocol == Protocol::Tcp)
            .map(|port| SocketAddr::new(port.frontend.vip, port.frontend.port))
            .take(MAX_PROBED_PORTS)
            .collect();
    }

    /// Ends one round of probes and starts the next. With `takes_sample`, it also looks at the real clients' traffic.
    /// Returns whether the steering may have to change.
    pub(crate) fn tick(
        &mut self,
        now: Duration,
        environment: Environment<'_>,
        backend: &mut impl Backend,
        takes_sample: bool,
    ) -> bool {
        // If all peers are silent, either they are dead or this node's link has failed. *Strays*, incoming TCP
        // segments of unknown connections, show that the link works.
        let mut has_changed = self.link.tick(now, || backend.has_strays());
        let Some(results) = self.read_results(backend) else {
            return has_changed;
        };

        // Judge the previous round.
        let targets = environment.targets();
        has_changed |= self.paths.evaluate(now, &targets, &results);
        let exited_pods_before = self.clients.failing();
        self.clients.evaluate(now, &results, backend);
        self.firewall.evaluate(now, &results);
        has_changed |= self.host_routing.evaluate(now, &results);

        let route = self.trial_route(environment);
        if takes_sample {
            has_changed |= self.sample(now, environment, backend, route);
        }

        // Start the next round.
        let probe_port = environment.host.probe_port;
        for probe in self
            .paths
            .probe(now, &targets, &mut self.ids, &self.servers, probe_port)
        {
            if let Err(error) = backend.send(&probe) {
                self.paths.note_unsent(probe.via, error);
            }
        }
        self.send_trials(now, environment, backend, route);
        has_changed || self.clients.failing() != exited_pods_before
    }

    /// Whether every path to a live peer has been probed.
    pub(crate) fn has_probed(&self, environment: Environment<'_>) -> bool {
        let mut targets = environment.targets().into_iter();
        let has_untested_path = targets.any(|(via, target)| target.is_alive && self.paths.is_untested(via));
        !has_untested_path
    }

    /// The peers' states to steer by: their liveness, corrected for untested paths and for this node's own link.
    /// `probed` are the peers that get liveness probes.
    pub(crate) fn states(&mut self, environment: Environment<'_>, probed: &BTreeSet<IpAddr>) -> Peers {
        let mut peers = environment.peers.clone();
        let has_open_path = peers.keys().any(|node| self.paths.is_open(*node));
        for member in environment.others() {
            if !self.paths.is_untested(member.address) {
                continue;
            }
            // The path is untested, but probably works if both of its ends already have working paths.
            let is_likely_open = has_open_path && member.reports_steering();
            if let Some(state) = peers.get_mut(&member.address) {
                *state = state_on_untested_path(*state, is_likely_open);
            } else if is_likely_open && probed.contains(&member.address) {
                // The peer's first liveness probe is still under way. Its flows wait instead of being reset.
                peers.insert(member.address, PeerState::Answering);
            }
        }
        // If this node may be the one that was cut off, the silent peers do not count as dead.
        self.link
            .evaluate(&mut peers, environment.host.primary.has_carrier);
        peers
    }

    /// Reads the probes' results, if a detector waits for any. `None` if the kernel had no room for some, which would
    /// look like lost probes.
    fn read_results(&self, backend: &mut impl Backend) -> Option<Results> {
        if self.paths.awaits_results()
            || self.clients.awaits_results()
            || self.firewall.awaits_results()
            || self.host_routing.awaits_results()
        {
            backend.results()
        } else {
            Some(Results::new())
        }
    }

    /// Sends the probes that concern this node's pods and firewall.
    fn send_trials(
        &mut self,
        now: Duration,
        environment: Environment<'_>,
        backend: &mut impl Backend,
        route: Route,
    ) {
        let mut probes = self.clients.probe(now, route, &mut self.ids, backend);
        // If a forward filter has made a client fall back, test whether it also drops that client's packets with
        // kube-proxy.
        let filtered_client = self.clients.blocked_by(Cause::ForwardFilter);
        let peers = environment.returning_peers(&self.paths);
        probes.extend(
            self.firewall
                .probe(now, filtered_client, route, peers, &mut self.ids),
        );
        if let Some(peer) = route.peer {
            probes.extend(self.host_routing.probe(now, peer, route.port, &mut self.ids));
        }
        for probe in probes {
            // An error needs no handling, because a trial that lacks a probe is inconclusive.
            let _ = backend.send(&probe);
        }
    }

    /// Shows the client monitor the recent traffic and the peers' reports. Returns whether its results changed.
    fn sample(
        &mut self,
        now: Duration,
        environment: Environment<'_>,
        backend: &mut impl Backend,
        route: Route,
    ) -> bool {
        let mut traffic = backend.traffic();
        if is_changing(environment.peers) {
            // A peer has just gone silent or come back. That stalls handshakes too, so retries prove no obstacle.
            traffic.retried.clear();
        }
        let peers = Vec::from_iter(environment.others().filter_map(|member| member.details));
        self.clients
            .sample(now, &traffic, &peers, route, |flow| backend.flow_state(flow))
    }

    /// How trials reach this node: through a peer if possible, so that they arrive like steered packets.
    fn trial_route(&self, environment: Environment<'_>) -> Route {
        Route {
            peer: environment.returning_peers(&self.paths).next(),
            node: environment.host.address,
            other: environment.others().next().map(|member| member.address),
            port: environment.host.probe_port,
        }
    }
}

impl Environment<'_> {
    fn others(&self) -> impl Iterator<Item = &Member<'_>> {
        let members = self.members.iter();
        members.filter(|member| member.address != self.host.address)
    }

    /// The peers that can be relied on to send this node's probes back.
    fn returning_peers(&self, paths: &Paths) -> impl Iterator<Item = IpAddr> {
        self.others().map(|member| member.address).filter(|peer| {
            matches!(self.peers.get(peer), Some(PeerState::Up | PeerState::Standby)) && paths.is_open(*peer)
        })
    }

    /// The far ends of the paths to probe: each peer that has or had a proxy, on every steered network.
    fn targets(&self) -> BTreeMap<IpAddr, Target> {
        let mut targets = BTreeMap::new();
        for member in self.others() {
            let Some(state) = self.peers.get(&member.address) else {
                continue;
            };
            // `Absent` means that the peer runs without FerroLB's rules, or has never replied. If it has no Lease
            // (`details`) either, it has never had a proxy.
            let is_absent = *state == PeerState::Absent;
            if is_absent && member.details.is_none() {
                continue;
            }
            let target = Target {
                is_alive: *state == PeerState::Answering || state.steers_new_flows(),
                // Path probes normally have a dummy source address. A peer without rules answers them with resets, so
                // probes to it use this node's real address. They can still reveal an output filter on this node.
                own_source: is_absent.then_some(self.host.address),
                is_dead: matches!(state, PeerState::Down | PeerState::Unreachable),
            };
            let addresses = member.details.into_iter().flat_map(|details| &details.addresses);
            // The peer's addresses on this node's other steered networks, such as VLANs.
            let secondary = addresses
                .map(IpNet::addr)
                .filter(|via| self.host.secondary_subnet(*via).is_some());
            targets.extend(secondary.chain([member.address]).map(|via| (via, target.clone())));
        }
        targets
    }
}

/// Limits the state of a peer whose path has no probe result yet, so that a blocked path gets no traffic.
///
/// Such a peer normally counts as `Answering`: it gets no packets, but its flows are not reset.
///
/// If both nodes have working paths to other nodes, this path `is_likely_open`. The peer then counts as `Joining`: it
/// gets new flows if no `Up` node has a pod. That matters when a Service's only pod moves to a node that had none.
fn state_on_untested_path(liveness: PeerState, is_likely_open: bool) -> PeerState {
    if !liveness.steers_new_flows() {
        return liveness;
    }
    if is_likely_open {
        PeerState::Joining
    } else {
        PeerState::Answering
    }
}

#[cfg(test)]
mod tests {
    use super::PeerState::{Answering, Down, Expired, Joining, Up};
    use super::*;

    #[test]
    fn an_untested_path_makes_a_peer_at_most_a_last_resort() {
        assert_eq!(state_on_untested_path(Up, true), Joining);
        assert_eq!(state_on_untested_path(Up, false), Answering);
        assert_eq!(state_on_untested_path(Down, true), Down);
        assert_eq!(state_on_untested_path(Expired, true), Expired);
    }
}
