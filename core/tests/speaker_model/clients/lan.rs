//! Answers the frames of the address check, as the nodes' kernels, announcers and service proxies would.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::net::IpAddr;

use ferrolb_core::net::interface::{IfIndex, MacAddress};
use ferrolb_core::speaker::RouteCheck;
use ferrolb_core::wire::arp::{self, ArpPacket};
use ferrolb_core::wire::ethernet::EthernetFrame;
use ferrolb_core::wire::ndp::{self, NdpMessage};
use ferrolb_core::wire::tcp::{ACK, RST, SYN, Segment};
use rand::RngExt;

use super::script::{Hindrance, Kind, VIPS};
use super::workloads::Endpoint;
use super::world::World;

pub(super) const PORT: u16 = 80;

pub(super) fn pod_address(endpoint: &Endpoint) -> IpAddr {
    match VIPS[endpoint.service] {
        IpAddr::V4(_) => [10, 0, endpoint.address as u8, endpoint.pod as u8].into(),
        IpAddr::V6(_) => [
            0xfd00,
            0,
            0,
            0,
            0,
            0,
            endpoint.address as u16,
            endpoint.pod as u16,
        ]
        .into(),
    }
}

const fn mac(node: usize) -> MacAddress {
    MacAddress([2, 0, 0, 0, 0, node as u8 + 1])
}

/// A choice that is the same for each retransmission.
fn pick(connection: impl Hash, count: usize) -> usize {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(connection) as usize % count.max(1)
}

const fn reply(syn: Segment, flag: u8) -> Segment {
    let mut reply = syn;
    (reply.source, reply.destination) = (syn.destination, syn.source);
    (reply.acknowledgment, reply.flags) = (syn.sequence + 1, flag | ACK);
    reply
}

fn is_request(frame: &EthernetFrame<'_>) -> bool {
    matches!(NdpMessage::parse(frame.payload), Ok(NdpMessage::Solicitation(_)))
        || ArpPacket::parse(frame.payload).is_ok_and(|packet| packet.operation == arp::Operation::Request)
}

/// Repeats a frame's IPv4 header as an outer one with the protocol IPIP.
fn wrap_in_ipip(frame: &[u8]) -> Vec<u8> {
    let mut wrapped = [&frame[..34], &frame[14..]].concat();
    wrapped[23] = 4;
    wrapped
}

/// Returns the number of SYNs.
pub(super) fn deliver(world: &mut World<'_>) -> usize {
    let (mut lan, mut syns) = (Lan(world), 0);
    for (from, bytes) in std::mem::take(&mut lan.0.group.check_frames) {
        let frame = EthernetFrame::parse(&bytes).unwrap();
        let to = (0..lan.0.script.nodes).find(|node| mac(*node) == frame.destination);
        match (Segment::parse(&frame), to) {
            (Some(syn), Some(via)) if syn.flags == SYN => {
                syns += 1;
                lan.connect(from, via, syn);
            }
            (Some(reset), _) => assert_eq!(reset.flags, RST, "no handshake is completed"),
            (None, Some(to)) if is_request(&frame) => lan.resolve(from, to, &bytes),
            (None, Some(to)) => lan.answer(from, to, &bytes),
            (None, None) => (0..lan.0.script.nodes).for_each(|to| lan.resolve(from, to, &bytes)),
        }
    }
    for (from, check) in std::mem::take(&mut lan.0.group.route_checks) {
        let RouteCheck::Pod(to) = check else {
            continue;
        };
        syns += 1;
        if lan.accepts_own_connection(from, to.ip())
            && let Some(speaker) = lan.0.group.speaker(from)
        {
            speaker.pass_route_check(check);
        }
    }
    syns
}

struct Lan<'a, 'b>(&'a mut World<'b>);

impl Lan<'_, '_> {
    fn has(&self, node: usize, wanted: Kind) -> bool {
        self.0.has(node, |kind| kind == wanted)
    }

    fn meets(&self, node: usize, hindrance: Hindrance) -> bool {
        self.has(node, Kind::Hindrance(hindrance))
    }

    fn carries(&mut self, from: usize, to: usize) -> bool {
        from != to
            && [(from, to), (to, from)].into_iter().all(|(node, other)| {
                let is_isolated =
                    self.meets(node, Hindrance::IsolatedPort) && other == (node + 1) % self.0.script.nodes;
                let is_lost = self.meets(node, Hindrance::LossyLink) && self.0.group.net.rng.random_bool(0.1);
                self.0.is_reachable(node) && !is_isolated && !is_lost
            })
    }

    fn answer(&mut self, from: usize, to: usize, frame: &[u8]) {
        if self.carries(from, to)
            && let Some(speaker) = self.0.group.speaker(to)
        {
            speaker.handle_check_answer(frame);
        }
    }

    fn resolve(&mut self, from: usize, to: usize, bytes: &[u8]) {
        let payload = EthernetFrame::parse(bytes).unwrap().payload;
        let (address, host, reply) = if let Ok(NdpMessage::Solicitation(it)) = NdpMessage::parse(payload) {
            (
                it.target.into(),
                it.target.segments()[7],
                ndp::solicited(mac(to), it.target, it.source, mac(from)),
            )
        } else {
            let it = ArpPacket::parse(payload).unwrap();
            (
                it.target_ip.into(),
                it.target_ip.octets()[3].into(),
                arp::reply(mac(to), it.target_ip, &it),
            )
        };
        let is_own = usize::from(host) == to + 1;
        if !self.carries(from, to) || !is_own && self.has(to, Kind::RequestsFiltered) {
            return;
        }
        if is_own || self.0.group.burst(to, address).is_some() {
            self.answer(to, from, reply.as_bytes());
        } else if let Some(speaker) = self.0.group.speaker(to) {
            speaker.handle_kernel_reply_on(IfIndex(2), bytes);
        }
    }

    /// Whether a node can connect to a pod or a VIP through its own IP stack.
    fn accepts_own_connection(&self, from: usize, to: IpAddr) -> bool {
        let endpoints = match VIPS.iter().position(|vip| *vip == to) {
            Some(_) if self.has(from, Kind::ProxyStuck) || self.meets(from, Hindrance::SourceRanges) => {
                return false;
            }
            Some(service) => Vec::from_iter(self.0.own_targets(from, service).copied()),
            None => Vec::from_iter(
                self.0
                    .api
                    .endpoints
                    .iter()
                    .filter(|it| pod_address(it) == to)
                    .copied(),
            ),
        };
        let Some(&Endpoint { node, .. }) = endpoints.get(pick((to, self.0.now), endpoints.len())) else {
            return false;
        };
        let has_routes = !self.has(from, Kind::OnlyLocalPods) && !self.has(from, Kind::NoPodRoutes);
        let is_reachable =
            node == from || has_routes && self.0.reaches_pods(from) && self.0.reaches_pods(node);
        is_reachable && !self.has(node, Kind::PortClosed) && !self.meets(node, Hindrance::SilentPods)
    }

    /// `None` if the SYN is dropped.
    fn connect(&mut self, from: usize, mut via: usize, syn: Segment) -> Option<()> {
        self.carries(from, via).then_some(())?;
        let address = syn.destination.ip();
        if syn.destination.port() != PORT {
            self.answer(via, from, &reply(syn, SYN).frame(mac(via), mac(from))?);
            return Some(());
        }
        let lacks_routes = self.has(via, Kind::NoPodRoutes);
        let endpoint = if let Some(service) = VIPS.iter().position(|vip| *vip == address) {
            if self.has(via, Kind::SynsFiltered) {
                return None;
            }
            if let Some(speaker) = self.0.group.speaker(via) {
                speaker.handle_check_answer(&syn.frame(mac(from), mac(via))?);
            }
            if self.has(via, Kind::ProxyStuck) {
                let owner = self.0.group.owners(address).find(|owner| *owner != via)?;
                if owner == from {
                    self.answer(via, from, &syn.frame(mac(via), mac(from))?);
                }
                via = owner;
            }
            let all = Vec::from_iter(self.0.targets(via, service).copied());
            *all.get(pick((syn.source, lacks_routes.then_some(self.0.now)), all.len()))
                .filter(|_| !self.meets(from, Hindrance::SourceRanges))?
        } else {
            *self
                .0
                .api
                .endpoints
                .iter()
                .find(|it| pod_address(it) == address)?
        };
        let (node, pod) = (endpoint.node, &self.0.workloads.pods[endpoint.pod]);
        let is_up =
            pod.runs.contains(&self.0.now) && pod.address == endpoint.address && self.0.reaches_pods(node);
        let is_busy = self.meets(node, Hindrance::SilentPods)
            || self.meets(node, Hindrance::BusyPods) && pick((syn.source, node), 2) == 0;
        let hindrance = if node == via {
            Kind::Hindrance(Hindrance::NetworkPolicy)
        } else {
            Kind::OnlyLocalPods
        };
        (is_up && !is_busy && !self.has(via, hindrance) && (node == via || !lacks_routes)).then_some(())?;
        if node == from && node != via {
            let is_ipip = self.meets(node, Hindrance::ReturnInIpip);
            if is_ipip && address.is_ipv4() {
                self.answer(via, from, &wrap_in_ipip(&syn.frame(mac(via), mac(from))?));
                return Some(());
            }
            if is_ipip || self.meets(node, Hindrance::ReturnInGeneve) {
                let mut of_pod = reply(syn, SYN);
                of_pod.source.set_ip(pod_address(&endpoint));
                self.answer(via, from, &of_pod.frame(MacAddress([6; 6]), mac(from))?);
                return Some(());
            }
        }
        let reply = match node == from && self.meets(node, Hindrance::DirectServerReturn) {
            true => syn,
            false => reply(
                syn,
                if self.has(node, Kind::PortClosed) {
                    RST
                } else {
                    SYN
                },
            ),
        };
        if node != from && self.meets(node, Hindrance::DirectServerReturn) {
            via = node;
        }
        self.answer(via, from, &reply.frame(mac(via), mac(from))?);
        Some(())
    }
}
