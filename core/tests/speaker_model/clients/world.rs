//! Plays a script on real speakers, with an API server whose changes reach each node at its own time.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use ferrolb_core::k8s::service::{ServiceKey, TrafficPolicy};
use ferrolb_core::membership::Detection;
use ferrolb_core::net::address::Family;
use ferrolb_core::ownership::{DesiredStatus, NamedOwner};
use ferrolb_core::placement::check_target::{CheckTarget, ReadyPod};
use ferrolb_core::placement::cluster_state::{ClusterState, EndpointState, Hosts};
use ferrolb_core::placement::pods::{Pod, Pods};
use ferrolb_core::placement::stopped_proxies::StoppedProxies;
use ferrolb_core::time::Time;
use rand::RngExt;

use super::Millis;
use super::lan::{self, PORT, pod_address};
use super::script::{Fault, Hindrance, Kind, Script, TICK, VIPS};
use super::workloads::{Endpoint, Kubelet, Workloads, targets};
use crate::group::{Group, Input};
use crate::simulator::fixtures::{mk_cluster, mk_service};
use crate::simulator::gossip::name;
use crate::simulator::millis;

/// The longest delay of a working watch.
pub(super) const LAG: Millis = 300;

/// How long a node is silent before its speaker marks its watches as failing, and before it is NotReady.
const WATCH_TIMEOUT: Millis = 5_000;
const NODE_TIMEOUT: Millis = 45_000;

/// How long a new speaker waits for the API server or a peer before it reads its state file.
const RESTORE_DELAY: Millis = 1_000;

/// How long a speaker tolerates refused health checks, and failed ones.
const REFUSED_CHECKS: Millis = 60_000;
const FAILED_CHECKS: Millis = 1_500;

/// What a speaker concludes from its health checks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Passing,
    /// The proxy has passed, but not since this time.
    Stopped(Millis),
    /// It has not passed since the speaker's start.
    Unproven,
}

#[derive(Clone, PartialEq)]
pub(super) struct Api {
    cluster: ClusterState,
    pub(super) endpoints: Vec<Endpoint>,
}

struct Node {
    in_flight: VecDeque<(Millis, Rc<Api>)>,
    /// The latest state that has reached the node.
    received: Rc<Api>,
    kube_proxy: Rc<Api>,
    speaker: Rc<Api>,
    is_outdated: bool,
    /// When the node was last reachable.
    heard_at: Millis,
    /// When its kubelet last reached the API server.
    reported_at: Millis,
    /// When a new speaker reads its state file.
    restore_at: Option<Millis>,
    /// The contents of that file, which lacks the pods.
    state_file: ClusterState,
    uses_state_file: bool,
    has_carrier: bool,
    health: Health,
    routes: Vec<Family>,
}

pub(super) struct World<'a> {
    pub(super) script: &'a Script,
    pub(super) now: Millis,
    pub(super) group: Group,
    pub(super) workloads: Workloads,
    pub(super) api: Api,
    pub(super) log: Vec<String>,
    /// How many the address check has sent.
    pub(super) syns: usize,
    /// The speakers' time at the start of the history.
    origin: Time,
    published: Rc<Api>,
    nodes: Vec<Node>,
    /// The faults that are in effect.
    active: Vec<Fault>,
}

impl<'a> World<'a> {
    pub(super) fn new(script: &'a Script) -> Self {
        let mut group = Group::new(script.nodes, &[Detection::AUTO], script.seed);
        let mut api = Api {
            cluster: mk_cluster((0..script.nodes).map(name), VIPS.into_iter()),
            endpoints: Vec::new(),
        };
        for service in script.local_services() {
            let claim = api.cluster.claims.get_mut(&VIPS[service]).unwrap();
            Arc::make_mut(claim).holders[0].traffic_policy = TrafficPolicy::Local;
        }
        api.cluster.local_endpoints = local_endpoints(script, &[]);
        group.is_dual_stack = true;
        let is_older = |node| {
            script
                .during(node, 0, TICK)
                .any(|it| it.kind == Kind::Hindrance(Hindrance::OlderSpeaker))
        };
        group.checking = (0..script.nodes).filter(|node| !is_older(*node)).collect();
        for family in Family::ALL.into_iter().filter(|_| script.steered > 0) {
            let others = VIPS[script.steered..].iter().copied().map(mk_service);
            Arc::make_mut(&mut group.protection).set(family, true, others.collect());
        }
        let published = Rc::new(api.clone());
        let nodes = Vec::from_iter((0..script.nodes).map(|index| {
            group.set_view(index, api.cluster.clone(), Pods::default());
            group.start(index);
            Node {
                in_flight: VecDeque::new(),
                received: Rc::clone(&published),
                kube_proxy: Rc::clone(&published),
                speaker: Rc::clone(&published),
                is_outdated: false,
                heard_at: 0,
                reported_at: 0,
                restore_at: None,
                state_file: ClusterState::default(),
                uses_state_file: false,
                has_carrier: true,
                health: Health::Passing,
                routes: Vec::new(),
            }
        }));
        let log = vec![format!(
            "{} nodes, {} Services with the datapath, policy Local: {:?}",
            script.nodes, script.steered, script.is_local
        )];
        Self {
            script,
            now: 0,
            origin: group.net.now,
            group,
            workloads: Workloads::default(),
            api,
            log,
            syns: 0,
            published,
            nodes,
            active: Vec::new(),
        }
    }

    /// Whether a node has such a fault now.
    pub(super) fn has(&self, node: usize, matches: impl Fn(Kind) -> bool) -> bool {
        self.active
            .iter()
            .any(|fault| fault.node == node && matches(fault.kind))
    }

    /// Whether a node has such a fault now, or had one less than this long ago.
    pub(super) fn had(&self, node: usize, ago: Millis, matches: impl Fn(Kind) -> bool) -> bool {
        let mut faults = self
            .script
            .during(node, (self.now + 1).saturating_sub(ago), self.now);
        faults.any(|fault| matches(fault.kind))
    }

    /// The faults that have begun, whether they last or not.
    pub(super) fn begun_faults(&self) -> impl Iterator<Item = &Fault> {
        self.script.faults.iter().filter(|fault| fault.from <= self.now)
    }

    /// The age of the oldest state of the API server on which a node's speaker may still act.
    pub(super) fn view_age(&self, node: usize) -> Millis {
        let mut since = self.now;
        loop {
            let faults = self.script.during(node, since.saturating_sub(2 * LAG), since);
            let starts = faults
                .filter(|fault| fault.kind.stops_watches())
                .map(|fault| fault.from);
            match starts.min() {
                Some(from) if from < since => since = from,
                _ => return self.now - since + 2 * LAG,
            }
        }
    }

    /// The Node's Ready condition.
    pub(super) fn is_ready(&self, node: usize) -> bool {
        self.now < self.nodes[node].reported_at + NODE_TIMEOUT
            && !self.has(node, |kind| kind == Kind::RuntimeStopped)
    }

    pub(super) fn health(&self, node: usize) -> Health {
        let Some(stop) = self
            .active
            .iter()
            .find(|it| it.node == node && it.kind.stops_proxy())
        else {
            return Health::Passing;
        };
        let age = self.now - stop.from;
        let tolerated = match stop.kind {
            Kind::HealthRefused => REFUSED_CHECKS,
            _ => FAILED_CHECKS,
        };
        let mut faults = self.script.during(node, stop.from, self.now);
        if faults.any(|it| it.kind.ends_speaker() && it.until <= self.now) {
            Health::Unproven
        } else if age < tolerated {
            Health::Passing
        } else {
            Health::Stopped(stop.from)
        }
    }

    /// Whether a node's proxy has stopped, and its rules lack a serving pod or send clients to one that is gone.
    pub(super) fn has_broken_rules(&self, node: usize, service: usize) -> bool {
        if !self.has(node, Kind::stops_proxy) {
            return false;
        }
        let is_gone = |target: &Endpoint| {
            let mut listed = self.api.endpoints.iter();
            let current = listed.find(|it| it.pod == target.pod && it.address == target.address);
            current.is_none_or(|it| !it.serving && (it.terminating || !self.reaches_pods(it.node)))
        };
        self.targets(node, service).next().is_none() || self.targets(node, service).any(is_gone)
    }

    pub(super) fn is_reachable(&self, node: usize) -> bool {
        !self.has(node, Kind::silences_node)
    }

    /// Whether other nodes reach this one's pods.
    pub(super) fn reaches_pods(&self, node: usize) -> bool {
        self.is_reachable(node) || self.has(node, |kind| kind == Kind::SecondNetwork)
    }

    /// The endpoints to which a node's kube-proxy sends a client's new connections.
    pub(super) fn targets(&self, node: usize, service: usize) -> impl Iterator<Item = &Endpoint> {
        let only = self.script.is_local[service].then_some(node);
        targets(&self.nodes[node].kube_proxy.endpoints, service, only)
    }

    /// The same for the node's own connections, to which the traffic policy does not apply.
    pub(super) fn own_targets(&self, node: usize, service: usize) -> impl Iterator<Item = &Endpoint> {
        targets(&self.nodes[node].kube_proxy.endpoints, service, None)
    }

    pub(super) fn note(&mut self, text: &str) {
        self.log.push(format!("{}: {text}", self.now));
    }

    pub(super) fn tick(&mut self) {
        self.syns += lan::deliver(self);
        self.advance_cluster();
        self.script.faults.iter().for_each(|fault| self.inject(*fault));
        let end = self.group.net.now + millis(TICK);
        assert!(
            (0..10_000).any(|_| !self.group.step(end).unwrap()),
            "a speaker spins"
        );
        (0..self.script.nodes).for_each(|node| self.write_status(node));
    }

    /// The part of a tick in which no speaker runs.
    pub(super) fn advance_cluster(&mut self) {
        self.now += TICK;
        self.active.retain(|fault| self.now < fault.until);
        self.active
            .extend(self.script.faults.iter().filter(|fault| fault.from == self.now));
        for &(at, service, change) in &self.script.changes {
            if at == self.now {
                self.note(&format!("Service {service}: {change:?}"));
                self.workloads.apply(at, service, change);
            }
        }
        self.update_api();
        self.update_lan();
        (0..self.script.nodes).for_each(|node| self.update_node(node));
    }

    fn inject(
        &mut self,
        Fault {
            kind,
            node,
            from,
            until,
        }: Fault,
    ) {
        if self.now == from {
            self.note(&format!("node {node}: {kind:?} until {until}"));
            match kind {
                Kind::SpeakerExit => self.group.drain(node),
                Kind::SpeakerCrash => self.group.kill_speaker(node),
                Kind::PowerOff => self.group.crash(node),
                Kind::SpeakerStall | Kind::Pause => self.group.net.stall(node, millis(until - from)),
                _ => {}
            }
        } else if self.now == until && kind.ends_speaker() {
            self.start_speaker(node);
            if kind == Kind::PowerOff {
                self.workloads.restart(self.now, node);
            }
        }
    }

    fn start_speaker(&mut self, index: usize) {
        self.group.kill_speaker(index);
        for input in Input::ALL {
            if self.can_supply(index, input) {
                self.group.missing_inputs.remove(&(index, input));
            } else {
                self.group.missing_inputs.insert((index, input));
            }
        }
        let node = &mut self.nodes[index];
        node.restore_at = Some(self.now + RESTORE_DELAY);
        node.uses_state_file = false;
        self.show(index);
        self.group.start(index);
    }

    fn can_supply(&self, node: usize, input: Input) -> bool {
        !self.has(node, |kind| kind == Kind::Late(input))
            && (input == Input::Interfaces || self.has_api(node))
    }

    /// Gives a new speaker the inputs that have become available. Returns whether there were any.
    fn supply_inputs(&mut self, index: usize) -> bool {
        let Some(speaker) = self.group.speaker(index) else {
            return false;
        };
        let mut has_supplied = false;
        let node = &mut self.nodes[index];
        if node.restore_at.take_if(|at| *at <= self.now).is_some()
            && !speaker.ownership().cluster_state().complete
        {
            node.uses_state_file = true;
            self.group.set_seeds(index);
            has_supplied = true;
        }
        for (node, input) in self.group.missing_inputs.clone() {
            if node == index && self.can_supply(node, input) {
                self.group.supply(node, input);
                has_supplied = true;
            }
        }
        has_supplied
    }

    fn update_api(&mut self) {
        let (nodes, mut kubelets) = (0..self.script.nodes, Vec::new());
        for node in nodes.clone() {
            kubelets.push(self.update_kubelet(node));
            let is_ready = self.is_ready(node);
            let is_drained = self.has(node, |kind| kind == Kind::Drained);
            let info = self.api.cluster.nodes.values_mut().nth(node).unwrap();
            info.ready = is_ready;
            info.is_drained = is_drained;
        }
        for (service, vip) in VIPS.iter().enumerate() {
            let pin = nodes
                .clone()
                .find(|node| self.has(*node, |kind| kind == Kind::Pinned(service)));
            let claim = self.api.cluster.claims.get_mut(vip).unwrap();
            if claim.move_to != pin.map(name) {
                Arc::make_mut(claim).move_to = pin.map(name);
            }
        }
        let endpoints = self.workloads.endpoints(self.now, &kubelets);
        if self.api.endpoints != endpoints {
            self.api.cluster.local_endpoints = local_endpoints(self.script, &endpoints);
            self.api.endpoints = endpoints;
        }
        if self.api != *self.published {
            self.published = Rc::new(self.api.clone());
            for node in &mut self.nodes {
                let at = self.now + self.group.net.rng.random_range(0..=LAG);
                node.in_flight.push_back((at, Rc::clone(&self.published)));
            }
        }
    }

    fn update_kubelet(&mut self, node: usize) -> Kubelet {
        if self.is_reachable(node) {
            self.nodes[node].heard_at = self.now;
            if !self.has(node, |kind| kind == Kind::KubeletStopped) {
                self.nodes[node].reported_at = self.now;
            }
        }
        let is_stuck = self.has(node, |kind| {
            matches!(kind, Kind::KubeletStopped | Kind::RuntimeStopped)
        });
        if is_stuck {
            self.workloads.postpone(self.now, node);
        }
        match self.now - self.nodes[node].reported_at {
            0 if !is_stuck => Kubelet::Reporting,
            0..NODE_TIMEOUT => Kubelet::Silent,
            _ => Kubelet::TimedOut,
        }
    }

    fn update_lan(&mut self) {
        let nodes = 0..self.script.nodes;
        let silent = Vec::from_iter(nodes.clone().filter(|node| !self.is_reachable(*node)));
        let is_lossy = nodes
            .clone()
            .any(|node| self.has(node, |kind| kind == Kind::Loss));
        self.group.net.loss = if is_lossy { 0.01 } else { 0.0 };
        self.group.net.cuts.clear();
        self.group.net.partition(silent, nodes);
    }

    fn has_api(&self, node: usize) -> bool {
        self.is_reachable(node) && !self.has(node, |kind| kind == Kind::ApiBlocked)
    }

    fn update_node(&mut self, index: usize) {
        let has = |wanted| self.has(index, |kind| kind == wanted);
        let routes = [(Family::V4, Kind::NoIpv4Route), (Family::V6, Kind::NoIpv6Route)];
        let routes = Vec::from_iter(routes.iter().filter(|it| !has(it.1)).map(|it| it.0));
        let (has_carrier, is_blocked, has_api) =
            (!has(Kind::Unplugged), has(Kind::ApiBlocked), self.has_api(index));
        let (runs_proxy, health) = (!self.has(index, Kind::stops_proxy), self.health(index));
        let (now, node) = (self.now, &mut self.nodes[index]);
        while let Some((_, api)) = node.in_flight.pop_front_if(|(at, _)| *at <= node.heard_at) {
            node.received = api;
        }
        if runs_proxy {
            node.kube_proxy = Rc::clone(&node.received);
        }
        if self.group.net.is_stalled(index) {
            return;
        }
        if std::mem::replace(&mut node.has_carrier, has_carrier) != has_carrier {
            self.group.set_carrier(index, has_carrier);
        }
        if node.routes != routes {
            self.group.set_default_routes(index, &routes);
            node.routes = routes;
        }
        let is_outdated =
            !has_api && (node.is_outdated || is_blocked || node.heard_at + WATCH_TIMEOUT <= now);
        let api = Rc::clone(if has_api { &node.received } else { &node.speaker });
        let has_changed =
            node.is_outdated != is_outdated || node.health != health || !Rc::ptr_eq(&api, &node.speaker);
        node.health = health;
        node.speaker = api;
        node.is_outdated = is_outdated;
        if self.supply_inputs(index) || has_changed {
            self.show(index);
        }
    }

    /// Passes a speaker the lists that it has received.
    fn show(&mut self, index: usize) {
        let lacks = |input| self.group.lacks(index, input);
        let is_running = !self.has(index, Kind::ends_speaker);
        let node = &mut self.nodes[index];
        let mut cluster = node.speaker.cluster.clone();
        cluster.is_outdated = node.is_outdated;
        cluster.complete = !lacks(Input::Nodes) && !lacks(Input::Claims);
        if lacks(Input::Nodes) {
            cluster.nodes.clear();
        }
        if lacks(Input::Claims) {
            cluster.claims.clear();
            cluster.pools.clear();
        }
        if lacks(Input::EndpointSlices) {
            // As in the driver, claims with policy Local are left out until their endpoints are listed.
            for service in self.script.local_services() {
                cluster.claims.remove(&VIPS[service]);
                cluster.are_endpoints_listed = false;
            }
            cluster.local_endpoints.clear();
        }
        let are_pods_outdated = node.is_outdated || !cluster.complete;
        if cluster.complete && cluster.are_endpoints_listed && is_running {
            node.state_file = cluster.clone();
        } else if !cluster.complete && node.uses_state_file {
            cluster = node.state_file.clone();
            cluster.is_outdated = true;
        }
        cluster.is_proxy_unhealthy = node.health != Health::Passing;
        let mut stopped = StoppedProxies::default();
        if let Health::Stopped(since) = node.health {
            stopped.service_proxy_since = Some(self.origin + millis(since));
        }
        let pods = if lacks(Input::Claims) || lacks(Input::EndpointSlices) {
            Pods::default().outdated(true)
        } else {
            self.pods(&self.nodes[index].speaker).outdated(are_pods_outdated)
        };
        self.group.stopped_proxies.insert(index, stopped);
        self.group.set_view(index, cluster, pods);
    }

    fn pods(&self, api: &Api) -> Pods {
        let mut pods = Pods::default();
        for it in &api.endpoints {
            let (node, ready) = (Some(name(it.node)), it.serving && !it.terminating);
            pods.add(
                VIPS[it.service],
                Pod::new(
                    (it.pod as u32, it.address),
                    node,
                    ready,
                    it.serving,
                    it.terminating,
                ),
            );
        }
        for (service, vip) in VIPS.into_iter().enumerate() {
            let ready = api
                .endpoints
                .iter()
                .filter(|it| it.service == service && it.serving && !it.terminating);
            let mut target = CheckTarget::default();
            target
                .pods
                .extend(ready.map(|it| ReadyPod::new(name(it.node), pod_address(it), [PORT])));
            target.ports.extend(target.pods.first().map(|_| PORT));
            target.has_source_ranges = self
                .script
                .faults
                .iter()
                .any(|it| it.kind == Kind::Hindrance(Hindrance::SourceRanges));
            pods.set_target(vip, target);
        }
        pods
    }

    fn write_status(&mut self, node: usize) {
        let can_write =
            self.has_api(node) && !self.group.net.is_stalled(node) && !self.group.lacks(node, Input::Claims);
        let Some(speaker) = self.group.speaker(node).filter(|_| can_write) else {
            return;
        };
        for (vip, claim) in &mut self.api.cluster.claims {
            let seen = &self.nodes[node].speaker.cluster.claims[vip];
            let named = seen.status_owner.clone().map(|node| NamedOwner {
                node,
                epoch: seen.status_epoch,
            });
            let (epoch, owner) = match speaker.ownership().desired_status(*vip, named.as_ref()) {
                Some(DesiredStatus::Own { epoch, .. }) => (epoch, Some(name(node))),
                Some(DesiredStatus::Clear { epoch, .. }) => (epoch, None),
                Some(DesiredStatus::Try { .. }) | None => continue,
            };
            if epoch > claim.status_epoch || epoch == claim.status_epoch && owner != claim.status_owner {
                let claim = Arc::make_mut(claim);
                (claim.status_epoch, claim.status_owner, claim.version) = (epoch, owner, claim.version + 1);
            }
        }
    }
}

/// The nodes with a serving endpoint of each Service with policy Local.
fn local_endpoints(script: &Script, endpoints: &[Endpoint]) -> BTreeMap<Family, BTreeMap<ServiceKey, Hosts>> {
    let mut families = BTreeMap::<_, BTreeMap<_, Hosts>>::new();
    for service in script.local_services() {
        let services = families.entry(Family::of(VIPS[service])).or_default();
        let hosts = services.entry(mk_service(VIPS[service])).or_default();
        for it in endpoints.iter().filter(|it| it.service == service && it.serving) {
            let best = hosts.entry(name(it.node)).or_insert(EndpointState::Terminating);
            if !it.terminating {
                *best = EndpointState::Ready;
            }
        }
    }
    families
}
