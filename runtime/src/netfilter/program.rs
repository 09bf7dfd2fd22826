//! Builds the expressions of an nftables rule.
//!
//! Use only sequences that the `nft` language can express, or `nft list ruleset` fails on the node.

use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::Operator::{self, Equal, GreatherThanEqual, LessThanEqual, NotEqual};
use netlink_packet_netfilter::nftables::{
    Bitwise, ChecksumFlags, ChecksumType, Cmp, DataAttribute, Expressions, Immediate, Lookup, Payload,
    Register, RuleAttribute,
};

use super::{Family, Field, Operand, expression, numbers, octets, register};

pub const TCP: u8 = libc::IPPROTO_TCP as u8;
pub const FIN: u8 = 0x01;
pub const SYN: u8 = 0x02;
pub const RST: u8 = 0x04;
pub const PSH: u8 = 0x08;
pub const ACK: u8 = 0x10;

/// Bits of [`Field::ConntrackState`].
pub const STATE_INVALID: u32 = 1 << 0;
pub const STATE_NEW: u32 = 1 << 3;
pub const STATE_UNTRACKED: u32 = 1 << 6;

/// Values of `enum nft_dynset_ops`.
pub const ADD: u32 = 0;
pub const UPDATE: u32 = 1;
pub const DELETE: u32 = 2;

pub const IPV4_CHECKSUM_OFFSET: u32 = 10;

/// The size of `struct xt_tee_tginfo`, which starts with the next hop.
const TEE_INFO_BYTES: usize = 40;

/// How the kernel sends a packet to a next hop of our choice after conntrack has seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forwarding {
    /// nftables' `dup`.
    Dup,
    /// The xtables target that does the same, for kernels without `nft_dup`. Its next hop is a constant.
    Tee,
}

/// Each step works on the value that starts in the first register.
#[derive(Clone, Debug)]
pub struct Program {
    family: Family,
    expressions: Vec<Expressions>,
}

impl Program {
    pub const fn new(family: Family) -> Self {
        Self {
            family,
            expressions: Vec::new(),
        }
    }

    pub const fn family(&self) -> Family {
        self.family
    }

    pub fn finish(self) -> RuleAttribute {
        RuleAttribute::Expressions(self.expressions.into_iter().map(Into::into).collect())
    }

    /// Sends an untracked copy of the packet to a next hop.
    pub fn copy_to(self, node: IpAddr, forwarding: Forwarding) -> Self {
        if forwarding == Forwarding::Dup {
            return self.constant(0, &octets(node)).copy();
        }
        let mut info = octets(node);
        info.resize(TEE_INFO_BYTES, 0);
        // NFTA_TARGET_REV, _NAME, _INFO
        let mut attributes = numbers(&[(2, 1)]);
        attributes.extend([DefaultNla::new(1, b"TEE\0".into()), DefaultNla::new(3, info)]);
        self.then(expression("target", attributes))
    }

    /// [`Self::copy_to`] the loaded address. It needs [`Forwarding::Dup`].
    pub fn copy(self) -> Self {
        // NFTA_DUP_SREG_ADDR
        self.then(expression("dup", numbers(&[(1, register(0).into())])))
    }

    pub fn endpoint(self, endpoint: SocketAddr) -> Self {
        let port = Field::Destination.words(self.family);
        self.constant(0, &octets(endpoint.ip()))
            .constant(port, &endpoint.port().to_be_bytes())
    }

    /// Translates the destination to the loaded address and, with `has_port`, to the port after it.
    pub fn dnat(self, has_port: bool) -> Self {
        let family = u8::from(NetfilterProtoFamily::from(self.family)).into();
        // NFTA_NAT_TYPE, _FAMILY, _REG_ADDR_MIN, _REG_PROTO_MIN
        let mut attributes = vec![
            (1, libc::NFT_NAT_DNAT as u32),
            (2, family),
            (3, register(0).into()),
        ];
        attributes.extend(has_port.then(|| (5, register(Field::Destination.words(self.family)).into())));
        self.then(expression("nat", numbers(&attributes)))
    }

    /// Adds, refreshes or deletes the loaded key.
    pub fn change(self, set: impl Display, operation: u32, timeout: Option<Duration>) -> Self {
        self.dynset(set, operation, timeout, None)
    }

    /// The same in a map. The value of an element that exists does not change.
    ///
    /// The key must not exceed 16 bytes, or `nft` 1.0.6 crashes when it loads a saved copy of the rule.
    pub fn change_map(
        self,
        map: impl Display,
        (key, value): (&[Operand], Operand),
        operation: u32,
        timeout: Option<Duration>,
    ) -> Self {
        let words = key.iter().map(|part| part.words(self.family)).sum();
        self.load_operands(&[key, &[value]].concat())
            .dynset(map, operation, timeout, Some(register(words)))
    }

    fn dynset(
        self,
        set: impl Display,
        operation: u32,
        timeout: Option<Duration>,
        value: Option<Register>,
    ) -> Self {
        // NFTA_DYNSET_OP, _SREG_KEY, _SREG_DATA, _SET_NAME, _TIMEOUT
        let mut attributes = numbers(&[(3, operation), (4, register(0).into())]);
        attributes.extend(numbers(value.map(|value| (5, value.into())).as_slice()));
        attributes.push(DefaultNla::new(1, format!("{set}\0").into()));
        let millis = timeout.map(|timeout| timeout.as_millis() as u64);
        attributes.extend(millis.map(|millis| DefaultNla::new(6, millis.to_be_bytes().into())));
        self.then(expression("dynset", attributes))
    }

    pub fn reset(self) -> Self {
        // NFTA_REJECT_TYPE
        self.protocol(TCP).then(expression(
            "reject",
            numbers(&[(1, libc::NFT_REJECT_TCP_RST as u32)]),
        ))
    }

    pub fn protocol(self, protocol: u8) -> Self {
        self.equals(Field::Protocol, &[protocol])
    }

    pub fn tcp_flags(self, mask: u8) -> Self {
        self.protocol(TCP).masked(Field::TCP_FLAGS, &[mask])
    }

    pub fn equals(self, field: Field, value: &[u8]) -> Self {
        self.load(&[field]).compare(Equal, value)
    }

    pub fn within(self, field: Field, low: &[u8], high: &[u8]) -> Self {
        if low == high {
            return self.equals(field, low);
        }
        self.load(&[field])
            .compare(GreatherThanEqual, low)
            .compare(LessThanEqual, high)
    }

    pub fn has_bit(self, field: Field, bit: u32) -> Self {
        self.masked(field, &bit.to_ne_bytes()).compare(NotEqual, &[0; 4])
    }

    pub fn masked(self, field: Field, mask: &[u8]) -> Self {
        self.load(&[field]).bitwise(mask, &vec![0; mask.len()])
    }

    /// Concatenates fields.
    pub fn load(self, fields: &[Field]) -> Self {
        self.load_operands(&Operand::all(fields))
    }

    pub fn load_operands(mut self, fields: &[Operand]) -> Self {
        let mut word = 0;
        for field in fields {
            field.load(self.family, word, &mut self.expressions);
            word += field.words(self.family);
        }
        self
    }

    /// Writes a header field. `attributes` say how to update the transport checksum.
    pub fn store(self, field: Field, mut attributes: Vec<Payload>) -> Self {
        if self.family == Family::V4 && matches!(field, Field::Ttl | Field::Source | Field::Destination) {
            attributes.extend(checksum(IPV4_CHECKSUM_OFFSET));
        }
        attributes.extend(field.position(self.family));
        attributes.push(Payload::SourceRegister(register(0)));
        self.then(Expressions::Payload(attributes))
    }

    pub fn constant(self, word: u32, value: &[u8]) -> Self {
        self.immediate(register(word), DataAttribute::Value(value.into()))
    }

    fn immediate(self, to: Register, data: DataAttribute) -> Self {
        self.then(Expressions::Immediate(vec![
            Immediate::DestinationRegister(to),
            Immediate::Data(data),
        ]))
    }

    pub fn compare(self, operator: Operator, value: &[u8]) -> Self {
        let data = Cmp::Data(DataAttribute::Value(value.into()));
        self.then(Expressions::Cmp(vec![
            Cmp::SourceRegister(register(0)),
            Cmp::Op(operator),
            data,
        ]))
    }

    pub fn bitwise(self, mask: &[u8], xor: &[u8]) -> Self {
        self.then(Expressions::Bitwise(vec![
            Bitwise::SourceRegister(register(0)),
            Bitwise::DestinationRegister(register(0)),
            Bitwise::Length(mask.len() as u32),
            Bitwise::Mask(DataAttribute::Value(mask.into())),
            Bitwise::Xor(DataAttribute::Value(xor.into())),
        ]))
    }

    /// Replaces a key with its value.
    pub fn map(self, set: impl Display) -> Self {
        self.lookup(set, Some(Lookup::DestinationRegister(register(0))))
    }

    pub fn lookup(self, set: impl Display, option: Option<Lookup>) -> Self {
        let attributes = [Lookup::Set(set.to_string()), Lookup::SourceRegister(register(0))];
        self.then(Expressions::Lookup(
            attributes.into_iter().chain(option).collect(),
        ))
    }

    pub fn then(mut self, expression: Expressions) -> Self {
        self.expressions.push(expression);
        self
    }

    pub fn verdict(self, data: DataAttribute) -> Self {
        self.immediate(Register::Verdict, data)
    }

    pub fn is_in(self, set: impl Display, is_member: bool) -> Self {
        self.lookup(
            set,
            (!is_member).then_some(Lookup::Flags(libc::NFT_LOOKUP_F_INV as u32)),
        )
    }

    /// Writes the loaded address, and updates the checksums.
    pub fn store_address(self, field: Field) -> Self {
        self.store(field, vec![Payload::CsumFlags(ChecksumFlags::L4PseudoHeader)])
    }
}

/// The attributes of [`Program::store`] that update the checksum at this offset in the field's header.
pub fn checksum(offset: u32) -> Vec<Payload> {
    vec![Payload::CsumType(ChecksumType::Inet), Payload::CsumOffset(offset)]
}
