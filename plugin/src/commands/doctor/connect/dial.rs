//! Opens one TCP connection, and tells how far it got. Needs no privileges.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use serde::Serialize;
use socket2::Socket;
use tokio::net::TcpStream;

/// `EHOSTDOWN`, which macOS returns after unanswered ARP requests. It has no [`ErrorKind`].
const HOST_DOWN: i32 = if cfg!(windows) {
    10064
} else if cfg!(target_os = "linux") {
    112
} else {
    64
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) enum Outcome {
    /// This machine could not open the connection, as when its own firewall forbids it.
    LocalError,
    NoRoute,
    /// ARP or NDP got no reply, or a router or firewall sent an ICMP error.
    HostUnreachable,
    Timeout,
    /// The SYN was answered, but the packets after it were not.
    Stalled,
    Refused,
    Connected,
    /// A UDP port sent neither a reply nor an error, so it is open or filtered.
    NotRefused,
}

impl Outcome {
    pub(super) fn is_failure(self) -> bool {
        !matches!(self, Self::Connected | Self::NotRefused)
    }
}

pub(super) struct Attempt {
    pub(super) source: Option<IpAddr>,
    pub(super) outcome: Outcome,
    pub(super) error: Option<String>,
}

pub(super) async fn dial(target: SocketAddr, limit: Duration) -> Attempt {
    let attempt = async {
        let stream = tokio::time::timeout(limit, TcpStream::connect(target)).await;
        let Ok(stream) = stream else {
            return Ok(Outcome::Timeout);
        };
        let stream = stream?.into_std()?;
        close(stream.into(), limit).await
    };
    Attempt::new(target, attempt.await)
}

impl Attempt {
    pub(super) fn new(target: SocketAddr, result: io::Result<Outcome>) -> Self {
        let source = udp_socket(target)
            .and_then(|socket| socket.local_addr())
            .ok()
            .map(|local| local.ip());
        let (outcome, error) = match result {
            Ok(outcome) => (outcome, None),
            Err(error) => (classify(&error, source.is_some()), Some(error.to_string())),
        };
        Self {
            source,
            outcome,
            error,
        }
    }
}

/// Closes the connection, which tests the packets after the handshake. With `SO_LINGER`, closing blocks until the
/// server's kernel acknowledges the FIN, whatever its application does.
async fn close(socket: Socket, limit: Duration) -> io::Result<Outcome> {
    // macOS refuses options on a connection that the server has already reset.
    let _lingers = socket.set_linger(Some(limit + Duration::from_secs(1)));
    socket.set_nonblocking(false)?;
    let closed = tokio::time::timeout(limit, tokio::task::spawn_blocking(|| drop(socket))).await;
    Ok(closed.map_or(Outcome::Stalled, |_| Outcome::Connected))
}

/// A UDP socket that is connected to `target`. Connecting looks up the route, and sends nothing.
pub(super) fn udp_socket(target: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(target)?;
    Ok(socket)
}

/// Systems differ in their error for a missing route, so the route lookup decides.
fn classify(error: &io::Error, has_route: bool) -> Outcome {
    match error.kind() {
        ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => Outcome::Refused,
        ErrorKind::TimedOut => Outcome::Timeout,
        ErrorKind::PermissionDenied if !has_route => Outcome::LocalError,
        _ if !has_route => Outcome::NoRoute,
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => Outcome::HostUnreachable,
        _ if error.raw_os_error() == Some(HOST_DOWN) => Outcome::HostUnreachable,
        _ => Outcome::LocalError,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use tokio::net::TcpSocket;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn connects_without_sending_data() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let attempt = dial(listener.local_addr().unwrap(), LIMIT).await;
        assert_eq!(
            (attempt.outcome, attempt.source),
            (Outcome::Connected, Some(Ipv4Addr::LOCALHOST.into()))
        );
        assert_eq!(listener.accept().unwrap().0.read(&mut [0]).unwrap(), 0);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn stalls_if_only_the_syn_arrives() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        // Loads the TCP flags, and accepts the segment only if SYN is set.
        let filter = [(0x30, 0, 13), (0x45, 1, 2), (0x06, 0, u32::MAX), (0x06, 0, 0)];
        let filter = filter.map(|(code, skip, value)| socket2::SockFilter::new(code, 0, skip, value));
        socket2::SockRef::from(&listener).attach_filter(&filter).unwrap();
        let attempt = dial(listener.local_addr().unwrap(), Duration::from_secs(1)).await;
        assert_eq!(attempt.outcome, Outcome::Stalled);
    }

    #[tokio::test]
    async fn a_port_without_a_listener_refuses() {
        let reserved = TcpSocket::new_v4().unwrap();
        reserved.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        // macOS drops a SYN for a port that is bound but not connected.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let reserved = reserved.connect(listener.local_addr().unwrap()).await.unwrap();
        assert_eq!(
            dial(reserved.local_addr().unwrap(), LIMIT).await.outcome,
            Outcome::Refused
        );
    }

    #[test]
    fn tells_a_missing_route_from_a_missing_host() {
        for (error, has_route, expected) in [
            (ErrorKind::NetworkUnreachable.into(), false, Outcome::NoRoute),
            (ErrorKind::HostUnreachable.into(), false, Outcome::NoRoute),
            (ErrorKind::AddrNotAvailable.into(), false, Outcome::NoRoute),
            (ErrorKind::HostUnreachable.into(), true, Outcome::HostUnreachable),
            (
                ErrorKind::NetworkUnreachable.into(),
                true,
                Outcome::HostUnreachable,
            ),
            (
                io::Error::from_raw_os_error(HOST_DOWN),
                true,
                Outcome::HostUnreachable,
            ),
            (ErrorKind::PermissionDenied.into(), false, Outcome::LocalError),
            (ErrorKind::PermissionDenied.into(), true, Outcome::LocalError),
        ] {
            assert_eq!(classify(&error, has_route), expected, "{error}");
        }
    }
}
