//! Moves a VIP between two live nodes without a gap: the owner offers it, and keeps answering until the *target*
//! publishes its own record.
//!
//! A *record* is a node's gossiped statement that it owns a VIP. Of two records, the one with the higher *epoch* wins.
//!
//! For example, n1 owns a VIP at epoch 4 and is drained. It offers the VIP to n2 at epoch 5. n2 starts answering and
//! publishes its record, and n1 stops when that arrives. If n2 refuses, or is silent for 150 ms, n1 *voids* the offer: it
//! raises its own epoch to 6, which beats a late acceptance. Then it tries n3.
//!
//! A move is *necessary* if the owner is no longer a candidate, and `gain` agrees ([`Handovers::evacuate`]). If no target
//! accepts, the VIP is released.
//!
//! The moves that `waits::owned` and `rebalance` ask for are *optional*: if no target accepts, the VIP stays.
//!
//! The owner's steps are [`Handovers::set_wanted`], [`choose_target`], [`Handovers::start`], [`Handovers::send_offers`]
//! and possibly [`note_failure`]. The target's only step is [`Handovers::answer`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::k8s::node::NodeName;
use crate::ownership::candidates::{Candidates, Disqualification};
use crate::ownership::cluster::pod_view::POD_CHANGE;
use crate::ownership::outbox::Outbox;
use crate::ownership::peers::Peers;
use crate::ownership::timers::{Timer, Timers};
use crate::ownership::timing::Timing;
use crate::ownership::vip::Vips;
use crate::ownership::vip::owned::{Handover, Owned, PendingOffer};
use crate::ownership::wire::message::{Message, OFFERS_PER_MESSAGE, Offer};
use crate::placement::rank::Load;
use crate::placement::record::{Epoch, Record};
use crate::reason::{MoveReason, Withheld};
use crate::time::Time;

/// How many targets a necessary move tries before the VIP is released. Each failure costs two epochs, and three
/// failures suggest that the owner's view is wrong.
const MAX_TARGETS: usize = 3;
/// How long the offer of a requested move stays open. Membership marks a silent target down sooner.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The work queues for handovers. Each VIP's [`Handover`] is authoritative, and outdated queue entries are skipped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Handovers {
    /// The VIPs that need a target.
    queued: BTreeSet<IpAddr>,
    /// The VIPs with a pending offer.
    offered: BTreeSet<IpAddr>,
    /// A target normally accepts a move that the user requested only once it has seen the request itself. If this is
    /// set, the owner's offer is enough.
    trusts_requests: bool,
}

/// The owner's next step after a failed offer.
#[derive(Debug)]
pub(crate) enum Recovery {
    /// Void a late acceptance with this epoch. If the VIP must still move, the next target is tried.
    Raise(Epoch),
    /// Release the VIP, because the owner has no interface for it and may be isolated. A peer may have taken the VIP
    /// already. Voiding the offer would only force that peer to raise its epoch too.
    Release(MoveReason),
}

/// A target's response to an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// Take the VIP if this node is a candidate, and refuse otherwise.
    AcceptIfCandidate,
    Refuse,
    /// Send nothing. This node's view may catch up while the owner retransmits the offer.
    Ignore,
}

impl Handovers {
    pub(crate) const fn trust_requests(&mut self) {
        self.trusts_requests = true;
    }

    /// Decides how this node responds to a peer's offer. `winner` is the VIP's winning record.
    pub(crate) fn answer(
        &self,
        offer: &Offer,
        from: &NodeName,
        winner: Option<&Record>,
        vips: &Vips,
        candidates: Candidates<'_>,
    ) -> Answer {
        let has_accepted = vips
            .owned(offer.vip)
            .is_some_and(|owned| owned.term.epoch == offer.epoch);
        if has_accepted {
            return Answer::Ignore;
        }
        // An offer that was delayed by a partition can arrive after a third node has taken over.
        if winner.is_some_and(|winner| winner.node != *from && winner.node != *candidates.local()) {
            return Answer::Ignore;
        }
        if !self.is_justified(offer, from, vips, candidates) {
            return Answer::Ignore;
        }
        let is_superseded = offer.epoch <= vips.highest_epoch(offer.vip);
        // A speaker does not know the current owners while it starts or recovers from a stall.
        if is_superseded || !candidates.knows_owners() {
            return Answer::Refuse;
        }
        Answer::AcceptIfCandidate
    }

    /// Whether the reason for an optional move also holds in this node's view. A necessary move is always justified.
    fn is_justified(&self, offer: &Offer, from: &NodeName, vips: &Vips, candidates: Candidates<'_>) -> bool {
        let vip = offer.vip;
        let local = candidates.local();
        // `preference` ranks nodes by the user's settings alone. `priority` also breaks ties by their pods.
        match offer.reason {
            MoveReason::Requested if self.trusts_requests => true,
            MoveReason::Requested => candidates.preference(vip, local) > candidates.preference(vip, from),
            MoveReason::Preferred => candidates.priority(vip, local) > candidates.priority(vip, from),
            MoveReason::Rebalanced => {
                let own_load = vips.all_owned().len();
                let owner_load = candidates.peers().load(own_load).of(from);
                own_load < owner_load
            }
            _ => true,
        }
    }

    /// This node's pending offers.
    pub(crate) fn offers<'a>(&'a self, vips: &'a Vips) -> impl Iterator<Item = (IpAddr, &'a PendingOffer)> {
        self.offered.iter().filter_map(|&vip| {
            let offer = vips.owned(vip).and_then(Owned::offer)?;
            Some((vip, offer))
        })
    }

    /// The VIPs that are on offer to a node.
    pub(crate) fn offered_to(&self, node: &NodeName, vips: &Vips) -> Vec<IpAddr> {
        self.offers(vips)
            .filter(|(_, offer)| offer.target == *node)
            .map(|(vip, _)| vip)
            .collect()
    }

    /// Queues a move or, with `None`, cancels a queued one. A pending offer is not affected.
    pub(crate) fn set_wanted(&mut self, vip: IpAddr, owned: &mut Owned, reason: Option<MoveReason>) {
        if owned.offer().is_some() {
            return;
        }
        match reason {
            Some(reason) => {
                owned.handover = Handover::Queued(reason);
                self.queued.insert(vip);
            }
            None => owned.handover = Handover::None,
        }
    }

    /// Queues a move because this node is not a candidate. It keeps answering on the interfaces that remain.
    pub(crate) fn evacuate(&mut self, vip: IpAddr, owned: &mut Owned, cause: Disqualification) {
        use Disqualification::{Ineligible, LessFit};

        let reason = match cause {
            // An invalid selector rules out every node, so the owner keeps the VIP while it can answer.
            Ineligible(Withheld::InvalidSelector) if !owned.interfaces.is_empty() => return,
            Ineligible(Withheld::Draining) => MoveReason::Leave,
            Ineligible(Withheld::NodeExcluded | Withheld::NodeDrained) => MoveReason::Drain,
            Ineligible(Withheld::NoHolder) => MoveReason::Gone,
            Ineligible(_) | LessFit(_) => MoveReason::Ineligible,
        };
        self.set_wanted(vip, owned, Some(reason));
    }

    /// Empties the queue, and returns the moves that are still wanted.
    pub(crate) fn take_queued(&mut self, vips: &mut Vips) -> Vec<(IpAddr, MoveReason)> {
        let mut wanted = Vec::new();
        for vip in std::mem::take(&mut self.queued) {
            if let Some(owned) = vips.owned_mut(vip)
                && let Handover::Queued(reason) = owned.handover
            {
                owned.handover = Handover::None;
                wanted.push((vip, reason));
            }
        }
        wanted
    }

    /// The load of each speaker, including the VIPs that are on offer to it.
    pub(crate) fn expected_load(&self, vips: &Vips, peers: &Peers) -> Load {
        let mut load = peers.load(vips.all_owned().len());
        for (_, offer) in self.offers(vips) {
            load.add(&offer.target, 1);
        }
        load
    }

    /// Makes an offer pending. The next [`Self::send_offers`] sends it.
    pub(crate) fn start(&mut self, vip: IpAddr, owned: &mut Owned, offer: PendingOffer, timers: &mut Timers) {
        timers.requeue_at(offer.deadline, vip);
        owned.handover = Handover::Offered(Box::new(offer));
        self.offered.insert(vip);
    }

    /// Sends the offers that are new or due for retransmission.
    pub(crate) fn send_offers(
        &mut self,
        now: Time,
        vips: &mut Vips,
        timers: &mut Timers,
        outbox: &mut Outbox,
    ) {
        self.offered
            .retain(|vip| vips.owned(*vip).and_then(Owned::offer).is_some());
        let mut by_target: BTreeMap<NodeName, Vec<Offer>> = BTreeMap::new();
        for &vip in &self.offered {
            if let Some(owned) = vips.owned_mut(vip)
                && let Handover::Offered(pending) = &mut owned.handover
                && pending.send_at <= now
            {
                pending.send_at = now + resend_interval(now, pending, timers.timing());
                // After a stall, an offer can be overdue. It is not sent, because its reason may be gone.
                if now <= pending.deadline {
                    let offer = Offer {
                        vip,
                        epoch: pending.epoch,
                        reason: pending.reason,
                    };
                    by_target.entry(pending.target.clone()).or_default().push(offer);
                }
            }
        }
        timers.set(
            Timer::Offers,
            self.offers(vips).map(|(_, offer)| offer.send_at).min(),
        );
        for (target, offers) in by_target {
            for chunk in offers.chunks(OFFERS_PER_MESSAGE) {
                outbox.send(&target, Message::Offers(chunk.to_vec()));
            }
        }
    }
}

/// The time until an offer is sent again: 15 ms, and 150 ms once the usual timeout has passed. A target that is so late
/// is busy, and more copies would add to its backlog.
fn resend_interval(now: Time, offer: &PendingOffer, timing: &Timing) -> Duration {
    if now < offer.since + timing.offer {
        timing.resend
    } else {
        timing.offer
    }
}

/// The best target for a queued move that has not declined it yet.
pub(crate) fn choose_target(
    now: Time,
    vip: IpAddr,
    reason: MoveReason,
    owned: &Owned,
    load: &Load,
    candidates: Candidates<'_>,
) -> Option<NodeName> {
    let mut nodes = match reason {
        MoveReason::Preferred | MoveReason::Requested => candidates.preferred(vip),
        MoveReason::Rebalanced => candidates.less_loaded(now, vip, load),
        _ => candidates.others(vip),
    };
    if let Some(declined) = owned.declined_by.get() {
        if declined.len() >= MAX_TARGETS {
            return None;
        }
        nodes.retain(|node| !declined.contains(*node));
    }
    let priority = |node: &NodeName| candidates.priority(vip, node);
    let rank = load.rank_by(vip, &nodes, candidates.local(), priority)?;
    Some(rank.first)
}

/// A new offer, which is due to be sent. [`review_offer`] may extend its deadline.
pub(crate) fn new_offer(
    now: Time,
    target: NodeName,
    reason: MoveReason,
    owned: &Owned,
    timing: &Timing,
) -> PendingOffer {
    PendingOffer {
        target,
        epoch: owned.term.epoch.next(),
        reason,
        since: now,
        send_at: now,
        deadline: now + timing.offer,
        is_expired: false,
    }
}

/// Updates the deadline of an offer to a requested or preferred node. Other offers always expire after 150 ms.
pub(crate) fn review_offer(
    now: Time,
    vip: IpAddr,
    offer: &mut PendingOffer,
    candidates: Candidates<'_>,
    timers: &mut Timers,
) {
    if !matches!(offer.reason, MoveReason::Requested | MoveReason::Preferred) {
        return;
    }
    offer.deadline = match extended_timeout(vip, offer, candidates) {
        Some(timeout) => offer.since + timeout,
        // There is no reason, or no longer one, to wait for long. Leave at most 150 ms: enough for an acceptance that
        // is in flight, without holding up the next move.
        None => offer.deadline.min(now + timers.timing().offer),
    };
    // Wake up at the deadline, unless the offer has expired. An expired offer stays pending while this node recovers
    // from a stall. A timer for its past deadline would fire at once, in an endless loop.
    if !offer.is_expired {
        timers.requeue_at(offer.deadline, vip);
    }
}

/// A longer timeout for an offer whose purpose is to reach this particular target. A node that the user requested gets
/// 10 s, because it may be busy. A node with a better pod gets 1 s, because it may not have seen the pod yet. `None`
/// unless the owner and the target are both still candidates.
fn extended_timeout(vip: IpAddr, offer: &PendingOffer, candidates: Candidates<'_>) -> Option<Duration> {
    let pod_on = |node| candidates.pods().on(vip, node);
    let timeout = match offer.reason {
        MoveReason::Requested if candidates.preference(vip, &offer.target).is_requested => REQUEST_TIMEOUT,
        MoveReason::Preferred if pod_on(&offer.target) > pod_on(candidates.local()) => POD_CHANGE,
        _ => return None,
    };
    // The target is no longer a candidate.
    if !candidates.others(vip).contains(&&offer.target) {
        return None;
    }
    // This node is no longer a candidate, so the VIP must move soon, to any target.
    if candidates.local_interfaces(vip).is_err() {
        return None;
    }
    Some(timeout)
}

/// Whether an offer stays open although its target has refused it, because there is no other target to try. A target
/// refuses while it recovers from a stall, and then accepts a later copy.
pub(crate) fn survives_refusal(offer: &PendingOffer, timing: &Timing) -> bool {
    let is_extended = offer.deadline > offer.since + timing.offer;
    offer.reason == MoveReason::Requested || is_extended
}

/// Whether an offer has expired, or its target is down.
pub(crate) fn has_failed(offer: &PendingOffer, peers: &Peers) -> bool {
    offer.is_expired || !peers.is_live(&offer.target)
}

/// Records that the pending offer was refused or has failed. Returns the next step, or `None` without a pending offer.
pub(crate) fn note_failure(
    now: Time,
    owned: &mut Owned,
    peers: &mut Peers,
    timing: &Timing,
) -> Option<Recovery> {
    let offer = owned.offer()?.clone();
    if owned.interfaces.is_empty() {
        // This node has lost its interfaces, so even a move that began as optional is now necessary.
        let reason = if is_optional(offer.reason) {
            MoveReason::Ineligible
        } else {
            offer.reason
        };
        return Some(Recovery::Release(reason));
    }
    back_off(now, owned, timing);
    if offer.reason == MoveReason::Rebalanced
        && let Some(peer) = peers.get_mut(&offer.target)
    {
        // Offer this peer no more VIPs for rebalancing for a while.
        peer.suspend_rebalancing(now + timing.move_memory());
    }
    owned.declined_by.update(|nodes| nodes.insert(offer.target));
    Some(Recovery::Raise(offer.epoch.next()))
}

/// Delays the next offer to a preferred or requested node. Call it before the pending offer is voided. The reason for
/// the move remains, so the owner would otherwise repeat the offer at once.
pub(crate) fn back_off(now: Time, owned: &mut Owned, timing: &Timing) {
    let Handover::Offered(offer) = &owned.handover else {
        return;
    };
    owned.hold_down.update(|hold_down| {
        let would_be_repeated = match offer.reason {
            // The user may have requested another node since, and that move should not wait.
            MoveReason::Requested => hold_down.request() == Some(&offer.target),
            MoveReason::Preferred => true,
            _ => false,
        };
        if would_be_repeated {
            hold_down.note_declined(now, timing);
        }
    });
}

/// Whether the VIP stays with its owner if no target accepts.
pub(crate) const fn is_optional(reason: MoveReason) -> bool {
    matches!(
        reason,
        MoveReason::Preferred | MoveReason::Requested | MoveReason::Rebalanced
    )
}

#[cfg(test)]
mod tests;
