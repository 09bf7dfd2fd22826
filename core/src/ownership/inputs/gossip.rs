//! Handles membership events and the peers' messages.
//!
//! Each speaker publishes a node profile, and an ownership record for each VIP that it owns. Its digests reveal a lost
//! update of either.
//!
//! For example, n2's `Changes` message has a record at epoch 5 for a VIP that this node owns at epoch 4. This node
//! marks n2 live, stores the record, stops answering, and acknowledges with a digest. If membership later reports n2
//! down, its records are dropped, and reconciling their VIPs starts the takeover.
//!
//! [Glossary](crate::glossary): boot, digest, epoch, node profile, ownership record.

use std::net::IpAddr;

use crate::k8s::node::{Boot, NodeName};
use crate::ownership::Ownership;
use crate::ownership::candidates::Candidates;
use crate::ownership::election::epochs;
use crate::ownership::election::isolation::{Contact, Verdict};
use crate::ownership::election::rebalance;
use crate::ownership::peers::{Liveness, MemberEvent};
use crate::ownership::replication::Replicator;
use crate::ownership::wire::message::{Digest, HighestEpoch, Message, Profile, Stage};
use crate::placement::table::{Changes, Replica};
use crate::reason::MoveReason;
use crate::time::Time;

impl Ownership {
    /// Handles the failure detector's news that a peer is up or down. Duplicates have no effect, nor do events about an
    /// earlier run of a peer that has restarted.
    ///
    /// `boot` comes from the gossip envelope, and changes only when the peer restarts. The peer's SWIM identity, in
    /// contrast, can also change within one run.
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
                // Send this node's digests now if they are due soon, so that the speakers wake up together.
                Replicator::align_digests(now, &mut self.timers);
                self.on_digest(now, from, digest);
            }
            // A digest that asks for one in return.
            Message::Ask(digest) => {
                self.on_digest(now, from, digest);
                self.replicator.queue_digest(from);
            }
            // The peer requests everything after the versions that it has.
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
            // `table` is the final version of the peer's records, which shows whether this node has missed changes.
            Message::Leave { table } => {
                // The peer exits on purpose, so its silence will be no sign that this node is cut off.
                self.isolation.note_leave();
                let change = self.peers.mark_left(now, from, table);
                self.on_liveness(now, from, change);
            }
            // A speaker that cannot reach the API server downloads the cluster state in parts from one peer, its
            // server.
            Message::FactsWanted(wanted) => self.transfer.serve(from, wanted, &self.cluster, outbox),
            Message::Facts(part) if self.transfer.is_server(from) => {
                let number = part.part;
                match self.transfer.receive(part, &self.cluster) {
                    Some(cluster) => self.adopt(now, cluster),
                    None => self.transfer.request_ahead(now, number, &mut self.timers, outbox),
                }
            }
            Message::Facts(_) => {}
            // The peer has probed one of this node's VIPs, and got no reply or one from another host.
            Message::Checked(checked) => self.on_failed_check(now, from, checked),
            // Clients have recently resolved these VIPs, so they are announced first after a takeover.
            Message::InDemand(vips) => {
                let known = vips.into_iter().filter(|vip| self.vips.contains(*vip));
                self.planner.note_demand(now, known);
            }
        }
        self.reconcile(now);
    }

    /// Registers contact with an instance of a peer. Returns false if its input must be ignored.
    fn admit(&mut self, now: Time, node: &NodeName, boot: Boot) -> bool {
        if !self.peers.accepts(node, boot) {
            return false;
        }
        // The contact may end an isolation, except in a one-node cluster, where having no peer is normal.
        if self.cluster_state().nodes.len() != 1 {
            self.end_isolation(now, node, boot);
        }
        let change = self.peers.register(node, boot);
        self.on_liveness(now, node, change);
        true
    }

    /// Adjusts this node's records if this is its first contact after a time without peers.
    ///
    /// A node that hears no peer takes over their VIPs, although the peers may still be serving them. Once the records
    /// are exchanged, their epochs decide which side keeps each VIP. This must therefore run before the peer is sent
    /// the records.
    fn end_isolation(&mut self, now: Time, node: &NodeName, boot: Boot) {
        let contact = Contact::new(node, boot, &self.peers);
        let owned = self.vips.all_owned().iter().copied();
        match self.isolation.note_contact(now, &mut self.timers, contact, owned) {
            // After an isolation, this node *demotes* its records for a short time: it publishes the VIPs that it took
            // alone at their previous epochs, so that the owners that kept serving win. The demotion of these VIPs has
            // just started or ended, which changes the epochs to publish.
            Verdict::Republish(vips) => {
                for vip in vips {
                    self.transitions().publish_owned(vip);
                }
            }
            // In a cluster of two, neither node can tell which was cut off. Each raises its epochs, and by more if it
            // has better evidence that it should be the owner.
            Verdict::Outbid(bids) => {
                for (vip, increase) in bids {
                    self.transitions().outbid(vip, increase);
                }
            }
            Verdict::Neutral => {}
        }
    }

    /// Acts on a peer that has joined, failed or exited. `None` means that its liveness has not changed.
    pub(super) fn on_liveness(&mut self, now: Time, node: &NodeName, change: Option<Liveness>) {
        match change {
            None => return,
            // The peer was already live, but earlier messages to it may have had no route. Send them again.
            Some(Liveness::Routable) => {
                self.connect(now, node);
                return;
            }
            Some(Liveness::Joined) => {
                self.connect(now, node);
                // A rebooted switch may be opening its ports one by one. Wait a little longer for the other peers
                // before taking their VIPs.
                self.waits.note_peer_joined(now, self.timers.timing());
                // An owner whose endpoint is terminating stops being a candidate once a live peer has a ready one.
                self.vips.requeue(self.cluster.vips_with_endpoint_on(node));
            }
            Some(Liveness::Failed(records)) => {
                self.isolation.note_failure(now, node);
                // A failed peer sends no final version, so no change is known to be missing.
                let is_incomplete = false;
                self.disconnect(node, &records, MoveReason::NodeDown, is_incomplete);
            }
            Some(Liveness::Left {
                records,
                is_incomplete,
            }) => self.disconnect(node, &records, MoveReason::Leave, is_incomplete),
        }
        self.vips.note_membership_change();
        self.on_candidates_change(now);
    }

    /// Starts sending this node's records to a peer and, during startup, downloading the highest epochs that it knows.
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
            let history = self.vips.edit_history(entry.vip);
            history.note_loss(node, entry.epoch, reason);
            if is_incomplete {
                // The missing changes may include a handover, so a successor's record may be on its way.
                history.suspect_handover(node);
            }
            self.evict_if_full(entry.vip);
        }
        let failed_offers = self.handovers.offered_to(node, &self.vips);
        self.vips.requeue(failed_offers);
    }

    /// Requests the peer's state that this node lacks, and sends the state that the peer lacks.
    fn on_digest(&mut self, now: Time, from: &NodeName, digest: Digest) {
        if let Some(peer) = self.peers.get_mut(from) {
            // `digest.table` is the version of the peer's own records. `digest.have`, below, acknowledges the versions
            // that the peer has received from this node.
            peer.receive_digest(now, digest.table);
            self.replicator
                .request_missing(now, from, digest, peer.received());
        }
        self.replicator
            .receive_ack(now, from, digest.have, &mut self.outbox);
        // Without gossip, two owners of a VIP still see each other's ARP or NDP packets, and one of them stops
        // answering. If this node did so for this peer, look at those VIPs again: the digest shows that gossip works,
        // so the records can decide.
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
            // This node may own some VIPs only for lack of a healthier candidate. The peer may be one.
            self.vips.requeue_owned_if(|vip| candidates.can_be_displaced(vip));
        }
    }

    /// Applies changes of a peer's records.
    fn on_changes(&mut self, now: Time, from: &NodeName, changes: &Changes) {
        self.replicator.queue_digest(from);
        let Some(peer) = self.peers.get_mut(from) else {
            return;
        };
        // The election ranks a former owner's VIPs as one batch, including the VIPs that peers have only just taken, so
        // it must know which takeovers are recent. A record can be of any age if it arrives in the initial sync, or was
        // queued while this process stalled. Such a record does not count as recent.
        let was_synced = peer.was_synced();
        let is_recent = was_synced && !self.lifecycle.is_resuming();
        for entry in peer.receive_changes(now, changes) {
            let vip = entry.vip;
            // `standing` says whether the peer owns the VIP. If it does, `is_held` is true.
            let state = entry.standing;
            if is_recent && state.is_held() {
                self.takeovers.note_taken(now, vip);
            }
            self.vips
                .edit_history(vip)
                .note_peer_entry(from, entry.epoch, state);
            self.evict_if_full(vip);
            // A returning peer may have drawn the clients, and given the VIP up before this node saw its losing record.
            // A node that is rejoining itself is more likely the loser.
            if !was_synced
                && !self.isolation.is_rejoining()
                && !state.is_held()
                && let Some(owned) = self.vips.owned_mut(vip)
            {
                self.planner.request_burst(vip, owned);
            }
            // If the record beats this node's own, stop answering now. The queue of VIPs to reconcile may be long, and
            // two nodes would answer meanwhile.
            self.transitions().yield_to_winner(vip);
        }
    }

    fn on_highest_epochs(&mut self, epochs: &[HighestEpoch]) {
        for highest in epochs {
            self.vips.merge_highest_epoch(highest);
            self.evict_if_full(highest.vip);
        }
    }

    /// Bounds the memory that a peer's records can use, by forgetting a VIP without claim or owner if too many are
    /// known.
    fn evict_if_full(&mut self, vip: IpAddr) {
        if self.vips.evict_if_full(vip, self.cluster.state()) {
            self.takeovers.forget_taken(vip);
        }
    }
}
