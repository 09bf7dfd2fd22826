//! The sockets of one interface.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::task::Poll;

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::IfIndex;

use crate::socket::{Listen, PacketSocket, Received, SocketPool, Subjects, TakeError};

/// One packet socket per protocol.
#[derive(Debug)]
pub(super) struct Sockets {
    all: Vec<PacketSocket>,
    /// The socket to poll first.
    poll_first: usize,
}

impl Sockets {
    /// Takes all required sockets from the pool, or none.
    pub(super) fn take(
        pool: &SocketPool,
        index: IfIndex,
        listens: impl Iterator<Item = Listen>,
    ) -> Result<Self, TakeError> {
        let all = listens.map(|listen| pool.take(listen, index));
        Ok(Self {
            all: all.collect::<Result<_, _>>()?,
            poll_first: 0,
        })
    }

    /// Sets the BPF filters, with [`PacketSocket::hear_of`], to accept ARP and NDP for `vips`, and echo requests
    /// for `pinged`.
    pub(super) fn set_filters(
        &mut self,
        vips: &(impl Iterator<Item = IpAddr> + Clone),
        pinged: &(impl Iterator<Item = IpAddr> + Clone),
    ) -> io::Result<()> {
        fn in_family(family: Family, vips: impl Iterator<Item = IpAddr>) -> Subjects {
            Subjects::new(vips.filter(|vip| Family::of(*vip) == family))
        }
        for socket in &mut self.all {
            match socket.listen() {
                Listen::Arp => socket.hear_of(&in_family(Family::V4, vips.clone()))?,
                Listen::Ndp => socket.hear_of(&in_family(Family::V6, vips.clone()))?,
                Listen::Ping(family) => socket.hear_of(&in_family(family, pinged.clone()))?,
                Listen::Dhcp | Listen::Gossip => {}
            }
        }
        Ok(())
    }

    /// Waits until a socket has a frame or an error. Cancel safe.
    pub(super) async fn ready(&mut self) -> io::Result<Listen> {
        // Round robin, so that an ARP flood cannot starve IPv6.
        self.poll_first = (self.poll_first + 1) % self.all.len();
        poll_fn(|context| {
            let (later, first) = self.all.split_at(self.poll_first);
            for socket in first.iter().chain(later) {
                if let Poll::Ready(ready) = socket.poll_ready(context) {
                    return Poll::Ready(ready.map(|()| socket.listen()));
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Reads a frame if one is there.
    pub(super) fn try_receive(&self, listen: Listen, buffer: &mut [u8]) -> io::Result<Received> {
        self.of(listen)?.try_receive(buffer)
    }

    /// Sends a frame, or fails at once.
    pub(super) fn send(&self, listen: Listen, frame: &[u8]) -> io::Result<()> {
        self.of(listen)?.send(frame)
    }

    /// Drops up to `limit` queued frames per socket.
    pub(super) fn discard(&self, limit: usize, buffer: &mut [u8]) {
        for socket in &self.all {
            socket.discard(limit, buffer);
        }
    }

    fn of(&self, listen: Listen) -> io::Result<&PacketSocket> {
        let found = self.all.iter().find(|socket| socket.listen() == listen);
        found.ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}
