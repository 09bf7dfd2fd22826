//! A client that opens TCP connections in a loop and records failures.
//!
//! A connection is *lost* if its SYN or SYN-ACK is dropped, and *broken* if it fails after the handshake. They are
//! counted separately because a new owner has no conntrack state for established connections.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::Result;

use super::traffic::{Log, Traffic};
use crate::lab::netns::Netns;

/// Shorter than the kernel's 1 s SYN retransmission timeout.
const TIMEOUT: Duration = Duration::from_millis(700);
/// Between two connections. Tokio's timer adds up to 1 ms.
const PAUSE: Duration = Duration::from_millis(1);

/// A running client. Dropping it stops it.
#[derive(Debug)]
pub struct Caller {
    traffic: Traffic,
    log: Log<Call>,
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Answered,
    Broken(io::ErrorKind),
    Lost(io::ErrorKind),
}

/// Connection outcomes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Calls {
    /// The number of connections that got a response.
    pub answered: usize,
    /// Errors after the handshake.
    pub broken: Vec<io::ErrorKind>,
    /// Errors during the handshake.
    pub lost: Vec<io::ErrorKind>,
}

impl Caller {
    pub(crate) fn start(netns: &Netns, server: SocketAddr) -> Self {
        let (log, exchange) = (Log::default(), async move || (call(server), Some(PAUSE)));
        let traffic = Traffic::in_turn(netns, [(PAUSE, log.clone(), exchange)]);
        Self { traffic, log }
    }

    /// Finishes the current connection and returns the outcomes.
    pub fn stop(self) -> Result<Calls> {
        self.traffic.finish()?;
        let mut calls = Calls::default();
        for call in self.log.attempts().iter().filter_map(|attempt| attempt.outcome) {
            match call {
                Call::Answered => calls.answered += 1,
                Call::Broken(error) => calls.broken.push(error),
                Call::Lost(error) => calls.lost.push(error),
            }
        }
        Ok(calls)
    }
}

fn call(server: SocketAddr) -> Call {
    match TcpStream::connect_timeout(&server, TIMEOUT) {
        // ECONNRESET implies a completed handshake; otherwise the error is ECONNREFUSED.
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Call::Broken(error.kind()),
        Err(error) => Call::Lost(error.kind()),
        Ok(stream) => fetch(stream).map_or_else(|error| Call::Broken(error.kind()), |()| Call::Answered),
    }
}

fn fetch(mut stream: TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\nConnection: close\r\n\r\n")?;
    match stream.read_to_end(&mut Vec::new())? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}
