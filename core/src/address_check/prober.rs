//! Runs the probes that a speaker asks for, and returns their outcomes. It draws no conclusions.

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::wire::{Answer, MAX_CONNECTIONS, Message, Outcome, PER_MESSAGE, Probe};
use super::{FIRST_PORT, sequence_tag};
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, Interface, MacAddress};
use crate::ownership::Ownership;
use crate::time::Time;
use crate::wire::Frame;
use crate::wire::arp::{self, ArpPacket, Operation};
use crate::wire::ethernet::{ETHER_TYPE_ARP, EthernetFrame};
use crate::wire::ndp::{self, NdpMessage};
use crate::wire::tcp::{ACK, RST, SYN, Segment};

/// Packet loss rarely explains so many unanswered SYNs.
const TRIES: u8 = 5;
const INTERVAL: Duration = Duration::from_millis(250);

/// Further requests are dropped, and their senders ask another peer.
const MAX_REQUESTS: usize = 64;

#[derive(Debug)]
pub(super) struct Prober {
    rng: StdRng,
    tag: u16,
    port: u16,
    requests: Vec<Request>,
    pub(super) resolutions: VecDeque<(IfIndex, Frame)>,
    pub(super) segments: VecDeque<(IfIndex, Vec<u8>)>,
}

#[derive(Debug)]
struct Request {
    from: NodeName,
    first: u32,
    runs: Vec<Run>,
    tries: u8,
    due: Time,
}

#[derive(Debug)]
struct Run {
    probe: Probe,
    mac: MacAddress,
    source: Option<IpAddr>,
    syns: Vec<Segment>,
    outcome: Outcome,
}

impl Prober {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        Self {
            port: rng.random(),
            rng,
            tag: sequence_tag(seed),
            requests: Vec::new(),
            resolutions: VecDeque::new(),
            segments: VecDeque::new(),
        }
    }

    pub(super) fn start(&mut self, from: &NodeName, first: u32, probes: Vec<Probe>, links: &[Interface]) {
        let runs = probes
            .into_iter()
            .take(PER_MESSAGE)
            .map(|probe| self.prepare(probe, links));
        if let Some(runs) = runs.collect::<Option<_>>()
            && self.requests.len() < MAX_REQUESTS
        {
            let from = from.clone();
            self.requests.push(Request {
                from,
                first,
                runs,
                tries: 0,
                due: Time::ZERO,
            });
        }
    }

    fn prepare(&mut self, probe: Probe, links: &[Interface]) -> Option<Run> {
        let link = links.iter().find(|link| link.index == probe.link)?;
        let source = source_address(link, probe.address);
        let ports = probe
            .ports
            .iter()
            .flat_map(|port| std::iter::repeat_n(*port, probe.per_port.into()));
        let syns = Vec::from_iter(ports.take(MAX_CONNECTIONS).filter_map(|port| {
            self.port = self.port.wrapping_add(1) | FIRST_PORT;
            Some(Segment {
                source: (source?, self.port).into(),
                destination: (probe.address, port).into(),
                sequence: u32::from(self.tag) << 16 | self.rng.random_range(0..0xffff_u32),
                acknowledgment: 0,
                flags: SYN,
            })
        }));
        let answers = match syns.len() {
            0 if !probe.ports.is_empty() => vec![Answer::Unknown],
            count => vec![Answer::Silent; count.max(1)],
        };
        let outcome = Outcome {
            answers,
            ..Outcome::default()
        };
        Some(Run {
            probe,
            mac: link.mac,
            source,
            syns,
            outcome,
        })
    }

    /// Abandons all probes, because their answers may have been missed.
    pub(super) fn clear(&mut self) {
        self.requests.clear();
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.requests.iter().map(|request| request.due).min()
    }

    /// The addresses that are being resolved, and the node that should answer for each.
    pub(super) fn resolving(&self) -> impl Iterator<Item = (IpAddr, MacAddress)> {
        let runs = self.requests.iter().flat_map(|request| &request.runs);
        runs.filter(|run| run.probe.ports.is_empty())
            .map(|run| (run.probe.address, run.probe.via))
    }

    /// Sends what is due, and returns the finished requests.
    pub(super) fn advance(&mut self, now: Time, ownership: &Ownership) -> Vec<(NodeName, Message)> {
        let is_over =
            |it: &mut Request| it.due <= now && (it.tries == TRIES || !it.runs.iter().any(Run::is_open));
        let finished = Vec::from_iter(self.requests.extract_if(.., is_over).map(|it| {
            let outcomes = it.runs.into_iter().map(|run| run.outcome).collect();
            (
                it.from,
                Message::Outcomes {
                    first: it.first,
                    outcomes,
                },
            )
        }));
        let mut asked = BTreeSet::new();
        for request in self.requests.iter_mut().filter(|request| request.due <= now) {
            for run in request.runs.iter_mut().filter(|run| run.is_open()) {
                let Probe {
                    link, address, via, ..
                } = run.probe;
                // Switches limit the rate of ARP packets.
                if run.probe.ports.is_empty()
                    && request.tries.is_multiple_of(2)
                    && asked.insert((link, address))
                {
                    let is_vip = ownership.cluster_state().claims.contains_key(&address)
                        && ownership.cluster_state().node_with_address(address).is_none();
                    self.resolutions
                        .push_back((link, run.resolution(is_vip && request.tries == 0)));
                }
                let open = run
                    .syns
                    .iter()
                    .zip(&run.outcome.answers)
                    .filter(|(_, it)| **it == Answer::Silent);
                if request.tries == 1 {
                    run.outcome.retried = open.clone().count() as u8;
                }
                self.segments
                    .extend(open.filter_map(|(syn, _)| Some((link, syn.frame(run.mac, via)?))));
            }
            (request.tries, request.due) = (request.tries + 1, now + INTERVAL);
        }
        finished
    }

    pub(super) fn handle_frame(&mut self, frame: &EthernetFrame<'_>, ownership: &Ownership) {
        if let Some(segment) = Segment::parse(frame) {
            for run in self.requests.iter_mut().flat_map(|request| &mut request.runs) {
                self.segments
                    .extend(run.handle_segment(frame.source, &segment, ownership));
            }
        } else if let Some((address, mac, may_be_proxy)) = parse_reply(frame) {
            let runs = self.requests.iter_mut().flat_map(|request| &mut request.runs);
            for run in runs.filter(|run| run.probe.address == address && run.probe.ports.is_empty()) {
                if ownership
                    .node_with_mac(mac)
                    .is_some_and(|it| Some(it) == ownership.node_with_mac(run.probe.via))
                {
                    run.outcome.answers.fill(Answer::Accepted);
                } else if !may_be_proxy {
                    run.outcome.other = Some(mac);
                }
            }
        }
    }
}

impl Run {
    fn is_open(&self) -> bool {
        self.outcome.answers.contains(&Answer::Silent)
    }

    /// Proxy ARP ignores a request from 0.0.0.0, so that shows who has the address. A hypervisor's IP filter may drop it.
    fn resolution(&self, is_anonymous: bool) -> Frame {
        match (self.probe.address, self.source.filter(|_| !is_anonymous)) {
            (IpAddr::V6(address), _) => ndp::resolution(self.mac, address),
            (IpAddr::V4(address), Some(IpAddr::V4(own))) => {
                arp::request((own, self.mac), (address, MacAddress::BROADCAST))
            }
            (IpAddr::V4(address), _) => arp::probe(self.mac, address),
        }
    }

    /// Records a connection's first answer, and returns the reset for a SYN-ACK.
    fn handle_segment(
        &mut self,
        from: MacAddress,
        segment: &Segment,
        ownership: &Ownership,
    ) -> Option<(IfIndex, Vec<u8>)> {
        let is_answer = |syn: &Segment| {
            (segment.source, segment.destination) == (syn.destination, syn.source)
                && segment.acknowledgment == syn.sequence + 1
        };
        let is_returned = |syn: &Segment| (segment.source, segment.sequence) == (syn.source, syn.sequence);
        let mut connections = self.syns.iter().zip(&mut self.outcome.answers);
        let (syn, answer) =
            connections.find(|(syn, it)| **it == Answer::Silent && (is_answer(syn) || is_returned(syn)))?;
        // A node that has no rule for a VIP routes the SYN on to the owner, which may be this node.
        let owner = ownership
            .owner_of(self.probe.address)
            .filter(|it| Some(*it) != ownership.node_with_mac(self.probe.via));
        if is_returned(syn) {
            // With direct server return, a pod on this node cannot answer this node's own address.
            if owner != Some(ownership.node()) || segment.destination != syn.destination {
                *answer = Answer::Unknown;
            }
            return None;
        }
        let is_accepted = segment.flags & (SYN | ACK | RST) == SYN | ACK;
        if (is_accepted || segment.flags & RST != 0)
            && owner.is_none_or(|it| Some(it) != ownership.node_with_mac(from))
        {
            *answer = if is_accepted {
                Answer::Accepted
            } else {
                Answer::Refused
            };
        }
        let reset = Segment {
            sequence: syn.sequence + 1,
            flags: RST,
            ..*syn
        };
        is_accepted.then_some((self.probe.link, reset.frame(self.mac, self.probe.via)?))
    }
}

/// A routable address of the link, preferably in the destination's subnet.
fn source_address(link: &Interface, destination: IpAddr) -> Option<IpAddr> {
    let usable = link.addresses.iter().filter(|own| match own.addr() {
        IpAddr::V4(_) => destination.is_ipv4(),
        IpAddr::V6(own) => destination.is_ipv6() && !own.is_unicast_link_local(),
    });
    Some(
        usable
            .min_by_key(|own| (!own.contains(&destination), own.prefix_len()))?
            .addr(),
    )
}

/// The addresses in a unicast ARP reply or neighbor advertisement, and whether proxy ARP may have sent it.
fn parse_reply(frame: &EthernetFrame<'_>) -> Option<(IpAddr, MacAddress, bool)> {
    if !frame.destination.is_unicast() {
        None
    } else if frame.ether_type == ETHER_TYPE_ARP {
        let reply = ArpPacket::parse(frame.payload)
            .ok()
            .filter(|it| it.operation == Operation::Reply)?;
        let is_anonymous = [Ipv4Addr::UNSPECIFIED, reply.sender_ip].contains(&reply.target_ip);
        Some((reply.sender_ip.into(), reply.sender_mac, !is_anonymous))
    } else if let NdpMessage::Advertisement(reply) = NdpMessage::parse(frame.payload).ok()? {
        Some((
            reply.target.into(),
            reply.target_mac.unwrap_or(frame.source),
            false,
        ))
    } else {
        None
    }
}
