//! Runs BFD sessions on the current thread's runtime.
//!
//! BGP's hold timer takes seconds to notice a dead neighbor, and BFD is much faster. For example, with an interval of
//! 100 ms and a multiplier of 3, [`BfdHandle::failed`] completes 300 ms after the router's last packet, and the
//! router's task closes its BGP session. The state machine is in `ferrolb_core`; this module adds sockets and timers.
//!
//! The sessions of one local address and port share a listener and its task, which end with the last of them. Peers
//! with the same addresses share a session, because the router cannot tell two apart (RFC 5882, section 2).

mod socket;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ferrolb_core::bgp::bfd::{Datagram, MULTIHOP_PORT, SINGLE_HOP_PORT, Session, State, strictest};
use ferrolb_core::bgp::config;
use ferrolb_core::time::Time;
use ferrolb_runtime::{clock, latest};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;
use tokio::time::sleep;

use self::socket::{Receiver, Sender};
use crate::entropy;

/// Datagrams that a listener reads before its timers and the thread's other tasks get a turn.
const READ_BUDGET: usize = 64;

/// A session's last packet is not acknowledged, so it is repeated after these pauses.
const REPEATS: [Duration; 2] = [Duration::from_millis(10); 2];

/// Starts BFD sessions. It holds no socket while there is none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bfd {
    listeners: Arc<Mutex<BTreeMap<SocketAddr, Weak<Listener>>>>,
}

/// One peer's use of a session. Dropping the last handle sends nothing, so the router detects a failure.
#[derive(Debug)]
pub(crate) struct BfdHandle {
    listener: Arc<Listener>,
    remote: IpAddr,
    id: u64,
    state: watch::Receiver<State>,
    failures: watch::Receiver<u64>,
}

/// The receiving socket of one local address and port.
#[derive(Debug)]
struct Listener {
    socket: Receiver,
    /// The sessions by remote address.
    sessions: Mutex<BTreeMap<IpAddr, SharedSession>>,
    /// Wakes the listener's task after a session was added, changed or removed.
    changed: Notify,
}

/// One BFD session with its sending socket. All handles for the same pair of addresses share it.
#[derive(Debug)]
struct SharedSession {
    session: Session,
    socket: Sender,
    /// The settings that each handle asks for, by its ID. The strictest apply.
    wanted: BTreeMap<u64, config::Bfd>,
    state: watch::Sender<State>,
    /// How often the session has failed.
    failures: watch::Sender<u64>,
}

impl Bfd {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Starts a session, or joins the one between these addresses.
    ///
    /// Call it once BGP is established. FRR replaces its BFD session at that moment, and resets BGP if the old one
    /// was up.
    ///
    /// # Errors
    /// If a socket cannot be opened. The message names the port and the fix.
    pub(crate) fn start(
        &self,
        remote: IpAddr,
        local: IpAddr,
        is_multihop: bool,
        settings: config::Bfd,
    ) -> io::Result<BfdHandle> {
        let port = if is_multihop {
            MULTIHOP_PORT
        } else {
            SINGLE_HOP_PORT
        };
        let remote = SocketAddr::new(remote.to_canonical(), port);
        let local = SocketAddr::new(local.to_canonical(), port);
        self.start_between(remote, local, is_multihop, settings)
    }

    fn start_between(
        &self,
        remote: SocketAddr,
        local: SocketAddr,
        is_multihop: bool,
        settings: config::Bfd,
    ) -> io::Result<BfdHandle> {
        let listener = self.listener(local)?;
        let mut sessions = listener.sessions.lock();
        let shared = match sessions.entry(remote.ip()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(SharedSession::new(
                Session::new(settings, is_multihop, entropy::random(), now()),
                Sender::open(local.ip(), remote)?,
            )),
        };
        let handle = BfdHandle {
            listener: Arc::clone(&listener),
            remote: remote.ip(),
            id: entropy::random(),
            state: shared.state.subscribe(),
            failures: shared.failures.subscribe(),
        };
        drop(sessions);
        handle.set(settings);
        Ok(handle)
    }

    fn listener(&self, local: SocketAddr) -> io::Result<Arc<Listener>> {
        let mut listeners = self.listeners.lock();
        if let Some(listener) = listeners.get(&local).and_then(Weak::upgrade) {
            return Ok(listener);
        }
        let listener = Arc::new(Listener {
            socket: Receiver::bind(local)?,
            sessions: Mutex::default(),
            changed: Notify::new(),
        });
        listeners.retain(|_, listener| listener.strong_count() > 0);
        listeners.insert(local, Arc::downgrade(&listener));
        tokio::spawn(Arc::clone(&listener).run());
        Ok(listener)
    }
}

impl BfdHandle {
    pub(crate) fn state(&self) -> watch::Receiver<State> {
        self.state.clone()
    }

    /// Waits until the session goes from `Up` to `Down`, other than by the router's `AdminDown`. Cancel safe.
    pub(crate) async fn failed(&mut self) {
        latest::changed(&mut self.failures).await;
    }

    /// Changes the settings without interrupting the session.
    pub(crate) fn set(&self, settings: config::Bfd) {
        if let Some(shared) = self.listener.sessions.lock().get_mut(&self.remote) {
            shared.wanted.insert(self.id, settings);
            shared.apply_settings();
        }
        self.listener.changed.notify_one();
    }

    /// Sends `AdminDown`, for a peer that is deleted or no longer uses BFD. Takes 20 ms.
    ///
    /// FRR and BIRD then drop the BGP session and its routes, so send any Cease first. On shutdown, use
    /// [`Self::suspend`] instead.
    pub(crate) async fn stop(self) {
        if let Some(shared) = self.leave_and_drop() {
            shared.state.send_replace(State::AdminDown);
            send_last(&shared.socket, shared.session.disable()).await;
        }
    }

    /// Makes the router keep the session up for 30 s, so that a restarted speaker can resume it. Takes 20 ms.
    pub(crate) async fn suspend(self) {
        if let Some(shared) = self.leave_and_drop() {
            send_last(&shared.socket, shared.session.suspend()).await;
        }
    }

    /// Calls `leave` and consumes the handle, which releases the listener before the caller spends 20 ms on the last
    /// packets. The listener's task ends with its last session. If the handle kept the listener alive, a session that
    /// starts in those 20 ms would reuse it, and no task would serve that session.
    fn leave_and_drop(self) -> Option<SharedSession> {
        self.leave()
    }

    /// Gives up this handle's share. Returns the session if that was the last one.
    fn leave(&self) -> Option<SharedSession> {
        self.listener.changed.notify_one();
        let mut sessions = self.listener.sessions.lock();
        let shared = sessions.get_mut(&self.remote)?;
        shared.wanted.remove(&self.id);
        shared.apply_settings();
        if shared.wanted.is_empty() {
            sessions.remove(&self.remote)
        } else {
            None
        }
    }
}

impl Drop for BfdHandle {
    fn drop(&mut self) {
        self.leave();
    }
}

impl Listener {
    async fn run(self: Arc<Self>) {
        while !self.sessions.lock().is_empty() {
            // Reads first, so that a stall of this thread is not taken for the router's silence.
            let is_drained = self.receive();
            let deadline = self
                .sessions
                .lock()
                .values_mut()
                .filter_map(SharedSession::advance)
                .min();
            if !is_drained {
                yield_now().await;
                continue;
            }
            tokio::select! {
                () = self.socket.arrival() => {}
                () = self.changed.notified() => {}
                () = sleep(deadline.map_or(Duration::MAX, |deadline| deadline - now())) => {}
            }
        }
    }

    /// Passes queued datagrams to their sessions. Returns false if the budget ran out.
    fn receive(&self) -> bool {
        // A packet's Length field has eight bits.
        let mut buffer = [0; 256];
        let mut sessions = self.sessions.lock();
        for _ in 0..READ_BUDGET {
            let Some((from, ttl, datagram)) = self.socket.receive(&mut buffer) else {
                return true;
            };
            if let Some(shared) = sessions.get_mut(&from.ip())
                && let Err(error) = shared.session.receive(datagram, ttl, now())
            {
                tracing::debug!(%from, %error, "Ignored a BFD packet");
            }
        }
        false
    }
}

impl SharedSession {
    fn new(session: Session, socket: Sender) -> Self {
        Self {
            state: watch::Sender::new(session.state()),
            failures: watch::Sender::new(session.failures()),
            session,
            socket,
            wanted: BTreeMap::new(),
        }
    }

    fn apply_settings(&mut self) {
        if let Some(settings) = self.wanted.values().copied().reduce(strictest) {
            self.session.set(settings);
        }
    }

    /// Runs the timers, sends and publishes. Returns the next deadline.
    fn advance(&mut self) -> Option<Time> {
        let now = now();
        self.session.tick(now);
        while let Some(datagram) = self.session.output(now) {
            self.socket.send(&datagram);
        }
        publish(&self.state, self.session.state());
        publish(&self.failures, self.session.failures());
        self.session.next_deadline()
    }
}

fn publish<T: Copy + PartialEq>(channel: &watch::Sender<T>, value: T) {
    channel.send_if_modified(|current| std::mem::replace(current, value) != value);
}

/// Sends a session's last packet, and repeats it in case it is lost.
async fn send_last(socket: &Sender, datagram: Option<Datagram>) {
    let Some(datagram) = datagram else { return };
    socket.send(&datagram);
    for pause in REPEATS {
        sleep(pause).await;
        socket.send(&datagram);
    }
}

fn now() -> Time {
    Time::from_origin(clock::boottime())
}
