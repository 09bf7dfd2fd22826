//! Elects one owner per VIP and decides what this node announces, without I/O. `docs/contributing/election.md`
//! describes the protocol.
//!
//! Exactly one node should answer ARP and NDP for a VIP, even without a quorum or the API server. Each owner therefore
//! gossips a *record* per VIP, with an *epoch* that grows with every change of owner, and the greatest record of a live
//! speaker wins. For example, n1 owns a VIP at epoch 4 and falls silent. n2 ranks first among the other candidates, and
//! takes the VIP at epoch 5. When n1 returns, it receives n2's record and stops answering.
//!
//! After each `handle_*` call, the driver applies [`Ownership::plan`] if its revision changed, then drains
//! [`Ownership::poll_effect`], then arms its timer from [`Ownership::poll_timeout`]. This order makes a handover gapless:
//! the new owner answers before the old one can learn of it.
//!
//! [`Ownership`] only connects components. This file routes each input and timer to them, and *requeues* the VIPs that
//! may be affected. `reconcile` then moves each of those to its next state, and `status` answers queries. A component
//! imports only from rows below its own:
//!
//! | Module | Responsibility |
//! |---|---|
//! | `transitions` | Taking a VIP, giving it up, and publishing the change |
//! | `planner` | The plan for the announcer |
//! | `election` | The rules for waits, takeover, handover and epochs |
//! | `vip` | The state of each VIP, and which ones are dirty |
//! | `conflict` | Other hosts that answer for a VIP |
//! | `candidates` | Which nodes may own a VIP |
//! | `cluster`, `lifecycle`, `replication` | Cluster state; startup, stalls and exit; publishing records |
//! | `peers` | Liveness, and each peer's profile and records |
//! | `outbox`, `timers` | Pending effects and deadlines |
//! | `wire`, `timing`, `sparse` | Messages, durations and storage for rare state |

mod candidates;
mod cluster;
mod conflict;
mod election;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod lifecycle;
mod outbox;
mod peers;
mod planner;
mod reconcile;
mod replication;
mod sparse;
mod status;
mod timers;
mod timing;
mod transitions;
mod vip;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

pub use self::conflict::host::ConflictingHost;
pub use self::election::waits::Wait;
pub use self::outbox::{Effect, Move};
pub use self::peers::MemberEvent;
pub use self::status::diagnosis::Diagnoses;
pub use self::status::{DesiredStatus, NamedOwner, VipView};
pub use self::timing::Timing;
pub use self::wire::checkpoint::decode_checkpoint;
pub use self::wire::extension::Extension;
pub use self::wire::message::{
    Checked, Digest, EpochsPage, Have, HighestEpoch, Message, Offer, Profile, Refusal, Rest, Stage,
    StatePart, StateRequest,
};
#[doc(hidden)]
pub use crate::deprecated::ownership::*;

use self::candidates::Candidates;
use self::cluster::state_transfer::StateTransfer;
use self::cluster::view::ClusterView;
use self::conflict::checks;
use self::election::epochs::{self, EpochSync};
use self::election::handover::Handovers;
use self::election::isolation::{Contact, Isolation, Verdict};
use self::election::rebalance;
use self::election::takeover::Takeovers;
use self::election::waits::{self, Waits};
pub(crate) use self::election::waits::{LONGEST_WAIT, PAUSE_GRACE, PeerState, STALL_GRACE};
use self::lifecycle::Lifecycle;
use self::outbox::Outbox;
use self::peers::{Liveness, Peers};
use self::planner::Planner;
use self::replication::Replicator;
use self::timers::{Timer, Timers};
use self::transitions::Transitions;
use self::vip::Vips;
use self::vip::owned::Owned;
use crate::k8s::node::{Boot, NodeName};
use crate::net::address::Family;
use crate::net::interface::{IfIndex, MacAddress};
use crate::placement::cluster_state::ClusterState;
use crate::placement::eligibility::out_of_service;
use crate::placement::pods::Pods;
use crate::placement::protection::Protection;
use crate::placement::stance::Stances;
use crate::placement::table::{Changes, Replica};
use crate::reason::MoveReason;
use crate::time::Time;

/// The configuration of [`Ownership`].
#[derive(Clone, Debug)]
pub struct Config {
    /// This node.
    pub node: NodeName,
    /// This instance of the speaker.
    pub boot: Boot,
    /// Intervals and timeouts.
    pub timing: Timing,
}

/// The ownership state machine of one speaker.
#[derive(Clone, Debug)]
pub struct Ownership {
    cluster: ClusterView,
    transfer: StateTransfer,
    peers: Peers,
    replicator: Replicator,
    lifecycle: Lifecycle,
    vips: Vips,
    takeovers: Takeovers,
    waits: Waits,
    handovers: Handovers,
    epoch_sync: EpochSync,
    isolation: Isolation,
    planner: Planner,
    timers: Timers,
    outbox: Outbox,
    /// Reconciliation has stopped after a full batch, and continues at the next timeout.
    is_interrupted: bool,
}

impl Ownership {
    /// Creates a speaker that announces and takes nothing until it has synced.
    pub fn new(config: Config, now: Time) -> Self {
        let Config { node, boot, timing } = config;
        let mut timers = Timers::new(timing);
        timers.set(Timer::Digest, now + timing.digest);
        timers.set(Timer::Demand, now + timing.check);
        timers.set(Timer::Purge, now + timing.purge);
        Self {
            cluster: ClusterView::new(node.clone()),
            transfer: StateTransfer::new(now, &mut timers),
            peers: Peers::new(node, &timing),
            replicator: Replicator::new(boot, &timing),
            lifecycle: Lifecycle::default(),
            vips: Vips::default(),
            takeovers: Takeovers::default(),
            waits: Waits::default(),
            handovers: Handovers::default(),
            epoch_sync: EpochSync::default(),
            isolation: Isolation::default(),
            planner: Planner::default(),
            timers,
            outbox: Outbox::default(),
            is_interrupted: false,
        }
    }

    /// Makes this node accept an offer for a requested move even if it does not know the request itself.
    pub(crate) const fn trust_requested_moves(&mut self) {
        self.handovers.trust_requests();
    }

    /// Replaces this node's own decisions about the control plane VIPs: whether to keep, yield or never take each.
    pub(crate) fn set_stances(&mut self, now: Time, stances: Stances) {
        if self.cluster.stances != stances && !self.lifecycle.has_left() {
            self.vips
                .requeue(stances.keys().chain(self.cluster.stances.keys()).copied());
            self.cluster.stances = stances;
            self.takeovers.invalidate_ranking();
            self.reconcile(now);
        }
    }

    /// Replaces the links that do not reach their network, and the missing default routes. Their nodes own the affected
    /// VIPs only as a last resort.
    pub(crate) fn set_cut_off(
        &mut self,
        now: Time,
        links: BTreeSet<(NodeName, IfIndex)>,
        routes: &BTreeSet<(NodeName, Family)>,
    ) {
        let has_changed = self.cluster.cut_off != links || self.cluster.missing_routes != *routes;
        if has_changed && !self.lifecycle.has_left() {
            self.cluster.cut_off = links;
            self.cluster.missing_routes.clone_from(routes);
            self.vips.requeue(self.cluster.state().claims.keys().copied());
            self.takeovers.invalidate_ranking();
            self.reconcile(now);
        }
    }

    /// Replaces the nodes through which each VIP fails its check. They own it only as a last resort.
    pub(crate) fn set_failed_checks(&mut self, now: Time, failed: BTreeMap<IpAddr, BTreeSet<NodeName>>) {
        if self.cluster.failed_checks != failed && !self.lifecycle.has_left() {
            self.vips
                .requeue(failed.keys().chain(self.cluster.failed_checks.keys()).copied());
            self.cluster.failed_checks = failed;
            self.takeovers.invalidate_ranking();
            self.reconcile(now);
        }
    }

    /// Handles a peer's failure to resolve a VIP to this node. `other` is the host that replied, and whether it is a Node.
    pub(crate) fn handle_wrong_reply(
        &mut self,
        now: Time,
        vip: IpAddr,
        by: &NodeName,
        other: Option<(MacAddress, bool)>,
    ) {
        if let Some(owned) = self.vips.owned(vip) {
            let (answered_by, is_node) = other.unzip();
            let checked = Checked {
                vip,
                epoch: owned.term.epoch,
                answered_by,
                is_node: is_node == Some(true),
            };
            self.on_failed_check(now, by, checked);
            self.reconcile(now);
        }
    }

    /// Handles a membership event. Duplicates and events about replaced instances have no effect.
    ///
    /// `boot` is the one in the gossip envelope. It does not change when membership renews a SWIM identity.
    pub fn handle_member(&mut self, now: Time, event: &MemberEvent) {
        if self.lifecycle.has_left() {
            return;
        }
        match event {
            MemberEvent::Up { node, boot } => {
                if self.admit(now, node, *boot) {
                    let change = self.peers.mark_up(now, node);
                    self.on_liveness(now, node, change);
                }
            }
            MemberEvent::Down { node, boot } => {
                let change = self.peers.mark_down(node, *boot);
                self.on_liveness(now, node, change);
            }
        }
        self.reconcile(now);
    }

    /// Handles a peer's message, unless it comes from a replaced instance.
    ///
    /// Pass messages even if membership does not list the sender as up: a message makes its sender live.
    pub fn handle_message(&mut self, now: Time, from: &NodeName, boot: Boot, message: Message) {
        if self.lifecycle.has_left() || !self.admit(now, from, boot) {
            return;
        }
        let change = self.peers.mark_heard(now, from);
        self.on_liveness(now, from, change);
        let outbox = &mut self.outbox;
        match message {
            Message::Digest(digest) => {
                Replicator::align_digests(now, &mut self.timers);
                self.on_digest(now, from, digest);
            }
            Message::Ask(digest) => {
                self.on_digest(now, from, digest);
                self.replicator.queue_digest(from);
            }
            Message::Have(have) => self.replicator.receive_request(now, from, have, outbox),
            Message::Profile(profile) => self.on_profile(now, from, profile),
            Message::Changes(changes) => self.on_changes(now, from, &changes),
            // In these released names, "floors" are the highest known epochs, and "facts" are the cluster state.
            Message::FloorsWanted { after } => {
                epochs::serve(from, after, &self.vips, self.replicator.table(), outbox);
            }
            Message::Floors(page) => {
                self.epoch_sync.note_page(now, from, &page, outbox);
                self.on_highest_epochs(&page.floors);
            }
            Message::HigherFloors(epochs) => self.on_highest_epochs(&epochs),
            Message::Offers(offers) => self.on_offers(now, from, &offers),
            Message::Refusals(refusals) => self.on_refusals(now, from, &refusals),
            Message::Leave { table } => {
                self.isolation.note_leave();
                let change = self.peers.mark_left(now, from, table);
                self.on_liveness(now, from, change);
            }
            Message::FactsWanted(wanted) => self.transfer.serve(from, wanted, &self.cluster, outbox),
            Message::Facts(part) if self.transfer.is_server(from) => {
                let number = part.part;
                match self.transfer.receive(part, &self.cluster) {
                    Some(cluster) => self.adopt(now, cluster, false),
                    None => self.transfer.request_ahead(now, number, &mut self.timers, outbox),
                }
            }
            Message::Facts(_) => {}
            Message::Checked(checked) => self.on_failed_check(now, from, checked),
            Message::InDemand(vips) => {
                let known = vips.into_iter().filter(|vip| self.vips.contains(*vip));
                self.planner.note_demand(now, known);
            }
        }
        self.reconcile(now);
    }

    /// Handles new local state. Until the initial lists are complete, only its interfaces are used and a peer supplies
    /// the rest. During an API outage, the driver passes the last state marked as outdated.
    pub fn handle_cluster_state(&mut self, now: Time, cluster: Arc<ClusterState>) {
        if self.lifecycle.has_left() {
            return;
        }
        let has_link_come_up = self.cluster.set_local(cluster);
        if has_link_come_up {
            // This node may have been isolated and must sync again. It keeps announcing its VIPs:
            // peers took them only if the outage was long, and their records will show it.
            self.isolation.note_link_up();
            self.waits.note_link_up(now, self.timers.timing());
            self.lifecycle.resync(&mut self.timers);
            self.peers.resync(now);
            self.epoch_sync.reset(self.peers.live_names());
        }
        let used_snapshot = self.transfer.source().is_some();
        if let Some(cluster) = self.transfer.select_state(now, &self.cluster, &mut self.timers) {
            self.adopt(now, cluster, used_snapshot);
            self.reconcile(now);
        }
    }

    /// Replaces the pods behind the VIPs. Call [`Self::handle_cluster_state`] next, which acts on both.
    pub(crate) fn set_pods(&mut self, now: Time, pods: Arc<Pods>) {
        self.cluster.pods.advance(now);
        let may_have_missed_changes = self.cluster.pods.is_catching_up(now);
        for vip in self.cluster.pods.replace(now, pods) {
            if let Some(owned) = self.vips.owned_mut(vip) {
                owned
                    .usage
                    .update(now, vip, &self.cluster.pods, may_have_missed_changes);
            }
            self.vips.requeue([vip]);
            self.takeovers.invalidate_ranking();
        }
    }

    /// Replaces the Services that the datapath steers. It takes effect with the next input or timer.
    pub(crate) fn set_protection(&mut self, steering: Arc<Protection>) {
        let previous = std::mem::replace(&mut self.cluster.steering, steering);
        if previous != self.cluster.steering {
            self.requeue_waiting();
        }
    }

    /// Handles an observation on the LAN: a host that uses a VIP or, with `None`, the end of a round of probes.
    pub fn handle_conflicting_host(
        &mut self,
        now: Time,
        vip: IpAddr,
        link: IfIndex,
        seen: Option<ConflictingHost>,
    ) {
        if self.lifecycle.has_left() {
            return;
        }
        match seen {
            Some(host) => {
                self.vips.requeue_if_owned(vip);
                self.update_conflicts(now, vip, |conflicts, context| {
                    conflicts.observe(context, link, host)
                });
            }
            None => self.on_probe_finished(now, vip, link),
        }
        self.reconcile(now);
    }

    /// Records an ARP or NDP request for a VIP. Requests from peers are checks and do not count as demand.
    pub fn handle_asked(&mut self, now: Time, vip: IpAddr, by: MacAddress) {
        if self.peers.with_mac(by).is_none() && self.vips.is_owned(vip) {
            self.planner.note_demand(now, [vip]);
            if self.peers.is_alone() {
                self.isolation.note_client(now);
            }
        }
    }

    /// Handles a datagram that failed to decrypt. If it comes from another Node, this speaker may have the wrong key or
    /// version. It then prolongs its startup while it has no peer and claims name other owners.
    pub fn handle_unreadable_gossip(&mut self, now: Time, address: IpAddr) {
        if self.is_synced() || !self.peers.is_alone() {
            return;
        }
        let cluster = self.cluster.state();
        let local = self.peers.local();
        let is_from_other_node = cluster
            .nodes
            .iter()
            .any(|(name, node)| name != local && node.internal_ip == Some(address));
        let mut owners = cluster.claims.values().flat_map(|claim| &claim.status_owner);
        if is_from_other_node && owners.any(|owner| owner != local) {
            self.lifecycle.extend_startup(now, &mut self.timers);
        }
    }

    /// Handles a stall of three heartbeat intervals, after which peers may have taken over. Call it before passing the
    /// input that queued up, and [`Self::handle_backlog_read`] afterwards.
    pub fn handle_pause(&mut self, now: Time) {
        if !self.lifecycle.has_left() {
            self.isolation.note_stall(now);
            self.lifecycle.note_stall(&mut self.timers);
            for vip in self.vips.all_owned().clone() {
                self.transitions().update_plan(vip);
            }
            self.reconcile(now);
        }
    }

    /// Signals that all input queued during a stall has been passed.
    pub fn handle_backlog_read(&mut self, now: Time) {
        if self.is_resuming() {
            self.lifecycle.note_backlog_read(now, &mut self.timers);
            self.replicator.request_digests(now);
            self.reconcile(now);
        }
    }

    /// Selects the failover profile `auto`, which keeps VIPs on their nodes while speakers restart.
    pub(crate) const fn enable_grace(&mut self, now: Time) {
        self.waits.enable_grace(now);
    }

    /// Handles a peer's grace periods and the state of its kernel. Call it whenever the speaker runs, and before the peer
    /// is reported down.
    pub(crate) fn handle_peer_state(&mut self, now: Time, node: &NodeName, state: PeerState) {
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
        if waits::last_resort_awaits_restart(now, node, state, candidates) {
            self.cluster.substitutes.extend(now, node);
        }
        let has_changed = self.waits.set_peer(node, state);
        if has_changed && !self.lifecycle.has_left() {
            self.requeue_waiting();
            self.reconcile(now);
        }
    }

    /// Records that a peer has timed out while no other was heard.
    pub(crate) const fn suspect_isolation(&mut self) {
        self.isolation.suspect();
    }

    fn requeue_waiting(&mut self) {
        self.vips.requeue(self.waits.current().keys().copied());
    }

    /// Starts handing over all VIPs. The driver continues until [`Self::is_drained`], then leaves membership and exits.
    pub fn handle_drain(&mut self, now: Time) {
        if self.lifecycle.has_left() {
            return;
        }
        if !self.lifecycle.is_exiting() {
            self.release_for_restart();
            self.lifecycle.start_drain(now, &mut self.timers);
            self.update_profile();
            // Targets must learn that this node is no longer a candidate before they get its offers.
            self.replicator.flush(now, &mut self.outbox);
            self.vips.requeue_owned();
        }
        self.reconcile(now);
    }

    /// Runs the timers that are due. Call it at [`Self::poll_timeout`]; extra calls are harmless.
    pub fn handle_timeout(&mut self, now: Time) {
        for &timer in Timer::ALL {
            if self.deadline(timer).is_some_and(|at| at <= now) {
                self.timers.set(timer, None);
                self.on_timer(now, timer);
            }
        }
        if !self.lifecycle.has_left() {
            self.reconcile(now);
        }
    }

    /// When [`Self::handle_timeout`] is due; `None` once drained.
    pub fn poll_timeout(&self) -> Option<Time> {
        Timer::ALL.iter().filter_map(|timer| self.deadline(*timer)).min()
    }

    /// The next action for the driver. Acknowledgments come first, because peers are waiting for them.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.replicator
            .poll_reply(&self.peers)
            .or_else(|| self.outbox.pop())
    }

    /// Returns, once, the peer whose API state snapshot failed to decode. Call it after [`Self::handle_message`].
    pub const fn poll_unreadable_snapshot(&mut self) -> Option<NodeName> {
        self.transfer.take_unreadable()
    }

    fn transitions(&mut self) -> Transitions<'_> {
        Transitions {
            candidates: Candidates::new(&self.cluster, &self.peers, &self.lifecycle),
            uses_snapshot: self.transfer.source().is_some(),
            vips: &mut self.vips,
            isolation: &mut self.isolation,
            replicator: &mut self.replicator,
            planner: &mut self.planner,
            outbox: &mut self.outbox,
        }
    }
}

// Timers.
impl Ownership {
    fn deadline(&self, timer: Timer) -> Option<Time> {
        if self.lifecycle.has_left() && timer != Timer::Leave {
            return None;
        }
        match timer {
            Timer::Batch => self.is_interrupted.then_some(Time::ZERO),
            Timer::Vip => self.timers.next_vip(),
            // Per-peer deadlines change with almost every message, so they are computed rather than stored.
            Timer::SilentPeer => self.peers.deadline(),
            Timer::Replication => self.replicator.deadline(&self.peers, self.timers.timing()),
            Timer::EpochDownload => self.epoch_sync.deadline(self.timers.timing()),
            _ => self.timers.get(timer),
        }
    }

    fn on_timer(&mut self, now: Time, timer: Timer) {
        let timers = &mut self.timers;
        let outbox = &mut self.outbox;
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
        match timer {
            Timer::Batch => self.is_interrupted = false,
            Timer::SilentPeer => {
                while let Some((node, change)) = self.peers.pop_expired(now) {
                    self.on_liveness(now, &node, Some(change));
                }
            }
            Timer::Vip => self.vips.run_timers(now, timers),
            Timer::Grace => {
                let old = self.cluster.expire_grace(now, timers);
                self.on_cluster_change(now, &old);
            }
            Timer::Readiness => {
                self.cluster.expire_readiness(now, timers);
                if !self.cluster_state().is_ready(self.peers.local()) {
                    self.vips.requeue_owned();
                }
            }
            Timer::Substitutes => self.update_substitutes(now),
            Timer::Digest => self.replicator.send_digests(now, timers),
            Timer::Offers => self.handovers.send_offers(now, &mut self.vips, timers, outbox),
            Timer::HigherEpochs => {
                let remote_owner = |vip| {
                    let winner = self.vips.winner(vip, &self.peers, self.isolation.demoted(vip));
                    winner.filter(|record| record.node != *self.peers.local())
                };
                self.epoch_sync
                    .correct_owners(now, &self.vips, remote_owner, timers, outbox);
            }
            Timer::Purge => self.purge(now),
            Timer::Demand => {
                timers.set(timer, now + timers.timing().check);
                self.planner.share_demand(now, &self.vips, &self.peers, outbox);
            }
            Timer::Replication => {
                self.replicator
                    .send_asks(now, &self.peers, timers.timing(), outbox);
                self.replicator.retransmit(now, outbox);
            }
            Timer::EpochDownload => self.epoch_sync.retry(now, timers.timing(), outbox),
            Timer::StateTransfer => self.request_cluster_state(now),
            Timer::Rebalance => {
                rebalance::move_one(
                    now,
                    &mut self.handovers,
                    &mut self.vips,
                    candidates.owning(true),
                    timers,
                );
            }
            // The reconciliation that follows every timeout takes the orphans.
            Timer::MissingRecords => {}
            Timer::Startup => self.finish_startup(now),
            Timer::Resume => self.resume(),
            Timer::Rejoin => self.end_rejoin_phase(now, false),
            Timer::Drain => self.leave(now),
            Timer::Leave => self.send_leave(now),
        }
    }

    /// Asks a peer for its cluster state, or returns to the local state if no peer has a better one.
    fn request_cluster_state(&mut self, now: Time) {
        let used_snapshot = self.transfer.source().is_some();
        let timers = &mut self.timers;
        let local = self
            .transfer
            .select_server(now, &self.cluster, &self.peers, timers);
        self.transfer
            .request(now, self.lifecycle.is_synced(), timers, &mut self.outbox);
        if let Some(cluster) = local {
            self.adopt(now, cluster, used_snapshot);
        }
    }

    fn purge(&mut self, now: Time) {
        let cluster = self.cluster.state();
        let timing = self.timers.timing();
        for vip in self.vips.purge(now, cluster, timing.memory) {
            self.replicator.forget_record(vip);
            self.takeovers.forget_taken(vip);
            self.planner.set_silenced(vip, None);
        }
        self.takeovers.expire_recent(now, timing);
        self.peers.purge(cluster);
        self.waits.retain_peers(|node| self.peers.get(node).is_some());
        self.transfer.drop_cache();
        self.timers.set(Timer::Purge, now + timing.purge);
    }
}

// Input from peers and from the LAN.
impl Ownership {
    /// Registers contact with an instance of a peer. Returns false if its input must be ignored.
    fn admit(&mut self, now: Time, node: &NodeName, boot: Boot) -> bool {
        if !self.peers.accepts(node, boot) {
            return false;
        }
        // The only Node of a cluster had no peer to be isolated from.
        if self.cluster_state().nodes.len() != 1 {
            self.end_isolation(now, node, boot);
        }
        let change = self.peers.register(node, boot);
        self.on_liveness(now, node, change);
        true
    }

    /// Adjusts this node's records if the contact ends an isolation. Must run before the peer is sent the table.
    fn end_isolation(&mut self, now: Time, node: &NodeName, boot: Boot) {
        let contact = Contact::new(node, boot, &self.peers);
        let owned = self.vips.all_owned().iter().copied();
        match self.isolation.note_contact(now, &mut self.timers, contact, owned) {
            Verdict::Republish(vips) => {
                for vip in vips {
                    self.transitions().publish_owned(vip);
                }
            }
            Verdict::Outbid(bids) => {
                for (vip, increase) in bids {
                    self.transitions().outbid(vip, increase);
                }
            }
            Verdict::Neutral => {}
        }
    }

    fn on_liveness(&mut self, now: Time, node: &NodeName, change: Option<Liveness>) {
        match change {
            None => return,
            Some(Liveness::Routable) => {
                self.connect(now, node);
                return;
            }
            Some(Liveness::Joined) => {
                self.connect(now, node);
                self.waits.note_peer_joined(now, self.timers.timing());
                // An owner whose endpoint is terminating stops being a candidate once a live peer has a ready one.
                self.vips.requeue(self.cluster.vips_with_endpoint_on(node));
            }
            Some(Liveness::Failed(records)) => self.disconnect(node, &records, MoveReason::NodeDown, false),
            Some(Liveness::Left {
                records,
                is_incomplete,
            }) => self.disconnect(node, &records, MoveReason::Leave, is_incomplete),
        }
        self.vips.note_membership_change();
        self.on_candidates_change(now);
    }

    fn connect(&mut self, now: Time, node: &NodeName) {
        self.replicator.connect(now, node, &mut self.outbox);
        if !self.is_synced() {
            self.epoch_sync.request(now, node, &mut self.outbox);
        }
    }

    /// Records that a peer has lost all its VIPs. If `is_incomplete`, its last changes to `records` have not arrived.
    fn disconnect(&mut self, node: &NodeName, records: &Replica, reason: MoveReason, is_incomplete: bool) {
        self.replicator.disconnect(node);
        self.epoch_sync.disconnect(node);
        for entry in records.vips().filter_map(|vip| records.get(vip)) {
            let history = self.vips.track(entry.vip);
            history.note_loss(node, entry.epoch, reason);
            if is_incomplete {
                history.suspect_handover(node);
            }
            self.evict_if_full(entry.vip);
        }
        let failed_offers = self.handovers.offered_to(node, &self.vips);
        self.vips.requeue(failed_offers);
    }

    fn on_digest(&mut self, now: Time, from: &NodeName, digest: Digest) {
        if let Some(peer) = self.peers.get_mut(from) {
            peer.receive_digest(now, digest.table);
            self.replicator
                .request_missing(now, from, digest, peer.received());
        }
        self.replicator
            .receive_ack(now, from, digest.have, &mut self.outbox);
        // Gossip from the peer works, so any split brain with it can end.
        self.vips.requeue(self.planner.yielded_to(from));
    }

    fn on_profile(&mut self, now: Time, from: &NodeName, profile: Profile) {
        self.replicator.queue_digest(from);
        let Some(peer) = self.peers.get_mut(from) else {
            return;
        };
        let is_ready = profile.stage == Stage::Ready;
        let is_newer = peer.receive_profile(now, profile);
        if !is_newer {
            return;
        }
        self.on_candidates_change(now);
        if is_ready {
            rebalance::schedule(now, self.cluster.state(), &self.peers, &mut self.timers);
            let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
            self.vips.requeue_owned_if(|vip| candidates.can_be_displaced(vip));
        }
    }

    fn on_changes(&mut self, now: Time, from: &NodeName, changes: &Changes) {
        self.replicator.queue_digest(from);
        let Some(peer) = self.peers.get_mut(from) else {
            return;
        };
        // Records from the initial sync or a stall's backlog can be of any age.
        let is_recent = peer.was_synced() && !self.lifecycle.is_resuming();
        for entry in peer.receive_changes(now, changes) {
            let vip = entry.vip;
            if is_recent && entry.standing.is_held() {
                self.takeovers.note_taken(now, vip);
            }
            self.vips
                .track(vip)
                .note_peer_entry(from, entry.epoch, entry.standing);
            self.evict_if_full(vip);
            // The dirty queue may be long, and two nodes would answer meanwhile.
            self.transitions().yield_to_winner(vip);
        }
    }

    fn on_highest_epochs(&mut self, epochs: &[HighestEpoch]) {
        for highest in epochs {
            self.vips.merge_highest_epoch(highest);
            self.evict_if_full(highest.vip);
        }
    }

    fn evict_if_full(&mut self, vip: IpAddr) {
        if self.vips.evict_if_full(vip, self.cluster.state()) {
            self.takeovers.forget_taken(vip);
        }
    }

    /// Handles the end of a round of ARP or NDP probes for an owned VIP.
    fn on_probe_finished(&mut self, now: Time, vip: IpAddr, link: IfIndex) {
        self.vips.requeue_if_owned(vip);
        let Some(owned) = self.vips.owned_mut(vip) else {
            return;
        };
        let Some(silent) = owned
            .conflicts
            .end_round(vip, link, self.cluster.state(), &self.peers)
        else {
            return;
        };
        // The winner of a split brain has stopped answering, so resume every VIP that was yielded to it. If the winner
        // still announces some of them, those conflicts are detected again.
        let reactions = self
            .vips
            .update_owned(|owned| owned.conflicts.resume(link, &silent));
        for (vip, reaction) in reactions {
            self.transitions().react(now, vip, reaction);
        }
    }

    /// Handles a peer's report that its request for one of this node's VIPs got no reply, or one from another host.
    fn on_failed_check(&mut self, now: Time, from: &NodeName, checked: Checked) {
        let Checked { vip, answered_by, .. } = checked;
        let Some(owned) = self.vips.owned(vip) else {
            return;
        };
        if owned.term.epoch != checked.epoch || owned.answering().is_empty() {
            return;
        }
        let reason = checks::classify(&checked, &self.peers);
        self.vips.requeue([vip]);
        self.update_conflicts(now, vip, |conflicts, context| {
            conflicts.note_failed_check(context, &checked)
        });
        self.outbox.report(Effect::Unconfirmed {
            vip,
            by: from.clone(),
            answered_by,
            reason,
        });
    }
}

// Changes of the cluster state and of the candidates.
impl Ownership {
    /// Updates the set of speakers whose presence keeps excluded and drained nodes from owning VIPs.
    fn update_substitutes(&mut self, now: Time) {
        let ready = self
            .speakers()
            .map(|(node, is_healthy)| (node.clone(), is_healthy))
            .collect();
        let has_changed = self.cluster.substitutes.update(now, ready, &mut self.timers);
        let cluster = self.cluster.state();
        if has_changed && cluster.nodes.values().any(|node| out_of_service(node).is_some()) {
            self.takeovers.invalidate_ranking();
            self.vips.requeue(cluster.claims.keys().copied());
        }
    }

    fn on_candidates_change(&mut self, now: Time) {
        self.update_substitutes(now);
        self.takeovers.invalidate_ranking();
        self.requeue_waiting();
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
        self.vips.requeue_owned_if(|vip| candidates.may_prefer_peer(vip));
    }

    /// Switches to new cluster state. `used_snapshot` is whether the previous state came from a peer.
    fn adopt(&mut self, now: Time, cluster: Arc<ClusterState>, used_snapshot: bool) {
        if used_snapshot && self.transfer.source().is_none() {
            // Owned VIPs record only the claim versions that come from local watches.
            self.vips.requeue_owned();
        }
        let old = self.cluster.adopt(now, cluster, &mut self.timers);
        self.on_cluster_change(now, &old);
    }

    fn on_cluster_change(&mut self, now: Time, old: &ClusterState) {
        let new = self.cluster.state();
        let affects_all = self.cluster.affects_all_vips(old);
        if affects_all {
            self.takeovers.invalidate_ranking();
        }
        let claims = new.claims.iter();
        let changed = claims.filter(|&(vip, claim)| affects_all || old.claims.get(vip) != Some(claim));
        let deleted = old.claims.keys().filter(|vip| !new.claims.contains_key(vip));
        self.vips
            .requeue(changed.map(|(vip, _)| vip).chain(deleted).copied());
        if old.rebalanced != new.rebalanced {
            rebalance::schedule(now, new, &self.peers, &mut self.timers);
        }
        self.transfer.invalidate_cache();
        self.update_substitutes(now);
        self.update_profile();
    }

    /// Publishes what peers need to rank this node: its stage, interfaces and health.
    fn update_profile(&mut self) {
        let cluster = self.cluster.state();
        let old = self.replicator.profile();
        let profile = Profile {
            version: old.version,
            stage: self.lifecycle.stage(cluster.complete),
            interfaces: self.cluster.published_interfaces(),
            follows_api: self.follows_api(),
            is_proxy_unhealthy: cluster.is_proxy_unhealthy,
        };
        if profile.follows_api && !old.follows_api {
            // The tombstones of deleted claims expire only while watches work, so their timeout starts now.
            let deleted = cluster
                .claims
                .iter()
                .filter(|(vip, claim)| self.vips.is_deleted(**vip, claim));
            self.vips.requeue(Vec::from_iter(deleted.map(|(vip, _)| *vip)));
        }
        self.replicator.set_profile(profile);
    }
}

// The end of startup, of a stall, of an isolation, and of this speaker.
impl Ownership {
    /// Ends the wait after startup, a stall or an isolation before its timer does, if all peers have reported.
    fn finish_syncing(&mut self, now: Time) {
        if !self.is_synced() && self.cluster_state().complete {
            self.lifecycle.await_peers(now, &self.peers, &mut self.timers);
            if self.awaited().is_empty() && !self.is_listing_for_first_election() {
                self.finish_startup(now);
            }
        }
        if self.lifecycle.can_resume(&self.peers) {
            self.resume();
        }
        if self
            .isolation
            .has_all_records(now, self.cluster_state(), &self.peers, self.timers.timing())
        {
            self.end_rejoin_phase(now, true);
        }
    }

    /// Whether no claim has had an owner yet, and this speaker is still listing the pods. It then prolongs its startup:
    /// it takes no VIP before it knows the pods, and peers leave it its share only while it is syncing.
    fn is_listing_for_first_election(&self) -> bool {
        let candidates = Candidates::new(&self.cluster, &self.peers, &self.lifecycle);
        let claims = &self.cluster_state().claims;
        candidates.is_listing_pods()
            && !claims.is_empty()
            && claims.values().all(|claim| claim.status_epoch == 0)
    }

    fn finish_startup(&mut self, now: Time) {
        self.lifecycle.finish_startup(now, &mut self.timers);
        self.epoch_sync.reset([]);
        self.on_candidates_change(now);
        self.update_profile();
        self.vips.note_synced(self.cluster.state());
    }

    /// Ends the recovery from a stall.
    fn resume(&mut self) {
        self.lifecycle.resume(&mut self.timers);
        self.transitions().resume_announcing();
        self.vips.requeue_owned();
    }

    /// Advances the recovery from an isolation. See [`Isolation::end_phase`].
    fn end_rejoin_phase(&mut self, now: Time, has_all_records: bool) {
        for vip in self.isolation.end_phase(now, has_all_records, &mut self.timers) {
            self.transitions().publish_owned(vip);
        }
        self.vips.requeue_owned();
        self.vips.requeue(self.vips.all_orphans().clone());
    }

    /// Releases the VIPs that the peers will leave to this node's next speaker. Call it before the drain starts.
    fn release_for_restart(&mut self) {
        for vip in self.vips.all_owned().clone() {
            let is_offered = self.vips.owned(vip).and_then(Owned::offer).is_some();
            let candidates = self.candidates(vip);
            if !is_offered
                && self.waits.keeps_across_restart(vip, candidates)
                && candidates.local_interfaces(vip).is_ok()
            {
                self.transitions().release(vip, MoveReason::Leave);
            }
        }
    }

    /// Ends the drain, and releases the VIPs that have not moved.
    fn leave(&mut self, now: Time) {
        self.lifecycle.finish_drain(&self.peers);
        // Peers may already have taken some of the remaining VIPs.
        self.reconcile_all(now);
        for vip in self.vips.all_owned().clone() {
            self.transitions().release(vip, MoveReason::Leave);
        }
        self.reconcile_all(now);
        // The final records go out before `Leave`.
        self.replicator.flush(now, &mut self.outbox);
        self.send_leave(now);
    }

    fn send_leave(&mut self, now: Time) {
        let table = self.replicator.table().version();
        self.lifecycle
            .send_leave(now, table, &mut self.timers, &mut self.outbox);
    }
}

#[cfg(test)]
mod tests;
