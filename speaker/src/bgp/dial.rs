//! Opens the TCP connection to a router, and names the cause if that fails.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::bgp::config::Peer;
use ferrolb_core::bgp::failure::Failure;
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use super::Password;
use crate::socket::sys;

/// The port of the discard service. Any answer from it, usually a refusal, shows that the router is up.
pub(crate) const PROBE_PORT: u16 = 9;

/// The TTL of the session's packets. It reaches a distant router, and satisfies one with TTL security (RFC 5082).
const TTL: u32 = 255;

/// Both timeouts allow for one retransmitted SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2_500);
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The size of the send and receive buffers. The kernel would otherwise grow each to several megabytes for a router
/// that floods or stops reading.
const BUFFER_BYTES: usize = 64 << 10;

/// An open connection and its local address.
pub(super) struct Connected {
    pub(super) stream: TcpStream,
    pub(super) local: IpAddr,
}

/// How a port of the router reacts to a connection without a TCP MD5 signature.
enum Probed {
    Accepted,
    Refused,
    NoAnswer,
}

pub(super) async fn connect(
    peer: &Peer,
    password: Option<&Password>,
    probe_port: u16,
) -> Result<Connected, Failure> {
    let socket = open(peer, password)?;
    match timeout(CONNECT_TIMEOUT, socket.connect(peer.address)).await {
        Ok(Ok(stream)) => {
            let local = stream.local_addr().map_err(|error| classify(&error))?.ip();
            Ok(Connected { stream, local })
        }
        Ok(Err(error)) => Err(classify(&error)),
        Err(_) => Err(diagnose(peer, password.is_some(), probe_port).await),
    }
}

/// Explains a timeout with unsigned probes of the BGP port and of `probe_port`.
///
/// With TCP MD5, three faults look alike: the router is down, it silently drops a wrong or missing signature, or
/// its port is closed and the kernel ignores the unsigned refusal.
async fn diagnose(peer: &Peer, is_signed: bool, probe_port: u16) -> Failure {
    let unsigned = async {
        if is_signed {
            probe(peer, peer.address.port()).await
        } else {
            // The attempt that timed out was already unsigned.
            Probed::NoAnswer
        }
    };
    match tokio::join!(unsigned, probe(peer, probe_port)) {
        (Probed::Refused, _) => Failure::ConnectionRefused,
        (Probed::NoAnswer, Probed::NoAnswer) => Failure::Unreachable("the connection timed out".to_owned()),
        // The router is up, but ignores this session's segments.
        _ => Failure::WrongPassword,
    }
}

/// Tries an unsigned connection to a port of the router.
async fn probe(peer: &Peer, port: u16) -> Probed {
    let Ok(socket) = open(peer, None) else {
        return Probed::NoAnswer;
    };
    let connecting = socket.connect(SocketAddr::new(peer.address.ip(), port));
    match timeout(PROBE_TIMEOUT, connecting).await {
        Ok(Ok(_)) => Probed::Accepted,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Probed::Refused,
        Ok(Err(_)) | Err(_) => Probed::NoAnswer,
    }
}

fn open(peer: &Peer, password: Option<&Password>) -> Result<TcpSocket, Failure> {
    let socket = new_socket(peer).map_err(|error| classify(&error))?;
    let invalid = |mistake: String| Failure::InvalidConfig(format!("BGPPeer {}: {mistake}", peer.name));
    if let Some(source) = peer.source_address {
        socket.bind(&SocketAddr::new(source, 0).into()).map_err(|error| {
            invalid(format!(
                "spec.sourceAddress {source} cannot be used on this node ({error}); select only the node that has it"
            ))
        })?;
    }
    if let Some(password) = password {
        sys::set_md5_key(&socket, peer.address.ip(), password.expose()).map_err(|error| {
            invalid(format!(
                "spec.passwordKey cannot be used on this node ({error}); the kernel must have CONFIG_TCP_MD5SIG"
            ))
        })?;
    }
    Ok(TcpSocket::from_std_stream(socket.into()))
}

fn new_socket(peer: &Peer) -> io::Result<Socket> {
    let socket = Socket::new(
        Domain::for_address(peer.address),
        Type::STREAM.nonblocking(),
        None,
    )?;
    match peer.address {
        SocketAddr::V4(_) => socket.set_ttl_v4(TTL)?,
        SocketAddr::V6(_) => {
            socket.set_unicast_hops_v6(TTL)?;
            sys::avoid_temporary_source(&socket)?;
        }
    }
    socket.set_tcp_nodelay(true)?;
    socket.set_send_buffer_size(BUFFER_BYTES)?;
    socket.set_recv_buffer_size(BUFFER_BYTES)?;
    Ok(socket)
}

fn classify(error: &io::Error) -> Failure {
    match error.kind() {
        ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            Failure::ConnectionRefused
        }
        _ => Failure::Unreachable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use socket2::SockRef;

    use super::*;

    fn password(text: &str) -> Option<Password> {
        Password::new(text.into())
    }

    /// A socket on a free port, which refuses connections until it listens.
    fn bind(address: IpAddr) -> (Socket, Peer) {
        let any_port = SocketAddr::new(address, 0);
        let socket = Socket::new(Domain::for_address(any_port), Type::STREAM, None).unwrap();
        socket.bind(&any_port.into()).unwrap();
        let mut peer = Peer::new("router", address, 64512, 64513);
        peer.address = socket.local_addr().unwrap().as_socket().unwrap();
        (socket, peer)
    }

    /// The reason why a connection to a router with another password fails.
    async fn reason(address: IpAddr, ours: &str, theirs: &str, listens: bool) -> Option<&'static str> {
        let ((router, peer), (_probed, closed)) = (bind(address), bind(address));
        if let Some(theirs) = password(theirs) {
            sys::set_md5_key(&router, address, theirs.expose()).unwrap();
        }
        if listens {
            router.listen(4).unwrap();
        }
        let connected = connect(&peer, password(ours).as_ref(), closed.address.port()).await;
        connected.err().map(|failure| failure.reason())
    }

    #[tokio::test]
    async fn tells_a_wrong_password_from_a_refusal() {
        let (v4, v6) = (
            IpAddr::from(Ipv4Addr::LOCALHOST),
            IpAddr::from(Ipv6Addr::LOCALHOST),
        );
        let cases = [
            (v4, "secret", "secret", true, None),
            (v6, "secret", "secret", true, None),
            (v4, "secret", "other", true, Some("WrongPassword")),
            (v4, "", "secret", true, Some("WrongPassword")),
            (v4, "secret", "", true, Some("WrongPassword")),
            (v4, "secret", "", false, Some("ConnectionRefused")),
            (v4, "", "", false, Some("ConnectionRefused")),
        ];
        let reasons = cases.map(|(address, ours, theirs, listens, _)| reason(address, ours, theirs, listens));
        assert_eq!(futures::future::join_all(reasons).await, cases.map(|case| case.4));
    }

    #[tokio::test]
    async fn a_router_that_answers_on_no_port_is_unreachable() {
        let (router, peer) = bind(Ipv4Addr::LOCALHOST.into());
        sys::set_md5_key(&router, peer.address.ip(), b"drops unsigned segments").unwrap();
        router.listen(1).unwrap();
        assert_eq!(
            diagnose(&peer, true, peer.address.port()).await.reason(),
            "Unreachable"
        );
    }

    #[tokio::test]
    async fn connects_from_the_source_address_with_the_highest_ttl() {
        let (router, mut peer) = bind(Ipv4Addr::LOCALHOST.into());
        router.listen(4).unwrap();
        peer.source_address = Some([127, 0, 0, 2].into());
        let Connected { stream, local } = connect(&peer, None, peer.address.port()).await.unwrap();
        assert_eq!(SockRef::from(&stream).ttl_v4().unwrap(), 255);
        assert_eq!(Some(local), peer.source_address);
    }
}
