//! Runs the checks for which the speaker needs the kernel's IP stack: whether there is a default route, whether a
//! router replies, and whether a pod answers a SYN. A node with healthy networks runs none.
//!
//! Only successes are reported. For example, the check of a router sends it a DNS query, and passes on any reply
//! within [`TIMEOUT`], even an ICMP port unreachable.

use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use ferrolb_core::address_check::DISCARD_PORT;
use ferrolb_core::speaker::{RouteCheck, Speaker};
use socket2::{Domain, Socket, Type};
use tokio::time::Instant;

use crate::routes;

/// A DNS query for the A record of `localhost`, without recursion. Routers admit DNS even from networks that may
/// not ping them.
const QUERY: &[u8] = b"\0\0\0\0\0\x01\0\0\0\0\0\0\x09localhost\0\0\x01\0\x01";
const DNS_PORT: u16 = 53;
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct RouteChecks {
    pending: Vec<Pending>,
}

/// A check whose query or SYN is still unanswered.
struct Pending {
    check: RouteCheck,
    socket: Socket,
    deadline: Instant,
}

impl Pending {
    fn new(check: RouteCheck, socket: Socket) -> Self {
        Self {
            check,
            socket,
            deadline: Instant::now() + TIMEOUT,
        }
    }

    fn is_answered(&mut self) -> bool {
        if let RouteCheck::Pod(pod) = self.check
            && pod.port() != DISCARD_PORT
        {
            // A port that the pod serves must accept the connection.
            return self.socket.peer_addr().is_ok();
        }
        // Otherwise a reset or an ICMP port unreachable is as good as an answer.
        let error = self.socket.read(&mut [0]).err();
        error.is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused)
    }
}

impl RouteChecks {
    /// Reports the answered checks to the speaker, and forgets those that have timed out.
    pub(super) fn receive(&mut self, speaker: &mut Speaker) {
        self.pending.retain_mut(|pending| {
            if pending.is_answered() {
                speaker.pass_route_check(pending.check);
                return false;
            }
            Instant::now() < pending.deadline
        });
    }

    /// Starts the checks that the speaker asks for.
    pub(super) fn send(&mut self, speaker: &mut Speaker) {
        while let Some(check) = speaker.poll_route_check() {
            match check {
                RouteCheck::DefaultRoute(family) if routes::has_default(family) => {
                    speaker.pass_route_check(check);
                }
                RouteCheck::Router { from, to, .. } => match query(from, to) {
                    Ok(socket) => self.pending.push(Pending::new(check, socket.into())),
                    Err(error) => tracing::debug!(%error, router = %to, "Query to the router not sent"),
                },
                RouteCheck::Pod(pod) => match send_syn(pod) {
                    Ok(socket) => self.pending.push(Pending::new(check, socket)),
                    Err(error) => tracing::debug!(%error, %pod, "SYN to the pod not sent"),
                },
                _ => {}
            }
        }
    }
}

fn query(from: IpAddr, to: IpAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((from, 0))?;
    socket.set_nonblocking(true)?;
    socket.connect((to, DNS_PORT))?;
    socket.send(QUERY)?;
    Ok(socket)
}

/// Starts a connection that the pod's application should never see. Without quick ACKs, the kernel delays the last
/// ACK of the handshake by 200 ms, and [`RouteChecks::receive`] resets the connection before that by closing the
/// socket.
fn send_syn(to: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM.nonblocking(), None)?;
    socket.set_tcp_quickack(false)?;
    socket.set_linger(Some(Duration::ZERO))?;
    match socket.connect(&to.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}
