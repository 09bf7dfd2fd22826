//! Compiles the datapath's rules to nftables expressions. [`Statement`] documents what each statement means.
//!
//! A [`Program`] builds one rule for the kernel's register machine: `load` and `constant` fill registers, and the next
//! call, such as `compare`, `lookup` or `store`, uses them. A failed comparison ends the rule. For example,
//! `Statement::FromVip` loads the source address and looks it up, which `nft` prints as `ip saddr @vips`.
//!
//! nftables has no variables, so the rules keep the ID of the *selected node* in the packet's priority. Expressions
//! that the netlink library lacks are built from numbered attributes, which a comment names as in `nf_tables.h`.
//!
//! A packet's TTL encodes its [`Phase`], the reason why a peer forwarded it. A *permit* is an expiring set of the
//! interfaces on which the rules may steer.
//!
//! Many statements match the proxy's own test packets. A *liveness probe* is a datagram that a peer's rules send back,
//! which shows that the peer forwards packets. A *proxy heartbeat* tells the rules that its sender's proxy runs. A
//! *path probe* is a TCP segment from a foreign address, which tests whether steered traffic passes between two nodes.

use std::net::{IpAddr, SocketAddr};
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use ferrolb_runtime::netfilter::program::{
    ACK, ADD, DELETE, FIN, IPV4_CHECKSUM_OFFSET, Program, RST, STATE_INVALID, STATE_NEW, STATE_UNTRACKED,
    SYN, UPDATE, checksum,
};
use ferrolb_runtime::netfilter::{Family, Field, Operand, expression, numbers, octets, register};
use ipnet::IpNet;
use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::nftables::Operator::{Equal, GreatherThanEqual, LessThanEqual, NotEqual};
use netlink_packet_netfilter::nftables::{Expressions, Lookup, Meta, MetaKey, Register, RuleAttribute};

use super::packet::{KIND_OFFSET, SENDER_OFFSET, SEQUENCE, TARGET_OFFSET};
use super::set;
use crate::rules::{
    Action, FIRST_CHECK_PORT, FlowHash, Forwarding, MARK_MASK, Phase, Rule, Set, Statement, TcpFlags,
};
use crate::steering::ids::node_id;
use crate::steering::{Heartbeat, Protocol};

const ICMP_TYPE: Field = Field::transport(0, 1);
const TCP_WINDOW: Field = Field::transport(14, 2);
const UDP_PAYLOAD: Field = Field::transport(8, 1);
const PROBE_SENDER: Field = Field::transport(SENDER_OFFSET, 4);
const PROBE_KIND: Field = Field::transport(KIND_OFFSET, 2);
const PROBE_TARGET: Field = Field::transport(TARGET_OFFSET, 2);
const DONT_FRAGMENT: u16 = 0x4000;
const UDP_CHECKSUM_OFFSET: u32 = 6;

/// The index of the loopback interface, which is the same in every network namespace.
const LOOPBACK_INDEX: u32 = 1;

/// The packet priority `TC_PRIO_INTERACTIVE`, which the liveness probes have too.
const CONTROL_PRIORITY: u32 = 6;

/// Conntrack's status bits `IPS_CONFIRMED` and `IPS_DST_NAT`.
const STATUS_CONFIRMED: u32 = 1 << 3;
const STATUS_DNAT: u32 = 1 << 5;

/// The seed of the hash that assigns flows to nodes. It must be the same on all nodes.
const HASH_SEED: u32 = 0xfe22_01b0;

/// The XOR mask that hides a packet from kube-proxy's IPVS services, by changing its destination port to an unlikely
/// one. Applying the mask again restores the port.
const PORT_TOGGLE: u16 = 0xf5a3;

const SAMPLES_PER_SECOND: u64 = 200;

pub(super) fn compile(family: Family, forwarding: Forwarding, rule: &Rule) -> RuleAttribute {
    let step = |rule, statement| append(rule, statement, forwarding);
    rule.iter().fold(Program::new(family), step).finish()
}

fn append(rule: Program, statement: &Statement, forwarding: Forwarding) -> Program {
    let discard = || set::action(Action::Drop);
    match *statement {
        // `lookup(set, None)` matches a key that is in the set, and `is_in(set, false)` one that is absent.
        Statement::In(set) => rule.load_operands(&set::key(set)).lookup(set, None),
        Statement::NotIn(set) => rule.load_operands(&set::key(set)).is_in(set, false),
        Statement::Ttl(ref range) => rule.within(Field::Ttl, &[*range.start()], &[*range.end()]),
        Statement::Proto(protocol) => rule.protocol(protocol as u8),
        Statement::Tcp(flags) => tcp(rule, flags),
        Statement::SourceIn(range) => in_range(rule, Field::Source, range),
        Statement::DestinationIn(range) => in_range(rule, Field::Destination, range),
        Statement::FromRouted => rule.load(&[Field::Source]).lookup(Set::Routed, None),
        Statement::NotToChecker => rule.load(&[Field::Destination]).is_in(Set::Checkers, false),
        Statement::AddressCheck => address_check(rule),
        Statement::Translated => rule.has_bit(Field::ConntrackStatus, STATUS_DNAT),
        Statement::LeavesWith(permit) => rule
            .load(&[Field::OutputInterface])
            .lookup(Set::Permit(permit), None),
        Statement::FromVip => rule.load(&[Field::Source]).lookup(Set::Vips, None),
        Statement::OriginallyToVip => rule.load(&[Field::OriginalDestination]).lookup(Set::Vips, None),
        Statement::OriginallyToUdpPort(port) => originally_to_udp_port(rule, port),
        Statement::LeavesBy(index) => rule.equals(Field::OutputInterface, &index.to_ne_bytes()),
        Statement::HasMark(mark) => rule.has_bit(Field::Mark, mark),
        Statement::Marked(mark, mask) => rule
            .masked(Field::Mark, &mask.to_ne_bytes())
            .compare(Equal, &mark.to_ne_bytes()),
        Statement::RepliesTo(mark) => replies_to(rule, mark),
        Statement::ArrivesBy(index) => rule.equals(Field::Interface, &index.to_ne_bytes()),
        Statement::Tracked => rule.has_bit(Field::ConntrackStatus, STATUS_CONFIRMED),
        Statement::Untracked => rule.has_bit(Field::ConntrackState, STATE_UNTRACKED),
        Statement::MidStream => rule.tcp_flags(SYN | ACK).compare(NotEqual, &[SYN]),
        Statement::OutOfWindow => out_of_window(rule),
        Statement::IcmpError => icmp_error(rule),
        // The payload byte names the permit that a liveness probe tests, or the kind of a proxy heartbeat.
        Statement::Probe(address, permit) => probe(rule, address, permit as u8, permit as u8),
        Statement::HeartbeatTo(address, least) => probe(rule, address, least as u8, Heartbeat::Current as u8),
        // A node counts as heard until its element in `Heartbeats` expires. `Hear` renews that element.
        Statement::Heard(node) => heartbeat_key(rule, node).is_in(Set::Heartbeats, true),
        Statement::NotHeard(node) => heartbeat_key(rule, node).is_in(Set::Heartbeats, false),
        Statement::Hear(node, time) => heartbeat_key(rule, node).change(Set::Heartbeats, UPDATE, Some(time)),
        Statement::RepliesToFlowIn(set) => rule.load(&set::REPLY_FIELDS).lookup(set, None),
        // `Pass` records in `Results` that a probe has reached the checkpoint `at`, and this looks that up.
        Statement::HasPassed(at) => rule.load(&set::result_fields(at)).lookup(Set::Results, None),
        Statement::FromLoopback => rule.equals(Field::Interface, &LOOPBACK_INDEX.to_ne_bytes()),
        Statement::AddRefusal => rule.load(&set::REPLY_FIELDS).change(Set::Refusals, ADD, None),
        Statement::PathProbe(first, last) => path_probe(rule, first as u16, last as u16),
        Statement::ProbeFrom(id) => rule.equals(PROBE_SENDER, &id.to_be_bytes()),
        Statement::ProbeReply => probe_reply(rule),
        Statement::NotTtl(ref range) => ttl_outside(rule, range),
        Statement::SourcePort(port) => rule.equals(Field::SourcePort, &port.to_be_bytes()),
        Statement::DestinationPort(port) => rule.equals(Field::DestinationPort, &port.to_be_bytes()),
        Statement::Selected(node) => rule
            .load_operands(&[Operand::Priority])
            .compare(Equal, &node_id(node).to_ne_bytes()),
        Statement::Select(map) => select(require_key(rule, map).load_operands(&set::key(map)).map(map)),
        Statement::SelectNode(node) => select(rule.constant(0, &node_id(node).to_ne_bytes())),
        Statement::Deselect => select(rule.constant(0, &[0; 4])),
        // This writes a real priority, which replaces the selected node.
        Statement::Prioritize => select(rule.constant(0, &CONTROL_PRIORITY.to_ne_bytes())),
        Statement::SelectClient(id) => select(rule.load_operands(&set::client_key(id)).map(Set::Clients)),
        Statement::RefreshClient(id, time) => change_client_node(rule, id, UPDATE, Some(time)),
        Statement::RemoveClient(id) => change_client_node(rule, id, DELETE, None),
        Statement::Sample => sample(rule),
        // Session affinity: the client is bound to the endpoint with this ID.
        Statement::Bound(id) => rule.load(&set::binding_fields(id)).lookup(Set::Bindings, None),
        Statement::NotBound(id) => rule.load(&set::binding_fields(id)).is_in(Set::Bindings, false),
        Statement::Share(hash, ref range, parts) => hash_in_range(rule, hash, range, parts),
        Statement::Unreplied => rule.has_bit(Field::ConntrackState, STATE_NEW),
        // A locally generated packet has the input interface 0.
        Statement::FromOutside => rule.load(&[Field::Interface]).compare(NotEqual, &[0; 4]),
        Statement::ProbeTo(number) => rule.equals(PROBE_TARGET, &number.to_be_bytes()),
        Statement::AddServed => rule.load(&set::SERVED_FIELDS).change(Set::Served, ADD, None),
        Statement::NoteFull(full) => {
            rule.load(&set::overflow_fields(full))
                .change(Set::Overflows, UPDATE, None)
        }
        // The TTL is set one too high, because forwarding decrements it.
        Statement::Enter(phase) => rule.constant(0, &[phase as u8 + 1]).store(Field::Ttl, Vec::new()),
        Statement::Bind(id, timeout) => bind_client(rule, id, timeout),
        Statement::Unbind(id) => rule
            .load(&set::binding_fields(id))
            .change(Set::Bindings, DELETE, None),
        Statement::TogglePort => toggle_port(rule),
        Statement::Add(set) => change_set(rule, set, ADD, None),
        Statement::RefreshFor(set, time) => change_set(rule, set, UPDATE, Some(time)),
        Statement::Refresh(set) => change_set(rule, set, UPDATE, None),
        Statement::Remove(set) => change_set(rule, set, DELETE, None),
        Statement::RemoveAttempt => rule.load(&set::REPLY_FIELDS).change(Set::Attempts, DELETE, None),
        Statement::Pass(at) => rule.load(&set::result_fields(at)).change(Set::Results, ADD, None),
        Statement::SetMark(mark) => set_mark(rule, mark, mark),
        Statement::ReplaceMark(mark) => set_mark(rule, mark, MARK_MASK),
        Statement::ReplaceConnectionMark(mark) => set_connection_mark(rule, mark),
        Statement::NoTrack => rule.then(expression("notrack", Vec::new())),
        Statement::Reflect(address) => reflect(rule, address),
        Statement::AllowFragments => allow_fragments(rule),
        Statement::Copy(node) => rule.copy_to(node, forwarding),
        // nftables sends a copy with unchanged addresses to the node, and drops the original.
        Statement::Forward(node) => rule.copy_to(node, forwarding).verdict(discard()),
        Statement::ForwardToDestination => rule.load(&[Field::Destination]).copy().verdict(discard()),
        Statement::Dnat(protocol, endpoint) => rule.protocol(protocol as u8).endpoint(endpoint).dnat(true),
        // Picks one of the Service port's `slots` entries in `Endpoints` at random.
        Statement::DnatToSlot(slots) => rule.load(&set::slot_fields(slots)).map(Set::Endpoints).dnat(true),
        Statement::Masquerade => rule.then(expression("masq", Vec::new())),
        Statement::Reset => rule.reset(),
        Statement::Dispatch(set) => rule
            .load_operands(&set::key(set))
            .lookup(set, Some(Lookup::DestinationRegister(Register::Verdict))),
        Statement::Action(action) => rule.verdict(set::action(action)),
    }
}

fn tcp(rule: Program, flags: TcpFlags) -> Program {
    match flags {
        TcpFlags::Syn => rule.tcp_flags(SYN | ACK).compare(Equal, &[SYN]),
        TcpFlags::Reset => rule.tcp_flags(RST).compare(NotEqual, &[0]),
        TcpFlags::FinOrReset => rule.tcp_flags(FIN | RST).compare(NotEqual, &[0]),
        TcpFlags::SynOrReset => rule.tcp_flags(SYN | RST).compare(NotEqual, &[0]),
    }
}

/// Matches a speaker's test connection to a VIP by its source port and its TCP window. The speaker's segments have
/// the window 1, and its kernel's resets have 0.
fn address_check(rule: Program) -> Program {
    tcp(rule, TcpFlags::SynOrReset)
        .load(&[TCP_WINDOW])
        .compare(LessThanEqual, &1_u16.to_be_bytes())
        .load(&[Field::SourcePort])
        .compare(GreatherThanEqual, &FIRST_CHECK_PORT.to_be_bytes())
}

fn in_range(rule: Program, field: Field, range: IpNet) -> Program {
    rule.masked(field, &octets(range.netmask()))
        .compare(Equal, &octets(range.network()))
}

/// Matches a TCP segment without SYN, FIN or RST that conntrack considers invalid.
fn out_of_window(rule: Program) -> Program {
    rule.has_bit(Field::ConntrackState, STATE_INVALID)
        .tcp_flags(FIN | SYN | RST)
        .compare(Equal, &[0])
}

/// Matches a path probe whose kind is in `first..=last`.
fn path_probe(rule: Program, first: u16, last: u16) -> Program {
    rule.within(PROBE_KIND, &first.to_be_bytes(), &last.to_be_bytes())
}

/// Matches the SYN-ACK or reset that acknowledges a probe's fixed sequence number.
fn probe_reply(rule: Program) -> Program {
    tcp(rule, TcpFlags::SynOrReset).equals(Field::TCP_ACKNOWLEDGMENT, &(SEQUENCE + 1).to_be_bytes())
}

/// Matches at most [`SAMPLES_PER_SECOND`] packets per second.
fn sample(rule: Program) -> Program {
    // NFTA_LIMIT_RATE, _UNIT
    let attributes = [(1, SAMPLES_PER_SECOND), (2, 1)];
    let attributes = attributes.map(|(kind, value)| DefaultNla::new(kind, value.to_be_bytes().into()));
    // NFTA_LIMIT_BURST
    let burst = numbers(&[(3, SAMPLES_PER_SECOND as u32)]);
    rule.then(expression("limit", [attributes.into(), burst].concat()))
}

fn toggle_port(rule: Program) -> Program {
    rule.load(&[Field::DestinationPort])
        .bitwise(&[0xff; 2], &PORT_TOGGLE.to_be_bytes())
        .store(Field::DestinationPort, Vec::new())
}

/// Matches a packet in the reply direction of a connection with this mark.
fn replies_to(rule: Program, mark: u32) -> Program {
    rule.load_operands(&[Operand::ConntrackMark])
        .bitwise(&MARK_MASK.to_ne_bytes(), &[0; 4])
        .compare(Equal, &mark.to_ne_bytes())
        .equals(Field::ConntrackDirection, &[1])
}

fn originally_to_udp_port(rule: Program, port: u16) -> Program {
    // NFTA_CT_DREG, _KEY, _DIRECTION
    let load = |key: i32| numbers(&[(1, register(0).into()), (2, key as u32)]);
    let original_port = [load(libc::NFT_CT_PROTO_DST), vec![DefaultNla::new(3, vec![0])]].concat();
    rule.then(expression("ct", load(libc::NFT_CT_PROTOCOL)))
        .compare(Equal, &[Protocol::Udp as u8])
        .then(expression("ct", original_port))
        .compare(Equal, &port.to_be_bytes())
}

/// Replaces FerroLB's bits of the connection mark. `bitwise(mask, xor)` computes `(value & mask) ^ xor`.
fn set_connection_mark(rule: Program, mark: u32) -> Program {
    // NFTA_CT_KEY, _SREG
    let store = numbers(&[(2, libc::NFT_CT_MARK as u32), (4, register(0).into())]);
    rule.load_operands(&[Operand::ConntrackMark])
        .bitwise(&(!MARK_MASK).to_ne_bytes(), &mark.to_ne_bytes())
        .then(expression("ct", store))
}

fn set_mark(rule: Program, mark: u32, mask: u32) -> Program {
    let store = vec![Meta::Key(MetaKey::Mark), Meta::SourceRegister(register(0))];
    rule.load(&[Field::Mark])
        .bitwise(&(!mask).to_ne_bytes(), &mark.to_ne_bytes())
        .then(Expressions::Meta(store))
}

/// Clears Don't Fragment in an IPv4 datagram for a VIP, if its TTL shows that a peer has forwarded it.
fn allow_fragments(rule: Program) -> Program {
    let ttls = Phase::FORWARDED;
    rule.equals(Field::EtherType, &(libc::ETH_P_IP as u16).to_be_bytes())
        .protocol(Protocol::Udp as u8)
        .within(Field::Ttl, &[*ttls.start()], &[*ttls.end()])
        .load(&[Field::Destination])
        .lookup(Set::Vips, None)
        .masked(Field::Fragmentation, &(!DONT_FRAGMENT).to_be_bytes())
        .store(Field::Fragmentation, checksum(IPV4_CHECKSUM_OFFSET))
}

/// Matches Destination Unreachable and, for IPv6, Packet Too Big.
fn icmp_error(rule: Program) -> Program {
    match rule.family() {
        Family::V4 => rule
            .equals(Field::Protocol, &[libc::IPPROTO_ICMP as u8])
            .within(ICMP_TYPE, &[3], &[3]),
        Family::V6 => rule
            .equals(Field::Protocol, &[libc::IPPROTO_ICMPV6 as u8])
            .within(ICMP_TYPE, &[1], &[2]),
    }
}

/// Matches a liveness probe or proxy heartbeat to `address` whose payload byte is in `first..=last`. The TTL 255
/// proves that no router has forwarded it.
fn probe(rule: Program, address: SocketAddr, first: u8, last: u8) -> Program {
    rule.equals(Field::Ttl, &[u8::MAX])
        .equals(Field::Destination, &octets(address.ip()))
        .protocol(Protocol::Udp as u8)
        .equals(Field::DestinationPort, &address.port().to_be_bytes())
        .within(UDP_PAYLOAD, &[first], &[last])
}

fn heartbeat_key(rule: Program, node: IpAddr) -> Program {
    rule.load(&set::heartbeat_fields(node))
}

/// Turns a UDP datagram to `address` into its reply, by swapping its addresses and ports. This is how the rules answer
/// a liveness probe without involving the proxy.
fn reflect(rule: Program, address: SocketAddr) -> Program {
    rule.load(&[Field::Source])
        .store_address(Field::Destination)
        .constant(0, &octets(address.ip()))
        .store_address(Field::Source)
        .load(&[Field::SourcePort])
        .store(Field::DestinationPort, checksum(UDP_CHECKSUM_OFFSET))
        .constant(0, &address.port().to_be_bytes())
        .store(Field::SourcePort, checksum(UDP_CHECKSUM_OFFSET))
}

fn ttl_outside(rule: Program, range: &RangeInclusive<u8>) -> Program {
    let rule = rule.load(&[Field::Ttl]);
    if range.start() == range.end() {
        return rule.compare(NotEqual, &[*range.start()]);
    }
    // A nested netlink attribute: the length 5, the type NFTA_DATA_VALUE (1), one byte of data, and padding.
    let value = |kind, ttl| {
        DefaultNla::new(
            kind,
            [5_u16.to_ne_bytes(), 1_u16.to_ne_bytes(), [ttl, 0], [0, 0]].concat(),
        )
    };
    // NFTA_RANGE_SREG, _OP, _FROM_DATA, _TO_DATA
    let mut attributes = numbers(&[(1, register(0).into()), (2, libc::NFT_RANGE_NEQ as u32)]);
    attributes.extend([value(3, *range.start()), value(4, *range.end())]);
    rule.then(expression("range", attributes))
}

/// Matches if the flow's hash, modulo `parts`, is in `range`.
fn hash_in_range(rule: Program, hash: FlowHash, range: &Range<u32>, parts: u32) -> Program {
    if *range == (0..parts) {
        return rule;
    }
    let fields: &[Field] = if hash.includes_port {
        &[Field::Source, Field::SourcePort]
    } else {
        &[Field::Source]
    };
    let seed = HASH_SEED + u32::from(hash.seed);
    let rule = rule.load_operands(&[Operand::Hash {
        fields,
        seed,
        modulus: parts,
    }]);
    if range.len() == 1 {
        return rule.compare(Equal, &range.start.to_ne_bytes());
    }
    // The kernel compares bytewise, so a range needs the hash in network byte order.
    let hash_register = register(0).into();
    // NFTA_BYTEORDER_SREG, _DREG, _OP, _LEN, _SIZE
    let attributes = [
        (1, hash_register),
        (2, hash_register),
        (3, libc::NFT_BYTEORDER_HTON as u32),
        (4, 4),
        (5, 4),
    ];
    rule.then(expression("byteorder", numbers(&attributes)))
        .compare(GreatherThanEqual, &range.start.to_be_bytes())
        .compare(LessThanEqual, &(range.end - 1).to_be_bytes())
}

/// Stores the loaded node ID in the packet's priority, where later statements read it as the selected node.
fn select(rule: Program) -> Program {
    rule.then(Expressions::Meta(vec![
        Meta::Key(MetaKey::Priority),
        Meta::SourceRegister(register(0)),
    ]))
}

/// Ends the rule if the packet cannot have a key in `set`. The key of [`Set::Senders`] is a MAC address, which only a
/// packet from an Ethernet interface has.
fn require_key(rule: Program, set: Set) -> Program {
    if set != Set::Senders {
        return rule;
    }
    // NFTA_META_DREG, _KEY
    let attributes = numbers(&[(1, register(0).into()), (2, libc::NFT_META_IIFTYPE as u32)]);
    rule.then(expression("meta", attributes))
        .compare(Equal, &libc::ARPHRD_ETHER.to_ne_bytes())
}

/// Updates or deletes the entry that maps the packet's client to the selected node, for the Service with this `id`.
fn change_client_node(rule: Program, id: u32, operation: u32, timeout: Option<Duration>) -> Program {
    let key = set::client_key(id);
    rule.change_map(Set::Clients, (&key, Operand::Priority), operation, timeout)
}

/// Binds the packet's client to the pod with this `id`, for session affinity.
fn bind_client(rule: Program, id: u32, timeout: Duration) -> Program {
    rule.load(&set::binding_fields(id))
        .change(Set::Bindings, UPDATE, Some(timeout))
}

/// Adds, updates or deletes the packet's key in a set. In a map of nodes, the value is the selected node.
fn change_set(rule: Program, set: Set, operation: u32, timeout: Option<Duration>) -> Program {
    let rule = require_key(rule, set);
    let key = set::key(set);
    if set.has_nodes() {
        rule.change_map(set, (&key, Operand::Priority), operation, timeout)
    } else {
        rule.load_operands(&key).change(set, operation, timeout)
    }
}
