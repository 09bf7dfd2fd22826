//! The clients of each Service, and the two invariants.
//!
//! Regular clients share a neighbor cache, as behind a router, and keep opening connections. As with kube-proxy, a
//! connection lasts while its pod's process runs and its packets enter the same node. With the datapath they may enter
//! any node. At every tick, a new client without a cache entry also tries the address.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::reason::Reason;

use super::Millis;
use super::exemptions::{Exemption, Move, Outage, Tally, blocks_clients, lacks_route};
use super::script::{Kind, Script, VIPS};
use super::workloads::{Endpoint, targets};
use super::world::World;

/// How long a neighbor entry is used before it is confirmed, and the interval between requests.
const REACHABLE_TIME: Millis = 15_000;
const RETRANSMISSION: Millis = 1_000;

/// The documented outage when an owner fails.
const FAILOVER: Millis = crate::FAILOVER.as_millis() as Millis;

pub(super) struct Oracle(Vec<Clients>);

#[derive(Default)]
struct Clients {
    service: usize,
    /// The node in the neighbor cache.
    entry: Option<usize>,
    resolve_at: Millis,
    /// By pod, when its oldest connection was opened.
    connections: BTreeMap<usize, Millis>,
    /// The last burst of each node that answers, whether clients can hear it or not.
    bursts: BTreeMap<usize, u64>,
    /// By node, when clients last got its replies.
    answered_at: Vec<Millis>,
    endpoints: Vec<Endpoint>,
    changed_at: Millis,
    /// By node, since when it has had a pod while no other node had one that serves.
    sole_since: Vec<Option<Millis>>,
    /// By node, when that last held.
    sole_at: Vec<Millis>,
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
            answered_at: vec![0; script.nodes],
            sole_since: vec![None; script.nodes],
            sole_at: vec![0; script.nodes],
            ..Clients::default()
        })))
    }

    pub(super) fn observe(&mut self, world: &mut World<'_>, tally: &mut Tally) -> Result<(), String> {
        for clients in &mut self.0 {
            clients.follow_pods(world);
            if let Some(node) = clients.resolve(world) {
                clients.enter(node, world, tally)?;
            }
            clients.connect(world, tally);
            clients.try_afresh(world, tally)?;
        }
        match world.now % 500 {
            0 => (0..world.script.nodes).try_for_each(|node| Self::check_findings(node, world)),
            _ => Ok(()),
        }
    }

    /// Invariant O18.
    fn check_findings(node: usize, world: &mut World<'_>) -> Result<(), String> {
        let (faults, now) = (&world.script.faults, world.now);
        for (vip, finding) in world
            .group
            .speaker(node)
            .iter()
            .flat_map(|it| it.check_findings())
        {
            let is_true =
                faults
                    .iter()
                    .filter(|it| it.from < now)
                    .any(|it| match (finding.reason, it.kind) {
                        (Reason::Unanswered, Kind::RequestsFiltered)
                        | (Reason::NotForwarded, Kind::ProxyStuck | Kind::OnlyLocalPods)
                        | (Reason::PartlyForwarded, Kind::OnlyLocalPods | Kind::NoPodRoutes) => {
                            it.node == node
                        }
                        pair => pair == (Reason::PortClosed, Kind::PortClosed),
                    });
            if !is_true && finding.reason != Reason::CheckInconclusive {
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
            let only = entry.filter(|node| bursts.keys().eq([node]));
            only.ok_or(format!(
                "O1: Service {service} has the owners {:?}, and clients use {entry:?}",
                bursts.keys()
            ))
        };
        self.0.iter().map(owner).collect()
    }
}

impl Clients {
    fn follow_pods(&mut self, world: &World<'_>) {
        let is_off = |node| world.has(node, |kind| kind == Kind::PowerOff);
        let is_forgotten = self.entry.is_some_and(is_off) && self.service >= world.script.steered;
        self.connections.retain(|pod, _| {
            let pod = &world.workloads.pods[*pod];
            pod.runs.contains(&world.now) && !is_off(pod.node) && !is_forgotten
        });
        let own = || world.api.endpoints.iter().filter(|it| it.service == self.service);
        if !own().eq(&self.endpoints) {
            (self.endpoints, self.changed_at) = (own().copied().collect(), world.now);
        }
        for (node, since) in self.sole_since.iter_mut().enumerate() {
            let is_sole = own().any(|it| it.node == node) && own().all(|it| it.node == node || !it.serving);
            *since = is_sole.then(|| since.unwrap_or(world.now));
            if is_sole {
                self.sole_at[node] = world.now;
            }
        }
    }

    /// The node from an announcement, or from the reply to a request that is due.
    fn resolve(&mut self, world: &mut World<'_>) -> Option<usize> {
        let vip = VIPS[self.service];
        let bursts = (0..world.script.nodes).filter_map(|node| Some((node, world.group.burst(node, vip)?)));
        let before = std::mem::replace(&mut self.bursts, bursts.collect());
        if !before.keys().eq(self.bursts.keys()) {
            world.note(&format!(
                "Service {}: answered by {:?}",
                self.service,
                self.bursts.keys()
            ));
        }
        let mut heard = Vec::from_iter(
            self.bursts
                .keys()
                .copied()
                .filter(|node| world.is_reachable(*node)),
        );
        heard.iter().for_each(|node| self.answered_at[*node] = world.now);
        let announcer = heard
            .iter()
            .find(|node| before.get(node) != self.bursts.get(node));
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
        if self.connections.is_empty() || self.service < world.script.steered {
            tally.harmless_moves += 1;
            return Ok(());
        }
        let moved = Move {
            service: self.service,
            from,
            to,
            answered_at: self.answered_at[from],
            sole_since: self.sole_since[from],
            changed_at: self.changed_at,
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
        for target in entry
            .iter()
            .flat_map(|node| targets(world.kube_proxy(*node), self.service))
        {
            let pod = &world.workloads.pods[target.pod];
            if world.is_reachable(pod.node) && pod.address == target.address && pod.runs.contains(&world.now)
            {
                self.connections.entry(target.pod).or_insert(world.now);
            }
        }
        tally.ticks += 1;
        tally.connected_ticks += u64::from(!self.connections.is_empty());
    }

    /// Invariant O17.
    fn try_afresh(&mut self, world: &World<'_>, tally: &mut Tally) -> Result<(), String> {
        let (now, service) = (world.now, self.service);
        let works = |node: &usize| {
            world.is_reachable(*node)
                && !world.has(*node, lacks_route(service))
                && !world.has(*node, blocks_clients(service, world))
        };
        let has_pod = targets(&world.api.endpoints, service).any(|it| world.reaches_pods(it.node));
        let able =
            (0..world.script.nodes).filter(|node| works(node) && !world.has(*node, Kind::stops_speaker));
        if self.bursts.keys().any(works) || !has_pod || able.clone().next().is_none() {
            (self.served_at, self.excused_at) = (now, now);
            self.excuses.clear();
            return Ok(());
        }
        let outage = Outage {
            service,
            changed_at: self.changed_at.max(self.served_at),
            able: able.collect(),
            answered_at: &self.answered_at,
            sole_at: &self.sole_at,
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
