//! A model router for tests and fuzzing. It decodes by the RFCs and shares no code with the session.

#![allow(clippy::indexing_slicing, clippy::panic, reason = "test code")]

use std::collections::BTreeMap;
use std::mem;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use ipnet::IpNet;

use super::{Session, Settings};
use crate::bgp::config::Peer;
use crate::bgp::routes::{Attributes, Community, Routes};
use crate::net::address::Family;
use crate::time::Time;
use crate::wire::testing::hex;

pub(super) const OPEN: u8 = 1;
pub(super) const UPDATE: u8 = 2;
pub(super) const NOTIFICATION: u8 = 3;
pub(super) const KEEPALIVE: u8 = 4;
pub(super) const ROUTE_REFRESH: u8 = 5;

/// The body of an OPEN: AS 65000, hold time 90 s, ID 192.0.2.1, IPv4 and IPv6 unicast, four-octet AS numbers.
pub(super) const ROUTER_OPEN: &str = "04 fde8 005a c0000201 14 0212 010400010001 010400020001 41040000fde8";

/// The router in AS 65000, for nodes in AS 65001.
pub(super) fn mk_peer() -> Peer {
    Peer::new("router", IpAddr::from([192, 0, 2, 1]), 65000, 65001)
}

/// A new session of the node 192.0.2.11.
pub(super) fn mk_session(peer: &Peer) -> Session {
    Session::new(Settings::new(peer, Ipv4Addr::new(192, 0, 2, 11)), Time::ZERO)
}

/// A message with a correct header.
pub(super) fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0xff; 16];
    bytes.extend(u16::try_from(19 + body.len()).unwrap_or(u16::MAX).to_be_bytes());
    bytes.push(kind);
    bytes.extend_from_slice(body);
    bytes
}

/// A message with a correct header and a body in hex.
pub(super) fn message(kind: u8, body: &str) -> Vec<u8> {
    frame(kind, &hex(body))
}

/// The host route with this number.
pub(super) fn host(family: Family, number: u16) -> IpNet {
    let [high, low] = number.to_be_bytes();
    IpNet::from(match family {
        Family::V4 => IpAddr::from([10, 0, high, low]),
        Family::V6 => IpAddr::from([0x2001, 0xdb8, 1, 0, 0, 0, 0, number]),
    })
}

/// Attributes with only the node's address.
pub(super) fn via_node(family: Family) -> Attributes {
    Attributes::via(match family {
        Family::V4 => IpAddr::from([192, 0, 2, 11]),
        Family::V6 => IpAddr::from([0x2001_u16, 0xdb8, 0, 0, 0, 0, 0, 0x11]),
    })
}

/// A route for each pair of numbers. The first selects the prefix, and the second the attributes.
pub(super) fn mk_routes(numbers: &[(u16, u8)]) -> Arc<Routes> {
    let routes = numbers.iter().map(|&(number, variant)| {
        let family = Family::ALL[usize::from(number % 2)];
        let mut attributes = via_node(family);
        attributes.metric = (variant & 1 != 0).then_some(100);
        let standard = (0..u32::from(variant & 0x42)).map(Community::Standard);
        let large = (0..u32::from(variant & 0x84)).map(|value| Community::Large(65001, 1, value));
        attributes.communities = standard.chain(large).collect();
        (host(family, number / 2), Arc::new(attributes))
    });
    Arc::new(routes.collect())
}

/// What a router has learned from a session. It panics on malformed output.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Router {
    buffer: Vec<u8>,
    pub(super) table: Routes,
    /// For each End-of-RIB, the size of the table when it arrived.
    pub(super) end_of_rib: BTreeMap<Family, usize>,
    /// The length of each UPDATE.
    pub(super) updates: Vec<usize>,
    /// The number of announced prefixes, including repetitions.
    pub(super) announcements: usize,
    pub(super) is_notified: bool,
}

impl Router {
    /// Reads at most `limit` bytes of the session's output, and returns their number.
    pub(super) fn read(&mut self, session: &mut Session, limit: usize, now: Time) -> usize {
        let output = session.output(now);
        let count = output.len().min(limit);
        self.buffer.extend_from_slice(&output[..count]);
        session.consume(count, now);
        while self.buffer.len() >= 19 && self.buffer.len() >= number(&self.buffer[16..18]) {
            let length = number(&self.buffer[16..18]);
            assert!((19..=4096).contains(&length), "a message of {length} bytes");
            let rest = self.buffer.split_off(length);
            let message = mem::replace(&mut self.buffer, rest);
            assert_eq!(message[..16], [0xff_u8; 16]);
            assert!(!self.is_notified, "a message after the NOTIFICATION");
            match message[18] {
                OPEN | KEEPALIVE => {}
                UPDATE => self.update(&message[19..]),
                NOTIFICATION => self.is_notified = true,
                kind => panic!("a message of type {kind}"),
            }
        }
        count
    }

    /// Reads all output.
    pub(super) fn read_all(&mut self, session: &mut Session, now: Time) {
        while self.read(session, usize::MAX, now) > 0 {}
    }

    fn update(&mut self, mut body: &[u8]) {
        self.updates.push(19 + body.len());
        let mut withdrawn = prefixes(Family::V4, field(&mut body, 2));
        let mut rest = field(&mut body, 2);
        let mut announced = prefixes(Family::V4, body);
        let mut attributes = Attributes::via(Ipv4Addr::UNSPECIFIED.into());
        let mut family = Family::V4;
        while !rest.is_empty() {
            let header = take(&mut rest, 2);
            let value = field(&mut rest, if header[0] & 0x10 == 0 { 1 } else { 2 });
            match header[1] {
                1 | 2 | 17 => {}
                3 => attributes.next_hop = address(Family::V4, value),
                4 => attributes.metric = Some(word(value)),
                5 => attributes.local_preference = Some(word(value)),
                8 => attributes
                    .communities
                    .extend(value.chunks(4).map(word).map(Community::Standard)),
                14 => {
                    assert_eq!(value[..4], [0_u8, 2, 1, 16]);
                    attributes.next_hop = address(Family::V6, &value[4..20]);
                    announced = prefixes(Family::V6, &value[21..]);
                }
                15 => {
                    assert_eq!(value[..3], [0_u8, 2, 1]);
                    family = Family::V6;
                    withdrawn = prefixes(Family::V6, &value[3..]);
                }
                32 => attributes.communities.extend(value.chunks(12).map(large)),
                kind => panic!("an attribute of type {kind}"),
            }
        }
        if withdrawn.is_empty() && announced.is_empty() {
            let earlier = self.end_of_rib.insert(family, self.table.len());
            assert_eq!(earlier, None, "a second End-of-RIB");
        }
        for prefix in withdrawn {
            assert!(self.table.remove(&prefix).is_some(), "{prefix} was not announced");
        }
        self.announcements += announced.len();
        let attributes = Arc::new(attributes);
        for prefix in announced {
            self.table.insert(prefix, Arc::clone(&attributes));
        }
    }
}

fn take<'a>(bytes: &mut &'a [u8], count: usize) -> &'a [u8] {
    let (head, rest) = bytes.split_at(count);
    *bytes = rest;
    head
}

/// Takes a length of `width` bytes, and returns as many of the following bytes.
fn field<'a>(bytes: &mut &'a [u8], width: usize) -> &'a [u8] {
    let length = number(take(bytes, width));
    take(bytes, length)
}

fn number(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |sum, byte| sum * 256 + usize::from(*byte))
}

fn word(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes.try_into().expect("four bytes"))
}

fn large(bytes: &[u8]) -> Community {
    Community::Large(word(&bytes[..4]), word(&bytes[4..8]), word(&bytes[8..]))
}

fn address(family: Family, bytes: &[u8]) -> IpAddr {
    let mut octets = [0_u8; 16];
    octets[..bytes.len()].copy_from_slice(bytes);
    match family {
        Family::V4 => Ipv4Addr::from(word(&octets[..4])).into(),
        Family::V6 => IpAddr::from(octets),
    }
}

fn prefixes(family: Family, mut bytes: &[u8]) -> Vec<IpNet> {
    let mut found = Vec::new();
    while !bytes.is_empty() {
        let length = take(&mut bytes, 1)[0];
        let network = address(family, take(&mut bytes, usize::from(length.div_ceil(8))));
        found.push(IpNet::new(network, length).expect("a prefix length"));
    }
    found
}
