//! Looks up and deletes conntrack entries.

use std::collections::BTreeSet;
use std::{io, mem};

use ferrolb_core::net::address::Family;
use ferrolb_runtime::netfilter::Socket;
use ferrolb_runtime::netfilter::conntrack::{Entry, delete};
use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_netfilter::NetfilterMessageInner::Conntrack as Request;
use netlink_packet_netfilter::conntrack::{
    self, ConntrackAttribute as Attribute, ConntrackMessage as Message, IPTuple, ProtoTuple, Status, Tuple,
};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::warn;

use super::table_family;
use crate::backend::{FlowState, Stale, TrackedFlow};
use crate::steering::{Flow, Frontend, Protocol};

/// A value of `enum tcp_conntrack`.
const SYN_RECV: u8 = 2;

pub(super) struct Conntrack {
    family: Family,
    socket: Socket,
    /// The selectors of the flows that the next deletion removes.
    stale: BTreeSet<Stale>,
    deletion: Option<JoinHandle<()>>,
    /// The result of the latest [`Self::scan`].
    scan: Option<oneshot::Receiver<BTreeSet<Frontend>>>,
}

impl Conntrack {
    pub(super) fn open(family: Family) -> io::Result<Self> {
        Ok(Self {
            family,
            socket: Socket::open(table_family(family).into())?,
            stale: BTreeSet::new(),
            deletion: None,
            scan: None,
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
        found.as_ref().map_or(FlowState::Unanswered, state)
    }

    /// Starts to find out in the background which of the frontends (VIP, protocol and port) have open flows.
    pub(super) fn scan(&mut self, frontends: BTreeSet<Frontend>) {
        let family = self.family;
        let (sender, receiver) = oneshot::channel();
        self.scan = Some(receiver);
        spawn_blocking(move || {
            // If the dump fails, any of the frontends may have flows.
            let found = with_flows(family, &frontends).unwrap_or(frontends);
            sender.send(found)
        });
    }

    pub(super) fn scanned(&mut self) -> Option<BTreeSet<Frontend>> {
        self.scan.as_mut()?.try_recv().ok()
    }

    /// Deletes the selected flows in the background, because a dump of a large table is slow. If a deletion is still
    /// running, these flows wait for a later call.
    pub(super) fn forget(&mut self, flows: Vec<Stale>) {
        self.stale.extend(flows);
        if self.stale.is_empty() || self.deletion.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let family = self.family;
        let stale = mem::take(&mut self.stale);
        self.deletion = Some(spawn_blocking(move || {
            let is_stale = |entry: &Entry| tracked(entry).is_some_and(|flow| flow.is_among(&stale));
            if let Err(error) = delete(table_family(family), is_stale) {
                warn!(event = "conntrack_cleanup_failed", %error, "Failed to delete stale conntrack entries");
            }
        }));
    }
}

/// Returns the `frontends` that have an open flow.
fn with_flows(family: Family, frontends: &BTreeSet<Frontend>) -> io::Result<BTreeSet<Frontend>> {
    let mut found = BTreeSet::new();
    each_flow(family, |entry| {
        if !entry.is_closed && frontends.contains(&entry.flow.frontend) {
            found.insert(entry.flow.frontend);
        }
    })?;
    Ok(found)
}

/// Reads the whole table, which can be slow.
pub(super) fn each_flow(family: Family, mut visit: impl FnMut(TrackedFlow)) -> io::Result<()> {
    let socket = Socket::open(table_family(family).into())?;
    socket.request(Request(Message::Get(Vec::new())), NLM_F_DUMP, |reply| {
        if let Request(Message::New(attributes)) = reply
            && let Some(entry) = Entry::parse(&attributes).as_ref().and_then(tracked)
        {
            visit(entry);
        }
    })
}

fn state(entry: &Entry) -> FlowState {
    if !entry.status.contains(Status::SeenReply) {
        return FlowState::Unanswered;
    }
    match entry.tcp_state {
        Some(SYN_RECV) => FlowState::HalfOpen,
        _ => FlowState::Answered,
    }
}

fn tracked(entry: &Entry) -> Option<TrackedFlow> {
    let frontend = Frontend {
        vip: entry.server.ip(),
        protocol: match entry.protocol {
            conntrack::Protocol::Tcp => Protocol::Tcp,
            conntrack::Protocol::Udp => Protocol::Udp,
            _ => return None,
        },
        port: entry.server.port(),
    };
    Some(TrackedFlow {
        flow: Flow {
            frontend,
            client: entry.client,
        },
        endpoint: entry.endpoint,
        state: state(entry),
        is_masqueraded: entry.status.contains(Status::SrcNat),
        is_closed: entry.is_closed(),
        is_assured: entry.status.contains(Status::Assured),
    })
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

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;
    use std::net::{SocketAddr, TcpListener, UdpSocket};
    use std::process::Command;
    use std::time::Duration;

    use nix::sched::{CloneFlags, CpuSet, sched_getcpu, sched_setaffinity, unshare};
    use nix::unistd::Pid;
    use socket2::{Domain, Type};

    use super::*;

    /// Moves this thread to a new network namespace that tracks connections.
    fn enter_namespace() {
        unshare(CloneFlags::CLONE_NEWNET).expect("needs root");
        let script = "ip link set lo up; nft 'table ip t { chain c { type filter hook output priority 0; ct state new; }; }'";
        assert!(
            Command::new("sh")
                .args(["-ec", script])
                .status()
                .unwrap()
                .success()
        );
    }

    #[test]
    #[ignore = "needs root; run by cargo xtask test"]
    fn a_connection_that_replaces_a_closed_one_during_the_deletion_keeps_its_entry() {
        enter_namespace();
        // The kernel reuses an entry's memory, and with it the entry's ID, on the same CPU.
        let mut cpus = CpuSet::new();
        cpus.set(sched_getcpu().unwrap()).unwrap();
        sched_setaffinity(Pid::from_raw(0), &cpus).unwrap();
        let server = TcpListener::bind("127.0.0.1:1").unwrap();
        let connect = |port| {
            let socket = socket2::Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            // Closing resets the connection, which frees the port at once.
            socket.set_linger(Some(Duration::ZERO)).unwrap();
            socket
                .bind(&SocketAddr::from(([127, 0, 0, 1], port)).into())
                .unwrap();
            socket.connect(&server.local_addr().unwrap().into()).unwrap();
            socket
        };
        for port in 2..50 {
            drop(connect(port));
        }

        let reconnected = RefCell::new(BTreeMap::new());
        let reconnect_even = |entry: &Entry| {
            let port = entry.client.port();
            if port.is_multiple_of(2) {
                reconnected
                    .borrow_mut()
                    .entry(port)
                    .or_insert_with(|| connect(port));
            }
            entry.is_closed()
        };
        delete(table_family(Family::V4), reconnect_even).unwrap();

        let mut left = BTreeSet::new();
        each_flow(Family::V4, |entry| {
            left.insert(entry.flow.client.port());
        })
        .unwrap();
        assert_eq!(left, (2..50).step_by(2).collect());
    }

    #[test]
    #[ignore = "needs root; run by cargo xtask test"]
    fn deleting_entries_while_reading_the_table_misses_none() {
        enter_namespace();
        let socket = UdpSocket::bind("127.0.0.1:1").unwrap();
        for port in 2..20_002 {
            socket.send_to(b"?", ("127.0.0.1", port)).unwrap();
        }
        // Returns how many of them the table had, with even and with odd ports.
        let delete_even = || {
            let counts = [Cell::new(0), Cell::new(0)];
            let is_even = |entry: &Entry| {
                counts[usize::from(entry.server.port() % 2)].update(|count| count + 1);
                entry.server.port().is_multiple_of(2)
            };
            delete(table_family(Family::V4), is_even).unwrap();
            counts.map(Cell::into_inner)
        };
        assert_eq!(delete_even()[0], 10_000);
        assert_eq!(delete_even(), [0, 10_000]);
    }
}
