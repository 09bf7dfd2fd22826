//! Makes a node that was isolated lose its VIPs to the owners that kept serving.
//!
//! Of two ownership records, the higher epoch wins, and then the lower slot, which is normally 0 to 8.
//!
//! A node that hears no peer cannot tell a blocked switch port from dead peers. It takes over their VIPs either way,
//! at a higher epoch. If its port was blocked, those records would later beat the owners that served the clients all
//! along.
//!
//! The node therefore judges the silence at its next *contact*, a message or membership event from any peer. If it
//! was isolated, it *rejoins*: for a short time, it *demotes* the records that it created alone. A demoted record has
//! the VIP's previous epoch and a slot that loses every tie. Peers compare records as usual.
//!
//! For example, n1 owns a VIP at epoch 4. n3's port is blocked, so n3 loses both n1 and n2, and takes the VIP at epoch 5.
//! When the port opens, n3 publishes epoch 4 and slot 10, loses to n1, and the VIP stays where its clients are.
//!
//! A client's ARP or NDP request during the silence proves that the node was not isolated. Without that proof, either
//! of two signs indicates isolation. One is that the node lost several peers at once. The other is that its speaker
//! started, or its link came up, during the silence.
//!
//! If all nodes were isolated, all demote their records, and the former owners win. If both sides of a partition have
//! several nodes, none demotes, and the last takeover wins.
//!
//! In a cluster of two, losing the only peer does not show which node was isolated. Each node *bids* instead: it
//! raises the epoch by 2 if it is the former owner, and by 4 if clients reached it. For example, n1 owns a VIP
//! at epoch 4, and n2 takes it at 5. When they meet again, n1 bids 6 and wins. Had clients reached only n2, n2 would
//! win with 9.
//!
//! [Glossary](crate::glossary): epoch, isolated, ownership record, slot.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::k8s::node::{Boot, NodeName};
use crate::ownership::peers::Peers;
use crate::ownership::timers::{Timer, Timers};
use crate::ownership::timing::Timing;
use crate::placement::cluster_state::ClusterState;
use crate::placement::record::{Epoch, LAST_SLOT};
use crate::placement::table::RecordState;
use crate::time::Time;

/// The slot of a former owner's demoted record. It loses to every regular record of the same epoch.
const DEMOTED_SLOT: u8 = LAST_SLOT + 1;

/// The slot of any other node's demoted record. It also loses to the former owner's demoted record.
pub(super) const DEMOTED_SUCCESSOR_SLOT: u8 = DEMOTED_SLOT + 1;

/// The epochs that the former owner adds when two nodes meet again. The peer's takeover added one.
const FORMER_OWNER_BID: u64 = 2;

/// The epochs that a node adds if it served clients meanwhile. This beats a former owner that did not.
const SERVING_BID: u64 = 2 * FORMER_OWNER_BID;

/// The silence after which the only peer counts as lost. It spans three periodic gossip messages (digests), and packet
/// loss rarely explains three missing ones in a row.
const CUT_OFF_AFTER: Duration = Duration::from_millis(1_400);

/// When a blocked port opens, a client's request can arrive before the first gossip. A request therefore disproves an
/// isolation only if it came at least this long before the contact.
const GOSSIP_DELAY: Duration = Duration::from_secs(2);

/// How long records stay demoted after the latest peer appeared, if some Node is still missing. Membership finds a
/// reachable peer within a second.
pub(super) const REJOIN_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a rejoining node does not answer for the VIPs that it took from peers. This is shorter than
/// [`REJOIN_TIMEOUT`], because those peers may be dead.
const WITHHOLD_TIMEOUT: Duration = Duration::from_millis(750);

/// When a blocked port opens, news from the API server can arrive this long before the first gossip.
pub(super) const REDISCOVERY_DELAY: Duration = Duration::from_millis(100);

/// Tracks what happened since this node last heard a peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Isolation {
    /// When the last message or membership event of any peer arrived.
    last_contact: Time,
    /// The number of live peers at the last contact.
    peer_count: usize,
    /// A local link came up, or this speaker started, since the last contact.
    link_came_up: bool,
    /// This node suspects that it is isolated, because one peer failed while the others were silent too. The silent
    /// peers still count as live, and would get this node's new records as soon as its switch port opens. New records
    /// are therefore demoted at once, without waiting for a rejoin.
    is_suspected: bool,
    /// The first client request received without a live peer.
    served_at: Option<Time>,
    /// When this process last resumed after a stall, in which it could not hear its peers.
    stalled_until: Time,
    /// When this node last heard a peer after a time without any.
    reconnected_at: Time,
    /// The peers that have failed since then and since the last stall, and have not been heard again.
    failed: BTreeSet<NodeName>,
    /// The VIPs that this node took, or whose epoch it raised, since the last contact. During a rejoin, the demoted
    /// VIPs.
    raised: BTreeMap<IpAddr, PreviousOwnership>,
    rejoin: Option<Rejoin>,
}

/// The time after an isolation, during which this node's new records are demoted.
#[derive(Clone, Debug)]
struct Rejoin {
    /// When the latest peer appeared.
    since: Time,
    phase: Phase,
}

#[derive(Clone, Debug)]
enum Phase {
    /// The former owners may be alive behind switch ports that are about to open. This node stays silent for the VIPs
    /// that it took from peers. It takes further VIPs only from the peers in `met`, which it has heard again.
    ExpectingOwners { met: BTreeSet<NodeName> },
    /// This node answers for all its VIPs, but still loses them to any regular record that arrives.
    AwaitingRecords,
}

/// Why a phase of a rejoin ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PhaseEnd {
    Timeout,
    /// See [`Isolation::has_all_records`].
    AllRecordsArrived,
}

impl Rejoin {
    fn phase_ends_at(&self) -> Time {
        match self.phase {
            Phase::ExpectingOwners { .. } => self.since + WITHHOLD_TIMEOUT,
            Phase::AwaitingRecords => self.since + REJOIN_TIMEOUT,
        }
    }
}

/// What this node observed between two contacts with any peer.
#[derive(Debug)]
struct Gap {
    /// The number of live peers when the gap began.
    peers_at_start: usize,
    /// No peer was live at the end, or none was heard for 850 ms. This is enough to start a rejoin.
    was_alone: bool,
    /// No peer was live at the end, or none was heard for [`CUT_OFF_AFTER`] while this process ran. Bidding requires
    /// this stricter test.
    was_cut_off: bool,
    /// This node published demoted records, because it suspected an isolation.
    has_demoted: bool,
    /// A client resolved one of this node's VIPs.
    has_served: bool,
    link_came_up: bool,
}

impl Gap {
    /// Whether a time without peers was more likely this node's fault than theirs.
    const fn indicates_isolation(&self) -> bool {
        if self.has_served {
            return false;
        }
        self.link_came_up || self.peers_at_start > 1
    }

    /// By how much this node raises a VIP's epoch when it meets its only peer again. `raised` is the VIP's previous
    /// ownership, if this node took the VIP or raised its epoch during the gap.
    fn bid(&self, raised: Option<&PreviousOwnership>) -> u64 {
        let mut increase = 0;
        let was_owner_before_gap = raised.is_none_or(|previous| previous.was_own);
        if was_owner_before_gap {
            increase += FORMER_OWNER_BID;
        }
        if self.has_served {
            increase += SERVING_BID;
        }
        increase
    }
}

/// What a contact with a peer says about the time before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing indicates that one side was isolated.
    Neutral,
    /// The demotion of this node's records for these VIPs starts or ends.
    Republish(Vec<IpAddr>),
    /// This node had lost its only peer, which may have taken its VIPs. Each entry is a VIP and the amount by which to
    /// raise its epoch. The peer bids too.
    Outbid(Vec<(IpAddr, u64)>),
}

/// A VIP's ownership before this node raised its epoch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PreviousOwnership {
    pub(crate) epoch: Epoch,
    /// This node was the last owner.
    pub(crate) was_own: bool,
}

/// A message or membership event from a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contact<'a> {
    node: &'a NodeName,
    /// The number of live peers before the contact.
    peers_before: usize,
    /// The peer was live already.
    was_live: bool,
    /// The peer's speaker has restarted, or has never been heard before.
    has_restarted: bool,
}

impl<'a> Contact<'a> {
    /// Describes a contact that `peers` has not recorded yet.
    pub(crate) fn new(node: &'a NodeName, boot: Boot, peers: &Peers) -> Self {
        Self {
            node,
            peers_before: peers.live().count(),
            was_live: peers.is_live(node),
            has_restarted: peers.get(node).is_none_or(|peer| peer.received().boot != boot),
        }
    }
}

impl Isolation {
    /// Records that a link came up, or that the speaker started.
    pub(crate) const fn note_link_up(&mut self) {
        self.link_came_up = true;
    }

    /// Records that a peer timed out while no other was heard. That suggests an isolation only if there are other peers.
    pub(crate) const fn suspect(&mut self) {
        self.is_suspected = self.peer_count > 1;
    }

    /// Whether a peer has timed out, and none of the others has been heard since.
    pub(crate) const fn is_suspected(&self) -> bool {
        self.is_suspected
    }

    /// Records that a peer has failed. Just after this node's own absence, the failure may be old, or the peer's switch
    /// port may be about to open, so it does not count.
    pub(crate) fn note_failure(&mut self, now: Time, node: &NodeName) {
        if self.reconnected_at.max(self.stalled_until) + REJOIN_TIMEOUT <= now {
            self.failed.insert(node.clone());
        }
    }

    /// Whether a peer failed while this node was in contact with others.
    pub(crate) fn has_seen_fail(&self, node: &NodeName) -> bool {
        !self.is_suspected && self.failed.contains(node)
    }

    pub(crate) fn retain_peers(&mut self, is_known: impl Fn(&NodeName) -> bool) {
        self.failed.retain(is_known);
    }

    /// Records that a peer left on purpose, so its silence is no sign of isolation.
    pub(crate) const fn note_leave(&mut self) {
        self.peer_count = self.peer_count.saturating_sub(1);
    }

    /// Records a client's ARP or NDP request received without a live peer.
    pub(crate) fn note_client(&mut self, now: Time) {
        self.served_at.get_or_insert(now);
    }

    /// Records that the process did not run, so the time until now is no sign that a peer was unreachable.
    pub(crate) fn note_stall(&mut self, now: Time) {
        self.stalled_until = now;
        // A peer may have completed the failover meanwhile, and then demoted its records because this node was silent.
        self.failed.clear();
    }

    /// Records that this node raises a VIP's epoch on its own, outside a handover. A demotion returns to `previous`.
    pub(crate) fn note_raise(&mut self, vip: IpAddr, previous: PreviousOwnership) {
        if !self.is_rejoining() {
            self.raised.entry(vip).or_insert(previous);
        }
    }

    /// Records a contact with a peer, and judges the time since the previous contact. `owned` lists this node's VIPs.
    pub(crate) fn note_contact(
        &mut self,
        now: Time,
        timers: &mut Timers,
        contact: Contact<'_>,
        owned: impl ExactSizeIterator<Item = IpAddr>,
    ) -> Verdict {
        let gap = self.end_gap(now, contact, timers.timing());
        // A rejoin is under way. Each newly live peer prolongs it, because more switch ports may be about to open.
        if let Some(rejoin) = &mut self.rejoin {
            if let Phase::ExpectingOwners { met } = &mut rejoin.phase {
                met.insert(contact.node.clone());
            }
            if !contact.was_live {
                rejoin.since = now;
                timers.set(Timer::Rejoin, rejoin.phase_ends_at());
            }
            return Verdict::Neutral;
        }
        let raised = std::mem::take(&mut self.raised);
        let had_lost_peers = gap.was_alone || gap.has_demoted;
        // The usual case: gossip was not interrupted, or this node has no VIP that a peer could contest.
        if !had_lost_peers || owned.len() == 0 {
            return Verdict::Neutral;
        }
        // This node was the one cut off, so it demotes the records that it created alone.
        if gap.indicates_isolation() {
            self.start_rejoin(now, &gap, contact, timers);
            self.raised = owned
                .filter_map(|vip| raised.get(&vip).map(|previous| (vip, *previous)))
                .collect();
            return Verdict::Republish(self.raised.keys().copied().collect());
        }
        // A cluster of two was split, so both nodes bid. A peer that has restarted was down rather than cut off.
        if gap.peers_at_start == 1 && gap.was_cut_off && !contact.has_restarted {
            let bids = owned.map(|vip| (vip, gap.bid(raised.get(&vip))));
            return Verdict::Outbid(bids.filter(|(_, increase)| *increase > 0).collect());
        }
        if gap.has_demoted {
            // The suspicion was wrong, so the records get their real epochs.
            return Verdict::Republish(raised.into_keys().collect());
        }
        Verdict::Neutral
    }

    /// Returns the observations since the last contact, and starts collecting new ones.
    fn end_gap(&mut self, now: Time, contact: Contact<'_>, timing: &Timing) -> Gap {
        let had_no_peer = contact.peers_before == 0;
        let listening_since = self.last_contact.max(self.stalled_until);
        let gap = Gap {
            peers_at_start: self.peer_count,
            // Membership takes seconds to mark peers down that own nothing, so silence counts too.
            was_alone: had_no_peer || self.last_contact + timing.heard <= now,
            was_cut_off: had_no_peer || listening_since + CUT_OFF_AFTER <= now,
            has_demoted: self.is_suspected && !self.raised.is_empty(),
            has_served: self.served_at.is_some_and(|at| at + GOSSIP_DELAY <= now),
            link_came_up: self.link_came_up,
        };
        if gap.was_alone || self.is_suspected {
            self.reconnected_at = now;
            self.failed.clear();
        }
        self.failed.remove(contact.node);
        self.last_contact = now;
        self.served_at = None;
        self.link_came_up = false;
        self.is_suspected = false;
        self.peer_count = contact.peers_before;
        if !contact.was_live {
            self.peer_count += 1;
        }
        gap
    }

    fn start_rejoin(&mut self, now: Time, gap: &Gap, contact: Contact<'_>, timers: &mut Timers) {
        // A peer that kept running suggests that the former owners are alive too, so wait for them. If the peer has
        // restarted instead, it was really down, and this node was probably the only survivor.
        let phase = if gap.was_alone && !contact.has_restarted {
            Phase::ExpectingOwners {
                met: BTreeSet::from([contact.node.clone()]),
            }
        } else {
            Phase::AwaitingRecords
        };
        let rejoin = Rejoin { since: now, phase };
        timers.set(Timer::Rejoin, rejoin.phase_ends_at());
        self.rejoin = Some(rejoin);
    }

    /// The epoch and slot that replace this node's own for a VIP, while its record is demoted.
    pub(crate) fn demoted(&self, vip: IpAddr) -> Option<(Epoch, u8)> {
        if !self.is_rejoining() && !self.is_suspected {
            return None;
        }
        let previous = self.raised.get(&vip)?;
        let slot = if previous.was_own {
            DEMOTED_SLOT
        } else {
            DEMOTED_SUCCESSOR_SLOT
        };
        Some((previous.epoch, slot))
    }

    /// Whether this node must not answer for a VIP, because the port of its former owner may be about to open.
    pub(crate) fn is_withheld(&self, vip: IpAddr) -> bool {
        matches!(self.phase(), Some(Phase::ExpectingOwners { .. }))
            && self.raised.get(&vip).is_some_and(|previous| !previous.was_own)
    }

    /// Whether this node must wait before taking more VIPs from `peer`. The peer has not been heard during this
    /// rejoin, but may be alive behind a switch port that is about to open.
    pub(crate) fn awaits(&self, peer: &NodeName) -> bool {
        matches!(self.phase(), Some(Phase::ExpectingOwners { met }) if !met.contains(peer))
    }

    /// The epoch and state to gossip for a VIP. They differ from the arguments only while the record is demoted.
    ///
    /// The demotion ends when this node gives the VIP up, either to a peer (`Silent`) or without a successor
    /// (`Released`).
    pub(crate) fn entry_to_publish(
        &mut self,
        vip: IpAddr,
        epoch: Epoch,
        state: RecordState,
    ) -> (Epoch, RecordState) {
        // `Held` and `Tentative` are the states in which this node asserts ownership.
        match (self.demoted(vip), state) {
            (Some((epoch, slot)), RecordState::Held { .. }) => (epoch, RecordState::Held { slot }),
            (Some((epoch, slot)), RecordState::Tentative { .. }) => (epoch, RecordState::Tentative { slot }),
            (Some(_), RecordState::Released { .. } | RecordState::Silent) => {
                self.raised.remove(&vip);
                (epoch, state)
            }
            (None, _) => (epoch, state),
        }
    }

    pub(crate) const fn is_rejoining(&self) -> bool {
        self.rejoin.is_some()
    }

    fn phase(&self) -> Option<&Phase> {
        self.rejoin.as_ref().map(|rejoin| &rejoin.phase)
    }

    /// Whether this node is rejoining, and every Node has had the chance to contest its VIPs.
    pub(crate) fn has_all_records(
        &self,
        now: Time,
        cluster: &ClusterState,
        peers: &Peers,
        timing: &Timing,
    ) -> bool {
        self.rejoin.as_ref().is_some_and(|rejoin| {
            // Each peer's digest says which records it has. The last test checks that none is still awaited.
            cluster.nodes.keys().all(|node| peers.is_live(node))
                && peers.all_sent_digest_after(rejoin.since)
                && peers.awaits_records_until(now, timing).is_none()
        })
    }

    /// Stops expecting former owners. Ends the whole rejoin if all records have arrived or it has timed out. Returns the
    /// demoted VIPs that no peer has contested, whose records must be published again.
    pub(crate) fn end_phase(&mut self, now: Time, cause: PhaseEnd, timers: &mut Timers) -> Vec<IpAddr> {
        if let Some(rejoin) = &mut self.rejoin {
            rejoin.phase = Phase::AwaitingRecords;
            if cause == PhaseEnd::AllRecordsArrived || rejoin.phase_ends_at() <= now {
                self.rejoin = None;
            }
        }
        timers.set(Timer::Rejoin, self.rejoin.as_ref().map(Rejoin::phase_ends_at));
        self.raised.keys().copied().collect()
    }
}
