//! Replicates this speaker's node profile and ownership records to its peers, and requests what is missing of theirs.
//!
//! The node profile and the table of records each have a version, which digests report and acknowledge.
//!
//! A change is pushed to every live peer at once, and retransmitted every 15 ms until a digest acknowledges it. The
//! latest acknowledgment counts even if it is lower than an earlier one: the peer has then lost state.
//!
//! Periodic digests repair what the pushes missed, so one every 400 ms is enough between peers that are in sync. Any
//! other peer is asked for a digest every 80 ms and replies at once.
//!
//! For example, n1 takes a VIP and pushes table version 8, but all copies are lost. n1's next digest mentions version
//! 8, n2 replies `Have` with version 7, and n1 sends the change again.
//!
//! [Glossary](crate::glossary): digest, node profile, ownership record.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use super::outbox::{Effect, Outbox};
use super::peers::{DIGEST_FANOUT, Peer, Peers};
use super::timers::{Timer, Timers};
use super::timing::Timing;
use super::wire::message::{BUDGET, Digest, Have, Message, Profile, Stage};
use crate::k8s::node::{Boot, NodeName};
use crate::placement::record::Epoch;
use crate::placement::table::{RecordState, Table, Version};
use crate::time::Time;

/// Maximum unacknowledged `Changes` per peer. 16 × 1.2 kB fit in any socket buffer, and a LAN round trip is far
/// shorter than the retransmission interval.
const WINDOW: usize = 16;

/// How often a push is retransmitted before falling back to digest requests. That takes 300 ms, by which time a dead
/// peer is marked down.
const MAX_RESENDS: u32 = 20;

/// This node's published state, and how much of it each live peer has.
#[derive(Clone, Debug)]
pub(crate) struct Replicator {
    published: Published,
    /// The profile and table versions last pushed to all peers.
    flushed: (Version, Version),
    /// Exactly one session per live peer, so this map can be zipped with [`Peers::live`].
    sessions: BTreeMap<NodeName, Session>,
    /// Where the last round of digests ended, if there are too many peers for one round.
    digest_cursor: Option<NodeName>,
    /// Every peer is asked until it has sent a digest after this time.
    digests_wanted_after: Time,
    /// The replies to send. Each message is built when polled, so that a batch of input gets one up-to-date reply.
    replies: BTreeSet<(NodeName, Reply)>,
}

/// The state that this node publishes.
#[derive(Clone, Debug)]
struct Published {
    /// Identifies this run of the speaker. Versions start over with each run.
    boot: Boot,
    profile: Profile,
    table: Table,
    /// The retransmission interval: [`Timing::resend`].
    resend: Duration,
}

/// How much of this node's state one peer has been sent, and has acknowledged.
#[derive(Clone, Debug, Default)]
struct Session {
    acked_profile: Version,
    acked_table: Version,
    sent_table: Version,
    /// The last version of each unacknowledged `Changes`.
    in_flight: VecDeque<Version>,
    /// When to retransmit. With `None`, nothing is retransmitted until the peer asks.
    resend_at: Option<Time>,
    /// Retransmissions since the last progress.
    resends: u32,
    /// When the peer was last sent a message that prompts it to supply missing state.
    asked_at: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reply {
    Digest,
    Have,
}

impl Replicator {
    pub(crate) fn new(boot: Boot, timing: &Timing) -> Self {
        let profile = Profile {
            version: Version(1),
            stage: Stage::Starting,
            follows_api: false,
            is_proxy_unhealthy: false,
            interfaces: Vec::new(),
        };
        let published = Published {
            boot,
            profile,
            table: Table::default(),
            resend: timing.resend,
        };
        Self {
            flushed: published.versions(),
            published,
            sessions: BTreeMap::new(),
            digest_cursor: None,
            digests_wanted_after: Time::ZERO,
            replies: BTreeSet::new(),
        }
    }

    #[cfg(test)]
    pub(crate) const fn boot(&self) -> Boot {
        self.published.boot
    }

    pub(crate) const fn profile(&self) -> &Profile {
        &self.published.profile
    }

    pub(crate) const fn table(&self) -> &Table {
        &self.published.table
    }

    /// Gives the profile the next version if it differs from the current one.
    pub(crate) fn set_profile(&mut self, profile: Profile) {
        if profile != self.published.profile {
            let version = self.published.profile.version.next();
            self.published.profile = Profile { version, ..profile };
        }
    }

    pub(crate) fn set_record(&mut self, vip: IpAddr, epoch: Epoch, state: RecordState) {
        self.published.table.set(vip, epoch, state);
    }

    pub(crate) fn forget_record(&mut self, vip: IpAddr) {
        self.published.table.forget(vip);
    }

    /// Starts a session, or restarts it from the acknowledged state.
    pub(crate) fn connect(&mut self, now: Time, node: &NodeName, outbox: &mut Outbox) {
        let session = self.sessions.entry(node.clone()).or_default();
        session.rewind();
        session.resends = 0;
        // The peer acknowledges the push with a digest.
        session.asked_at = now;
        session.push(now, node, &self.published, &mut self.replies, outbox);
        self.queue_digest(node);
    }

    pub(crate) fn disconnect(&mut self, node: &NodeName) {
        self.sessions.remove(node);
    }

    pub(crate) fn queue_digest(&mut self, to: &NodeName) {
        self.replies.insert((to.clone(), Reply::Digest));
    }

    /// Asks every peer for a digest that is newer than `now`. The versions in the replies reveal any records that this
    /// node has missed, as during a stall.
    pub(crate) const fn request_digests(&mut self, now: Time) {
        self.digests_wanted_after = now;
    }

    /// Requests the versions that a digest advertises beyond those `received`.
    pub(crate) fn request_missing(&mut self, now: Time, from: &NodeName, digest: Digest, received: Have) {
        let is_behind = received.table < digest.table || received.profile < digest.profile;
        if is_behind && let Some(session) = self.sessions.get_mut(from) {
            session.asked_at = now;
            self.replies.insert((from.clone(), Reply::Have));
        }
    }

    /// Handles a request for missing state. It proves that the peer can hear this node, so pushes resume.
    pub(crate) fn receive_request(&mut self, now: Time, from: &NodeName, have: Have, outbox: &mut Outbox) {
        if let Some(session) = self.sessions.get_mut(from) {
            session.resends = 0;
        }
        self.receive_ack(now, from, have, outbox);
    }

    /// Handles the versions that a peer has of this node's state, and sends what it still lacks.
    pub(crate) fn receive_ack(&mut self, now: Time, from: &NodeName, have: Have, outbox: &mut Outbox) {
        // Versions of this node's previous instance say nothing about the current one.
        if have.boot != self.published.boot {
            return;
        }
        let Some(session) = self.sessions.get_mut(from) else {
            return;
        };
        session.acknowledge(have, &self.published);
        if session.has_acked(&self.published) {
            session.resend_at = None;
        } else if session.resend_at.is_some() {
            // A push is under way, and the acknowledgment may have made room for more changes.
            session.fill_window(from, &self.published.table, outbox);
        } else {
            // The peer is behind, and no push is under way. Start one from the versions that it has.
            session.rewind();
            session.push(now, from, &self.published, &mut self.replies, outbox);
        }
    }

    /// Pushes the changes since the last call to every live peer.
    pub(crate) fn flush(&mut self, now: Time, outbox: &mut Outbox) {
        if self.flushed != self.published.versions() {
            self.flushed = self.published.versions();
            for (node, session) in &mut self.sessions {
                session.resends = 0;
                session.push(now, node, &self.published, &mut self.replies, outbox);
            }
        }
    }

    pub(crate) fn retransmit(&mut self, now: Time, outbox: &mut Outbox) {
        for (node, session) in &mut self.sessions {
            if session.resend_at.is_some_and(|at| at <= now) {
                session.rewind();
                session.resends += 1;
                if session.resends <= MAX_RESENDS {
                    session.push(now, node, &self.published, &mut self.replies, outbox);
                }
            }
        }
    }

    /// Called when a digest arrives. If this node's own digests are due soon, sends them now, while it is awake anyway.
    /// The speakers' rounds thus come to coincide.
    pub(crate) fn align_digests(now: Time, timers: &mut Timers) {
        let soon = now + timers.timing().digest / 2;
        if timers.get(Timer::Digest).is_some_and(|at| at <= soon) {
            timers.set(Timer::Digest, now);
        }
    }

    /// Sends a round of periodic digests.
    pub(crate) fn send_digests(&mut self, now: Time, timers: &mut Timers) {
        timers.set(Timer::Digest, now + timers.timing().digest);
        for node in self.next_round() {
            self.queue_digest(&node);
        }
    }

    /// Sends the digest requests that are due.
    pub(crate) fn send_asks(&mut self, now: Time, peers: &Peers, timing: &Timing, outbox: &mut Outbox) {
        for ((node, peer), session) in peers.live().zip(self.sessions.values_mut()) {
            let ask_at = session.ask_at(peer, &self.published, self.digests_wanted_after, timing);
            if ask_at.is_some_and(|at| at <= now) {
                session.asked_at = now;
                outbox.send(node, Message::Ask(self.published.digest_for(peer)));
            }
        }
    }

    /// The recipients of the next periodic digests: all live peers or, in a large cluster, the next 16 in name order.
    fn next_round(&mut self) -> Vec<NodeName> {
        let mut nodes: Vec<_> = self.sessions.keys().cloned().collect();
        if nodes.len() > DIGEST_FANOUT {
            let first = nodes.partition_point(|node| Some(node) <= self.digest_cursor.as_ref());
            nodes.rotate_left(first);
            nodes.truncate(DIGEST_FANOUT);
            self.digest_cursor = nodes.last().cloned();
        }
        nodes
    }

    /// The next retransmission or digest request.
    pub(crate) fn deadline(&self, peers: &Peers, timing: &Timing) -> Option<Time> {
        debug_assert!(peers.live_names().eq(self.sessions.keys()));
        let deadlines = peers
            .live()
            .zip(self.sessions.values())
            .flat_map(|((_, peer), session)| {
                let ask_at = session.ask_at(peer, &self.published, self.digests_wanted_after, timing);
                [session.resend_at, ask_at]
            });
        deadlines.flatten().min()
    }

    pub(crate) fn poll_reply(&mut self, peers: &Peers) -> Option<Effect> {
        while let Some((to, reply)) = self.replies.pop_first() {
            let Some(peer) = peers.get(&to) else {
                continue;
            };
            let message = match reply {
                Reply::Digest => Message::Digest(self.published.digest_for(peer)),
                Reply::Have => Message::Have(peer.received()),
            };
            return Some(Effect::Send { to, message });
        }
        None
    }
}

impl Published {
    const fn versions(&self) -> (Version, Version) {
        (self.profile.version, self.table.version())
    }

    fn digest_for(&self, peer: &Peer) -> Digest {
        let (profile, table) = self.versions();
        let have = peer.received();
        Digest { profile, table, have }
    }
}

impl Session {
    fn has_acked(&self, published: &Published) -> bool {
        (self.acked_profile, self.acked_table) == published.versions()
    }

    fn acknowledge(&mut self, have: Have, published: &Published) {
        if have.table > self.acked_table {
            self.resends = 0;
        }
        self.acked_profile = have.profile.min(published.profile.version);
        self.acked_table = have.table.min(published.table.version());
        self.sent_table = self.sent_table.max(self.acked_table);
        self.in_flight.retain(|upto| *upto > have.table);
    }

    /// Treats everything unacknowledged as lost.
    fn rewind(&mut self) {
        self.sent_table = self.acked_table;
        self.in_flight.clear();
        self.resend_at = None;
    }

    /// Sends the state that the peer lacks. If that exceeds the window, also queues a digest. Its table version tells
    /// the peer that more records are coming. The peer would otherwise take their VIPs, which look unowned.
    fn push(
        &mut self,
        now: Time,
        to: &NodeName,
        published: &Published,
        replies: &mut BTreeSet<(NodeName, Reply)>,
        outbox: &mut Outbox,
    ) {
        self.resend_at.get_or_insert(now + published.resend);
        if self.acked_profile < published.profile.version {
            outbox.send(to, Message::Profile(published.profile.clone()));
        }
        self.fill_window(to, &published.table, outbox);
        if self.sent_table < published.table.version() {
            replies.insert((to.clone(), Reply::Digest));
        }
    }

    /// Sends further `Changes` messages of at most `BUDGET` bytes each, until the window is full.
    fn fill_window(&mut self, to: &NodeName, table: &Table, outbox: &mut Outbox) {
        // A retransmission sends only one message. The peer may be overloaded, and one is enough to get a reply.
        let window = if self.resends == 0 { WINDOW } else { 1 };
        while self.in_flight.len() < window
            && let Some(changes) = table.changes_after(self.sent_table, BUDGET)
        {
            self.sent_table = changes.upto;
            self.in_flight.push_back(changes.upto);
            outbox.send(to, Message::Changes(changes));
        }
    }

    /// When to request a digest from the peer, if one is needed.
    fn ask_at(
        &self,
        peer: &Peer,
        published: &Published,
        wanted_after: Time,
        timing: &Timing,
    ) -> Option<Time> {
        let earliest = self.asked_at + timing.ask;
        let has_peers_state =
            peer.sent_digest_after(wanted_after) && peer.is_synced() && peer.profile().is_some();
        let has_given_up = !self.has_acked(published) && self.resend_at.is_none();
        if !has_peers_state || has_given_up {
            return Some(earliest);
        }
        // Both sides are in sync, so normally no request is needed. The exception is a peer that the failure detector
        // does not list as up; `only_heard_at` returns `None` for all others. Such a peer stays live only while its
        // messages keep arriving, so ask it when its periodic digest is overdue.
        let heard_at = peer.only_heard_at()?;
        Some(earliest.max(heard_at + timing.digest * 3 / 2))
    }
}
