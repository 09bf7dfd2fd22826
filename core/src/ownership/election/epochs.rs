//! Keeps epochs from going backward, by sharing the highest known epoch of each VIP.
//!
//! The ownership record with the highest epoch wins. A new owner must therefore exceed every earlier epoch, or an
//! outdated record could beat its own. An owner that learns of a higher epoch *raises* its own above it.
//!
//! Owners also write their epoch to the claim's status. An owner that sees a higher one there is *outbid*.
//!
//! A starting speaker downloads the highest epochs from every live peer, in *pages* of one message each. It learns
//! later epochs from the records. If an owner's epoch is too low, its peers tell it so every 80 ms, until it raises
//! the epoch.
//!
//! For example, n1 releases a VIP at epoch 7, so no owner's record has that epoch. n3 starts, downloads the 7 from n2,
//! and takes the VIP at epoch 8. In the released message names, a *floor* is such a highest known epoch.
//!
//! [Glossary](crate::glossary): epoch, ownership record.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::k8s::node::NodeName;
use crate::ownership::candidates::Candidates;
use crate::ownership::outbox::Outbox;
use crate::ownership::timers::{Timer, Timers};
use crate::ownership::timing::Timing;
use crate::ownership::vip::Vips;
use crate::ownership::vip::history::History;
use crate::ownership::vip::owned::Owned;
use crate::ownership::wire::message::{EpochsPage, HighestEpoch, Message, Rest, fill_message};
use crate::placement::cluster_state::ClaimInfo;
use crate::placement::record::{Epoch, Record};
use crate::placement::table::Table;
use crate::time::Time;

/// How many pages one request gets. That many fit in any socket buffer.
const WINDOW: usize = 16;

/// The exchange of highest epochs with peers.
#[derive(Clone, Debug, Default)]
pub(crate) struct EpochSync {
    /// One per live peer during startup, and empty afterwards.
    downloads: BTreeMap<NodeName, Download>,
    /// VIPs whose owner's epoch is below the highest known one.
    lagging: BTreeSet<IpAddr>,
}

/// The progress of downloading one peer's highest epochs, in address order.
#[derive(Clone, Debug, Default)]
struct Download {
    /// The last address received.
    after: Option<IpAddr>,
    requested_at: Option<Time>,
    retries: u32,
    is_done: bool,
}

impl EpochSync {
    /// Replaces all downloads with new ones from these peers.
    pub(crate) fn reset<'a>(&mut self, peers: impl IntoIterator<Item = &'a NodeName>) {
        self.downloads = peers
            .into_iter()
            .map(|node| (node.clone(), Download::default()))
            .collect();
    }

    /// Starts or continues the download from a peer.
    pub(crate) fn request(&mut self, now: Time, from: &NodeName, outbox: &mut Outbox) {
        self.downloads
            .entry(from.clone())
            .or_default()
            .request(now, from, outbox);
    }

    pub(crate) fn disconnect(&mut self, node: &NodeName) {
        self.downloads.remove(node);
    }

    pub(crate) fn has_all_from(&self, node: &NodeName) -> bool {
        self.downloads.get(node).is_some_and(|download| download.is_done)
    }

    /// Advances a download, unless the page is a duplicate or out of order.
    pub(crate) fn note_page(&mut self, now: Time, from: &NodeName, page: &EpochsPage, outbox: &mut Outbox) {
        if let Some(download) = self.downloads.get_mut(from)
            && !download.is_done
            && download.after == page.after
        {
            *download = Download {
                after: page.end(),
                requested_at: Some(now),
                retries: 0,
                is_done: page.rest == Rest::None,
            };
            // The page is the last of its window, and the peer waits for another request.
            if page.rest == Rest::Waits {
                download.request(now, from, outbox);
            }
        }
    }

    pub(crate) fn retry(&mut self, now: Time, timing: &Timing, outbox: &mut Outbox) {
        for (node, download) in &mut self.downloads {
            if download.retry_at(timing).is_some_and(|at| at <= now) {
                download.retries += 1;
                download.request(now, node, outbox);
            }
        }
    }

    pub(crate) fn deadline(&self, timing: &Timing) -> Option<Time> {
        self.downloads
            .values()
            .filter_map(|download| download.retry_at(timing))
            .min()
    }

    /// Records that a VIP's owner is below the highest known epoch, and schedules a message that tells it so. The message
    /// is delayed because a record with the higher epoch may be about to arrive.
    pub(crate) fn note_lagging(&mut self, now: Time, vip: IpAddr, timers: &mut Timers) {
        self.lagging.insert(vip);
        timers.set_if_stopped(Timer::HigherEpochs, now + timers.timing().ask);
    }

    /// Sends each lagging owner one message of higher epochs, and schedules a repetition while any owner lags.
    pub(crate) fn correct_owners(
        &mut self,
        now: Time,
        vips: &Vips,
        remote_owner: impl Fn(IpAddr) -> Option<Record>,
        timers: &mut Timers,
        outbox: &mut Outbox,
    ) {
        let mut by_owner: BTreeMap<NodeName, Vec<HighestEpoch>> = BTreeMap::new();
        for vip in std::mem::take(&mut self.lagging) {
            if let Some(owner) = remote_owner(vip)
                && let Some(history) = vips.history(vip)
                && owner.epoch < history.highest_epoch()
            {
                self.lagging.insert(vip);
                by_owner
                    .entry(owner.node)
                    .or_default()
                    .push(history.to_message(vip));
            }
        }
        for (owner, epochs) in by_owner {
            let epochs = fill_message(&mut epochs.into_iter().peekable(), HighestEpoch::wire_size);
            outbox.send(&owner, Message::HigherFloors(epochs));
        }
        if !self.lagging.is_empty() {
            timers.set(Timer::HigherEpochs, now + timers.timing().ask);
        }
    }
}

impl Download {
    fn request(&mut self, now: Time, from: &NodeName, outbox: &mut Outbox) {
        self.requested_at = Some(now);
        outbox.send(from, Message::FloorsWanted { after: self.after });
    }

    /// When to send the next request. The first is due at once.
    fn retry_at(&self, timing: &Timing) -> Option<Time> {
        if self.is_done {
            return None;
        }
        match self.requested_at {
            Some(at) => Some(at + timing.backoff(self.retries)),
            None => Some(Time::ZERO),
        }
    }
}

/// Answers a download request with up to `WINDOW` pages, starting after the address `after`. Omits the epochs that the
/// peer also gets from this node's records.
pub(crate) fn serve(
    to: &NodeName,
    mut after: Option<IpAddr>,
    vips: &Vips,
    table: &Table,
    outbox: &mut Outbox,
) {
    // The peer gets the epoch anyway if this node owns the VIP at that epoch. A nonzero `gone_version` marks a deleted
    // claim, which the record of an owner does not convey.
    let is_redundant = |highest: &HighestEpoch| {
        let entry = table.get(highest.vip).filter(|entry| entry.standing.is_held());
        highest.gone_version == 0 && entry.is_some_and(|entry| entry.epoch == highest.epoch)
    };
    let all = vips
        .histories(after)
        .map(|(vip, history)| history.to_message(vip));
    let mut remaining = all.filter(|highest| !is_redundant(highest)).peekable();
    for number in 1..=WINDOW {
        let epochs = fill_message(&mut remaining, HighestEpoch::wire_size);
        let rest = match remaining.peek() {
            None => Rest::None,
            Some(_) if number == WINDOW => Rest::Waits,
            Some(_) => Rest::Follows,
        };
        let page = EpochsPage {
            after,
            floors: epochs,
            rest,
        };
        after = page.end();
        outbox.send(to, Message::Floors(page));
        if rest == Rest::None {
            break;
        }
    }
}

/// Returns the new epoch of an owned VIP, if it is time to exceed a higher one from gossip or the claim's status.
/// Updates the VIP's backoff, and requeues the VIP if a raise is due later.
pub(crate) fn poll_raise(
    now: Time,
    vip: IpAddr,
    owned: &mut Owned,
    history: &History,
    candidates: Candidates<'_>,
    timers: &mut Timers,
) -> Option<Epoch> {
    let claim = candidates.cluster_state().claims.get(&vip)?;
    let mut to_exceed = None;
    if owned.term.epoch < history.highest_epoch() {
        to_exceed = Some(history.highest_epoch());
    }
    // In a split brain, this node may have stopped answering on all links in favor of a second owner. That owner then
    // writes the claim's status, and this node must not compete with it.
    let is_outbid = !owned.has_yielded_all_links() && owned.is_outbid(claim, candidates.peers());
    owned.raise_backoff.update(|backoff| {
        // The status counts only after it has outbid this node for the whole of `status_delay`.
        if let Some(since) = backoff.track_outbid(now, is_outbid) {
            let counts_at = since + status_delay(claim, candidates, timers.timing());
            if timers.has_passed_else_requeue(now, counts_at, vip) {
                to_exceed = to_exceed.max(Some(Epoch(claim.status_epoch)));
            }
        }
        let highest = to_exceed?;
        // Raises are rate limited.
        let is_allowed = backoff.try_raise(now, vip, timers);
        is_allowed.then_some(highest.next())
    })
}

/// How long an owner ignores a claim status that outbids it.
///
/// The usual delay is 1 s, because the record behind the status may still arrive by gossip.
///
/// An owner that hears no peer waits a minute. Suppose that n1 is cut off from gossip but reaches the API server, and
/// n2 has taken its VIP. If n1 raised its epoch above n2's, n1 would take the VIP back on reconnecting.
fn status_delay(claim: &ClaimInfo, candidates: Candidates<'_>, timing: &Timing) -> Duration {
    if let Some(successor) = &claim.status_owner
        && successor != candidates.local()
        && candidates.cluster_state().is_ready(successor)
        && candidates.peers().is_alone()
    {
        return timing.cut_off;
    }
    timing.raise
}
