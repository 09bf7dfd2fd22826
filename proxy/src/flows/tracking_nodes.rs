//! Finds each Service port's tracking nodes, to which a packet of an unknown flow may belong.
//!
//! A packet must reach the node that has its flow's conntrack entry. After a VIP moves, the new owner may not know that
//! node. The rules then search for it. A search visits only the tracking nodes, which keeps it short in a large
//! cluster. A node is a tracking node in any of these cases:
//!
//! - It has an endpoint of the port.
//! - It owns the VIP, and its kube-proxy serves the port.
//! - It has no endpoint, but still has flows. Its proxy then lists the port as *retained* in its Lease.
//!
//! This module also derives the audience of each port's notices, and chooses the peers that get liveness probes.
//!
//! For example, a TCP Service's pod moves from n2 to n3. n3 is [`Stage::New`] for 500 ms, and then `Current`. n2 is
//! `Former` for 10 s. After that, it remains a tracking node only while its Lease lists the port as retained.
//!
//! [Glossary](ferrolb_core::glossary): audience, liveness probe, notice, search, tracking node.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::time::Duration;

use crate::cluster::Member;
use crate::cluster::older_proxies;
use crate::health::Environment;
use crate::health::partition::Partition;
use crate::steering::peers::{PeerState, Peers};
use crate::steering::{Frontend, Protocol, ServicePort};

/// How long a new tracking node gets no new flows. The peers' notices must reach it first, or it would mistake their
/// existing UDP flows for new ones.
const WARM_UP: Duration = Duration::from_millis(500);

/// How long a node stays a tracking node after losing its endpoints, so that it can list the port as retained.
const RETAIN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct TrackingNodes {
    /// Each port's present and recent tracking nodes, except those that only retain it.
    ports: BTreeMap<Frontend, Vec<(IpAddr, Stage)>>,
    /// The tracking nodes and audiences of all ports.
    involved: BTreeSet<IpAddr>,
    /// The peers that must get no notices for a port, because they have not been `Up` since the port appeared. Their
    /// rules may lack the port. Such rules would mistake a notice for a client's packet, and let it through to a pod.
    unaware: BTreeSet<(Frontend, IpAddr)>,
    /// False until the first update, whose ports are new only to this process.
    has_run: bool,
    /// When the next stage ends.
    due: Option<Duration>,
}

#[derive(Clone, Copy)]
enum Stage {
    /// The node has just become a tracking node.
    New {
        until: Duration,
    },
    Current,
    /// The node gets no new flows any more, but may still have connections.
    Former {
        until: Duration,
    },
}

impl TrackingNodes {
    /// Returns whether a stage has ended, so that an update is needed.
    pub(super) fn tick(&mut self, now: Duration) -> bool {
        self.due.take_if(|due| now >= *due).is_some()
    }

    /// The peers whose liveness matters to this node. `hosting` names the nodes with endpoints.
    pub(super) fn probed(
        &self,
        own: IpAddr,
        members: &[Member<'_>],
        hosting: &BTreeSet<&str>,
    ) -> BTreeSet<IpAddr> {
        let others = members.iter().filter(|member| member.address != own);
        let needed = others.clone().filter(|member| {
            hosting.contains(member.name) || may_retain(member) || self.involved.contains(&member.address)
        });
        let mut probed = BTreeSet::from_iter(needed.map(|member| member.address));
        // Always probe two more peers. Their answers show that this node's own link works. If this proxy stops, its
        // rules also pass clients' packets to them.
        probed.extend(ring_neighbors(own, others.clone().map(|member| member.address)));
        // Those two may have no proxy, so also probe the nearest nodes that have a Lease.
        let with_lease = others.filter(|member| member.details.is_some());
        probed.extend(ring_neighbors(own, with_lease.map(|member| member.address)));
        probed
    }

    /// Completes each port's tracking nodes, which start as the nodes of its endpoints. Also sets its audience, and
    /// marks the endpoints on new nodes. `watches_work` is false while the peers' Leases may be outdated.
    pub(super) fn update(
        &mut self,
        now: Duration,
        ports: &mut [ServicePort],
        environment: Environment<'_>,
        partition: &Partition,
        watches_work: bool,
    ) {
        let Environment { host, members, peers } = environment;
        self.find_unaware(ports, peers);
        let mut before = mem::take(&mut self.ports);
        self.involved.clear();
        self.due = None;
        let members_by_address = BTreeMap::from_iter(members.iter().map(|member| (member.address, member)));
        let retaining = Vec::from_iter(members.iter().filter(|member| may_retain(member)));
        let trusts_lease = |node| watches_work && !may_have_unreported_flows(peers.get(&node).copied());
        for port in ports {
            if let Some(owner) = owner_with_kube_proxy_flows(port) {
                port.tracking_nodes.push(owner);
            }
            let stages = next_stages(now, port, before.remove(&port.frontend), trusts_lease);
            let mut nodes = BTreeSet::from_iter(stages.iter().map(|(node, _)| *node));
            for member in retaining.iter().filter(|member| retains(member, port.frontend)) {
                nodes.insert(member.address);
            }
            let mut audience = audience(host.address, port, &nodes);
            // The nodes that are filtered out below are still probed, so that their recovery is noticed.
            self.involved.extend(nodes.iter().chain(&audience));

            // A firewall between the nodes would drop a search, so leave out the nodes behind one, unless this port's
            // searches try them anyway.
            let searches_firewalled_nodes = port.also_searches_firewalled_nodes;
            if !searches_firewalled_nodes {
                nodes.retain(|node| !partition.blocked.contains_key(node));
            }
            audience.retain(|node| {
                members_by_address
                    .get(node)
                    .is_some_and(|member| self.takes_notices(member, port))
            });
            port.tracking_nodes = Vec::from_iter(nodes);
            port.audience = Vec::from_iter(audience);
            self.record_stages(port, stages);
        }
    }

    /// Stores a port's stages, schedules the end of the transient ones, and marks the endpoints on their nodes.
    fn record_stages(&mut self, port: &mut ServicePort, stages: Vec<(IpAddr, Stage)>) {
        for &(node, stage) in &stages {
            if let Stage::New { until } | Stage::Former { until } = stage {
                self.due = Some(self.due.map_or(until, |due| due.min(until)));
                // Hold new flows back from these pods; see `WARM_UP`.
                for pod in port.endpoints.iter_mut().filter(|pod| pod.node == node) {
                    pod.is_new = true;
                }
            }
        }
        self.ports.insert(port.frontend, stages);
    }

    /// Whether a peer's rules would recognize a notice for this port, instead of delivering it to a pod.
    fn takes_notices(&self, member: &Member<'_>, port: &ServicePort) -> bool {
        // An isolated peer has left its Services to kube-proxy because of a firewall between the nodes, and may have
        // removed their rules. It is only sure to have rules for a port whose annotation forces steering.
        let is_isolated = member.reports_isolation();
        let is_steered_regardless = port.also_searches_firewalled_nodes && !port.is_fallback();
        if is_isolated && !is_steered_regardless {
            return false;
        }
        if self.unaware.contains(&(port.frontend, member.address)) {
            return false;
        }
        // During an upgrade, the peer's release may not know notices for this protocol.
        older_proxies::takes_notices(member, port.frontend.protocol)
    }

    /// Updates `unaware`. This must run while `self.ports` still has the ports of the previous update.
    fn find_unaware(&mut self, ports: &[ServicePort], peers: &Peers) {
        self.unaware.retain(|(frontend, node)| {
            self.ports.contains_key(frontend) && peers.get(node) != Some(&PeerState::Up)
        });
        if !self.has_run {
            self.has_run = true;
            return;
        }
        for (&node, _) in peers.iter().filter(|(_, state)| **state != PeerState::Up) {
            let new_ports = ports
                .iter()
                .filter(|port| !self.ports.contains_key(&port.frontend));
            self.unaware.extend(new_ports.map(|port| (port.frontend, node)));
        }
    }
}

/// The nodes after and before `own` in a ring that is ordered by address.
fn ring_neighbors(own: IpAddr, others: impl Iterator<Item = IpAddr> + Clone) -> impl Iterator<Item = IpAddr> {
    // Going around from `own`, the higher addresses come first, because `false` sorts before `true`.
    let position = |node: &IpAddr| (*node < own, *node);
    let next = others.clone().min_by_key(position);
    let previous = others.max_by_key(position);
    next.into_iter().chain(previous)
}

/// The VIP's owner, if it has no endpoint but its kube-proxy takes new flows of the port.
fn owner_with_kube_proxy_flows(port: &ServicePort) -> Option<IpAddr> {
    if !port.uses_kube_proxy() || port.endpoints.is_empty() {
        return None;
    }
    port.owner.filter(|owner| !port.has_endpoint_on(*owner))
}

/// The peers that need this node's notices for a port: the other tracking nodes, and the VIP's owner.
fn audience(own: IpAddr, port: &ServicePort, tracking_nodes: &BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
    // Normally only a tracking node has flows to tell of. The exception is a port with single clients that have
    // fallen back (`client_steps`). A pod's node ends such a fallback when the client seems to have left, and it may
    // not see a client that kube-proxy serves. The node where the client's packets arrive therefore sends notices to
    // show that the client is active.
    let sends_notices = tracking_nodes.contains(&own) || !port.client_steps.is_empty();
    let mut audience = BTreeSet::new();
    if sends_notices {
        audience.extend(
            tracking_nodes
                .iter()
                .chain(&port.owner)
                .filter(|node| **node != own),
        );
    }
    audience
}

/// Whether a peer may have flows while its proxy cannot update its Lease. An `Up` peer keeps its Lease current, and one
/// that is dead (`Down`) or has no rules (`Absent`) is not searched anyway.
fn may_have_unreported_flows(state: Option<PeerState>) -> bool {
    state.is_some_and(|state| !matches!(state, PeerState::Up | PeerState::Down | PeerState::Absent))
}

/// The stages of a port's present and recent tracking nodes. `before` is `None` for a new port. `trusts_lease` tells
/// whether a node's Lease would list the port if the node still had flows.
fn next_stages(
    now: Duration,
    port: &ServicePort,
    before: Option<Vec<(IpAddr, Stage)>>,
    trusts_lease: impl Fn(IpAddr) -> bool,
) -> Vec<(IpAddr, Stage)> {
    let Some(before) = before else {
        return port
            .tracking_nodes
            .iter()
            .map(|node| (*node, Stage::Current))
            .collect();
    };
    let mut before = BTreeMap::from_iter(before);
    let mut stages = Vec::with_capacity(port.tracking_nodes.len());
    for &node in &port.tracking_nodes {
        let stage = match before.remove(&node) {
            None | Some(Stage::Former { .. }) => Stage::New { until: now + WARM_UP },
            Some(Stage::New { until }) if now < until => Stage::New { until },
            Some(_) => Stage::Current,
        };
        stages.push((node, stage));
    }
    // A UDP flow ends with its endpoint, so only TCP has former nodes.
    if port.frontend.protocol == Protocol::Udp {
        return stages;
    }
    // The nodes that remain in `before` get no new flows any more. Each stays for the timeout, which starts over for as
    // long as its Lease cannot be trusted.
    for (node, stage) in before {
        let until = match stage {
            Stage::Former { until } if now < until => until,
            Stage::Former { .. } if trusts_lease(node) => continue,
            _ => now + RETAIN_TIMEOUT,
        };
        stages.push((node, Stage::Former { until }));
    }
    stages
}

/// Whether a node's Lease (`details`) says that the node steers on some interface, and retains at least one port. A
/// missing `retained` list stands for all ports.
fn may_retain(member: &Member<'_>) -> bool {
    member.details.is_some_and(|details| {
        !details.interfaces.is_empty() && details.retained.as_ref().is_none_or(|ports| !ports.is_empty())
    })
}

/// Whether a node retains a port. A Lease without a list stands for all ports: they are too many, or the proxy is
/// older.
fn retains(member: &Member<'_>, frontend: Frontend) -> bool {
    let listed = member.details.and_then(|details| details.retained.as_ref());
    listed.is_none_or(|ports| ports.contains(&frontend.published()))
}
