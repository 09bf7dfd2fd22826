//! The UDP transport for gossip, dual-stack if the kernel has IPv6.
//!
//! Callers see canonical addresses: IPv4-mapped addresses are converted in both directions.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use ferrolb_core::membership::MAX_DATAGRAM;
use ferrolb_runtime::qos;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::socket::sys::register;

/// Requested receive buffer, capped by `net.core.rmem_max`. It holds 1 s of gossip in a group of 100.
const RECEIVE_BUFFER: usize = 1 << 20;

/// One byte more than the longest datagram, to detect oversized ones.
const BUFFER: usize = MAX_DATAGRAM + 1;

/// Maximum errors skipped per read. The kernel queues only a few.
const MAX_SKIPPED_ERRORS: usize = 64;

/// The gossip port could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot receive gossip on UDP {address}: {source}; {hint}, or choose another with --gossip-bind")]
pub struct BindError {
    address: SocketAddr,
    hint: &'static str,
    source: io::Error,
}

impl BindError {
    /// Whether another socket has the port.
    pub(crate) fn is_taken(&self) -> bool {
        is_taken(&self.source)
    }
}

/// The bound socket, before there is a runtime.
#[derive(Debug)]
pub struct BoundGossip {
    socket: UdpSocket,
    is_mapped: bool,
}

/// The gossip socket of a running speaker.
#[derive(Debug)]
pub struct Gossip {
    /// Used directly, regardless of the runtime's cached readiness: queued datagrams must be read before timers
    /// fire.
    socket: UdpSocket,
    /// The same socket, registered for reading only. Write interest would cause a wake-up after every send.
    readiness: AsyncFd<Socket>,
    /// The socket is of the IPv6 family and takes IPv4 peers as mapped addresses.
    is_mapped: bool,
    buffer: Box<[u8; BUFFER]>,
}

/// The outcome of sending a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Sent {
    /// The kernel accepted it.
    Yes,
    /// The kernel had no buffer space or no route. The protocol retransmits.
    Lost(io::ErrorKind),
}

impl BoundGossip {
    /// Binds the socket. `[::]` means all addresses of both families.
    ///
    /// # Errors
    /// If binding fails. The message names the port and the flag.
    pub fn bind(address: SocketAddr) -> Result<Self, BindError> {
        let refused = |source: io::Error| BindError {
            address,
            hint: match source.kind() {
                io::ErrorKind::AddrInUse => "stop the process that uses the port",
                io::ErrorKind::AddrNotAvailable => "use an address of this node",
                _ => "make it available",
            },
            source,
        };
        match open(address) {
            // Fall back to IPv4 on a kernel without IPv6.
            Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && !is_taken(&error) => {
                open(SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port()))).map_err(refused)
            }
            other => other.map_err(refused),
        }
    }

    /// The bound address.
    ///
    /// # Errors
    /// If `getsockname` fails.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        Ok(canonical(self.socket.local_addr()?))
    }

    /// Registers the socket with the current runtime.
    ///
    /// # Errors
    /// If duplicating or registering the descriptor fails.
    pub fn listen(self) -> io::Result<Gossip> {
        Ok(Gossip {
            socket: self.socket.try_clone()?,
            readiness: register(self.socket.into(), Interest::READABLE).map_err(|(_, error)| error)?,
            is_mapped: self.is_mapped,
            buffer: Box::new([0; BUFFER]),
        })
    }
}

impl Gossip {
    /// Waits until something can be received. Cancel safe.
    ///
    /// # Errors
    /// When the socket is broken.
    pub async fn readable(&self) -> io::Result<()> {
        self.readiness.readable().await?.retain_ready();
        Ok(())
    }

    /// Returns the next queued datagram and its sender. Skips errors about earlier sends, such as port unreachable.
    pub fn receive(&mut self) -> Option<(SocketAddr, &mut [u8])> {
        for _ in 0..MAX_SKIPPED_ERRORS {
            let buffer = self.buffer.as_mut_slice();
            // Read through the runtime if it reports readiness, so that it can clear it. Otherwise read directly,
            // since its view may be stale.
            let mut has_tried_read = false;
            let received = self.readiness.try_io(Interest::READABLE, |_| {
                has_tried_read = true;
                self.socket.recv_from(buffer)
            });
            let received = match received {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && !has_tried_read => {
                    self.socket.recv_from(buffer)
                }
                received => received,
            };
            match received {
                Ok((length, from)) => return Some((canonical(from), self.buffer.get_mut(..length)?)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
                Err(_) => {}
            }
        }
        None
    }

    /// Sends a datagram without blocking or queuing.
    pub fn send(&self, to: SocketAddr, datagram: &[u8]) -> Sent {
        let to = match to.ip() {
            IpAddr::V4(v4) if self.is_mapped => SocketAddr::from((v4.to_ipv6_mapped(), to.port())),
            IpAddr::V4(_) | IpAddr::V6(_) => to,
        };
        // The first error may be about an earlier datagram.
        let result = self
            .socket
            .send_to(datagram, to)
            .or_else(|_| self.socket.send_to(datagram, to));
        match result {
            Ok(_) => Sent::Yes,
            Err(error) => Sent::Lost(error.kind()),
        }
    }
}

fn open(address: SocketAddr) -> io::Result<BoundGossip> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    let is_mapped = address.ip() == Ipv6Addr::UNSPECIFIED;
    if address.is_ipv6() {
        socket.set_only_v6(!is_mapped)?;
    }
    qos::prioritize(&socket, address.ip())?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(BoundGossip {
        socket: socket.into(),
        is_mapped,
    })
}

fn is_taken(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}

fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

    fn mk_gossip(bind: &str) -> (Gossip, u16) {
        let bound = BoundGossip::bind(bind.parse().expect("a literal address")).expect("a free port");
        let port = bound.local_address().expect("a bound socket").port();
        (bound.listen().expect("a runtime"), port)
    }

    async fn receive(gossip: &mut Gossip) -> (SocketAddr, Vec<u8>) {
        tokio::time::timeout(TIMEOUT, async {
            loop {
                gossip.readable().await.expect("a working socket");
                if let Some((from, datagram)) = gossip.receive() {
                    return (from, datagram.to_vec());
                }
            }
        })
        .await
        .expect("a datagram within 5 s")
    }

    #[tokio::test]
    async fn both_families_reach_one_socket_under_canonical_addresses() {
        let (mut all, port) = mk_gossip("[::]:0");
        for loopback in ["127.0.0.1", "::1"] {
            let ip: IpAddr = loopback.parse().expect("a literal address");
            let (mut one, one_port) = mk_gossip(&SocketAddr::new(ip, 0).to_string());
            assert_eq!(one.send(SocketAddr::new(ip, port), b"to"), Sent::Yes);
            let (from, datagram) = receive(&mut all).await;
            assert_eq!(
                (from, datagram.as_slice()),
                (SocketAddr::new(ip, one_port), b"to".as_slice())
            );
            assert_eq!(all.send(from, b"back"), Sent::Yes);
            let (from, datagram) = receive(&mut one).await;
            assert_eq!(
                (from, datagram.as_slice()),
                (SocketAddr::new(ip, port), b"back".as_slice())
            );
        }
    }

    #[tokio::test]
    async fn a_closed_peer_does_not_disturb_the_others() {
        let (mut all, port) = mk_gossip("[::]:0");
        let (closed, closed_port) = mk_gossip("127.0.0.1:0");
        drop(closed);
        let (peer, _) = mk_gossip("127.0.0.1:0");
        for _ in 0..3 {
            all.send(SocketAddr::from(([127, 0, 0, 1], closed_port)), b"x");
        }
        assert_eq!(
            peer.send(SocketAddr::from(([127, 0, 0, 1], port)), b"y"),
            Sent::Yes
        );
        assert_eq!(receive(&mut all).await.1, b"y");
    }

    #[test]
    fn bind_error_names_the_port_and_flag() {
        let taken = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let address = taken.local_addr().expect("a bound socket");
        let error = BoundGossip::bind(address)
            .expect_err("the port is taken")
            .to_string();
        assert!(
            error.contains(&address.to_string()) && error.contains("--gossip-bind"),
            "{error}"
        );
        assert!(error.contains("stop the process that uses the port"), "{error}");
    }

    #[test]
    fn gossip_has_priority_in_both_families() {
        for address in ["127.0.0.1:0", "[::1]:0", "[::]:0"] {
            let address: SocketAddr = address.parse().unwrap();
            let socket = Socket::from(open(address).unwrap().socket);
            assert_eq!((socket.priority().unwrap(), socket.tos_v4().unwrap()), (6, 0xc0));
            assert!(address.is_ipv4() || socket.tclass_v6().unwrap() == 0xc0);
        }
    }
}
