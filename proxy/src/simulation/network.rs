//! The LAN 10.0.0.0/16 with its router, the frames on their way, and the record of what becomes of a packet.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::time::Duration;

use super::faults::Link;
use super::netfilter::Element;
use super::packet::{Kind, Packet};
use crate::rules::Set;

pub(super) const ROUTER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 255, 1));

/// A packet has looped if it has made so many hops.
const MAX_HOPS: usize = 1_000;

/// Each frame of a packet holds a reference, so its journey has ended once the sender holds the only one.
pub(super) type Trace = Rc<RefCell<Journey>>;

#[derive(Default)]
pub(super) struct Network {
    /// Affects all frames between nodes.
    pub(super) link: Link,
    /// The frames between nodes so far.
    pub(super) frames: usize,
    /// In the order of their arrival, with its time.
    queue: VecDeque<(Duration, Frame)>,
}

pub(super) struct Frame {
    /// The hosts whose MAC addresses it has. They are the same on the loopback interface.
    pub(super) from: IpAddr,
    pub(super) to: IpAddr,
    pub(super) packet: Packet,
    /// Its hops after the node where it entered.
    pub(super) hops: usize,
    pub(super) trace: Trace,
}

/// What became of a packet and of all its copies.
#[derive(Debug, Default)]
pub(super) struct Journey {
    /// The router's next hop for the VIP.
    pub(super) entry: usize,
    /// Its hops after the node where it entered.
    pub(super) hops: usize,
    /// The nodes that got it, or a notice.
    pub(super) nodes: Vec<usize>,
    pub(super) deliveries: Vec<Delivery>,
    /// What hosts, or programs on the nodes, got: the replies, or the packet itself if it is not for a Service.
    pub(super) received: Vec<Packet>,
    /// How often the router forwarded a packet to a VIP, and any other.
    pub(super) routed: (usize, usize),
    /// Whether kube-proxy has translated it.
    pub(super) is_diverted: bool,
    /// The set elements that the rules added, renewed or removed.
    pub(super) records: Vec<(Set, Element)>,
    /// Whether the rules hid it from conntrack on its way out of the node that sent it.
    pub(super) is_untracked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) pod: IpAddr,
    /// The node that tracks the flow.
    pub(super) node: usize,
    pub(super) is_masqueraded: bool,
}

pub(super) const fn address(node: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, node as u8 + 1))
}

/// The node with an address on the LAN, or on the second network 10.20.0.0/16.
pub(super) const fn number(address: IpAddr) -> Option<usize> {
    match octets(address) {
        [10, 0 | 20, 0, host] => Some(host as usize - 1),
        _ => None,
    }
}

pub(super) const fn is_on_lan(address: IpAddr) -> bool {
    matches!(octets(address), [10, 0 | 20, ..])
}

pub(super) const fn octets(address: IpAddr) -> [u8; 4] {
    match address {
        IpAddr::V4(address) => address.octets(),
        IpAddr::V6(_) => panic!("the model has no IPv6"),
    }
}

impl Network {
    pub(super) fn push(&mut self, arrival: Duration, frame: Frame) {
        assert!(frame.hops < MAX_HOPS, "D3: {:?} loops", frame.packet);
        match self.queue.back() {
            Some((last, _)) if *last > arrival => {
                let position = self.queue.partition_point(|(at, _)| *at <= arrival);
                self.queue.insert(position, (arrival, frame));
            }
            _ => self.queue.push_back((arrival, frame)),
        }
    }

    /// The next frame that arrives before this time.
    pub(super) fn pop(&mut self, end: Duration) -> Option<Frame> {
        Some(self.queue.pop_front_if(|(at, _)| *at < end)?.1)
    }

    /// Forwards a frame that has reached the router.
    pub(super) fn route(&mut self, now: Duration, mut frame: Frame, is_to_vip: bool) {
        let mut journey = frame.trace.borrow_mut();
        if is_to_vip {
            (frame.to, journey.routed.0) = (address(journey.entry), journey.routed.0 + 1);
        } else {
            (frame.to, journey.routed.1) = (frame.packet.destination.ip(), journey.routed.1 + 1);
        }
        assert!(
            journey.routed.0 < MAX_HOPS,
            "D3: {:?} loops through the router",
            frame.packet
        );
        drop(journey);
        if frame.packet.ttl > 1 {
            (frame.from, frame.hops, frame.packet.ttl) = (ROUTER, 0, frame.packet.ttl - 1);
            self.push(now, frame);
        }
    }
}

impl Journey {
    pub(super) fn has_reply(&self, kind: Kind) -> bool {
        self.received.iter().any(|packet| packet.kind == kind)
    }
}
