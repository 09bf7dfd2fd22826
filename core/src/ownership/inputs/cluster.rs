//! Handles changes of the cluster state: the claims, pools, Nodes and pods, and this node's interfaces.
//!
//! The state normally comes from this speaker's API watches. While those do not work, it comes from a *snapshot*: a
//! copy of a peer's state. Either way, the handlers requeue the VIPs that may be affected, and `reconcile` then applies
//! the election's rules to them.
//!
//! For example, a new claim requeues only its own VIP. A new Node label can change the candidates of any VIP, so it
//! requeues them all, and the unowned ones are ranked again.
//!
//! [Glossary](crate::glossary): node profile, requeue, substitute.

use std::sync::Arc;

use crate::ownership::Ownership;
use crate::ownership::candidates::Candidates;
use crate::ownership::election::rebalance;
use crate::ownership::wire::message::Profile;
use crate::placement::cluster_state::ClusterState;
use crate::placement::eligibility::out_of_service;
use crate::placement::pods::Pods;
use crate::placement::protection::Protection;
use crate::time::Time;

impl Ownership {
    /// Handles new local state. Until the initial lists are complete, only its interfaces are used and a peer supplies
    /// the rest. During an API outage, the driver passes the last state marked as outdated.
    ///
    /// Do not call it before this node's interfaces are known. Startup waits for the first call.
    pub fn handle_cluster_state(&mut self, now: Time, cluster: Arc<ClusterState>) {
        if self.lifecycle.has_left() {
            return;
        }
        let has_link_come_up = self.cluster.set_local(cluster);
        if has_link_come_up {
            // This node may have been isolated and must sync again. It keeps announcing its VIPs:
            // peers took them only if the outage was long, and their records will show it.
            self.isolation.note_link_up();
            self.waits.note_link_up(now, self.timers.timing());
            self.lifecycle.resync(&mut self.timers);
            self.peers.resync(now);
            self.epoch_sync.reset(self.peers.live_names());
        }
        let used_snapshot = self.transfer.uses_snapshot();
        // Choose between the local state and a peer's snapshot. The result is `None` while neither is complete.
        if let Some(cluster) = self.transfer.select_state(now, &self.cluster, &mut self.timers) {
            self.requeue_if_snapshot_dropped(used_snapshot);
            self.adopt(now, cluster);
            self.reconcile(now);
        }
    }

    /// Replaces the pods behind the VIPs. Call [`Self::handle_cluster_state`] next, which acts on both.
    pub(crate) fn set_pods(&mut self, now: Time, pods: Arc<Pods>) {
        self.cluster.pods.advance(now);
        // An owner tracks the `usage` of each VIP: which pods may have connections through this node. Just after a
        // stall or a watch failure, its view of the pods is behind, so any listed pod may have connections.
        let may_have_missed_changes = self.cluster.pods.is_catching_up(now);
        if pods.is_outdated() != self.cluster.pods.pods().is_outdated() {
            // A VIP may have waited only because its pods were unknown, and turn out to have none.
            self.requeue_waiting();
        }
        // `replace` returns the VIPs whose pods have changed.
        for vip in self.cluster.pods.replace(now, pods) {
            if let Some(owned) = self.vips.owned_mut(vip) {
                owned
                    .usage
                    .update(now, vip, &self.cluster.pods, may_have_missed_changes);
            }
            self.vips.requeue([vip]);
            self.takeovers.invalidate_ranking();
        }
    }

    /// Replaces the Services that the datapath steers. It takes effect with the next input or timer.
    pub(crate) fn set_protection(&mut self, steering: Arc<Protection>) {
        let previous = std::mem::replace(&mut self.cluster.steering, steering);
        if previous != self.cluster.steering {
            // A steered VIP can move without breaking connections, so reconsider the moves that are being delayed.
            self.requeue_waiting();
        }
    }

    /// Asks a peer for its cluster state, or returns to the local state if no peer has a better one.
    pub(super) fn request_cluster_state(&mut self, now: Time) {
        let used_snapshot = self.transfer.uses_snapshot();
        let timers = &mut self.timers;
        // Pick the peer to ask. `select_server` returns the local state if this node should use that instead.
        let local = self
            .transfer
            .select_server(now, &self.cluster, &self.peers, timers);
        self.transfer
            .request(now, self.lifecycle.is_synced(), timers, &mut self.outbox);
        if let Some(cluster) = local {
            self.requeue_if_snapshot_dropped(used_snapshot);
            self.adopt(now, cluster);
        }
    }

    /// Requeues the owned VIPs if this node has just returned from a peer's snapshot to its own watches.
    ///
    /// An owner remembers each claim's resource version, so that it can later tell its peers which version was
    /// deleted. It takes that version only from its own watch, so it must now catch up.
    fn requeue_if_snapshot_dropped(&mut self, used_snapshot: bool) {
        if used_snapshot && !self.transfer.uses_snapshot() {
            self.vips.requeue_owned();
        }
    }

    /// Switches to new cluster state, from the local watches or from a peer.
    pub(super) fn adopt(&mut self, now: Time, cluster: Arc<ClusterState>) {
        let old = self.cluster.adopt(now, cluster, &mut self.timers);
        self.on_cluster_change(now, &old);
    }

    /// Requeues the VIPs that the change from `old` may affect, and updates all that is derived from the cluster state.
    pub(super) fn on_cluster_change(&mut self, now: Time, old: &ClusterState) {
        let new = self.cluster.state();
        let affects_all = self.cluster.affects_all_vips(old);
        if affects_all {
            self.takeovers.invalidate_ranking();
        }
        let claims = new.claims.iter();
        let changed = claims.filter(|&(vip, claim)| affects_all || old.claims.get(vip) != Some(claim));
        let deleted = old.claims.keys().filter(|vip| !new.claims.contains_key(vip));
        self.vips
            .requeue(changed.map(|(vip, _)| vip).chain(deleted).copied());
        if old.rebalanced != new.rebalanced {
            // The set of pools with the rebalance annotation has changed.
            rebalance::schedule(now, new, &self.peers, &mut self.timers);
        }
        // The snapshot that this node serves to its peers is now outdated.
        self.transfer.invalidate_cache();
        self.update_substitutes(now);
        self.update_profile();
    }

    /// Requeues the VIPs whose best candidate may have changed, after a speaker has come, gone or published new
    /// interfaces or health.
    pub(super) fn on_candidates_change(&mut self, now: Time) {
        self.update_substitutes(now);
        self.takeovers.invalidate_ranking();
        self.requeue_waiting();
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
        self.vips.requeue_owned_if(|vip| candidates.may_prefer_peer(vip));
    }

    /// Updates the speakers that could own a VIP in place of an excluded or drained node. Such a node is a candidate
    /// only while it has no substitute.
    pub(super) fn update_substitutes(&mut self, now: Time) {
        let ready = self
            .speakers()
            .map(|(node, is_healthy)| (node.clone(), is_healthy))
            .collect();
        let has_changed = self.cluster.substitutes.update(now, ready, &mut self.timers);
        let cluster = self.cluster.state();
        // Substitutes matter only if some node is excluded or drained.
        if has_changed && cluster.nodes.values().any(|node| out_of_service(node).is_some()) {
            self.takeovers.invalidate_ranking();
            self.vips.requeue(cluster.claims.keys().copied());
        }
    }

    /// Publishes the node profile, which peers need to rank this node: its lifecycle stage, interfaces and health.
    pub(super) fn update_profile(&mut self) {
        let cluster = self.cluster.state();
        let old = self.replicator.profile();
        let profile = Profile {
            version: old.version,
            stage: self.lifecycle.stage(cluster.complete),
            interfaces: self.cluster.published_interfaces(),
            follows_api: self.follows_api(),
            is_proxy_unhealthy: cluster.is_proxy_unhealthy,
        };
        if profile.follows_api && !old.follows_api {
            // When an owner gossips that a claim was deleted, this node ignores its own copy of the claim. The owner
            // may be wrong, so the claim counts again once working watches have listed it for minutes. The watches
            // have just recovered, so requeue these VIPs to start that timeout.
            let deleted = cluster
                .claims
                .iter()
                .filter(|(vip, claim)| self.vips.is_deleted(**vip, claim));
            self.vips.requeue(Vec::from_iter(deleted.map(|(vip, _)| *vip)));
        }
        self.replicator.set_profile(profile);
    }
}
