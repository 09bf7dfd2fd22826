//! Evens out the number of VIPs per node, for the pools in which the user has asked for that.
//!
//! An owner moves one VIP at a time, to a candidate that owns at least two fewer and ranks no lower. So a VIP never
//! leaves its pods or a preferred node. For example, if n1 owns five VIPs and n2 none, n1 hands over two, 500 ms apart.

use std::net::IpAddr;
use std::time::Duration;

use super::handover::Handovers;
use crate::ownership::candidates::{Candidates, MIN_IMBALANCE};
use crate::ownership::peers::Peers;
use crate::ownership::timers::{Timer, Timers};
use crate::ownership::timing::Timing;
use crate::ownership::vip::Vips;
use crate::placement::cluster_state::ClusterState;
use crate::placement::rank::Load;
use crate::reason::MoveReason;
use crate::time::Time;

/// The time between a node's rebalancing moves, so that peers learn of each and switches are not flooded.
const INTERVAL: Duration = Duration::from_millis(500);
/// The time between scans of the owned VIPs while none can move.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Schedules [`move_one`] if any pool requests rebalancing, and stops its timer otherwise.
pub(crate) fn schedule(now: Time, cluster: &ClusterState, peers: &Peers, timers: &mut Timers) {
    if cluster.rebalanced.is_empty() {
        timers.set(Timer::Rebalance, None);
        return;
    }
    // Each speaker gets its own slot in the interval, in name order, so that they do not all pick the same target.
    let position = peers.live_names().filter(|node| *node < peers.local()).count();
    let speakers = peers.live().count() + 1;
    let soon = now + INTERVAL + INTERVAL.mul_f64(position as f64 / speakers as f64);
    let at = timers.get(Timer::Rebalance).map_or(soon, |at| at.min(soon));
    timers.set(Timer::Rebalance, at);
}

/// Queues the handover of the first owned VIP that can move to a less loaded peer, and schedules the next call.
pub(crate) fn move_one(
    now: Time,
    handovers: &mut Handovers,
    vips: &mut Vips,
    candidates: Candidates<'_>,
    timers: &mut Timers,
) {
    timers.set(Timer::Rebalance, now + INTERVAL);
    let peers = candidates.peers();
    let timing = timers.timing();
    let has_pending_offer = handovers.offers(vips).next().is_some();
    if candidates.is_exiting() || has_pending_offer || !are_peers_settled(now, peers, timing) {
        return;
    }
    let own_load = vips.all_owned().len();
    let load = peers.load(own_load);
    if !peers
        .live_names()
        .any(|node| load.of(node) + MIN_IMBALANCE <= own_load)
    {
        return;
    }
    let movable = vips
        .all_owned()
        .iter()
        .copied()
        .find(|&vip| can_move(now, vip, vips, &load, candidates, timing));
    if let Some(vip) = movable
        && let Some(owned) = vips.owned_mut(vip)
    {
        handovers.set_wanted(vip, owned, Some(MoveReason::Rebalanced));
    } else {
        timers.set(Timer::Rebalance, now + IDLE_INTERVAL);
    }
}

/// Whether every live peer's load is known, and no peer is still recovering from an outage.
fn are_peers_settled(now: Time, peers: &Peers, timing: &Timing) -> bool {
    // A peer whose list of VIPs has not fully arrived would appear to own too few.
    if peers.awaits_records_until(now, timing).is_some() {
        return false;
    }
    peers.live().all(|(_, peer)| peer.recovered_at() <= now)
}

/// Whether a VIP's pool is being rebalanced, the VIP has not moved too often, and it has a less loaded candidate.
fn can_move(
    now: Time,
    vip: IpAddr,
    vips: &Vips,
    load: &Load,
    candidates: Candidates<'_>,
    timing: &Timing,
) -> bool {
    let cluster = candidates.cluster_state();
    let Some(claim) = cluster.claims.get(&vip) else {
        return false;
    };
    if !cluster.rebalanced.contains(&claim.pool) {
        return false;
    }
    if let Some(history) = vips.history(vip)
        && now < history.moves().blocked_until(timing)
    {
        return false;
    }
    !candidates.less_loaded(now, vip, load).is_empty()
}
