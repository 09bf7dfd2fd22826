//! Group membership, failure detection and gossip encryption, without I/O.
//!
//! Speakers must learn quickly, and without the API server, that the owner of a VIP has failed. For example:
//!
//! 1. n2 starts and sends `Hello` to a seed address, where n1 replies with `Welcome`. After this handshake, n2 joins
//!    the group through n1, and both emit [`Output::Up`].
//! 2. n1 becomes the owner of a VIP, and sends n2 a heartbeat every 50 ms.
//! 3. n1 loses power. After 125 ms of silence, n2 probes n1 directly, through other members and by Ethernet broadcast.
//! 4. After 175 ms, n2 emits [`Output::Down`], and the election can move the VIP.
//!
//! [`Membership`] takes datagrams, time and seed addresses, and produces datagrams and events. SWIM (the foca
//! crate) tracks members, heartbeats detect failed owners sooner, and a join loop discovers peers. Ownership
//! messages pass through as opaque bytes.
//!
//! The caller, normally [`Speaker`](crate::speaker::Speaker) and its driver, must:
//!
//! - Drain [`Membership::poll_output`] after every call.
//! - Call [`Membership::handle_timeout`] at [`Membership::poll_timeout`], but **drain the socket first**, so that a
//!   queued reply does not count as a timeout.
//! - Delay reading until [`Membership::reads_after`], to save CPU.
//! - Never reuse a [`Boot`], even after a crash, because it is part of every nonce.
//! - On [`Output::Superseded`], restart with a higher boot ID.
//!
//! [Glossary](crate::glossary): boot, roster.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use foca::{OwnedNotification, State};

use crate::k8s::node::{Boot, NodeName};
use crate::time::Time;

mod clock;
mod codec;
mod detection;
mod envelope;
mod ethernet;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod heartbeats;
mod identity;
mod join;
mod keys;
mod packet;
mod probes;
mod profile;
mod receive;
mod rejected;
mod replay;
mod reply_limiter;
mod roster;
mod send;
mod swim;

pub use detection::{Detection, DetectionError};
pub use envelope::MAX_DATAGRAM;
pub use ethernet::{Neighbor, Peer};
pub use identity::SenderId;
pub use keys::{KeyError, Keys};
pub use profile::{FailoverProfile, FailoverProfileError};
pub use rejected::Rejected;
pub use roster::{Departure, Member};

use envelope::{OVERHEAD, Opener, Sealer};
use ethernet::{EthernetFallback, Search};
use heartbeats::Heartbeats;
use identity::Identity;
use join::Join;
use packet::Packet;
use reply_limiter::ReplyLimiter;
use roster::Roster;
use swim::Swim;

/// The maximum size of an ownership message: a datagram minus the envelope, packet kind and length.
pub const MAX_MESSAGE: usize = MAX_DATAGRAM - OVERHEAD - 3;

/// How long a SWIM timer may be delayed to share a wake-up with a heartbeat timer. It must stay below 20 ms, because
/// `clock.rs` takes a timer that late for a stall of this process.
const TIMER_SLACK: Duration = Duration::from_millis(10);

/// To save CPU, a small and stable group suspends SWIM's probes while every member has been heard within this time.
/// Members without VIPs send no heartbeats, but the election's periodic messages arrive more often than this.
const RECENTLY_HEARD: Duration = Duration::from_millis(420);

/// While SWIM is suspended, its remaining timers and the discovery timers may fire this late, so that they can share
/// a wake-up with other work. Heartbeat timers are never delayed.
const IDLE_SLACK: Duration = Duration::from_millis(80);

/// The configuration of one boot of a speaker.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Config {
    /// This node.
    pub name: NodeName,
    /// This speaker's boot ID.
    pub boot: Boot,
    /// The address at which peers reach this speaker.
    pub advertise: SocketAddr,
    /// The shared secrets.
    pub keys: Keys,
    /// How quickly peers detect a failure of this member.
    pub profile: FailoverProfile,
    /// Seeds SWIM's choice of probe and gossip targets. Should differ between boots.
    pub seed: u64,
}

/// A datagram to send, or a membership event.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Output {
    /// Send a datagram.
    Send {
        /// The destination.
        to: Peer,
        /// The encrypted bytes.
        datagram: Vec<u8>,
    },
    /// Send a datagram as an Ethernet broadcast on every link where VIPs may be announced.
    Broadcast {
        /// The encrypted bytes.
        datagram: Vec<u8>,
    },
    /// A member joined or restarted.
    Up(Member),
    /// A member left, or sent nothing for 3.5 of its heartbeat intervals, which is 175 ms by default.
    Down {
        /// Its node.
        name: NodeName,
        /// The boot that ended or became unreachable.
        boot: Boot,
        /// Whether the member left or timed out.
        departure: Departure,
    },
    /// An ownership message. The sender need not be up.
    Message {
        /// The node that sent it.
        from: NodeName,
        /// The sender's boot ID.
        boot: Boot,
        /// The message.
        bytes: Vec<u8>,
    },
    /// Peers know a later boot of this node and ignore this one.
    Superseded {
        /// The later boot ID.
        known: Boot,
    },
}

/// The membership state of one boot of a speaker.
pub struct Membership {
    keys: Keys,
    boot: Boot,
    /// This node's ID in envelope headers.
    own: SenderId,
    /// Encrypts outgoing packets.
    sealer: Sealer,
    /// Decrypts incoming datagrams, and knows when each sender was last heard.
    opener: Opener,
    /// Tracks the group's members, and slowly detects the failure of any of them.
    swim: Swim,
    /// When SWIM resumes unless the members are heard again; `None` while it runs.
    swim_suspended_until: Option<Time>,
    /// Quickly detects the failure of members that own VIPs.
    heartbeats: Heartbeats,
    /// Decides which seeds and former members to send `Hello` to.
    join: Join,
    /// Decides when to also gossip in raw Ethernet frames, because UDP is blocked.
    ethernet: EthernetFallback,
    /// [`Self::leave`] was called.
    has_left: bool,
    roster: Roster,
    /// The roster changed since it was last passed to the heartbeat detector.
    has_roster_changed: bool,
    /// Limits the replies to datagrams that may be replays.
    reply_limiter: ReplyLimiter,
    outputs: VecDeque<Output>,
}

impl Membership {
    /// Creates a member without peers.
    pub fn new(config: Config, now: Time) -> Self {
        let detection = config.profile.into();
        Self::with_detection(config, detection, now)
    }

    /// Like [`Self::new`], with `detection` in place of [`Config::profile`].
    pub fn with_detection(config: Config, detection: Detection, now: Time) -> Self {
        let Config {
            name,
            boot,
            advertise,
            keys,
            profile: _,
            seed,
        } = config;
        let own = SenderId::of(&name);
        let heartbeats = Heartbeats::new(name.clone(), detection.heartbeat());
        let identity = Identity {
            name,
            boot,
            renewal: 0,
            address: advertise,
        };
        Self {
            keys,
            boot,
            own,
            sealer: Sealer::new(own, boot),
            opener: Opener::new(own),
            swim: Swim::new(identity, detection.profile(), seed),
            swim_suspended_until: None,
            heartbeats,
            join: Join::new(now),
            ethernet: EthernetFallback::new(now),
            has_left: false,
            roster: Roster::default(),
            has_roster_changed: false,
            reply_limiter: ReplyLimiter::default(),
            outputs: VecDeque::new(),
        }
    }

    /// Restarts the peers' timeouts after this process stalled for three heartbeat intervals or more.
    pub fn handle_pause(&mut self, now: Time) {
        self.heartbeats.reset_timeouts(now);
    }

    /// Replaces the shared secrets. Members that share one of the new secrets stay up.
    pub fn set_keys(&mut self, keys: Keys) {
        self.keys = keys;
    }

    /// Replaces the addresses where members may be found.
    pub fn set_seeds(&mut self, mut seeds: BTreeSet<SocketAddr>, now: Time) {
        seeds.remove(&self.swim.identity().address);
        if !seeds.is_empty() {
            // Postpone discovery by Ethernet broadcast, so that the seeds are tried over UDP first.
            self.ethernet.note_seeds();
        }
        self.join.set_seeds(seeds, now);
    }

    /// Makes an isolated member look for its peers soon. Call it on news from the API server, which may mean that this
    /// node's switch port has opened. The election would otherwise act on that news before it hears the owners.
    pub(crate) fn hasten_search(&mut self, now: Time) {
        self.ethernet.hasten_search(now);
    }

    /// Fires due timers. The socket must have been drained.
    pub fn handle_timeout(&mut self, now: Time) {
        if self.has_left {
            return;
        }
        // foca reports inconsistencies in its probe cycle here, and recovers from them.
        let _recovered = self.swim.handle_timeout(now);
        self.heartbeats.handle_timeout(now);
        // Send `Hello` to the seeds and former members that are due for another attempt.
        let known = self.swim.members().map(|member| {
            let is_active = member.state() != State::Down;
            (member.id().address, is_active)
        });
        let hello_targets = self.join.poll_hellos(known, now);
        for address in hello_targets {
            let hello = Packet::Hello(self.swim.identity().clone());
            self.send_to_addresses(&[Peer::Socket(address)], &hello);
        }
        self.ethernet.expire(now);
        self.search(now);
        self.flush(now);
    }

    /// When to call `handle_timeout`; `None` after leaving.
    pub fn poll_timeout(&self) -> Option<Time> {
        if self.has_left {
            return None;
        }
        let heartbeats = self.heartbeats.poll_timeout();
        // A SWIM timer that is due just before a heartbeat timer needs no wake-up of its own.
        let can_coalesce = |due: Time| {
            heartbeats.is_some_and(|heartbeats| due < heartbeats && heartbeats <= due + TIMER_SLACK)
        };
        let swim = self.swim.poll_timeout().filter(|due| !can_coalesce(*due));
        let discovery = self.join.poll_timeout().min(self.ethernet.poll_timeout());
        Some(
            [heartbeats, swim, self.swim_suspended_until]
                .into_iter()
                .flatten()
                .fold(discovery, Time::min),
        )
    }

    /// [`Self::poll_timeout`], but up to [`IDLE_SLACK`] later while SWIM is suspended.
    pub(crate) fn wake_at(&self) -> Option<Time> {
        let due = self.poll_timeout()?;
        let Some(until) = self.swim_suspended_until else {
            return Some(due);
        };
        [
            Some(until),
            Some(due + IDLE_SLACK),
            self.heartbeats.poll_timeout(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// The time until which reading should be delayed. Members send heartbeats at the same time, and reading them
    /// in one batch is several times cheaper than waking for each.
    pub fn reads_after(&self) -> Option<Time> {
        if self.has_left {
            return None;
        }
        self.heartbeats.batch_until()
    }

    /// The next datagram or event.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Sends an ownership message to a member that is up. Works while leaving, too.
    ///
    /// Returns false and sends nothing if the member is down or the message exceeds [`MAX_MESSAGE`].
    pub fn send(&mut self, to: &NodeName, message: &[u8]) -> bool {
        match self.roster.get(to).map(|member| (member.id, member.address)) {
            Some((id, address)) => self.send_to_member(id, address, &Packet::Ownership(message)),
            None => false,
        }
    }

    /// Tells every member that this speaker exits, so that they need not wait for a timeout.
    ///
    /// Call it a few times, milliseconds apart, since datagrams can be lost. Membership sends nothing else
    /// afterwards.
    pub fn leave(&mut self) {
        // Sent directly to all members. foca would gossip it through three, and a relayed leave looks like a
        // failure.
        self.has_left = true;
        self.send_to_members(&self.roster.receivers(), &Packet::Leave);
    }

    /// The peers that are up.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.roster.members()
    }

    /// The peers that are heard only over Ethernet, because UDP is blocked.
    pub fn heard_in_frames(&self, now: Time) -> impl Iterator<Item = &NodeName> {
        self.ethernet
            .heard_only_in_frames(now)
            .filter_map(|id| self.roster.name_of(id))
    }

    /// The known node named in a datagram's header. This does not authenticate the datagram: use it after
    /// [`Self::handle_datagram`] has returned `Ok` or [`Rejected::Malformed`].
    pub fn sender_of(&self, datagram: &[u8]) -> Option<&NodeName> {
        self.roster.name_of(envelope::sender(datagram)?)
    }

    /// This speaker's boot ID.
    pub const fn boot(&self) -> Boot {
        self.boot
    }

    /// Whether joining has succeeded once or timed out. Readiness depends on it.
    pub fn has_joined(&self, now: Time) -> bool {
        self.join.has_joined_or_timed_out(now)
    }

    /// Converts the pending actions of SWIM and the heartbeat detector into outputs.
    fn flush(&mut self, now: Time) {
        self.flush_heartbeats(now);
        self.flush_swim();
        while let Some(notification) = self.swim.poll_notification() {
            let event = match notification {
                OwnedNotification::MemberUp(identity) => {
                    self.heartbeats.note_swim_up(&identity.name);
                    self.roster.mark_up(identity)
                }
                OwnedNotification::MemberDown(identity) => self.handle_swim_down(&identity.name, now),
                // The same node has a new SWIM identity, because it restarted or rejoined.
                OwnedNotification::Rename(_, new) => self.roster.rename(new),
                // This member has gained its first active peer.
                OwnedNotification::Active => {
                    self.join.note_connected();
                    None
                }
                // This member has lost its last peer (`Idle`), or the peers have declared it down.
                OwnedNotification::Idle | OwnedNotification::Defunct | OwnedNotification::Rejoin(_) => {
                    self.join.note_alone(now);
                    None
                }
            };
            self.report(event, now);
        }
        if std::mem::take(&mut self.has_roster_changed) {
            let names = self.roster.members().map(|member| member.name.clone());
            self.heartbeats.set_members(names.collect());
        }
        // Flush again: `set_members` may have queued packets that tell new members whether to expect heartbeats.
        self.flush_heartbeats(now);
        self.swim_suspended_until = self.all_heard_until().filter(|until| now < *until);
        self.swim.set_suspended(self.swim_suspended_until.is_some(), now);
    }

    /// Until when the members' other datagrams make SWIM's probes redundant. `None` if SWIM must run.
    fn all_heard_until(&self) -> Option<Time> {
        if !self.heartbeats.is_small_group() || !self.swim.is_converged() || self.suspects().next().is_some()
        {
            return None;
        }
        let members = self.roster.members();
        let last_heard = members.map(|member| self.opener.last_heard(member.id));
        // SWIM must also run if there is no member, or if one was never heard (`None` sorts before any time).
        let oldest = last_heard.min().flatten()?;
        Some(oldest + RECENTLY_HEARD)
    }

    /// Emits a roster change, if there is one. If the last peer has timed out, this node may be the one that is cut
    /// off, so it also schedules frequent discovery broadcasts.
    fn report(&mut self, event: Option<Output>, now: Time) {
        if let Some(Output::Down { departure, .. }) = &event
            && *departure == Departure::Silent
            && self.roster.members().next().is_none()
        {
            self.ethernet.note_isolated(now);
        }
        self.has_roster_changed |= event.is_some();
        self.outputs.extend(event);
    }

    /// Sends the messages that SWIM has queued.
    fn flush_swim(&mut self) {
        while let Some((to, bytes)) = self.swim.poll_send() {
            let known = self.roster.get(&to.name).map(|member| member.id);
            let id = known.unwrap_or_else(|| SenderId::of(&to.name));
            self.send_to_member(id, to.address, &Packet::Swim(&bytes));
        }
    }

    /// Broadcasts an Ethernet discovery packet if one is due.
    fn search(&mut self, now: Time) {
        let down = self.swim.members().filter(|member| member.state() == State::Down);
        let down = down.map(|member| &member.id().name);
        let up = self.roster.members().count();
        match self.ethernet.poll_search(up, down, now) {
            Some(Search::AnyMember) => self.broadcast(&Packet::Hello(self.swim.identity().clone())),
            // `Ask` is a probe, to which only the named member replies.
            Some(Search::For(name)) => self.broadcast(&Packet::Ask(self.last_seen(&name))),
            None => {}
        }
    }
}

impl fmt::Debug for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Membership")
            .field("identity", self.swim.identity())
            .field("roster", &self.roster)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    mod simulation;
}
