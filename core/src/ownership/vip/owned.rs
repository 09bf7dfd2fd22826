//! The state of a VIP that this node owns.
//!
//! Each owner gossips a *record* for its VIP, with an *epoch* that grows with every change of owner. The highest epoch
//! wins.
//!
//! For example, this node takes a VIP from n1 at epoch 5, which starts its [`Term`]. When the node is drained, its
//! [`Handover`] goes from `None` to `Queued`, and to `Offered` with the target n3 and epoch 6. When n3's record
//! arrives, this node drops the whole [`Owned`].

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

/// This node's period as the owner of a VIP: the fields of its record, and how it became the owner.
#[derive(Clone, Debug)]
pub(crate) struct Term {
    pub(crate) epoch: Epoch,
    /// This node's position in the takeover order. Of two records with the same epoch, the lower slot wins.
    pub(crate) slot: u8,
    pub(crate) reason: MoveReason,
    /// The former owner, if known.
    pub(crate) from: Option<NodeName>,
}

/// An owned VIP. A conflict and a handover can overlap, so each has its own state.
///
/// `Sparse` wraps state that few VIPs have, and allocates only while the value differs from its default.
#[derive(Clone, Debug)]
pub(crate) struct Owned {
    pub(crate) term: Term,
    /// The interfaces to announce on. The set is empty only while the VIP is on offer because they disappeared.
    pub(crate) interfaces: SmallSet<IfIndex>,
    /// Counters that make the announcer send gratuitous ARP or unsolicited NA packets when they change.
    pub(crate) trigger: AnnounceTrigger,
    /// The claim's latest resource version from this node's own watches; 0 until they have shown it.
    pub(crate) claim_version: u64,
    /// Other hosts that answer for the VIP.
    pub(crate) conflicts: Conflicts,
    pub(crate) handover: Handover,
    /// The pods that may have connections through this node.
    pub(crate) usage: Usage,
    /// Peers that did not accept an offer.
    pub(crate) declined_by: Sparse<BTreeSet<NodeName>>,
    /// Delays a move to a better node, in case that node is flapping.
    pub(crate) hold_down: Sparse<HoldDown>,
    /// Limits how often this node raises its epoch above a competitor's.
    pub(crate) raise_backoff: Sparse<RaiseBackoff>,
    /// The peers' competing records that lose to this node's, and to which it has already responded.
    refuted: Sparse<Vec<(NodeName, Epoch)>>,
    /// The status inputs at the last reconciliation, to detect a change.
    status: Status,
}

/// The inputs of the claim's status for which no other component detects a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Status {
    epoch: Epoch,
    /// Another host that uses the VIP.
    host: Option<MacAddress>,
    /// The conflict probe got no reply on any interface.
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
    /// When the offer is next sent.
    pub(crate) send_at: Time,
    pub(crate) deadline: Time,
    /// The deadline has passed. Only a timer sets this, because the speaker reads its sockets before it runs timers. If
    /// any input compared the deadline with the clock, it could fail an offer whose acceptance is waiting in the
    /// socket.
    pub(crate) is_expired: bool,
}

impl Owned {
    /// `was_used` is whether gossip has shown the VIP announced under this claim. A new VIP is first probed for
    /// conflicts.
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

    /// The state to publish. The record is tentative while this node probes whether another host uses the VIP.
    pub(crate) const fn record_state(&self) -> RecordState {
        let slot = self.term.slot;
        if self.conflicts.is_probing() {
            RecordState::Tentative { slot }
        } else {
            RecordState::Held { slot }
        }
    }

    /// Returns whether the desired claim status may have changed since the last call.
    pub(super) fn update_status(&mut self) -> bool {
        let status = Status {
            epoch: self.term.epoch,
            host: self.conflicts.host(),
            is_probe_clear: self.conflicts.is_probe_clear(&self.interfaces),
        };
        let has_changed = self.status != status;
        self.status = status;
        has_changed
    }

    /// The interfaces on which this node answers.
    pub(crate) fn answering(&self) -> SmallSet<IfIndex> {
        if self.conflicts.is_probing() {
            return SmallSet::default();
        }
        // A link is yielded if this node has left it to a second owner that gossip does not reach.
        let is_yielded = |link| {
            self.conflicts
                .yielded()
                .is_some_and(|links| links.contains_key(link))
        };
        self.interfaces
            .iter()
            .filter(|link| !is_yielded(*link))
            .copied()
            .collect()
    }

    /// Whether this node has left every link to a second owner that gossip does not reach.
    pub(crate) fn has_yielded_all_links(&self) -> bool {
        self.conflicts.yielded().is_some() && self.answering().is_empty()
    }

    /// Whether the claim's status shows a competing owner: it has a higher epoch, or the same epoch and a node that
    /// this one does not hear. A tie with a live peer is settled by gossip instead.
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

    /// The pending offer, if it was made to `node` at `epoch`.
    pub(crate) fn offer_to(&self, node: &NodeName, epoch: Epoch) -> Option<&PendingOffer> {
        self.offer()
            .filter(|offer| offer.target == *node && offer.epoch == epoch)
    }

    /// Marks the pending offer as expired if its deadline has passed.
    pub(crate) fn expire_offer(&mut self, now: Time) {
        if let Handover::Offered(offer) = &mut self.handover
            && offer.deadline <= now
        {
            offer.is_expired = true;
        }
    }

    /// Moves to a higher epoch, which voids a pending offer.
    pub(crate) fn raise_epoch(&mut self, epoch: Epoch) {
        self.term.epoch = epoch;
        self.term.slot = 0;
        if self.offer().is_some() {
            self.handover = Handover::None;
        }
    }

    /// Stores the peers' competing records, which lose to this node's. Returns `None` if they are unchanged, and otherwise
    /// the peers whose record is new. That list is empty if records have only disappeared.
    pub(crate) fn note_losing_records(
        &mut self,
        records: impl Iterator<Item = Record>,
    ) -> Option<Vec<NodeName>> {
        self.refuted.update(|refuted| {
            let current: Vec<_> = records.map(|record| (record.node, record.epoch)).collect();
            if current == *refuted {
                return None;
            }
            let new = current.iter().filter(|record| !refuted.contains(record));
            let nodes = new.map(|(node, _)| node.clone()).collect();
            *refuted = current;
            Some(nodes)
        })
    }
}
