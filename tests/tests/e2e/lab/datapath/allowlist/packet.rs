//! Sends packets with chosen headers from a host's own address.

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Context, Result};
use ferrolb_tests::lab::netns::Netns;
use ferrolb_tests::release::packets::{checksum, octets};
use socket2::{Domain, Socket, Type};

/// Marks these packets for the counters, even after source NAT.
pub(super) const DSCP: u32 = 8;

/// Each packet has a source port of its own, above those of probes and ordinary clients.
static NEXT_PORT: AtomicU16 = AtomicU16::new(61_000);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Syn,
    Ack,
    /// Its payload has the TCP fields at the same offsets.
    Datagram,
}

#[derive(Clone, Copy)]
pub(super) struct Packet {
    pub(super) kind: Kind,
    pub(super) to: SocketAddr,
    /// The TTL on the nodes' segment.
    pub(super) ttl: u8,
    /// In a probe, the ID of its node.
    pub(super) acknowledgment: u32,
    /// In a probe, its kind.
    pub(super) window: u16,
    /// In a probe, the number of its endpoint.
    pub(super) urgent_pointer: u16,
}

impl Packet {
    pub(super) const fn new(kind: Kind, to: SocketAddr, ttl: u8) -> Self {
        Self {
            kind,
            to,
            ttl,
            acknowledgment: 0,
            window: 1024,
            urgent_pointer: 0,
        }
    }

    const fn protocol(self) -> i32 {
        match self.kind {
            Kind::Syn | Kind::Ack => libc::IPPROTO_TCP,
            Kind::Datagram => libc::IPPROTO_UDP,
        }
    }

    fn encode(self, source: IpAddr, port: u16) -> Vec<u8> {
        let mut bytes = [
            &port.to_be_bytes()[..],
            &self.to.port().to_be_bytes(),
            // UDP's length, or TCP's sequence number.
            &[0, 20, 0, 0],
            &self.acknowledgment.to_be_bytes(),
            &[0x50, if self.kind == Kind::Ack { 0x10 } else { 0x02 }],
            &self.window.to_be_bytes(),
            &[0, 0],
            &self.urgent_pointer.to_be_bytes(),
        ]
        .concat();
        let addresses = [octets(source), octets(self.to.ip())].concat();
        let sum = checksum(&[&addresses[..], &[0, self.protocol() as u8, 0, 20], &bytes].concat());
        let offset = if self.kind == Kind::Datagram { 6 } else { 16 };
        // UDP reserves zero for "no checksum" (RFC 768).
        bytes[offset..][..2].copy_from_slice(&if sum == [0; 2] { [0xff; 2] } else { sum });
        bytes
    }
}

/// Sends the packets from so many routers away. Returns their source address and ports.
pub(super) fn send(netns: &Netns, routers: u8, packets: &[Packet]) -> Result<(IpAddr, Range<u16>)> {
    let count = u16::try_from(packets.len())?;
    let first = NEXT_PORT.fetch_add(count, Ordering::Relaxed);
    let ports = first..first.checked_add(count).context("no source ports are left")?;
    netns.run(|| {
        let mut source = None;
        for (packet, port) in packets.iter().zip(ports.clone()) {
            let socket = Socket::new(
                Domain::for_address(packet.to),
                Type::RAW,
                Some(packet.protocol().into()),
            )?;
            connect(&socket, packet.to, packet.ttl.saturating_add(routers))?;
            let own = socket.local_addr()?.as_socket().context("no address")?.ip();
            match socket.send(&packet.encode(own, port)) {
                // A node's own rules have dropped it, which its counter shows.
                Err(error) if error.raw_os_error() == Some(libc::EPERM) => {}
                result => result.map(drop)?,
            }
            source = Some(own);
        }
        Ok((source.context("no packets")?, ports))
    })
}

/// Sends the heartbeat of a proxy whose watches are current.
pub(super) fn send_heartbeat(netns: &Netns, to: SocketAddr) -> Result<()> {
    netns.run(|| {
        let socket = Socket::new(Domain::for_address(to), Type::DGRAM, None)?;
        connect(&socket, to, u8::MAX)?;
        Ok(socket.send(&[5]).map(drop)?)
    })
}

fn connect(socket: &Socket, to: SocketAddr, ttl: u8) -> Result<()> {
    if to.is_ipv4() {
        socket.set_ttl_v4(ttl.into())?;
        socket.set_tos_v4(DSCP << 2)?;
    } else {
        socket.set_unicast_hops_v6(ttl.into())?;
        socket.set_tclass_v6(DSCP << 2)?;
    }
    Ok(socket.connect(&to.into())?)
}
