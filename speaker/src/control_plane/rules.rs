//! Builds the nftables rules with which this node treats packets for a control plane VIP.
//!
//! The VIP is translated to the node's own address rather than added to an interface. The kernel then never answers
//! ARP for it, and neither the kubelet nor the CNI can mistake it for the node's own address.
//!
//! Besides that DNAT, the rules relay. After the VIP moves from n1 to n2, existing connections still end on n1, but
//! their segments arrive at n2. n2's conntrack does not know them, so n2 copies them to n1. Once n2 stops relaying, it
//! resets those connections.
//!
//! The rules also *admit*. Some firewalls, such as firewalld, accept every connection with DNAT, which would expose all
//! the node's ports. The rules therefore rewrite the destination of a client's first packet without DNAT, so that the
//! firewall filters it as usual. If the packet passes, they record the client and port, and drop the packet. Its
//! retransmission then gets DNAT.
//!
//! A [`Program`] is one rule under construction. Each helper appends a match or an action, so
//! `discard(mid_stream(self.to_vip()))` drops the VIP's TCP segments other than SYNs.
//!
//! Every node has rules. For example, a client's SYN to port 6443 of the VIP is translated to the node's address, on
//! the owner and on a healthy non-owner alike. An ACK of an unknown connection is dropped by a non-owner, and relayed
//! or reset by the owner.
//!
//! [Glossary](ferrolb_core::glossary): relay.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ferrolb_runtime::netfilter::program::{
    ACK, ADD, FIN, Forwarding, PSH, Program, RST, STATE_INVALID, STATE_NEW, SYN, TCP, UPDATE,
};
use ferrolb_runtime::netfilter::{Family, Field, expression, numbers, octets, register};
use netlink_packet_core::{DefaultNla, Emitable as _, NLA_F_NESTED};
use netlink_packet_netfilter::nftables::Operator::{Equal, LessThanEqual, NotEqual};
use netlink_packet_netfilter::nftables::{DataAttribute, Verdict, VerdictAttribute};

use super::links::Link;
use super::policy::{Phase, Relay};

/// The TTL that marks a relayed segment, so that it is not relayed again. A client can set this TTL too, so it must
/// never grant access.
const RELAYED_TTL: u8 = 2;
const DEFAULT_TTL: u8 = 64;

/// `IPS_SEEN_REPLY` and `IPS_DST_NAT`.
const STATUS_SEEN_REPLY: u32 = 1 << 1;
const STATUS_DNAT: u32 = 1 << 5;

/// `IP_CT_DIR_ORIGINAL`: from the client to the server.
const ORIGINAL_DIRECTION: &[u8] = &[0];

const PROTOCOLS_WITH_PORTS: [u8; 3] = [TCP, libc::IPPROTO_UDP as u8, libc::IPPROTO_SCTP as u8];

/// The clients and ports that the firewall has admitted.
pub(super) const ADMITTED: Set = Set::new(
    "admitted",
    &[Field::Source, Field::Protocol, Field::DestinationPort],
);

/// [`ADMITTED`] with the key for ICMP, whose type and code are where other protocols have the source port.
const ADMITTED_ICMP: Set = Set::new(
    ADMITTED.name,
    &[Field::Source, Field::Protocol, Field::SourcePort],
);

/// The connections that wait for the previous owner, with the sequence number that resets each.
pub(super) const WAITING: Set = Set::new(
    "waiting",
    &[
        Field::Source,
        Field::SourcePort,
        Field::DestinationPort,
        Field::TCP_ACKNOWLEDGMENT,
    ],
);

/// The data segments that were relayed to a healthy node.
pub(super) const RELAYED: Set = Set::new("relayed", SEGMENT);
/// The segments that were added to [`RELAYED`] in the last few seconds.
pub(super) const JUST_RELAYED: Set = Set::new("just-relayed", SEGMENT);
const SEGMENT: &[Field] = &[Field::Source, Field::SourcePort, Field::TCP_SEQUENCE];

/// A token bucket per client, so that none can fill the sets above.
pub(super) const ADMISSION_QUOTAS: Set = Set::new("admission-quotas", &[Field::Source]);
pub(super) const SEGMENT_QUOTAS: Set = Set::new("segment-quotas", &[Field::Source]);
const RECORDS_PER_MINUTE: u32 = 2_048;

/// An nftables set that rules add to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Set {
    pub(super) name: &'static str,
    pub(super) key: &'static [Field],
}

impl Set {
    const fn new(name: &'static str, key: &'static [Field]) -> Self {
        Self { name, key }
    }
}

pub(super) type Rule = (Chain, Program);

/// The base chains, by the packets that they handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Chain {
    /// Segments of connections that conntrack does not know.
    Unknown,
    /// The first packet of a connection from the LAN or a pod.
    Prerouting,
    /// The first packet of a connection from this node.
    Output,
    /// Packets that the node's firewall has accepted.
    Admit,
    /// Packets of this node, after translation.
    Local,
    /// Packets of this node's pods that were not translated.
    Forward,
    /// Packets that leave the node, after source NAT.
    Postrouting,
}

/// A kind of traffic that the VIP serves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    ApiServer,
    Host,
    Icmp,
}

/// The ports of a VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ports {
    pub(super) api_server: u16,
    /// Further ports that lead to the API server.
    pub(super) endpoints: Vec<u16>,
    /// The node's other ports that are served; all if empty.
    pub(super) host: Vec<u16>,
}

/// The state of one VIP on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) vip: IpAddr,
    /// The interfaces on the VIP's LAN, and this node's address there.
    pub(super) link: Link,
    pub(super) ports: Ports,
    pub(super) is_owner: bool,
    /// `Serving` is normal operation. `Holding` drops new connections from the LAN before a planned move. `Failing`
    /// and `Evicting` mean that the local API server is unhealthy, and with `Evicting` a non-owner resets its
    /// connections.
    pub(super) phase: Phase,
    /// Ports on which another program listens on the VIP itself.
    pub(super) unmapped: BTreeSet<u16>,
    /// Set if the node's firewall accepts every translated connection. The value is a hash of its rules, and reveals an
    /// edit, after which it may accept different clients.
    pub(super) firewall: Option<u64>,
    /// Set while the owner relays. The relay is *in doubt* while the previous owner may not come back.
    pub(super) relay: Option<Relay>,
}

impl Ports {
    pub(super) fn of_api_server(&self) -> impl Iterator<Item = u16> {
        self.endpoints.iter().copied().chain([self.api_server])
    }
}

impl Delivery {
    /// All rules for this state. `forwarding` is how the kernel can copy a packet to another node, if at all.
    pub(super) fn rules(&self, forwarding: Option<Forwarding>) -> Vec<Rule> {
        // `has_vip` means that another program has added the VIP to an interface.
        let mut rules = if self.link.has_vip {
            self.exempt_bound_sockets()
        } else {
            self.established(forwarding)
        };
        rules.extend(self.incoming().into_iter().map(|rule| (Chain::Prerouting, rule)));
        if self.is_owner {
            // This node's own connections may use every port, which the empty list of host ports stands for.
            let own = self.targets(&self.to_vip(), &[]).into_iter();
            rules.extend(own.map(|(rule, target)| (Chain::Output, self.translate(rule, target))));
        }
        if self.firewall.is_some() {
            rules.extend(self.admit().map(|rule| (Chain::Admit, rule)));
        }
        if self.phase == Phase::Evicting && !self.is_owner {
            rules.push((Chain::Admit, self.evict()));
        }
        if matches!(self.phase, Phase::Serving | Phase::Holding) {
            let ports = self.ports.of_api_server();
            rules.extend(ports.map(|port| (Chain::Postrouting, self.hide_refusals(port))));
        }
        rules
    }

    /// While kube-vip or keepalived has the VIP on an interface, the sockets that are bound to it keep their traffic.
    fn exempt_bound_sockets(&self) -> Vec<Rule> {
        let listeners = self
            .unmapped
            .iter()
            .map(|port| to_port(self.to_vip().protocol(TCP), *port));
        let spared = listeners.chain([mid_stream(self.to_vip())]).map(accept);
        spared
            .flat_map(|rule| [(Chain::Prerouting, rule.clone()), (Chain::Output, rule)])
            .collect()
    }

    /// Handles the connections that another node has accepted. A segment that these rules let pass is translated,
    /// and the kernel resets its connection.
    fn established(&self, forwarding: Option<Forwarding>) -> Vec<Rule> {
        // A segment that was relayed here and is unknown here too has nowhere else to go. Let the kernel reset it.
        let mut rules = vec![(Chain::Unknown, accept(relayed(self.to_vip())))];
        if !self.is_owner {
            // Drop instead of resetting: in a move to this node, segments can arrive before the owner's rules are in
            // place.
            rules.extend(self.on_lan().map(|rule| (Chain::Unknown, discard(unknown(rule)))));
        } else if let Some(relay) = self.relay {
            rules.extend(self.relay_connections(relay, forwarding));
        } else {
            rules.extend(self.reset_own_connections());
        }
        rules
    }

    /// Matches the connections that this node and its pods opened before it became the owner. Those went to another
    /// node untranslated, so their destination is still the VIP. Later connections are translated to this node's
    /// address.
    fn own_connections(&self) -> Program {
        self.to_vip()
            .protocol(TCP)
            .equals(Field::ConntrackDirection, ORIGINAL_DIRECTION)
    }

    fn reset_own_connections(&self) -> Vec<Rule> {
        // An unanswered SYN is only dropped. Its retransmission is translated, once its conntrack entry has been
        // deleted.
        let syns = self.own_connections().tcp_flags(SYN).compare(Equal, &[SYN]);
        let unanswered_syns = without_status(syns, STATUS_SEEN_REPLY);
        let mut rules = Vec::new();
        for rule in [discard(unanswered_syns), self.own_connections().reset()] {
            rules.push((Chain::Forward, rule.clone()));
            rules.push((Chain::Local, rule));
        }
        rules
    }

    /// Passes the segments of unknown connections on to the previous owner.
    fn relay_connections(&self, relay: Relay, forwarding: Option<Forwarding>) -> Vec<Rule> {
        let segments = unknown(self.to_vip());
        // Conntrack marks the FIN or RST of an unknown connection as invalid rather than new.
        let closing = self
            .to_vip()
            .has_bit(Field::ConntrackState, STATE_INVALID)
            .tcp_flags(FIN | RST)
            .compare(NotEqual, &[0]);

        let mut rules = Vec::new();
        if !relay.is_in_doubt {
            // The previous owner is healthy, so lasting retransmissions mean that the relay does not reach it.
            rules.extend(stop_relaying_retransmissions(segments.clone()).map(|rule| (Chain::Unknown, rule)));
        }
        if let Some(rule) = relay.record(segments.clone()) {
            rules.push((Chain::Unknown, rule));
        }
        for packets in [segments, closing] {
            rules.push((Chain::Unknown, discard(relay.copy(packets, forwarding))));
        }
        for rule in relay.relay_own_segments(self.own_connections(), forwarding) {
            rules.push((Chain::Postrouting, rule));
        }
        rules
    }

    /// Translates or drops the new connections from the LAN and from pods.
    ///
    /// A healthy non-owner also delivers what arrives from the LAN. That serves clients with a stale ARP entry. It also
    /// means that the rules are already in place when the node takes the VIP and announces it. A non-owner's own
    /// traffic and that of its pods go to the owner.
    fn incoming(&self) -> Vec<Program> {
        let mut rules = Vec::new();
        if self.phase == Phase::Holding {
            rules.extend(self.on_lan().map(discard));
        }
        let delivered = if self.is_owner {
            vec![self.to_vip()]
        } else if self.phase == Phase::Serving {
            self.on_lan().collect()
        } else {
            Vec::new()
        };
        for packets in delivered {
            for (rule, target) in self.targets(&packets, &self.ports.host) {
                match self.firewall {
                    Some(_) => rules.extend(self.ask_firewall(rule, target)),
                    None => rules.push(self.translate(rule, target)),
                }
            }
            // Drop the packets for ports that the VIP does not serve.
            rules.push(discard(packets));
        }
        rules
    }

    /// Splits `packets` into one match per kind of served traffic. The first match applies. An empty `host_ports` serves
    /// all ports.
    fn targets(&self, packets: &Program, host_ports: &[u16]) -> Vec<(Program, Target)> {
        let of = |protocol| packets.clone().protocol(protocol);
        let api = self.ports.of_api_server();
        let mut targets = Vec::from_iter(api.map(|port| (to_port(of(TCP), port), Target::ApiServer)));
        targets.push((of(self.icmp()), Target::Icmp));
        // Only protocols with ports can be limited to `host_ports`. For any other protocol, conntrack has one entry
        // for all of a client's packets.
        for port in host_ports {
            targets.extend(PROTOCOLS_WITH_PORTS.map(|protocol| (to_port(of(protocol), *port), Target::Host)));
        }
        if host_ports.is_empty() {
            targets.push((packets.clone(), Target::Host));
        }
        targets
    }

    fn translate(&self, rule: Program, target: Target) -> Program {
        let node = self.link.node_address;
        match target {
            // The argument of `dnat` says whether to translate the port too.
            Target::ApiServer => rule
                .endpoint(SocketAddr::new(node, self.ports.api_server))
                .dnat(true),
            Target::Host | Target::Icmp => rule.constant(0, &octets(node)).dnat(false),
        }
    }

    /// Shows the firewall a client's first packet as if it were sent to the node: rewritten, but not marked as
    /// translated. If the firewall accepts it, [`Self::admit`] lets the retransmission through.
    fn ask_firewall(&self, packets: Program, target: Target) -> [Program; 2] {
        let set = if target == Target::Icmp {
            ADMITTED_ICMP
        } else {
            ADMITTED
        };
        [
            self.translate(in_set(packets.clone(), set), target),
            accept(with_destination(packets, self.link.node_address)),
        ]
    }

    /// Adds the packets from [`Self::ask_firewall`] that the firewall has accepted to [`ADMITTED`], and drops them.
    fn admit(&self) -> [Program; 4] {
        let rule = self.packets(Field::Destination, self.link.node_address);
        let rule = rule
            .equals(Field::OriginalDestination, &octets(self.vip))
            .equals(Field::ConntrackDirection, ORIGINAL_DIRECTION);
        let shown = without_status(rule, STATUS_DNAT);
        let record = |operator, set| {
            let rule = shown
                .clone()
                .load(&[Field::Protocol])
                .compare(operator, &[self.icmp()]);
            add(within_quota(rule, ADMISSION_QUOTAS), set)
        };
        [
            // Only a SYN can admit a TCP client, because a firewall may filter nothing else. Any other segment belongs
            // to a connection that this node does not have, so reset it from the VIP.
            with_destination(mid_stream(shown.clone()), self.vip).reset(),
            // One rule records ICMP, and one all other protocols.
            record(Equal, ADMITTED_ICMP),
            record(NotEqual, ADMITTED),
            // The drop is a rule of its own, because a rule ends early if it cannot add its record.
            discard(shown),
        ]
    }

    /// Resets the API connections that conntrack still translates to this node. The new owner resets the connections of
    /// other hosts, but never sees the connections of this node and its pods.
    fn evict(&self) -> Program {
        let rule = mid_stream(self.packets(Field::Destination, self.link.node_address));
        to_port(rule, self.ports.api_server)
            .equals(Field::OriginalDestination, &octets(self.vip))
            .reset()
    }

    /// Drops the resets by which the kernel refuses connections to this port. An API server that stops closes its port
    /// before the health check notices. A reset would fail the client at once. Without it, the client retransmits its
    /// SYN, and reaches the next owner.
    fn hide_refusals(&self, port: u16) -> Program {
        let rule = self.packets(Field::Source, self.vip).protocol(TCP);
        let rule = rule
            .equals(Field::SourcePort, &port.to_be_bytes())
            .equals(Field::TCP_FLAGS, &[RST | ACK]);
        // Only the reset of a segment without ACK has sequence number 0 (RFC 9293 section 3.10.7.1).
        discard(rule.equals(Field::TCP_SEQUENCE, &[0; 4]))
    }

    /// Matches the VIP's packets from the LAN, with one rule per interface.
    fn on_lan(&self) -> impl Iterator<Item = Program> {
        let interfaces = self.link.interfaces.iter();
        interfaces.map(|index| self.to_vip().equals(Field::Interface, &index.0.to_ne_bytes()))
    }

    fn to_vip(&self) -> Program {
        self.packets(Field::Destination, self.vip)
    }

    fn packets(&self, field: Field, address: IpAddr) -> Program {
        Program::new(Family::of(self.vip)).equals(field, &octets(address))
    }

    const fn icmp(&self) -> u8 {
        (if self.vip.is_ipv4() {
            libc::IPPROTO_ICMP
        } else {
            libc::IPPROTO_ICMPV6
        }) as u8
    }
}

impl Relay {
    /// Records the connections that need a reset if the previous owner does not come back.
    fn record(self, segments: Program) -> Option<Program> {
        if !self.is_in_doubt {
            return None;
        }
        let acknowledgments = segments.tcp_flags(ACK).compare(Equal, &[ACK]);
        let new = not_in_set(acknowledgments, WAITING);
        Some(add(within_quota(new, SEGMENT_QUOTAS), WAITING))
    }

    /// Relays the segments that this node and its pods send to the VIP.
    ///
    /// The VIP is on no interface, so the kernel would send these segments to the MAC address that it last resolved for
    /// the VIP. That node may route them back. They would loop, and an ICMPv6 redirect would then tell the pod that the
    /// VIP is on its own link.
    fn relay_own_segments(
        self,
        segments: Program,
        forwarding: Option<Forwarding>,
    ) -> impl Iterator<Item = Program> {
        // A pod's segments have an input interface, and the node's own have none.
        let routed = segments
            .clone()
            .load(&[Field::Interface])
            .compare(NotEqual, &[0; 4]);
        self.record(segments.clone()).into_iter().chain([
            // A segment that was relayed once has come back. Drop it to end the loop.
            discard(relayed(routed.clone())),
            discard(self.copy(routed, forwarding)),
            // The node's own segments are not dropped: TCP would take them for unsent, and ignore their
            // acknowledgments. The original gets its TTL back, because a non-owner resets relayed segments.
            with_ttl(self.copy(segments, forwarding), DEFAULT_TTL),
        ])
    }

    /// Sends a copy with [`RELAYED_TTL`] to the previous owner, if its address is known and the kernel can.
    fn copy(self, rule: Program, forwarding: Option<Forwarding>) -> Program {
        match self.to.zip(forwarding) {
            Some((to, how)) => with_ttl(rule, RELAYED_TTL).copy_to(to, how),
            None => rule,
        }
    }
}

/// Stops relaying a segment that the client keeps retransmitting.
///
/// A client that retransmits for seconds does not reach the previous owner, as behind a hypervisor's IP filter. Its
/// segment then goes to this node's kernel, which resets the connection.
fn stop_relaying_retransmissions(segments: Program) -> [Program; 2] {
    let data = segments.tcp_flags(PSH).compare(Equal, &[PSH]);
    let known = in_set(data.clone(), RELAYED);
    let new = not_in_set(data, RELAYED);
    [
        // A new segment enters both sets, and expires from `JUST_RELAYED` first. One that is only in `RELAYED` was
        // therefore first relayed seconds ago.
        accept(not_in_set(known, JUST_RELAYED)),
        add(add(within_quota(new, SEGMENT_QUOTAS), JUST_RELAYED), RELAYED),
    ]
}

/// Matches segments of established connections that this node's conntrack has not seen before.
fn unknown(rule: Program) -> Program {
    mid_stream(rule).has_bit(Field::ConntrackState, STATE_NEW)
}

/// Matches packets that an owner has already relayed.
fn relayed(rule: Program) -> Program {
    rule.load(&[Field::Ttl]).compare(LessThanEqual, &[RELAYED_TTL])
}

/// Matches TCP segments without SYN.
fn mid_stream(rule: Program) -> Program {
    rule.tcp_flags(SYN).compare(Equal, &[0])
}

fn without_status(rule: Program, bit: u32) -> Program {
    rule.masked(Field::ConntrackStatus, &bit.to_ne_bytes())
        .compare(Equal, &[0; 4])
}

fn with_ttl(rule: Program, ttl: u8) -> Program {
    rule.constant(0, &[ttl]).store(Field::Ttl, Vec::new())
}

fn with_destination(rule: Program, address: IpAddr) -> Program {
    rule.constant(0, &octets(address))
        .store_address(Field::Destination)
}

fn to_port(rule: Program, port: u16) -> Program {
    rule.equals(Field::DestinationPort, &port.to_be_bytes())
}

fn in_set(rule: Program, set: Set) -> Program {
    rule.load(set.key).is_in(set.name, true)
}

fn not_in_set(rule: Program, set: Set) -> Program {
    rule.load(set.key).is_in(set.name, false)
}

fn add(rule: Program, set: Set) -> Program {
    rule.load(set.key).change(set.name, ADD, None)
}

/// Matches while the client has tokens left: `update @name { key limit rate N/minute burst N packets }`.
fn within_quota(rule: Program, quotas: Set) -> Program {
    let Set { name, key } = quotas;
    let nest = |kind, attributes: &[DefaultNla]| {
        let mut bytes = vec![0; attributes.buffer_len()];
        attributes.emit(&mut bytes);
        DefaultNla::new(kind | NLA_F_NESTED, bytes)
    };
    // NFTA_LIMIT_RATE, _UNIT, _BURST
    let rate = [
        DefaultNla::new(1, u64::from(RECORDS_PER_MINUTE).to_be_bytes().into()),
        DefaultNla::new(2, 60_u64.to_be_bytes().into()),
        DefaultNla::new(3, RECORDS_PER_MINUTE.to_be_bytes().into()),
    ];
    // NFTA_EXPR_NAME, _DATA
    let limit = [DefaultNla::new(1, b"limit\0".into()), nest(2, &rate)];
    // NFTA_DYNSET_OP, _SREG_KEY, _SET_NAME, _EXPR
    let mut attributes = numbers(&[(3, UPDATE), (4, register(0).into())]);
    attributes.extend([DefaultNla::new(1, format!("{name}\0").into()), nest(7, &limit)]);
    rule.load(key).then(expression("dynset", attributes))
}

fn accept(rule: Program) -> Program {
    decide(rule, libc::NF_ACCEPT)
}

fn discard(rule: Program) -> Program {
    decide(rule, libc::NF_DROP)
}

fn decide(rule: Program, code: libc::c_int) -> Program {
    let code = VerdictAttribute::Code(Verdict::Other(code.cast_unsigned()));
    rule.verdict(DataAttribute::Verdict(vec![code]))
}
