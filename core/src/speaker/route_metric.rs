//! The metric (MED) that all speakers give their BGP routes.
//!
//! A router keeps a failed node's routes until its hold or restart timer ends. The survivors therefore lower the metric
//! below that node's metric, so that the router prefers their routes, and every speaker adopts the lowest metric that
//! it hears of. For example, three nodes advertise a VIP with the metric 100, and n1 loses power. n2 and n3 advertise
//! it again with 99, and the router stops using n1 at once. When n1 returns, it adopts 99 too.
//!
//! The metric is not reset after a recovery. A router would see the nodes change it one by one, and rehash the flows
//! each time. The metric is also stored in the NodeState, because a failed node's routes can outlast a restart of all
//! other speakers.
//!
//! [Glossary](crate::glossary): boot, grace period, peer.

use std::collections::BTreeMap;
use std::time::Duration;

use super::grace::Loss;
use crate::k8s::node::NodeName;
use crate::time::Time;

/// The metric before any failure. It leaves room for ten failures a second over three years.
const FIRST_METRIC: u32 = 1_000_000_000;

/// A stored metric below this is ignored, because it leaves too little room for further failures.
const LOWEST_RESTORED: u32 = 1_000_000;

/// How long a router may keep the routes of a failed peer of an older release. It is RFC 4271's hold time.
const LEGACY_HOLD_TIME: Duration = Duration::from_secs(90);

/// The state of a speaker's BGP sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Routing {
    /// Any session is established.
    pub has_session: bool,
    /// A router has routes to this node.
    pub has_routes: bool,
    /// The datapath steers every routed address, so that a change of the routes breaks no connection.
    pub is_protected: bool,
}

/// What a speaker with BGP tells its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) metric: u32,
    pub(super) has_session: bool,
    pub(super) has_routes: bool,
}

/// This speaker's metric and sessions, and the routes of its peers.
#[derive(Debug)]
pub(super) struct RouteMetric {
    metric: u32,
    /// `None` if this speaker runs no BGP.
    routing: Option<Routing>,
    peers: BTreeMap<NodeName, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The last report of the peer's current boot.
    report: Option<Report>,
    /// The metric of the routes that a router may still have from before a failure or restart.
    stale_metric: Option<u32>,
    /// The peer runs an older release, which sends no MED. Routers treat a missing MED as 0, so this peer would get
    /// all traffic if the other nodes sent one.
    is_legacy: bool,
    state: State,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Working,
    /// The peer has timed out, but counts as failed only at `until`. Either this node may be the one that is cut off,
    /// or the peer sent no MED and its routes must expire first.
    Unconfirmed {
        until: Time,
    },
    Failed,
}

impl RouteMetric {
    pub(super) const fn new() -> Self {
        Self {
            metric: FIRST_METRIC,
            routing: None,
            peers: BTreeMap::new(),
        }
    }

    pub(super) const fn set_routing(&mut self, routing: Option<Routing>) {
        self.routing = routing;
    }

    pub(super) fn has_routes(&self) -> bool {
        self.routing.is_some_and(|routing| routing.has_routes)
    }

    /// The metric to advertise; `None` while a peer runs a release without metrics, whose routes would always win.
    pub(super) fn metric(&self) -> Option<u32> {
        if self.peers.values().any(|peer| peer.is_legacy) {
            return None;
        }
        Some(self.metric)
    }

    /// The metric to store; `None` until a failure has lowered it.
    pub(super) fn lowered(&self) -> Option<u32> {
        (self.metric < FIRST_METRIC).then_some(self.metric)
    }

    pub(super) fn restore(&mut self, metric: u32) {
        if metric >= LOWEST_RESTORED {
            self.metric = self.metric.min(metric);
        }
    }

    pub(super) fn report(&self) -> Option<Report> {
        self.routing.map(|routing| Report {
            metric: self.metric,
            has_session: routing.has_session,
            has_routes: routing.has_routes,
        })
    }

    /// The nodes, including this node `own`, that run BGP and have no established session.
    pub(super) fn without_session<'a>(&'a self, own: &'a NodeName) -> impl Iterator<Item = &'a NodeName> {
        let reports = self.peers.iter().map(|(node, peer)| (node, peer.report));
        let reports = reports.chain([(own, self.report())]);
        reports
            .filter(|(_, report)| report.is_some_and(|report| !report.has_session))
            .map(|(node, _)| node)
    }

    /// Handles a peer's restart. Routers may still have the routes of its previous boot.
    pub(super) fn handle_boot(&mut self, node: &NodeName) {
        let peer = self.peers.entry(node.clone()).or_default();
        peer.note_stale_routes();
        peer.report = None;
        peer.state = State::Working;
    }

    pub(super) fn handle_up(&mut self, node: &NodeName) {
        self.peers.entry(node.clone()).or_default().state = State::Working;
    }

    pub(super) fn handle_report(&mut self, node: &NodeName, report: Option<Report>) {
        self.peers.entry(node.clone()).or_default().report = report;
        if let Some(report) = report {
            self.metric = self.metric.min(report.metric);
        }
    }

    pub(super) fn handle_loss(&mut self, now: Time, node: &NodeName, loss: Loss) {
        let peer = self.peers.entry(node.clone()).or_default();
        peer.note_stale_routes();
        match loss {
            // The peer has withdrawn its routes, or made them a last resort.
            Loss::Left => {
                peer.stale_metric = None;
                peer.is_legacy = false;
            }
            // No metric can beat this peer's routes, so wait until the routers have dropped them.
            _ if peer.is_legacy => {
                peer.state = State::Unconfirmed {
                    until: now + LEGACY_HOLD_TIME,
                }
            }
            // This node hears no peer, so it may be the one that is isolated. If it lowered its metric now, it would be
            // the only node to do so, and would attract all flows for a moment when it returns.
            Loss::Unconfirmed { until } => peer.state = State::Unconfirmed { until },
            Loss::Failed => peer.state = State::Failed,
        }
    }

    /// Records which peers are of an older release. `is_legacy` returns `None` if it cannot tell yet.
    pub(super) fn update_releases(&mut self, is_legacy: impl Fn(&NodeName) -> Option<bool>) {
        for (node, peer) in &mut self.peers {
            peer.is_legacy = is_legacy(node).unwrap_or(peer.is_legacy);
        }
    }

    pub(super) fn retain(&mut self, is_known: impl Fn(&NodeName) -> bool) {
        self.peers.retain(|node, _| is_known(node));
    }

    /// Lowers the metric below that of each failed peer.
    ///
    /// The router then sends that peer's flows to other nodes. If the datapath steers every routed address, the flows
    /// survive, so the metric is lowered at once. Otherwise a false alarm would break them, so this waits until the
    /// failure is confirmed and the peer's grace period is over.
    pub(super) fn advance(&mut self, now: Time, grace_ends_at: impl Fn(&NodeName) -> Option<Time>) {
        let is_steered = self.routing.is_some_and(|routing| routing.is_protected);
        for (node, peer) in &mut self.peers {
            if peer.deadline().is_some_and(|at| at <= now) {
                peer.state = State::Failed;
                // Any routes without a metric have expired by now, so this node can advertise its metric again.
                peer.is_legacy = false;
            }
            let is_due = match peer.state {
                State::Working => false,
                State::Unconfirmed { .. } => is_steered,
                State::Failed => is_steered || grace_ends_at(node).is_none_or(|end| end <= now),
            };
            if is_due && let Some(stale) = peer.stale_metric {
                self.metric = self.metric.min(stale.saturating_sub(1));
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.peers.values().filter_map(Peer::deadline).min()
    }
}

impl Peer {
    /// Remembers the metric of the routes that the peer leaves on the routers.
    ///
    /// If the peer had no session, the remembered metric stays. For example, n1 restarts, and fails before it
    /// reconnects. The router still has the routes from before the restart.
    fn note_stale_routes(&mut self) {
        if let Some(report) = self.report.filter(|report| report.has_session) {
            self.stale_metric = report.has_routes.then_some(report.metric);
        }
    }

    const fn deadline(&self) -> Option<Time> {
        match self.state {
            State::Unconfirmed { until } => Some(until),
            State::Working | State::Failed => None,
        }
    }
}
