//! BFD in asynchronous mode, without echo or authentication (RFC 5880, RFC 5881, RFC 5883).
//!
//! BGP's hold timer takes seconds to detect a failure. With BFD, the node and the router exchange small packets: for
//! example, with an interval of 300 ms and a multiplier of 3, each declares the other down after 900 ms of silence.
//!
//! A session outlives a restart of the speaker, which RFC 5880 does not provide for. FRR and BIRD treat `AdminDown` as
//! a failure and flush the routes that graceful restart would keep. So the old process [suspends](Session::suspend)
//! the session by announcing a long detection time. The new process listens before it sends, and resumes a session
//! that the router still reports as up.

mod packet;
#[cfg(test)]
mod tests;

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::packet::{Diagnostic, MAX_INTERVAL, Packet};
use crate::bgp::RESTART_SECONDS;
use crate::bgp::config::Bfd;
use crate::time::Time;

/// The UDP destination port of single-hop sessions.
pub const SINGLE_HOP_PORT: u16 = 3784;

/// The UDP destination port of multihop sessions.
pub const MULTIHOP_PORT: u16 = 4784;

/// The TTL or hop limit of every packet that is sent.
pub const TTL: u8 = 255;

/// The shortest transmit interval of a session that is not up (RFC 5880, section 6.8.3).
const SLOW_INTERVAL: Duration = Duration::from_secs(1);

const MIN_INTERVAL: Duration = Duration::from_millis(1);

/// An encoded control packet.
pub type Datagram = [u8; 24];

/// The state of a session (RFC 5880, section 6.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// The session was disabled on purpose.
    AdminDown,
    /// The session is new or has failed.
    Down,
    /// The router's packets arrive, but it has not confirmed that ours do.
    Init,
    /// Packets arrive in both directions.
    Up,
}

/// Why a received datagram was ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Discard {
    /// It fails a check of RFC 5880, section 6.8.6.
    #[error("not a valid BFD control packet")]
    Malformed,
    /// It has an authentication section.
    #[error("BFD authentication is not supported; disable it on the router")]
    Authenticated,
    /// It crossed more routers than the session allows.
    #[error("the TTL is {0}, which is too low; set multihop on the BGPPeer, or lower bfd.minimumTTL")]
    Ttl(u8),
    /// It names another session's discriminator.
    #[error("the packet belongs to an earlier session")]
    OtherSession,
}

/// One session with a router.
#[derive(Debug)]
pub struct Session {
    settings: Bfd,
    is_multihop: bool,
    discriminator: u32,
    state: State,
    diagnostic: Diagnostic,
    failures: u64,
    /// The intervals that our packets carry.
    announced: Intervals,
    /// During a Poll Sequence, the intervals that the router may still be using.
    superseded: Option<Intervals>,
    /// The router has sent a Poll, which still needs a reply with the Final bit.
    owes_final: bool,
    /// The earliest time to send unprompted. `None` once the router has been heard.
    listen_until: Option<Time>,
    /// The router's last packet, until the detection time ends.
    received: Option<Received>,
    /// The last packet sent, apart from replies to a Poll.
    sent: Option<Sent>,
    rng: StdRng,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Intervals {
    transmit: Duration,
    receive: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Received {
    packet: Packet,
    at: Time,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    /// The packet without its Poll bit, for detecting a change of contents.
    packet: Packet,
    at: Time,
    /// The share of the transmit interval after which the next packet is due.
    percent: u32,
}

impl State {
    /// The name that RFC 5880 uses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AdminDown => "AdminDown",
            Self::Down => "Down",
            Self::Init => "Init",
            Self::Up => "Up",
        }
    }
}

impl Intervals {
    fn wanted(settings: Bfd, state: State) -> Self {
        let shortest = if state == State::Up {
            MIN_INTERVAL
        } else {
            SLOW_INTERVAL
        };
        Self {
            transmit: settings.transmit_interval.clamp(shortest, MAX_INTERVAL),
            receive: settings.receive_interval.clamp(MIN_INTERVAL, MAX_INTERVAL),
        }
    }
}

/// Merges the settings of two BGPPeers that share one BFD session, by taking the stricter value of each field.
pub fn strictest(one: Bfd, other: Bfd) -> Bfd {
    Bfd {
        receive_interval: one.receive_interval.min(other.receive_interval),
        transmit_interval: one.transmit_interval.min(other.transmit_interval),
        multiplier: one.multiplier.min(other.multiplier),
        is_passive: one.is_passive && other.is_passive,
        minimum_ttl: one.minimum_ttl.max(other.minimum_ttl),
    }
}

impl Session {
    /// A session in state `Down`. The seed determines its discriminator and jitter.
    pub fn new(settings: Bfd, is_multihop: bool, seed: u64, now: Time) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let announced = Intervals::wanted(settings, State::Down);
        Self {
            settings,
            is_multihop,
            discriminator: rng.random_range(1..=u32::MAX),
            state: State::Down,
            diagnostic: Diagnostic::NONE,
            failures: 0,
            announced,
            superseded: None,
            owes_final: false,
            // Listen first. The router may still have a suspended session, which our packet in state Down would end.
            listen_until: Some(now + announced.receive.max(SLOW_INTERVAL) * 2),
            received: None,
            sent: None,
            rng,
        }
    }

    /// The current state, which is never `AdminDown`.
    pub const fn state(&self) -> State {
        self.state
    }

    /// How often the session went from `Up` to `Down`, other than by the router's `AdminDown` (RFC 5882, section 3.2).
    pub const fn failures(&self) -> u64 {
        self.failures
    }

    /// Changes the settings without interrupting the session.
    pub fn set(&mut self, settings: Bfd) {
        self.settings = settings;
        self.update_intervals();
    }

    /// Handles a datagram from the router's address (RFC 5880, section 6.8.6).
    ///
    /// # Errors
    /// If the datagram is ignored. The session is then unchanged.
    pub fn receive(&mut self, datagram: &[u8], ttl: u8, now: Time) -> Result<(), Discard> {
        if ttl < self.minimum_ttl() {
            return Err(Discard::Ttl(ttl));
        }
        let packet = Packet::parse(datagram)?;
        // If the router's first packet says Up, it still has the session that the previous process suspended.
        let is_resumed = self.listen_until.is_some() && packet.state == State::Up;
        if is_resumed {
            self.discriminator = packet.your_discriminator;
        } else if ![0, self.discriminator].contains(&packet.your_discriminator) {
            return Err(Discard::OtherSession);
        }
        self.listen_until = None;
        self.received = Some(Received { packet, at: now });
        self.owes_final |= packet.is_poll;
        if packet.is_final {
            self.superseded = None;
        }
        match (self.state, packet.state) {
            (State::Down, State::Down) => self.state = State::Init,
            (State::Down, State::Init) | (State::Init, State::Init | State::Up) => self.enter_up(),
            (State::Down, State::Up) if is_resumed => self.enter_up(),
            (State::Init | State::Up, State::AdminDown) => self.enter_down(Diagnostic::NEIGHBOR_DOWN),
            (State::Up, State::Down) => {
                self.failures += 1;
                self.enter_down(Diagnostic::NEIGHBOR_DOWN);
            }
            _ => {}
        }
        self.update_intervals();
        Ok(())
    }

    /// Checks the detection time. Pass queued datagrams to [`Self::receive`] first.
    pub fn tick(&mut self, now: Time) {
        if self.expiry().is_none_or(|expiry| now < expiry) {
            return;
        }
        self.received = None;
        if self.state != State::Down {
            if self.state == State::Up {
                self.failures += 1;
            }
            self.enter_down(Diagnostic::DETECTION_TIME_EXPIRED);
            self.update_intervals();
        }
    }

    /// The next packet that is due (RFC 5880, section 6.8.7). Call it until it returns `None`.
    pub fn output(&mut self, now: Time) -> Option<Datagram> {
        let mut packet = self.packet();
        if std::mem::take(&mut self.owes_final) {
            packet.is_final = true;
            return Some(packet.encode());
        }
        let due = self.next_transmission()?;
        if now < due {
            return None;
        }
        // The RFC requires a jitter of up to 25%, and of at least 10% if one late packet would end the session.
        let longest = if packet.multiplier == 1 { 90 } else { 100 };
        self.sent = Some(Sent {
            packet,
            at: now,
            percent: self.rng.random_range(75..=longest),
        });
        packet.is_poll = self.superseded.is_some();
        Some(packet.encode())
    }

    /// When to call [`Self::tick`] and [`Self::output`] next. The time may have passed.
    pub fn next_deadline(&self) -> Option<Time> {
        let reply = self.owes_final.then_some(Time::ZERO);
        [reply, self.expiry(), self.next_transmission()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Ends the session for good. Returns the `AdminDown` packet, unless the router is silent.
    pub fn disable(mut self) -> Option<Datagram> {
        self.state = State::AdminDown;
        self.diagnostic = Diagnostic::ADMIN_DOWN;
        self.update_intervals();
        self.received.map(|_| self.packet().encode())
    }

    /// Ends the session for a restart. Returns the packet that keeps the router's side up for 30 s, unless the session
    /// is down.
    pub fn suspend(self) -> Option<Datagram> {
        if self.state == State::Down {
            return None;
        }
        let router = self.received?.packet;
        let mut packet = self.packet();
        packet.is_poll = true;
        packet.desired_min_tx = packet.desired_min_tx.max(SLOW_INTERVAL);
        // The router's detection time is this interval times our multiplier. Raise the multiplier to cover the
        // restart.
        let interval = packet.desired_min_tx.max(router.required_min_rx);
        let suspension = Duration::from_secs(RESTART_SECONDS.into());
        let missed = suspension.as_micros().div_ceil(interval.as_micros());
        packet.multiplier = packet.multiplier.max(u8::try_from(missed).unwrap_or(u8::MAX));
        Some(packet.encode())
    }

    /// The lowest TTL that is accepted. A single-hop session requires 255 (RFC 5881, section 5).
    fn minimum_ttl(&self) -> u8 {
        if self.is_multihop {
            self.settings.minimum_ttl.unwrap_or(0)
        } else {
            TTL
        }
    }

    fn enter_up(&mut self) {
        self.state = State::Up;
        self.diagnostic = Diagnostic::NONE;
        // Polls even if the intervals stay the same: a resumed session may have had others.
        self.start_poll();
    }

    fn enter_down(&mut self, diagnostic: Diagnostic) {
        self.state = State::Down;
        self.diagnostic = diagnostic;
    }

    fn start_poll(&mut self) {
        self.superseded = Some(self.announced);
        self.announced = Intervals::wanted(self.settings, self.state);
    }

    /// Announces the intervals that the settings and the state call for (RFC 5880, section 6.8.3).
    fn update_intervals(&mut self) {
        let wanted = Intervals::wanted(self.settings, self.state);
        // A packet without the Final bit separates two Poll Sequences, so that a late reply cannot end the second.
        let may_poll = self.superseded.is_none() && self.received.is_some_and(|last| !last.packet.is_final);
        if self.state != State::Up {
            self.announced = wanted;
            self.superseded = None;
        } else if may_poll && wanted != self.announced {
            self.start_poll();
        }
    }

    /// The intervals that are safe whether or not the router has seen the current Poll.
    fn effective(&self) -> Intervals {
        let old = self.superseded.unwrap_or(self.announced);
        Intervals {
            transmit: old.transmit.min(self.announced.transmit),
            receive: old.receive.max(self.announced.receive),
        }
    }

    /// The end of the detection time (RFC 5880, section 6.8.4).
    fn expiry(&self) -> Option<Time> {
        let Received { packet, at } = self.received?;
        Some(at + self.effective().receive.max(packet.desired_min_tx) * u32::from(packet.multiplier))
    }

    /// When the next periodic packet is due. `None` while none may be sent (RFC 5880, section 6.8.7).
    fn next_transmission(&self) -> Option<Time> {
        if self.settings.is_passive && self.received.is_none() {
            return None;
        }
        // A change is sent at once.
        let Some(sent) = self.sent.filter(|sent| sent.packet == self.packet()) else {
            return Some(self.listen_until.unwrap_or(Time::ZERO));
        };
        let mut interval = self.effective().transmit;
        if let Some(Received { packet: router, .. }) = self.received {
            let is_on_demand = router.is_demand && router.state == State::Up && self.state == State::Up;
            if router.required_min_rx.is_zero() || (is_on_demand && self.superseded.is_none()) {
                return None;
            }
            interval = interval.max(router.required_min_rx);
        }
        Some(sent.at + interval * sent.percent / 100)
    }

    fn packet(&self) -> Packet {
        Packet {
            diagnostic: self.diagnostic,
            state: self.state,
            is_poll: false,
            is_final: false,
            is_demand: false,
            multiplier: self.settings.multiplier.max(1),
            my_discriminator: self.discriminator,
            your_discriminator: self.received.map_or(0, |last| last.packet.my_discriminator),
            desired_min_tx: self.announced.transmit,
            required_min_rx: self.announced.receive,
        }
    }
}
