//! Looks up and deletes conntrack entries.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::{io, mem};

use ferrolb_core::net::address::Family;
use ferrolb_runtime::netfilter::Socket;
use netlink_packet_core::{NLM_F_DUMP, Nla as _};
use netlink_packet_netfilter::NetfilterMessageInner::Conntrack as Request;
use netlink_packet_netfilter::conntrack::{
    self, ConntrackAttribute as Attribute, ConntrackMessage as Message, IPTuple, ProtoInfo, ProtoInfoTCP,
    ProtoTuple, Status, Tuple,
};
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::warn;

use super::table_family;
use crate::backend::{FlowState, Stale};
use crate::steering::{Flow, Frontend, Protocol};

/// Tells an entry from a later one with the same tuple.
const CTA_ID: u16 = 12;

/// Values of `enum tcp_conntrack`.
const SYN_SENT: u8 = 1;
const SYN_RECV: u8 = 2;
const LAST_ACK: u8 = 6;
const TIME_WAIT: u8 = 7;
const CLOSE: u8 = 8;

pub(super) struct Conntrack {
    family: Family,
    socket: Socket,
    stale: BTreeSet<Stale>,
    running: Option<JoinHandle<()>>,
}

struct Entry {
    flow: Flow,
    endpoint: SocketAddr,
    status: Status,
    tcp_state: Option<u8>,
}

impl Conntrack {
    pub(super) fn open(family: Family) -> io::Result<Self> {
        Ok(Self {
            family,
            socket: Socket::open(table_family(family).into())?,
            stale: BTreeSet::new(),
            running: None,
        })
    }

    pub(super) fn state(&self, flow: Flow) -> FlowState {
        let mut found = None;
        let request = Request(Message::Get(vec![Attribute::CtaTupleOrig(tuple(flow))]));
        // A flow whose first packet was dropped has no entry.
        let _ = self.socket.request(request, 0, |reply| {
            if let Request(Message::New(attributes)) = reply {
                found = Entry::parse(&attributes);
            }
        });
        match found.filter(|entry| entry.status.contains(Status::SeenReply)) {
            None => FlowState::Unanswered,
            Some(entry) if entry.tcp_state == Some(SYN_RECV) => FlowState::HalfOpen,
            Some(_) => FlowState::Answered,
        }
    }

    /// Works in the background, because a dump of a large table is slow. Flows that come in meanwhile wait for
    /// the next call.
    pub(super) fn forget(&mut self, flows: Vec<Stale>) {
        self.stale.extend(flows);
        if self.stale.is_empty() || self.running.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let (family, stale) = (self.family, mem::take(&mut self.stale));
        self.running = Some(spawn_blocking(move || {
            if let Err(error) = delete(family, &stale) {
                warn!(event = "conntrack_cleanup_failed", %error, "Failed to delete stale conntrack entries");
            }
        }));
    }
}

fn delete(family: Family, stale: &BTreeSet<Stale>) -> io::Result<()> {
    let socket = Socket::open(table_family(family).into())?;
    let mut selected = Vec::new();
    let dumped = socket.request(Request(Message::Get(Vec::new())), NLM_F_DUMP, |reply| {
        if let Request(Message::New(mut attributes)) = reply
            && Entry::parse(&attributes).is_some_and(|entry| entry.is_among(stale))
        {
            attributes.retain(|found| matches!(found, Attribute::CtaTupleOrig(_)) || found.kind() == CTA_ID);
            selected.push(attributes);
        }
    });
    for attributes in selected {
        match socket.request(Request(Message::Delete(attributes)), 0, drop) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    dumped
}

impl Entry {
    fn parse(attributes: &[Attribute]) -> Option<Self> {
        let (mut original, mut reply, mut status, mut tcp_state) = (None, None, Status::empty(), None);
        for attribute in attributes {
            match attribute {
                Attribute::CtaTupleOrig(tuple) => original = parse(tuple),
                Attribute::CtaTupleReply(tuple) => reply = parse(tuple),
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
        let ((protocol, client, server), (_, endpoint, _)) = (original?, reply?);
        let frontend = Frontend {
            vip: server.ip(),
            protocol,
            port: server.port(),
        };
        Some(Self {
            flow: Flow { frontend, client },
            endpoint,
            status,
            tcp_state,
        })
    }

    fn is_among(&self, stale: &BTreeSet<Stale>) -> bool {
        let (frontend, client) = (self.flow.frontend, self.flow.client.ip());
        let is_udp = frontend.protocol == Protocol::Udp;
        let is_in = |states: &[u8]| self.tcp_state.is_some_and(|state| states.contains(&state));
        let is_unfinished = is_udp || is_in(&[SYN_SENT, SYN_RECV]);
        let is_direct = !self.status.contains(Status::SrcNat);
        [
            (
                is_udp || is_in(&[SYN_SENT]),
                Stale::Endpoint(frontend, self.endpoint),
            ),
            (is_in(&[SYN_SENT]), Stale::Unanswered(frontend)),
            (is_unfinished, Stale::Client(frontend, client)),
            (
                !self.status.contains(Status::SeenReply),
                Stale::UnansweredClient(frontend, client),
            ),
            (is_unfinished && is_direct, Stale::Direct(self.flow)),
            (is_in(&[LAST_ACK, TIME_WAIT, CLOSE]), Stale::Closed(frontend.vip)),
        ]
        .iter()
        .any(|(applies, flows)| *applies && stale.contains(flows))
    }
}

fn tuple(Flow { frontend, client }: Flow) -> Vec<Tuple> {
    let protocol = match frontend.protocol {
        Protocol::Tcp => conntrack::Protocol::Tcp,
        Protocol::Udp => conntrack::Protocol::Udp,
    };
    vec![
        Tuple::Ip(vec![
            IPTuple::SourceAddress(client.ip()),
            IPTuple::DestinationAddress(frontend.vip),
        ]),
        Tuple::Proto(vec![
            ProtoTuple::Protocol(protocol),
            ProtoTuple::SourcePort(client.port()),
            ProtoTuple::DestinationPort(frontend.port),
        ]),
    ]
}

/// Returns protocol, source and destination, which the kernel always emits in this order.
fn parse(tuple: &[Tuple]) -> Option<(Protocol, SocketAddr, SocketAddr)> {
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
        let protocol = match protocol {
            conntrack::Protocol::Tcp => Protocol::Tcp,
            conntrack::Protocol::Udp => Protocol::Udp,
            _ => return None,
        };
        return Some((protocol, (*source, *from).into(), (*destination, *to).into()));
    }
    None
}
