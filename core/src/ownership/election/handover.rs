//! Planned moves, make before break: the owner offers a VIP and keeps answering until the target publishes a record.
//!
//! A VIP moves if its owner is no longer a candidate, if another candidate is preferred or has its pods, or to rebalance
//! its pool. Rebalancing happens only on request, and never takes a VIP away from its pods.
//!
//! A failed offer is voided, which takes the VIP back from a target that accepted late. A move that the user requested
//! has no other target to try, so its offer stays open long enough for a busy node. Any offer expires only on a timer,
//! after the driver has read its sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::k8s::node::NodeName;
use crate::ownership::candidates::Candidates;
use crate::ownership::cluster::pod_view::POD_CHANGE;
use crate::ownership::outbox::Outbox;
use crate::ownership::peers::Peers;
use crate::ownership::timers::{Timer, Timers};
use crate::ownership::timing::Timing;
use crate::ownership::vip::Vips;
use crate::ownership::vip::history::History;
use crate::ownership::vip::owned::{Handover, Owned, PendingOffer};
use crate::ownership::wire::message::{Message, OFFERS_PER_MESSAGE, Offer};
use crate::placement::cluster_state::ClusterState;
use crate::placement::rank::Load;
use crate::placement::record::Epoch;
use crate::reason::{MoveReason, Withheld};
use crate::time::Time;

/// Targets to try before releasing the VIP. Each failure costs two epochs, and this many suggest that the owner's view
/// is wrong.
const MAX_TARGETS: usize = 3;
/// How long the offer of a requested move stays open. Membership marks a silent target down sooner.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between a node's rebalancing moves, so that peers learn of each and switches are not flooded.
const REBALANCE_INTERVAL: Duration = Duration::from_millis(500);
/// The time between scans of the owned VIPs while none can move.
const REBALANCE_IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// The work queues for handovers. Each VIP's [`Handover`] is authoritative, and outdated queue entries are skipped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Handovers {
    queued: BTreeSet<IpAddr>,
    offered: BTreeSet<IpAddr>,
    /// See [`Speaker::trust_requested_moves`](crate::speaker::Speaker::trust_requested_moves).
    trusts_requests: bool,
}

/// The owner's next step after a failed offer.
#[derive(Debug)]
pub(crate) enum Recovery {
    /// Void a late acceptance with this epoch. If the VIP must still move, the next target is tried.
    Raise(Epoch),
    /// The owner has no interface for the VIP and may be isolated. Raising its epoch would only force a successor to
    /// raise its own.
    Release(MoveReason),
}

impl Handovers {
    pub(crate) const fn trust_requests(&mut self) {
        self.trusts_requests = true;
    }

    /// Whether the reason for an offer also holds in this node's view.
    pub(crate) fn is_justified(
        &self,
        offer: &Offer,
        from: &NodeName,
        vips: &Vips,
        view: Candidates<'_>,
    ) -> bool {
        match offer.reason {
            MoveReason::Requested if self.trusts_requests => true,
            MoveReason::Preferred => view.priority(offer.vip, view.local()) > view.priority(offer.vip, from),
            MoveReason::Requested => {
                view.preference(offer.vip, view.local()) > view.preference(offer.vip, from)
            }
            MoveReason::Rebalanced => {
                let own = vips.all_owned().len();
                own < view.peers().load(own).of(from)
            }
            _ => true,
        }
    }

    pub(crate) fn offers<'a>(&'a self, vips: &'a Vips) -> impl Iterator<Item = (IpAddr, &'a PendingOffer)> {
        self.offered
            .iter()
            .filter_map(|vip| Some((*vip, vips.owned(*vip)?.offer()?)))
    }

    /// Queues a move or, with `None`, cancels a queued one. A pending offer is not affected.
    pub(crate) fn set_wanted(&mut self, vip: IpAddr, owned: &mut Owned, reason: Option<MoveReason>) {
        if owned.offer().is_none() {
            owned.handover = reason.map_or(Handover::None, Handover::Queued);
            self.queued.extend(reason.map(|_| vip));
        }
    }

    /// Queues a move because this node is not a candidate. It keeps answering on the interfaces that remain.
    pub(crate) fn evacuate(
        &mut self,
        vip: IpAddr,
        owned: &mut Owned,
        cause: Withheld,
        cluster: &ClusterState,
    ) {
        owned
            .interfaces
            .retain(|index| cluster.interfaces.iter().any(|link| link.index == *index));
        let reason = match cause {
            Withheld::InvalidSelector if !owned.interfaces.is_empty() => return,
            Withheld::Draining => MoveReason::Leave,
            Withheld::NodeExcluded | Withheld::NodeDrained => MoveReason::Drain,
            Withheld::NoHolder => MoveReason::Gone,
            _ => MoveReason::Ineligible,
        };
        self.set_wanted(vip, owned, Some(reason));
    }

    /// Empties the queue.
    pub(crate) fn take_queued(&mut self, vips: &mut Vips) -> Vec<(IpAddr, MoveReason)> {
        let take = |vip| {
            let handover = &mut vips.owned_mut(vip)?.handover;
            let Handover::Queued(reason) = *handover else {
                return None;
            };
            *handover = Handover::None;
            Some((vip, reason))
        };
        std::mem::take(&mut self.queued)
            .into_iter()
            .filter_map(take)
            .collect()
    }

    /// The load of each speaker, including the VIPs that are on offer to it.
    pub(crate) fn expected_load(&self, vips: &Vips, peers: &Peers) -> Load {
        let mut load = peers.load(vips.all_owned().len());
        for (_, offer) in self.offers(vips) {
            load.add(&offer.target, 1);
        }
        load
    }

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
        let mut by_target: BTreeMap<NodeName, Vec<Offer>> = BTreeMap::new();
        self.offered.retain(|&vip| {
            let Some(Handover::Offered(pending)) = vips.owned_mut(vip).map(|owned| &mut owned.handover)
            else {
                return false;
            };
            if pending.send_at <= now {
                let timing = timers.timing();
                // A target that is this late is busy, and more copies would add to its backlog.
                let is_late = pending.since + timing.offer <= now;
                pending.send_at = now + if is_late { timing.offer } else { timing.resend };
                let PendingOffer { epoch, reason, .. } = **pending;
                // After a stall, the reason for an expired offer may be gone.
                if now <= pending.deadline {
                    let offers = by_target.entry(pending.target.clone()).or_default();
                    offers.push(Offer { vip, epoch, reason });
                }
            }
            true
        });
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

    /// Queues one VIP if a candidate for it owns at least two fewer than this node.
    pub(crate) fn rebalance(
        &mut self,
        now: Time,
        vips: &mut Vips,
        candidates: Candidates<'_>,
        timers: &mut Timers,
    ) {
        timers.set(Timer::Rebalance, now + REBALANCE_INTERVAL);
        let (cluster, peers, timing) = (candidates.cluster_state(), candidates.peers(), timers.timing());
        let own = vips.all_owned().len();
        let load = peers.load(own);
        // A peer whose records are missing would appear to own nothing.
        if candidates.is_draining()
            || self.offers(vips).next().is_some()
            || peers.awaits_records_until(now, timing).is_some()
            || peers.live().any(|(_, peer)| now < peer.recovered_at())
            || !peers.live_names().any(|node| load.of(node) + 2 <= own)
        {
            return;
        }
        let movable = vips.all_owned().iter().copied().find(|&vip| {
            let (claim, moves) = (cluster.claims.get(&vip), vips.history(vip).map(History::moves));
            claim.is_some_and(|claim| cluster.rebalanced.contains(&claim.pool))
                && moves.is_none_or(|moves| moves.blocked_until(timing) <= now)
                && !candidates.less_loaded(now, vip, &load).is_empty()
        });
        match movable.and_then(|vip| Some((vip, vips.owned_mut(vip)?))) {
            Some((vip, owned)) => self.set_wanted(vip, owned, Some(MoveReason::Rebalanced)),
            None => timers.set(Timer::Rebalance, now + REBALANCE_IDLE_INTERVAL),
        }
    }
}

/// Schedules rebalancing if any pool requests it, and stops it otherwise.
pub(crate) fn schedule_rebalance(now: Time, cluster: &ClusterState, peers: &Peers, timers: &mut Timers) {
    // Staggered, so that speakers do not all pick the same target.
    let position = peers.live_names().filter(|node| *node < peers.local()).count();
    let speakers = peers.live().count() + 1;
    let soon = now + REBALANCE_INTERVAL + REBALANCE_INTERVAL.mul_f64(position as f64 / speakers as f64);
    let at = timers.get(Timer::Rebalance).map_or(soon, |at| at.min(soon));
    timers.set(Timer::Rebalance, (!cluster.rebalanced.is_empty()).then_some(at));
}

/// The best target for a queued move that has not declined it yet.
pub(crate) fn choose_target(
    now: Time,
    (vip, reason): (IpAddr, MoveReason),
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
        nodes.retain(|node| declined.len() < MAX_TARGETS && !declined.contains(*node));
    }
    let priority = |node: &NodeName| candidates.priority(vip, node);
    Some(load.rank_by(vip, &nodes, candidates.local(), priority)?.first)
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

/// Keeps an offer open for longer while it has only one possible target: the requested node, or that of a pod, which may
/// not have seen the pod yet. Otherwise the usual timeout remains, so that an acceptance in flight still counts and the
/// next move does not wait.
pub(crate) fn review_offer(
    now: Time,
    vip: IpAddr,
    offer: &mut PendingOffer,
    candidates: Candidates<'_>,
    timers: &mut Timers,
) {
    let pod = |node| candidates.pods().on(vip, node);
    let (is_wanted, timeout) = match offer.reason {
        MoveReason::Requested => (
            candidates.preference(vip, &offer.target).is_requested,
            REQUEST_TIMEOUT,
        ),
        MoveReason::Preferred => (pod(&offer.target) > pod(candidates.local()), POD_CHANGE),
        _ => return,
    };
    let applies = is_wanted
        && candidates.others(vip).contains(&&offer.target)
        && candidates.local_interfaces(vip).is_ok();
    offer.deadline = match applies {
        true => offer.since + timeout,
        false => offer.deadline.min(now + timers.timing().offer),
    };
    // An expired offer remains while this node recovers from a stall, and its timer would fire in a loop.
    if !offer.is_expired {
        timers.requeue_at(offer.deadline, vip);
    }
}

/// Records that the pending offer was refused or has expired.
pub(crate) fn note_failure(
    now: Time,
    owned: &mut Owned,
    peers: &mut Peers,
    timing: &Timing,
) -> Option<Recovery> {
    let offer = owned.offer()?.clone();
    if owned.interfaces.is_empty() {
        return Some(Recovery::Release(match is_optional(offer.reason) {
            true => MoveReason::Ineligible,
            false => offer.reason,
        }));
    }
    back_off(now, owned, timing);
    if let (MoveReason::Rebalanced, Some(peer)) = (offer.reason, peers.get_mut(&offer.target)) {
        peer.suspend_rebalancing(now + timing.restless);
    }
    owned.declined_by.update(|nodes| nodes.insert(offer.target));
    Some(Recovery::Raise(offer.epoch.next()))
}

/// Delays the next offer to a preferred or requested node, because the pending one is about to be voided.
pub(crate) fn back_off(now: Time, owned: &mut Owned, timing: &Timing) {
    if let Handover::Offered(offer) = &owned.handover {
        owned.hold_down.update(|hold_down| {
            let is_wanted = match offer.reason {
                MoveReason::Requested => hold_down.request() == Some(&offer.target),
                reason => reason == MoveReason::Preferred,
            };
            if is_wanted {
                hold_down.note_declined(now, timing);
            }
        });
    }
}

/// Whether the VIP stays with its owner if no target accepts.
pub(crate) const fn is_optional(reason: MoveReason) -> bool {
    matches!(
        reason,
        MoveReason::Preferred | MoveReason::Requested | MoveReason::Rebalanced
    )
}
