//! Decides which peers this speaker lists as missing in its NodeState object.
//!
//! If a peer were listed at once, each restart of a speaker would make every other node write its NodeState twice. A
//! peer is therefore listed only after a grace period.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::membership::Departure;
use ferrolb_core::time::Time;

/// A peer is missing after this long without being a gossip member.
const GRACE: Duration = Duration::from_secs(5);

/// Replaces [`GRACE`] for a peer that is likely to return: it announced its exit, or it is unstable.
const LONG_GRACE: Duration = Duration::from_secs(60);

/// A peer is unstable after this many timeouts, until it has had none for [`STABLE_AFTER`].
const UNSTABLE_TIMEOUTS: u32 = 3;
const STABLE_AFTER: Duration = Duration::from_secs(300);

/// The other Nodes.
#[derive(Debug, Default)]
pub(super) struct Peers(BTreeMap<NodeName, Peer>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// Not heard yet, and known for less than [`GRACE`].
    Unknown,
    Heard,
    Missing,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    presence: Presence,
    /// When the peer was last a member, or else when its Node appeared.
    seen_at: Time,
    /// The peer announced its exit, and has not returned yet.
    has_left: bool,
    /// How often the peer has timed out since it was last stable.
    timeouts: u32,
    timed_out_at: Time,
}

impl Peers {
    /// Updates the peers in `nodes`, and forgets all others. `members` is more recent than `departures`, so a peer
    /// that is in both has returned.
    pub(super) fn update<'a>(
        &mut self,
        now: Time,
        nodes: impl Iterator<Item = &'a str>,
        departures: &BTreeMap<NodeName, Departure>,
        members: &BTreeSet<NodeName>,
    ) {
        let mut previous = std::mem::take(&mut self.0);
        for name in nodes {
            let (name, mut peer) = previous
                .remove_entry(name)
                .unwrap_or_else(|| (name.into(), Peer::new(now)));
            peer.update(now, departures.get(&name).copied(), members.contains(&name));
            self.0.insert(name, peer);
        }
    }

    pub(super) fn with(&self, presence: Presence) -> impl Iterator<Item = &NodeName> {
        let peers = self.0.iter().filter(move |(_, peer)| peer.presence == presence);
        peers.map(|(name, _)| name)
    }

    pub(super) fn unstable(&self) -> impl Iterator<Item = &NodeName> {
        let peers = self.0.iter().filter(|(_, peer)| peer.is_unstable());
        peers.map(|(name, _)| name)
    }
}

impl Peer {
    const fn new(now: Time) -> Self {
        Self {
            presence: Presence::Unknown,
            seen_at: now,
            has_left: false,
            timeouts: 0,
            timed_out_at: now,
        }
    }

    fn update(&mut self, now: Time, departure: Option<Departure>, is_member: bool) {
        if now >= self.timed_out_at + STABLE_AFTER {
            self.timeouts = 0;
        }
        match departure {
            Some(Departure::Left) => self.has_left = true,
            Some(Departure::Silent) => {
                self.timeouts = self.timeouts.saturating_add(1);
                self.timed_out_at = now;
            }
            None => {}
        }
        let grace = if self.has_left || self.is_unstable() {
            LONG_GRACE
        } else {
            GRACE
        };
        if is_member {
            self.presence = Presence::Heard;
            self.seen_at = now;
            self.has_left = false;
        } else if now >= self.seen_at + grace {
            self.presence = Presence::Missing;
        }
    }

    const fn is_unstable(&self) -> bool {
        self.timeouts >= UNSTABLE_TIMEOUTS
    }
}
