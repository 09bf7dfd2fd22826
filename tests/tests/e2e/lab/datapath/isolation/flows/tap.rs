//! Follows clients' packets across the switch.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Result, ensure};
use ferrolb_tests::lab::Lab;
use ferrolb_tests::lab::frames::FramePort;

use super::clients::Clients;

/// The TTL of a copy that only tells its receiver where a flow is.
const NOTICE: u8 = 171;

/// Captures the frames that the router and the nodes send.
pub(super) struct Tap {
    router: FramePort,
    nodes: Vec<FramePort>,
    /// The nodes by MAC address.
    names: BTreeMap<String, String>,
}

/// The nodes that each packet was sent to.
#[derive(Default)]
pub(super) struct Paths {
    paths: BTreeMap<Packet, Path>,
    /// Includes the receivers of notices.
    pub(super) receivers: BTreeSet<String>,
}

#[derive(Debug, Default)]
struct Path {
    /// More than one if the client sent equal packets.
    entries: Vec<String>,
    /// Ordered by sender, not by time.
    hops: Vec<String>,
}

/// What stays the same on each hop.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Packet {
    source: IpAddr,
    protocol: &'static str,
    /// The transport header before its checksum.
    header: Vec<u8>,
}

impl Tap {
    pub(super) fn open(lab: &Lab) -> Result<Self> {
        let (switch, nodes) = (lab.bridge()?, lab.nodes().iter());
        Ok(Self {
            router: FramePort::open(switch, "router")?,
            names: nodes
                .clone()
                .map(|node| (node.lan().mac(), node.name()))
                .collect(),
            nodes: nodes
                .map(|node| FramePort::open(switch, &node.name()))
                .collect::<Result<_>>()?,
        })
    }

    /// Discards the frames so far.
    pub(super) fn clear(&self) -> Result<()> {
        for port in [&self.router].into_iter().chain(&self.nodes) {
            while port.next_queued()?.is_some() {}
        }
        Ok(())
    }

    /// Takes the frames so far. The router comes last, so that a packet in flight has no hop without its entry.
    pub(super) fn take(&self, clients: &Clients) -> Result<Paths> {
        let mut seen = Paths::default();
        for (port, is_entry) in self
            .nodes
            .iter()
            .map(|port| (port, false))
            .chain([(&self.router, true)])
        {
            while let Some(frame) = port.next_queued()? {
                let Some((packet, ttl)) = parse(&frame.bytes).filter(|(it, _)| clients.has(it.source)) else {
                    continue;
                };
                let mac = Vec::from_iter(frame.bytes[..6].iter().map(|byte| format!("{byte:02x}"))).join(":");
                let receiver = self.names.get(&mac).unwrap_or(&mac);
                seen.receivers.insert(receiver.clone());
                let path = seen.paths.entry(packet).or_default();
                if is_entry {
                    path.entries.push(receiver.clone());
                } else if ttl != NOTICE {
                    path.hops.push(format!("{receiver} with TTL {ttl}"));
                }
            }
        }
        ensure!(
            seen.paths.len() >= clients.answers().count(),
            "the capture missed packets"
        );
        ensure!(seen.most_hops() > 0, "the capture shows no forwarded packet");
        Ok(seen)
    }
}

impl Paths {
    pub(super) fn most_hops(&self) -> usize {
        self.paths.values().map(Path::length).max().unwrap_or(0)
    }

    /// Describes the packets that took more hops.
    pub(super) fn longer_than(&self, limit: usize) -> Vec<String> {
        let long = self.paths.iter().filter(|(_, path)| path.length() > limit);
        long.map(|(packet, path)| format!("{} from {} on {path:?}", packet.protocol, packet.source))
            .collect()
    }
}

impl Path {
    fn length(&self) -> usize {
        self.hops.len().div_ceil(self.entries.len().max(1))
    }
}

/// A TCP or UDP packet without IP options, and its TTL.
fn parse(frame: &[u8]) -> Option<(Packet, u8)> {
    let (source, ttl, protocol, payload) = match frame.get(12..)? {
        [0x08, 0x00, ip @ ..] if ip.len() > 20 => (
            IpAddr::from(*ip[12..].first_chunk::<4>()?),
            ip[8],
            ip[9],
            &ip[20..],
        ),
        [0x86, 0xdd, ip @ ..] if ip.len() > 40 => (
            IpAddr::from(*ip[8..].first_chunk::<16>()?),
            ip[7],
            ip[6],
            &ip[40..],
        ),
        _ => return None,
    };
    let (protocol, header) = match i32::from(protocol) {
        libc::IPPROTO_TCP => ("TCP", payload.get(..16)?.to_vec()),
        libc::IPPROTO_UDP => ("UDP", payload.get(..6)?.to_vec()),
        _ => return None,
    };
    Some((
        Packet {
            source,
            protocol,
            header,
        },
        ttl,
    ))
}
