//! Decides when to fall back to Ethernet frames because UDP is blocked.
//!
//! A firewall or a broken route can block the gossip port between nodes on the same LAN, which would then announce
//! the same VIPs. A silent member is therefore also probed by Ethernet broadcast:
//!
//! - A hello or probe that arrives over Ethernet is a *request for frames*. Its receiver also sends its packets to
//!   that peer over Ethernet, for 8 s or until the peer confirms that UDP works.
//! - A member that hears a peer only over Ethernet keeps renewing its request for frames.
//! - A peer without VIPs sends no heartbeats that could be missed. It is probed if it ignores a handover offer.
//! - A member that is alone or misses peers periodically broadcasts for them.
//!
//! For example, a firewall starts to drop UDP from n1 to n2. n2 misses n1's heartbeats and broadcasts a probe. n1
//! replies in a frame. From then on, n1 sends each packet for n2 over both UDP and Ethernet, so n2 never marks n1
//! down.
//!
//! A *frame* here is a gossip datagram sent directly over Ethernet. The rest of the protocol treats both transports
//! alike.
//!
//! [Glossary](crate::glossary): isolated.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use super::identity::SenderId;
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, MacAddress};
use crate::time::Time;

/// How long a peer's request for frames lasts. The peer renews its request only in response to a frame, so one must
/// reach it within this time. Even in a group of 100, the election sends it two periodic messages in 8 s. The request
/// therefore survives the loss of one.
const REQUEST_TTL: Duration = Duration::from_secs(8);
/// The UDP and Ethernet copies of a packet arrive within this time, unless the receiver is starved of CPU.
const DUPLICATE_WINDOW: Duration = Duration::from_millis(20);
/// How long a UDP datagram from a peer shows that UDP works, when a broadcast from that peer arrives.
const UDP_RECENT: Duration = Duration::from_millis(100);
/// How often to tell a peer whether its frames are needed, since that message can be lost.
const FEEDBACK_INTERVAL: Duration = Duration::from_millis(500);
/// UDP counts as blocked after this long with only frames. Peers send several packets in that time.
const UDP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a peer has to reply. If another message is sent after this time and there is still no reply, the peer
/// counts as unresponsive. The delay keeps a burst of messages from having that effect.
const REPLY_TIMEOUT: Duration = Duration::from_millis(10);
/// A silent peer's state expires after this time.
const PEER_TTL: Duration = Duration::from_secs(10);
/// A *discovery broadcast* searches for missing peers. The group as a whole sends one per interval. A new member that
/// knows UDP addresses of possible peers tries only those for its first interval.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
/// Slows down the broadcasts of an isolated member, once its last peer has timed out. The interval is the time in
/// isolation divided by this number, up to [`DISCOVERY_INTERVAL`]. After 10 s, for example, it is 40 ms.
///
/// Such a member may answer for VIPs that its peers also own. That misdirects clients from the moment that its switch
/// port works again until it finds the peers, so it must search often.
const REJOIN_BACKOFF_DIVISOR: u32 = 250;
/// The shortest interval between the discovery broadcasts of an isolated member.
const MIN_REJOIN_INTERVAL: Duration = Duration::from_millis(20);
/// The lost peers may all be isolated and broadcasting too. To limit the total rate, the shortest interval grows by
/// [`MIN_REJOIN_INTERVAL`] for every 16 of them: it is 20 ms for up to 15 peers, and 40 ms for up to 31.
const LOST_PEERS_PER_STEP: usize = 16;
/// The delay before an isolated member's first discovery broadcast. Suppose that n1 can send but not receive. Its
/// peers count each broadcast as a sign of life, so n1 must stay quiet long enough for them to mark it down.
const REJOIN_DELAY: Duration = Duration::from_millis(600);
/// How long a new member waits for seeds (the UDP addresses of possible peers) before it broadcasts.
const SEED_TIMEOUT: Duration = Duration::from_millis(25);

/// The source or destination of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Peer {
    /// A UDP socket.
    Socket(SocketAddr),
    /// A host on one of this node's links, by Ethernet frames.
    Neighbor(Neighbor),
}

/// A host on one of this node's links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Neighbor {
    /// The link.
    pub interface: IfIndex,
    /// The host.
    pub mac: MacAddress,
}

/// Tracks the working transports of each peer, and schedules discovery broadcasts.
#[derive(Debug)]
pub(super) struct EthernetFallback {
    peers: BTreeMap<SenderId, PeerTransports>,
    started_at: Time,
    /// When the next discovery broadcast is due.
    search_at: Time,
    /// When the last peer timed out; `None` once a peer is up.
    isolated_at: Option<Time>,
    /// The target of the last discovery broadcast.
    last_searched: Option<NodeName>,
}

/// The transport state of one peer.
#[derive(Debug, Default)]
struct PeerTransports {
    /// When the latest datagram came by UDP.
    last_udp_at: Option<Time>,
    /// Where the latest frame came from, and when.
    frame: Option<(Neighbor, Time)>,
    /// When the peer's request for frames expires.
    wants_frames_until: Option<Time>,
    /// Since when only frames have arrived; `None` if the last datagram came over UDP.
    only_frames_since: Option<Time>,
    /// When this member sent the oldest message that the peer has yet to reply to.
    awaited_since: Option<Time>,
    /// When the peer was last told to send frames.
    told_to_send_at: Option<Time>,
    /// When the peer was last told to stop sending frames.
    told_to_stop_at: Option<Time>,
}

/// Feedback for a peer that sends frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feedback {
    /// Keep sending frames, because UDP does not arrive.
    SendFrames,
    /// Stop sending frames, because UDP arrives too.
    StopFrames,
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
            peers: BTreeMap::new(),
            started_at: now,
            search_at: now + SEED_TIMEOUT,
            isolated_at: None,
            last_searched: None,
        }
    }

    /// Postpones discovery broadcasts, because seeds are known and UDP is tried first.
    pub(super) fn note_seeds(&mut self) {
        self.search_at = self.search_at.max(self.started_at + DISCOVERY_INTERVAL);
    }

    /// Records that the last peer timed out.
    pub(super) fn note_isolated(&mut self, now: Time) {
        self.isolated_at = Some(now);
        self.search_at = now + REJOIN_DELAY;
    }

    /// Brings an isolated member's next discovery broadcast forward, however long it has been alone.
    pub(super) fn hasten_search(&mut self, now: Time) {
        if self.isolated_at.is_some_and(|at| at + REJOIN_DELAY <= now) {
            self.search_at = self.search_at.min(now + MIN_REJOIN_INTERVAL);
        }
    }

    pub(super) const fn poll_timeout(&self) -> Time {
        self.search_at
    }

    /// Records the transport of a packet from the peer `of`. Returns the feedback to send to that peer, if any is
    /// due.
    pub(super) fn note_heard(
        &mut self,
        of: SenderId,
        from: Peer,
        may_be_broadcast: bool,
        now: Time,
    ) -> Option<Feedback> {
        let peer = self.peers.entry(of).or_default();
        peer.awaited_since = None;
        let neighbor = match from {
            Peer::Socket(_) => {
                peer.last_udp_at = Some(now);
                peer.only_frames_since = None;
                return None;
            }
            Peer::Neighbor(neighbor) => neighbor,
        };
        peer.frame = Some((neighbor, now));
        let (feedback, told_at) = match peer.last_udp_at {
            // A broadcast has no UDP copy, so it is no evidence against UDP that worked recently.
            Some(at) if now < at + UDP_RECENT && may_be_broadcast => return None,
            // The UDP copy of this frame has just arrived, so the frame was unnecessary.
            Some(at) if now < at + DUPLICATE_WINDOW => (Feedback::StopFrames, &mut peer.told_to_stop_at),
            // The frame came without a UDP copy.
            _ => {
                peer.only_frames_since.get_or_insert(now);
                (Feedback::SendFrames, &mut peer.told_to_send_at)
            }
        };
        if told_at.is_some_and(|told_at| now < told_at + FEEDBACK_INTERVAL) {
            return None;
        }
        *told_at = Some(now);
        Some(feedback)
    }

    /// Records a message that a peer must reply to. Returns whether the peer is unresponsive: its reply to an earlier
    /// message is overdue, or it has not been heard for [`PEER_TTL`].
    pub(super) fn note_awaiting_reply(&mut self, to: SenderId, now: Time) -> bool {
        let Some(peer) = self.peers.get_mut(&to) else {
            return true;
        };
        let awaited_since = *peer.awaited_since.get_or_insert(now);
        awaited_since + REPLY_TIMEOUT <= now
    }

    /// The peers that are heard only over Ethernet.
    pub(super) fn heard_only_in_frames(&self, now: Time) -> impl Iterator<Item = SenderId> {
        self.peers
            .iter()
            .filter(move |(_, peer)| peer.is_udp_blocked(now))
            .map(|(id, _)| *id)
    }

    /// Records a peer's request for frames.
    pub(super) fn start_frames(&mut self, of: SenderId, now: Time) {
        if let Some(peer) = self.peers.get_mut(&of) {
            peer.wants_frames_until = Some(now + REQUEST_TTL);
        }
    }

    /// Stops frames to a peer that confirmed that UDP works.
    pub(super) fn stop_frames(&mut self, of: SenderId) {
        if let Some(peer) = self.peers.get_mut(&of) {
            peer.wants_frames_until = None;
        }
    }

    /// A peer's Ethernet address, if it requested frames.
    pub(super) fn neighbor(&self, of: SenderId) -> Option<Neighbor> {
        let peer = self.peers.get(&of)?;
        let (neighbor, _) = peer.frame?;
        peer.wants_frames_until.is_some().then_some(neighbor)
    }

    /// Expires requests and silent peers.
    pub(super) fn expire(&mut self, now: Time) {
        self.peers.retain(|_, peer| {
            peer.wants_frames_until = peer.wants_frames_until.filter(|until| now < *until);
            let last = peer.last_udp_at.max(peer.frame.map(|(_, at)| at));
            last.is_some_and(|last| now < last + PEER_TTL)
        });
    }

    /// The discovery broadcast that is due, if any, given the number of peers that are `up` and the names of those
    /// that are `down`. The interval grows with the group, so the total rate is constant.
    pub(super) fn poll_search<'a>(
        &mut self,
        up: usize,
        down: impl Iterator<Item = &'a NodeName>,
        now: Time,
    ) -> Option<Search> {
        if up > 0 {
            self.isolated_at = None;
        }
        if now < self.search_at {
            return None;
        }
        let group_size = u32::try_from(up + 1).unwrap_or(u32::MAX);
        self.search_at = now + DISCOVERY_INTERVAL.saturating_mul(group_size);
        if let Some(isolated_at) = self.isolated_at {
            // An isolated member searches more often: fastest at first, and more slowly the longer it stays alone.
            let steps = u32::try_from(down.count() / LOST_PEERS_PER_STEP + 1).unwrap_or(u32::MAX);
            let shortest = MIN_REJOIN_INTERVAL.saturating_mul(steps);
            let interval = ((now - isolated_at) / REJOIN_BACKOFF_DIVISOR).max(shortest);
            self.search_at = self.search_at.min(now + interval);
            return Some(Search::AnyMember);
        }
        if up == 0 {
            return Some(Search::AnyMember);
        }
        // Search for one member at a time, round-robin in the order of their names.
        let down: Vec<_> = down.collect();
        let next = down
            .iter()
            .filter(|name| Some(**name) > self.last_searched.as_ref())
            .min();
        self.last_searched = next.or_else(|| down.iter().min()).map(|name| (*name).clone());
        self.last_searched.clone().map(Search::For)
    }
}

impl PeerTransports {
    fn is_udp_blocked(&self, now: Time) -> bool {
        self.only_frames_since
            .is_some_and(|since| since + UDP_TIMEOUT <= now)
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
