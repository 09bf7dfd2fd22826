//! A pool of packet sockets, opened at startup and bound to interfaces on demand.
//!
//! Opening needs NET_RAW, but binding does not. The sockets are therefore opened before privileges are dropped,
//! unbound and with a drop-all filter, and can serve interfaces that appear later. A returned socket gets the
//! drop-all filter again and is reused.
//!
//! BPF filters select frames in the kernel, and `ferrolb_core::responder` interprets them.
//!
//! There is no XDP responder, because attaching one to a new interface needs a capability that the speaker drops.
//!
//! For example, to answer ARP on eth0, a task calls [`SocketPool::take`] with [`Listen::Arp`]. It then sets the
//! socket's filter to its VIPs with [`PacketSocket::hear_of`]. The addresses in a filter are its [`Subjects`].

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use ferrolb_core::net::address::Family;
use ferrolb_core::net::interface::IfIndex;
use ferrolb_core::responder::PacketType;
use ferrolb_core::wire::ethernet::{ETHER_TYPE_ARP, ETHER_TYPE_IPV4, ETHER_TYPE_IPV6};
use ferrolb_core::wire::gossip::ETHER_TYPE_GOSSIP;
use ferrolb_runtime::qos;
use nix::sys::resource::{Resource, getrlimit};
use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

mod budget;
mod filter;
pub mod groups;
#[allow(unsafe_code)]
pub(crate) mod sys;

pub use filter::Subjects;

/// The number of sockets that serve all interfaces: two for probing peers' kernels, and one each for gossip, the
/// address check and router discovery.
const SHARED_SOCKETS: usize = 5;

/// Requested receive buffer, capped by `net.core.rmem_max`. The default holds only about 280 small frames.
const RECEIVE_BUFFER: usize = 1 << 20;

/// The wildcard for all current and future interfaces.
pub const EVERY_INTERFACE: IfIndex = IfIndex(0);

/// The idle packet sockets.
#[derive(Clone, Debug)]
pub struct SocketPool {
    /// The lock is held for a push or a pop, never across an await.
    idle: Arc<Mutex<Vec<Socket>>>,
}

/// What a socket receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Listen {
    /// ARP requests and replies.
    Arp,
    /// Neighbor solicitations and advertisements.
    Ndp,
    /// DHCP client broadcasts.
    Dhcp,
    /// ICMP or ICMPv6 echo requests.
    Ping(Family),
    /// Gossip of other speakers.
    Gossip,
}

/// A socket that listens on one interface. It goes back to the pool when dropped.
#[derive(Debug)]
pub struct PacketSocket {
    /// `None` only during drop.
    socket: Option<AsyncFd<Socket>>,
    listen: Listen,
    index: IfIndex,
    /// The addresses in the current filter.
    subjects: Subjects,
    pool: SocketPool,
}

/// A frame that was received into the caller's buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Received {
    /// How many bytes of the buffer it fills.
    pub length: usize,
    /// The ingress interface.
    pub interface: IfIndex,
    /// The kernel's classification of the destination.
    pub packet_type: PacketType,
}

/// A fatal failure to open the pool.
#[derive(Debug, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum OpenError {
    /// The process may not open packet sockets.
    #[error(
        "opening a packet socket was refused: grant the capability NET_RAW (in Kubernetes \
         securityContext.capabilities.add: [\"NET_RAW\"]) or start as root"
    )]
    MissingNetRaw(#[source] io::Error),
    /// The kernel refused for another reason.
    #[error(
        "packet socket {opened} of {wanted} could not be opened: {source}; lower the number of interfaces or raise the limit of open files"
    )]
    Kernel {
        /// How many were open already.
        opened: usize,
        /// How many were wanted.
        wanted: usize,
        /// The OS error.
        source: io::Error,
    },
}

/// A retryable failure to acquire a socket. The interface does not answer meanwhile.
#[derive(Debug, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum TakeError {
    /// Every socket is in use.
    #[error("all packet sockets are in use: raise --max-interfaces (speaker.maxInterfaces of the chart)")]
    PoolEmpty,
    /// Binding failed, and the socket was returned to the pool.
    #[error("listening on the interface failed: {0}")]
    Listen(#[from] io::Error),
}

/// The classification of a socket error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Failure {
    /// The interface is down or removed. Return the socket and take another when the interface is back.
    InterfaceGone,
    /// The kernel had no buffer space. This frame is lost, but the next may succeed.
    NoBuffer,
    /// Every socket of the pool is in use.
    NoSocket,
    /// Any other error; handled like a removed interface.
    Unexpected,
}

/// What [`PacketSocket::receive_batch`] does when a read ends in a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnFailure {
    /// End the batch. Further frames stay queued for the next one.
    Stop,
    /// Keep reading. The kernel reports a link going down only once.
    Continue,
}

#[cfg(test)]
impl SocketPool {
    pub(crate) fn empty() -> Self {
        Self { idle: Arc::default() }
    }
}

#[cfg(test)]
impl PacketSocket {
    /// A stand-in that needs no privileges. It receives nothing, and sending fails.
    pub(crate) fn unconnected() -> Self {
        let socket = Socket::new(Domain::UNIX, Type::DGRAM.nonblocking(), None).unwrap();
        Self {
            socket: Some(sys::register(socket, Interest::READABLE).unwrap()),
            listen: Listen::Gossip,
            index: EVERY_INTERFACE,
            subjects: Subjects::default(),
            pool: SocketPool::empty(),
        }
    }
}

impl SocketPool {
    /// Opens enough sockets for the given number of interfaces.
    pub fn open(interfaces: usize, answers_pings: bool) -> Result<Self, OpenError> {
        Self::open_for(interfaces, Listen::on_interface(answers_pings).count())
    }

    pub(crate) fn open_for(interfaces: usize, per_interface: usize) -> Result<Self, OpenError> {
        let open_files =
            getrlimit(Resource::RLIMIT_NOFILE).map(|(soft, _)| usize::try_from(soft).unwrap_or(usize::MAX));
        let limit = budget::max_interfaces(open_files.ok(), per_interface);
        if interfaces > limit {
            tracing::warn!(
                event = "max_interfaces_reduced",
                requested = interfaces,
                limit,
                "--max-interfaces needs too many sockets; using a lower value"
            );
        }
        let wanted = interfaces.min(limit) * per_interface + SHARED_SOCKETS;
        let mut idle = Vec::new();
        while idle.len() < wanted {
            idle.push(open_idle().map_err(|source| match source.kind() {
                io::ErrorKind::PermissionDenied => OpenError::MissingNetRaw(source),
                _ => OpenError::Kernel {
                    opened: idle.len(),
                    wanted,
                    source,
                },
            })?);
        }
        Ok(Self {
            idle: Arc::new(Mutex::new(idle)),
        })
    }

    /// Binds a socket to an interface, or to [`EVERY_INTERFACE`]. Except for DHCP and gossip, it receives nothing
    /// until [`PacketSocket::hear_of`] sets its address filter. Must be called within a runtime.
    pub fn take(&self, listen: Listen, index: IfIndex) -> Result<PacketSocket, TakeError> {
        self.take_as(listen.ether_type(), listen, index)
    }

    /// [`Self::take`] with any EtherType.
    pub(crate) fn take_as(
        &self,
        ether_type: u16,
        listen: Listen,
        index: IfIndex,
    ) -> Result<PacketSocket, TakeError> {
        let socket = self.idle.lock().pop().ok_or(TakeError::PoolEmpty)?;
        match self.listen(socket, ether_type, listen, index) {
            Ok(socket) => Ok(socket),
            Err((socket, error)) => {
                self.put_back(socket);
                Err(TakeError::Listen(error))
            }
        }
    }

    /// A socket for the address check, in which speakers test each other's VIPs. `tag` marks the sequence numbers
    /// of the check's SYNs.
    ///
    /// The socket bypasses traffic control (tc). An eBPF proxy there would translate the SYNs on this node, or drop
    /// answers to connections that it does not know.
    pub(crate) fn take_for_check(&self, tag: u16) -> Result<PacketSocket, TakeError> {
        // `Listen::Arp` only provides an initial filter that drops everything.
        let taken = self.take_as(libc::ETH_P_ALL as u16, Listen::Arp, EVERY_INTERFACE)?;
        let socket = taken.socket()?.get_ref();
        sys::enable_packet_option(socket, libc::PACKET_QDISC_BYPASS)?;
        // This option is missing before Linux 4.20, where the filter drops outgoing frames instead.
        _ = sys::enable_packet_option(socket, libc::PACKET_IGNORE_OUTGOING);
        socket.attach_filter(&filter::check_answers(tag))?;
        Ok(taken)
    }

    /// A socket for the router advertisements of all interfaces.
    pub(crate) fn take_for_routers(&self) -> Result<PacketSocket, TakeError> {
        let taken = self.take(Listen::Ndp, EVERY_INTERFACE)?;
        taken
            .socket()?
            .get_ref()
            .attach_filter(&filter::router_advertisements())?;
        Ok(taken)
    }

    /// Moves a socket into a pool of its own, for a component that needs it later.
    pub(crate) fn reserve_one(&self) -> Self {
        let reserved = Vec::from_iter(self.idle.lock().pop());
        Self {
            idle: Arc::new(Mutex::new(reserved)),
        }
    }

    /// How many sockets are free.
    pub fn idle(&self) -> usize {
        self.idle.lock().len()
    }

    /// Binds and drains the socket before replacing its drop-all filter, so that it never returns a frame from its
    /// previous interface or protocol.
    fn listen(
        &self,
        socket: Socket,
        ether_type: u16,
        listen: Listen,
        index: IfIndex,
    ) -> Result<PacketSocket, (Socket, io::Error)> {
        // Gossip frames carry the heartbeats where UDP is blocked, so they must not queue behind replies to clients.
        let priority = if listen == Listen::Gossip {
            qos::PRIORITY
        } else {
            0
        };
        let configure = || {
            socket.set_priority(priority.into())?;
            sys::bind(&socket, ether_type, index)?;
            drain(&socket)?;
            filter::attach(&socket, listen, &Subjects::default())
        };
        if let Err(error) = configure() {
            return Err((socket, error));
        }
        match sys::register(socket, Interest::READABLE) {
            Ok(socket) => Ok(PacketSocket {
                socket: Some(socket),
                listen,
                index,
                subjects: Subjects::default(),
                pool: self.clone(),
            }),
            Err(refused) => Err(refused),
        }
    }

    /// Attaches the drop-all filter and returns the socket to the pool, or closes it if that fails.
    fn put_back(&self, socket: Socket) {
        match socket.attach_filter(filter::DROP_ALL) {
            Ok(()) => self.idle.lock().push(socket),
            Err(error) => tracing::error!(
                event = "packet_socket_closed",
                %error,
                "Closed a packet socket after failing to reset its filter"
            ),
        }
    }
}

impl Listen {
    /// The protocols that each interface needs a socket for.
    pub fn on_interface(answers_pings: bool) -> impl Iterator<Item = Self> {
        let pings: &[Self] = if answers_pings {
            &[Self::Ping(Family::V4), Self::Ping(Family::V6)]
        } else {
            &[]
        };
        [Self::Arp, Self::Ndp, Self::Dhcp].iter().chain(pings).copied()
    }

    /// The protocols of [`Self::on_interface`] that need a socket of their own. If the address check runs
    /// (`has_check`), its socket also receives the DHCP frames of all interfaces, so DHCP is left out.
    pub(crate) fn needed(answers_pings: bool, has_check: bool) -> impl Iterator<Item = Self> {
        Self::on_interface(answers_pings).filter(move |listen| !has_check || *listen != Self::Dhcp)
    }

    const fn ether_type(self) -> u16 {
        match self {
            Self::Arp => ETHER_TYPE_ARP,
            Self::Ping(Family::V4) | Self::Dhcp => ETHER_TYPE_IPV4,
            Self::Ping(Family::V6) | Self::Ndp => ETHER_TYPE_IPV6,
            Self::Gossip => ETHER_TYPE_GOSSIP,
        }
    }
}

impl PacketSocket {
    /// The protocol that the socket receives.
    pub const fn listen(&self) -> Listen {
        self.listen
    }

    /// Sets the filter to accept frames about these addresses, possibly with false positives. Queued frames remain
    /// readable.
    pub fn hear_of(&mut self, subjects: &Subjects) -> io::Result<()> {
        if self.subjects != *subjects {
            filter::attach(self.socket()?.get_ref(), self.listen, subjects)?;
            self.subjects.clone_from(subjects);
        }
        Ok(())
    }

    /// Polls for readability. Only the last caller is woken, so only one task may wait on a socket.
    pub fn poll_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let ready = ready!(self.socket()?.poll_read_ready(context));
        Poll::Ready(ready.map(|mut ready| ready.retain_ready()))
    }

    /// Reads a frame if one is there.
    pub fn try_receive(&self, buffer: &mut [u8]) -> io::Result<Received> {
        let received = self
            .socket()?
            .try_io(Interest::READABLE, |socket| receive(socket, buffer))?;
        Ok(received.seen_on(self.index))
    }

    /// Passes the queued frames to `handle`, with at most `limit` reads.
    pub(crate) fn receive_batch(
        &self,
        limit: usize,
        on_failure: OnFailure,
        buffer: &mut [u8],
        mut handle: impl FnMut(Received, &[u8]),
    ) {
        for _ in 0..limit {
            match self.try_receive(buffer) {
                Ok(received) => handle(received, buffer.get(..received.length).unwrap_or_default()),
                Err(error) if on_failure == OnFailure::Continue && Failure::of(&error).is_some() => {}
                Err(_) => break,
            }
        }
    }

    /// How many frames the kernel has dropped since the last call, because the receive buffer was full.
    pub(crate) fn take_drop_count(&self) -> io::Result<u32> {
        sys::take_drop_count(self.socket()?.get_ref())
    }

    /// Drops up to `most` queued frames.
    pub fn discard(&self, most: usize, buffer: &mut [u8]) {
        for _ in 0..most {
            if self.try_receive(buffer).is_err() {
                break;
            }
        }
    }

    /// Sends a frame on the interface, or fails at once: frames are never queued here.
    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        self.socket()?.get_ref().send(frame).map(drop)
    }

    /// Sends a frame on the given interface without blocking.
    pub fn send_on(&self, interface: IfIndex, frame: &[u8]) -> io::Result<()> {
        sys::send_on(self.socket()?.get_ref(), interface, frame)
    }

    fn socket(&self) -> io::Result<&AsyncFd<Socket>> {
        self.socket
            .as_ref()
            .ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl Drop for PacketSocket {
    fn drop(&mut self) {
        if let Some(socket) = self.socket.take() {
            self.pool.put_back(socket.into_inner());
        }
    }
}

impl Received {
    /// Marks a frame for a stacked interface, such as a VLAN, as `OtherHost`. A socket on the parent also receives
    /// such frames, untagged.
    fn seen_on(self, index: IfIndex) -> Self {
        let is_elsewhere = index != EVERY_INTERFACE && index != self.interface;
        Self {
            packet_type: if is_elsewhere {
                PacketType::OtherHost
            } else {
                self.packet_type
            },
            ..self
        }
    }
}

impl Failure {
    /// Classifies a send or receive error; `None` if it only means "try again".
    pub fn of(error: &io::Error) -> Option<Self> {
        if matches!(
            error.kind(),
            io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
        ) {
            return None;
        }
        Some(match error.raw_os_error() {
            Some(libc::ENETDOWN | libc::ENODEV | libc::ENXIO | libc::ENETUNREACH) => Self::InterfaceGone,
            Some(libc::ENOBUFS | libc::ENOMEM) => Self::NoBuffer,
            _ => Self::Unexpected,
        })
    }

    /// The stable metric label and log value.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::InterfaceGone => "InterfaceGone",
            Self::NoBuffer => "NoBuffer",
            Self::NoSocket => "NoSocket",
            Self::Unexpected => "Unexpected",
        }
    }
}

/// Opens a socket with protocol 0, which receives nothing until bound, and a drop-all filter.
fn open_idle() -> io::Result<Socket> {
    let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking().cloexec(), None)?;
    socket.attach_filter(filter::DROP_ALL)?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    Ok(socket)
}

/// Reads a frame and its metadata. The VLAN tag is not needed: the kernel attributes a tagged frame to another host
/// or interface.
fn receive(socket: &Socket, buffer: &mut [u8]) -> io::Result<Received> {
    let (length, address) = sys::receive(socket, buffer)?;
    Ok(Received {
        length,
        interface: IfIndex(u32::try_from(address.sll_ifindex).unwrap_or_default()),
        packet_type: match address.sll_pkttype {
            libc::PACKET_HOST => PacketType::Host,
            libc::PACKET_BROADCAST => PacketType::Broadcast,
            libc::PACKET_MULTICAST => PacketType::Multicast,
            libc::PACKET_OUTGOING => PacketType::Outgoing,
            _ => PacketType::OtherHost,
        },
    })
}

/// Discards frames from the previous interface. The first error may also come from that interface; a second one
/// belongs to the current interface.
fn drain(socket: &Socket) -> io::Result<()> {
    let mut buffer = [0; 64];
    let mut has_failed = false;
    loop {
        match receive(socket, &mut buffer) {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) if has_failed => return Err(error),
            Err(_) => has_failed = true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_for_a_stacked_interface_is_not_for_its_parent() {
        let received = Received {
            length: 60,
            interface: IfIndex(7),
            packet_type: PacketType::Broadcast,
        };
        for (index, expected) in [
            (IfIndex(7), PacketType::Broadcast),
            (EVERY_INTERFACE, PacketType::Broadcast),
            (IfIndex(2), PacketType::OtherHost),
        ] {
            assert_eq!(received.seen_on(index).packet_type, expected, "on {index:?}");
        }
    }

    #[test]
    fn a_reused_socket_has_priority_only_for_gossip() {
        // A stand-in that needs no privileges. It cannot be bound, so it comes back.
        let mut socket = Socket::new(Domain::UNIX, Type::DGRAM, None).unwrap();
        for (listen, expected) in [(Listen::Gossip, 6), (Listen::Arp, 0)] {
            (socket, _) = SocketPool::empty()
                .listen(socket, listen.ether_type(), listen, EVERY_INTERFACE)
                .unwrap_err();
            assert_eq!(socket.priority().unwrap(), expected);
        }
    }
}
