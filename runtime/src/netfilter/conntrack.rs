//! Decodes and deletes conntrack entries.

use std::io;
use std::net::SocketAddr;

use netlink_packet_core::{NLM_F_DUMP, Nla as _};
use netlink_packet_netfilter::NetfilterMessageInner::Conntrack as Request;
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute as Attribute, ConntrackMessage as Message, IPTuple, ProtoInfo, ProtoInfoTCP,
    ProtoTuple, Protocol, Status, Tuple,
};

use super::{Family, Socket};

/// The attribute with an entry's ID, a hash of its tuple and its place in memory. The kernel often reuses that place,
/// so a later entry with the same tuple can have the same ID.
const CTA_ID: u16 = 12;

/// Values of `enum tcp_conntrack`.
const LAST_ACK: u8 = 6;
const TIME_WAIT: u8 = 7;
const CLOSE: u8 = 8;

/// The entry of a flow with ports.
#[derive(Debug)]
#[non_exhaustive]
pub struct Entry {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The source of the first packet.
    pub client: SocketAddr,
    /// The destination of the first packet, before DNAT.
    pub server: SocketAddr,
    /// The destination after DNAT.
    pub endpoint: SocketAddr,
    /// The status bits.
    pub status: Status,
    /// A value of `enum tcp_conntrack`.
    pub tcp_state: Option<u8>,
}

/// Deletes the matching entries. It reads the whole table, which can be slow.
///
/// The kernel sends the table in batches, so an entry may be many milliseconds old when `matches` sees it. A client can
/// meanwhile have opened a new TCP connection from the same port, which a deletion would break. Each matching TCP
/// entry is therefore read and matched again just before it is deleted. The race remains between those two system
/// calls, because the kernel cannot make a deletion depend on the TCP state.
pub fn delete(family: Family, matches: impl Fn(&Entry) -> bool) -> io::Result<()> {
    // A second socket deletes each entry during the dump, so that the matches need not be collected in memory.
    let reader = Socket::open(family.into())?;
    let writer = Socket::open(family.into())?;
    let delete_if_matching = |mut attributes: Vec<Attribute>| {
        let Some(entry) = Entry::parse(&attributes).filter(&matches) else {
            return Ok(());
        };
        attributes.retain(|found| matches!(found, Attribute::CtaTupleOrig(_)) || found.kind() == CTA_ID);
        if entry.protocol == Protocol::Tcp
            && !get(&writer, attributes.clone())?.is_some_and(|now| matches(&now))
        {
            return Ok(());
        }
        writer.request(Request(Message::Delete(attributes)), 0, drop)
    };
    let mut deleted = Ok(());
    let dumped = reader.request(Request(Message::Get(Vec::new())), NLM_F_DUMP, |reply| {
        if let Request(Message::New(attributes)) = reply
            && deleted.is_ok()
        {
            deleted = match delete_if_matching(attributes) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                result => result,
            };
        }
    });
    deleted.and(dumped)
}

/// Reads the entry whose tuple is among the attributes. Fails with `NotFound` if there is none.
fn get(socket: &Socket, attributes: Vec<Attribute>) -> io::Result<Option<Entry>> {
    let mut entry = None;
    socket.request(Request(Message::Get(attributes)), 0, |reply| {
        if let Request(Message::New(attributes)) = reply {
            entry = Entry::parse(&attributes);
        }
    })?;
    Ok(entry)
}

impl Entry {
    /// Whether this is a TCP connection that both sides have closed, or that was reset.
    pub const fn is_closed(&self) -> bool {
        matches!(self.tcp_state, Some(LAST_ACK | TIME_WAIT | CLOSE))
    }

    /// Decodes an entry. `None` for a flow without ports.
    pub fn parse(attributes: &[Attribute]) -> Option<Self> {
        let mut original = None;
        let mut reply = None;
        let mut status = Status::empty();
        let mut tcp_state = None;
        for attribute in attributes {
            match attribute {
                Attribute::CtaTupleOrig(tuple) => original = parse_tuple(tuple),
                Attribute::CtaTupleReply(tuple) => reply = parse_tuple(tuple),
                Attribute::CtaStatus(found) => status = *found,
                Attribute::CtaProtoInfo(info) => {
                    if let [ProtoInfo::TCP(tcp)] = info.as_slice()
                        && let [ProtoInfoTCP::State(state), ..] = tcp.as_slice()
                    {
                        tcp_state = Some(*state);
                    }
                }
                _ => {}
            }
        }
        let (protocol, client, server) = original?;
        let (_, endpoint, _) = reply?;
        Some(Self {
            protocol,
            client,
            server,
            endpoint,
            status,
            tcp_state,
        })
    }
}

/// Returns protocol, source and destination, which the kernel always emits in this order.
fn parse_tuple(tuple: &[Tuple]) -> Option<(Protocol, SocketAddr, SocketAddr)> {
    use IPTuple::{DestinationAddress, SourceAddress};
    use ProtoTuple::{DestinationPort, SourcePort};

    if let [Tuple::Ip(addresses), Tuple::Proto(ports), ..] = tuple
        && let [SourceAddress(source), DestinationAddress(destination)] = addresses.as_slice()
        && let [
            ProtoTuple::Protocol(protocol),
            SourcePort(from),
            DestinationPort(to),
        ] = ports.as_slice()
    {
        return Some((*protocol, (*source, *from).into(), (*destination, *to).into()));
    }
    None
}
