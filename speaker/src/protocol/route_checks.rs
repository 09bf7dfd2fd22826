//! Runs the speaker's route checks. A node with healthy networks has none.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use ferrolb_core::speaker::{RouteCheck, Speaker};
use tokio::time::Instant;

use crate::routes;

/// Asks for the A record of `localhost`, without recursion. Routers admit DNS even from networks that may not ping them.
const QUERY: &[u8] = b"\0\0\0\0\0\x01\0\0\0\0\0\0\x09localhost\0\0\x01\0\x01";
const DNS_PORT: u16 = 53;
const TIMEOUT: Duration = Duration::from_secs(1);

/// The unanswered queries, with their deadlines.
#[derive(Default)]
pub(super) struct RouteChecks(Vec<(RouteCheck, UdpSocket, Instant)>);

impl RouteChecks {
    /// An ICMP port unreachable is as good as an answer.
    pub(super) fn receive(&mut self, speaker: &mut Speaker) {
        self.0.retain(|(check, socket, deadline)| {
            match socket.recv(&mut [0]).map_err(|error| error.kind()) {
                Ok(_) | Err(ErrorKind::ConnectionRefused) => {
                    speaker.pass_route_check(*check);
                    false
                }
                Err(_) => Instant::now() < *deadline,
            }
        });
    }

    pub(super) fn send(&mut self, speaker: &mut Speaker) {
        while let Some(check) = speaker.poll_route_check() {
            match check {
                RouteCheck::DefaultRoute(family) if routes::has_default(family) => {
                    speaker.pass_route_check(check);
                }
                RouteCheck::Router { from, to, .. } => match query(from, to) {
                    Ok(socket) => self.0.push((check, socket, Instant::now() + TIMEOUT)),
                    Err(error) => tracing::debug!(%error, router = %to, "Query to the router not sent"),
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
