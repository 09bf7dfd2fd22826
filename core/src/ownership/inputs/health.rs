//! Handles the findings of the speaker's health checks about this node and its peers.
//!
//! A changed finding requeues the VIPs that it may affect, and `reconcile` then applies the election's rules to them.
//! For example, this node's switch port loses its VLAN. [`Ownership::set_cut_off`] stores the link and requeues every
//! VIP. Reconciliation finds that this node is no longer a candidate for the VIPs on that link, and hands them over.
//!
//! [Glossary](crate::glossary): cut off, requeue, stance.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::k8s::node::NodeName;
use crate::net::address::Family;
use crate::net::interface::IfIndex;
use crate::ownership::Ownership;
use crate::ownership::candidates::Candidates;
use crate::ownership::election::preflights::PreflightResult;
use crate::ownership::election::waits::{self, PeerState};
use crate::placement::stance::Stances;
use crate::placement::stopped_proxies::StoppedProxies;
use crate::time::Time;

/// How long after a peer's startup the lack of its default route may still be unconfirmed.
const ROUTE_CONFIRMATION: Duration = Duration::from_secs(3);

impl Ownership {
    /// Replaces this node's stance on each control plane VIP.
    pub(crate) fn set_stances(&mut self, now: Time, stances: Stances) {
        if self.cluster.stances != stances && !self.lifecycle.has_left() {
            self.vips
                .requeue(stances.keys().chain(self.cluster.stances.keys()).copied());
            self.cluster.stances = stances;
            self.takeovers.invalidate_ranking();
            self.reconcile(now);
        }
    }

    /// Replaces the proxies whose stop makes this node unhealthy. Call [`Self::handle_cluster_state`] next, which acts on
    /// both.
    pub(crate) fn set_stopped_proxies(&mut self, stopped: StoppedProxies) {
        if self.cluster.stopped_proxies != stopped {
            self.cluster.stopped_proxies = stopped;
            self.vips.requeue_owned();
        }
    }

    /// Replaces the links that do not reach their network, and the missing default routes. Their nodes stop being
    /// candidates for the affected VIPs, unless no node does better.
    pub(crate) fn set_cut_off(
        &mut self,
        now: Time,
        links: BTreeSet<(NodeName, IfIndex)>,
        routes: &BTreeSet<(NodeName, Family)>,
    ) {
        let routes = self.with_unconfirmed_routes(now, routes);
        let has_changed = self.cluster.cut_off != links || self.cluster.missing_routes != routes;
        if has_changed && !self.lifecycle.has_left() {
            self.cluster.cut_off = links;
            self.cluster.missing_routes = routes;
            self.vips.requeue(self.cluster.state().claims.keys().copied());
            self.takeovers.invalidate_ranking();
            self.reconcile(now);
        }
    }

    /// Adds the routes that peers lacked before their speakers restarted, if this node lacks its own too. Such a peer
    /// would otherwise seem fitter than this node until its fault is confirmed again.
    fn with_unconfirmed_routes(
        &self,
        now: Time,
        confirmed: &BTreeSet<(NodeName, Family)>,
    ) -> BTreeSet<(NodeName, Family)> {
        let mut routes = confirmed.clone();
        for (node, family) in &self.cluster.missing_routes {
            let Some(peer) = self.peers.get(node) else {
                continue;
            };
            let is_unconfirmed = peer.progress_at().is_none_or(|at| now < at + ROUTE_CONFIRMATION);
            if is_unconfirmed && confirmed.contains(&(self.peers.local().clone(), *family)) {
                routes.insert((node.clone(), *family));
            }
        }
        routes
    }

    /// Replaces the nodes through which each VIP fails the address check, in which a peer connects as a client would.
    /// They stop being candidates for that VIP, unless no node does better.
    pub(crate) fn set_failed_checks(&mut self, now: Time, failed: BTreeMap<IpAddr, BTreeSet<NodeName>>) {
        if self.cluster.failed_checks != failed && !self.lifecycle.has_left() {
            self.vips
                .requeue(failed.keys().chain(self.cluster.failed_checks.keys()).copied());
            self.cluster.failed_checks = failed;
            self.takeovers.invalidate_ranking();
            self.reconcile(now);
        }
    }

    /// Handles the result of connecting to an owned VIP through the node to which it should move.
    pub(crate) fn handle_preflight_result(
        &mut self,
        now: Time,
        vip: IpAddr,
        destination: &NodeName,
        result: PreflightResult,
    ) {
        if !self.lifecycle.has_left() {
            self.preflights.record(now, vip, destination, result);
            self.vips.requeue([vip]);
            self.reconcile(now);
        }
    }

    /// Handles the grace periods that a peer asks for, and whether its kernel answers probes. They decide how long VIPs
    /// wait for the peer after a failure. Call it whenever the speaker runs, and before the peer is reported down.
    pub(crate) fn handle_peer_state(&mut self, now: Time, node: &NodeName, state: PeerState) {
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
        if waits::last_resort_awaits_restart(now, node, state, candidates) {
            // This node is excluded or drained, and the peer's speaker is probably restarting. Keep counting the peer
            // as available, so that this node does not take its VIPs.
            self.cluster.substitutes.extend(now, node);
        }
        let has_changed = self.waits.set_peer(node, state);
        if has_changed && !self.lifecycle.has_left() {
            // Reconsider the VIPs whose move is being delayed, because the reason for the delay may be gone.
            self.requeue_waiting();
            self.reconcile(now);
        }
    }

    /// Records that a peer has timed out while no other was heard, so this node may be the one that is cut off.
    pub(crate) const fn suspect_isolation(&mut self) {
        self.isolation.suspect();
    }
}
