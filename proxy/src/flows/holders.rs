//! Finds each port's holders, the nodes that may track its flows, and from them the nodes to probe.
//!
//! A node is a holder while it has an endpoint, owns a VIP that kube-proxy serves, or lists the port as retained in its
//! Lease.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::cluster::Member;
use crate::cluster::older_proxies;
use crate::health::Environment;
use crate::health::partition::Partition;
use crate::steering::peers::{PeerState, Peers};
use crate::steering::{Frontend, Protocol, ServicePort};

/// The time for the other nodes to learn of a new holder, and to send it their notices.
const WARM_UP: Duration = Duration::from_millis(500);

/// The time for a node that has lost its endpoints to list the port as retained.
const LINGER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Holders {
    ports: BTreeMap<Frontend, Vec<(IpAddr, Stage)>>,
    /// The holders and audiences of all ports.
    involved: BTreeSet<IpAddr>,
    /// The peers whose proxies have not served since a port appeared. Their rules may not know the port, and would
    /// deliver its notices.
    unaware: BTreeSet<(Frontend, IpAddr)>,
    has_run: bool,
    due: Option<Duration>,
}

/// The transient stages end at these times.
#[derive(Clone, Copy)]
enum Stage {
    New(Duration),
    Current,
    Former(Duration),
}

impl Holders {
    /// Returns whether a stage has ended, so that an update is needed.
    pub(super) fn tick(&mut self, now: Duration) -> bool {
        self.due.take_if(|due| now >= *due).is_some()
    }

    /// The peers whose state matters. The two neighbors by address show whether this node's own link works, and steer
    /// for it on standby. `hosting` names the nodes with endpoints.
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
        // The nearest nodes may have no proxy.
        for needs_lease in [false, true] {
            let ring = others
                .clone()
                .filter(|member| !needs_lease || member.details.is_some());
            let ring = ring.map(|member| (member.address < own, member.address));
            probed.extend(
                [ring.clone().min(), ring.max()]
                    .into_iter()
                    .flatten()
                    .map(|(_, node)| node),
            );
        }
        probed
    }

    /// Completes each port's holders, sets its audience, and marks the endpoints on new holders. `is_current` is false
    /// while the peers' Leases may be outdated.
    pub(super) fn update(
        &mut self,
        (now, is_current): (Duration, bool),
        ports: &mut [ServicePort],
        around: Environment<'_>,
        partition: &Partition,
    ) {
        self.find_unaware(ports, around.peers);
        let (own, mut before) = (around.host.address, mem::take(&mut self.ports));
        (self.involved, self.due) = (BTreeSet::new(), None);
        let members = BTreeMap::from_iter(around.members.iter().map(|member| (member.address, member)));
        let retaining = Vec::from_iter(around.members.iter().filter(|member| may_retain(member)));
        let has_reported = |node| {
            let state = around.peers.get(&node);
            is_current
                && matches!(
                    state,
                    None | Some(PeerState::Up | PeerState::Down | PeerState::Absent)
                )
        };
        for port in ports {
            let is_served_by_owner = port.uses_kube_proxy() && !port.endpoints.is_empty();
            port.holders.extend(
                port.owner
                    .filter(|owner| is_served_by_owner && !port.has_endpoint_on(*owner)),
            );
            let stages = advance(now, port, before.remove(&port.frontend), has_reported);
            let mut holders = BTreeSet::from_iter(stages.iter().map(|(node, _)| *node));
            holders.extend(
                retaining
                    .iter()
                    .filter(|member| retains(member, port.frontend))
                    .map(|member| member.address),
            );
            let mut audience = BTreeSet::new();
            // Any entry node reports the traffic of the clients that it leaves to kube-proxy.
            if holders.contains(&own) || !port.lowered_clients.is_empty() {
                audience.extend(holders.iter().chain(&port.owner).filter(|node| **node != own));
            }
            self.involved.extend(holders.iter().chain(&audience));
            holders.retain(|node| port.searches_blocked || !partition.blocked.contains_key(node));
            audience.retain(|node| {
                members
                    .get(node)
                    .is_some_and(|member| self.takes_notices(member, port))
            });
            (port.holders, port.audience) = (Vec::from_iter(holders), Vec::from_iter(audience));
            for (node, stage) in &stages {
                if let Stage::New(end) | Stage::Former(end) = *stage {
                    self.due = Some(self.due.map_or(end, |due| due.min(end)));
                    port.endpoints
                        .iter_mut()
                        .for_each(|pod| pod.is_new |= pod.node == *node);
                }
            }
            self.ports.insert(port.frontend, stages);
        }
    }

    /// An isolated node may have rules only for pinned Services, and would deliver the notices of others.
    fn takes_notices(&self, member: &Member<'_>, port: &ServicePort) -> bool {
        let is_isolated = member.details.is_some_and(|details| details.all.is_some());
        (!is_isolated || port.searches_blocked && !port.is_fallback())
            && !self.unaware.contains(&(port.frontend, member.address))
            && older_proxies::takes_notices(member, port.frontend.protocol)
    }

    fn find_unaware(&mut self, ports: &[ServicePort], peers: &Peers) {
        self.unaware.retain(|(frontend, node)| {
            self.ports.contains_key(frontend) && peers.get(node) != Some(&PeerState::Up)
        });
        if mem::replace(&mut self.has_run, true) {
            let new = ports
                .iter()
                .map(|port| port.frontend)
                .filter(|it| !self.ports.contains_key(it));
            for (node, state) in peers {
                if *state != PeerState::Up {
                    self.unaware.extend(new.clone().map(|frontend| (frontend, *node)));
                }
            }
        }
    }
}

/// The stages of a port's present and recent holders. A UDP flow ends with its endpoint, so only TCP lingers.
fn advance(
    now: Duration,
    port: &ServicePort,
    before: Option<Vec<(IpAddr, Stage)>>,
    has_reported: impl Fn(IpAddr) -> bool,
) -> Vec<(IpAddr, Stage)> {
    let first = before
        .as_ref()
        .map_or(Stage::Current, |_| Stage::New(now + WARM_UP));
    let mut before = BTreeMap::from_iter(before.into_iter().flatten());
    let present = port.holders.iter().map(|node| match before.remove(node) {
        None | Some(Stage::Former(_)) => (*node, first),
        Some(Stage::New(end)) if now < end => (*node, Stage::New(end)),
        Some(_) => (*node, Stage::Current),
    });
    let mut stages = Vec::from_iter(present);
    if port.frontend.protocol == Protocol::Tcp {
        stages.extend(before.into_iter().filter_map(|(node, stage)| match stage {
            Stage::Former(end) if now < end => Some((node, stage)),
            Stage::Former(_) if has_reported(node) => None,
            _ => Some((node, Stage::Former(now + LINGER))),
        }));
    }
    stages
}

fn may_retain(member: &Member<'_>) -> bool {
    member.details.is_some_and(|details| {
        !details.interfaces.is_empty() && details.retained.as_ref().is_none_or(|ports| !ports.is_empty())
    })
}

fn retains(member: &Member<'_>, frontend: Frontend) -> bool {
    let listed = member.details.and_then(|details| details.retained.as_ref());
    listed.is_none_or(|ports| ports.contains(&published(frontend)))
}

/// A frontend as a Lease lists it.
pub(super) fn published(frontend: Frontend) -> (SocketAddr, bool) {
    (
        SocketAddr::new(frontend.vip, frontend.port),
        frontend.protocol == Protocol::Udp,
    )
}
