//! Schedules the announcements and probes of one interface.
//!
//! A newly announced VIP gets a burst: five gratuitous ARP request and reply pairs 1.1 s apart, or three
//! unsolicited NAs 1 s apart. It is then refreshed every 60 to 100 s by default, to keep it in switch and
//! router tables. All VIPs share one rate limit, because switches disable ports that send too much. When many
//! VIPs move at once, each gets its first frame before any gets its second, starting with those that have
//! clients.
//!
//! Replies to clients' requests bypass this queue. They do use up the rate limit, and so can delay queued frames.
//! They never delay *urgent* frames, which correct wrong cache entries after a move or a conflict.
//!
//! For example, a node takes over 100 IPv4 VIPs at the default limit of 50 frames per second. It sends 50 gratuitous
//! requests at once and 50 a second later. The gratuitous replies and the repeats follow.
//!
//! A VIP that is not announced can be probed instead. [`FrameKind::Inquiry`] looks for a conflicting host before first
//! use. [`FrameKind::Probe`] monitors a competing owner to which this node has left the VIP.
//!
//! [Glossary](crate::glossary): burst, competing owner.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::net::address::Family;
use crate::time::Time;
use rate_limit::RateLimit;

mod rate_limit;

/// The number of gratuitous ARP pairs in a burst.
const ARP_ROUNDS: u8 = 5;
/// The time between the gratuitous ARP pairs of a burst. It exceeds 1 s, because some equipment ignores a repeat
/// within a second.
const ARP_INTERVAL: Duration = Duration::from_millis(1100);
/// The number of unsolicited NAs in a burst: `MAX_NEIGHBOR_ADVERTISEMENT` of RFC 4861 section 10.
const NDP_ROUNDS: u8 = 3;
/// The time between the unsolicited NAs of a burst: `RETRANS_TIMER` of RFC 4861 section 10.
const NDP_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between probes of a competing owner.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The number of conflict probes (`PROBE_NUM` of RFC 5227). They are sent faster than the RFC specifies,
/// because seconds are too long for a new Service to wait and a LAN replies in milliseconds.
const CONFLICT_PROBES: u8 = 3;
const CONFLICT_PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// An address is unused if no reply arrives within this time of the first conflict probe.
pub(crate) const CONFLICT_PROBE_TIMEOUT: Duration = Duration::from_millis(600);
/// The delay before conflict probing repeats.
const CONFLICT_PROBE_PAUSE: Duration = Duration::from_secs(60);

/// The default of [`Pacing::refresh`]. It keeps a VIP within the 300 s MAC aging time of switches, even if two of
/// three frames are lost.
const DEFAULT_REFRESH: Duration = Duration::from_secs(100);

/// The default of [`Pacing::rate`]. Some switches disable a port at 15 ARP frames per second, but few nodes take over
/// enough VIPs to reach that.
const DEFAULT_RATE: NonZeroU32 = NonZeroU32::new(50).expect("50 is not zero");

/// The due time of a frame that clients are waiting for. It sorts before all others in its priority class.
const FRONT_OF_CLASS: Time = Time::ZERO;

/// Configurable limits for announcements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Pacing {
    /// Maximum announcements and probes in any one second.
    pub rate: NonZeroU32,
    /// Maximum time between announcements of a VIP. Jitter shortens it by up to 40%, to spread out VIPs that
    /// were taken over together.
    pub refresh: Duration,
}

/// The kind of frame to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum FrameKind {
    /// The gratuitous ARP request.
    GratuitousRequest,
    /// The gratuitous ARP reply.
    GratuitousReply,
    /// The unsolicited neighbor advertisement.
    Unsolicited,
    /// A periodic probe of whether a competing owner still replies.
    Probe,
    /// A conflict probe before first use, or a check of a peer's VIP.
    Inquiry,
}

/// The priority of a VIP's first announcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Urgency {
    /// Clients are using the VIP and have a stale MAC cached.
    InDemand,
    /// Clients may have a stale MAC cached.
    Usual,
    /// The VIP is new, so clients will resolve it when they need it.
    FirstUse,
}

/// The queue of announcements and probes for one interface.
#[derive(Debug)]
pub struct BurstSchedule {
    /// The one pending frame of each VIP. Sending it schedules the next.
    by_vip: BTreeMap<IpAddr, NextFrame>,
    /// The entries of `by_vip`, ordered by priority class and then by due time.
    queue: BTreeSet<(Class, Time, IpAddr)>,
    rate_limit: RateLimit,
    refresh: Duration,
    rng: StdRng,
}

/// The next frame of one VIP.
#[derive(Clone, Copy, Debug)]
struct NextFrame {
    kind: FrameKind,
    /// How many rounds of the burst are complete; frames after the last are refreshes.
    round: u8,
    /// When to send the frame, or [`FRONT_OF_CLASS`].
    due: Time,
    /// The VIP has not been used before.
    is_new: bool,
    /// A client has requested the VIP since the start of its burst or its last refresh.
    is_requested: bool,
    /// Another host is announcing the VIP.
    has_conflict: bool,
}

/// Send priority when more frames are due than the rate limit allows, highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    /// The first announcement of a VIP that clients have cached or are waiting for. One frame updates most neighbors.
    FirstAnnouncement,
    /// The first probe of a VIP that a client is asking for.
    RequestedProbe,
    /// The first announcement of a new VIP whose conflict probes are over. It precedes the probes of other new VIPs,
    /// so that they come into service one after another rather than all at the end.
    NewVipAnnouncement,
    /// The first probe of any other VIP.
    FirstProbe,
    /// A defense against a conflicting host, or a probe of a competing owner.
    Conflict,
    /// The reply form of the first gratuitous ARP.
    FirstGratuitousReply,
    /// Repeats and refreshes.
    Repeat,
}

impl Default for Pacing {
    fn default() -> Self {
        Self {
            rate: DEFAULT_RATE,
            refresh: DEFAULT_REFRESH,
        }
    }
}

impl BurstSchedule {
    /// A schedule without VIPs. The seed only jitters refreshes.
    pub fn new(pacing: Pacing, seed: u64) -> Self {
        Self {
            by_vip: BTreeMap::new(),
            queue: BTreeSet::new(),
            rate_limit: RateLimit::new(pacing.rate),
            refresh: pacing.refresh,
            rng: StdRng::seed_from_u64(seed),
        }
    }

    /// Starts or restarts the burst for a VIP.
    pub fn start(&mut self, now: Time, vip: IpAddr, urgency: Urgency) {
        let kind = match Family::of(vip) {
            Family::V4 => FrameKind::GratuitousRequest,
            Family::V6 => FrameKind::Unsolicited,
        };
        // This burst replaces the VIP's scheduled frame or probe. It inherits the priority if a client was waiting,
        // which means that a client has asked for the VIP, or that the replaced frame was already urgent.
        let before = self.by_vip.get(&vip);
        let is_waited_for = before.is_some_and(|next| next.is_requested || next.due == FRONT_OF_CLASS);
        let is_urgent = is_waited_for || urgency == Urgency::InDemand;
        let next = NextFrame {
            is_new: urgency == Urgency::FirstUse && !is_waited_for,
            ..NextFrame::new(kind, if is_urgent { FRONT_OF_CLASS } else { now })
        };
        self.schedule(vip, next);
    }

    /// Defends a VIP against a conflicting host. Its next announcement gets priority, and is due immediately
    /// unless a burst is in progress.
    pub fn contradict(&mut self, now: Time, vip: IpAddr) {
        if let Some(&next) = self.by_vip.get(&vip) {
            let next = NextFrame {
                due: if next.is_refresh() {
                    next.due.min(now)
                } else {
                    next.due
                },
                is_new: false,
                has_conflict: true,
                ..next
            };
            self.schedule(vip, next);
        }
    }

    /// Probes a VIP once a second instead of announcing it.
    pub fn probe(&mut self, now: Time, vip: IpAddr) {
        self.schedule(vip, NextFrame::new(FrameKind::Probe, now + PROBE_INTERVAL));
    }

    /// Sends conflict probes for a VIP now and every minute, instead of announcing it.
    pub fn inquire(&mut self, now: Time, vip: IpAddr) {
        // A restarted probe keeps its priority.
        let is_requested = self.by_vip.get(&vip).is_some_and(|next| next.is_requested);
        self.schedule(
            vip,
            NextFrame {
                is_requested,
                ..NextFrame::new(FrameKind::Inquiry, now)
            },
        );
    }

    /// Records a client request, which prioritizes the VIP's first announcement or probe. Returns whether it
    /// is the first request since the start of the burst or the last refresh.
    pub fn note_asked(&mut self, vip: IpAddr) -> bool {
        let Some(&next) = self.by_vip.get(&vip).filter(|next| !next.is_requested) else {
            return false;
        };
        let due = if next.class() == Class::FirstAnnouncement {
            FRONT_OF_CLASS
        } else {
            next.due
        };
        self.schedule(
            vip,
            NextFrame {
                due,
                is_requested: true,
                ..next
            },
        );
        true
    }

    /// Counts replies against the rate limit.
    pub fn note_answered(&mut self, now: Time, count: u64) {
        self.rate_limit.note_answered(now, count);
    }

    /// Cancels all frames for a VIP.
    pub fn stop(&mut self, vip: IpAddr) {
        if let Some(next) = self.by_vip.remove(&vip) {
            self.queue.remove(&(next.class(), next.due, vip));
        }
    }

    /// Records when the frames from [`Self::poll`] were actually transmitted, which is the time that switches
    /// count.
    pub fn note_left(&mut self, now: Time) {
        self.rate_limit.note_left(now);
    }

    /// Returns the next frame that is due and within the rate limit, and counts it as sent at `now`.
    pub fn poll(&mut self, now: Time) -> Option<(IpAddr, FrameKind)> {
        let (_, vip) = self.heads().find(|(at, _)| *at <= now)?;
        let sent = *self.by_vip.get(&vip)?;
        let next = self.frame_after(sent, now);
        self.schedule(vip, next);
        self.rate_limit.note_sent(now);
        Some((vip, sent.kind))
    }

    /// When to call [`Self::poll`] next.
    pub fn poll_timeout(&self) -> Option<Time> {
        self.heads().map(|(at, _)| at).min()
    }

    /// The earliest send time and VIP of each class, in priority order.
    fn heads(&self) -> impl Iterator<Item = (Time, IpAddr)> {
        const FIRST_ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED);
        let urgent_at = self.rate_limit.next_urgent_at();
        let non_urgent_at = self.rate_limit.next_non_urgent_at();
        [
            Class::FirstAnnouncement,
            Class::RequestedProbe,
            Class::NewVipAnnouncement,
            Class::FirstProbe,
            Class::Conflict,
            Class::FirstGratuitousReply,
            Class::Repeat,
        ]
        .into_iter()
        .filter_map(move |class| {
            let (found, due, vip) = *self.queue.range((class, Time::ZERO, FIRST_ADDRESS)..).next()?;
            // Urgent frames correct wrong cache entries, so replies do not count against their rate limit.
            let free_at = match class {
                Class::FirstAnnouncement | Class::Conflict => urgent_at,
                Class::RequestedProbe
                | Class::NewVipAnnouncement
                | Class::FirstProbe
                | Class::FirstGratuitousReply
                | Class::Repeat => non_urgent_at,
            };
            // If this class is empty, the lookup has found an entry of a later class.
            (found == class).then_some((due.max(free_at), vip))
        })
    }

    /// The frame that follows `sent` for the same VIP.
    fn frame_after(&mut self, sent: NextFrame, now: Time) -> NextFrame {
        let (rounds, interval) = match sent.kind {
            // Within a burst, the reply of a pair follows its request at once.
            FrameKind::GratuitousRequest if sent.round < ARP_ROUNDS => {
                return NextFrame {
                    kind: FrameKind::GratuitousReply,
                    ..sent
                };
            }
            FrameKind::GratuitousRequest | FrameKind::GratuitousReply => (ARP_ROUNDS, ARP_INTERVAL),
            FrameKind::Unsolicited => (NDP_ROUNDS, NDP_INTERVAL),
            FrameKind::Probe => {
                return NextFrame {
                    due: now + PROBE_INTERVAL,
                    ..sent
                };
            }
            FrameKind::Inquiry => {
                // The round counts 1, 2, 3, 1 and never returns to 0, so only the very first probe has priority.
                let round = sent.round % CONFLICT_PROBES + 1;
                let pause = if round == CONFLICT_PROBES {
                    CONFLICT_PROBE_PAUSE
                } else {
                    CONFLICT_PROBE_INTERVAL
                };
                return NextFrame {
                    round,
                    due: now + pause,
                    ..sent
                };
            }
        };
        let round = sent.round.saturating_add(1).min(rounds);
        let pause = if round < rounds {
            interval
        } else {
            self.rng.random_range(self.refresh * 3 / 5..=self.refresh)
        };
        let kind = match sent.kind {
            // A refresh sends only the request, which every stack accepts. This halves the traffic.
            FrameKind::GratuitousRequest | FrameKind::GratuitousReply => FrameKind::GratuitousRequest,
            FrameKind::Unsolicited | FrameKind::Probe | FrameKind::Inquiry => sent.kind,
        };
        NextFrame {
            kind,
            round,
            due: now + pause,
            // A client's request is remembered until the next refresh.
            is_requested: sent.is_requested && !sent.is_refresh(),
            has_conflict: false,
            ..sent
        }
    }

    /// Replaces a VIP's next frame.
    fn schedule(&mut self, vip: IpAddr, next: NextFrame) {
        self.stop(vip);
        self.queue.insert((next.class(), next.due, vip));
        self.by_vip.insert(vip, next);
    }
}

impl NextFrame {
    const fn new(kind: FrameKind, due: Time) -> Self {
        Self {
            kind,
            round: 0,
            due,
            is_new: false,
            is_requested: false,
            has_conflict: false,
        }
    }

    /// Whether the burst is over, so that this frame is a periodic refresh.
    const fn is_refresh(&self) -> bool {
        match self.kind {
            FrameKind::GratuitousRequest => self.round >= ARP_ROUNDS,
            FrameKind::Unsolicited => self.round >= NDP_ROUNDS,
            FrameKind::GratuitousReply | FrameKind::Probe | FrameKind::Inquiry => false,
        }
    }

    const fn class(&self) -> Class {
        match (self.round, self.kind) {
            (0, FrameKind::GratuitousRequest | FrameKind::Unsolicited) if self.is_new => {
                Class::NewVipAnnouncement
            }
            (0, FrameKind::GratuitousRequest | FrameKind::Unsolicited) => Class::FirstAnnouncement,
            (_, FrameKind::Probe) => Class::Conflict,
            _ if self.has_conflict => Class::Conflict,
            (0, FrameKind::Inquiry) if self.is_requested => Class::RequestedProbe,
            (0, FrameKind::Inquiry) => Class::FirstProbe,
            (0, FrameKind::GratuitousReply) => Class::FirstGratuitousReply,
            (
                _,
                FrameKind::GratuitousRequest
                | FrameKind::GratuitousReply
                | FrameKind::Unsolicited
                | FrameKind::Inquiry,
            ) => Class::Repeat,
        }
    }
}

#[cfg(test)]
mod tests;
