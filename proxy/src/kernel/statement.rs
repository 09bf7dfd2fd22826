//! Compiles statements to nftables expressions.
//!
//! Use only sequences that the `nft` language can express, or `nft list ruleset` fails on the node.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_runtime::netfilter::{expression, numbers, octets, register};
use ipnet::IpNet;
use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::nftables::Operator::{self, Equal, GreatherThanEqual, LessThanEqual, NotEqual};
use netlink_packet_netfilter::nftables::{
    Bitwise, ChecksumFlags, ChecksumType, Cmp, DataAttribute, Expressions, Immediate, Lookup, Meta, MetaKey,
    Payload, Register,
};

use super::field::Field;
use super::packet::{ACK, KIND_OFFSET, SENDER_OFFSET, SEQUENCE, SYN};
use super::set;
use crate::ruleset::{BUCKETS, FlowHash, Forwarding, Phase, Rule, Set, Statement, TcpFlags, Verdict};
use crate::steering::{Protocol, RuleLease};

const TCP_FLAGS: Field = transport(13, 1);
const TCP_ACKNOWLEDGMENT: Field = transport(8, 4);
const FIN: u8 = 0x01;
const RST: u8 = 0x04;
const ICMP_TYPE: Field = transport(0, 1);
const UDP_PAYLOAD: Field = transport(8, 1);
const PROBE_SENDER: Field = transport(SENDER_OFFSET, 4);
const PROBE_KIND: Field = transport(KIND_OFFSET, 2);
const DONT_FRAGMENT: u16 = 0x4000;
const IPV4_CHECKSUM_OFFSET: u32 = 10;
const UDP_CHECKSUM_OFFSET: u32 = 6;

const STATE_INVALID: u32 = 1 << 0;
const STATE_UNTRACKED: u32 = 1 << 6;
const STATUS_CONFIRMED: u32 = 1 << 3;

/// Must be the same on all nodes.
const HASH_SEED: u32 = 0xfe22_01b0;

/// Maps common ports to unlikely ones.
const PORT_TOGGLE: u16 = 0xf5a3;

const SAMPLES_PER_SECOND: u64 = 200;

/// Values of `enum nft_dynset_ops`.
const ADD: u32 = 0;
const UPDATE: u32 = 1;
const DELETE: u32 = 2;

/// The size of `struct xt_tee_tginfo`, which starts with the next hop.
const TEE_INFO_BYTES: usize = 40;

pub(super) fn compile(family: Family, forwarding: Forwarding, rule: &Rule) -> Vec<Expressions> {
    let program = Program {
        family,
        forwarding,
        expressions: Vec::new(),
    };
    rule.iter().fold(program, Program::statement).expressions
}

/// Each step works on the value that starts in the first register.
struct Program {
    family: Family,
    forwarding: Forwarding,
    expressions: Vec<Expressions>,
}

impl Program {
    fn statement(self, statement: &Statement) -> Self {
        match *statement {
            Statement::In(set) => self.load(set::key_fields(set)).lookup(set, None),
            Statement::NotIn(set) => self
                .load(set::key_fields(set))
                .lookup(set, Some(Lookup::Flags(libc::NFT_LOOKUP_F_INV as u32))),
            Statement::Ttl(ref range) => self.within(Field::Ttl, &[*range.start()], &[*range.end()]),
            Statement::Proto(protocol) => self.protocol(protocol),
            Statement::Tcp(flags) => self.tcp(flags),
            Statement::SourceIn(range) => self.source_in(range),
            Statement::FromVip => self.load(&[Field::Source]).lookup(Set::Vips, None),
            Statement::OriginallyToVip => self.load(&[Field::OriginalDestination]).lookup(Set::Vips, None),
            Statement::LeavesBy(index) => self.equals(Field::OutputInterface, &index.to_ne_bytes()),
            Statement::HasMark(mark) => self.has_bit(Field::Mark, mark),
            Statement::Tracked => self.has_bit(Field::ConntrackStatus, STATUS_CONFIRMED),
            Statement::Untracked => self.has_bit(Field::ConntrackState, STATE_UNTRACKED),
            Statement::MidStream => self.tcp_flags(SYN | ACK).compare(NotEqual, &[SYN]),
            Statement::OutOfWindow => self.out_of_window(),
            Statement::IcmpError => self.icmp_error(),
            Statement::Probe(address, lease) => self.probe(address, lease),
            Statement::PathProbe(first, last) => self.path_probe(first as u16, last as u16),
            Statement::ProbeFrom(id) => self.equals(PROBE_SENDER, &id.to_be_bytes()),
            Statement::ProbeReply => self.probe_reply(),
            Statement::BucketHas(group, hash, node) => self.bucket(group, hash).compare(Equal, &octets(node)),
            Statement::Sample => self.sample(),
            Statement::Pinned(id) => self.load(&set::pin_fields(id)).lookup(Set::Pins, None),
            Statement::OneIn(count) => self.equals(Field::Number { first: 0, count }, &[0; 4]),
            // Forwarding decrements the TTL.
            Statement::Enter(phase) => self.constant(0, &[phase as u8 + 1]).store(Field::Ttl, Vec::new()),
            Statement::Pin(id, timeout) => self.pin(id, timeout),
            Statement::TogglePort => self.toggle_port(),
            Statement::Add(set) => self.keyed(set, ADD),
            Statement::AddBriefly(set) => self.add_briefly(set),
            Statement::Refresh(set) => self.keyed(set, UPDATE),
            Statement::Remove(set) => self.keyed(set, DELETE),
            Statement::RemoveAttempt => self.load(&set::REPLY_FIELDS).change(Set::Attempts, DELETE, None),
            Statement::Pass(at) => self.load(&set::result_fields(at)).change(Set::Results, ADD, None),
            Statement::SetMark(mark) => self.set_mark(mark),
            Statement::NoTrack => self.then(expression("notrack", Vec::new())),
            Statement::Reflect(address) => self.reflect(address),
            Statement::AllowFragments => self.allow_fragments(),
            Statement::Copy(node) => self.copy_to(node),
            Statement::Forward(node) => self.copy_to(node).verdict(Verdict::Drop),
            Statement::ForwardToBucket(group, hash) => self.bucket(group, hash).forward(),
            Statement::ForwardToDestination => self.load(&[Field::Destination]).forward(),
            Statement::Dnat(protocol, endpoint) => self.protocol(protocol).endpoint(endpoint).dnat(),
            Statement::DnatToSlot(slots) => self.load(&set::slot_fields(slots)).map(Set::Endpoints).dnat(),
            Statement::DnatToTarget => self.load(set::key_fields(Set::Targets)).map(Set::Targets).dnat(),
            Statement::Masquerade => self.then(expression("masq", Vec::new())),
            Statement::Reset => self.reset(),
            Statement::VerdictMap(set) => self
                .load(set::key_fields(set))
                .lookup(set, Some(Lookup::DestinationRegister(Register::Verdict))),
            Statement::Verdict(verdict) => self.verdict(verdict),
        }
    }

    fn tcp(self, flags: TcpFlags) -> Self {
        match flags {
            TcpFlags::Syn => self.tcp_flags(SYN | ACK).compare(Equal, &[SYN]),
            TcpFlags::Reset => self.tcp_flags(RST).compare(NotEqual, &[0]),
            TcpFlags::SynOrReset => self.tcp_flags(SYN | RST).compare(NotEqual, &[0]),
        }
    }

    fn source_in(self, range: IpNet) -> Self {
        self.masked(Field::Source, &octets(range.netmask()))
            .compare(Equal, &octets(range.network()))
    }

    fn out_of_window(self) -> Self {
        self.has_bit(Field::ConntrackState, STATE_INVALID)
            .tcp_flags(FIN | SYN | RST)
            .compare(Equal, &[0])
    }

    fn path_probe(self, first: u16, last: u16) -> Self {
        self.within(PROBE_KIND, &first.to_be_bytes(), &last.to_be_bytes())
    }

    fn probe_reply(self) -> Self {
        self.tcp(TcpFlags::SynOrReset)
            .equals(TCP_ACKNOWLEDGMENT, &(SEQUENCE + 1).to_be_bytes())
    }

    fn sample(self) -> Self {
        // NFTA_LIMIT_RATE, _UNIT
        let attributes = [(1, SAMPLES_PER_SECOND), (2, 1)];
        let attributes = attributes.map(|(kind, value)| DefaultNla::new(kind, value.to_be_bytes().into()));
        // NFTA_LIMIT_BURST
        let burst = numbers(&[(3, SAMPLES_PER_SECOND as u32)]);
        self.then(expression("limit", [attributes.into(), burst].concat()))
    }

    fn toggle_port(self) -> Self {
        self.load(&[Field::DestinationPort])
            .bitwise(&[0xff; 2], &PORT_TOGGLE.to_be_bytes())
            .store(Field::DestinationPort, Vec::new())
    }

    fn set_mark(self, mark: u32) -> Self {
        let store = vec![Meta::Key(MetaKey::Mark), Meta::SourceRegister(register(0))];
        self.load(&[Field::Mark])
            .bitwise(&(!mark).to_ne_bytes(), &mark.to_ne_bytes())
            .then(Expressions::Meta(store))
    }

    fn allow_fragments(self) -> Self {
        self.equals(Field::EtherType, &(libc::ETH_P_IP as u16).to_be_bytes())
            .protocol(Protocol::Udp)
            .statement(&Statement::Ttl(Phase::Hashed.onward()))
            .masked(Field::Fragmentation, &(!DONT_FRAGMENT).to_be_bytes())
            .store(Field::Fragmentation, checksum(IPV4_CHECKSUM_OFFSET))
    }

    fn icmp_error(self) -> Self {
        match self.family {
            Family::V4 => {
                self.equals(Field::Protocol, &[libc::IPPROTO_ICMP as u8])
                    .within(ICMP_TYPE, &[3], &[3])
            }
            Family::V6 => self
                .equals(Field::Protocol, &[libc::IPPROTO_ICMPV6 as u8])
                .within(ICMP_TYPE, &[1], &[2]),
        }
    }

    fn probe(self, address: SocketAddr, lease: RuleLease) -> Self {
        self.equals(Field::Ttl, &[u8::MAX])
            .equals(Field::Destination, &octets(address.ip()))
            .protocol(Protocol::Udp)
            .equals(Field::DestinationPort, &address.port().to_be_bytes())
            .equals(UDP_PAYLOAD, &[lease as u8])
    }

    fn reflect(self, address: SocketAddr) -> Self {
        let pseudo_header = || vec![Payload::CsumFlags(ChecksumFlags::L4PseudoHeader)];
        self.load(&[Field::Source])
            .store(Field::Destination, pseudo_header())
            .constant(0, &octets(address.ip()))
            .store(Field::Source, pseudo_header())
            .load(&[Field::SourcePort])
            .store(Field::DestinationPort, checksum(UDP_CHECKSUM_OFFSET))
            .constant(0, &address.port().to_be_bytes())
            .store(Field::SourcePort, checksum(UDP_CHECKSUM_OFFSET))
    }

    /// Loads the node in the flow's bucket.
    fn bucket(self, group: u32, hash: FlowHash) -> Self {
        let fields: &[Field] = match hash {
            FlowHash::Source => &[Field::Source],
            FlowHash::SourceAndPort => &[Field::Source, Field::SourcePort],
        };
        let (first, length) = (register(0).into(), set::length(self.family, fields));
        // NFTA_HASH_SREG, _DREG, _LEN, _MODULUS, _SEED, _OFFSET
        let attributes = [
            (1, first),
            (2, first),
            (3, length),
            (4, BUCKETS),
            (5, HASH_SEED),
            (6, group * BUCKETS),
        ];
        self.load(fields)
            .then(expression("hash", numbers(&attributes)))
            .map(Set::Buckets)
    }

    fn copy_to(self, node: IpAddr) -> Self {
        if self.forwarding == Forwarding::Dup {
            return self.constant(0, &octets(node)).copy();
        }
        let mut info = octets(node);
        info.resize(TEE_INFO_BYTES, 0);
        // NFTA_TARGET_REV, _NAME, _INFO
        let mut attributes = numbers(&[(2, 1)]);
        attributes.extend([DefaultNla::new(1, b"TEE\0".into()), DefaultNla::new(3, info)]);
        self.then(expression("target", attributes))
    }

    fn forward(self) -> Self {
        self.copy().verdict(Verdict::Drop)
    }

    fn copy(self) -> Self {
        // NFTA_DUP_SREG_ADDR
        self.then(expression("dup", numbers(&[(1, register(0).into())])))
    }

    fn endpoint(self, endpoint: SocketAddr) -> Self {
        let port = Field::Destination.words(self.family);
        self.constant(0, &octets(endpoint.ip()))
            .constant(port, &endpoint.port().to_be_bytes())
    }

    fn dnat(self) -> Self {
        let family = match self.family {
            Family::V4 => libc::NFPROTO_IPV4,
            Family::V6 => libc::NFPROTO_IPV6,
        };
        let (address, port) = (register(0), register(Field::Destination.words(self.family)));
        // NFTA_NAT_TYPE, _FAMILY, _REG_ADDR_MIN, _REG_PROTO_MIN
        let attributes = [
            (1, libc::NFT_NAT_DNAT as u32),
            (2, family as u32),
            (3, address.into()),
            (5, port.into()),
        ];
        self.then(expression("nat", numbers(&attributes)))
    }

    fn pin(self, id: u32, timeout: Duration) -> Self {
        self.load(&set::pin_fields(id))
            .change(Set::Pins, UPDATE, Some(timeout))
    }

    fn add_briefly(self, set: Set) -> Self {
        self.load(set::key_fields(set))
            .change(set, ADD, Some(set::SAMPLE_TIMEOUT))
    }

    fn keyed(self, set: Set, operation: u32) -> Self {
        self.load(set::key_fields(set)).change(set, operation, None)
    }

    fn change(self, set: Set, operation: u32, timeout: Option<Duration>) -> Self {
        // NFTA_DYNSET_OP, _SREG_KEY, _SET_NAME, _TIMEOUT
        let mut attributes = numbers(&[(3, operation), (4, register(0).into())]);
        attributes.push(DefaultNla::new(1, format!("{set}\0").into()));
        let millis = timeout.map(|timeout| timeout.as_millis() as u64);
        attributes.extend(millis.map(|millis| DefaultNla::new(6, millis.to_be_bytes().into())));
        self.then(expression("dynset", attributes))
    }

    fn reset(self) -> Self {
        // NFTA_REJECT_TYPE
        self.protocol(Protocol::Tcp).then(expression(
            "reject",
            numbers(&[(1, libc::NFT_REJECT_TCP_RST as u32)]),
        ))
    }

    fn protocol(self, protocol: Protocol) -> Self {
        self.equals(Field::Protocol, &[protocol as u8])
    }

    fn tcp_flags(self, mask: u8) -> Self {
        self.protocol(Protocol::Tcp).masked(TCP_FLAGS, &[mask])
    }

    fn equals(self, field: Field, value: &[u8]) -> Self {
        self.load(&[field]).compare(Equal, value)
    }

    fn within(self, field: Field, low: &[u8], high: &[u8]) -> Self {
        if low == high {
            return self.equals(field, low);
        }
        self.load(&[field])
            .compare(GreatherThanEqual, low)
            .compare(LessThanEqual, high)
    }

    fn has_bit(self, field: Field, bit: u32) -> Self {
        self.masked(field, &bit.to_ne_bytes()).compare(NotEqual, &[0; 4])
    }

    fn masked(self, field: Field, mask: &[u8]) -> Self {
        self.load(&[field]).bitwise(mask, &vec![0; mask.len()])
    }

    /// Concatenates fields.
    fn load(mut self, fields: &[Field]) -> Self {
        let mut word = 0;
        for field in fields {
            self.expressions.push(field.load(self.family, word));
            word += field.words(self.family);
        }
        self
    }

    /// Writes a header field. `attributes` say how to update the transport checksum.
    fn store(self, field: Field, mut attributes: Vec<Payload>) -> Self {
        if self.family == Family::V4 && matches!(field, Field::Ttl | Field::Source | Field::Destination) {
            attributes.extend(checksum(IPV4_CHECKSUM_OFFSET));
        }
        attributes.extend(field.position(self.family));
        attributes.push(Payload::SourceRegister(register(0)));
        self.then(Expressions::Payload(attributes))
    }

    fn constant(self, word: u32, value: &[u8]) -> Self {
        self.immediate(register(word), DataAttribute::Value(value.into()))
    }

    fn verdict(self, verdict: Verdict) -> Self {
        self.immediate(Register::Verdict, set::verdict(verdict))
    }

    fn immediate(self, to: Register, data: DataAttribute) -> Self {
        self.then(Expressions::Immediate(vec![
            Immediate::DestinationRegister(to),
            Immediate::Data(data),
        ]))
    }

    fn compare(self, operator: Operator, value: &[u8]) -> Self {
        let data = Cmp::Data(DataAttribute::Value(value.into()));
        self.then(Expressions::Cmp(vec![
            Cmp::SourceRegister(register(0)),
            Cmp::Op(operator),
            data,
        ]))
    }

    fn bitwise(self, mask: &[u8], xor: &[u8]) -> Self {
        self.then(Expressions::Bitwise(vec![
            Bitwise::SourceRegister(register(0)),
            Bitwise::DestinationRegister(register(0)),
            Bitwise::Length(mask.len() as u32),
            Bitwise::Mask(DataAttribute::Value(mask.into())),
            Bitwise::Xor(DataAttribute::Value(xor.into())),
        ]))
    }

    /// Replaces a key with its value.
    fn map(self, set: Set) -> Self {
        self.lookup(set, Some(Lookup::DestinationRegister(register(0))))
    }

    fn lookup(self, set: Set, option: Option<Lookup>) -> Self {
        let attributes = [Lookup::Set(set.to_string()), Lookup::SourceRegister(register(0))];
        self.then(Expressions::Lookup(
            attributes.into_iter().chain(option).collect(),
        ))
    }

    fn then(mut self, expression: Expressions) -> Self {
        self.expressions.push(expression);
        self
    }
}

const fn transport(offset: u32, bytes: u32) -> Field {
    Field::Transport { offset, bytes }
}

fn checksum(offset: u32) -> Vec<Payload> {
    vec![Payload::CsumType(ChecksumType::Inet), Payload::CsumOffset(offset)]
}
