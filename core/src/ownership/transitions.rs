//! Carries out a change of this node's ownership of a VIP: taking it, giving it up, or raising its epoch.
//!
//! Each change must reach four places, which [`Transitions`] keeps consistent. Its callers decide when a change is due.
//! For example, when this node takes a VIP from n1 at epoch 5, it stores the VIP as owned, publishes an ownership
//! record with epoch 5, adds the VIP to the announcement plan, and reports a move from n1.
//!
//! Publishing a record queues the VIP for reconciliation, which updates the plan. The urgent changes also update the
//! plan themselves.
//!
//! [Glossary](crate::glossary): announcement plan, burst, epoch, isolated, ownership record.

use std::net::IpAddr;

use super::candidates::Candidates;
use super::conflict::Reaction;
use super::election::isolation::Isolation;
use super::outbox::{Effect, Move, Outbox};
use super::planner::Planner;
use super::replication::Replicator;
use super::vip::history::NOT_DELETED;
use super::vip::owned::{Owned, Term};
use super::vip::{Role, Vips};
use super::wire::message::Message;
use crate::k8s::node::NodeName;
use crate::placement::cluster_state::ClaimInfo;
use crate::placement::interfaces::one_per_lan;
use crate::placement::record::Epoch;
use crate::placement::table::{Entry, RecordState};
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
    /// After this speaker was isolated, *demotes* the records that it created alone: gives them their previous epoch,
    /// so that the owners that kept serving win.
    pub(crate) isolation: &'a mut Isolation,
    /// Holds this node's records, and sends them to the peers.
    pub(crate) replicator: &'a mut Replicator,
    /// Holds the announcement plan and its bursts.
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
    /// Becomes the owner of a VIP. `term` has the new epoch, the former owner and the reason for the move.
    pub(crate) fn take(&mut self, now: Time, vip: IpAddr, term: Term) -> Result<(), NotCandidate> {
        // A node that already owns the VIP is judged more leniently, for example if it has only just become NotReady.
        let candidates = self.candidates.for_owner_if(self.vips.is_owned(vip));
        let cluster = candidates.cluster_state();
        let claim = cluster.claims.get(&vip).ok_or(NotCandidate)?;
        let eligible = candidates.local_interfaces(vip).map_err(|_| NotCandidate)?;
        // Answer on one interface per LAN, so that each request gets one reply. The empty set says that none answers
        // yet.
        let interfaces = one_per_lan(vip, eligible, &SmallSet::default(), cluster.links());

        // A VIP that has been announced before needs no probe for conflicting hosts.
        let was_used = self.vips.edit_history(vip).was_used();
        let choices = candidates.chosen_over_local(vip);
        let mut owned = Owned::new(term.clone(), interfaces, claim, was_used, choices);
        // Start tracking which pods may have connections through this node, which a later move would break.
        // An owner takes its VIP again if a peer that was isolated offers it.
        let may_have_served =
            self.vips.is_owned(vip) || may_have_served_before(&term, claim, candidates.local());
        owned
            .usage
            .update(now, vip, candidates.pod_view(), may_have_served);
        if term.epoch == Epoch(1) && !may_have_served {
            owned.usage.note_first_owner(now);
        }
        self.planner.request_burst(vip, &mut owned);
        self.vips.set_role(vip, Role::Owned(Box::new(owned)));

        self.publish_owned(vip);
        // The previous owner stops as soon as it gets the record, so the plan cannot wait for reconciliation.
        self.update_plan(vip);
        self.report(vip, term.epoch, term.reason, Direction::From(term.from));
        Ok(())
    }

    /// Gives up an owned VIP if a peer's record wins, after a handover or when a partition heals.
    pub(crate) fn yield_to_winner(&mut self, vip: IpAddr) {
        let peers = self.candidates.peers();
        if let Some(owned) = self.vips.owned(vip)
            && let Some(winner) = self.vips.winner(vip, peers, self.isolation.demoted(vip))
            && winner.node != *peers.local()
        {
            // If this node offered the VIP to the winner, this is a handover. Otherwise there were two owners.
            let accepted = owned.offer_to(&winner.node, winner.epoch);
            let reason = accepted.map_or(MoveReason::Healed, |offer| offer.reason);
            self.vips.set_role(vip, Role::Idle);
            // `Silent` withdraws this node's record. Unlike `Released`, it tells the peers that the VIP has a
            // successor.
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
        // `Gone` means that this node no longer sees a claim with Services for the VIP. That proves a deletion only if
        // its view is complete: a peer's state may lag, and claims with policy Local are omitted until endpoints are
        // listed.
        let sees_all_claims = !self.uses_snapshot && self.candidates.cluster_state().are_endpoints_listed;
        let is_deleted = reason == MoveReason::Gone && sees_all_claims;
        // The last resource version of a deleted claim is gossiped as a *tombstone*. A peer whose watch lags, and still
        // shows that version, then does not take the VIP.
        let claim_version = if is_deleted {
            owned.claim_version
        } else {
            NOT_DELETED
        };
        let epoch = owned.term.epoch;
        let state = RecordState::Released {
            reason,
            claim_version,
        };
        self.vips.set_role(vip, Role::Idle);
        self.vips
            .edit_history(vip)
            .note_loss(self.candidates.local(), epoch, reason);
        self.publish(vip, epoch, state);
        self.report(vip, epoch, reason, Direction::To(None));
    }

    /// Publishes this node's release of a VIP again without its tombstone, because the claim has turned out to exist.
    pub(crate) fn retract_tombstone(&mut self, vip: IpAddr) {
        if let Some(Entry {
            epoch,
            standing: published,
            ..
        }) = self.replicator.table().get(vip).copied()
            && let RecordState::Released { reason, .. } = published
        {
            let state = RecordState::Released {
                reason,
                claim_version: NOT_DELETED,
            };
            self.publish(vip, epoch, state);
        }
    }

    /// Keeps an owned VIP at a higher epoch.
    pub(crate) fn raise_epoch(&mut self, vip: IpAddr, epoch: Epoch, reason: MoveReason) {
        if let Some(owned) = self.vips.owned_mut(vip) {
            owned.raise_epoch(epoch);
            self.planner.request_burst(vip, owned);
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

    /// Corrects peers that also consider themselves the owner, although their record loses, by sending them this
    /// node's record.
    ///
    /// Such a peer has pointed clients at itself, so this node sends a burst when the losing record appears. It sends
    /// another when the record disappears, because the peer may have announced the VIP again before it stopped.
    pub(crate) fn refute_losing_records(&mut self, vip: IpAddr) {
        let Some((owned, history)) = self.vips.owned_with_history(vip) else {
            return;
        };
        let records = history.peer_records(vip, self.candidates.peers());
        let Some(new_losers) = owned.note_losing_records(records) else {
            // No losing record has appeared or disappeared.
            return;
        };
        if let Some(own_record) = self.replicator.table().change_of(vip) {
            self.planner.request_burst(vip, owned);
            for node in new_losers {
                self.outbox.send(&node, Message::Changes(own_record.clone()));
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
            // A digest has the version of a peer's records, and so reveals any that this node has missed.
            Reaction::RequestDigests => self.replicator.request_digests(now),
            Reaction::Announce => self.planner.request_burst(vip, owned),
            // The responder sends one gratuitous ARP or unsolicited NA when this counter changes.
            Reaction::Defend => owned.trigger.defenses += 1,
            // The conflict state has already marked the link as left to the other node, so only the report remains.
            Reaction::YieldTo(node) => self.report(vip, epoch, MoveReason::Healed, Direction::To(Some(node))),
            Reaction::ResumeFrom(node, reason) => {
                self.planner.request_burst(vip, owned);
                self.report(vip, epoch, reason, Direction::From(Some(node)));
            }
        }
    }

    /// Answers for the owned VIPs again after a stall of this process. They were taken out of the plan until the peers
    /// had confirmed the owners. Reconciliation would restore them too, but only in batches.
    pub(crate) fn resume_announcing(&mut self) {
        for vip in self.planner.silenced_by_stall() {
            // A peer may have announced the VIP during the stall. Win its clients back now, if any has resolved it
            // recently. Other VIPs can wait for the periodic announcement.
            if self.planner.is_in_demand(vip)
                && let Some(owned) = self.vips.owned_mut(vip)
            {
                self.planner.request_burst(vip, owned);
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
        // The history tracks the VIP's highest epoch, its tombstone, and whether it was ever announced.
        self.vips.edit_history(vip).note_entry(epoch, state);
        // A node that was isolated publishes a demoted record in place of the real one.
        let (epoch, state) = self.isolation.entry_to_publish(vip, epoch, state);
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
        // Epoch 1 is the VIP's first owner. At any later epoch, the unknown former owner may be this node.
        None => term.epoch != Epoch(1),
    }
}
