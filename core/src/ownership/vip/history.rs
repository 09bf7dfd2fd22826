//! Tracks a VIP's current and past owners, its highest epoch, and the deletion of its claim.

use std::net::IpAddr;
use std::time::Duration;

use super::damping::Moves;
use crate::k8s::node::NodeName;
use crate::ownership::peers::Peers;
use crate::ownership::sparse::Sparse;
use crate::ownership::timers::Timers;
use crate::ownership::wire::message::HighestEpoch;
use crate::placement::cluster_state::ClaimInfo;
use crate::placement::record::{Epoch, Record};
use crate::placement::table::RecordState;
use crate::reason::MoveReason;
use crate::time::Time;
use crate::util::small::SmallSet;

/// How long working watches may show a deleted claim before this speaker believes them. A silent watch restarts after
/// about a minute, so such a claim must be a new one, on an API server whose resource versions went backward in a restore.
const TOMBSTONE_TIMEOUT: Duration = Duration::from_secs(180);

/// The part of a VIP's state that is independent of this node's role.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    highest_epoch: Epoch,
    /// The live peers that publish a record. There are several only until they hear each other.
    publishers: SmallSet<NodeName>,
    owner: Option<Record>,
    last_loss: Option<Loss>,
    unowned_since: Sparse<Option<Time>>,
    was_used: bool,
    moves: Moves,
    vacancy: Sparse<Vacancy>,
    tombstone: Sparse<Tombstone>,
    /// Since when the VIP has had no claim.
    unclaimed_since: Sparse<Option<Time>>,
}

/// How an owner lost the VIP.
#[derive(Clone, Debug)]
pub(crate) struct Loss {
    pub(crate) epoch: Epoch,
    /// `None` if a peer yielded to a record that this node has not seen.
    pub(crate) node: Option<NodeName>,
    pub(crate) reason: MoveReason,
    /// A greater record may exist that has not arrived yet.
    pub(crate) may_be_superseded: bool,
}

/// The time in which a VIP has no live owner. It decides when to clear a dead owner from the claim's status.
#[derive(Clone, Debug, Default, PartialEq)]
struct Vacancy {
    since: Option<Time>,
    /// The vacancy has lasted for 1 s.
    is_abandoned: bool,
    /// The status has named an owner during the vacancy.
    was_named: bool,
    /// That owner was then removed from the status of the abandoned VIP.
    was_cleared: bool,
    /// An owner that restores a cleared status is alive behind a gossip partition. It is left alone until this time.
    restored_until: Option<Time>,
}

/// Stops a speaker with a stale view from taking a VIP whose claim was deleted.
#[derive(Clone, Debug, Default, PartialEq)]
struct Tombstone {
    /// The claim's last version before an owner saw it deleted.
    version: u64,
    /// Since when working watches have shown the claim at that version or an older one.
    contradicted_since: Option<Time>,
}

impl History {
    /// The highest known epoch. A new owner starts above it.
    pub(crate) const fn highest_epoch(&self) -> Epoch {
        self.highest_epoch
    }

    /// The winning record when the VIP was last reconciled.
    pub(crate) const fn owner(&self) -> Option<&Record> {
        self.owner.as_ref()
    }

    pub(crate) const fn last_loss(&self) -> Option<&Loss> {
        self.last_loss.as_ref()
    }

    /// Since when this speaker has known no owner. During a wait, the VIP becomes an orphan only later.
    pub(crate) fn unowned_since(&self) -> Option<Time> {
        self.unowned_since.get().copied().flatten()
    }

    /// Restarts the time after which a dead owner is cleared from the claim's status.
    pub(crate) fn reset_vacancy(&mut self) {
        self.vacancy = Sparse::default();
    }

    /// Whether the VIP has been announced under its current claim.
    pub(crate) const fn was_used(&self) -> bool {
        self.was_used
    }

    pub(crate) const fn moves(&self) -> &Moves {
        &self.moves
    }

    pub(crate) fn has_peer_records(&self) -> bool {
        !self.publishers.is_empty()
    }

    pub(crate) fn peer_records(&self, vip: IpAddr, peers: &Peers) -> impl Iterator<Item = Record> {
        self.publishers
            .iter()
            .filter_map(move |node| peers.record(node, vip))
    }

    pub(crate) fn to_message(&self, vip: IpAddr) -> HighestEpoch {
        HighestEpoch {
            vip,
            epoch: self.highest_epoch,
            gone_version: self.tombstone.get().map_or(0, |tombstone| tombstone.version),
        }
    }

    /// Merges a peer's highest epoch. Returns whether anything rose.
    pub(crate) fn merge_highest_epoch(&mut self, highest: &HighestEpoch) -> bool {
        let before = self.to_message(highest.vip);
        self.highest_epoch = self.highest_epoch.max(highest.epoch);
        self.note_deleted(highest.gone_version);
        before != self.to_message(highest.vip)
    }

    /// Records a table entry of this node or a peer.
    pub(crate) fn note_entry(&mut self, epoch: Epoch, state: RecordState) {
        self.highest_epoch = self.highest_epoch.max(epoch);
        match state {
            RecordState::Held { .. } => self.was_used = true,
            RecordState::Tentative { .. } => self.was_used = false,
            RecordState::Released { claim_version, .. } => self.note_deleted(claim_version),
            RecordState::Silent => {}
        }
    }

    pub(crate) fn note_peer_entry(&mut self, peer: &NodeName, epoch: Epoch, state: RecordState) {
        self.note_entry(epoch, state);
        match state {
            RecordState::Held { .. } | RecordState::Tentative { .. } => {
                self.publishers.insert(peer.clone());
            }
            RecordState::Released { reason, .. } => self.note_loss(peer, epoch, reason),
            RecordState::Silent => {
                self.publishers.remove(peer);
                // The peer has yielded to a winner that the entry does not name. If the winner's record never arrives,
                // that node is down.
                if self.last_loss.as_ref().is_none_or(|last| last.epoch < epoch) {
                    self.last_loss = Some(Loss {
                        epoch,
                        node: None,
                        reason: MoveReason::NodeDown,
                        may_be_superseded: true,
                    });
                }
            }
        }
    }

    /// Records that a node no longer owns the VIP. The loss with the highest epoch is kept.
    pub(crate) fn note_loss(&mut self, node: &NodeName, epoch: Epoch, reason: MoveReason) {
        self.publishers.remove(node);
        if self.last_loss.as_ref().is_none_or(|last| last.epoch <= epoch) {
            self.last_loss = Some(Loss {
                epoch,
                node: Some(node.clone()),
                reason,
                may_be_superseded: false,
            });
        }
    }

    /// Records that a node may have handed the VIP over before it left, so that a successor's record may be on its way.
    pub(crate) fn suspect_handover(&mut self, node: &NodeName) {
        if let Some(loss) = &mut self.last_loss
            && loss.node.as_ref() == Some(node)
        {
            loss.may_be_superseded = true;
        }
    }

    /// Records the winning record. Returns whether it changed.
    pub(crate) fn set_owner(&mut self, now: Time, owner: Record) -> bool {
        self.vacancy = Sparse::default();
        self.unowned_since = Sparse::default();
        self.moves.note_owner(now, &owner.node);
        let previous = self.owner.replace(owner);
        previous != self.owner
    }

    /// Records that there is no live owner. Returns whether the desired claim status may have changed.
    pub(crate) fn set_unowned(
        &mut self,
        now: Time,
        vip: IpAddr,
        claim: Option<&ClaimInfo>,
        timers: &mut Timers,
    ) -> bool {
        if claim.is_none() {
            self.was_used = false;
        }
        let has_changed = self
            .vacancy
            .update(|vacancy| vacancy.advance(now, vip, claim, timers));
        self.unowned_since.update(|since| *since = since.or(Some(now)));
        let had_owner = self.owner.take().is_some();
        had_owner || has_changed
    }

    /// Whether the owner in the claim's status should be cleared.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.vacancy
            .get()
            .is_some_and(|vacancy| vacancy.is_abandoned && vacancy.restored_until.is_none())
    }

    /// Records that an owner saw the claim deleted after this version. Version 0 means no deletion.
    fn note_deleted(&mut self, version: u64) {
        self.tombstone.update(|tombstone| {
            if version > tombstone.version {
                tombstone.version = version;
                tombstone.contradicted_since = None;
            }
        });
    }

    /// Whether an owner saw the claim deleted after this version of it.
    pub(crate) fn is_deleted(&self, claim: &ClaimInfo) -> bool {
        self.tombstone
            .get()
            .is_some_and(|tombstone| claim.version <= tombstone.version)
    }

    /// Drops a tombstone that has been contradicted for [`TOMBSTONE_TIMEOUT`], and returns whether it did. `watched` is
    /// the claim, if this node's own watches work and show it.
    pub(crate) fn expire_tombstone(
        &mut self,
        now: Time,
        vip: IpAddr,
        watched: Option<&ClaimInfo>,
        timers: &mut Timers,
    ) -> bool {
        let is_contradicted = watched.is_some_and(|claim| self.is_deleted(claim));
        let since = self.tombstone.update(|tombstone| {
            tombstone.contradicted_since =
                is_contradicted.then(|| tombstone.contradicted_since.unwrap_or(now));
            tombstone.contradicted_since
        });
        let Some(since) = since else {
            return false;
        };
        let is_expired = timers.passed_or_requeue(now, since + TOMBSTONE_TIMEOUT, vip);
        if is_expired {
            self.tombstone = Sparse::default();
        }
        is_expired
    }

    /// Tracks how long the claim has been missing. Returns whether the VIP can be forgotten.
    pub(super) fn expire(&mut self, now: Time, has_claim: bool, retention: Duration) -> bool {
        self.unclaimed_since.update(|since| {
            if has_claim {
                *since = None;
                return false;
            }
            let since = *since.get_or_insert(now);
            self.publishers.is_empty() && since + retention <= now
        })
    }
}

impl Vacancy {
    /// Follows the time and the claim's status. Returns whether [`History::is_abandoned`] may have changed.
    fn advance(&mut self, now: Time, vip: IpAddr, claim: Option<&ClaimInfo>, timers: &mut Timers) -> bool {
        let before = (self.is_abandoned, self.restored_until);
        let since = *self.since.get_or_insert(now);
        self.is_abandoned = timers.passed_or_requeue(now, since + timers.timing().abandon, vip);

        let is_named = claim.is_some_and(|claim| claim.status_owner.is_some());
        let is_clear = claim.is_some_and(|claim| claim.status_owner.is_none());
        if is_clear {
            self.was_cleared = self.is_abandoned && self.was_named;
            self.restored_until = None;
        } else if self.restored_until.is_some_and(|until| until <= now) {
            // The owner behind the partition may have died since, so its status is cleared once more.
            self.restored_until = None;
            self.was_named = false;
            self.was_cleared = false;
        } else if self.was_cleared && is_named {
            // An owner that this node cannot hear has restored the status.
            let until = *self.restored_until.get_or_insert(now + timers.timing().defended);
            timers.requeue_at(until, vip);
        }
        if is_named {
            self.was_named = true;
        }
        before != (self.is_abandoned, self.restored_until)
    }
}
