//! The values that rules read from a packet, and the nftables expressions that load them.
//!
//! An expression loads its value into consecutive 32-bit registers. A `word` is the index of such a register.

use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::nftables::{Expressions, Meta, MetaKey, Payload};

use super::attributes::{ct, hash, numgen};
use super::{Family, expression, numbers, register};

/// The first of the scratch registers into which the inputs of an [`Operand::Hash`] are loaded.
const HASH_INPUT: u32 = 4;

/// A header field of a packet, or metadata that the kernel keeps about the packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    /// The index of the input interface.
    Interface,
    OutputInterface,
    EtherType,
    Mark,
    Source,
    Destination,
    Ttl,
    /// The flags and the fragment offset of IPv4.
    Fragmentation,
    Protocol,
    SourcePort,
    DestinationPort,
    /// Bytes after the start of the transport header.
    Transport {
        offset: u32,
        bytes: u32,
    },
    /// The destination before DNAT.
    OriginalDestination,
    /// 0 for the direction of the first packet.
    ConntrackDirection,
    ConntrackState,
    ConntrackStatus,
    /// A random number in `first..first + count`. With a count of 1 it is a constant, which is the only way to put a
    /// constant into a set key that `nft` can list.
    Number {
        first: u32,
        count: u32,
    },
}

/// Any value that a rule can load. New kinds go here, because [`Field`] is released as an exhaustive enum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operand {
    Field(Field),
    /// The traffic control class, which rules can also write.
    Priority,
    SourceMac,
    ConntrackMark,
    /// A hash of the fields, modulo `modulus`. Load it into one of the first four registers, because its inputs
    /// overwrite the later ones.
    Hash {
        fields: &'static [Field],
        seed: u32,
        modulus: u32,
    },
}

impl Operand {
    /// Converts a list of fields.
    pub fn all(fields: &[Field]) -> Vec<Self> {
        fields.iter().copied().map(Self::Field).collect()
    }

    pub(super) const fn words(self, family: Family) -> u32 {
        match self {
            Self::Field(field) => field.words(family),
            Self::Priority | Self::ConntrackMark | Self::Hash { .. } => 1,
            Self::SourceMac => 2,
        }
    }

    /// Appends the expressions that load the value into the registers from `word` on.
    pub(super) fn load(self, family: Family, word: u32, expressions: &mut Vec<Expressions>) {
        let to = register(word);
        let last = match self {
            Self::Field(field) => field.load(family, word),
            Self::Hash {
                fields,
                seed,
                modulus,
            } => {
                let mut words = 0;
                for field in fields {
                    expressions.push(field.load(family, HASH_INPUT + words));
                    words += field.words(family);
                }
                let attributes = [
                    (hash::SREG, register(HASH_INPUT).into()),
                    (hash::DREG, to.into()),
                    (hash::LEN, words * 4),
                    (hash::MODULUS, modulus),
                    (hash::SEED, seed),
                ];
                expression("hash", numbers(&attributes))
            }
            Self::Priority => {
                Expressions::Meta(vec![Meta::DestinationRegister(to), Meta::Key(MetaKey::Priority)])
            }
            Self::ConntrackMark => expression(
                "ct",
                numbers(&[(ct::DREG, to.into()), (ct::KEY, libc::NFT_CT_MARK as u32)]),
            ),
            Self::SourceMac => Expressions::Payload(vec![
                Payload::Base(libc::NFT_PAYLOAD_LL_HEADER as u32),
                Payload::Offset(6),
                Payload::Len(6),
                Payload::DestinationRegister(to),
            ]),
        };
        expressions.push(last);
    }
}

impl Field {
    pub const TCP_SEQUENCE: Self = Self::transport(4, 4);
    pub const TCP_ACKNOWLEDGMENT: Self = Self::transport(8, 4);
    pub const TCP_FLAGS: Self = Self::transport(13, 1);

    pub const fn transport(offset: u32, bytes: u32) -> Self {
        Self::Transport { offset, bytes }
    }

    /// The size of the value in bytes.
    pub const fn bytes(self, family: Family) -> u32 {
        match (self, family) {
            (Self::Transport { bytes, .. }, _) => bytes,
            (Self::Ttl | Self::Protocol | Self::ConntrackDirection, _) => 1,
            (Self::SourcePort | Self::DestinationPort | Self::EtherType | Self::Fragmentation, _) => 2,
            (Self::Source | Self::Destination | Self::OriginalDestination, Family::V6) => 16,
            _ => 4,
        }
    }

    /// The number of 32-bit registers that the value occupies.
    pub const fn words(self, family: Family) -> u32 {
        self.bytes(family).div_ceil(4)
    }

    /// The position of a header field; empty for metadata.
    pub(super) fn position(self, family: Family) -> Vec<Payload> {
        let network = libc::NFT_PAYLOAD_NETWORK_HEADER;
        let transport = libc::NFT_PAYLOAD_TRANSPORT_HEADER;
        let (base, offset) = match (self, family) {
            (Self::Fragmentation, _) => (network, 6),
            (Self::Ttl, Family::V4) => (network, 8),
            (Self::Protocol, Family::V4) => (network, 9),
            (Self::Source, Family::V4) => (network, 12),
            (Self::Destination, Family::V4) => (network, 16),
            (Self::Ttl, Family::V6) => (network, 7),
            (Self::Source, Family::V6) => (network, 8),
            (Self::Destination, Family::V6) => (network, 24),
            (Self::SourcePort, _) => (transport, 0),
            (Self::DestinationPort, _) => (transport, 2),
            (Self::Transport { offset, .. }, _) => (transport, offset),
            _ => return Vec::new(),
        };
        vec![
            Payload::Base(base as u32),
            Payload::Offset(offset),
            Payload::Len(self.bytes(family)),
        ]
    }

    /// The expression that loads the field into the registers from `word` on.
    pub(super) fn load(self, family: Family, word: u32) -> Expressions {
        let to = register(word);
        let meta = |key| Expressions::Meta(vec![Meta::DestinationRegister(to), Meta::Key(key)]);
        let conntrack = |key: i32| expression("ct", numbers(&[(ct::DREG, to.into()), (ct::KEY, key as u32)]));
        match self {
            Self::Interface => meta(MetaKey::Iif),
            Self::OutputInterface => meta(MetaKey::Oif),
            Self::EtherType => meta(MetaKey::EtherTypeProtocol),
            Self::Mark => meta(MetaKey::Mark),
            Self::OriginalDestination => {
                let key = match family {
                    Family::V4 => ct::KEY_DST_IP,
                    Family::V6 => ct::KEY_DST_IP6,
                };
                let mut attributes = numbers(&[(ct::DREG, to.into()), (ct::KEY, key)]);
                attributes.push(DefaultNla::new(ct::DIRECTION, vec![ct::DIRECTION_ORIGINAL]));
                expression("ct", attributes)
            }
            // IPv6 may have extension headers. IPv4 rules read the header field, which is faster.
            Self::Protocol if family == Family::V6 => meta(MetaKey::L4Proto),
            Self::ConntrackDirection => conntrack(libc::NFT_CT_DIRECTION),
            Self::ConntrackState => conntrack(libc::NFT_CT_STATE),
            Self::ConntrackStatus => conntrack(libc::NFT_CT_STATUS),
            Self::Number { first, count } => {
                let attributes = [
                    (numgen::DREG, to.into()),
                    (numgen::MODULUS, count),
                    (numgen::TYPE, libc::NFT_NG_RANDOM as u32),
                    (numgen::OFFSET, first),
                ];
                expression("numgen", numbers(&attributes))
            }
            _ => {
                Expressions::Payload([self.position(family), vec![Payload::DestinationRegister(to)]].concat())
            }
        }
    }
}
