//! Looks up and deletes conntrack entries.

use std::collections::BTreeSet;
use std::{io, mem};

use ferrolb_core::net::address::Family;
use ferrolb_runtime::netfilter::Socket;
use ferrolb_runtime::netfilter::conntrack::{Entry, delete};
use netlink_packet_netfilter::NetfilterMessageInner::Conntrack as Request;
use netlink_packet_netfilter::conntrack::{
    self, ConntrackAttribute as Attribute, ConntrackMessage as Message, IPTuple, ProtoTuple, Status, Tuple,
};
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::warn;

use super::table_family;
use crate::backend::{FlowState, Stale};
use crate::steering::{Flow, Frontend, Protocol};

/// Values of `enum tcp_conntrack`.
const SYN_SENT: u8 = 1;
const SYN_RECV: u8 = 2;

pub(super) struct Conntrack {
    family: Family,
    socket: Socket,
    stale: BTreeSet<Stale>,
    running: Option<JoinHandle<()>>,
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
            if let Err(error) = delete(table_family(family), |entry| is_among(entry, &stale)) {
                warn!(event = "conntrack_cleanup_failed", %error, "Failed to delete stale conntrack entries");
            }
        }));
    }
}

fn is_among(entry: &Entry, stale: &BTreeSet<Stale>) -> bool {
    let frontend = Frontend {
        vip: entry.server.ip(),
        protocol: match entry.protocol {
            conntrack::Protocol::Tcp => Protocol::Tcp,
            conntrack::Protocol::Udp => Protocol::Udp,
            _ => return false,
        },
        port: entry.server.port(),
    };
    let client = entry.client;
    let is_udp = frontend.protocol == Protocol::Udp;
    let is_in = |states: &[u8]| entry.tcp_state.is_some_and(|state| states.contains(&state));
    let is_unfinished = is_udp || is_in(&[SYN_SENT, SYN_RECV]);
    let is_direct = !entry.status.contains(Status::SrcNat);
    [
        (
            is_udp || is_in(&[SYN_SENT]),
            Stale::Endpoint(frontend, entry.endpoint),
        ),
        (is_in(&[SYN_SENT]), Stale::Connecting(entry.endpoint)),
        (is_in(&[SYN_SENT]), Stale::Unanswered(frontend)),
        (
            !entry.status.intersects(Status::SeenReply | Status::DstNat),
            Stale::Untranslated(frontend),
        ),
        (
            !entry.status.contains(Status::SeenReply),
            Stale::Unreplied(frontend),
        ),
        (is_unfinished, Stale::Client(frontend, client.ip())),
        (
            !entry.status.contains(Status::SeenReply),
            Stale::UnansweredClient(frontend, client.ip()),
        ),
        (
            is_unfinished && is_direct,
            Stale::Direct(Flow { frontend, client }),
        ),
        (entry.is_closed(), Stale::Closed(frontend.vip)),
    ]
    .iter()
    .any(|(applies, flows)| *applies && stale.contains(flows))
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
