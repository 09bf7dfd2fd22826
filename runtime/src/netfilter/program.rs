//! Builds the expressions of an nftables rule.
//!
//! The kernel runs a rule's expressions in order, and leaves the rule at the first one that does not match. They pass
//! data in 32-bit registers. The *loaded* value is the one that starts in the first register. For example,
//! `.load(&[Field::Destination]).is_in("vips", true)` is `ip daddr @vips`.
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

use super::attributes::{dup, dynset, nat, reject, target};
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

/// A builder for one rule. Each method appends expressions.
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
        let mut attributes = numbers(&[(target::REV, 1)]);
        attributes.push(DefaultNla::new(target::NAME, b"TEE\0".into()));
        attributes.push(DefaultNla::new(target::INFO, info));
        self.then(expression("target", attributes))
    }

    /// Like [`Self::copy_to`], with the loaded address as the next hop. The kernel must support [`Forwarding::Dup`].
    pub fn copy(self) -> Self {
        self.then(expression(
            "dup",
            numbers(&[(dup::SREG_ADDR, register(0).into())]),
        ))
    }

    /// Loads a constant address and port, as the input of [`Self::dnat`].
    pub fn endpoint(self, endpoint: SocketAddr) -> Self {
        let port_word = Field::Destination.words(self.family);
        self.constant(0, &octets(endpoint.ip()))
            .constant(port_word, &endpoint.port().to_be_bytes())
    }

    /// Translates the destination to the loaded address and, with `has_port`, to the port after it.
    pub fn dnat(self, has_port: bool) -> Self {
        let family = u8::from(NetfilterProtoFamily::from(self.family)).into();
        let mut attributes = vec![
            (nat::TYPE, libc::NFT_NAT_DNAT as u32),
            (nat::FAMILY, family),
            (nat::REG_ADDR_MIN, register(0).into()),
        ];
        if has_port {
            let port_word = Field::Destination.words(self.family);
            attributes.push((nat::REG_PROTO_MIN, register(port_word).into()));
        }
        self.then(expression("nat", numbers(&attributes)))
    }

    /// Changes a set: `operation` is [`ADD`], [`UPDATE`] or [`DELETE`], and applies to the loaded key.
    pub fn change(self, set: impl Display, operation: u32, timeout: Option<Duration>) -> Self {
        self.dynset(set, operation, timeout, None)
    }

    /// Like [`Self::change`] for a map, and loads the key and value in `element` first. An existing key keeps its value.
    ///
    /// The key must not exceed 16 bytes, or `nft` 1.0.6 crashes when it loads a saved copy of the rule.
    pub fn change_map(
        self,
        map: impl Display,
        element: (&[Operand], Operand),
        operation: u32,
        timeout: Option<Duration>,
    ) -> Self {
        let (key, value) = element;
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
        let mut attributes = numbers(&[(dynset::OP, operation), (dynset::SREG_KEY, register(0).into())]);
        if let Some(value) = value {
            attributes.extend(numbers(&[(dynset::SREG_DATA, value.into())]));
        }
        attributes.push(DefaultNla::new(dynset::SET_NAME, format!("{set}\0").into()));
        if let Some(timeout) = timeout {
            let millis = timeout.as_millis() as u64;
            attributes.push(DefaultNla::new(dynset::TIMEOUT, millis.to_be_bytes().into()));
        }
        self.then(expression("dynset", attributes))
    }

    /// Rejects a TCP packet with a reset.
    pub fn reset(self) -> Self {
        self.protocol(TCP).then(expression(
            "reject",
            numbers(&[(reject::TYPE, libc::NFT_REJECT_TCP_RST as u32)]),
        ))
    }

    /// Matches a transport protocol.
    pub fn protocol(self, protocol: u8) -> Self {
        self.equals(Field::Protocol, &[protocol])
    }

    /// Matches TCP, and loads the flags in `mask` for a comparison.
    pub fn tcp_flags(self, mask: u8) -> Self {
        self.protocol(TCP).masked(Field::TCP_FLAGS, &[mask])
    }

    pub fn equals(self, field: Field, value: &[u8]) -> Self {
        self.load(&[field]).compare(Equal, value)
    }

    /// Matches if a field is in `low..=high`.
    pub fn within(self, field: Field, low: &[u8], high: &[u8]) -> Self {
        if low == high {
            return self.equals(field, low);
        }
        self.load(&[field])
            .compare(GreatherThanEqual, low)
            .compare(LessThanEqual, high)
    }

    /// Matches if a bit is set in a 32-bit field of host byte order.
    pub fn has_bit(self, field: Field, bit: u32) -> Self {
        self.masked(field, &bit.to_ne_bytes()).compare(NotEqual, &[0; 4])
    }

    /// Loads `field & mask`.
    pub fn masked(self, field: Field, mask: &[u8]) -> Self {
        self.load(&[field]).bitwise(mask, &vec![0; mask.len()])
    }

    /// Loads the concatenation of the fields. Each starts in a new register.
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

    /// Puts a constant into the registers from index `word` on.
    pub fn constant(self, word: u32, value: &[u8]) -> Self {
        self.immediate(register(word), DataAttribute::Value(value.into()))
    }

    fn immediate(self, to: Register, data: DataAttribute) -> Self {
        self.then(Expressions::Immediate(vec![
            Immediate::DestinationRegister(to),
            Immediate::Data(data),
        ]))
    }

    /// Matches if the comparison of the loaded value with `value` holds.
    pub fn compare(self, operator: Operator, value: &[u8]) -> Self {
        let data = Cmp::Data(DataAttribute::Value(value.into()));
        self.then(Expressions::Cmp(vec![
            Cmp::SourceRegister(register(0)),
            Cmp::Op(operator),
            data,
        ]))
    }

    /// Replaces the loaded value with `(loaded & mask) ^ xor`.
    pub fn bitwise(self, mask: &[u8], xor: &[u8]) -> Self {
        self.then(Expressions::Bitwise(vec![
            Bitwise::SourceRegister(register(0)),
            Bitwise::DestinationRegister(register(0)),
            Bitwise::Length(mask.len() as u32),
            Bitwise::Mask(DataAttribute::Value(mask.into())),
            Bitwise::Xor(DataAttribute::Value(xor.into())),
        ]))
    }

    /// Replaces the loaded key with its value in a map. Does not match if the key is absent.
    pub fn map(self, set: impl Display) -> Self {
        self.lookup(set, Some(Lookup::DestinationRegister(register(0))))
    }

    /// Looks up the loaded key in a set. `option` is a further attribute, such as the register for the result.
    pub fn lookup(self, set: impl Display, option: Option<Lookup>) -> Self {
        let attributes = [Lookup::Set(set.to_string()), Lookup::SourceRegister(register(0))];
        self.then(Expressions::Lookup(
            attributes.into_iter().chain(option).collect(),
        ))
    }

    /// Appends any expression.
    pub fn then(mut self, expression: Expressions) -> Self {
        self.expressions.push(expression);
        self
    }

    pub fn verdict(self, data: DataAttribute) -> Self {
        self.immediate(Register::Verdict, data)
    }

    /// Matches if the loaded key is in a set or, if `is_member` is false, if it is not.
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
