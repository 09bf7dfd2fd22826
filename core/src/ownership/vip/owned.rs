//! The state of a VIP that this node owns.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::damping::{HoldDown, RaiseBackoff};
use super::usage::Usage;
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::conflict::Conflicts;
use crate::ownership::peers::Peers;
use crate::ownership::sparse::Sparse;
use crate::placement::cluster_state::ClaimInfo;
use crate::placement::record::{Epoch, Record};
use crate::placement::table::RecordState;
use crate::reason::MoveReason;
use crate::responder::plan::AnnounceTrigger;
use crate::time::Time;
use crate::util::small::SmallSet;

/// This node's record for a VIP, and how it became the owner.
#[derive(Clone, Debug)]
pub(crate) struct Term {
    pub(crate) epoch: Epoch,
    pub(crate) slot: u8,
    pub(crate) reason: MoveReason,
    pub(crate) from: Option<NodeName>,
}

/// An owned VIP. A conflict and a handover can overlap, so each has its own state.
#[derive(Clone, Debug)]
pub(crate) struct Owned {
    pub(crate) term: Term,
    /// Empty only while the VIP is being offered because its interfaces disappeared.
    pub(crate) interfaces: SmallSet<IfIndex>,
    pub(crate) trigger: AnnounceTrigger,
    /// The claim's latest version from this node's own watches.
    pub(crate) claim_version: u64,
    pub(crate) conflicts: Conflicts,
    pub(crate) handover: Handover,
    pub(crate) usage: Usage,
    /// Peers that did not accept an offer.
    pub(crate) declined_by: Sparse<BTreeSet<NodeName>>,
    pub(crate) hold_down: Sparse<HoldDown>,
    pub(crate) raise_backoff: Sparse<RaiseBackoff>,
    /// The lesser records that this node has already responded to.
    refuted: Sparse<Vec<(NodeName, Epoch)>>,
    /// As of the last reconciliation.
    status: Status,
}

/// The inputs of the desired claim status that can change while neither the winning record nor the plan does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Status {
    epoch: Epoch,
    host: Option<MacAddress>,
    is_probe_clear: bool,
}

/// The progress of a planned move away from this node.
#[derive(Clone, Debug)]
pub(crate) enum Handover {
    None,
    /// The VIP needs a target.
    Queued(MoveReason),
    Offered(Box<PendingOffer>),
}

/// An offer that the target has not answered yet.
#[derive(Clone, Debug)]
pub(crate) struct PendingOffer {
    pub(crate) target: NodeName,
    pub(crate) epoch: Epoch,
    pub(crate) reason: MoveReason,
    pub(crate) since: Time,
    pub(crate) send_at: Time,
    pub(crate) deadline: Time,
    /// Set only by a timer, because the driver reads its sockets before it runs timers. Other input can overtake a
    /// queued acceptance.
    pub(crate) is_expired: bool,
}

impl Owned {
    pub(crate) fn new(term: Term, interfaces: SmallSet<IfIndex>, claim: &ClaimInfo, was_used: bool) -> Self {
        let mut hold_down = Sparse::<HoldDown>::default();
        hold_down.update(|hold_down| *hold_down = HoldDown::new(claim.move_to.as_ref()));
        Self {
            term,
            interfaces,
            trigger: AnnounceTrigger::default(),
            claim_version: 0,
            conflicts: Conflicts::new(claim, was_used),
            handover: Handover::None,
            usage: Usage::default(),
            declined_by: Sparse::default(),
            hold_down,
            raise_backoff: Sparse::default(),
            refuted: Sparse::default(),
            status: Status::default(),
        }
    }

    pub(crate) const fn record_state(&self) -> RecordState {
        let slot = self.term.slot;
        match self.conflicts.is_probing() {
            true => RecordState::Tentative { slot },
            false => RecordState::Held { slot },
        }
    }

    /// Returns whether the desired claim status may have changed since the last call.
    pub(super) fn update_status(&mut self) -> bool {
        let status = Status {
            epoch: self.term.epoch,
            host: self.conflicts.host(),
            is_probe_clear: self.conflicts.is_probe_clear(&self.interfaces),
        };
        std::mem::replace(&mut self.status, status) != status
    }

    /// The interfaces on which this node answers.
    pub(crate) fn answering(&self) -> SmallSet<IfIndex> {
        let is_yielded = |link| {
            self.conflicts
                .yielded()
                .is_some_and(|links| links.contains_key(link))
        };
        self.interfaces
            .iter()
            .filter(|link| !self.conflicts.is_probing() && !is_yielded(*link))
            .copied()
            .collect()
    }

    /// Whether this node has yielded every link in a split brain.
    pub(crate) fn is_suppressed(&self) -> bool {
        self.conflicts.yielded().is_some() && self.answering().is_empty()
    }

    /// Whether the claim's status has a higher epoch, or the same epoch and an owner whose record is unavailable.
    pub(crate) fn is_outbid(&self, claim: &ClaimInfo, peers: &Peers) -> bool {
        match Epoch(claim.status_epoch).cmp(&self.term.epoch) {
            Ordering::Greater => true,
            Ordering::Equal => claim
                .status_owner
                .as_ref()
                .is_some_and(|node| !peers.is_live(node)),
            Ordering::Less => false,
        }
    }

    pub(crate) fn offer(&self) -> Option<&PendingOffer> {
        match &self.handover {
            Handover::Offered(offer) => Some(offer),
            _ => None,
        }
    }

    /// The pending offer, if it was made to this node at this epoch.
    pub(crate) fn offer_to(&self, node: &NodeName, epoch: Epoch) -> Option<&PendingOffer> {
        self.offer()
            .filter(|offer| offer.target == *node && offer.epoch == epoch)
    }

    /// Marks the pending offer as expired if its deadline has passed.
    pub(crate) fn expire_offer(&mut self, now: Time) {
        if let Handover::Offered(offer) = &mut self.handover {
            offer.is_expired |= offer.deadline <= now;
        }
    }

    /// Moves to a higher epoch, which voids a pending offer.
    pub(crate) fn raise_epoch(&mut self, epoch: Epoch) {
        (self.term.epoch, self.term.slot) = (epoch, 0);
        if self.offer().is_some() {
            self.handover = Handover::None;
        }
    }

    /// Stores the peers' lesser records. If they have changed, returns the peers whose record is new.
    pub(crate) fn note_lesser_records(
        &mut self,
        records: impl Iterator<Item = Record>,
    ) -> Option<Vec<NodeName>> {
        self.refuted.update(|refuted| {
            let old = std::mem::replace(
                refuted,
                records.map(|record| (record.node, record.epoch)).collect(),
            );
            let new = refuted.iter().filter(|record| !old.contains(record));
            (old != *refuted).then(|| new.map(|(node, _)| node.clone()).collect())
        })
    }
}
