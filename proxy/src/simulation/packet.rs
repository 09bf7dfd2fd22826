//! The parts of a packet that the rules read.

use std::net::SocketAddr;

use crate::backend::probe::ProbeKind;
use crate::steering::{Flow, Frontend, Protocol};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Packet {
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
    pub(crate) kind: Kind,
    pub(crate) ttl: u8,
    pub(crate) payload: Payload,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Syn,
    SynAck,
    /// A TCP segment with only the flag ACK.
    Segment,
    Reset,
    Datagram,
    /// It has the ports of the segment that it quotes.
    IcmpError,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    /// A client's packet, or the reply to it.
    Data,
    /// It has a wrong checksum, so the pod ignores it.
    Corrupt,
    /// It has the window of a speaker's address check.
    Check,
    /// A notice that a proxy sends itself.
    Notice,
    /// A liveness probe or a heartbeat.
    Byte(u8),
    /// A path probe or a trial's, with the sender's ID and the number of the endpoint.
    Probe(ProbeKind, u32, u16),
    /// It acknowledges the sequence number of probes.
    ProbeReply,
}

impl Packet {
    pub(crate) const fn request(source: SocketAddr, destination: SocketAddr, kind: Kind) -> Self {
        Self {
            source,
            destination,
            kind,
            ttl: 64,
            payload: Payload::Data,
        }
    }

    pub(crate) const fn protocol(&self) -> Protocol {
        match self.kind {
            Kind::Datagram => Protocol::Udp,
            _ => Protocol::Tcp,
        }
    }

    /// The flow, if this is a request.
    pub(crate) const fn flow(&self) -> Flow {
        Flow {
            frontend: Frontend {
                vip: self.destination.ip(),
                protocol: self.protocol(),
                port: self.destination.port(),
            },
            client: self.source,
        }
    }

    pub(crate) const fn reply(&self, kind: Kind) -> Self {
        Self {
            source: self.destination,
            destination: self.source,
            kind,
            ttl: 64,
            payload: match self.payload {
                Payload::Probe(..) => Payload::ProbeReply,
                payload => payload,
            },
        }
    }
}
