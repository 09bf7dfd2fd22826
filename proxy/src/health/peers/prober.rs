//! Sends liveness probes and proxy heartbeats on a thread of its own, so that a long rule update does not delay
//! failure detection.
//!
//! The main thread publishes [`Targets`], and reads back the peers' states. In each round, this thread sends to every
//! peer, sleeps, reads the replies, and passes them to that peer's [`Liveness`], which makes the decisions.
//!
//! A node's nftables rules keep working after its proxy has stopped, so the rules and the process are tested
//! separately. Both tests use UDP datagrams of one byte. The peer's rules, not its proxy, answer by sending the
//! datagram back.
//!
//! - A probe tests the rules. They steer only while they have a [`Permit`], a set element that expires unless the
//!   proxy renews it. The probe names a permit, and is answered while the rules have it.
//! - A proxy [`Heartbeat`] tests the process. Each proxy sends heartbeats to its own rules and to its peers' rules.
//!   Rules that have recently had one from their own proxy answer none.
//!
//! For example, n2's proxy stops. Its last heartbeat expires in n2's rules, which puts n2 on standby. The rules now
//! send n1's heartbeats back, so n1 steers new flows to other nodes.
//!
//! A round's length derives from the configured probe `interval` (see `round_length`). Probes go out in every round,
//! and proxy heartbeats about every 120 ms, or once per interval if that is longer.
//!
//! [Glossary](ferrolb_core::glossary): liveness probe, proxy heartbeat, standby.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;
use std::{io, mem, thread};

use ferrolb_runtime::{clock, qos};
use socket2::{Domain, Socket, Type};
use tokio::sync::watch;
use tracing::info;

use super::liveness::{Liveness, Replies, heartbeat_interval, round_length};
use crate::steering::peers::{PeerState, Peers};
use crate::steering::{Heartbeat, Permit};

/// The most datagrams to read from one peer in a round. This bounds the work during a flood.
const MAX_ANSWERS: usize = 64;

/// The shortest round while no peer misses a probe. A shorter configured interval applies only after a miss, which
/// detects failures almost as fast at a fraction of the CPU time.
const STEADY_INTERVAL: Duration = Duration::from_millis(40);

/// The main thread republishes the targets regularly. After this long without that, it is assumed to hang. This
/// thread then stops the proxy heartbeats to the node's own rules, which puts the node on standby.
const TARGETS_TIMEOUT: Duration = Duration::from_secs(3);

/// The peers to probe.
#[derive(Clone, Debug, Default)]
pub(crate) struct Targets {
    pub(crate) nodes: BTreeMap<IpAddr, Target>,
    /// The proxy heartbeat to send from each of this node's addresses.
    pub(crate) heartbeats: BTreeMap<IpAddr, Heartbeat>,
    /// Whether this proxy's watches work.
    pub(crate) watches_work: bool,
    /// When the main thread last confirmed these targets.
    pub(crate) at: Duration,
}

/// What is known about a peer before it is probed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    /// This node's address, which some peers need as the source.
    pub(crate) source: IpAddr,
    /// Whether the Leases show that this node and the peer were steering to each other. If such a peer refuses
    /// probes, it is probably rebooting, and gets time to start its proxy.
    pub(crate) had_rules: bool,
}

/// The handle of the thread, which ends when this is dropped.
pub(crate) struct Prober {
    pub(crate) targets: watch::Sender<Targets>,
    pub(crate) peers: watch::Receiver<Peers>,
}

impl Prober {
    pub(crate) fn start(port: u16, interval: Duration, grace: Duration) -> io::Result<Self> {
        let (targets, targets_receiver) = watch::channel(Targets::default());
        let (peers_sender, peers) = watch::channel(Peers::new());
        thread::Builder::new()
            .name("prober".to_owned())
            .spawn(move || run(port, interval, grace, &targets_receiver, &peers_sender))?;
        Ok(Self { targets, peers })
    }
}

/// The thread's loop. Each iteration is one round.
fn run(
    port: u16,
    interval: Duration,
    grace: Duration,
    targets: &watch::Receiver<Targets>,
    peers: &watch::Sender<Peers>,
) {
    let mut sessions = BTreeMap::<IpAddr, Session>::new();
    let mut heartbeats = Heartbeats {
        port,
        interval,
        due: Duration::ZERO,
        loopback: BTreeMap::new(),
    };
    while !peers.is_closed() {
        let current = targets.borrow();
        update_sessions(&mut sessions, &current, port, interval, grace);
        let due_heartbeats = heartbeats.poll(&current);
        let watches_work = current.watches_work;
        // The borrow is a lock, which would block the main thread.
        drop(current);

        for session in sessions.values_mut() {
            session.send(due_heartbeats.get(&session.source).copied());
        }
        // A peer is in doubt if it has missed a probe, but does not count as dead yet. Rounds are then shorter.
        let is_any_in_doubt = sessions.values().any(|session| session.liveness.is_in_doubt());
        let reply_timeout = round_length(interval, is_any_in_doubt);
        sleep(reply_timeout);
        sessions.values_mut().for_each(Session::read);

        let length = if sessions.values().all(Session::is_steady) {
            reply_timeout.max(STEADY_INTERVAL)
        } else {
            reply_timeout
        };
        for session in sessions.values_mut() {
            session.end_round(length, watches_work);
        }
        publish_states(&sessions, peers);
        sleep(length - reply_timeout);
    }
}

/// Keeps one session for each target. A session starts over when this node's address changes.
fn update_sessions(
    sessions: &mut BTreeMap<IpAddr, Session>,
    targets: &Targets,
    port: u16,
    interval: Duration,
    grace: Duration,
) {
    sessions.retain(|node, session| {
        targets
            .nodes
            .get(node)
            .is_some_and(|target| target.source == session.source)
    });
    for (&node, target) in &targets.nodes {
        sessions.entry(node).or_insert_with(|| Session {
            peer: SocketAddr::new(node, port),
            source: target.source,
            socket: None,
            replies: Replies::default(),
            liveness: Liveness::new(interval, grace, target.had_rules),
        });
    }
}

/// Wakes the main thread if a peer's state has changed.
fn publish_states(sessions: &BTreeMap<IpAddr, Session>, peers: &watch::Sender<Peers>) {
    let states = sessions
        .iter()
        .filter_map(|(node, session)| session.liveness.state().map(|state| (*node, state)));
    let is_unchanged = states
        .clone()
        .eq(peers.borrow().iter().map(|(node, state)| (*node, *state)));
    if !is_unchanged {
        peers.send_replace(states.collect());
    }
}

fn sleep(duration: Duration) {
    #[expect(clippy::disallowed_methods, reason = "this thread has no runtime")]
    thread::sleep(duration);
}

/// Times the proxy heartbeats, and sends those for this node's own rules.
struct Heartbeats {
    port: u16,
    /// The interval between probes.
    interval: Duration,
    due: Duration,
    /// The sockets that send to this node's own rules, by this node's address.
    loopback: BTreeMap<IpAddr, UdpSocket>,
}

impl Heartbeats {
    /// If heartbeats are due, sends them to this node's own rules, and returns them by source address for the peers.
    fn poll(&mut self, targets: &Targets) -> BTreeMap<IpAddr, Heartbeat> {
        let now = clock::boottime();
        // Sending up to half an interval early is better than a whole round late.
        if now + self.interval / 2 < self.due {
            return BTreeMap::new();
        }
        self.due = now + heartbeat_interval(self.interval);
        let mut heartbeats = targets.heartbeats.clone();
        let main_thread_hangs = now > targets.at + TARGETS_TIMEOUT;
        if main_thread_hangs {
            for heartbeat in heartbeats.values_mut() {
                *heartbeat = Heartbeat::Standby;
            }
        }
        self.send_to_own_rules(&heartbeats);
        heartbeats
    }

    /// Tells this node's rules that their proxy runs. Closes the sockets that fail or are no longer needed.
    fn send_to_own_rules(&mut self, heartbeats: &BTreeMap<IpAddr, Heartbeat>) {
        let mut sockets = mem::take(&mut self.loopback);
        for (&own, &heartbeat) in heartbeats {
            // To go on standby, send nothing, so that the last heartbeat expires in the rules.
            if heartbeat == Heartbeat::Standby {
                continue;
            }
            let open = || connect(own, SocketAddr::new(own, self.port)).ok();
            let Some(socket) = sockets.remove(&own).or_else(open) else {
                continue;
            };
            if socket.send(&[heartbeat as u8]).is_ok() {
                self.loopback.insert(own, socket);
            }
        }
    }
}

/// The probing of one peer. Each peer has its own socket, because probes that wait for ARP would fill a shared send
/// buffer.
struct Session {
    peer: SocketAddr,
    source: IpAddr,
    socket: Option<UdpSocket>,
    replies: Replies,
    liveness: Liveness,
}

impl Session {
    fn read(&mut self) {
        let replies = &mut self.replies;
        for _ in 0..MAX_ANSWERS {
            let mut payload = [0];
            match self.socket.as_ref().map(|socket| socket.recv(&mut payload)) {
                Some(Ok(_)) => {
                    let answered = Permit::ALL.into_iter().find(|permit| payload == [*permit as u8]);
                    replies.permits.extend(answered);
                    // Payloads from this value up are proxy heartbeats, which only a peer on standby sends back.
                    replies.is_standby |= payload >= [Heartbeat::Standby as u8];
                }
                // An ICMP error, which any host can send, must not hide the answers behind it.
                Some(Err(error)) if error.kind() != io::ErrorKind::WouldBlock => {
                    replies.is_refused |= is_refusal(&error);
                }
                Some(Err(_)) | None => break,
            }
        }
    }

    /// Whether the next round is not urgent: the peer has answered, or is already known to be silent.
    fn is_steady(&self) -> bool {
        !self.replies.permits.is_empty() || self.liveness.is_removed()
    }

    fn end_round(&mut self, length: Duration, watches_work: bool) {
        let before = self.liveness.state().map(PeerState::label);
        self.liveness.record(&self.replies, length, watches_work);
        self.replies.permits.clear();
        self.replies.is_refused = false;
        self.replies.is_standby = false;
        let after = self.liveness.state().map(PeerState::label);
        if after != before
            && let Some(state) = after
        {
            info!(event = "peer_changed", peer = %self.peer.ip(), state, "Peer changed state");
        }
    }

    /// Sends this round's probes and heartbeat. A probe that cannot be sent counts as unanswered.
    fn send(&mut self, heartbeat: Option<Heartbeat>) {
        if self.socket.is_none() {
            self.socket = connect(self.source, self.peer).ok();
        }
        let Some(socket) = &self.socket else {
            return;
        };
        let probes = self.liveness.probes().iter().map(|permit| *permit as u8);
        for payload in probes.chain(heartbeat.map(|heartbeat| heartbeat as u8)) {
            let Err(error) = socket.send(&[payload]) else {
                continue;
            };
            // The error may be about an earlier probe, so try once more.
            self.replies.is_refused |= is_refusal(&error);
            if socket.send(&[payload]).is_err() {
                // The socket's source address may be gone. The next round opens a new socket.
                self.socket = None;
                return;
            }
        }
    }
}

/// Whether an error is an ICMP Port Unreachable. The kernel reports that to the next send or receive on the socket.
fn is_refusal(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::ConnectionRefused
}

/// Opens a socket to a peer. Peers answer only probes with a TTL of 255, which have crossed no router (RFC 5082).
fn connect(source: IpAddr, peer: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(peer), Type::DGRAM.nonblocking(), None)?;
    match peer {
        SocketAddr::V4(_) => socket.set_ttl_v4(255)?,
        SocketAddr::V6(_) => socket.set_unicast_hops_v6(255)?,
    }
    qos::prioritize(&socket, source)?;
    socket.bind(&SocketAddr::new(source, 0).into())?;
    socket.connect(&peer.into())?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_have_priority_in_both_families() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let address: SocketAddr = address.parse().unwrap();
            let peer = UdpSocket::bind(address).unwrap();
            let socket = Socket::from(connect(address.ip(), peer.local_addr().unwrap()).unwrap());
            assert_eq!((socket.priority().unwrap(), socket.tos_v4().unwrap()), (6, 0xc0));
            assert!(address.is_ipv4() || socket.tclass_v6().unwrap() == 0xc0);
        }
    }
}
