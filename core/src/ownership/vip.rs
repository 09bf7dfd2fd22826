//! The state of every known VIP: this node's [`Role`] for it, and its [`History`].
//!
//! [`Vips`] is also the work queue. A method that applies an input to a VIP marks it *dirty*. The caller later
//! *reconciles* each dirty VIP, which means applying the election's rules to it.
//!
//! For example, the owner n1 fails. On n2, [`Vips::edit_history`] stores the loss and marks the VIP dirty. Reconciling
//! makes the VIP an orphan. Each candidate gets a time slot by its rank. If no better candidate has taken the VIP when
//! n2's slot begins, n2 becomes the owner.
//!
//! [Glossary](crate::glossary): epoch, orphan, ownership record, slot.

pub(crate) mod damping;
pub(crate) mod history;
pub(crate) mod owned;
pub(crate) mod usage;
mod vacancy;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::time::Duration;

use self::damping::RaiseBackoff;
use self::history::History;
use self::owned::Owned;
use super::peers::Peers;
use super::timers::Timers;
use super::wire::message::HighestEpoch;
use crate::k8s::node::NodeName;
use crate::placement::cluster_state::{ClaimInfo, ClusterState};
use crate::placement::record::{Epoch, Record};
use crate::placement::table::MOST_VIPS;
use crate::time::Time;

/// All known VIPs. An entry outlives its claim by an hour.
#[derive(Clone, Debug, Default)]
pub(crate) struct Vips {
    /// The values are boxed to save memory, because B-tree nodes are about half empty.
    entries: BTreeMap<IpAddr, Box<Vip>>,
    // Indexes by role, maintained by `set_role`.
    owned: BTreeSet<IpAddr>,
    orphans: BTreeSet<IpAddr>,
    /// The VIPs to reconcile.
    dirty: BTreeSet<IpAddr>,
    /// See [`Self::revision`].
    revision: u64,
}

#[derive(Clone, Debug, Default)]
struct Vip {
    role: Role,
    history: History,
}

/// This node's role for a VIP.
#[derive(Clone, Debug, Default)]
pub(crate) enum Role {
    /// This node is a non-owner and plans no takeover. Either a live peer owns the VIP, or the VIP waits for its
    /// former owner, or it has no valid claim.
    #[default]
    Idle,
    /// The VIP has a claim and no live owner, and is about to be taken over.
    Orphan(Box<Orphan>),
    /// This node owns the VIP.
    Owned(Box<Owned>),
}

/// A pending takeover.
#[derive(Clone, Debug)]
pub(crate) struct Orphan {
    pub(crate) since: Time,
    /// The epoch of the last owner that this node knew of then.
    pub(crate) lost_epoch: Option<Epoch>,
    /// Another node may have taken the VIP already, with its record still on the way. Ranking the candidates waits up
    /// to 1 s for that record.
    pub(crate) awaits_record: bool,
    /// The candidate that is expected to take the VIP.
    pub(crate) first: Option<NodeName>,
    /// `None` unless this node is ranked as a candidate.
    pub(crate) turn: Option<Turn>,
}

/// This node's position in the takeover order. It waits `slot` times `delay_per_slot` for a better candidate to take
/// the VIP.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    /// The number of candidates that rank before this node, up to a limit of 8.
    pub(crate) slot: u8,
    /// When this node became a candidate.
    pub(crate) since: Time,
    pub(crate) delay_per_slot: Duration,
}

impl Vips {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn contains(&self, vip: IpAddr) -> bool {
        self.entries.contains_key(&vip)
    }

    /// The VIPs in address order, from the start or `after` an address.
    pub(crate) fn histories(&self, after: Option<IpAddr>) -> impl Iterator<Item = (IpAddr, &History)> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.entries
            .range(range)
            .map(|(vip, entry)| (*vip, &entry.history))
    }

    pub(crate) fn history(&self, vip: IpAddr) -> Option<&History> {
        self.entries.get(&vip).map(|entry| &entry.history)
    }

    pub(crate) fn history_mut(&mut self, vip: IpAddr) -> Option<&mut History> {
        self.entries.get_mut(&vip).map(|entry| &mut entry.history)
    }

    /// A VIP's history, to apply an input to it. Creates it if the VIP is unknown, and marks the VIP dirty.
    pub(crate) fn edit_history(&mut self, vip: IpAddr) -> &mut History {
        self.dirty.insert(vip);
        &mut self.entries.entry(vip).or_default().history
    }

    /// Merges the highest epoch that a peer has seen for a VIP, since a new owner must start above it. Marks the VIP
    /// dirty if the epoch has risen or the VIP was unknown.
    pub(crate) fn merge_highest_epoch(&mut self, highest: &HighestEpoch) {
        let is_new = !self.contains(highest.vip);
        let entry = self.entries.entry(highest.vip).or_default();
        let has_risen = entry.history.merge_highest_epoch(highest);
        if has_risen || is_new {
            self.dirty.insert(highest.vip);
        }
    }

    /// Marks VIPs dirty because something else changed: cluster state, a peer or this speaker's stage.
    pub(crate) fn requeue(&mut self, vips: impl IntoIterator<Item = IpAddr>) {
        self.dirty.extend(vips);
    }

    pub(crate) fn requeue_if_owned(&mut self, vip: IpAddr) {
        if self.is_owned(vip) {
            self.dirty.insert(vip);
        }
    }

    pub(crate) fn requeue_owned(&mut self) {
        self.dirty.extend(&self.owned);
    }

    pub(crate) fn requeue_owned_if(&mut self, is_affected: impl Fn(IpAddr) -> bool) {
        self.dirty
            .extend(self.owned.iter().filter(|vip| is_affected(**vip)));
    }

    /// Marks the VIPs dirty whose deadline has passed.
    pub(crate) fn run_timers(&mut self, now: Time, timers: &mut Timers) {
        while let Some(vip) = timers.pop_due_vip(now) {
            if let Some(owned) = self.owned_mut(vip) {
                owned.expire_offer(now);
            }
            self.dirty.insert(vip);
        }
    }

    /// Records that a peer joined or left, which may change the desired status of any claim that names the peer.
    ///
    /// This also resets a backoff. Two owners that cannot gossip still see each other in the claim's status. Each
    /// then raises its epoch above the other's, and the backoff slows that contest down.
    pub(crate) fn note_membership_change(&mut self) {
        self.update_owned(|owned| {
            let was_reset = owned.raise_backoff.update(RaiseBackoff::reset);
            // Returning `Some` marks the VIP dirty.
            was_reset.then_some(())
        });
        self.revision += 1;
    }

    /// Records the end of startup. This speaker may now take VIPs and remove dead owners from the claims' status, so
    /// every claim needs another look.
    pub(crate) fn note_synced(&mut self, cluster: &ClusterState) {
        self.dirty.extend(cluster.claims.keys());
        self.revision += 1;
    }

    pub(crate) fn dirty_len(&self) -> usize {
        self.dirty.len()
    }

    pub(crate) fn pop_dirty(&mut self) -> Option<IpAddr> {
        self.dirty.pop_first()
    }

    /// Stores the outcome of reconciling a VIP.
    pub(crate) fn set_winner(
        &mut self,
        now: Time,
        vip: IpAddr,
        claim: Option<&ClaimInfo>,
        winner: Option<Record>,
        timers: &mut Timers,
    ) {
        let Some(entry) = self.entries.get_mut(&vip) else {
            return;
        };
        let mut has_changed = match winner {
            Some(winner) => entry.history.set_owner(now, winner),
            None => entry.history.set_unowned(now, vip, claim, timers),
        };
        if let Role::Owned(owned) = &mut entry.role {
            // The claim's status also shows the owner's epoch and conflicts. Check whether those have changed.
            has_changed |= owned.update_status();
        }
        if has_changed {
            self.revision += 1;
        }
    }

    /// A counter that tells the status writer to look again. It grows when the status that this node should write to a
    /// claim may have changed. Changes of the announced VIPs have their own counter.
    pub(crate) const fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn highest_epoch(&self, vip: IpAddr) -> Epoch {
        self.history(vip).map_or(Epoch::NONE, History::highest_epoch)
    }

    /// Whether this copy of a claim is obsolete, because an owner has since seen the claim deleted. This node's watch
    /// can lag behind the owner's watch.
    pub(crate) fn is_deleted(&self, vip: IpAddr, claim: &ClaimInfo) -> bool {
        self.history(vip).is_some_and(|history| history.is_deleted(claim))
    }

    /// The record that wins among the records of all live speakers: the highest epoch, and then the lowest slot.
    ///
    /// A node that is cut off sees its peers as dead, and takes their VIPs with higher epochs. On its return, it
    /// would win against the owners that kept working. It therefore publishes a weaker epoch and slot, given as
    /// `demoted`.
    pub(crate) fn winner(&self, vip: IpAddr, peers: &Peers, demoted: Option<(Epoch, u8)>) -> Option<Record> {
        let entry = self.entries.get(&vip)?;
        let own = match &entry.role {
            Role::Owned(owned) => {
                let (epoch, slot) = demoted.unwrap_or((owned.term.epoch, owned.term.slot));
                let node = peers.local().clone();
                Some(Record { epoch, slot, node })
            }
            _ => None,
        };
        let records = entry.history.peer_records(vip, peers).chain(own);
        records.max_by(|a, b| a.compare(b, vip))
    }

    pub(crate) const fn all_owned(&self) -> &BTreeSet<IpAddr> {
        &self.owned
    }

    pub(crate) const fn all_orphans(&self) -> &BTreeSet<IpAddr> {
        &self.orphans
    }

    pub(crate) fn is_owned(&self, vip: IpAddr) -> bool {
        self.owned.contains(&vip)
    }

    pub(crate) fn owned(&self, vip: IpAddr) -> Option<&Owned> {
        match &self.entries.get(&vip)?.role {
            Role::Owned(owned) => Some(owned),
            _ => None,
        }
    }

    pub(crate) fn owned_mut(&mut self, vip: IpAddr) -> Option<&mut Owned> {
        self.owned_with_history(vip).map(|(owned, _)| owned)
    }

    pub(crate) fn owned_with_history(&mut self, vip: IpAddr) -> Option<(&mut Owned, &History)> {
        let entry = self.entries.get_mut(&vip)?;
        match &mut entry.role {
            Role::Owned(owned) => Some((owned, &entry.history)),
            _ => None,
        }
    }

    /// Calls `update` for every owned VIP. Marks those dirty for which it has a result, and collects the results.
    pub(crate) fn update_owned<T>(
        &mut self,
        mut update: impl FnMut(&mut Owned) -> Option<T>,
    ) -> Vec<(IpAddr, T)> {
        let mut results = Vec::new();
        for &vip in &self.owned {
            if let Some(entry) = self.entries.get_mut(&vip)
                && let Role::Owned(owned) = &mut entry.role
                && let Some(result) = update(owned)
            {
                self.dirty.insert(vip);
                results.push((vip, result));
            }
        }
        results
    }

    pub(crate) fn orphan(&self, vip: IpAddr) -> Option<&Orphan> {
        match &self.entries.get(&vip)?.role {
            Role::Orphan(orphan) => Some(orphan),
            _ => None,
        }
    }

    pub(crate) fn orphan_mut(&mut self, vip: IpAddr) -> Option<&mut Orphan> {
        match &mut self.entries.get_mut(&vip)?.role {
            Role::Orphan(orphan) => Some(orphan),
            _ => None,
        }
    }

    /// Changes the role and drops all state of the previous one.
    pub(crate) fn set_role(&mut self, vip: IpAddr, role: Role) {
        let was_owned = self.owned.remove(&vip);
        if was_owned || matches!(role, Role::Owned(_)) {
            self.revision += 1;
        }
        self.orphans.remove(&vip);
        match role {
            Role::Idle => {}
            Role::Orphan(_) => {
                self.orphans.insert(vip);
            }
            Role::Owned(_) => {
                self.owned.insert(vip);
            }
        }
        self.entries.entry(vip).or_default().role = role;
    }

    /// Drops a VIP without owner or claim if too many are known. Returns whether it did.
    pub(crate) fn evict_if_full(&mut self, vip: IpAddr, cluster: &ClusterState) -> bool {
        if self.len() <= MOST_VIPS || cluster.claims.contains_key(&vip) {
            return false;
        }
        if self.is_owned(vip) || self.history(vip).is_some_and(History::has_peer_records) {
            return false;
        }
        self.entries.remove(&vip);
        self.orphans.remove(&vip);
        true
    }

    /// Drops and returns the VIPs that have had no claim for `retention`.
    pub(crate) fn purge(&mut self, now: Time, cluster: &ClusterState, retention: Duration) -> Vec<IpAddr> {
        let expired = self.entries.extract_if(.., |vip, entry| {
            let has_claim = cluster.claims.contains_key(vip);
            let is_expired = entry.history.expire(now, has_claim, retention);
            is_expired && matches!(entry.role, Role::Idle)
        });
        expired.map(|(vip, _)| vip).collect()
    }
}
