//! The clients of each Service, and the invariants.
//!
//! Regular clients share a neighbor cache, as behind a router, and keep opening connections. As with kube-proxy, a
//! connection lasts while its pod's process runs and its packets enter the same node. With the datapath they may enter
//! any node. At every tick, a new client without a cache entry also tries the address.

mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::reason::Reason;

use super::Millis;
use super::exemptions::moves::Move;
use super::exemptions::outages::{Outage, end_of_rejoin, has_returned_alone};
use super::exemptions::{CHECK, Exemption, NodeHistory, Tally, blocks_clients, lacks_route};
use super::script::{Hindrance, Kind, Script, TICK, VIPS};
use super::workloads::{Endpoint, targets};
use super::world::World;

/// How long a neighbor entry is used before it is confirmed, and the interval between requests.
const REACHABLE_TIME: Millis = 15_000;
const RETRANSMISSION: Millis = 1_000;

/// The documented outage when an owner fails.
const FAILOVER: Millis = crate::FAILOVER.as_millis() as Millis;

/// How long a verdict lasts while its check cannot pass.
const VERDICT_LIFETIME: Millis = 600_000;

const MAX_NODES: usize = 5;

/// The number of the last burst of each node that answers for an address, whether clients can hear it or not.
#[derive(Clone, Copy, Default)]
pub(super) struct Bursts([Option<u64>; MAX_NODES]);

impl Bursts {
    pub(super) fn of(burst: impl Fn(usize) -> Option<u64>) -> Self {
        Self(std::array::from_fn(burst))
    }

    fn nodes(self) -> impl Iterator<Item = usize> {
        (0..MAX_NODES).filter(move |node| self.0[*node].is_some())
    }
}

pub(super) struct Oracle(Vec<Clients>);

#[derive(Default)]
struct Clients {
    service: usize,
    /// The node in the neighbor cache.
    entry: Option<usize>,
    entered_at: Millis,
    resolve_at: Millis,
    /// By pod, when its oldest connection was opened.
    connections: BTreeMap<usize, Millis>,
    bursts: Bursts,
    nodes: Vec<NodeHistory>,
    endpoints: Vec<Endpoint>,
    changed_at: Millis,
    /// When a pod last left them, changed its address, or stopped serving in its shutdown.
    pod_left_at: Millis,
    /// By when the neighbor cache must point at a working node.
    cache_deadline: Millis,
    /// When a new client was last served, or could not have been.
    served_at: Millis,
    /// The same, or when an exemption last applied.
    excused_at: Millis,
    /// The exemptions of the current outage.
    excuses: BTreeSet<Exemption>,
}

impl Oracle {
    pub(super) fn new(script: &Script) -> Self {
        Self(Vec::from_iter((0..VIPS.len()).map(|service| Clients {
            service,
            nodes: vec![NodeHistory::default(); script.nodes],
            ..Clients::default()
        })))
    }

    pub(super) fn observe(
        &mut self,
        world: &mut World<'_>,
        bursts: [Bursts; VIPS.len()],
        tally: &mut Tally,
    ) -> Result<(), String> {
        for clients in &mut self.0 {
            clients.follow_pods(world);
            clients.record_history(world);
            if let Some(node) = clients.resolve(world, bursts[clients.service]) {
                clients.enter(node, world, tally)?;
            }
            clients.connect(world, tally);
            clients.try_afresh(world, tally)?;
            clients.try_cached(world, tally)?;
        }
        match world.now % 500 {
            0 => (0..world.script.nodes).try_for_each(|node| self.check_findings(node, world)),
            _ => Ok(()),
        }
    }

    /// Invariant O18.
    fn check_findings(&self, node: usize, world: &mut World<'_>) -> Result<(), String> {
        let script = world.script;
        let now = world.now;
        for (vip, finding) in world
            .group
            .speaker(node)
            .iter()
            .flat_map(|it| it.check_findings())
        {
            let clients = self.0.iter().find(|it| VIPS[it.service] == vip).unwrap();
            let broken_at = clients.nodes[node].broken_rules_at;
            let blames_rules = matches!(finding.reason, Reason::NotForwarded | Reason::PartlyForwarded);
            let are_rules_broken = 0 < broken_at && now < broken_at + CHECK;
            if !(blames_rules && are_rules_broken || is_true(finding.reason, node, script, now)) {
                return Err(format!("O18: node {node} reports {finding:?} for {vip}"));
            }
        }
        Ok(())
    }

    /// In the end, each address has one owner, and the clients use it.
    pub(super) fn finish(&self) -> Result<Vec<usize>, String> {
        let owner = |Clients {
                         service,
                         entry,
                         bursts,
                         ..
                     }: &Clients| {
            let only = entry.filter(|node| bursts.nodes().eq([*node]));
            only.ok_or(format!(
                "O1: Service {service} has the owners {:?}, and clients use {entry:?}",
                Vec::from_iter(bursts.nodes())
            ))
        };
        self.0.iter().map(owner).collect()
    }
}

/// Whether a node's finding matches a fault that lasts, or has ended too recently for the check to notice.
fn is_true(finding: Reason, node: usize, script: &Script, now: Millis) -> bool {
    if finding == Reason::CheckInconclusive {
        return true;
    }
    let cannot_pass = script
        .faults
        .iter()
        .any(|it| it.kind == Kind::Hindrance(Hindrance::DirectServerReturn));
    let delay = if cannot_pass {
        CHECK + VERDICT_LIFETIME
    } else {
        CHECK
    };
    let mut recent = script
        .faults
        .iter()
        .filter(|it| it.from < now && now < it.until + delay);
    recent.any(|it| match (finding, it.kind) {
        (Reason::Unanswered, Kind::RequestsFiltered)
        | (Reason::NotForwarded, Kind::SynsFiltered | Kind::ProxyStuck | Kind::OnlyLocalPods)
        | (Reason::PartlyForwarded, Kind::OnlyLocalPods | Kind::NoPodRoutes) => it.node == node,
        pair => pair == (Reason::PortClosed, Kind::PortClosed),
    })
}

impl Clients {
    /// Whether a node would pass a new client's connection on.
    fn works(&self, node: usize, world: &World<'_>) -> bool {
        let lacks_route = lacks_route(self.service);
        let blocks_clients = blocks_clients(self.service, world);
        let has_fault = world.has(node, |kind| {
            kind.silences_node() || lacks_route(kind) || blocks_clients(kind)
        });
        // The datapath needs no kube-proxy, and forwards to other nodes' pods under either policy.
        let is_steered = self.service < world.script.steered;
        !has_fault
            && (is_steered || self.meets_policy(node, world) && !world.has_broken_rules(node, self.service))
    }

    /// Whether a node has a serving pod, if the traffic policy needs one.
    fn meets_policy(&self, node: usize, world: &World<'_>) -> bool {
        !world.script.is_local[self.service] || self.local_targets(node).next().is_some()
    }

    fn local_targets(&self, node: usize) -> impl Iterator<Item = &Endpoint> {
        targets(&self.endpoints, self.service, Some(node))
    }

    fn has_reachable_pod(&self, world: &World<'_>) -> bool {
        targets(&self.endpoints, self.service, None).any(|it| world.reaches_pods(it.node))
    }

    fn follow_pods(&mut self, world: &World<'_>) {
        let is_off = |node| world.has(node, |kind| kind == Kind::PowerOff);
        let is_forgotten = self.entry.is_some_and(is_off) && self.service >= world.script.steered;
        self.connections.retain(|pod, _| {
            let pod = &world.workloads.pods[*pod];
            pod.runs.contains(&world.now) && !is_off(pod.node) && !is_forgotten
        });
        let own = || world.api.endpoints.iter().filter(|it| it.service == self.service);
        if !own().eq(&self.endpoints) {
            let is_running = |it: &&Endpoint| it.serving || !it.terminating;
            let remains = |old: &Endpoint| {
                own()
                    .filter(is_running)
                    .any(|it| it.pod == old.pod && it.address == old.address)
            };
            if !self.endpoints.iter().filter(is_running).all(remains) {
                self.pod_left_at = world.now;
            }
            (self.endpoints, self.changed_at) = (own().copied().collect(), world.now);
        }
    }

    fn record_history(&mut self, world: &World<'_>) {
        let now = world.now;
        let has_reachable_pod = self.has_reachable_pod(world);
        for node in 0..self.nodes.len() {
            let could_serve = has_reachable_pod && self.works(node, world);
            let has_pod = self.endpoints.iter().any(|it| it.node == node);
            let meets_policy = self.meets_policy(node, world);
            let is_terminating = self.local_targets(node).any(|it| it.terminating);
            let mut elsewhere = self.endpoints.iter().filter(|it| it.node != node && it.serving);
            let history = &mut self.nodes[node];
            if has_reachable_pod {
                history.reachable_pod_at = now;
            }
            if could_serve {
                history.could_serve_at = now;
            }
            if !meets_policy {
                history.unmet_policy_at = now;
            }
            if world.has_broken_rules(node, self.service) {
                history.broken_rules_at = now;
            }
            if is_terminating {
                history.terminating_at = now;
            }
            if has_pod {
                history.pod_at = now;
            }
            if has_pod && elsewhere.clone().next().is_none() {
                history.sole_at = now;
                history.sole_since.get_or_insert(now);
            } else {
                history.sole_since = None;
            }
            if elsewhere.any(|it| !it.terminating) {
                history.ready_elsewhere_at = now;
            }
            if !world.is_ready(node) {
                if history.not_ready_at + TICK < now {
                    history.not_ready_since = now;
                }
                history.not_ready_at = now;
            }
        }
    }

    /// The node from an announcement, or from the reply to a request that is due.
    fn resolve(&mut self, world: &mut World<'_>, bursts: Bursts) -> Option<usize> {
        let vip = VIPS[self.service];
        let before = std::mem::replace(&mut self.bursts, bursts);
        if before.0 != bursts.0 {
            let nodes = Vec::from_iter(bursts.nodes());
            world.note(&format!("Service {}: announced by {nodes:?}", self.service));
        }
        let mut heard = Vec::from_iter(bursts.nodes().filter(|node| world.is_reachable(*node)));
        for node in bursts.nodes() {
            if heard.contains(&node) {
                self.nodes[node].answered_at = world.now;
            } else {
                self.nodes[node].unheard_at = world.now;
            }
        }
        let announcer = heard.iter().find(|node| before.0[**node] != bursts.0[**node]);
        if announcer.is_some() || world.now < self.resolve_at {
            return announcer.copied();
        }
        heard.retain(|node| !world.has(*node, |kind| kind == Kind::RequestsFiltered));
        // The first request is unicast.
        let replier = self
            .entry
            .filter(|node| heard.contains(node))
            .or(heard.first().copied());
        self.resolve_at = world.now + replier.map_or(RETRANSMISSION, |_| REACHABLE_TIME);
        replier.inspect(|node| world.group.request(*node, vip))
    }

    /// Invariant O16.
    fn enter(&mut self, to: usize, world: &mut World<'_>, tally: &mut Tally) -> Result<(), String> {
        let Some(from) = self.entry.replace(to).filter(|from| *from != to) else {
            return Ok(());
        };
        let entered_at = std::mem::replace(&mut self.entered_at, world.now);
        if self.connections.is_empty() || self.service < world.script.steered {
            tally.harmless_moves += 1;
            return Ok(());
        }
        let moved = Move {
            service: self.service,
            from,
            to,
            owner: self.nodes[from],
            destination: self.nodes[to],
            entered_at,
            changed_at: self.changed_at,
            pod_left_at: self.pod_left_at,
            connections: std::mem::take(&mut self.connections),
        };
        let exemption = moved.exemption(world).ok_or(format!("O16: needless {moved:?}"))?;
        world.note(&format!(
            "Service {}: connections broke: {exemption:?}",
            self.service
        ));
        tally.count(exemption);
        Ok(())
    }

    fn connect(&mut self, world: &World<'_>, tally: &mut Tally) {
        let entry = self.entry.filter(|node| world.is_reachable(*node));
        for target in entry.iter().flat_map(|node| world.targets(*node, self.service)) {
            let pod = &world.workloads.pods[target.pod];
            if world.is_reachable(pod.node) && pod.address == target.address && pod.runs.contains(&world.now)
            {
                self.connections.entry(target.pod).or_insert(world.now);
            }
        }
        tally.ticks += 1;
        tally.connected_ticks += u64::from(!self.connections.is_empty());
    }

    /// Invariant O17 for the regular clients: once a working node answers, they must learn of it.
    fn try_cached(&mut self, world: &World<'_>, tally: &mut Tally) -> Result<(), String> {
        // A client with a neighbor entry sends no request that could be filtered.
        let forwards = |node| {
            self.works(node, world)
                || world.is_reachable(node) && world.has(node, |kind| kind == Kind::RequestsFiltered)
        };
        if self.entry.is_some_and(forwards)
            || !self.has_reachable_pod(world)
            || !self.bursts.nodes().any(|node| self.works(node, world))
        {
            self.cache_deadline = world.now + FAILOVER;
        }
        if world.now <= self.cache_deadline {
            return Ok(());
        }
        if self
            .bursts
            .nodes()
            .any(|node| has_returned_alone(node, self.nodes[node], world))
        {
            tally.count(Exemption::ReturnedAlone);
            self.cache_deadline = self.resolve_at;
            return Ok(());
        }
        if let Some(end) = self.bursts.nodes().find_map(|node| end_of_rejoin(node, world)) {
            tally.count(Exemption::MissedAnnouncement);
            self.cache_deadline = end;
            return Ok(());
        }
        Err(format!(
            "O17: the clients of Service {} still use {:?}",
            self.service, self.entry
        ))
    }

    /// Invariant O17 for a new client.
    fn try_afresh(&mut self, world: &World<'_>, tally: &mut Tally) -> Result<(), String> {
        let (now, service) = (world.now, self.service);
        let able = (0..world.script.nodes).filter(|node| {
            self.works(*node, world)
                && self.meets_policy(*node, world)
                && !world.has(*node, Kind::stops_speaker)
        });
        if self.bursts.nodes().any(|node| self.works(node, world))
            || !self.has_reachable_pod(world)
            || able.clone().next().is_none()
        {
            (self.served_at, self.excused_at) = (now, now);
            self.excuses.clear();
            return Ok(());
        }
        let outage = Outage {
            service,
            since: self.served_at,
            changed_at: self.changed_at,
            able: able.collect(),
            nodes: &self.nodes,
        };
        if let Some(exemption) = outage.exemption(world) {
            self.excused_at = now;
            if self.served_at + FAILOVER < now && self.excuses.insert(exemption) {
                tally.count(exemption);
            }
        }
        match now <= self.excused_at + FAILOVER {
            true => Ok(()),
            false => Err(format!(
                "O17: {outage:?} since {}, after {:?}",
                self.served_at, self.excuses
            )),
        }
    }
}
