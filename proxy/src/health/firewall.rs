//! Finds out whether a filter that keeps a client from this node's pods is a firewall that only this node has.
//!
//! Such a firewall also defeats kube-proxy here. Unlike a NetworkPolicy, it drops packets that are not for a pod, so the
//! probes are translated to a peer's address. They are datagrams, which the rules drop before they leave.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;

use super::TICK;
use super::clients::Route;
use super::evidence::{Evidence, Outcome, Scope};
use crate::backend::probe::Checkpoint::{Delivered, Returned};
use crate::backend::probe::{Ids, Probe, ProbeKind, Results};
use crate::steering::{Protocol, Subject, foreign_address};

/// The interval between rounds, unless a fault is being confirmed.
const INTERVAL: Duration = Duration::from_secs(2);

/// The most peers that a round compares this node with.
const MAX_PEERS: usize = 4;

pub(super) struct Firewall {
    evidence: Evidence<()>,
    round: Option<Round>,
    due: Duration,
}

/// The IDs of one round's probes.
struct Round {
    started: Duration,
    /// From the client, and from an arbitrary address. A firewall that blocks a single client passes the second.
    clients: [u16; 2],
    /// The control that shows that the source decides.
    from_node: u16,
    /// The control that shows that a peer would do better.
    through_peers: u16,
}

impl Firewall {
    pub(super) const fn new() -> Self {
        Self {
            evidence: Evidence::new(Scope::Node),
            round: None,
            due: Duration::ZERO,
        }
    }

    pub(super) const fn drops_clients(&self) -> bool {
        self.evidence.verdict().is_some()
    }

    /// Assumes the fault until a round passes, so that a restart does not bring the VIPs back.
    pub(super) const fn restore(&mut self, now: Duration) {
        self.evidence = Evidence::inherit(Scope::Node, now, ());
    }

    pub(super) const fn awaits_results(&self) -> bool {
        self.round.is_some()
    }

    pub(super) fn evaluate(&mut self, now: Duration, results: &Results) {
        self.evidence.expire(now);
        let Some(round) = self.round.take_if(|round| now >= round.started + TICK * 2) else {
            return;
        };
        let passed = |id, checkpoint| results.contains(&(id, checkpoint));
        let outcome = if round.clients.iter().any(|id| passed(*id, Delivered)) {
            Outcome::Passed
        } else if round.clients.iter().all(|id| passed(*id, Returned))
            && passed(round.from_node, Delivered)
            && passed(round.through_peers, Returned)
        {
            Outcome::Failed(())
        } else {
            Outcome::Inconclusive
        };
        self.evidence.observe(now, outcome);
    }

    /// Starts a round if one is due. Without a filtered client, the verdict ends.
    pub(super) fn probe(
        &mut self,
        now: Duration,
        filtered: Option<Subject>,
        (route, peers): (Route, impl Iterator<Item = IpAddr>),
        ids: &mut Ids,
    ) -> Vec<Probe> {
        let (Some(Subject { frontend, client }), Some(_)) = (filtered, route.other) else {
            *self = Self::new();
            return Vec::new();
        };
        let is_due = self.round.is_none() && (now >= self.due || self.evidence.is_mounting());
        let Some(peer) = route.peer.filter(|_| is_due) else {
            return Vec::new();
        };
        let arbitrary = foreign_address(Family::of(client));
        let own = [client, arbitrary, peer].map(|source| Probe {
            kind: ProbeKind::Masqueraded,
            protocol: Protocol::Udp,
            source: SocketAddr::new(source, ids.next()),
            destination: SocketAddr::new(frontend.vip, route.port),
            via: peer,
            endpoint: Some(SocketAddr::new(peer, route.port)),
        });
        let ([clients @ .., from_node], through_peers) = (own.map(|probe| probe.source.port()), ids.next());
        let routed = peers.take(MAX_PEERS).map(|via| Probe {
            kind: ProbeKind::Routed,
            protocol: Protocol::Udp,
            source: SocketAddr::new(arbitrary, through_peers),
            destination: SocketAddr::new(route.node, route.port),
            via,
            endpoint: None,
        });
        self.due = now + INTERVAL;
        self.round = Some(Round {
            started: now,
            clients,
            from_node,
            through_peers,
        });
        own.into_iter().chain(routed).collect()
    }
}
