//! Decides when this node takes an orphaned VIP. `waits` has already decided not to wait for its former owner.
//!
//! A node's *load* is the number of VIPs that it owns.
//!
//! There is no vote. Every speaker ranks the candidates in the same way, which gives each its slot. The first slot
//! begins at once, and each later one 50 ms after the previous one ([`Timing::slot`]). A candidate takes the VIP if it
//! is still an orphan when the candidate's slot begins. The type `Turn` holds this node's slot and its timing.
//!
//! For example, n1 fails while it owns a VIP at epoch 4, and the ranking is n3, n2. n3 takes the VIP at epoch 5, and its
//! record cancels n2's takeover. If n3 has failed too, n2 takes the VIP after 50 ms.
//!
//! An orphan passes through [`mark_orphan`], [`Takeovers::rank`], [`turn_at`] and [`next_term`], in that order.
//!
//! [Glossary](crate::glossary): digest, epoch, isolated, orphan, ownership record, slot.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::isolation::{DEMOTED_SUCCESSOR_SLOT, Isolation, PreviousOwnership, REDISCOVERY_DELAY};
use crate::k8s::node::NodeName;
use crate::k8s::service::TrafficPolicy;
use crate::ownership::candidates::{Candidates, Ranker};
use crate::ownership::peers::Peers;
use crate::ownership::timers::Timers;
use crate::ownership::timing::Timing;
use crate::ownership::vip::history::{History, Loss};
use crate::ownership::vip::owned::Term;
use crate::ownership::vip::{Orphan, Role, Turn, Vips};
use crate::ownership::wire::message::Stage;
use crate::placement::cluster_state::ClaimInfo;
use crate::placement::rank::{Load, Rank};
use crate::placement::record::{Epoch, LAST_SLOT, Record};
use crate::reason::MoveReason;
use crate::time::Time;

/// The longest time that a new VIP waits for a slow list of the pods. Once a node without the pod has taken the VIP, its
/// connections keep it there.
const SLOW_LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// The work queues for orphans.
#[derive(Clone, Debug, Default)]
pub(crate) struct Takeovers {
    /// The orphans that need a ranking.
    unranked: BTreeSet<IpAddr>,
    /// The orphans that this node may take now, because its slot has begun.
    due: BTreeSet<IpAddr>,
    /// The candidates have changed, so every orphan must be ranked again.
    is_ranking_stale: bool,
    /// The VIPs that any speaker took recently, and when this node learned of it. See `batch_and_initial_load`.
    recent: BTreeMap<IpAddr, Time>,
}

impl Takeovers {
    /// The orphans that this node may take now, because its slot has begun.
    pub(crate) const fn due(&self) -> &BTreeSet<IpAddr> {
        &self.due
    }

    pub(crate) const fn invalidate_ranking(&mut self) {
        self.is_ranking_stale = true;
    }

    pub(crate) fn note_taken(&mut self, now: Time, vip: IpAddr) {
        self.recent.insert(vip, now);
    }

    pub(crate) fn forget_taken(&mut self, vip: IpAddr) {
        self.recent.remove(&vip);
    }

    pub(crate) fn expire_recent(&mut self, now: Time, timing: &Timing) {
        self.recent.retain(|_, at| now < *at + timing.takeover_window());
    }

    #[cfg(test)]
    pub(crate) fn recent_len(&self) -> usize {
        self.recent.len()
    }

    /// Schedules the takeover of an orphan for `turn_at`, the start of this node's slot. With `None`, queues the
    /// orphan for ranking instead.
    pub(crate) fn enqueue(&mut self, now: Time, vip: IpAddr, turn_at: Option<Time>, timers: &mut Timers) {
        match turn_at {
            None => {
                self.unranked.insert(vip);
            }
            Some(at) if at <= now => {
                self.due.insert(vip);
            }
            Some(at) => timers.requeue_at(at, vip),
        }
    }

    pub(crate) fn dequeue_due(&mut self, vip: IpAddr) {
        self.due.remove(&vip);
    }

    /// Ends the takeover of a VIP that is no longer an orphan.
    pub(crate) fn cancel(&mut self, vip: IpAddr, vips: &mut Vips) {
        self.unranked.remove(&vip);
        self.due.remove(&vip);
        if vips.all_orphans().contains(&vip) {
            vips.set_role(vip, Role::Idle);
        }
    }

    /// Ranks the queued orphans in address order. Each adds to its first candidate's load before the next is ranked,
    /// which spreads a failed node's VIPs evenly.
    pub(crate) fn rank(
        &mut self,
        now: Time,
        vips: &mut Vips,
        candidates: Candidates<'_>,
        isolation: &Isolation,
        timers: &mut Timers,
    ) {
        if self.is_ranking_stale {
            self.is_ranking_stale = false;
            self.unranked.extend(vips.all_orphans());
        }
        if self.unranked.is_empty() {
            return;
        }
        self.expire_recent(now, timers.timing());
        let (batch, mut load) = self.batch_and_initial_load(vips, candidates.peers());
        let mut ranker = Ranker::new(now, candidates);
        for vip in batch {
            if self.can_rank(now, vip, vips, candidates, timers.timing()) {
                self.unranked.remove(&vip);
                let rank = ranker.rank(vip, &load);
                let delay = delay_per_slot(vip, rank.as_ref(), vips, candidates, timers.timing());
                if let Some(orphan) = vips.orphan_mut(vip) {
                    let had_turn = orphan.turn.is_some();
                    assign_turn(now, orphan, rank, delay);
                    if isolation.is_suspected() {
                        adjust_for_isolation(now, orphan, had_turn);
                    }
                }
                if let Some(at) = turn_at(vip, vips, candidates, timers.timing()) {
                    self.enqueue(now, vip, Some(at), timers);
                }
            }
            // Count an orphan toward its first candidate, and a VIP that was already taken toward its new owner.
            let expected_owner = vips.orphan(vip).and_then(|orphan| orphan.first.as_ref());
            if let Some(node) = expected_owner.or_else(|| owner(vip, vips)) {
                load.add(node, 1);
            }
        }
    }

    /// The VIPs that a ranking goes through, and each node's load without them.
    ///
    /// All speakers must get the same ranking, although a faster peer may have taken some of a failed node's VIPs
    /// already. The batch therefore includes those VIPs, and the load is rewound to before they moved.
    ///
    /// For example, n1 fails with the VIPs A and B, and n2 has already taken B. When n2 ranked A, B was not yet part
    /// of its load. To get the same result for A, this speaker also leaves B out of n2's load until A is ranked.
    ///
    /// Recent moves from other former owners are not rewound, because speakers disagree on when they happened.
    fn batch_and_initial_load(&self, vips: &Vips, peers: &Peers) -> (BTreeSet<IpAddr>, Load) {
        let mut batch = vips.all_orphans().clone();
        let mut load = peers.load(vips.all_owned().len());
        let former_owners: BTreeSet<_> = batch.iter().map(|vip| former_owner(*vip, vips)).collect();
        for &vip in self.recent.keys() {
            if former_owners.contains(&former_owner(vip, vips))
                && let Some(owner) = owner(vip, vips)
            {
                load.remove(owner);
                batch.insert(vip);
            }
        }
        (batch, load)
    }

    /// Whether a VIP is an orphan that needs a ranking, and lacks no input for it.
    fn can_rank(
        &self,
        now: Time,
        vip: IpAddr,
        vips: &Vips,
        candidates: Candidates<'_>,
        timing: &Timing,
    ) -> bool {
        if !self.unranked.contains(&vip) {
            return false;
        }
        let Some(orphan) = vips.orphan(vip) else {
            return false;
        };
        // Only the first ranking waits for missing records or EndpointSlices.
        let has_waited_enough = orphan.since + input_timeout(vip, vips, candidates, timing) <= now;
        if orphan.turn.is_some() || has_waited_enough {
            return true;
        }
        !awaits_record(vip, orphan, vips, candidates.peers()) && !awaits_endpoints(vip, vips, candidates)
    }
}

/// Makes a VIP an orphan. If its ranking has to wait for input, requeues it for the end of that wait.
pub(crate) fn mark_orphan(
    now: Time,
    vip: IpAddr,
    vips: &mut Vips,
    candidates: Candidates<'_>,
    timers: &mut Timers,
) {
    let awaits_record = may_lack_record(vip, vips);
    if awaits_record || awaits_endpoints(vip, vips, candidates) {
        timers.requeue_at(now + input_timeout(vip, vips, candidates, timers.timing()), vip);
    }
    let orphan = Orphan {
        since: now,
        lost_epoch: last_loss(vip, vips).map(|loss| loss.epoch),
        awaits_record,
        first: None,
        turn: None,
    };
    vips.set_role(vip, Role::Orphan(Box::new(orphan)));
}

/// How long the ranking waits for a missing input: 1 s, unless the VIP has no clients yet and the list of pods is slow.
fn input_timeout(vip: IpAddr, vips: &Vips, candidates: Candidates<'_>, timing: &Timing) -> Duration {
    if !candidates.is_listing_pods() || candidates.has_failing_watch() {
        return timing.sync;
    }
    match candidates.cluster_state().claims.get(&vip) {
        Some(claim) if was_never_owned(vip, claim, vips) => SLOW_LIST_TIMEOUT,
        _ => timing.sync,
    }
}

/// Whether the VIP may only seem to be an orphan. For example, n1 gives it up to n2, and this node hears from n1
/// before n2's record arrives. A takeover at that moment would take the VIP from a working owner.
pub(crate) fn may_lack_record(vip: IpAddr, vips: &Vips) -> bool {
    last_loss(vip, vips).is_some_and(|loss| loss.may_be_superseded)
}

/// Whether this node has learned of a later owner since the VIP became an orphan, but lacks that owner's record.
pub(crate) fn has_missed_owner(vip: IpAddr, vips: &Vips) -> bool {
    let (Some(orphan), Some(loss)) = (vips.orphan(vip), last_loss(vip, vips)) else {
        return false;
    };
    loss.may_be_superseded && orphan.lost_epoch < Some(loss.epoch)
}

/// Whether the ranking must still wait for the record of a possible new owner (see `may_lack_record`).
fn awaits_record(vip: IpAddr, orphan: &Orphan, vips: &Vips, peers: &Peers) -> bool {
    if !orphan.awaits_record {
        return false;
    }
    // A peer gave the VIP up to a winner that it did not name. The winner may be a speaker that this node has yet to
    // discover, so asking the known peers cannot rule it out.
    if former_owner(vip, vips).is_none() {
        return true;
    }
    // A missing record shows up in a peer's periodic digest, so wait for a fresh digest from every peer.
    !peers.all_sent_digest_after(orphan.since)
}

/// Whether EndpointSlices that affect the ranking are about to arrive.
fn awaits_endpoints(vip: IpAddr, vips: &Vips, candidates: Candidates<'_>) -> bool {
    let Some(claim) = candidates.cluster_state().claims.get(&vip) else {
        return false;
    };
    awaits_pod_list(vip, vips, candidates) || awaits_first_slice(vip, claim, vips, candidates)
}

/// Whether to wait for this speaker's initial list of pods, because the ranking prefers nodes with a pod.
fn awaits_pod_list(vip: IpAddr, vips: &Vips, candidates: Candidates<'_>) -> bool {
    candidates.is_listing_pods() && !is_urgent(vip, vips, candidates)
}

/// Whether a takeover ends an outage, and so must not wait for a better placement. That holds in a failover, and if the
/// claim's status still names this node, because its peers then leave the VIP to it.
fn is_urgent(vip: IpAddr, vips: &Vips, candidates: Candidates<'_>) -> bool {
    let claim = candidates.cluster_state().claims.get(&vip);
    let was_own = claim.is_some_and(|claim| claim.status_owner.as_ref() == Some(candidates.local()));
    was_own || last_loss(vip, vips).is_some()
}

/// A new VIP with policy Local waits for its first EndpointSlice. Kubernetes creates one for every Service with a
/// selector, even if no pod matches.
fn awaits_first_slice(vip: IpAddr, claim: &ClaimInfo, vips: &Vips, candidates: Candidates<'_>) -> bool {
    if !was_never_owned(vip, claim, vips) {
        return false;
    }
    let cluster = candidates.cluster_state();
    claim.holders.iter().any(|holder| {
        holder.traffic_policy == TrafficPolicy::Local && cluster.hosts_of(&holder.service, vip).is_none()
    })
}

/// The time from the start of one slot to the start of the next.
///
/// It is at least 1 s if the VIP never had an owner, and the user has requested the node that ranks first. In a
/// migration, that node has the previous load balancer's connections, so it gets more time to take the VIP.
fn delay_per_slot(
    vip: IpAddr,
    rank: Option<&Rank>,
    vips: &Vips,
    candidates: Candidates<'_>,
    timing: &Timing,
) -> Duration {
    let usual = timing.delay_per_slot(vips.all_orphans().len());
    if let Some(rank) = rank
        && let Some(claim) = candidates.cluster_state().claims.get(&vip)
        && claim.move_to.as_ref() == Some(&rank.first)
        && was_never_owned(vip, claim, vips)
    {
        return usual.max(timing.sync);
    }
    usual
}

/// Stores this node's slot and the first candidate. Ranking an orphan again can change the slot, but does not restart
/// the clock.
fn assign_turn(now: Time, orphan: &mut Orphan, rank: Option<Rank>, delay: Duration) {
    let old = orphan.turn;
    orphan.turn = rank.as_ref().and_then(|rank| rank.place).map(|place| Turn {
        slot: u8::try_from(place).unwrap_or(LAST_SLOT).min(LAST_SLOT),
        since: old.map_or(now, |old| old.since),
        // The delay grows with the number of orphans, because a peer that takes many reports them late. It must not
        // shrink as they are taken, because that peer is still busy with the rest.
        delay_per_slot: old.map_or(delay, |old| old.delay_per_slot.max(delay)),
    });
    orphan.first = rank.map(|rank| rank.first);
    orphan.awaits_record = false;
}

/// Times the takeover of a node that hears no peer. If its switch port is blocked, an announcement is harmless until the
/// port opens. It then draws clients away from a working owner.
fn adjust_for_isolation(now: Time, orphan: &mut Orphan, had_turn: bool) {
    let Some(turn) = &mut orphan.turn else {
        return;
    };
    // The earlier candidates are silent too, and the port could open during their slots.
    turn.delay_per_slot = Duration::ZERO;
    // This node has only now become a candidate. The cause may be news from the API server, through the opened port.
    if !had_turn && orphan.since + REDISCOVERY_DELAY < now {
        turn.since = now + REDISCOVERY_DELAY;
    }
}

/// When this node may take an orphan; `None` unless it is ranked as a candidate.
///
/// The slots count from the ranking, or from up to 1 s later while the first candidate is busy.
pub(crate) fn turn_at(vip: IpAddr, vips: &Vips, candidates: Candidates<'_>, timing: &Timing) -> Option<Time> {
    let orphan = vips.orphan(vip)?;
    let turn = orphan.turn?;
    let latest_start = turn.since + timing.sync;
    let first_peer = orphan
        .first
        .as_ref()
        .and_then(|first| candidates.peers().get(first));
    let start = match first_peer {
        // This node is the first candidate.
        None => turn.since,
        // In a cold start, a speaker that is still syncing should get its share of the VIPs.
        Some(peer) if peer.profile_in(Stage::Syncing).is_some() && !is_urgent(vip, vips, candidates) => {
            latest_start
        }
        // A peer that has just taken another VIP, or become ready, will probably get to this one.
        Some(peer) => peer
            .progress_at()
            .unwrap_or(turn.since)
            .clamp(turn.since, latest_start),
    };
    Some(start + turn.delay_per_slot * u32::from(turn.slot))
}

/// The epoch, reason and former owner with which this node takes an orphan. The epoch is one above all that it knows
/// from gossip and the claim's status.
pub(crate) fn next_term(vip: IpAddr, claim: &ClaimInfo, vips: &Vips, peers: &Peers) -> Option<Term> {
    let orphan = vips.orphan(vip)?;
    let turn = orphan.turn?;
    let highest = vips.highest_epoch(vip).max(Epoch(claim.status_epoch));
    // Name the former owner from gossip if possible, and otherwise from the claim's status.
    let (from, mut reason) = match last_loss(vip, vips) {
        Some(loss) if explains_takeover(loss, highest) => (loss.node.clone(), loss.reason),
        _ if claim.status_owner.is_some() => (claim.status_owner.clone(), MoveReason::NodeDown),
        _ => (None, MoveReason::Unowned),
    };
    // Do not report `NodeDown` for a node that is live. Its speaker has only restarted, or it released the VIP when
    // the claim was deleted.
    if reason == MoveReason::NodeDown && from.as_ref().is_some_and(|node| peers.is_live(node)) {
        reason = MoveReason::Unowned;
    }
    Some(Term {
        epoch: highest.next(),
        slot: turn.slot,
        reason,
        from,
    })
}

/// Whether the last known loss is the reason to report for a takeover.
fn explains_takeover(loss: &Loss, highest: Epoch) -> bool {
    match loss.reason {
        MoveReason::NodeDown => true,
        // The loss belongs to an earlier claim of the address.
        MoveReason::Gone => false,
        // A release explains the takeover only if there has been no owner since.
        _ => loss.epoch >= highest,
    }
}

/// The state to remember before a takeover, so that the takeover can be undone.
///
/// An isolated node believes that all its peers have failed, and takes their VIPs at higher epochs. On reconnecting, it
/// would win against owners that never stopped serving. It therefore goes back to the epoch that is saved here (see
/// `isolation`).
pub(crate) fn previous_ownership(
    vip: IpAddr,
    claim: &ClaimInfo,
    vips: &Vips,
    peers: &Peers,
) -> PreviousOwnership {
    // The status is only a fallback, because a higher epoch there may come from another isolated node.
    let epoch = match vips.highest_epoch(vip) {
        Epoch::NONE => Epoch(claim.status_epoch),
        gossiped => gossiped,
    };
    PreviousOwnership {
        epoch,
        was_own: former_owner(vip, vips) == Some(peers.local()),
    }
}

/// Whether to leave an orphan alone just after this node's isolation has ended. The former owner may have served all
/// along, and its gossip may simply not have arrived yet.
pub(crate) fn awaits_former_owner(vip: IpAddr, vips: &Vips, peers: &Peers, isolation: &Isolation) -> bool {
    former_owner(vip, vips).is_some_and(|node| !peers.is_live(node) && isolation.awaits(node))
}

/// Whether a peer's record must not stop a failover. The peer has just returned from an isolation, so the clients use
/// the former owner. The peer is waiting to hear that owner, which this node has seen fail.
pub(crate) fn ignores_record(
    now: Time,
    record: &Record,
    vip: IpAddr,
    vips: &Vips,
    peers: &Peers,
    isolation: &Isolation,
) -> bool {
    let (Some(loss), Some(peer)) = (last_loss(vip, vips), peers.get(&record.node)) else {
        return false;
    };
    if !loss
        .node
        .as_ref()
        .is_some_and(|node| isolation.has_seen_fail(node))
    {
        return false;
    }
    // A later epoch shows that the failover is complete, and that the successor has demoted its record only afterwards.
    let took_it_alone = record.slot == DEMOTED_SUCCESSOR_SLOT && vips.highest_epoch(vip) <= loss.epoch;
    let was_replaced = record.epoch < loss.epoch && now < peer.recovered_at();
    took_it_alone || was_replaced
}

fn was_never_owned(vip: IpAddr, claim: &ClaimInfo, vips: &Vips) -> bool {
    claim.status_epoch == 0 && vips.highest_epoch(vip) == Epoch::NONE
}

fn former_owner(vip: IpAddr, vips: &Vips) -> Option<&NodeName> {
    last_loss(vip, vips).and_then(|loss| loss.node.as_ref())
}

fn owner(vip: IpAddr, vips: &Vips) -> Option<&NodeName> {
    let record = vips.history(vip).and_then(History::owner)?;
    Some(&record.node)
}

/// How the VIP last lost an owner, by failure or release. `None` if this speaker has seen no such loss.
fn last_loss(vip: IpAddr, vips: &Vips) -> Option<&Loss> {
    vips.history(vip).and_then(History::last_loss)
}

#[cfg(test)]
mod tests;
