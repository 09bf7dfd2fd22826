//! Tracks whether this speaker may announce and take VIPs: at startup, after a stall, and at exit.
//!
//! A speaker that does not know the current owners could take a VIP from a live one. It learns them by gossip. Each
//! owner publishes a *record* per VIP, with an *epoch* that counts the changes of owner. Each speaker also sends a
//! periodic *digest* with the latest version of its records, so that its peers notice a missed update.
//!
//! **Startup.** Nothing is persisted, so a new speaker knows no owners. It waits until every live peer has the
//! cluster state and has sent its records and epochs. The speaker is then *synced*, and gossips the stage `Ready`,
//! which is unrelated to the Node condition.
//!
//! The wait has two limits. If some peer is already synced, this is a *warm* start, and the wait ends at most 1 s
//! after that peer was found. Otherwise the whole cluster is starting *cold*. The speaker then waits up to 3 s for
//! the speaker of every Ready Node, so that the fastest does not take every VIP. A NotReady Node is probably down, but
//! may still own VIPs, so its speaker gets the 175 ms that a first answer can take.
//!
//! **Stall.** Peers may have taken over while this process did not run. It announces and takes nothing, and refuses
//! offers, until it has read its backlog and every live peer has confirmed its records, or 1 s has passed.
//!
//! **Exit.** The speaker offers all its VIPs to its peers for a bounded time, then sends `Leave`. In this file,
//! *drain* means that phase, and not `kubectl ferrolb drain`.
//!
//! For example, n2 restarts while n1 and n3 are synced. Their records arrive within milliseconds, and n2 is synced
//! too. If n3 is unreachable, n2 is synced 1 s after it found n1.

use super::outbox::Outbox;
use super::peers::Peers;
use super::timers::{Timer, Timers};
use super::wire::message::{Message, Stage};
use crate::k8s::node::NodeName;
use crate::placement::table::Version;
use crate::time::Time;

/// How often `Leave` is sent, because it is not acknowledged. At 5% loss, one peer in 8,000 misses all copies and relies
/// on membership.
const LEAVE_COPIES: u8 = 3;

/// The progress of startup, stall and exit. They are independent: a speaker can stall or be told to exit while it starts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lifecycle {
    startup: Startup,
    stall: Option<Stall>,
    exit: Option<Exit>,
}

#[derive(Clone, Debug, Default)]
struct Startup {
    /// The end of the 3 s wait for all speakers. It is set once the cluster state is complete, because peers cannot be
    /// found before the Nodes are known.
    cold_deadline: Option<Time>,
    /// By when every running speaker has answered this one. It is set together with `cold_deadline`.
    answers_due: Option<Time>,
    /// The end of the 1 s wait for the peers' records. It is set when the first synced peer is found.
    warm_deadline: Option<Time>,
    /// The time after which `extend_startup` has no effect: ten minutes after its first call.
    extensible_until: Option<Time>,
    /// One second after the end of startup; `None` until startup has finished. Before this time, peers that are still
    /// syncing are expected to finish too, and get their share of the VIPs.
    just_synced_until: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
enum Stall {
    /// Reading the messages that queued up, which may be outdated.
    ReadingBacklog,
    /// Waiting for each live peer to send a digest after `since`, which shows whether it has taken any VIP.
    AwaitingDigests { since: Time },
}

#[derive(Clone, Debug)]
enum Exit {
    Draining,
    Left { peers: Vec<NodeName>, copies_sent: u8 },
}

impl Lifecycle {
    pub(crate) const fn is_synced(&self) -> bool {
        self.startup.just_synced_until.is_some()
    }

    /// Whether startup finished less than 1 s ago.
    pub(crate) fn has_just_synced(&self, now: Time) -> bool {
        self.startup.just_synced_until.is_some_and(|until| now < until)
    }

    pub(crate) const fn is_resuming(&self) -> bool {
        self.stall.is_some()
    }

    /// Whether this speaker knows the current owners.
    pub(crate) const fn is_current(&self) -> bool {
        self.is_synced() && !self.is_resuming()
    }

    pub(crate) const fn is_exiting(&self) -> bool {
        self.exit.is_some()
    }

    pub(crate) const fn is_draining(&self) -> bool {
        matches!(self.exit, Some(Exit::Draining))
    }

    /// Whether `Leave` was sent. All input is ignored from then on.
    pub(crate) const fn has_left(&self) -> bool {
        matches!(self.exit, Some(Exit::Left { .. }))
    }

    /// Whether the last copy of `Leave` was sent, so that the process can exit.
    pub(crate) const fn is_drained(&self) -> bool {
        match &self.exit {
            Some(Exit::Left { peers, copies_sent }) => *copies_sent >= LEAVE_COPIES || peers.is_empty(),
            Some(Exit::Draining) | None => false,
        }
    }

    pub(crate) const fn stage(&self, has_cluster_state: bool) -> Stage {
        if self.is_exiting() {
            Stage::Draining
        } else if self.is_synced() {
            Stage::Ready
        } else if has_cluster_state {
            Stage::Syncing
        } else {
            Stage::Starting
        }
    }

    /// Starts or shortens the wait for peers. Call it during startup, once cluster state is complete.
    pub(crate) fn await_peers(&mut self, now: Time, peers: &Peers, timers: &mut Timers) {
        let startup = &mut self.startup;
        let timing = timers.timing();
        startup.cold_deadline.get_or_insert(now + timing.cold_start);
        startup.answers_due.get_or_insert(now + timing.digest_timeout());
        if peers.ready().next().is_some() {
            startup.warm_deadline.get_or_insert(now + timing.sync);
        }
        timers.set(Timer::Startup, startup.deadline());
    }

    /// By when every running speaker has answered this one; `None` once that time has passed.
    pub(crate) fn answers_due(&self, now: Time) -> Option<Time> {
        self.startup.answers_due.filter(|due| now < *due)
    }

    pub(crate) fn finish_startup(&mut self, now: Time, timers: &mut Timers) {
        self.startup = Startup {
            just_synced_until: Some(now + timers.timing().sync),
            ..Startup::default()
        };
        timers.set(Timer::Startup, None);
    }

    /// Restarts the 3 s wait because gossip from another Node failed to decrypt. That Node may own VIPs, and this
    /// speaker cannot read which.
    ///
    /// The extensions end after ten minutes. Otherwise two starting speakers with different keys would wait for each
    /// other forever, and spoofed packets could block a startup.
    pub(crate) fn extend_startup(&mut self, now: Time, timers: &mut Timers) {
        let startup = &mut self.startup;
        let timing = timers.timing();
        let limit = *startup
            .extensible_until
            .get_or_insert(now + timing.unreadable_gossip_wait());
        if limit <= now {
            return;
        }
        if let Some(deadline) = &mut startup.cold_deadline {
            *deadline = now + timing.cold_start;
        }
        timers.set(Timer::Startup, startup.deadline());
    }

    /// Repeats the startup wait, because a link has come up and this node may have missed records.
    pub(crate) fn resync(&mut self, timers: &mut Timers) {
        self.startup = Startup::default();
        timers.set(Timer::Startup, None);
    }

    pub(crate) fn note_stall(&mut self, timers: &mut Timers) {
        self.stall = Some(Stall::ReadingBacklog);
        timers.set(Timer::Resume, None);
    }

    pub(crate) fn note_backlog_read(&mut self, now: Time, timers: &mut Timers) {
        self.stall = Some(Stall::AwaitingDigests { since: now });
        timers.set(Timer::Resume, now + timers.timing().sync);
    }

    /// Whether the wait after a stall can end: every live peer has sent a fresh digest, and none of its records is
    /// missing here.
    pub(crate) fn can_resume(&self, peers: &Peers) -> bool {
        let Some(Stall::AwaitingDigests { since }) = self.stall else {
            return false;
        };
        peers
            .live()
            .all(|(_, peer)| peer.sent_digest_after(since) && peer.is_synced())
    }

    pub(crate) fn resume(&mut self, timers: &mut Timers) {
        self.stall = None;
        timers.set(Timer::Resume, None);
    }

    pub(crate) fn start_drain(&mut self, now: Time, timers: &mut Timers) {
        self.exit = Some(Exit::Draining);
        timers.set(Timer::Drain, now + timers.timing().drain);
    }

    pub(crate) fn finish_drain(&mut self, peers: &Peers) {
        self.stall = None;
        self.exit = Some(Exit::Left {
            peers: peers.live_names().cloned().collect(),
            copies_sent: 0,
        });
    }

    /// Sends a copy of `Leave` and schedules the next. `table` is the final version of this node's records.
    pub(crate) fn send_leave(&mut self, now: Time, table: Version, timers: &mut Timers, outbox: &mut Outbox) {
        if let Some(Exit::Left { peers, copies_sent }) = &mut self.exit {
            *copies_sent += 1;
            for node in peers {
                outbox.send(node, Message::Leave { table });
            }
            let next = now + timers.timing().resend;
            timers.set(Timer::Leave, (!self.is_drained()).then_some(next));
        }
    }
}

impl Startup {
    fn deadline(&self) -> Option<Time> {
        self.cold_deadline.into_iter().chain(self.warm_deadline).min()
    }
}
