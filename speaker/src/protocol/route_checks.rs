//! Runs the speaker's route checks. A node with healthy networks has none.

use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use ferrolb_core::address_check::DISCARD_PORT;
use ferrolb_core::speaker::{RouteCheck, Speaker};
use socket2::{Domain, Socket, Type};
use tokio::time::Instant;

use crate::routes;

/// Asks for the A record of `localhost`, without recursion. Routers admit DNS even from networks that may not ping them.
const QUERY: &[u8] = b"\0\0\0\0\0\x01\0\0\0\0\0\0\x09localhost\0\0\x01\0\x01";
const DNS_PORT: u16 = 53;
const TIMEOUT: Duration = Duration::from_secs(1);

/// The unanswered queries, with their deadlines.
#[derive(Default)]
pub(super) struct RouteChecks(Vec<(RouteCheck, Socket, Instant)>);

impl RouteChecks {
    pub(super) fn receive(&mut self, speaker: &mut Speaker) {
        self.0.retain_mut(|(check, socket, deadline)| {
            let is_answered = match check {
                RouteCheck::Pod(pod) if pod.port() != DISCARD_PORT => socket.peer_addr().is_ok(),
                // A reset or an ICMP port unreachable is as good as an answer.
                _ => socket
                    .read(&mut [0])
                    .err()
                    .is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused),
            };
            if is_answered {
                speaker.pass_route_check(*check);
            }
            !is_answered && Instant::now() < *deadline
        });
    }

    pub(super) fn send(&mut self, speaker: &mut Speaker) {
        while let Some(check) = speaker.poll_route_check() {
            match check {
                RouteCheck::DefaultRoute(family) if routes::has_default(family) => {
                    speaker.pass_route_check(check);
                }
                RouteCheck::Router { from, to, .. } => match query(from, to) {
                    Ok(socket) => self.0.push((check, socket.into(), Instant::now() + TIMEOUT)),
                    Err(error) => tracing::debug!(%error, router = %to, "Query to the router not sent"),
                },
                RouteCheck::Pod(pod) => match send_syn(pod) {
                    Ok(socket) => self.0.push((check, socket, Instant::now() + TIMEOUT)),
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

/// The kernel delays the last ACK of the handshake by 200 ms, and the next turn resets the connection before that.
fn send_syn(to: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM.nonblocking(), None)?;
    socket.set_tcp_quickack(false)?;
    socket.set_linger(Some(Duration::ZERO))?;
    match socket.connect(&to.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}
