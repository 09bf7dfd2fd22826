//! Takes the speaker through its startup, its recovery from a stall or an isolation, and its exit.
//!
//! A speaker does not know the current owners when it starts, after a *stall* in which its process did not run, and
//! after an *isolation* in which it heard no peer. It then *syncs*: it waits for each peer's *records*, which list the
//! VIPs that the peer owns, or for a timeout. At exit, it *drains*: it hands its VIPs over.
//!
//! For example, n1 stalls for 10 s, and n2 takes one of its two VIPs. When n1 runs again, it stops answering for both,
//! reads the queued messages, and asks each peer for a *digest*: the latest version of the peer's records. Once it has
//! those versions, it resumes answering for the VIP that it still owns.

use std::net::IpAddr;

use crate::ownership::Ownership;
use crate::ownership::candidates::{Candidates, Disqualification, Shortfall};
use crate::ownership::election::isolation::PhaseEnd;
use crate::ownership::timers::Timer;
use crate::ownership::vip::owned::Owned;
use crate::reason::MoveReason;
use crate::time::Time;

impl Ownership {
    /// Handles a datagram that failed to decrypt.
    ///
    /// If it comes from another Node, this speaker may have the wrong key or version. It would then hear no owner,
    /// and take VIPs that are still being served. To avoid that, it prolongs its startup if it has no peer although a
    /// claim names another node as the owner.
    pub fn handle_unreadable_gossip(&mut self, now: Time, address: IpAddr) {
        if self.is_synced() || !self.peers.is_alone() {
            return;
        }
        if self.cluster.is_other_nodes_address(address) && self.cluster.names_other_owner() {
            self.lifecycle.extend_startup(now, &mut self.timers);
        }
    }

    /// Ends the wait after startup, a stall or an isolation early, once all peers' records have arrived.
    pub(in crate::ownership) fn finish_syncing(&mut self, now: Time) {
        // Startup ends once the API objects are listed and no peer's records are outstanding.
        if !self.is_synced() && self.cluster_state().complete {
            self.lifecycle.await_peers(now, &self.peers, &mut self.timers);
            if self.awaited().is_empty() && !self.is_listing_for_first_election() {
                match self.lifecycle.answers_due(now) {
                    // The Nodes that remain are NotReady. One whose speaker runs may own VIPs.
                    Some(due) if self.has_unheard_node() => self.timers.set(Timer::Startup, due),
                    _ => self.finish_startup(now),
                }
            }
        }
        // The wait after a stall.
        if self.lifecycle.can_resume(&self.peers) {
            self.resume();
        }
        // The wait after an isolation.
        if self
            .isolation
            .has_all_records(now, self.cluster_state(), &self.peers, self.timers.timing())
        {
            self.end_rejoin_phase(now, PhaseEnd::AllRecordsArrived);
        }
    }

    fn has_unheard_node(&self) -> bool {
        let mut nodes = self.cluster_state().nodes.keys();
        nodes.any(|node| node != self.peers.local() && !self.peers.is_live(node))
    }

    /// Whether startup must go on so that this node gets its share of the VIPs in the first election.
    ///
    /// A speaker takes no VIP until it has listed the pods. The peers leave its share unowned only while it says that
    /// it is syncing. If it ended its startup before the list arrived, they would take those VIPs. The election is
    /// the first if every claim has the epoch 0, and so has never had an owner.
    fn is_listing_for_first_election(&self) -> bool {
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
        let claims = &self.cluster_state().claims;
        candidates.is_listing_pods()
            && !claims.is_empty()
            && claims.values().all(|claim| claim.status_epoch == 0)
    }

    pub(super) fn finish_startup(&mut self, now: Time) {
        self.lifecycle.finish_startup(now, &mut self.timers);
        self.epoch_sync.reset([]);
        // This node is now a candidate. Its profile, the state that it gossips about itself, tells the peers so.
        self.on_candidates_change(now);
        self.update_profile();
        self.vips.note_synced(self.cluster.state());
    }

    /// Handles a *stall*: this process has not run for three heartbeat intervals, so peers may have taken over. Despite
    /// the method's name, the cause need not be a pause of the whole VM. This node stops answering for its VIPs until
    /// it knows the current owners.
    ///
    /// Call it before passing the input that queued up, and [`Self::handle_backlog_read`] afterwards.
    pub fn handle_pause(&mut self, now: Time) {
        if !self.lifecycle.has_left() {
            self.isolation.note_stall(now);
            self.lifecycle.note_stall(&mut self.timers);
            for vip in self.vips.all_owned().clone() {
                // Update what the ARP and NDP responders do for this VIP, now that the stall is noted.
                self.transitions().update_plan(vip);
            }
            self.reconcile(now);
        }
    }

    /// Signals that all input queued during a stall has been passed.
    pub fn handle_backlog_read(&mut self, now: Time) {
        if self.is_resuming() {
            self.lifecycle.note_backlog_read(now, &mut self.timers);
            self.replicator.request_digests(now);
            self.reconcile(now);
        }
    }

    /// Ends the recovery from a stall.
    pub(super) fn resume(&mut self) {
        self.lifecycle.resume(&mut self.timers);
        self.transitions().resume_announcing();
        self.vips.requeue_owned();
    }

    /// Advances the recovery from an isolation.
    ///
    /// While it heard no peer, this node took VIPs whose owners may have kept serving. Each takeover raised the VIP's
    /// epoch, and the higher epoch wins. So that those owners keep their VIPs, this node at first publishes the
    /// previous epochs. The recovery then has two phases:
    ///
    /// 1. When the first ends, this node answers again for the VIPs that no peer has contested.
    /// 2. When the second ends, it publishes their raised epochs. It also announces them again, because clients may
    ///    have missed every announcement so far.
    pub(super) fn end_rejoin_phase(&mut self, now: Time, cause: PhaseEnd) {
        for vip in self.isolation.end_phase(now, cause, &mut self.timers) {
            if !self.isolation.is_rejoining()
                && let Some(owned) = self.vips.owned_mut(vip)
            {
                self.planner.request_burst(vip, owned);
            }
            self.transitions().publish_owned(vip);
        }
        self.vips.requeue_owned();
        // The takeover of unowned VIPs may have been waiting for this phase to end.
        self.vips.requeue(self.vips.all_orphans().clone());
    }

    /// Starts handing over all VIPs. The driver continues until [`Self::is_drained`], then leaves membership and exits.
    pub fn handle_drain(&mut self, now: Time) {
        if self.lifecycle.has_left() {
            return;
        }
        if !self.lifecycle.is_exiting() {
            self.release_for_restart();
            self.lifecycle.start_drain(now, &mut self.timers);
            self.update_profile();
            // Targets must learn that this node is no longer a candidate before they get its offers.
            self.replicator.flush(now, &mut self.outbox);
            self.vips.requeue_owned();
        }
        self.reconcile(now);
    }

    /// Releases the VIPs whose pods are all on this node, instead of handing them over. A move would break their
    /// connections, whereas the kernel keeps forwarding them during a restart. The peers leave such VIPs to this
    /// node's next speaker.
    ///
    /// Call it before `start_drain`, while this node is still a candidate.
    fn release_for_restart(&mut self) {
        for vip in self.vips.all_owned().clone() {
            let is_offered = self.vips.owned(vip).and_then(Owned::offer).is_some();
            let candidates = self.candidates(vip);
            if !is_offered
                && self.waits.keeps_across_restart(vip, candidates)
                && matches!(
                    candidates.local_interfaces(vip),
                    Ok(_) | Err(Disqualification::LessFit(Shortfall::NotReady))
                )
            {
                self.transitions().release(vip, MoveReason::Leave);
            }
        }
    }

    /// Ends the drain, and releases the VIPs that have not moved.
    pub(in crate::ownership) fn leave(&mut self, now: Time) {
        self.lifecycle.finish_drain(&self.peers);
        // Peers may already have taken some of the remaining VIPs.
        self.reconcile_all(now);
        for vip in self.vips.all_owned().clone() {
            self.transitions().release(vip, MoveReason::Leave);
        }
        self.reconcile_all(now);
        // The final records go out before `Leave`.
        self.replicator.flush(now, &mut self.outbox);
        self.send_leave(now);
    }

    /// Tells the peers that this speaker exits, and which version of its records is the last.
    pub(super) fn send_leave(&mut self, now: Time) {
        let table = self.replicator.table().version();
        self.lifecycle
            .send_leave(now, table, &mut self.timers, &mut self.outbox);
    }
}
