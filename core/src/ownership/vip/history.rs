//! Tracks a VIP's current and past owners, its highest epoch, and the deletion of its claim.
//!
//! For example, n1 owns a VIP at epoch 4 and fails. The history then has no owner, and a [`Loss`] with n1, epoch 4 and
//! `NodeDown`. From that, n2 knows which node to wait for, and that it must take the VIP at epoch 5.
//!
//! If n2 later sees the claim deleted after resource version 900, it gossips that version as a *tombstone*. n3, whose
//! watch lags and still shows version 900, then does not take the VIP.
//!
//! [Glossary](crate::glossary): epoch, ownership record.

use std::net::IpAddr;
use std::time::Duration;

use super::damping::Moves;
use super::vacancy::Vacancy;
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

/// How long a tombstone lasts while this speaker's working watches still show the claim.
///
/// A watch that hangs is restarted after about a minute, so lag cannot explain a claim that stays for longer. The claim
/// must really exist: restoring etcd from a backup makes resource versions go backward, below the tombstone's version.
const TOMBSTONE_TIMEOUT: Duration = Duration::from_secs(180);

/// The claim version that gossip carries when there is no tombstone.
pub(crate) const NOT_DELETED: u64 = 0;

/// The state that every speaker keeps for a VIP, whether it is the owner or not. A [`Sparse`] field allocates no memory
/// while it has its default value.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    highest_epoch: Epoch,
    /// The live peers that publish a record. There are several only until they hear each other.
    publishers: SmallSet<NodeName>,
    /// The winning record.
    owner: Option<Record>,
    /// How the latest former owner lost the VIP.
    last_loss: Option<Loss>,
    unowned_since: Sparse<Option<Time>>,
    /// The VIP has been announced under its current claim, so a new owner need not probe for conflicting hosts.
    was_used: bool,
    /// The recent changes of owner, for flap damping.
    moves: Moves,
    /// Decides when to clear a dead owner from the claim's status.
    vacancy: Sparse<Vacancy>,
    tombstone: Sparse<Tombstone>,
    /// Since when the VIP has had no claim.
    unclaimed_since: Sparse<Option<Time>>,
}

/// How an owner lost the VIP.
#[derive(Clone, Debug)]
pub(crate) struct Loss {
    pub(crate) epoch: Epoch,
    /// The former owner. `None` if a peer gave the VIP up to a winner whose record this node has not seen.
    pub(crate) node: Option<NodeName>,
    pub(crate) reason: MoveReason,
    /// The VIP may have a successor whose record has not arrived yet.
    pub(crate) may_be_superseded: bool,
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

    /// Since when this speaker has known no live owner. Grace periods for the former owner count from this time.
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

    /// The highest epoch and the tombstone, as they are sent to peers.
    pub(crate) fn to_message(&self, vip: IpAddr) -> HighestEpoch {
        HighestEpoch {
            vip,
            epoch: self.highest_epoch,
            gone_version: self
                .tombstone
                .get()
                .map_or(NOT_DELETED, |tombstone| tombstone.version),
        }
    }

    /// Merges a peer's highest epoch. Returns whether anything rose.
    pub(crate) fn merge_highest_epoch(&mut self, highest: &HighestEpoch) -> bool {
        let before = self.to_message(highest.vip);
        self.highest_epoch = self.highest_epoch.max(highest.epoch);
        self.note_deleted(highest.gone_version);
        before != self.to_message(highest.vip)
    }

    /// Applies a change of this node's or a peer's record to the highest epoch, `was_used` and the tombstone.
    pub(crate) fn note_entry(&mut self, epoch: Epoch, state: RecordState) {
        self.highest_epoch = self.highest_epoch.max(epoch);
        match state {
            // The node owns the VIP and announces it.
            RecordState::Held { .. } => self.was_used = true,
            // The node owns the VIP, but is still probing for conflicting hosts. That only happens before a claim's
            // first announcement, so any earlier use belongs to a previous claim of the address.
            RecordState::Tentative { .. } => self.was_used = false,
            // The node gave the VIP up without a successor.
            RecordState::Released { claim_version, .. } => self.note_deleted(claim_version),
            // The node gave the VIP up to a winning record.
            RecordState::Silent => {}
        }
    }

    /// Like [`Self::note_entry`], and also tracks whether the peer has gained or lost the VIP.
    pub(crate) fn note_peer_entry(&mut self, peer: &NodeName, epoch: Epoch, state: RecordState) {
        self.note_entry(epoch, state);
        match state {
            RecordState::Held { .. } | RecordState::Tentative { .. } => {
                self.publishers.insert(peer.clone());
            }
            RecordState::Released { reason, .. } => self.note_loss(peer, epoch, reason),
            RecordState::Silent => {
                self.publishers.remove(peer);
                // The peer gave the VIP up to another node, and tells only that winner's epoch. The winner may fail
                // before its own record arrives here. Store a loss for that case, so that the takeover gets the
                // reason `NodeDown`.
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
        match claim {
            Some(claim) => self.forget_outdated_loss(claim),
            None => self.was_used = false,
        }
        let has_changed = self
            .vacancy
            .update(|vacancy| vacancy.advance(now, vip, claim, timers));
        self.unowned_since
            .update(|since| *since = Some(since.unwrap_or(now)));
        let had_owner = self.owner.take().is_some();
        had_owner || has_changed
    }

    /// Forgets a loss from before this speaker's start, if the claim's status names a later owner.
    ///
    /// A peer publishes that it gave a VIP up for as long as it runs. For example, n2 passed a VIP to n1 last week, and
    /// n1's speaker is restarting. A new speaker gets only n2's entry, although the former owner is n1.
    fn forget_outdated_loss(&mut self, claim: &ClaimInfo) {
        if self.moves.has_seen_owner() || claim.status_owner.is_none() {
            return;
        }
        let status_epoch = Epoch(claim.status_epoch);
        self.last_loss.take_if(|loss| match loss.node {
            Some(_) => loss.epoch < status_epoch,
            // A loss without a node has the epoch of the successor.
            None => loss.epoch <= status_epoch,
        });
    }

    /// Whether the owner in the claim's status should be cleared.
    pub(crate) fn is_status_stale(&self) -> bool {
        self.vacancy.get().is_some_and(Vacancy::is_status_stale)
    }

    /// Records that an owner saw the claim deleted after this version. [`NOT_DELETED`] has no effect.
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
        let is_expired = timers.has_passed_else_requeue(now, since + TOMBSTONE_TIMEOUT, vip);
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
