//! Encrypts outgoing packets and sends them over UDP, and also over Ethernet to peers that requested it.
//!
//! A packet that is *bound* to a receiver fails authentication anywhere else, so it cannot be replayed to another
//! member.

use std::net::SocketAddr;

use super::ethernet::Peer;
use super::identity::SenderId;
use super::packet::Packet;
use super::{Member, Membership, Output};

/// A member as the receiver of a datagram.
#[derive(Clone, Copy, Debug)]
pub(super) struct Receiver {
    id: SenderId,
    address: SocketAddr,
}

impl From<&Member> for Receiver {
    fn from(member: &Member) -> Self {
        Self {
            id: member.id,
            address: member.address,
        }
    }
}

impl Membership {
    /// Sends a packet bound to one member. Returns false if it is too long.
    pub(super) fn send_to_member(&mut self, id: SenderId, address: SocketAddr, packet: &Packet<'_>) -> bool {
        // Encrypt once per transport. The receiver would drop an identical copy as a replay, and must learn which
        // transports work.
        if !self.seal_and_send(&[Peer::Socket(address)], packet, Some(id)) {
            return false;
        }
        match self.ethernet.neighbor(id) {
            Some(neighbor) => self.seal_and_send(&[Peer::Neighbor(neighbor)], packet, Some(id)),
            None => true,
        }
    }

    /// Sends a packet to several members, encrypting it once per transport.
    pub(super) fn send_to_members(&mut self, receivers: &[Receiver], packet: &Packet<'_>) {
        let sockets: Vec<_> = receivers.iter().map(|to| Peer::Socket(to.address)).collect();
        let neighbors = receivers.iter().filter_map(|to| self.ethernet.neighbor(to.id));
        let neighbors: Vec<_> = neighbors.map(Peer::Neighbor).collect();
        self.seal_and_send(&sockets, packet, None);
        self.seal_and_send(&neighbors, packet, None);
    }

    /// Sends a datagram to peers, who need not be members.
    pub(super) fn send_to_addresses(&mut self, to: &[Peer], packet: &Packet<'_>) {
        self.seal_and_send(to, packet, None);
    }

    /// Replies to a source address with a packet bound to its sender.
    pub(super) fn reply(&mut self, to: Peer, id: SenderId, packet: &Packet<'_>) {
        self.seal_and_send(&[to], packet, Some(id));
    }

    /// Sends a packet as an Ethernet broadcast.
    pub(super) fn broadcast(&mut self, packet: &Packet<'_>) {
        if let Some(datagram) = self.sealer.seal(&self.keys, packet, None) {
            self.outputs.push_back(Output::Broadcast { datagram });
        }
    }

    /// Encrypts a packet once, bound to `receiver` if that is set, and queues a copy for each destination. Returns
    /// false if the packet is too long.
    fn seal_and_send(&mut self, to: &[Peer], packet: &Packet<'_>, receiver: Option<SenderId>) -> bool {
        let Some((last, others)) = to.split_last() else {
            return true;
        };
        let Some(datagram) = self.sealer.seal(&self.keys, packet, receiver) else {
            return false;
        };
        let others = others.iter().map(|to| Output::Send {
            to: *to,
            datagram: datagram.clone(),
        });
        self.outputs.extend(others);
        self.outputs.push_back(Output::Send { to: *last, datagram });
        true
    }
}
