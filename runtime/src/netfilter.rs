//! A netfilter netlink socket, and the encoders for nftables rules, sets and raw packets. The kernel handles a request
//! within the system call, so nothing here waits.

mod attributes;
pub mod conntrack;
mod dump;
mod field;
pub mod packet;
pub mod program;
pub mod set_types;

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{DefaultNla, NLM_F_REQUEST, NetlinkBuffer, NetlinkMessage, NetlinkPayload};
use netlink_packet_netfilter::NetfilterMessageInner::NfTables;
use netlink_packet_netfilter::nftables::{
    Expressions, GenAttribute, GenMessage, NfTablesMessage as Message, Register,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use netlink_sys::protocols::NETLINK_NETFILTER;
use nix::sys::socket::{setsockopt, sockopt};

pub use self::field::{Field, Operand};

/// The largest datagram that the kernel sends.
const RECEIVE_BYTES: usize = 32 * 1024;

/// The IP version of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub const fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// Decodes the address at the start of a key.
    pub fn address(self, bytes: &[u8]) -> Option<IpAddr> {
        match self {
            Self::V4 => Some(IpAddr::from(*bytes.first_chunk::<4>()?)),
            Self::V6 => Some(IpAddr::from(*bytes.first_chunk::<16>()?)),
        }
    }
}

impl From<Family> for NetfilterProtoFamily {
    fn from(family: Family) -> Self {
        match family {
            Family::V4 => Self::IPv4,
            Family::V6 => Self::IPv6,
        }
    }
}

/// A socket for the tables and connections of one protocol family.
pub struct Socket {
    socket: netlink_sys::Socket,
    family: NetfilterProtoFamily,
}

/// A failed request.
#[derive(Debug)]
pub struct Failure {
    /// The position in its batch of the first message that the kernel rejected, if known.
    pub index: Option<usize>,
    /// The OS error.
    pub error: io::Error,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self { index: None, error }
    }
}

impl Socket {
    /// Opens a non-blocking socket.
    pub fn open(family: NetfilterProtoFamily) -> io::Result<Self> {
        let socket = netlink_sys::Socket::new(NETLINK_NETFILTER)?;
        socket.set_non_blocking(true)?;
        socket.set_cap_ack(true)?;
        // A rejected batch can cause more errors than the receive buffer holds. The first one matters.
        socket.set_no_enobufs(true)?;
        Ok(Self { socket, family })
    }

    /// Sends a message and passes each reply to `visit`.
    pub fn request(
        &self,
        message: NetfilterMessageInner,
        flags: u16,
        mut visit: impl FnMut(NetfilterMessageInner),
    ) -> io::Result<()> {
        self.exchange(message, flags, |frame| decode(frame, &mut visit))
    }

    /// Sends a message and passes each reply to `visit`, undecoded.
    fn exchange(
        &self,
        message: NetfilterMessageInner,
        flags: u16,
        visit: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        self.append(&mut bytes, message, flags, 0);
        self.socket.send(&bytes, 0)?;
        self.receive(visit).map_err(|failure| failure.error)
    }

    /// Applies all of these nftables messages, each with its flags, or none.
    pub fn batch(&self, messages: impl Iterator<Item = (NetfilterMessageInner, u16)>) -> Result<(), Failure> {
        let mut bytes = Vec::new();
        self.append(
            &mut bytes,
            NetfilterMessageInner::None(ControlMessage::BatchBegin),
            0,
            0,
        );
        for ((message, flags), sequence) in messages.zip(1..) {
            self.append(&mut bytes, message, flags, sequence);
        }
        self.append(
            &mut bytes,
            NetfilterMessageInner::None(ControlMessage::BatchEnd),
            0,
            0,
        );
        // A batch is one datagram, so it must fit the send buffer. A user namespace may not force the buffer's size.
        // That error is ignored, because a small batch fits anyway.
        let _ = setsockopt(&self.socket, sockopt::SndBufForce, &bytes.len());
        self.socket.send(&bytes, 0)?;
        self.receive(|frame| decode(frame, drop))
    }

    /// The ruleset's generation ID, which changes with every nftables transaction of any program.
    pub fn generation(&self) -> Option<u32> {
        let mut generation = None;
        let request = NfTables(Message::GetGen(GenMessage {
            attributes: Vec::new(),
        }));
        let sent = self.request(request, 0, |reply| {
            if let NfTables(Message::NewGen(message)) = reply
                && let [GenAttribute::Id(id), ..] = message.attributes.as_slice()
            {
                generation = Some(*id);
            }
        });
        sent.ok().and(generation)
    }

    /// Encodes a message with its netlink header at the end of `bytes`.
    fn append(&self, bytes: &mut Vec<u8>, message: NetfilterMessageInner, flags: u16, sequence: u32) {
        let is_delimiter = matches!(message, NetfilterMessageInner::None(_));
        let subsystem = if is_delimiter {
            libc::NFNL_SUBSYS_NFTABLES as u16
        } else {
            0
        };
        let header = NetfilterHeader::new(self.family, 0, subsystem);
        let mut message = NetlinkMessage::from(NetfilterMessage::new(header, message));
        message.header.flags = NLM_F_REQUEST | flags;
        message.header.sequence_number = sequence;
        message.finalize();
        let mut encoded = vec![0; message.buffer_len()];
        message.serialize(&mut encoded);
        bytes.append(&mut encoded);
    }

    /// Reads all replies, even after an error, so that none is left for the next request.
    fn receive(&self, mut visit: impl FnMut(&[u8]) -> Result<(), Failure>) -> Result<(), Failure> {
        let mut result = Ok(());
        let mut datagram = Vec::with_capacity(RECEIVE_BYTES);
        loop {
            datagram.clear();
            match self.socket.recv(&mut datagram, 0) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return result,
                received => received?,
            };
            let mut rest = datagram.as_slice();
            while let Ok(frame) = NetlinkBuffer::new_checked(rest) {
                result = result.and(visit(rest));
                rest = rest
                    .get(frame.length().next_multiple_of(4) as usize..)
                    .unwrap_or_default();
            }
        }
    }
}

/// Decodes one reply and passes it to `visit`, or returns the error that it reports.
fn decode(bytes: &[u8], visit: impl FnOnce(NetfilterMessageInner)) -> Result<(), Failure> {
    let message = NetlinkMessage::<NetfilterMessage>::deserialize(bytes).map_err(io::Error::other)?;
    match message.payload {
        NetlinkPayload::InnerMessage(reply) => visit(reply.inner),
        NetlinkPayload::Error(error) if error.code.is_some() => {
            // `Socket::batch` numbers its messages from 1. All other messages have the number 0.
            let index = (message.header.sequence_number as usize).checked_sub(1);
            return Err(Failure {
                index,
                error: error.to_io(),
            });
        }
        _ => {}
    }
    Ok(())
}

/// The register that starts at this 32-bit word.
pub fn register(word: u32) -> Register {
    (libc::NFT_REG32_00 as u32 + word).into()
}

/// An expression that the netlink library has no type for.
pub fn expression(name: &str, attributes: Vec<DefaultNla>) -> Expressions {
    Expressions::Other {
        expression_type: name.to_owned(),
        attributes,
    }
}

/// Encodes 32-bit netlink attributes from pairs of type and value. `linux/netfilter/nf_tables.h` defines the types.
pub fn numbers(attributes: &[(u16, u32)]) -> Vec<DefaultNla> {
    attributes
        .iter()
        .map(|(kind, value)| DefaultNla::new(*kind, value.to_be_bytes().into()))
        .collect()
}

/// An address in network byte order.
pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}
