//! Observes what proxies send to each other: liveness probes, and forwarded segments with their phase in the TTL.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use ferrolb_core::wire::ethernet::{ETHER_TYPE_IPV4, ETHER_TYPE_IPV6, EthernetFrame};

use crate::lab::Lab;
use crate::lab::frames::FramePort;
use crate::lab::network::LanHost;

const TCP: u8 = 6;
const UDP: u8 = 17;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

const PROBE_PORT: u16 = 7978;

/// A client's TTL, and the TTLs with which a peer forwards.
const TTLS: [u8; 5] = [64, 203, 202, 201, 200];

/// Source ports per kind of segment, so that the hash selects every node.
const FLOWS: usize = 16;

/// Tells the injected segments from the client's resets.
const SEQUENCE: [u8; 4] = *b"test";

/// The rarest probe is sent every 400 ms.
const WINDOW: Duration = Duration::from_secs(2);

/// Sends TCP segments for port 80 of the VIPs to n1. Returns a line for each kind of segment with the nodes that
/// its flows visit, and a line for each kind of probe. Each node must run one endpoint.
pub async fn observe(lab: &Lab, vips: &[IpAddr]) -> Result<BTreeSet<String>> {
    let mut ports = Vec::new();
    for node in lab.nodes() {
        ports.push((node.name(), FramePort::open(&node.netns()?, "eth0")?));
    }
    let flows = send_segments(lab, vips)?;
    tokio::time::sleep(WINDOW).await;
    let mut frames = Vec::new();
    for (node, port) in &ports {
        while let Some(frame) = port.next_queued()? {
            frames.push((frame.at, node, frame.bytes));
        }
    }
    frames.sort();

    let mut lines = BTreeSet::new();
    let mut hops = BTreeMap::<u16, Vec<String>>::new();
    for (_, node, frame) in &frames {
        let Some(packet) = Packet::parse(frame) else {
            continue;
        };
        let (family, ttl) = (packet.family, packet.ttl);
        match (packet.protocol, packet.ports, packet.rest) {
            (TCP, [source, _], rest) if rest.starts_with(&SEQUENCE) => {
                hops.entry(source).or_default().push(format!("{node}:{ttl}"));
            }
            (UDP, [_, PROBE_PORT], [_, _, _, _, payload @ ..]) => {
                lines.insert(format!(
                    "{family} probe to port {PROBE_PORT}, TTL {ttl}: {payload:?}"
                ));
            }
            (UDP, [PROBE_PORT, _], [_, _, _, _, payload @ ..]) => {
                lines.insert(format!(
                    "{family} reply from port {PROBE_PORT}, TTL {ttl}: {payload:?}"
                ));
            }
            _ => {}
        }
    }
    for (kind, sources) in flows {
        let paths = sources
            .iter()
            .map(|port| hops.remove(port).unwrap_or_default().join(">"));
        lines.insert(format!("{kind}: {}", Vec::from_iter(paths).join(" ")));
    }
    Ok(lines)
}

/// Returns the source ports of each kind of segment.
fn send_segments(lab: &Lab, vips: &[IpAddr]) -> Result<Vec<(String, Vec<u16>)>> {
    let client = FramePort::open(lab.client_host()?.netns(), "eth0")?;
    let macs = format!("{}:{}", lab.node("n1")?.lan().mac(), LanHost::CLIENT.mac());
    let macs = macs.split(':').map(|byte| u8::from_str_radix(byte, 16));
    let macs = macs.collect::<Result<Vec<_>, _>>()?;
    let (mut flows, mut unused) = (Vec::new(), 20_000..u16::MAX);
    for (family, source) in [
        ("IPv4", IpAddr::from(LanHost::CLIENT.ipv4())),
        ("IPv6", LanHost::CLIENT.ipv6().into()),
    ] {
        let vip = vips.iter().find(|vip| vip.is_ipv4() == source.is_ipv4());
        let vip = *vip.with_context(|| format!("no {family} VIP"))?;
        for (name, flags) in [("SYN", SYN), ("ACK", ACK)] {
            for ttl in TTLS {
                let ports: Vec<_> = unused.by_ref().take(FLOWS).collect();
                for port in &ports {
                    let packet = segment(SocketAddr::new(source, *port), vip, flags, ttl);
                    client.send(&[macs.as_slice(), &packet].concat())?;
                }
                flows.push((format!("{family} {name}, TTL {ttl}"), ports));
            }
        }
    }
    Ok(flows)
}

/// An EtherType, an IP header and a TCP header for port 80.
fn segment(source: SocketAddr, vip: IpAddr, flags: u8, ttl: u8) -> Vec<u8> {
    let addresses = [octets(source.ip()), octets(vip)].concat();
    let port = source.port().to_be_bytes();
    let start = [
        &port[..],
        &[0, 80],
        &SEQUENCE,
        &[0, 0, 0, 0, 0x50, flags, 0xff, 0xff],
    ]
    .concat();
    let sum = checksum(&[&addresses[..], &[0, TCP, 0, 20], &start].concat());
    let header = if vip.is_ipv4() {
        let fields = [0x45, 0, 0, 40, 0, 0, 0x40, 0, ttl, TCP];
        let sum = checksum(&[&fields[..], &addresses].concat());
        [&ETHER_TYPE_IPV4.to_be_bytes()[..], &fields, &sum].concat()
    } else {
        [
            &ETHER_TYPE_IPV6.to_be_bytes()[..],
            &[0x60, 0, 0, 0, 0, 20, TCP, ttl],
        ]
        .concat()
    };
    [&header[..], &addresses, &start, &sum, &[0, 0]].concat()
}

/// An address in network byte order.
pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// RFC 1071, for an even number of bytes.
pub fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes.as_chunks().0.iter().map(|word| u16::from_be_bytes(*word));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}

/// An IP packet without options or extension headers.
struct Packet<'a> {
    family: &'static str,
    ttl: u8,
    protocol: u8,
    /// Source and destination.
    ports: [u16; 2],
    /// The bytes after the ports.
    rest: &'a [u8],
}

impl<'a> Packet<'a> {
    fn parse(frame: &'a [u8]) -> Option<Self> {
        let frame = EthernetFrame::parse(frame).ok()?;
        let (family, ttl, protocol, transport) = match (frame.ether_type, frame.payload) {
            (ETHER_TYPE_IPV4, ip @ [_, _, _, _, _, _, _, _, ttl, protocol, ..]) => {
                ("IPv4", ttl, protocol, ip.get(20..)?)
            }
            (ETHER_TYPE_IPV6, ip @ [_, _, _, _, _, _, protocol, ttl, ..]) => {
                ("IPv6", ttl, protocol, ip.get(40..)?)
            }
            _ => return None,
        };
        let (&[a, b, c, d], rest) = transport.split_first_chunk()?;
        Some(Self {
            family,
            ttl: *ttl,
            protocol: *protocol,
            ports: [[a, b], [c, d]].map(u16::from_be_bytes),
            rest,
        })
    }
}
