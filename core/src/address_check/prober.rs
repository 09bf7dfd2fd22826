//! Runs the probes that a speaker requests for its address check, and reports their outcomes without judging them.
//!
//! A probe either resolves an address by ARP or NDP, or sends TCP SYNs for it to the MAC address of the node under test.
//! For example, n1 requests two connections to a VIP's port 80. This node sends both SYNs to n1, and gets one SYN-ACK,
//! which it answers with a reset. It repeats the other SYN four times, and then reports `[Accepted, Silent]`.
//!
//! The node under test, whose MAC address is `Probe::via`, need not own the VIP. A speaker also has other candidates tested
//! for comparison, and keeps testing its own node after a failure has moved the VIP away.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use pnet_packet::ip::IpNextHeaderProtocols;
use pnet_packet::ipv4::Ipv4Packet;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::rejection::rejected_segment;
use super::wire::{Answer, MAX_CONNECTIONS, Message, Outcome, PER_MESSAGE, PREFLIGHT_FLAG, Probe};
use super::{FIRST_PORT, sequence_tag};
use crate::k8s::node::NodeName;
use crate::net::interface::{IfIndex, Interface, MacAddress};
use crate::ownership::Ownership;
use crate::time::Time;
use crate::wire::Frame;
use crate::wire::ethernet::{ETHER_TYPE_IPV4, EthernetFrame};
use crate::wire::neighbor::{self, Reply};
use crate::wire::tcp::{ACK, RST, SYN, Segment};

/// How many times a SYN is sent before its connection counts as unanswered. Random loss rarely drops all five copies.
pub(super) const MAX_TRIES: u8 = 5;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The most requests that run at once. A further request is dropped, and its sender then asks another peer.
const MAX_REQUESTS: usize = 64;

#[derive(Debug)]
pub(super) struct Prober {
    rng: StdRng,
    /// The upper 16 bits of every TCP sequence number, by which the socket's filter recognizes answers.
    tag: u16,
    last_source_port: u16,
    requests: Vec<Request>,
    /// The ARP and NDP frames to send.
    pub(super) resolutions: VecDeque<(IfIndex, Frame)>,
    /// The TCP frames to send.
    pub(super) segments: VecDeque<(IfIndex, Vec<u8>)>,
}

/// The probes of one message, which are retransmitted and reported together.
#[derive(Debug)]
struct Request {
    from: NodeName,
    /// The requester's number for the first probe.
    first: u32,
    runs: Vec<Run>,
    /// How many transmissions have been due so far.
    tries: u8,
    /// When to transmit next, or to report the outcomes. A new request is due at once.
    due: Time,
}

/// One running probe.
#[derive(Debug)]
struct Run {
    probe: Probe,
    source_mac: MacAddress,
    /// `None` if the link has no usable address in the destination's IP family.
    source_ip: Option<IpAddr>,
    /// One SYN per connection, in the order of the outcome's answers.
    syns: Vec<Segment>,
    /// The answers so far. Each is `Silent` until a reply arrives, or `Unknown` if this node cannot find it out.
    outcome: Outcome,
    /// What a rejection by ICMP counts as. A preflight must tell it from direct server return, which is `Unknown`.
    on_rejection: Answer,
    /// The node through which an earlier probe of the same request goes to the same ports. This probe is its control.
    compared_with: Option<MacAddress>,
    /// Whether the tested node has routed a SYN back to this node, the VIP's owner, instead of choosing a pod.
    was_routed_back: bool,
}

impl Prober {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        Self {
            last_source_port: rng.random(),
            rng,
            tag: sequence_tag(seed),
            requests: Vec::new(),
            resolutions: VecDeque::new(),
            segments: VecDeque::new(),
        }
    }

    /// Accepts a request, unless it names an unknown link or too many requests are running.
    pub(super) fn start(&mut self, from: &NodeName, first: u32, probes: Vec<Probe>, links: &[Interface]) {
        let mut runs = Vec::<Run>::new();
        for probe in probes.into_iter().take(PER_MESSAGE) {
            let Some(link) = links.iter().find(|link| link.index == probe.link) else {
                return;
            };
            let test = runs
                .iter()
                .find(|run| run.probe.address == probe.address && run.probe.ports == probe.ports);
            let compared_with = test.map(|test| test.probe.via);
            runs.push(self.prepare(probe, link, compared_with));
        }
        if first & PREFLIGHT_FLAG != 0 {
            for run in &mut runs {
                run.on_rejection = Answer::Refused;
            }
        }
        if self.requests.len() < MAX_REQUESTS {
            self.requests.push(Request {
                from: from.clone(),
                first,
                runs,
                tries: 0,
                due: Time::ZERO,
            });
        }
    }

    /// Builds a probe's SYNs, `per_port` for each of its ports, and its initial outcome.
    fn prepare(&mut self, probe: Probe, link: &Interface, compared_with: Option<MacAddress>) -> Run {
        let source_ip = source_address(link, probe.address);
        let ports = probe
            .ports
            .iter()
            .flat_map(|port| std::iter::repeat_n(*port, probe.per_port.into()));
        let mut syns = Vec::new();
        for port in ports.take(MAX_CONNECTIONS) {
            // The source ports wrap around from 0xffff to `FIRST_PORT`.
            self.last_source_port = self.last_source_port.wrapping_add(1) | FIRST_PORT;
            let Some(source_ip) = source_ip else {
                continue;
            };
            syns.push(Segment {
                source: (source_ip, self.last_source_port).into(),
                destination: (probe.address, port).into(),
                sequence: u32::from(self.tag) << 16 | self.rng.random_range(0..0xffff_u32),
                acknowledgment: 0,
                flags: SYN,
            });
        }
        let answers = if probe.is_resolution() {
            vec![Answer::Silent]
        } else if syns.is_empty() {
            vec![Answer::Unknown]
        } else {
            vec![Answer::Silent; syns.len()]
        };
        let outcome = Outcome {
            answers,
            ..Outcome::default()
        };
        Run {
            probe,
            source_mac: link.mac,
            source_ip,
            syns,
            outcome,
            on_rejection: Answer::Unknown,
            compared_with,
            was_routed_back: false,
        }
    }

    /// Abandons all probes, because their answers may have been missed.
    pub(super) fn clear(&mut self) {
        self.requests.clear();
    }

    /// Abandons the requests that still await an answer. Their senders then ask another peer.
    pub(super) fn abandon_unanswered(&mut self) {
        self.requests
            .retain(|request| !request.runs.iter().any(Run::awaits_answer));
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.requests.iter().map(|request| request.due).min()
    }

    /// The addresses that are being resolved, and the node that should answer for each.
    pub(super) fn resolving(&self) -> impl Iterator<Item = (IpAddr, MacAddress)> {
        let runs = self.requests.iter().flat_map(|request| &request.runs);
        runs.filter(|run| run.probe.is_resolution())
            .map(|run| (run.probe.address, run.probe.via))
    }

    /// Queues the frames that are due, and returns the replies to the requests that have finished.
    pub(super) fn advance(&mut self, now: Time, ownership: &Ownership) -> Vec<(NodeName, Message)> {
        let finished = self.requests.extract_if(.., |request| request.is_finished(now));
        let replies = finished.map(Request::into_reply).collect();
        self.transmit(now, ownership);
        replies
    }

    fn transmit(&mut self, now: Time, ownership: &Ownership) {
        let mut already_asked = BTreeSet::new();
        for request in self.requests.iter_mut().filter(|request| request.due <= now) {
            for run in request.runs.iter_mut().filter(|run| run.awaits_answer()) {
                let link = run.probe.link;
                if run.probe.is_resolution() {
                    // Switches limit the rate of ARP, so skip every other try, and ask for each address only once.
                    if request.tries.is_multiple_of(2) && already_asked.insert((link, run.probe.address)) {
                        self.resolutions
                            .push_back((link, run.resolution(request.tries, ownership)));
                    }
                    continue;
                }
                if request.tries == 1 {
                    // This is the first retransmission. Count the connections that need it.
                    run.outcome.retried = run.unanswered_syns().count() as u8;
                }
                for syn in run.unanswered_syns() {
                    self.segments.extend(run.outgoing(syn));
                }
            }
            request.tries += 1;
            request.due = now + RETRY_INTERVAL;
        }
    }

    /// Handles a frame that may answer a probe.
    pub(super) fn handle_frame(&mut self, frame: &EthernetFrame<'_>, ownership: &Ownership) {
        let runs = self.requests.iter_mut().flat_map(|request| &mut request.runs);
        if let Some(segment) = Segment::parse(frame) {
            for run in runs {
                if let Some(reset) = run.handle_segment(frame.source, &segment, ownership) {
                    self.segments.extend(run.outgoing(&reset));
                }
            }
        } else if let Some(wrapped) = segment_in_ipip(frame) {
            for run in runs {
                run.note_direct_return(|syn| is_copy_of(&wrapped, syn));
            }
        } else if let Some(rejected) = rejected_segment(frame) {
            for run in runs {
                run.handle_rejection(&rejected);
            }
        } else if frame.destination.is_unicast()
            && let Some(reply) = Reply::parse_payload(frame)
        {
            for run in runs {
                run.handle_reply(reply, ownership);
            }
        }
    }
}

impl Request {
    fn is_finished(&self, now: Time) -> bool {
        if now < self.due {
            return false;
        }
        self.tries == MAX_TRIES || !self.runs.iter().any(Run::awaits_answer)
    }

    fn into_reply(self) -> (NodeName, Message) {
        let reply = Message::Outcomes {
            first: self.first,
            outcomes: self.runs.into_iter().map(|run| run.outcome).collect(),
        };
        (self.from, reply)
    }
}

impl Run {
    fn awaits_answer(&self) -> bool {
        self.outcome.answers.contains(&Answer::Silent)
    }

    fn unanswered_syns(&self) -> impl Iterator<Item = &Segment> {
        let connections = self.syns.iter().zip(&self.outcome.answers);
        connections
            .filter(|(_, answer)| **answer == Answer::Silent)
            .map(|(syn, _)| syn)
    }

    /// Wraps a segment in a frame for the node under test, and names the link to send it on.
    fn outgoing(&self, segment: &Segment) -> Option<(IfIndex, Vec<u8>)> {
        let frame = segment.frame(self.source_mac, self.probe.via)?;
        Some((self.probe.link, frame))
    }

    /// The ARP or NDP request to send after `tries` earlier transmissions.
    ///
    /// The first ARP request for a VIP comes from 0.0.0.0. Proxy ARP ignores it, so any reply is from a host that really
    /// has the address. Later requests come from this node's address, because a hypervisor's IP filter may drop the first.
    fn resolution(&self, tries: u8, ownership: &Ownership) -> Frame {
        let target = self.probe.address;
        let cluster = ownership.cluster_state();
        let is_vip = cluster.claims.contains_key(&target) && cluster.node_with_address(target).is_none();
        let sender_ip = if is_vip && tries == 0 {
            None
        } else {
            self.source_ip
        };
        let request = neighbor::Request {
            sender_mac: self.source_mac,
            sender_ip,
            target,
            unicast_to: None,
        };
        request.frame()
    }

    /// Records an ARP or NDP reply. The probe passes if the reply names any interface of the node under test.
    fn handle_reply(&mut self, reply: Reply, ownership: &Ownership) {
        if !self.probe.is_resolution() || self.probe.address != reply.address {
            return;
        }
        let replying_node = ownership.node_with_mac(reply.advertised_mac);
        if replying_node.is_some() && replying_node == ownership.node_with_mac(self.probe.via) {
            self.outcome.answers.fill(Answer::Accepted);
        } else if !reply.may_be_proxy_arp {
            // Another host uses the address. A router that answers by proxy ARP would not be such a conflict.
            self.outcome.other = Some(reply.advertised_mac);
        }
    }

    /// Stops repeating a SYN that a firewall has rejected, because a rate limit such as ufw's counts every copy. The
    /// sample of several pods goes on, since each copy may select another pod.
    fn handle_rejection(&mut self, rejected: &Segment) {
        if self.probe.per_port > 1 {
            return;
        }
        for (syn, answer) in self.syns.iter().zip(&mut self.outcome.answers) {
            if *answer == Answer::Silent && is_copy_of(rejected, syn) {
                *answer = self.on_rejection;
            }
        }
    }

    /// Gives up on a connection for which the tested node has chosen a pod on this node, and kept the SYN's source address
    /// (direct server return). That source is this node's own address, so no reply will arrive over the LAN even if all is well.
    fn note_direct_return(&mut self, is_connection: impl Fn(&Segment) -> bool) {
        for (syn, answer) in self.syns.iter().zip(&mut self.outcome.answers) {
            if *answer == Answer::Silent && is_connection(syn) {
                *answer = Answer::Unknown;
            }
        }
    }

    /// Whether a segment comes straight from a pod of the VIP on this node, before its source is translated back.
    fn is_from_local_pod(&self, from: MacAddress, segment: &Segment, ownership: &Ownership) -> bool {
        let source = segment.source.ip();
        if source == self.probe.address || ownership.node_with_mac(from).is_some() {
            return false;
        }
        let Some(target) = ownership.pods().target(self.probe.address) else {
            return false;
        };
        // The target lists only one pod per node.
        let mut local = target.pods.iter().filter(|pod| pod.node == *ownership.node());
        local.any(|pod| pod.address == source || pod.has_neighbors)
    }

    /// Records a connection's first answer. Returns the reset to send if the segment is a SYN-ACK.
    ///
    /// The segment is either a reply to one of this probe's SYNs, or that SYN itself, forwarded back to this node. If the
    /// SYN came back in a form that the socket does not pass, such as Geneve, the local pod's reply shows that instead.
    ///
    /// A tested node whose service proxy has no rule for the VIP acts as a plain router, and passes the SYN to the VIP's
    /// owner. The owner may accept the connection, but the tested node has failed, so the answer must stay `Silent`.
    /// If the owner is this node, that detour shows as the SYN returning with the VIP still as its destination. If the
    /// owner is a third node, it shows as a reply from that node's MAC address.
    fn handle_segment(
        &mut self,
        from: MacAddress,
        segment: &Segment,
        ownership: &Ownership,
    ) -> Option<Segment> {
        if self.is_from_local_pod(from, segment, ownership) {
            if !self.was_routed_back {
                self.note_direct_return(|syn| acknowledges(segment, syn));
            }
            return None;
        }
        let connections = self.syns.iter().zip(&mut self.outcome.answers);
        let mut unanswered = connections.filter(|(_, answer)| **answer == Answer::Silent);
        let (syn, answer) =
            unanswered.find(|(syn, _)| is_answer_to(segment, syn) || is_copy_of(segment, syn))?;

        let tested_node = ownership.node_with_mac(self.probe.via);
        // The VIP's owner, unless that is the tested node.
        let other_owner = ownership
            .owner_of(self.probe.address)
            .filter(|owner| Some(*owner) != tested_node);

        if is_copy_of(segment, syn) {
            let was_routed_to_owner =
                other_owner == Some(ownership.node()) && segment.destination == syn.destination;
            if was_routed_to_owner {
                self.was_routed_back = true;
            } else {
                self.note_direct_return(|syn| is_copy_of(segment, syn));
            }
            return None;
        }

        let is_syn_ack = segment.flags & (SYN | ACK | RST) == SYN | ACK;
        let is_from_other_owner = other_owner.is_some() && other_owner == ownership.node_with_mac(from);
        // With direct server return, the owner's pod also answers the SYNs that another node has forwarded properly. In
        // the control for the owner's own test, the reply can count: a detour through the owner would fail like the test.
        let is_control_for_owner = self
            .compared_with
            .is_some_and(|via| ownership.node_with_mac(via) == other_owner);
        if !is_from_other_owner || is_control_for_owner {
            if is_syn_ack {
                *answer = Answer::Accepted;
            } else if segment.flags & RST != 0 {
                *answer = Answer::Refused;
            }
        }
        if !is_syn_ack {
            return None;
        }
        // Close the half-open connection, whichever node accepted it.
        Some(Segment {
            sequence: syn.sequence + 1,
            flags: RST,
            ..*syn
        })
    }
}

fn is_answer_to(segment: &Segment, syn: &Segment) -> bool {
    segment.source == syn.destination && acknowledges(segment, syn)
}

fn acknowledges(segment: &Segment, syn: &Segment) -> bool {
    segment.destination == syn.source && segment.acknowledgment == syn.sequence + 1
}

/// The TCP segment in an IPv4 packet that is wrapped in another (RFC 2003). Linux may drop the inner packet for its local
/// source address, so that no pod replies.
fn segment_in_ipip(frame: &EthernetFrame<'_>) -> Option<Segment> {
    let outer = Ipv4Packet::new(frame.payload)?;
    if frame.ether_type != ETHER_TYPE_IPV4 || outer.get_next_level_protocol() != IpNextHeaderProtocols::Ipv4 {
        return None;
    }
    let header_length = usize::from(outer.get_header_length()) * 4;
    Segment::parse(&EthernetFrame {
        payload: frame.payload.get(header_length..)?,
        ..*frame
    })
}

/// Whether a received segment is this node's own SYN, possibly with a translated destination.
fn is_copy_of(segment: &Segment, syn: &Segment) -> bool {
    segment.source == syn.source && segment.sequence == syn.sequence
}

/// A routable address of the link, preferably in the destination's subnet, and then with the shortest prefix.
fn source_address(link: &Interface, destination: IpAddr) -> Option<IpAddr> {
    let usable = link.addresses.iter().filter(|own| match own.addr() {
        IpAddr::V4(_) => destination.is_ipv4(),
        IpAddr::V6(own) => destination.is_ipv6() && !own.is_unicast_link_local(),
    });
    let in_subnet = usable.clone().filter(|own| own.contains(&destination));
    let best = in_subnet
        .min_by_key(|own| own.prefix_len())
        .or_else(|| usable.min_by_key(|own| own.prefix_len()))?;
    Some(best.addr())
}
