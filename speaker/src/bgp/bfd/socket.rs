//! The UDP sockets of BFD (RFC 5881, sections 4 and 5).

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;

use ferrolb_core::bgp::bfd::TTL;
use ferrolb_runtime::qos;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::entropy;
use crate::socket::sys::register;

/// Source ports range from here to 65535.
pub(super) const FIRST_SOURCE_PORT: u16 = 0xc000;

/// Random source ports to try.
const BIND_ATTEMPTS: usize = 64;

/// Receives the packets for one local address and port.
#[derive(Debug)]
pub(super) struct Receiver(AsyncFd<Socket>);

/// Sends one session's packets.
#[derive(Debug)]
pub(super) struct Sender {
    socket: Socket,
    remote: SockAddr,
}

impl Receiver {
    /// Binds without `SO_REUSEADDR`, which would take packets from another BFD daemon.
    pub(super) fn bind(local: SocketAddr) -> io::Result<Self> {
        Self::try_bind(local).map_err(|error| {
            let fix = if error.kind() == io::ErrorKind::AddrInUse {
                "; stop the other BFD daemon on this node, such as the bfdd in MetalLB's FRR container, or remove bfd \
                 from the BGPPeer"
            } else {
                ""
            };
            io::Error::new(error.kind(), format!("cannot receive BFD on UDP {local}: {error}{fix}"))
        })
    }

    fn try_bind(local: SocketAddr) -> io::Result<Self> {
        let socket = udp(local.ip())?;
        match local {
            SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4RecvTtl, &true)?,
            SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvHopLimit, &true)?,
        }
        socket.bind(&local.into())?;
        register(socket, Interest::READABLE)
            .map(Self)
            .map_err(|(_, error)| error)
    }

    #[cfg(test)]
    pub(super) fn address(&self) -> SocketAddr {
        let address = self.0.get_ref().local_addr().expect("a bound socket");
        address.as_socket().expect("an IP address")
    }

    /// Waits for a new datagram. The caller must then read until none is left. Cancel safe.
    pub(super) async fn arrival(&self) {
        match self.0.readable().await {
            Ok(mut ready) => ready.clear_ready(),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }

    /// The next queued datagram with its sender and TTL, regardless of the runtime's cached readiness.
    pub(super) fn receive<'a>(&self, buffer: &'a mut [u8]) -> Option<(SocketAddr, u8, &'a [u8])> {
        let mut control = nix::cmsg_space!(libc::c_int);
        let mut slices = [IoSliceMut::new(buffer)];
        let message = recvmsg::<SockaddrStorage>(
            self.0.as_raw_fd(),
            &mut slices,
            Some(control.as_mut_slice()),
            MsgFlags::empty(),
        )
        .ok()?;
        let ttl = message
            .cmsgs()
            .into_iter()
            .flatten()
            .find_map(|option| match option {
                ControlMessageOwned::Ipv4Ttl(ttl) | ControlMessageOwned::Ipv6HopLimit(ttl) => {
                    u8::try_from(ttl).ok()
                }
                _ => None,
            });
        let address = message.address?;
        let length = message.bytes;
        let from = match address.as_sockaddr_in() {
            Some(&v4) => SocketAddr::V4(v4.into()),
            None => SocketAddr::V6((*address.as_sockaddr_in6()?).into()),
        };
        Some((from, ttl.unwrap_or(0), buffer.get(..length)?))
    }
}

impl Sender {
    pub(super) fn open(local: IpAddr, remote: SocketAddr) -> io::Result<Self> {
        let socket = source_socket(local).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot send BFD from {local}: {error}"))
        })?;
        Ok(Self {
            socket,
            remote: remote.into(),
        })
    }

    /// Sends without blocking. An error counts as packet loss.
    pub(super) fn send(&self, datagram: &[u8]) {
        if let Err(error) = self.socket.send_to(datagram, &self.remote) {
            tracing::debug!(to = ?self.remote.as_socket(), %error, "Failed to send a BFD packet");
        }
    }
}

fn source_socket(local: IpAddr) -> io::Result<Socket> {
    let socket = udp(local)?;
    if local.is_ipv4() {
        socket.set_ttl_v4(TTL.into())?;
    } else {
        socket.set_unicast_hops_v6(TTL.into())?;
    }
    qos::prioritize(&socket, local)?;
    // The socket is never read, so ask for the smallest receive buffer that the kernel allows.
    socket.set_recv_buffer_size(0)?;
    for _ in 0..BIND_ATTEMPTS {
        let port = FIRST_SOURCE_PORT | entropy::random() as u16;
        match socket.bind(&SocketAddr::new(local, port).into()) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound.map(|()| socket),
        }
    }
    Err(io::Error::new(
        io::ErrorKind::AddrInUse,
        "no UDP port from 49152 to 65535 is free",
    ))
}

fn udp(local: IpAddr) -> io::Result<Socket> {
    let domain = Domain::for_address(SocketAddr::new(local, 0));
    Socket::new(domain, Type::DGRAM.nonblocking(), Some(Protocol::UDP))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_have_priority_in_both_families() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let address: SocketAddr = address.parse().unwrap();
            let socket = source_socket(address.ip()).unwrap();
            assert_eq!((socket.priority().unwrap(), socket.tos_v4().unwrap()), (6, 0xc0));
            assert!(address.is_ipv4() || socket.tclass_v6().unwrap() == 0xc0);
        }
    }
}
