//! Tests a UDP port: DNS with a query, and any other with an empty datagram, which a closed port answers by ICMP.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::TIMEOUT;
use super::dial::{Attempt, Outcome, udp_socket};

pub(super) const DNS: u16 = 53;

/// Asks for the A record of `localhost`, which needs no upstream server (RFC 6761, 6.3). Any reply counts.
const QUERY: &[u8] = b"fl\x01\0\0\x01\0\0\0\0\0\0\x09localhost\0\0\x01\0\x01";
const WAIT: Duration = Duration::from_secs(1);

pub(super) async fn send(target: SocketAddr) -> Attempt {
    Attempt::new(target, exchange(target, target.port() == DNS).await)
}

async fn exchange(target: SocketAddr, is_dns: bool) -> io::Result<Outcome> {
    let payload = if is_dns { QUERY } else { &[] };
    // A DNS query is repeated once a second until the time limit.
    let tries = if is_dns { TIMEOUT.as_secs() } else { 1 };
    let socket = udp_socket(target)?;
    socket.set_nonblocking(true)?;
    let socket = UdpSocket::from_std(socket)?;
    // Windows fails if the reply does not fit.
    let mut reply = vec![0; usize::from(u16::MAX)];
    for _ in 0..tries {
        socket.send(payload).await?;
        if let Ok(received) = timeout(WAIT, socket.recv(&mut reply)).await {
            return received.map(|_| Outcome::Connected);
        }
    }
    match socket.take_error()? {
        Some(error) => Err(error),
        None if is_dns => Ok(Outcome::Timeout),
        None => Ok(Outcome::NotRefused),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tells_a_silent_port_from_a_closed_one() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let target = server.local_addr().unwrap();
        assert_eq!(send(target).await.outcome, Outcome::NotRefused);
        assert_eq!(server.recv(&mut [0]).await.unwrap(), 0);
        // This closes the port to other senders, and keeps it reserved.
        server.connect(target).await.unwrap();
        assert_eq!(send(target).await.outcome, Outcome::Refused);
    }

    #[tokio::test]
    async fn repeats_a_lost_dns_query() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let target = server.local_addr().unwrap();
        tokio::spawn(async move {
            let mut query = [0; 64];
            server.recv(&mut query).await.unwrap();
            let (length, client) = server.recv_from(&mut query).await.unwrap();
            assert_eq!(&query[12..length], b"\x09localhost\0\0\x01\0\x01");
            server.send_to(&query, client).await.unwrap();
        });
        assert_eq!(exchange(target, true).await.unwrap(), Outcome::Connected);
    }
}
