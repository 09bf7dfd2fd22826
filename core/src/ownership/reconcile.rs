//! Applies the election's rules to each *dirty* VIP: one that an input or a timer may have affected. Reconciliation is
//! level-triggered: it looks at the VIP's current situation rather than at the input that changed it. The rules are in
//! `election` and `conflict`, and `transitions` carries out the result.
//!
//! Each owner gossips a *record* for its VIP, with an *epoch* that grows with every change of owner. The highest epoch
//! wins.
//!
//! An *orphan* is an unowned VIP that is not waiting for its former owner. Its candidates each have a *slot* in which
//! to take it: the best candidate first, and the others 50 ms apart. In a handover, the owner *offers* the VIP to a
//! *target*.
//!
//! In a *stall*, the speaker's process does not run, so peers may take its VIPs. Afterwards, the speaker is *resuming*
//! until it knows the current owners again.
//!
//! | Situation | Action |
//! |---|---|
//! | Owned here, and a peer's record wins | Give the VIP up at once |
//! | Owned here, and a peer's record loses | Send it this node's record and announce again |
//! | Owned here below the highest known epoch | Raise the epoch |
//! | Owned here, but this node is not a candidate | Hand over, unless `election::gain` finds that no client would gain |
//! | Owned here, but another candidate is preferred | Hand over after a wait |
//! | Owned here without a claim, or no target accepts a necessary move | Release |
//! | Owned here, and another host answers | Keep probing, defend, or resolve the split brain |
//! | Owned by a live peer | None: ownership is sticky |
//! | No live owner, and `election::waits` expects the last one back | None until the wait ends |
//! | No live owner | Take over in rank order |
//!
//! For example, n1 fails, which makes its VIP dirty. The VIP has no winning record and no reason to wait, so it becomes
//! an orphan. Once no VIP is dirty, the orphans are ranked. This node comes first, and takes the VIP. That makes it
//! dirty again, and the second pass stores this node as the owner.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::Ownership;
use super::candidates::{Candidates, Disqualification};
use super::conflict::{Conflicts, Context, Reaction};
use super::election::gain::{self, Decision};
use super::election::handover::{self, Answer, Recovery};
use super::election::isolation::PreviousOwnership;
use super::election::waits::Wait;
use super::election::waits::owned::{OptionalMove, note_choices, update_hold_down};
use super::election::{epochs, takeover};
use super::timers::Timer;
use super::transitions::NotCandidate;
use super::vip::owned::{Handover, Term};
use super::wire::message::{Message, Offer, Refusal};
use crate::k8s::node::NodeName;
use crate::placement::interfaces::one_per_lan;
use crate::reason::{MoveReason, Reason};
use crate::time::Time;

/// How many VIPs are reconciled before returning to the driver. They take a few milliseconds, during which gossip waits.
const BATCH: usize = 1_000;

impl Ownership {
    /// Reconciles dirty VIPs and publishes the result. After a full batch, the rest waits for the next timeout.
    pub(super) fn reconcile(&mut self, now: Time) {
        // Pod changes that arrive just after a stall may have happened long before. Pass the time to the pod cache, so
        // that it can detect a stall.
        self.cluster.pods.advance(now);
        // After startup, a stall or an isolation, stop waiting for the peers if all have reported their records.
        self.finish_syncing(now);
        let mut budget = BATCH;
        // `is_interrupted` means that the batch is used up. It stays set until the next timeout.
        while !self.is_interrupted {
            if let Some(vip) = self.vips.pop_dirty() {
                self.reconcile_vip(now, vip);
                budget -= 1;
                self.is_interrupted = budget == 0;
                continue;
            }
            // Handovers and takeovers depend on every node's load, so they start only while no VIP is dirty.
            self.start_handovers(now);
            if self.vips.dirty_len() == 0 {
                self.take_orphans(now);
            }
            if self.vips.dirty_len() == 0 {
                break;
            }
        }
        if self.lifecycle.is_draining() && self.vips.all_owned().is_empty() {
            self.leave(now);
        }
        // Gossip the changed records to the peers.
        self.replicator.flush(now, &mut self.outbox);
    }

    /// Reconciles every dirty VIP, however many there are, but starts no handover or takeover.
    pub(super) fn reconcile_all(&mut self, now: Time) {
        while let Some(vip) = self.vips.pop_dirty() {
            self.reconcile_vip(now, vip);
        }
    }

    fn reconcile_vip(&mut self, now: Time, vip: IpAddr) {
        self.expire_tombstone(now, vip);
        if self.vips.is_owned(vip) {
            // Drop the delay of a pending move. `reconcile_owned` sets it again if it still applies.
            self.waits.remove(vip);
            // Give the VIP up if a peer's record beats this node's.
            self.transitions().yield_to_winner(vip);
            self.reconcile_owned(now, vip);
        }
        if !self.vips.is_owned(vip) {
            self.preflights.cancel(vip);
        }

        // The winner is the best record among all live speakers, and names the current owner.
        let winner = self.winner(vip);
        if let Some(winner) = &winner
            && winner.epoch < self.vips.highest_epoch(vip)
        {
            // An earlier owner had a higher epoch, so the current one must be told to raise its own.
            self.epoch_sync.note_lagging(now, vip, &mut self.timers);
        }
        let winner = winner.filter(|record| {
            !takeover::ignores_record(now, record, vip, &self.vips, &self.peers, &self.isolation)
        });
        let claim = self.cluster.state().claims.get(&vip).map(Arc::as_ref);
        let needs_owner = winner.is_none() && claim.is_some_and(|claim| !self.vips.is_deleted(vip, claim));
        self.vips.set_winner(now, vip, claim, winner, &mut self.timers);

        if needs_owner {
            self.reconcile_unowned(now, vip);
        } else {
            self.takeovers.cancel(vip, &mut self.vips);
            if !self.vips.is_owned(vip) {
                self.waits.remove(vip);
            }
        }
        // Update the plan, which tells the ARP and NDP responder what to announce and probe.
        self.transitions().update_plan(vip);
    }

    /// Lets a VIP without a live owner wait for its former owner, or else queues its takeover.
    fn reconcile_unowned(&mut self, now: Time, vip: IpAddr) {
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
        let previous = self.waits.remove(vip);
        let history = self.vips.history(vip);
        let timing = self.timers.timing();
        // There is a wait if the former owner is expected back, as after a pause or a restart.
        if let Some(wait) = self
            .waits
            .for_unowned(now, vip, history, previous.as_ref(), candidates, timing)
        {
            self.waits.set(now, vip, wait, &mut self.timers);
        }
        if self.waits.is_waiting(vip) {
            // The claim's status keeps naming the former owner during the wait.
            if let Some(history) = self.vips.history_mut(vip) {
                history.reset_vacancy();
            }
            self.takeovers.cancel(vip, &mut self.vips);
            return;
        }
        // The takeover starts over, so that it waits for the missing record.
        if takeover::has_missed_owner(vip, &self.vips) {
            self.takeovers.cancel(vip, &mut self.vips);
        }
        if self.vips.orphan(vip).is_none() {
            takeover::mark_orphan(now, vip, &mut self.vips, candidates, &mut self.timers);
            // The former owner may have a successor already. Ask the peers for the latest versions of their records.
            if takeover::may_lack_record(vip, &self.vips) {
                self.replicator.request_digests(now);
            }
        }
        let turn_at = takeover::turn_at(vip, &self.vips, candidates, self.timers.timing());
        self.takeovers.enqueue(now, vip, turn_at, &mut self.timers);
    }

    /// Drops a tombstone that has proved wrong.
    ///
    /// An owner that sees its claim deleted gossips a *tombstone*. That keeps a peer whose watch lags from taking the
    /// VIP. The tombstone is wrong if this node's watches work, and still show the claim minutes later.
    fn expire_tombstone(&mut self, now: Time, vip: IpAddr) {
        let claim = self.cluster.state().claims.get(&vip).map(Arc::as_ref);
        let watched = if self.follows_api() { claim } else { None };
        let Some(history) = self.vips.history_mut(vip) else {
            return;
        };
        if history.expire_tombstone(now, vip, watched, &mut self.timers) {
            self.transitions().retract_tombstone(vip);
        }
    }

    fn reconcile_owned(&mut self, now: Time, vip: IpAddr) {
        let Some(owned) = self.vips.owned_mut(vip) else {
            return;
        };
        let Some(claim) = self.cluster.state().claims.get(&vip) else {
            self.transitions().release(vip, MoveReason::Gone);
            return;
        };
        // Remember the claim's version for its tombstone, in case the claim is deleted. Only this node's own watch
        // counts, and not a copy of the cluster state from a peer.
        if !self.transfer.uses_snapshot() {
            owned.claim_version = claim.version;
        }
        let has_offer_failed = owned
            .offer()
            .is_some_and(|offer| handover::has_failed(offer, &self.peers));
        // Another host also answers for the VIP. Decide again how to react.
        if owned.conflicts.is_contested() {
            self.update_conflicts(now, vip, Conflicts::review);
        }
        // Send this node's record to any peer that wrongly considers itself the owner, and announce again.
        self.transitions().refute_losing_records(vip);
        // A resuming speaker keeps the offer, because the target's acceptance may be among its unread messages.
        if has_offer_failed && !self.lifecycle.is_resuming() {
            self.fail_offer(now, vip);
        }
        self.review_epoch(now, vip);
        self.review_candidacy(now, vip);
    }

    /// Raises an owned VIP's epoch if a peer or the claim's status has a higher one.
    fn review_epoch(&mut self, now: Time, vip: IpAddr) {
        // After an isolation, the higher epoch may belong to a working owner whose records have not arrived yet.
        if self.isolation.is_rejoining() {
            return;
        }
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
        let Some((owned, history)) = self.vips.owned_with_history(vip) else {
            return;
        };
        let Some(epoch) = epochs::poll_raise(now, vip, owned, history, candidates, &mut self.timers) else {
            return;
        };
        // An offer lets its target publish this node's epoch plus one. The raise reaches at least that epoch, so it
        // cancels a pending offer. Delay the next offer, as after a refusal.
        handover::back_off(now, owned, self.timers.timing());
        let previous = PreviousOwnership {
            epoch: owned.term.epoch,
            was_own: true,
        };
        // Remember the previous epoch. If this node later finds that it was cut off from its peers, it publishes that
        // epoch instead, and so loses to the owner that kept serving clients.
        self.isolation.note_raise(vip, previous);
        self.transitions()
            .raise_epoch(vip, epoch, MoveReason::FloorRaised);
    }

    /// Updates an owned VIP's interfaces, queues a handover if it should move, and ends a successful probe.
    fn review_candidacy(&mut self, now: Time, vip: IpAddr) {
        // `for_owner` avoids needless moves: for example, it ignores recent changes of Node readiness.
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle).for_owner();
        let cluster = candidates.cluster_state();
        let Some((owned, history)) = self.vips.owned_with_history(vip) else {
            return;
        };
        if let Handover::Offered(offer) = &mut owned.handover {
            // Adjust the offer's deadline, which depends on whether its target is still the preferred node.
            handover::review_offer(now, vip, offer, candidates, &mut self.timers);
        }
        note_choices(vip, owned, candidates);
        let interfaces = match candidates.local_interfaces(vip) {
            Ok(interfaces) => interfaces,
            Err(cause) => {
                self.review_lost_candidacy(now, vip, cause);
                return;
            }
        };
        owned.interfaces = one_per_lan(vip, interfaces, &owned.interfaces, cluster.links());
        self.preflights.cancel(vip);
        // This node is a candidate, so forget which targets have refused the VIP.
        owned.declined_by.update(BTreeSet::clear);
        let Some(claim) = cluster.claims.get(&vip) else {
            return;
        };

        // This node may keep the VIP. If a peer ranks higher, the VIP moves once its wait, such as flap damping, is
        // over.
        let wanted = OptionalMove::find(now, vip, owned, candidates);
        // The hold-down measures how long the move has been possible without interruption. The wait below uses it.
        update_hold_down(now, owned, wanted.as_ref());
        let mut due = None;
        if let Some(wanted) = wanted {
            let wait = wanted.wait(owned, history.moves(), self.timers.timing());
            self.waits.set(now, vip, wait, &mut self.timers);
            if !self.waits.is_waiting(vip) {
                due = Some(wanted.reason());
            }
        }
        self.handovers.set_wanted(vip, owned, due);

        // Before a new VIP is announced, ARP or NDP probes look for other hosts that use it. Start announcing if their
        // result allows it.
        if owned.conflicts.try_finish_probe(claim, &owned.interfaces) {
            self.planner.request_burst(vip, owned);
            self.transitions().publish_owned(vip);
        }
    }

    /// Queues the handover of an owned VIP for which this node is no longer a candidate, unless clients would only lose.
    fn review_lost_candidacy(&mut self, now: Time, vip: IpAddr, cause: Disqualification) {
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle).for_owner();
        let cluster = candidates.cluster_state();
        let Some(owned) = self.vips.owned_mut(vip) else {
            return;
        };
        owned
            .interfaces
            .retain(|index| cluster.interfaces.iter().any(|link| link.index == *index));
        update_hold_down(now, owned, None);

        let decision = gain::weigh_move(now, vip, cause, owned, &self.waits, candidates);
        let (destination, until) = match decision {
            Decision::Move => (None, Some(now)),
            Decision::Stay { destination } => {
                self.preflights.cancel(vip);
                (destination, None)
            }
            Decision::AwaitEviction { destination } => (
                Some(destination),
                Some(self.preflights.await_eviction(now, vip, destination)),
            ),
            Decision::AwaitPod { destination } => (
                Some(destination),
                Some(self.preflights.await_pod(now, vip, destination)),
            ),
        };
        if until.is_some_and(|until| until <= now) {
            self.handovers.evacuate(vip, owned, cause);
            return;
        }
        self.handovers.set_wanted(vip, owned, None);
        owned.declined_by.update(BTreeSet::clear);
        if let Some(node) = destination {
            let wait = Wait {
                node: node.clone(),
                reason: Reason::OpenConnections,
                until,
            };
            self.waits.set(now, vip, wait, &mut self.timers);
        }
    }

    /// Ranks the orphans (unowned VIPs that do not wait), and takes those for which this node's slot has begun.
    fn take_orphans(&mut self, now: Time) {
        // `is_current` means that this speaker knows the current owners: it is neither starting nor resuming.
        let may_take = self.lifecycle.is_current() && !self.lifecycle.is_exiting();
        if !may_take || self.vips.all_orphans().is_empty() {
            self.timers.set(Timer::MissingRecords, None);
            return;
        }
        // A live peer whose records have not all arrived may own any of the orphans.
        let blocked_until = self.peers.awaits_records_until(now, self.timers.timing());
        self.timers.set(Timer::MissingRecords, blocked_until);
        if blocked_until.is_some() {
            return;
        }
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
        self.takeovers
            .rank(now, &mut self.vips, candidates, &self.isolation, &mut self.timers);
        // Gratuitous ARP is rate limited and sent in the order taken, so VIPs that clients have recently resolved go
        // first.
        let due = self.takeovers.due().iter();
        let (in_demand, idle): (Vec<IpAddr>, Vec<_>) = due.partition(|vip| self.planner.is_in_demand(**vip));
        for vip in in_demand.into_iter().chain(idle) {
            if self.vips.dirty_len() >= BATCH {
                break;
            }
            self.takeovers.dequeue_due(vip);
            self.take_orphan(now, vip);
        }
    }

    fn take_orphan(&mut self, now: Time, vip: IpAddr) {
        // Since the VIP was queued, this node may have moved to a later slot, or lost its slot.
        let turn_at = takeover::turn_at(vip, &self.vips, self.candidates(vip), self.timers.timing());
        if turn_at.is_none_or(|at| now < at) {
            self.vips.requeue([vip]);
            return;
        }
        // This node has just been cut off from its peers, so the former owner may be alive and not heard again yet.
        if takeover::awaits_former_owner(vip, &self.vips, &self.peers, &self.isolation) {
            return;
        }
        let Some(claim) = self.cluster_state().claims.get(&vip) else {
            return;
        };
        let Some(term) = takeover::next_term(vip, claim, &self.vips, &self.peers) else {
            return;
        };
        let previous = takeover::previous_ownership(vip, claim, &self.vips, &self.peers);
        // Remember the previous epoch. If this node later finds that it was cut off from its peers, it publishes that
        // epoch instead, and so loses to the owner that kept serving clients.
        self.isolation.note_raise(vip, previous);
        if self.transitions().take(now, vip, term).is_ok() {
            self.takeovers.note_taken(now, vip);
        }
    }

    /// Offers each queued VIP to its best target. A VIP that must move and has no target is released.
    fn start_handovers(&mut self, now: Time) {
        let queued = self.handovers.take_queued(&mut self.vips);
        // After a stall, peers may own these VIPs. All are reconciled again once that is known.
        if queued.is_empty() || self.is_resuming() {
            return;
        }
        let mut load = self.handovers.expected_load(&self.vips, &self.peers);
        for (vip, reason) in queued {
            let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle).for_owner();
            if let Some(owned) = self.vips.owned_mut(vip)
                && let Some(target) = handover::choose_target(now, vip, reason, owned, &load, candidates)
            {
                load.add(&target, 1);
                let mut offer = handover::new_offer(now, target, reason, owned, self.timers.timing());
                handover::review_offer(now, vip, &mut offer, candidates, &mut self.timers);
                self.handovers.start(vip, owned, offer, &mut self.timers);
            } else if !handover::is_optional(reason) {
                self.transitions().release(vip, reason);
            }
        }
        self.handovers
            .send_offers(now, &mut self.vips, &mut self.timers, &mut self.outbox);
    }

    /// Accepts, refuses or ignores each of a peer's offers. The new record tells the peer of an acceptance.
    pub(super) fn on_offers(&mut self, now: Time, from: &NodeName, offers: &[Offer]) {
        let mut refusals = Vec::new();
        for offer in offers {
            let Offer { vip, epoch, reason } = *offer;
            let winner = self.winner(vip);
            let answer =
                self.handovers
                    .answer(offer, from, winner.as_ref(), &self.vips, self.candidates(vip));
            match answer {
                Answer::Ignore => {}
                Answer::Refuse => refusals.push(Refusal { vip, epoch }),
                Answer::AcceptIfCandidate => {
                    let term = Term {
                        epoch,
                        // The target of an offer counts as the first in the takeover order.
                        slot: 0,
                        reason,
                        from: Some(from.clone()),
                    };
                    match self.transitions().take(now, vip, term) {
                        Ok(()) => self.takeovers.note_taken(now, vip),
                        Err(NotCandidate) => refusals.push(Refusal { vip, epoch }),
                    }
                }
            }
        }
        if !refusals.is_empty() {
            self.outbox.send(from, Message::Refusals(refusals));
        }
    }

    pub(super) fn on_refusals(&mut self, now: Time, from: &NodeName, refusals: &[Refusal]) {
        for &Refusal { vip, epoch } in refusals {
            let offer = self.vips.owned(vip).and_then(|owned| owned.offer_to(from, epoch));
            if offer.is_some_and(|offer| !handover::survives_refusal(offer, self.timers.timing())) {
                self.fail_offer(now, vip);
            }
        }
    }

    /// Ends an offer that was refused or has expired. Raising the epoch above the offer's makes a late acceptance lose.
    fn fail_offer(&mut self, now: Time, vip: IpAddr) {
        let Some(owned) = self.vips.owned_mut(vip) else {
            return;
        };
        match handover::note_failure(now, owned, &mut self.peers, self.timers.timing()) {
            Some(Recovery::Raise(epoch)) => {
                // The offer may have failed because this node is cut off.
                let previous = PreviousOwnership {
                    epoch: owned.term.epoch,
                    was_own: true,
                };
                self.isolation.note_raise(vip, previous);
                self.transitions()
                    .raise_epoch(vip, epoch, MoveReason::OfferFailed);
            }
            Some(Recovery::Release(reason)) => self.transitions().release(vip, reason),
            None => {}
        }
    }

    /// Passes an input to the conflict state of an owned VIP, and carries out its reaction.
    pub(super) fn update_conflicts<R: IntoIterator<Item = Reaction>>(
        &mut self,
        now: Time,
        vip: IpAddr,
        input: impl FnOnce(&mut Conflicts, &mut Context<'_>) -> R,
    ) {
        let mut context = Context {
            now,
            vip,
            known_vips: self.vips.len(),
            cluster: self.cluster.state(),
            peers: &self.peers,
            timers: &mut self.timers,
        };
        let Some(owned) = self.vips.owned_mut(vip) else {
            return;
        };
        for reaction in input(&mut owned.conflicts, &mut context) {
            self.transitions().react(now, vip, reaction);
        }
    }
}
