//! The Ethernet transport for gossip: one packet socket for all current and future interfaces.
//!
//! Speakers fall back to it where UDP does not get through, for example because a host firewall blocks the gossip
//! port. `ferrolb_core::membership` decides when.

use std::future::poll_fn;
use std::io;

use ferrolb_core::membership::{MAX_DATAGRAM, Neighbor};
use ferrolb_core::net::interface::{Interface, MacAddress};
use ferrolb_core::wire::gossip;

use crate::gossip::Sent;
use crate::socket::{EVERY_INTERFACE, Failure, Listen, PacketSocket, SocketPool, TakeError};

/// Room for the longest datagram with its headers.
const BUFFER: usize = MAX_DATAGRAM + 64;

/// Maximum invalid frames skipped per call, so that timers still run.
const MAX_SKIPPED: usize = 64;

/// The packet socket for gossip.
#[derive(Debug)]
pub struct Frames {
    socket: PacketSocket,
    ether_type: u16,
    buffer: Box<[u8; BUFFER]>,
}

impl Frames {
    /// Takes a socket from the pool. Must be called within a runtime.
    ///
    /// # Errors
    /// If the pool is empty or binding fails.
    pub fn listen(pool: &SocketPool) -> Result<Self, TakeError> {
        Self::listen_as(gossip::ETHER_TYPE_GOSSIP, pool)
    }

    pub(crate) fn listen_as(ether_type: u16, pool: &SocketPool) -> Result<Self, TakeError> {
        Ok(Self {
            socket: pool.take_as(ether_type, Listen::Gossip, EVERY_INTERFACE)?,
            ether_type,
            buffer: Box::new([0; BUFFER]),
        })
    }

    #[cfg(test)]
    pub(crate) fn unconnected() -> Self {
        Self {
            socket: PacketSocket::unconnected(),
            ether_type: gossip::ETHER_TYPE_GOSSIP,
            buffer: Box::new([0; BUFFER]),
        }
    }

    /// Waits until something can be received. Cancel safe.
    ///
    /// # Errors
    /// When the socket is broken.
    pub async fn readable(&self) -> io::Result<()> {
        poll_fn(|context| self.socket.poll_ready(context)).await
    }

    /// Returns the next queued datagram and its sender.
    pub fn receive(&mut self) -> Option<(Neighbor, &mut [u8])> {
        // Any host on the link can send invalid frames, which must not monopolize this thread.
        for _ in 0..MAX_SKIPPED {
            let received = match self.socket.try_receive(self.buffer.as_mut_slice()) {
                Ok(received) => received,
                // The kernel reports a link going down once.
                Err(error) if Failure::of(&error).is_some() => continue,
                Err(_) => return None,
            };
            let frame = self.buffer.get(..received.length)?;
            if let Ok((mac, payload_range)) = gossip::parse_as(self.ether_type, frame) {
                let interface = received.interface;
                return Some((Neighbor { interface, mac }, self.buffer.get_mut(payload_range)?));
            }
        }
        None
    }

    /// Sends a datagram to a host on a link, without blocking or queuing.
    pub fn send(&self, link: &Interface, to: MacAddress, datagram: &[u8]) -> Sent {
        let frame = gossip::build_as(self.ether_type, to, link.mac, datagram);
        match self.socket.send_on(link.index, &frame) {
            Ok(()) => Sent::Yes,
            Err(error) => Sent::Lost(error.kind()),
        }
    }
}
