//! Sends probes and heartbeats on a thread of its own, so that a long sync does not delay failure detection.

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

/// Bounds the work per round during a flood.
const MAX_ANSWERS: usize = 64;

/// A shorter interval applies only after a missed probe. That keeps most of its speed, at a fraction of the CPU time.
const STEADY_INTERVAL: Duration = Duration::from_millis(40);

/// If the main thread has not confirmed the targets for this long, it hangs, and the node goes on standby.
const TARGETS_TIMEOUT: Duration = Duration::from_secs(3);

/// The peers to probe.
#[derive(Clone, Debug, Default)]
pub(crate) struct Targets {
    pub(crate) nodes: BTreeMap<IpAddr, Target>,
    /// What to send from each of this node's addresses.
    pub(crate) heartbeats: BTreeMap<IpAddr, Heartbeat>,
    pub(crate) is_api_current: bool,
    /// When the main thread last confirmed this.
    pub(crate) at: Duration,
}

/// What is known about a peer before it is probed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    /// This node's address, which some peers need as the source.
    pub(crate) source: IpAddr,
    /// The peer last reported rules in force, and this node reported no obstacle on the way to them.
    pub(crate) had_rules: bool,
}

/// The handle of the thread, which ends when this is dropped.
pub(crate) struct Prober {
    pub(crate) targets: watch::Sender<Targets>,
    pub(crate) peers: watch::Receiver<Peers>,
}

impl Prober {
    pub(crate) fn start(port: u16, interval: Duration, grace: Duration) -> io::Result<Self> {
        let (targets, wanted) = watch::channel(Targets::default());
        let (found, peers) = watch::channel(Peers::new());
        thread::Builder::new()
            .name("prober".to_owned())
            .spawn(move || run(port, interval, grace, &wanted, &found))?;
        Ok(Self { targets, peers })
    }
}

fn run(
    port: u16,
    interval: Duration,
    grace: Duration,
    targets: &watch::Receiver<Targets>,
    found: &watch::Sender<Peers>,
) {
    let mut sessions = BTreeMap::<IpAddr, Session>::new();
    let mut heartbeats = Heartbeats {
        port,
        interval,
        due: Duration::ZERO,
        loopback: BTreeMap::new(),
    };
    while !found.is_closed() {
        let (beats, is_api_current) = {
            let targets = targets.borrow();
            sessions
                .retain(|node, session| targets.nodes.get(node).map(|it| it.source) == Some(session.source));
            for (&node, &Target { source, had_rules }) in &targets.nodes {
                sessions.entry(node).or_insert_with(|| Session {
                    peer: SocketAddr::new(node, port),
                    source,
                    socket: None,
                    replies: Replies::default(),
                    liveness: Liveness::new(interval, grace, had_rules),
                });
            }
            (heartbeats.poll(&targets), targets.is_api_current)
        };
        for session in sessions.values_mut() {
            session.send(beats.get(&session.source).copied());
        }
        let wait = round_length(interval, sessions.values().any(|it| it.liveness.is_in_doubt()));
        sleep(wait);
        sessions.values_mut().for_each(Session::read);
        let is_steady = sessions.values().all(Session::is_steady);
        let length = if is_steady {
            wait.max(STEADY_INTERVAL)
        } else {
            wait
        };
        for session in sessions.values_mut() {
            session.end_round(length, is_api_current);
        }
        let states = sessions
            .iter()
            .filter_map(|(node, session)| Some((*node, session.liveness.state()?)));
        if !states
            .clone()
            .eq(found.borrow().iter().map(|(node, state)| (*node, *state)))
        {
            found.send_replace(states.collect());
        }
        sleep(length - wait);
    }
}

fn sleep(duration: Duration) {
    #[expect(clippy::disallowed_methods, reason = "this thread has no runtime")]
    thread::sleep(duration);
}

/// Times the heartbeats, and sends those for this node's own rules.
struct Heartbeats {
    port: u16,
    /// The interval between probes.
    interval: Duration,
    due: Duration,
    /// By this node's address.
    loopback: BTreeMap<IpAddr, UdpSocket>,
}

impl Heartbeats {
    /// Returns the heartbeats that are due, for the peers.
    fn poll(&mut self, targets: &Targets) -> BTreeMap<IpAddr, Heartbeat> {
        let now = clock::boottime();
        if now + self.interval / 2 < self.due {
            return BTreeMap::new();
        }
        self.due = now + heartbeat_interval(self.interval);
        let mut beats = targets.heartbeats.clone();
        if now > targets.at + TARGETS_TIMEOUT {
            beats.values_mut().for_each(|beat| *beat = Heartbeat::Standby);
        }
        let mut sockets = mem::take(&mut self.loopback);
        for (&own, &beat) in beats.iter().filter(|(_, beat)| **beat != Heartbeat::Standby) {
            let open = || connect(own, SocketAddr::new(own, self.port)).ok();
            let socket = sockets.remove(&own).or_else(open);
            let working = socket.filter(|socket| socket.send(&[beat as u8]).is_ok());
            self.loopback.extend(working.map(|socket| (own, socket)));
        }
        beats
    }
}

/// Each peer has its own socket, because probes that wait for ARP would fill a shared send buffer.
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

    /// Whether this round's replies are as expected, so that the next rounds would have the same.
    fn is_steady(&self) -> bool {
        !self.replies.permits.is_empty() || self.liveness.is_removed()
    }

    fn end_round(&mut self, length: Duration, is_api_current: bool) {
        let before = self.liveness.state().map(PeerState::label);
        self.liveness.record(&self.replies, length, is_api_current);
        self.replies.permits.clear();
        (self.replies.is_refused, self.replies.is_standby) = (false, false);
        if let Some(state) = self
            .liveness
            .state()
            .map(PeerState::label)
            .filter(|it| Some(*it) != before)
        {
            info!(event = "peer_changed", peer = %self.peer.ip(), state, "Peer changed state");
        }
    }

    /// A probe that cannot be sent counts as unanswered. A send that reports an earlier probe's refusal is repeated.
    fn send(&mut self, heartbeat: Option<Heartbeat>) {
        let Ok(socket) = self
            .socket
            .take()
            .map_or_else(|| connect(self.source, self.peer), Ok)
        else {
            return;
        };
        let probes = self.liveness.probes().iter().map(|permit| *permit as u8);
        for payload in probes.chain(heartbeat.map(|beat| beat as u8)) {
            let send = || socket.send(&[payload]);
            let sent = send().or_else(|error| {
                self.replies.is_refused |= is_refusal(&error);
                send()
            });
            // The socket's source address may be gone.
            if sent.is_err() {
                return;
            }
        }
        self.socket = Some(socket);
    }
}

/// The kernel reports an ICMP error to the next call on the socket, whichever that is.
fn is_refusal(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::ConnectionRefused
}

/// Peers answer only probes with a TTL of 255, which have crossed no router (RFC 5082).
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
