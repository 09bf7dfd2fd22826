//! The values that rules read from a packet, and the nftables expressions that load them.

use netlink_packet_core::DefaultNla;
use netlink_packet_netfilter::nftables::{Expressions, Meta, MetaKey, Payload};

use super::{Family, expression, numbers, register};

/// The first register of the fields that are hashed.
const HASH_INPUT: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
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
    /// A random number from `first` up to `first + count`. It is also the only way to put a constant into a key
    /// that `nft` can list.
    Number {
        first: u32,
        count: u32,
    },
}

/// A [`Field`], or one of the values that its closed list lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operand {
    Field(Field),
    /// The traffic control class, which rules can also write.
    Priority,
    SourceMac,
    ConntrackMark,
    /// A hash of the fields that is less than `modulus`. It must be within the first four registers.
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
                // NFTA_HASH_SREG, _DREG, _LEN, _MODULUS, _SEED
                let attributes = [
                    (1, register(HASH_INPUT).into()),
                    (2, to.into()),
                    (3, words * 4),
                    (4, modulus),
                    (5, seed),
                ];
                expression("hash", numbers(&attributes))
            }
            Self::Priority => {
                Expressions::Meta(vec![Meta::DestinationRegister(to), Meta::Key(MetaKey::Priority)])
            }
            // NFTA_CT_DREG, _KEY
            Self::ConntrackMark => {
                expression("ct", numbers(&[(1, to.into()), (2, libc::NFT_CT_MARK as u32)]))
            }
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
        let (network, transport) = (
            libc::NFT_PAYLOAD_NETWORK_HEADER,
            libc::NFT_PAYLOAD_TRANSPORT_HEADER,
        );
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

    pub(super) fn load(self, family: Family, word: u32) -> Expressions {
        let to = register(word);
        let meta = |key| Expressions::Meta(vec![Meta::DestinationRegister(to), Meta::Key(key)]);
        // NFTA_CT_DREG, _KEY
        let conntrack = |key: i32| expression("ct", numbers(&[(1, to.into()), (2, key as u32)]));
        match self {
            Self::Interface => meta(MetaKey::Iif),
            Self::OutputInterface => meta(MetaKey::Oif),
            Self::EtherType => meta(MetaKey::EtherTypeProtocol),
            Self::Mark => meta(MetaKey::Mark),
            Self::OriginalDestination => {
                // NFT_CT_DST_IP or _DST_IP6, with NFTA_CT_DIRECTION
                let key = if family == Family::V4 { 20 } else { 22 };
                let mut attributes = numbers(&[(1, to.into()), (2, key)]);
                attributes.push(DefaultNla::new(3, vec![0]));
                expression("ct", attributes)
            }
            // IPv6 may have extension headers. IPv4 rules read the header field, which is faster.
            Self::Protocol if family == Family::V6 => meta(MetaKey::L4Proto),
            Self::ConntrackDirection => conntrack(libc::NFT_CT_DIRECTION),
            Self::ConntrackState => conntrack(libc::NFT_CT_STATE),
            Self::ConntrackStatus => conntrack(libc::NFT_CT_STATUS),
            Self::Number { first, count } => {
                // NFTA_NG_DREG, _MODULUS, _TYPE, _OFFSET
                let attributes = [
                    (1, to.into()),
                    (2, count),
                    (3, libc::NFT_NG_RANDOM as u32),
                    (4, first),
                ];
                expression("numgen", numbers(&attributes))
            }
            _ => {
                Expressions::Payload([self.position(family), vec![Payload::DestinationRegister(to)]].concat())
            }
        }
    }
}
