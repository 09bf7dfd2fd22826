//! Asks a peer's kernel for the node's own address, by unicast ARP or NDP. It answers even if the speaker does not.

use std::net::IpAddr;
use std::time::Duration;

use crate::net::interface::{IfIndex, MacAddress};
use crate::ownership::Ownership;
use crate::time::Time;
use crate::wire::Frame;
use crate::wire::arp::{self, ArpPacket, Operation};
use crate::wire::ethernet::{ETHER_TYPE_ARP, ETHER_TYPE_IPV6, EthernetFrame};
use crate::wire::ndp::{self, NdpMessage};

const MAX_TARGETS: usize = 8;

/// Three probes fit into the 50 ms before a suspected peer is marked down.
const FIRST_INTERVAL: Duration = Duration::from_millis(17);

/// The interval after that.
const INTERVAL: Duration = Duration::from_millis(250);

/// In a large group, each peer adds this to the interval, because switches limit the rate of the node's replies.
const INTERVAL_PER_PEER: Duration = Duration::from_millis(25);

/// A kernel has fallen silent after this many unanswered probes in a row.
const MAX_UNANSWERED: u8 = 3;

/// An address of a node, and the MAC address of its interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::speaker) struct Target {
    pub(in crate::speaker) address: IpAddr,
    pub(in crate::speaker) mac: MacAddress,
}

impl Target {
    /// This node's addresses on announcing links: IPv4 first, and then those of the Node, which are the most stable.
    pub(super) fn of_node(ownership: &Ownership) -> Vec<Self> {
        let node = ownership.cluster_state().nodes.get(ownership.node());
        let mut targets = Vec::new();
        for link in ownership.announcing_links() {
            let mac = link.mac;
            let addresses = link.addresses.iter().map(ipnet::IpNet::addr);
            targets.extend(addresses.map(|address| Self { address, mac }));
        }
        let is_listed = |address| node.is_some_and(|node| node.addresses.contains(&address));
        targets.sort_by_key(|target| (target.address.is_ipv6(), !is_listed(target.address)));
        targets.truncate(MAX_TARGETS);
        targets
    }
}

/// The probes of one peer's kernel.
#[derive(Debug)]
pub(super) struct KernelProbe {
    target: Target,
    link: IfIndex,
    request: Frame,
    since: Time,
    next: Time,
    has_replied: bool,
    /// Probes since the last reply.
    unanswered: u8,
}

impl KernelProbe {
    /// Probes the first target that is on a subnet of this node; `None` if there is none.
    pub(super) fn new(now: Time, targets: &[Target], ownership: &Ownership) -> Option<Self> {
        let (&Target { address, mac }, link, own) = targets.iter().find_map(|target| {
            ownership.announcing_links().find_map(|link| {
                let own = link.addresses.iter().find(|own| own.contains(&target.address))?;
                Some((target, link, own.addr()))
            })
        })?;
        Some(Self {
            target: Target { address, mac },
            link: link.index,
            request: match (own, address) {
                (IpAddr::V4(own), IpAddr::V4(address)) => arp::request((own, link.mac), (address, mac)),
                (_, IpAddr::V6(address)) => ndp::question(link.mac, address, mac),
                (IpAddr::V6(_), IpAddr::V4(_)) => return None,
            },
            since: now,
            next: now,
            has_replied: false,
            unanswered: 0,
        })
    }

    pub(super) const fn address(&self) -> IpAddr {
        self.target.address
    }

    pub(super) const fn mac(&self) -> MacAddress {
        self.target.mac
    }

    pub(super) const fn since(&self) -> Time {
        self.since
    }

    pub(super) const fn due(&self) -> Time {
        self.next
    }

    /// Whether the kernel has replied, and has not fallen silent since. The latest probe may be in flight.
    pub(super) const fn is_answered(&self) -> bool {
        self.has_replied && self.unanswered <= MAX_UNANSWERED
    }

    pub(super) const fn note_reply(&mut self) {
        (self.has_replied, self.unanswered) = (true, 0);
    }

    /// The frame to send, if one is due. `is_urgent` while the peer is about to be marked down.
    pub(super) fn poll(&mut self, now: Time, is_urgent: bool, peers: usize) -> Option<(IfIndex, Frame)> {
        if now < self.next {
            return None;
        }
        if is_urgent && !self.has_replied {
            self.next = now + FIRST_INTERVAL;
        } else {
            self.next = now + INTERVAL.max(INTERVAL_PER_PEER * u32::try_from(peers).unwrap_or(u32::MAX));
        }
        self.unanswered = self.unanswered.saturating_add(1);
        Some((self.link, self.request))
    }
}

/// The source MAC address of an ARP reply or neighbor advertisement, and the address that it resolves.
pub(in crate::speaker) fn parse_reply(frame: &[u8]) -> Option<(MacAddress, IpAddr)> {
    let frame = EthernetFrame::parse(frame).ok()?;
    let address = match frame.ether_type {
        ETHER_TYPE_ARP => {
            let packet = ArpPacket::parse(frame.payload).ok()?;
            (packet.operation == Operation::Reply).then_some(packet.sender_ip.into())
        }
        ETHER_TYPE_IPV6 => match NdpMessage::parse(frame.payload).ok()? {
            NdpMessage::Advertisement(advertisement) => Some(advertisement.target.into()),
            NdpMessage::Solicitation(_) => None,
        },
        _ => None,
    };
    Some((frame.source, address?))
}
