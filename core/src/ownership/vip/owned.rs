//! The state of a VIP that this node owns.
//!
//! To hand a VIP over, the owner sends a peer an offer with the next epoch. The peer accepts by gossiping its own
//! ownership record at that epoch. The old owner keeps answering until that record arrives.
//!
//! For example, this node takes a VIP from n1 at epoch 5, which starts its [`Term`]. When the user drains the node, its
//! [`Handover`] goes from `None` to `Queued`, and to `Offered` with the target n3 and epoch 6. When n3's record
//! arrives, this node drops the whole [`Owned`].
//!
//! [Glossary](crate::glossary): epoch, offer, ownership record.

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
    /// This node's rank among the candidates when it took the VIP, starting at 0. If two nodes take a VIP at the same
    /// epoch, the lower slot wins.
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
    /// The interfaces to announce on. Empty only if this node has lost them all, and is offering the VIP to a peer.
    pub(crate) interfaces: SmallSet<IfIndex>,
    /// Counters that make the announcer send gratuitous ARP or unsolicited NA packets when they change.
    pub(crate) trigger: AnnounceTrigger,
    /// The claim's latest resource version from this node's own watches; 0 until they have shown it. If the claim is
    /// deleted, this version is gossiped, so that a peer whose watch lags does not take the VIP.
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

/// The values whose change requires a new claim status. Other components detect changes of the remaining values.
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
    /// Whether the deadline has passed. Use this flag instead of comparing `deadline` with the clock, because the
    /// target's acceptance may be waiting unread in the socket. Only a timer sets the flag, and the speaker reads its
    /// sockets before it runs timers.
    pub(crate) is_expired: bool,
}

impl Owned {
    /// A VIP that has never been announced is first probed for another host that uses the address. `was_used` is true
    /// if gossip has shown that some node has already announced it under this claim. `choices` are the nodes that the user
    /// prefers to this one.
    pub(crate) fn new(
        term: Term,
        interfaces: SmallSet<IfIndex>,
        claim: &ClaimInfo,
        was_used: bool,
        choices: BTreeSet<NodeName>,
    ) -> Self {
        let mut hold_down = Sparse::<HoldDown>::default();
        hold_down.update(|hold_down| *hold_down = HoldDown::new(claim.move_to.as_ref(), choices));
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

    /// Whether the claim's status shows a competing owner. Two owners that get no gossip from each other still write
    /// the same status, and can notice each other there.
    ///
    /// A higher epoch always counts. The same epoch counts only if the named node is not live, because gossip settles a
    /// tie with a live peer.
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

    /// Moves to a higher epoch. This voids a pending offer, because a late acceptance now loses to this node's record.
    pub(crate) fn raise_epoch(&mut self, epoch: Epoch) {
        self.term.epoch = epoch;
        self.term.slot = 0;
        if self.offer().is_some() {
            self.handover = Handover::None;
        }
    }

    /// Stores the records of peers that also act as the owner, but lose to this node. Such a peer may have attracted
    /// the clients, so the caller announces the VIP again after each change.
    ///
    /// Returns `None` if nothing has changed. Otherwise returns the peers with a new record, to which the caller sends
    /// the winning one. That list is empty if records have only disappeared.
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
