//! Compiles statements to nftables expressions.

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::time::Duration;

use ferrolb_runtime::netfilter::program::{
    ACK, ADD, DELETE, FIN, IPV4_CHECKSUM_OFFSET, Program, RST, STATE_INVALID, STATE_NEW, STATE_UNTRACKED,
    SYN, UPDATE, checksum,
};
use ferrolb_runtime::netfilter::{Family, Field, expression, numbers, octets, register, set_types};
use ipnet::IpNet;
use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::nftables::Operator::{Equal, NotEqual};
use netlink_packet_netfilter::nftables::{Expressions, Lookup, Meta, MetaKey, Register, RuleAttribute};

use super::packet::{KIND_OFFSET, SENDER_OFFSET, SEQUENCE, TARGET_OFFSET};
use super::set;
use crate::ruleset::{BUCKETS, FlowHash, Forwarding, Phase, Rule, Set, Statement, TcpFlags, Verdict};
use crate::steering::{Heartbeat, Protocol};

const ICMP_TYPE: Field = Field::transport(0, 1);
const UDP_PAYLOAD: Field = Field::transport(8, 1);
const PROBE_SENDER: Field = Field::transport(SENDER_OFFSET, 4);
const PROBE_KIND: Field = Field::transport(KIND_OFFSET, 2);
const PROBE_TARGET: Field = Field::transport(TARGET_OFFSET, 2);
const DONT_FRAGMENT: u16 = 0x4000;
const UDP_CHECKSUM_OFFSET: u32 = 6;

const STATUS_CONFIRMED: u32 = 1 << 3;
const STATUS_DNAT: u32 = 1 << 5;

/// Must be the same on all nodes.
const HASH_SEED: u32 = 0xfe22_01b0;

/// Differs from [`HASH_SEED`], because the clients on one node all have buckets of that node.
const SHARE_SEED: u32 = 0xfe22_01b1;

/// Maps common ports to unlikely ones.
const PORT_TOGGLE: u16 = 0xf5a3;

const SAMPLES_PER_SECOND: u64 = 200;

pub(super) fn compile(family: Family, forwarding: Forwarding, rule: &Rule) -> RuleAttribute {
    let step = |rule, statement| append(rule, statement, forwarding);
    rule.iter().fold(Program::new(family), step).finish()
}

#[expect(clippy::too_many_lines, reason = "one line per statement")]
fn append(rule: Program, statement: &Statement, forwarding: Forwarding) -> Program {
    let discard = || set::verdict(Verdict::Drop);
    match *statement {
        Statement::In(set) => rule.load(set::key_fields(set)).lookup(set, None),
        Statement::NotIn(set) => rule.load(set::key_fields(set)).is_in(set, false),
        Statement::Ttl(ref range) => rule.within(Field::Ttl, &[*range.start()], &[*range.end()]),
        Statement::Proto(protocol) => rule.protocol(protocol as u8),
        Statement::Tcp(flags) => tcp(rule, flags),
        Statement::SourceIn(range) => in_range(rule, Field::Source, range),
        Statement::DestinationIn(range) => in_range(rule, Field::Destination, range),
        Statement::FromRouted => rule.load(&[Field::Source]).lookup(Set::Routed, None),
        Statement::Translated => rule.has_bit(Field::ConntrackStatus, STATUS_DNAT),
        Statement::LeavesWith(lease) => rule
            .load(&[Field::OutputInterface])
            .lookup(Set::RuleLease(lease), None),
        Statement::FromVip => rule.load(&[Field::Source]).lookup(Set::Vips, None),
        Statement::OriginallyToVip => rule.load(&[Field::OriginalDestination]).lookup(Set::Vips, None),
        Statement::LeavesBy(index) => rule.equals(Field::OutputInterface, &index.to_ne_bytes()),
        Statement::HasMark(mark) => rule.has_bit(Field::Mark, mark),
        Statement::Tracked => rule.has_bit(Field::ConntrackStatus, STATUS_CONFIRMED),
        Statement::Untracked => rule.has_bit(Field::ConntrackState, STATE_UNTRACKED),
        Statement::MidStream => rule.tcp_flags(SYN | ACK).compare(NotEqual, &[SYN]),
        Statement::OutOfWindow => out_of_window(rule),
        Statement::IcmpError => icmp_error(rule),
        Statement::Probe(address, lease) => probe(rule, address, lease as u8, lease as u8),
        Statement::HeartbeatTo(address, least) => probe(rule, address, least as u8, Heartbeat::Current as u8),
        Statement::Heard(node) => heartbeat_key(rule, node).is_in(Set::Heartbeats, true),
        Statement::NotHeard(node) => heartbeat_key(rule, node).is_in(Set::Heartbeats, false),
        Statement::Hear(node, time) => heartbeat_key(rule, node).change(Set::Heartbeats, UPDATE, Some(time)),
        Statement::RepliesToAttempt => rule.load(&set::REPLY_FIELDS).lookup(Set::Attempts, None),
        Statement::AddRefusal => rule.load(&set::REPLY_FIELDS).change(Set::Refusals, ADD, None),
        Statement::PathProbe(first, last) => path_probe(rule, first as u16, last as u16),
        Statement::ProbeFrom(id) => rule.equals(PROBE_SENDER, &id.to_be_bytes()),
        Statement::ProbeReply => probe_reply(rule),
        Statement::BucketHas(group, hash, node) => bucket(rule, group, hash).compare(Equal, &octets(node)),
        Statement::Sample => sample(rule),
        Statement::Pinned(id) => rule.load(&set::pin_fields(id)).lookup(Set::Pins, None),
        Statement::Share(_, 1) => rule,
        Statement::Share(index, count) => {
            hashed(rule, &[Field::Source], SHARE_SEED, 0..count).compare(Equal, &index.to_ne_bytes())
        }
        Statement::Unreplied => rule.has_bit(Field::ConntrackState, STATE_NEW),
        Statement::FromOutside => rule.load(&[Field::Interface]).compare(NotEqual, &[0; 4]),
        Statement::ProbeTo(number) => rule.equals(PROBE_TARGET, &number.to_be_bytes()),
        Statement::AddServed => rule.load(&set::SERVED_FIELDS).change(Set::Served, ADD, None),
        Statement::NoteFull(full) => {
            rule.load(&set::overflow_fields(full))
                .change(Set::Overflows, UPDATE, None)
        }
        // Forwarding decrements the TTL.
        Statement::Enter(phase) => rule.constant(0, &[phase as u8 + 1]).store(Field::Ttl, Vec::new()),
        Statement::Pin(id, timeout) => pin(rule, id, timeout),
        Statement::TogglePort => toggle_port(rule),
        Statement::Add(set) => keyed(rule, set, ADD),
        Statement::AddFor(set, time) => rule.load(set::key_fields(set)).change(set, ADD, Some(time)),
        Statement::Refresh(set) => keyed(rule, set, UPDATE),
        Statement::Remove(set) => keyed(rule, set, DELETE),
        Statement::RemoveAttempt => rule.load(&set::REPLY_FIELDS).change(Set::Attempts, DELETE, None),
        Statement::Pass(at) => rule.load(&set::result_fields(at)).change(Set::Results, ADD, None),
        Statement::SetMark(mark) => set_mark(rule, mark),
        Statement::NoTrack => rule.then(expression("notrack", Vec::new())),
        Statement::Reflect(address) => reflect(rule, address),
        Statement::AllowFragments => allow_fragments(rule),
        Statement::Copy(node) => rule.copy_to(node, forwarding),
        Statement::Forward(node) => rule.copy_to(node, forwarding).verdict(discard()),
        Statement::ForwardToBucket(group, hash) => bucket(rule, group, hash).copy().verdict(discard()),
        Statement::ForwardToDestination => rule.load(&[Field::Destination]).copy().verdict(discard()),
        Statement::Dnat(protocol, endpoint) => rule.protocol(protocol as u8).endpoint(endpoint).dnat(true),
        Statement::DnatToSlot(slots) => rule.load(&set::slot_fields(slots)).map(Set::Endpoints).dnat(true),
        Statement::Masquerade => rule.then(expression("masq", Vec::new())),
        Statement::Reset => rule.reset(),
        Statement::VerdictMap(set) => rule
            .load(set::key_fields(set))
            .lookup(set, Some(Lookup::DestinationRegister(Register::Verdict))),
        Statement::Verdict(verdict) => rule.verdict(set::verdict(verdict)),
    }
}

fn tcp(rule: Program, flags: TcpFlags) -> Program {
    match flags {
        TcpFlags::Syn => rule.tcp_flags(SYN | ACK).compare(Equal, &[SYN]),
        TcpFlags::Reset => rule.tcp_flags(RST).compare(NotEqual, &[0]),
        TcpFlags::SynOrReset => rule.tcp_flags(SYN | RST).compare(NotEqual, &[0]),
    }
}

fn in_range(rule: Program, field: Field, range: IpNet) -> Program {
    rule.masked(field, &octets(range.netmask()))
        .compare(Equal, &octets(range.network()))
}

fn out_of_window(rule: Program) -> Program {
    rule.has_bit(Field::ConntrackState, STATE_INVALID)
        .tcp_flags(FIN | SYN | RST)
        .compare(Equal, &[0])
}

fn path_probe(rule: Program, first: u16, last: u16) -> Program {
    rule.within(PROBE_KIND, &first.to_be_bytes(), &last.to_be_bytes())
}

fn probe_reply(rule: Program) -> Program {
    tcp(rule, TcpFlags::SynOrReset).equals(Field::TCP_ACKNOWLEDGMENT, &(SEQUENCE + 1).to_be_bytes())
}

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

fn set_mark(rule: Program, mark: u32) -> Program {
    let store = vec![Meta::Key(MetaKey::Mark), Meta::SourceRegister(register(0))];
    rule.load(&[Field::Mark])
        .bitwise(&(!mark).to_ne_bytes(), &mark.to_ne_bytes())
        .then(Expressions::Meta(store))
}

fn allow_fragments(rule: Program) -> Program {
    let ttls = Phase::FORWARDED;
    rule.equals(Field::EtherType, &(libc::ETH_P_IP as u16).to_be_bytes())
        .protocol(Protocol::Udp as u8)
        .within(Field::Ttl, &[*ttls.start()], &[*ttls.end()])
        .masked(Field::Fragmentation, &(!DONT_FRAGMENT).to_be_bytes())
        .store(Field::Fragmentation, checksum(IPV4_CHECKSUM_OFFSET))
}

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

/// Loads the node in the flow's bucket.
fn bucket(rule: Program, group: u32, hash: FlowHash) -> Program {
    let fields: &[Field] = match hash {
        FlowHash::Source => &[Field::Source],
        FlowHash::SourceAndPort => &[Field::Source, Field::SourcePort],
    };
    hashed(rule, fields, HASH_SEED, group * BUCKETS..(group + 1) * BUCKETS).map(Set::Buckets)
}

/// Loads a number in this range that depends on these fields.
fn hashed(rule: Program, fields: &[Field], seed: u32, range: Range<u32>) -> Program {
    let (first, length) = (register(0).into(), set_types::length(rule.family(), fields));
    // NFTA_HASH_SREG, _DREG, _LEN, _MODULUS, _SEED, _OFFSET
    let attributes = [
        (1, first),
        (2, first),
        (3, length),
        (4, range.end - range.start),
        (5, seed),
        (6, range.start),
    ];
    rule.load(fields).then(expression("hash", numbers(&attributes)))
}

fn pin(rule: Program, id: u32, timeout: Duration) -> Program {
    rule.load(&set::pin_fields(id))
        .change(Set::Pins, UPDATE, Some(timeout))
}

fn keyed(rule: Program, set: Set, operation: u32) -> Program {
    rule.load(set::key_fields(set)).change(set, operation, None)
}
