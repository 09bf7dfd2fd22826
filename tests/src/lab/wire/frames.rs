//! Sends and receives raw Ethernet frames on a lab interface.

use std::io::IoSliceMut;
use std::os::fd::AsRawFd;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::sockopt::{RcvBufForce, ReceiveTimestampns};
use nix::sys::socket::{ControlMessageOwned, LinkAddr, MsgFlags, bind, recvmsg, setsockopt};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use super::netns::Netns;
use crate::lab::clock;

/// In network byte order.
const ETH_P_ALL: i32 = 0x0300;

/// The receive buffer holds thousands of frames, to avoid drops under load.
const QUEUE: usize = 4 << 20;

/// A BPF filter that accepts only incoming frames.
const INCOMING: &[SockFilter] = &[
    SockFilter::new(0x30, 0, 0, 0xffff_f004), // the packet type
    SockFilter::new(0x15, 0, 1, 4),           // PACKET_OUTGOING
    SockFilter::new(0x06, 0, 0, 0),
    SockFilter::new(0x06, 0, 0, 0x0004_0000),
];

/// A packet socket bound to one interface.
#[derive(Debug)]
pub struct FramePort {
    socket: Socket,
}

/// A received frame.
#[derive(Clone, Debug)]
pub struct Received {
    /// The kernel's receive timestamp.
    pub at: SystemTime,
    /// The frame, including the Ethernet header.
    pub bytes: Vec<u8>,
}

impl FramePort {
    /// Opens an interface in a namespace and starts queueing its frames.
    pub fn open(netns: &Netns, interface: &str) -> Result<Self> {
        netns.run(|| {
            let link = link_of(interface)?;
            let socket = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(ETH_P_ALL)))
                .context("cannot open a packet socket; the lab needs root")?;
            socket.attach_filter(INCOMING)?;
            setsockopt(&socket, RcvBufForce, &QUEUE)?;
            setsockopt(&socket, ReceiveTimestampns, &true)?;
            bind(socket.as_raw_fd(), &link).with_context(|| format!("cannot bind to {interface}"))?;
            Ok(Self { socket })
        })
    }

    /// Sends a frame as it is.
    pub fn send(&self, frame: &[u8]) -> Result<()> {
        self.socket.send(frame).context("cannot send a frame")?;
        Ok(())
    }

    /// Collects frames that match `is_wanted` until there are `enough`. On timeout, the error lists those
    /// collected.
    pub fn receive(
        &self,
        deadline: Duration,
        is_wanted: impl Fn(&[u8]) -> bool,
        enough: impl Fn(&[Vec<u8>]) -> bool,
    ) -> Result<Vec<Vec<u8>>> {
        let started = clock::now();
        let mut kept = Vec::new();
        while !enough(&kept) {
            let left = deadline.saturating_sub(started.elapsed());
            if left.is_zero() {
                bail!("timed out after {deadline:?}; received {kept:02x?}");
            }
            let frame = self.next(left)?.map(|frame| frame.bytes);
            kept.extend(frame.filter(|frame| is_wanted(frame)));
        }
        Ok(kept)
    }

    /// Waits up to `timeout` for a frame. May return `None` early.
    pub fn next(&self, timeout: Duration) -> Result<Option<Received>> {
        self.socket.set_read_timeout(Some(timeout))?;
        self.read(MsgFlags::empty())
    }

    /// Receives without blocking. Polling costs senders less than waking a receiver for each frame.
    pub fn next_queued(&self) -> Result<Option<Received>> {
        self.read(MsgFlags::MSG_DONTWAIT)
    }

    fn read(&self, flags: MsgFlags) -> Result<Option<Received>> {
        let mut buffer = [0; 2048];
        let mut control = nix::cmsg_space!(nix::sys::time::TimeSpec);
        let mut parts = [IoSliceMut::new(&mut buffer)];
        let message =
            match recvmsg::<LinkAddr>(self.socket.as_raw_fd(), &mut parts, Some(&mut control), flags) {
                Ok(message) => message,
                // With ENETDOWN the interface went down; it may come back.
                Err(Errno::EAGAIN | Errno::EINTR | Errno::ENETDOWN) => return Ok(None),
                Err(error) => return Err(error).context("cannot receive frames"),
            };
        let at = time_of(message.cmsgs()?).context("the frame has no kernel timestamp")?;
        let length = message.bytes;
        Ok(Some(Received {
            at: UNIX_EPOCH + at,
            bytes: buffer.get(..length).unwrap_or_default().to_vec(),
        }))
    }
}

/// The bind address of an interface in this thread's namespace.
pub(crate) fn link_of(interface: &str) -> Result<LinkAddr> {
    let mut addresses = getifaddrs()
        .context("cannot list interfaces")?
        .filter(|address| address.interface_name == interface);
    let link = addresses.find_map(|address| address.address?.as_link_addr().copied());
    link.with_context(|| format!("there is no interface {interface}"))
}

/// A frame's kernel timestamp, since the Unix epoch.
pub(crate) fn time_of(messages: impl Iterator<Item = ControlMessageOwned>) -> Option<Duration> {
    for message in messages {
        if let ControlMessageOwned::ScmTimestampns(time) = message {
            return Some(Duration::from(time));
        }
    }
    None
}
