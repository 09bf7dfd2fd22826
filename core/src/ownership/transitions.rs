//! Carries out a change of this node's ownership of a VIP: taking it, giving it up, or raising its epoch.
//!
//! Each change must reach four places: the VIP's role, the record that peers receive, the plan for the announcer, and
//! the move that the driver reports. [`Transitions`] keeps them consistent. Its callers decide when a change is due.
//!
//! Publishing a record marks the VIP dirty, and reconciling it updates the plan. The urgent changes also update the
//! plan themselves.

use std::net::IpAddr;

use super::candidates::Candidates;
use super::conflict::Reaction;
use super::election::isolation::Isolation;
use super::outbox::{Effect, Move, Outbox};
use super::planner::Planner;
use super::replication::Replicator;
use super::vip::owned::{Owned, Term};
use super::vip::{Role, Vips};
use super::wire::message::Message;
use crate::k8s::node::NodeName;
use crate::placement::cluster_state::ClaimInfo;
use crate::placement::interfaces::one_per_lan;
use crate::placement::record::Epoch;
use crate::placement::table::RecordState;
use crate::reason::MoveReason;
use crate::time::Time;
use crate::util::small::SmallSet;

/// Borrows the components that a change of ownership touches.
#[derive(Debug)]
pub(crate) struct Transitions<'a> {
    pub(crate) candidates: Candidates<'a>,
    /// The cluster state comes from a peer rather than from this node's watches.
    pub(crate) uses_snapshot: bool,
    pub(crate) vips: &'a mut Vips,
    pub(crate) isolation: &'a mut Isolation,
    pub(crate) replicator: &'a mut Replicator,
    pub(crate) planner: &'a mut Planner,
    pub(crate) outbox: &'a mut Outbox,
}

/// This node cannot take a VIP, because it is not a candidate for it.
#[derive(Debug)]
pub(crate) struct NotCandidate;

/// The direction of a reported move, with the other node if there is one.
enum Direction {
    From(Option<NodeName>),
    To(Option<NodeName>),
}

impl Transitions<'_> {
    /// Becomes the owner of a VIP.
    pub(crate) fn take(&mut self, now: Time, vip: IpAddr, term: Term) -> Result<(), NotCandidate> {
        let candidates = self.candidates.owning(self.vips.is_owned(vip));
        let cluster = candidates.cluster_state();
        let claim = cluster.claims.get(&vip).ok_or(NotCandidate)?;
        let eligible = candidates.local_interfaces(vip).map_err(|_| NotCandidate)?;
        let interfaces = one_per_lan(vip, eligible, &SmallSet::default(), cluster.links());

        let was_used = self.vips.track(vip).was_used();
        let mut owned = Owned::new(term.clone(), interfaces, claim, was_used);
        let may_have_served = may_have_served_before(&term, claim, candidates.local());
        owned
            .usage
            .update(now, vip, candidates.pod_view(), may_have_served);
        self.planner.announce(vip, &mut owned);
        self.vips.set_role(vip, Role::Owned(Box::new(owned)));

        self.publish_owned(vip);
        // The previous owner stops as soon as it gets the record, so the plan cannot wait for the dirty queue.
        self.update_plan(vip);
        self.report(vip, term.epoch, term.reason, Direction::From(term.from));
        Ok(())
    }

    /// Gives up an owned VIP if a peer has a greater record, after a handover or when a partition heals.
    pub(crate) fn yield_to_winner(&mut self, vip: IpAddr) {
        let peers = self.candidates.peers();
        if let Some(owned) = self.vips.owned(vip)
            && let Some(winner) = self.vips.winner(vip, peers, self.isolation.demoted(vip))
            && winner.node != *peers.local()
        {
            let accepted = owned.offer_to(&winner.node, winner.epoch);
            let reason = accepted.map_or(MoveReason::Healed, |offer| offer.reason);
            self.vips.set_role(vip, Role::Standby);
            self.publish(vip, winner.epoch, RecordState::Silent);
            self.report(vip, winner.epoch, reason, Direction::To(Some(winner.node)));
            self.update_plan(vip);
        }
    }

    /// Gives up an owned VIP without a successor.
    pub(crate) fn release(&mut self, vip: IpAddr, reason: MoveReason) {
        let Some(owned) = self.vips.owned(vip) else {
            return;
        };
        // A missing claim may still exist if the state is a peer's snapshot or lacks endpoints.
        let sees_all_claims = !self.uses_snapshot && self.candidates.cluster_state().are_endpoints_listed;
        let is_deleted = reason == MoveReason::Gone && sees_all_claims;
        // A nonzero version is a tombstone: peers that still see this version of the claim do not take the VIP.
        let claim_version = if is_deleted { owned.claim_version } else { 0 };
        let epoch = owned.term.epoch;
        let state = RecordState::Released {
            reason,
            claim_version,
        };
        self.vips.set_role(vip, Role::Standby);
        self.vips
            .track(vip)
            .note_loss(self.candidates.local(), epoch, reason);
        self.publish(vip, epoch, state);
        self.report(vip, epoch, reason, Direction::To(None));
    }

    /// Removes the tombstone from this node's release of a VIP, so that peers do not learn it again.
    pub(crate) fn retract_tombstone(&mut self, vip: IpAddr) {
        if let Some(entry) = self.replicator.table().get(vip).copied()
            && let RecordState::Released { reason, .. } = entry.standing
        {
            let state = RecordState::Released {
                reason,
                claim_version: 0,
            };
            self.publish(vip, entry.epoch, state);
        }
    }

    /// Keeps an owned VIP at a higher epoch.
    pub(crate) fn raise_epoch(&mut self, vip: IpAddr, epoch: Epoch, reason: MoveReason) {
        if let Some(owned) = self.vips.owned_mut(vip) {
            owned.raise_epoch(epoch);
            self.planner.announce(vip, owned);
            self.publish_owned(vip);
            let local = self.candidates.local().clone();
            self.report(vip, epoch, reason, Direction::To(Some(local)));
        }
    }

    /// Raises an owned VIP's epoch to `increase` above the highest in gossip or in the claim's status.
    pub(crate) fn outbid(&mut self, vip: IpAddr, increase: u64) {
        let claim = self.candidates.cluster_state().claims.get(&vip);
        let in_status = claim.map_or(0, |claim| claim.status_epoch);
        let Epoch(in_gossip) = self.vips.highest_epoch(vip);
        let epoch = Epoch(in_gossip.max(in_status).saturating_add(increase));
        self.raise_epoch(vip, epoch, MoveReason::FloorRaised);
    }

    /// Sends this node's record to peers with a lesser one. Announces when such a record appears and again when it
    /// disappears, because that peer's last packets may have arrived in between.
    pub(crate) fn refute_lesser_records(&mut self, vip: IpAddr) {
        let Some((owned, history)) = self.vips.owned_with_history(vip) else {
            return;
        };
        let records = history.peer_records(vip, self.candidates.peers());
        let Some(nodes) = owned.note_lesser_records(records) else {
            return;
        };
        if let Some(change) = self.replicator.table().change_of(vip) {
            self.planner.announce(vip, owned);
            for node in nodes {
                self.outbox.send(&node, Message::Changes(change.clone()));
            }
        }
    }

    /// Carries out the reaction to another host that answers for an owned VIP.
    pub(crate) fn react(&mut self, now: Time, vip: IpAddr, reaction: Reaction) {
        let Some(owned) = self.vips.owned_mut(vip) else {
            return;
        };
        let epoch = owned.term.epoch;
        match reaction {
            Reaction::RequestDigests => self.replicator.request_digests(now),
            Reaction::Announce => self.planner.announce(vip, owned),
            Reaction::Defend => owned.trigger.defenses += 1,
            Reaction::YieldTo(node) => self.report(vip, epoch, MoveReason::Healed, Direction::To(Some(node))),
            Reaction::ResumeFrom(node, reason) => {
                self.planner.announce(vip, owned);
                self.report(vip, epoch, reason, Direction::From(Some(node)));
            }
        }
    }

    /// Restores the whole plan after a stall, sooner than batches of reconciliation would.
    pub(crate) fn resume_announcing(&mut self) {
        for vip in self.planner.silenced_by_stall() {
            // A peer may have redirected clients. Idle VIPs can wait for the periodic refresh.
            if self.planner.is_in_demand(vip)
                && let Some(owned) = self.vips.owned_mut(vip)
            {
                self.planner.announce(vip, owned);
            }
            self.update_plan(vip);
        }
    }

    /// Publishes the current record of a VIP, if this node owns it.
    pub(crate) fn publish_owned(&mut self, vip: IpAddr) {
        if let Some(owned) = self.vips.owned(vip) {
            self.publish(vip, owned.term.epoch, owned.record_state());
        }
    }

    pub(crate) fn update_plan(&mut self, vip: IpAddr) {
        self.planner
            .update(vip, self.vips, self.isolation, self.candidates);
    }

    fn publish(&mut self, vip: IpAddr, epoch: Epoch, state: RecordState) {
        self.vips.track(vip).note_entry(epoch, state);
        // A node that was isolated publishes a demoted record in place of the real one.
        let (epoch, state) = self.isolation.publish(vip, epoch, state);
        self.replicator.set_record(vip, epoch, state);
    }

    fn report(&mut self, vip: IpAddr, epoch: Epoch, reason: MoveReason, direction: Direction) {
        let local = Some(self.candidates.local().clone());
        let (from, to) = match direction {
            Direction::From(other) => (other, local),
            Direction::To(other) => (local, other),
        };
        self.outbox.report(Effect::Moved(Move {
            vip,
            epoch,
            reason,
            from,
            to,
        }));
    }
}

/// Whether this node may already carry connections to a VIP that it is taking.
fn may_have_served_before(term: &Term, claim: &ClaimInfo, local: &NodeName) -> bool {
    // A migration pins each VIP to the node on which the previous load balancer announced it.
    if claim.move_to.as_ref() == Some(local) {
        return true;
    }
    match &term.from {
        Some(former_owner) => former_owner == local,
        // Unless this is the VIP's first term, its unknown former owner may be this node.
        None => term.epoch != Epoch(1),
    }
}
