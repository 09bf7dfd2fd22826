//! Decides when to fall back to Ethernet frames because UDP is blocked.
//!
//! A firewall or a broken route can block the gossip port between nodes on the same LAN, which would then announce
//! the same VIPs. A silent member is therefore also probed by Ethernet broadcast:
//!
//! - A member that gets a hello or probe over Ethernet duplicates its traffic to the sender there, for 8 s or until
//!   the sender confirms that UDP works.
//! - A member that hears a peer only over Ethernet keeps renewing that request.
//! - A member that repeats an unanswered offer probes its target, which it may not be monitoring.
//! - A member that is alone or misses peers periodically broadcasts for them.
//!
//! The rest of the protocol treats both transports alike.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use super::identity::SenderId;
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, MacAddress};
use crate::time::Time;

/// How long a request for frames lasts. In a group of 100 this spans two digests, either of which triggers a
/// renewal.
const REQUEST_TTL: Duration = Duration::from_secs(8);
/// The UDP and Ethernet copies of a packet arrive within this time, unless the receiver is starved of CPU.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(20);
/// A broadcast from a peer that was heard over UDP within this time does not indicate blocked UDP.
const UDP_RECENT: Duration = Duration::from_millis(100);
/// How often to tell a peer whether its frames are needed, since that message can be lost.
const FEEDBACK_INTERVAL: Duration = Duration::from_millis(500);
/// UDP counts as blocked after this long with only frames. Peers send several packets in that time.
const UDP_TIMEOUT: Duration = Duration::from_secs(1);
/// Requests within this time of the first are parts of one batch, not retransmissions.
const REPLY_TIMEOUT: Duration = Duration::from_millis(10);
/// A silent peer's state expires after this time.
const PEER_TTL: Duration = Duration::from_secs(10);
/// The interval between discovery broadcasts of the whole group, and how long a new member tries only UDP.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// A member that loses its last peer searches more often, because its announcements misdirect clients from the moment
/// that its port works again. The interval is this share of the time alone, within the two limits.
const REJOIN_SHARE: u32 = 250;
const MIN_REJOIN_INTERVAL: Duration = Duration::from_millis(20);
/// The limit grows with every so many lost peers, since all of them may be searching.
const REJOIN_GROUP: usize = 16;
/// The pause before that search. Peers count a broadcast as a sign of life, and must first mark a member down that
/// can send but not receive.
const REJOIN_DELAY: Duration = Duration::from_millis(600);
/// How long a new member waits for seed addresses before it broadcasts.
const SEED_TIMEOUT: Duration = Duration::from_millis(25);

/// The source or destination of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// A UDP socket.
    Socket(SocketAddr),
    /// A host on one of this node's links, by Ethernet frames.
    Neighbor(Neighbor),
}

/// A host on one of this node's links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Neighbor {
    /// The link.
    pub interface: IfIndex,
    /// The host.
    pub mac: MacAddress,
}

/// Tracks the working transports of each peer, and schedules discovery broadcasts.
#[derive(Debug)]
pub(super) struct EthernetFallback {
    heard: BTreeMap<SenderId, Heard>,
    since: Time,
    search_at: Time,
    /// When the last peer timed out; `None` once a peer is up.
    isolated_at: Option<Time>,
    /// The target of the last discovery broadcast.
    sought: Option<NodeName>,
}

/// The transport state of one peer.
#[derive(Debug, Default)]
struct Heard {
    /// When the latest datagram came by UDP.
    socket_at: Option<Time>,
    /// Where the latest frame came from, and when.
    frame: Option<(Neighbor, Time)>,
    /// When the peer's request for frames expires.
    wanted_until: Option<Time>,
    /// Since when only frames have arrived; `None` if the last datagram came over UDP.
    alone_since: Option<Time>,
    /// When the first request since the peer's latest datagram was sent.
    awaited_since: Option<Time>,
    /// When the peer was last told to start, and to stop, sending frames.
    asked: Option<Time>,
    spared: Option<Time>,
}

/// Feedback for a peer that sends frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// Keep sending frames, because UDP does not arrive.
    Frames,
    /// Stop sending frames, because UDP arrives too.
    Nothing,
}

/// The target of a discovery broadcast.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Search {
    /// Any member, because no peer is up.
    AnyMember,
    /// A member that is down or unreachable.
    For(NodeName),
}

impl EthernetFallback {
    pub(super) fn new(now: Time) -> Self {
        Self {
            heard: BTreeMap::new(),
            since: now,
            search_at: now + SEED_TIMEOUT,
            isolated_at: None,
            sought: None,
        }
    }

    /// Postpones discovery broadcasts, because seeds are known and UDP is tried first.
    pub(super) fn note_seeds(&mut self) {
        self.search_at = self.search_at.max(self.since + DISCOVERY_INTERVAL);
    }

    /// Records that the last peer timed out.
    pub(super) fn note_isolated(&mut self, now: Time) {
        self.isolated_at = Some(now);
        self.search_at = now + REJOIN_DELAY;
    }

    pub(super) const fn poll_timeout(&self) -> Time {
        self.search_at
    }

    /// Records a packet from a peer; `is_for_all` if it may be a broadcast. Returns the feedback that is due.
    pub(super) fn note_heard(
        &mut self,
        of: SenderId,
        from: Peer,
        is_for_all: bool,
        now: Time,
    ) -> Option<Need> {
        let heard = self.heard.entry(of).or_default();
        heard.awaited_since = None;
        let neighbor = match from {
            Peer::Socket(_) => {
                (heard.socket_at, heard.alone_since) = (Some(now), None);
                return None;
            }
            Peer::Neighbor(neighbor) => neighbor,
        };
        heard.frame = Some((neighbor, now));
        let (need, told) = match heard.socket_at {
            // Broadcasts have no UDP copy.
            Some(at) if now < at + UDP_RECENT && is_for_all => return None,
            Some(at) if now < at + DUPLICATE_WINDOW => (Need::Nothing, &mut heard.spared),
            _ => {
                heard.alone_since.get_or_insert(now);
                (Need::Frames, &mut heard.asked)
            }
        };
        if told.is_some_and(|told| now < told + FEEDBACK_INTERVAL) {
            return None;
        }
        *told = Some(now);
        Some(need)
    }

    /// Records a request to a peer. Returns whether the peer is silent: since an earlier request, or for long.
    pub(super) fn note_request(&mut self, to: SenderId, now: Time) -> bool {
        let heard = self.heard.get_mut(&to);
        heard.is_none_or(|heard| *heard.awaited_since.get_or_insert(now) + REPLY_TIMEOUT <= now)
    }

    /// The peers that are heard only over Ethernet.
    pub(super) fn alone(&self, now: Time) -> impl Iterator<Item = SenderId> {
        let alone = self.heard.iter().filter(move |(_, heard)| heard.is_alone(now));
        alone.map(|(id, _)| *id)
    }

    /// Records a peer's request for frames.
    pub(super) fn want(&mut self, of: SenderId, now: Time) {
        if let Some(heard) = self.heard.get_mut(&of) {
            heard.wanted_until = Some(now + REQUEST_TTL);
        }
    }

    /// Stops frames to a peer that confirmed that UDP works.
    pub(super) fn stop_frames(&mut self, of: SenderId) {
        if let Some(heard) = self.heard.get_mut(&of) {
            heard.wanted_until = None;
        }
    }

    /// A peer's Ethernet address, if it requested frames.
    pub(super) fn neighbor(&self, of: SenderId) -> Option<Neighbor> {
        let heard = self.heard.get(&of)?;
        heard
            .frame
            .filter(|_| heard.wanted_until.is_some())
            .map(|(neighbor, _)| neighbor)
    }

    /// Expires requests and silent peers.
    pub(super) fn expire(&mut self, now: Time) {
        self.heard.retain(|_, heard| {
            heard.wanted_until = heard.wanted_until.filter(|until| now < *until);
            let last = heard.socket_at.max(heard.frame.map(|(_, at)| at));
            last.is_some_and(|last| now < last + PEER_TTL)
        });
    }

    /// The discovery broadcast that is due, if any. The interval grows with the group, so the total rate is
    /// constant.
    pub(super) fn poll_search<'a>(
        &mut self,
        up: usize,
        down: impl Iterator<Item = &'a NodeName>,
        now: Time,
    ) -> Option<Search> {
        self.isolated_at = self.isolated_at.filter(|_| up == 0);
        if now < self.search_at {
            return None;
        }
        let turns = u32::try_from(up + 1).unwrap_or(u32::MAX);
        self.search_at = now + DISCOVERY_INTERVAL.saturating_mul(turns);
        if let Some(isolated_at) = self.isolated_at {
            let groups = u32::try_from(down.count() / REJOIN_GROUP + 1).unwrap_or(u32::MAX);
            let interval =
                ((now - isolated_at) / REJOIN_SHARE).max(MIN_REJOIN_INTERVAL.saturating_mul(groups));
            self.search_at = self.search_at.min(now + interval);
            return Some(Search::AnyMember);
        }
        if up == 0 {
            return Some(Search::AnyMember);
        }
        let down: Vec<_> = down.collect();
        let next = down
            .iter()
            .filter(|name| Some(**name) > self.sought.as_ref())
            .min();
        self.sought = next.or_else(|| down.iter().min()).map(|name| (*name).clone());
        self.sought.clone().map(Search::For)
    }
}

impl Heard {
    fn is_alone(&self, now: Time) -> bool {
        self.alone_since.is_some_and(|since| since + UDP_TIMEOUT <= now)
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Socket(address) => address.fmt(f),
            Self::Neighbor(Neighbor { interface, mac }) => write!(f, "{mac} on interface {}", interface.0),
        }
    }
}
