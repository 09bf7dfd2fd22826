//! The BGP state machine (RFC 4271, section 8) of one TCP connection.
//!
//! The driver connects, creates a [`Session`], and moves bytes and time through it until its state is
//! [`State::Idle`]. It then writes the remaining output and closes the connection.
//!
//! For example, a session sends OPEN, accepts the router's OPEN, and is established at the router's first KEEPALIVE.
//! It then sends the routes from [`Session::set_routes`] and End-of-RIB. If the router stays silent for the hold
//! time, the session sends a NOTIFICATION and ends with [`Failure::HoldTimerExpired`].

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use crate::bgp::config::Peer;
use crate::bgp::failure::Failure;
use crate::bgp::routes::Routes;
use crate::bgp::wire::{self, Code, Encoder, Message, Notification, Open, Reader, Violation};
use crate::net::address::Family;
use crate::time::Time;

mod adj_rib_out;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
#[cfg(any(test, feature = "fuzz"))]
mod testing;
#[cfg(test)]
mod tests;
mod timer;

use adj_rib_out::AdjRibOut;
use timer::Timer;

/// How long to wait for the router's OPEN. The RFC's 4 minutes would delay the diagnosis and the next attempt.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// The shortest interval between KEEPALIVEs (RFC 4271, section 4.4).
const MIN_KEEPALIVE: Duration = Duration::from_secs(1);
/// The send hold time is twice the hold time, but at least this. RFC 9687 suggests 8 minutes, during which no route
/// could be withdrawn.
const MIN_SEND_HOLD_TIME: Duration = Duration::from_secs(30);

/// The parts of a peer that cannot change without a new session, apart from its password.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The OPEN that this node sends.
    open: Open,
    peer_asn: u32,
    keepalive: Option<Duration>,
    address: SocketAddr,
    source_address: Option<IpAddr>,
    is_multihop: bool,
}

/// The state of a session (RFC 4271, section 8.2.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// There is no connection, or its session has ended.
    Idle,
    /// The driver is connecting. A [`Session`] is never in this state.
    Connect,
    /// Waiting for the router's OPEN.
    OpenSent,
    /// Waiting for the router's first KEEPALIVE.
    OpenConfirm,
    /// The session carries routes.
    Established,
}

/// Why the speaker ends a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Close {
    /// The peer was deleted, or no longer selects this node.
    Deconfigured,
    /// The peer's [`Settings`] or its password changed.
    Reconfigured,
    /// BFD declared the router down.
    BfdDown,
    /// The speaker is stopping. It sends the pending route changes but no NOTIFICATION, so that the router keeps the
    /// remaining routes (RFC 4724, section 4.2).
    Restart,
}

/// The session on one TCP connection.
#[derive(Debug)]
pub struct Session {
    settings: Settings,
    phase: Phase,
    failure: Option<Failure>,
    reader: Reader,
    encoder: Encoder,
    /// The routes that the router has been sent, and the changes that it still needs.
    rib: AdjRibOut,
    output: Vec<u8>,
    /// How many bytes at the front of `output` belong to UPDATEs.
    unwritten_updates: usize,
    /// The negotiated hold time. Zero disables the timers.
    hold_time: Duration,
    hold: Timer,
    keepalive: Timer,
    /// Runs while output is pending, and restarts whenever some is written (RFC 9687).
    send_hold: Timer,
}

/// The internal form of [`State`], which also distinguishes the two ways of ending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    OpenSent,
    OpenConfirm,
    Established,
    /// Ended by [`Close::Restart`]; the last route changes are still being sent.
    Restarting,
    Ended,
}

impl Settings {
    /// The settings of sessions with `peer`. `router_id` applies unless the peer sets one.
    pub fn new(peer: &Peer, router_id: Ipv4Addr) -> Self {
        Self {
            open: Open {
                asn: peer.local_asn,
                hold_seconds: u16::try_from(peer.hold_time.as_secs()).unwrap_or(u16::MAX),
                router_id: peer.router_id.unwrap_or(router_id),
                families: peer.families.clone(),
                has_four_octet_as: true,
                has_graceful_restart: peer.has_graceful_restart,
            },
            peer_asn: peer.asn,
            keepalive: peer.keepalive,
            address: peer.address,
            source_address: peer.source_address,
            is_multihop: peer.is_multihop,
        }
    }
}

impl State {
    /// The RFC's name, as shown in status.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Idle => "Idle",
            Self::Connect => "Connect",
            Self::OpenSent => "OpenSent",
            Self::OpenConfirm => "OpenConfirm",
            Self::Established => "Established",
        }
    }
}

impl Session {
    /// A session on a connection that has just opened. Its first output is the OPEN.
    pub fn new(settings: Settings, now: Time) -> Self {
        let mut output = Vec::new();
        settings.open.write(&mut output);
        Self {
            settings,
            phase: Phase::OpenSent,
            failure: None,
            reader: Reader::default(),
            encoder: Encoder::default(),
            rib: AdjRibOut::default(),
            output,
            unwritten_updates: 0,
            hold_time: Duration::ZERO,
            hold: Timer::started(OPEN_TIMEOUT, now),
            keepalive: Timer::default(),
            send_hold: Timer::default(),
        }
    }

    /// Sets the desired routes. Routes of families that were not negotiated are ignored.
    ///
    /// End-of-RIB waits for the first call, because it makes the router drop the previous session's routes.
    pub fn set_routes(&mut self, routes: Arc<Routes>) {
        if !self.has_ended() {
            self.rib.set(routes);
        }
    }

    /// Handles bytes from the router, in any chunking.
    pub fn receive(&mut self, mut bytes: &[u8], now: Time) {
        while !self.has_ended() {
            match self.reader.read(&mut bytes) {
                Ok(Some(message)) => self.handle(message, now),
                Ok(None) => break,
                Err(violation) => self.reject(violation),
            }
        }
    }

    /// Handles the timers that are due.
    pub fn tick(&mut self, now: Time) {
        if self.has_ended() {
            return;
        }
        if self.hold.is_due(now) {
            let notification = Notification::new(Code::HOLD_TIMER_EXPIRED, &[]);
            self.notify(&notification, Some(Failure::HoldTimerExpired(self.hold.period())));
        } else if self.send_hold.is_due(now) {
            // A NOTIFICATION would only wait behind the unread output.
            self.abort(Some(Failure::SendStalled(self.send_hold.period())));
        } else {
            if self.keepalive.is_due(now) {
                self.keepalive.restart(now);
                // Pending output restarts the router's hold timer just as well.
                if self.output.is_empty() {
                    wire::write_keepalive(&mut self.output);
                }
            }
            self.rib.tick(now);
            self.start_send_hold_if_pending(now);
        }
    }

    /// When to call [`tick`](Self::tick) next. It may be in the past.
    pub fn next_deadline(&self) -> Option<Time> {
        if self.has_ended() {
            return None;
        }
        let timers = [&self.hold, &self.keepalive, &self.send_hold].map(Timer::deadline);
        timers.into_iter().flatten().chain(self.rib.deadline()).min()
    }

    /// The bytes to write, or none if there is nothing to send.
    ///
    /// UPDATEs are generated only once all earlier output is consumed, at most 16 KiB at a time.
    pub fn output(&mut self, now: Time) -> &[u8] {
        if self.output.is_empty() && matches!(self.phase, Phase::Established | Phase::Restarting) {
            self.rib.tick(now);
            self.rib.write(&self.encoder, &mut self.output);
            self.unwritten_updates = self.output.len();
        }
        self.start_send_hold_if_pending(now);
        &self.output
    }

    /// Records that the first `written` bytes of the output were written.
    pub fn consume(&mut self, written: usize, now: Time) {
        if written > 0 {
            self.output.drain(..written.min(self.output.len()));
            self.unwritten_updates = self.unwritten_updates.saturating_sub(written);
            self.send_hold.stop();
            self.start_send_hold_if_pending(now);
        }
    }

    /// Ends the session, unless it has already ended. The state is [`State::Idle`] afterwards.
    pub fn close(&mut self, why: Close) {
        if self.has_ended() {
            return;
        }
        let cease = |code| Notification::new(code, &[]);
        match why {
            Close::Deconfigured => self.notify(&cease(Code::PEER_DECONFIGURED), None),
            Close::Reconfigured => self.notify(&cease(Code::CONFIGURATION_CHANGE), None),
            Close::BfdDown => self.notify(&cease(Code::BFD_DOWN), Some(Failure::BfdDown)),
            Close::Restart if self.phase == Phase::Established => self.phase = Phase::Restarting,
            Close::Restart => self.abort(None),
        }
    }

    /// The state.
    pub const fn state(&self) -> State {
        match self.phase {
            Phase::OpenSent => State::OpenSent,
            Phase::OpenConfirm => State::OpenConfirm,
            Phase::Established => State::Established,
            Phase::Restarting | Phase::Ended => State::Idle,
        }
    }

    /// Why the session ended, unless the speaker closed it by choice.
    pub const fn failure(&self) -> Option<&Failure> {
        self.failure.as_ref()
    }

    /// The negotiated families. Empty until the router's OPEN is accepted.
    pub const fn families(&self) -> &BTreeSet<Family> {
        &self.encoder.families
    }

    /// The number of advertised routes. It changes once all UPDATEs of a route change are in the output.
    pub fn advertised(&self) -> usize {
        if self.has_ended() {
            0
        } else {
            self.rib.advertised()
        }
    }

    /// Whether the session is established, and the desired routes and End-of-RIB are written.
    pub fn is_synced(&self) -> bool {
        self.phase == Phase::Established && self.unwritten_updates == 0 && self.rib.is_synced()
    }

    fn has_ended(&self) -> bool {
        self.state() == State::Idle
    }

    fn handle(&mut self, message: Message, now: Time) {
        self.hold.restart(now);
        match (self.phase, message) {
            (_, Message::Notification(notification)) => self.abort(Some(self.failure_of(&notification))),
            (Phase::OpenSent, Message::Open(open)) => self.negotiate(&open, now),
            (Phase::OpenConfirm, Message::Keepalive) => {
                self.phase = Phase::Established;
                self.hold = Timer::started(self.hold_time, now);
            }
            (Phase::Established, Message::RouteRefresh(Some(family)))
                if self.families().contains(&family) =>
            {
                self.rib.request_refresh(family);
            }
            (Phase::Established, Message::Keepalive | Message::Update | Message::RouteRefresh(_)) => {}
            (Phase::OpenSent, message) => self.reject(message.unexpected(Code::UNEXPECTED_IN_OPEN_SENT)),
            (Phase::OpenConfirm, message) => {
                self.reject(message.unexpected(Code::UNEXPECTED_IN_OPEN_CONFIRM));
            }
            (_, message) => self.reject(message.unexpected(Code::UNEXPECTED_IN_ESTABLISHED)),
        }
    }

    /// Accepts or rejects the router's OPEN (RFC 4271, section 6.2).
    fn negotiate(&mut self, theirs: &Open, now: Time) {
        let ours = &self.settings.open;
        let expected = self.settings.peer_asn;
        let actual = theirs.asn;
        let is_internal = actual == ours.asn;
        let families = &ours.families & &theirs.families;
        if actual != expected {
            let notification = Notification::new(Code::BAD_PEER_AS, &[]);
            self.notify(&notification, Some(Failure::WrongPeerAsn { expected, actual }));
        } else if theirs.router_id.is_unspecified() {
            self.reject(Violation::new(Code::BAD_IDENTIFIER, &[], "the router ID 0.0.0.0"));
        } else if is_internal && theirs.router_id == ours.router_id {
            // RFC 6286, section 2.2.
            let what = format!("the router ID {}, which is also this node's", theirs.router_id);
            self.reject(Violation::new(Code::BAD_IDENTIFIER, &[], &what));
        } else if families.is_empty() {
            let notification = ours.unsupported_families();
            self.notify(&notification, Some(Failure::NoCommonFamily));
        } else {
            self.encoder = Encoder {
                families,
                // The AS_PATH is this node's ASN for eBGP, and empty for iBGP.
                path: (!is_internal).then_some(ours.asn),
                has_four_octet_as: theirs.has_four_octet_as,
            };
            self.hold_time = Duration::from_secs(ours.hold_seconds.min(theirs.hold_seconds).into());
            self.start_timers(now);
            wire::write_keepalive(&mut self.output);
            self.phase = Phase::OpenConfirm;
        }
    }

    fn start_timers(&mut self, now: Time) {
        // Without a hold time, the OPEN timeout still limits the wait for the first KEEPALIVE.
        if self.hold_time.is_zero() {
            return;
        }
        // RFC 4271, section 4.4, suggests at most a third of the hold time between KEEPALIVEs.
        let longest = self.hold_time / 3;
        let interval = self.settings.keepalive.unwrap_or(longest).min(longest);
        self.hold = Timer::started(self.hold_time, now);
        self.keepalive = Timer::started(interval.max(MIN_KEEPALIVE), now);
        self.send_hold = Timer::stopped(MIN_SEND_HOLD_TIME.max(self.hold_time * 2));
    }

    fn start_send_hold_if_pending(&mut self, now: Time) {
        if !self.output.is_empty() && self.send_hold.deadline().is_none() {
            self.send_hold.restart(now);
        }
    }

    fn failure_of(&self, notification: &Notification) -> Failure {
        match notification.code {
            Code::BAD_PEER_AS => Failure::WrongLocalAsn {
                local_asn: self.settings.open.asn,
            },
            Code::CONNECTION_REJECTED if self.phase != Phase::Established => Failure::ConnectionRefused,
            Code(code, subcode) => Failure::Notification {
                code,
                subcode,
                text: notification.text(),
            },
        }
    }

    fn reject(&mut self, violation: Violation) {
        self.notify(
            &violation.notification,
            Some(Failure::ProtocolError(violation.what)),
        );
    }

    /// Ends the session with a NOTIFICATION, after the pending output.
    fn notify(&mut self, notification: &Notification, failure: Option<Failure>) {
        notification.write(&mut self.output);
        self.phase = Phase::Ended;
        self.failure = failure;
    }

    /// Ends the session and discards the pending output.
    fn abort(&mut self, failure: Option<Failure>) {
        self.output.clear();
        self.phase = Phase::Ended;
        self.failure = failure;
    }
}
