//! Tracks which peers are live, and holds the profile and records that each has published.
//!
//! Each speaker runs the election on its own copy of what its peers publish:
//!
//! - A peer's node profile includes its *stage*: `Starting`, `Syncing`, `Ready` to take VIPs, or `Draining` before it
//!   exits.
//! - Its ownership records form a table whose version grows with each change.
//! - Its digests have the latest versions of both, and reveal any update that was lost.
//!
//! The copy is kept only while the peer is *live*. Normally *membership*, the failure detector, decides that. But a
//! peer's messages can arrive before membership reports it up, so each message also makes it live for a short time.
//! Such a peer is *only heard*.
//!
//! A [`Boot`] identifies one instance of a speaker, and grows with each restart. An instance that has announced its
//! exit never becomes live again.
//!
//! For example, a digest arrives from the unknown n2, and mentions version 8 of its table of records. n2 is now live,
//! and is *synced* once the records up to version 8 have arrived. If membership does not report n2 up, and nothing more
//! arrives for 850 ms, n2 is down and its records are dropped.
//!
//! [Glossary](crate::glossary): digest, node profile, ownership record.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::timing::Timing;
use super::wire::message::{Have, Profile, Stage};
use crate::k8s::node::{Boot, NodeName};
use crate::net::interface::{Interface, MacAddress};
use crate::placement::cluster_state::ClusterState;
use crate::placement::rank::Load;
use crate::placement::record::Record;
use crate::placement::table::{Changes, Entry, Replica, Version};
use crate::time::Time;

/// How many peers get a digest in each periodic round. A large cluster would otherwise be kept busy by digests alone.
pub(crate) const DIGEST_FANOUT: usize = 16;

/// How long after its link returns a node may be unable to reach a neighbor. Its kernel may still wait for the reply to
/// a lost ARP or NDP request, and then drops the packets that it queued. Linux retransmits after 1 s.
const NEIGHBOR_RETRANSMISSION: Duration = Duration::from_millis(1_200);

/// A membership event about a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum MemberEvent {
    /// The peer is reachable.
    Up {
        /// The peer.
        node: NodeName,
        /// The instance of its speaker.
        boot: Boot,
    },
    /// The peer left, or no datagram has arrived from it for 3.5 heartbeat intervals.
    ///
    /// Its records stop counting. A later message makes it live again, even before membership reports it up.
    Down {
        /// The peer.
        node: NodeName,
        /// The instance of its speaker.
        boot: Boot,
    },
}

/// A change in a peer's liveness.
#[derive(Debug)]
pub(crate) enum Liveness {
    /// The peer was down or unknown, and is now live.
    Joined,
    /// A peer that was only heard is now up in membership. Messages that this node sent it before may have been
    /// undeliverable.
    Routable,
    /// The peer failed or restarted while it had these records.
    Failed(Replica),
    /// The peer exited. If `is_incomplete`, its last changes to `records` have not arrived.
    Left { records: Replica, is_incomplete: bool },
}

/// The other speakers, live or not.
#[derive(Clone, Debug)]
pub(crate) struct Peers {
    local: NodeName,
    /// How long a message keeps a peer live: [`Timing::heard`].
    timeout: Duration,
    by_name: BTreeMap<NodeName, Peer>,
}

/// The latest known instance of another speaker.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    boot: Boot,
    presence: Presence,
    /// The MAC addresses in the peer's last profile. They are kept while it is down and across its restarts.
    macs: BTreeSet<MacAddress>,
    /// The peer's last profile said that its API watches were failing. This is kept while the peer is down.
    pub(crate) lacked_api: bool,
    published: Published,
    /// The peer gets no rebalancing offer before this time, because it did not accept the last one.
    rebalance_after: Time,
    /// When the peer can reach its neighbors again after its last outage. `None` until it is first live.
    recovered_at: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Down,
    /// Live only because of a message received at this time.
    Heard(Time),
    /// Membership reports the peer up.
    Up,
    /// The peer's `Leave` arrived at this time.
    Left(Time),
}

/// The local copy of a live peer's state.
#[derive(Clone, Debug, Default)]
struct Published {
    profile: Option<Profile>,
    records: Replica,
    /// The highest table version that the peer has mentioned.
    advertised: Option<Version>,
    /// When the peer's last digest arrived.
    digest_at: Option<Time>,
    /// Since when `records` is not known to be complete.
    behind_since: Option<Time>,
    /// `records` has been complete at least once.
    was_synced: bool,
    /// When the peer last took a VIP, or else when it reached the stage `Ready`.
    progress_at: Option<Time>,
}

impl Peers {
    pub(crate) const fn new(local: NodeName, timing: &Timing) -> Self {
        Self {
            local,
            timeout: timing.heard,
            by_name: BTreeMap::new(),
        }
    }

    /// This node's name.
    pub(crate) const fn local(&self) -> &NodeName {
        &self.local
    }

    pub(crate) fn get(&self, node: &NodeName) -> Option<&Peer> {
        self.by_name.get(node)
    }

    pub(crate) fn get_mut(&mut self, node: &NodeName) -> Option<&mut Peer> {
        self.by_name.get_mut(node)
    }

    /// The live peers, ordered by name.
    pub(crate) fn live(&self) -> impl Iterator<Item = (&NodeName, &Peer)> {
        self.by_name.iter().filter(|(_, peer)| peer.is_live())
    }

    pub(crate) fn live_names(&self) -> impl Iterator<Item = &NodeName> {
        self.live().map(|(node, _)| node)
    }

    pub(crate) fn profiles(&self) -> impl Iterator<Item = (&NodeName, &Profile)> {
        self.live()
            .filter_map(|(node, peer)| peer.profile().map(|profile| (node, profile)))
    }

    /// The live peers in stage `Ready`.
    pub(crate) fn ready(&self) -> impl Iterator<Item = (&NodeName, &Profile)> {
        self.profiles()
            .filter(|(_, profile)| profile.stage == Stage::Ready)
    }

    /// Whether a node is this one or a live peer.
    pub(crate) fn is_live(&self, node: &NodeName) -> bool {
        *node == self.local || self.get(node).is_some_and(Peer::is_live)
    }

    /// Whether a node is a live peer in stage `Ready`.
    pub(crate) fn is_ready(&self, node: &NodeName) -> bool {
        self.ready().any(|(name, _)| name == node)
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.live().next().is_none()
    }

    pub(crate) fn with_mac(&self, mac: MacAddress) -> Option<&NodeName> {
        self.by_name
            .iter()
            .find_map(|(node, peer)| peer.macs.contains(&mac).then_some(node))
    }

    /// A peer's record for a VIP, if the peer considers itself the owner.
    pub(crate) fn record(&self, node: &NodeName, vip: IpAddr) -> Option<Record> {
        let peer = self.get(node)?;
        let entry = peer.published.records.get(vip)?;
        // The table also has entries for VIPs that the peer has released. Only the entry of an owned VIP has a slot,
        // which is the peer's position in the takeover order.
        let slot = entry.standing.slot()?;
        Some(Record {
            epoch: entry.epoch,
            slot,
            node: node.clone(),
        })
    }

    /// The number of VIPs per live speaker. `owned` is the number that this node owns.
    pub(crate) fn load(&self, owned: usize) -> Load {
        let mut load = Load::default();
        load.add(&self.local, owned);
        for (node, peer) in self.live() {
            load.add(node, peer.published.records.held());
        }
        load
    }

    /// Each live peer gets `timing.sync` to deliver its missing records. Returns the earliest of those deadlines
    /// that is still ahead.
    pub(crate) fn awaits_records_until(&self, now: Time, timing: &Timing) -> Option<Time> {
        self.live()
            .filter_map(|(_, peer)| peer.published.behind_since)
            .map(|since| since + timing.sync)
            .filter(|until| *until > now)
            .min()
    }

    pub(crate) fn all_sent_digest_after(&self, since: Time) -> bool {
        self.live().all(|(_, peer)| peer.sent_digest_after(since))
    }

    /// How long a peer's digest counts as recent. `timeout` is a little over two rounds of digests. A round reaches
    /// only `DIGEST_FANOUT` nodes, so with 32 peers this node gets a digest every second round, and the lifetime
    /// doubles.
    pub(crate) fn digest_lifetime(&self) -> Duration {
        let rounds = self.live().count().div_ceil(DIGEST_FANOUT).max(1);
        self.timeout * u32::try_from(rounds).unwrap_or(u32::MAX)
    }

    /// Whether input from an instance of a speaker counts. It does not if the instance has left or been replaced.
    pub(crate) fn accepts(&self, node: &NodeName, boot: Boot) -> bool {
        if *node == self.local {
            return false;
        }
        match self.get(node) {
            None => true,
            Some(peer) if peer.boot == boot => peer.left_at().is_none(),
            Some(peer) => peer.boot < boot,
        }
    }

    /// Registers an [accepted](Self::accepts) instance. If the speaker has restarted, returns the failure of its
    /// previous instance.
    pub(crate) fn register(&mut self, node: &NodeName, boot: Boot) -> Option<Liveness> {
        let peer = self
            .by_name
            .entry(node.clone())
            .or_insert_with(|| Peer::new(boot));
        // The instance is already known, or has just been inserted.
        if boot <= peer.boot {
            return None;
        }
        let old = std::mem::replace(peer, Peer::new(boot));
        peer.macs = old.macs;
        Some(Liveness::Failed(old.published.records))
    }

    /// Handles membership's report that a peer is up.
    pub(crate) fn mark_up(&mut self, now: Time, node: &NodeName) -> Option<Liveness> {
        let peer = self.get_mut(node)?;
        if peer.only_heard_at().is_some() {
            peer.presence = Presence::Up;
            return Some(Liveness::Routable);
        }
        peer.connect(now, Presence::Up)
    }

    /// Handles any message from a peer, which keeps the peer live for `timeout`.
    pub(crate) fn mark_heard(&mut self, now: Time, node: &NodeName) -> Option<Liveness> {
        let peer = self.get_mut(node)?;
        if peer.presence == Presence::Up {
            return None;
        }
        peer.connect(now, Presence::Heard(now))
    }

    pub(crate) fn mark_down(&mut self, node: &NodeName, boot: Boot) -> Option<Liveness> {
        let peer = self.get_mut(node)?;
        if boot < peer.boot || !peer.is_live() {
            return None;
        }
        Some(Liveness::Failed(peer.disconnect(Presence::Down)))
    }

    /// Handles a peer's `Leave` message. `table` is the final version of its records.
    pub(crate) fn mark_left(&mut self, now: Time, node: &NodeName, table: Version) -> Option<Liveness> {
        let peer = self.get_mut(node)?;
        let records = peer.disconnect(Presence::Left(now));
        let is_incomplete = records.version() < table;
        Some(Liveness::Left {
            records,
            is_incomplete,
        })
    }

    /// Marks down the next peer that was only heard and has gone silent.
    pub(crate) fn pop_expired(&mut self, now: Time) -> Option<(NodeName, Liveness)> {
        let is_expired = |peer: &Peer| peer.only_heard_at().is_some_and(|at| at + self.timeout <= now);
        let (node, peer) = self.by_name.iter_mut().find(|(_, peer)| is_expired(peer))?;
        Some((node.clone(), Liveness::Failed(peer.disconnect(Presence::Down))))
    }

    /// When [`Self::pop_expired`] has its next result.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let oldest = self.by_name.values().filter_map(Peer::only_heard_at).min()?;
        Some(oldest + self.timeout)
    }

    /// Treats every peer's records as incomplete until it advertises its version again. This is needed when a local
    /// link comes up, because this node may have missed updates.
    pub(crate) fn resync(&mut self, now: Time) {
        for Peer { published, .. } in self.by_name.values_mut().filter(|peer| peer.is_live()) {
            published.advertised = None;
            published.digest_at = None;
            published.was_synced = false;
            published.behind_since.get_or_insert(now);
        }
    }

    /// Forgets dead peers whose Node was deleted.
    pub(crate) fn purge(&mut self, cluster: &ClusterState) {
        self.by_name
            .retain(|node, peer| peer.is_live() || cluster.nodes.contains_key(node));
    }
}

impl Peer {
    fn new(boot: Boot) -> Self {
        Self {
            boot,
            presence: Presence::Down,
            macs: BTreeSet::new(),
            lacked_api: false,
            published: Published::default(),
            rebalance_after: Time::ZERO,
            recovered_at: None,
        }
    }

    /// Makes the peer live. Returns `Joined` if it was down.
    fn connect(&mut self, now: Time, presence: Presence) -> Option<Liveness> {
        let was_down = self.presence == Presence::Down;
        self.presence = presence;
        if !was_down {
            return None;
        }
        self.published.behind_since = Some(now);
        self.recovered_at = match self.recovered_at {
            // The first contact with an instance follows no outage.
            None => Some(Time::ZERO),
            Some(_) => Some(now + NEIGHBOR_RETRANSMISSION),
        };
        Some(Liveness::Joined)
    }

    /// Drops the peer's published state, and returns the records that it had.
    fn disconnect(&mut self, presence: Presence) -> Replica {
        self.presence = presence;
        std::mem::take(&mut self.published).records
    }

    const fn is_live(&self) -> bool {
        matches!(self.presence, Presence::Up | Presence::Heard(_))
    }

    /// The time of the last message, if only that message keeps the peer live.
    pub(crate) const fn only_heard_at(&self) -> Option<Time> {
        match self.presence {
            Presence::Heard(at) => Some(at),
            _ => None,
        }
    }

    pub(crate) const fn left_at(&self) -> Option<Time> {
        match self.presence {
            Presence::Left(at) => Some(at),
            _ => None,
        }
    }

    pub(crate) const fn macs(&self) -> &BTreeSet<MacAddress> {
        &self.macs
    }

    pub(crate) const fn profile(&self) -> Option<&Profile> {
        self.published.profile.as_ref()
    }

    pub(crate) fn profile_in(&self, stage: Stage) -> Option<&Profile> {
        self.profile().filter(|profile| profile.stage == stage)
    }

    /// Whether the peer is live, but has not finished its startup.
    pub(crate) fn is_starting(&self) -> bool {
        let stage = self.profile().map(|profile| profile.stage);
        self.is_live() && matches!(stage, None | Some(Stage::Starting | Stage::Syncing))
    }

    pub(crate) fn is_owner(&self) -> bool {
        self.published.records.held() > 0
    }

    /// When the peer last took a VIP, or else when it reached the stage `Ready`. A peer with recent progress gets
    /// more time to take an unowned VIP before the next candidate does.
    pub(crate) const fn progress_at(&self) -> Option<Time> {
        self.published.progress_at
    }

    /// The versions received from the peer.
    pub(crate) fn received(&self) -> Have {
        Have {
            boot: self.boot,
            profile: self.profile().map_or(Version::NONE, |profile| profile.version),
            table: self.published.records.version(),
        }
    }

    /// Whether all advertised records have arrived, and a digest has confirmed how many there are.
    pub(crate) const fn is_synced(&self) -> bool {
        self.published.digest_at.is_some() && self.published.behind_since.is_none()
    }

    /// Whether the initial sync is over, so that any further record is a recent change.
    pub(crate) const fn was_synced(&self) -> bool {
        self.published.was_synced
    }

    /// Whether the peer is synced according to a digest younger than `max_age`.
    pub(crate) fn is_current(&self, now: Time, max_age: Duration) -> bool {
        self.is_synced() && self.published.digest_at.is_some_and(|at| now < at + max_age)
    }

    pub(crate) fn sent_digest_after(&self, since: Time) -> bool {
        self.published.digest_at.is_some_and(|at| at > since)
    }

    pub(crate) fn accepts_rebalancing(&self, now: Time) -> bool {
        self.rebalance_after <= now
    }

    pub(crate) const fn suspend_rebalancing(&mut self, until: Time) {
        self.rebalance_after = until;
    }

    /// The earliest time for an optional move to this peer. Before it, the peer may be unable to reply to clients.
    pub(crate) fn recovered_at(&self) -> Time {
        self.recovered_at.unwrap_or(Time::ZERO)
    }

    /// Stores a profile. Returns whether it was newer than the stored one.
    pub(crate) fn receive_profile(&mut self, now: Time, profile: Profile) -> bool {
        if profile.version <= self.received().profile {
            return false;
        }
        self.lacked_api = !profile.follows_api;
        self.macs = profile.interfaces.iter().flat_map(Interface::macs).collect();
        if profile.stage == Stage::Ready {
            self.published.progress_at.get_or_insert(now);
        }
        let has_new_link = self
            .profile()
            .is_some_and(|old| old.interfaces.len() < profile.interfaces.len());
        if has_new_link {
            self.recovered_at = Some(now + NEIGHBOR_RETRANSMISSION);
        }
        self.published.profile = Some(profile);
        true
    }

    /// Applies changes and returns the entries that were new.
    pub(crate) fn receive_changes(&mut self, now: Time, changes: &Changes) -> Vec<Entry> {
        let entries = self.published.records.apply(changes);
        // A held entry says that the peer owns the VIP.
        if entries.iter().any(|entry| entry.standing.is_held()) {
            self.published.progress_at = Some(now);
        }
        self.published.advertise(now, changes.upto);
        entries
    }

    pub(crate) fn receive_digest(&mut self, now: Time, table: Version) {
        self.published.advertise(now, table);
        self.published.digest_at = Some(now);
    }
}

impl Published {
    /// Records that the peer has mentioned a version of its table, and whether the local copy has reached it.
    fn advertise(&mut self, now: Time, table: Version) {
        self.advertised = self.advertised.max(Some(table));
        if self.advertised <= Some(self.records.version()) {
            self.behind_since = None;
            self.was_synced = true;
        } else {
            self.behind_since.get_or_insert(now);
        }
    }
}
