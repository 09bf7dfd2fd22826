//! Describes the types of a set to the `nft` program. The kernel stores these descriptions without reading them.
//!
//! Without them, a firewall saved with `nft list ruleset` would fail to load. The numbers are those of nft's
//! `datatype.h`, `expression.h` and `proto.h`, and libnftnl's `udata.h`.
//!
//! A *concatenation* is a key or value of several fields, such as `ip saddr . th sport`.

use netlink_packet_netfilter::nftables::SetAttribute;

use super::{Family, Field, Operand};

/// The type of a concatenation packs the data types of its parts into one number, with this many bits for each.
const BITS_PER_TYPE: u32 = 6;

// Data types.
const TYPE_INTEGER: u32 = 4;
const TYPE_IPADDR: u32 = 7;
const TYPE_IP6ADDR: u32 = 8;
const TYPE_ETHERADDR: u32 = 9;
const TYPE_INET_PROTOCOL: u32 = 12;
const TYPE_INET_SERVICE: u32 = 13;
const TYPE_IFINDEX: u32 = 20;
const TYPE_CLASSID: u32 = 23;

// Byte orders.
const NO_BYTE_ORDER: u32 = 0;
const HOST_ENDIAN: u32 = 1;
const BIG_ENDIAN: u32 = 2;

// The tags of the records in a set's user data.
const KEY_BYTE_ORDER: u8 = 0;
const VALUE_BYTE_ORDER: u8 = 1;
const KEY_TYPEOF: u8 = 3;
const VALUE_TYPEOF: u8 = 4;

// The kinds of expression in a `typeof`.
const PAYLOAD: u32 = 7;
const META: u32 = 9;
const CONCAT: u32 = 13;
const NUMGEN: u32 = 23;

// The arguments of a payload expression: nft's number for the protocol, and for the field in its header.
const IP_SADDR: [u32; 2] = [12, 11];
const IP_DADDR: [u32; 2] = [12, 12];
const IP6_SADDR: [u32; 2] = [13, 8];
const IP6_DADDR: [u32; 2] = [13, 9];
const TH_SPORT: [u32; 2] = [11, 1];
const TH_DPORT: [u32; 2] = [11, 2];
const TCP_SEQUENCE: [u32; 2] = [8, 3];
const TCP_ACKSEQ: [u32; 2] = [8, 4];

/// The attributes that every set needs, except its table.
pub fn declaration(family: Family, name: String, key: &[Field], value: &[Field]) -> Vec<SetAttribute> {
    key_attributes(family, name, &Operand::all(key), &Operand::all(value))
}

/// Like [`declaration`], plus the type and length of a map's value. An empty `value` declares a plain set.
pub fn declaration_with_value(
    family: Family,
    name: String,
    key: &[Operand],
    value: &[Operand],
) -> Vec<SetAttribute> {
    let mut attributes = key_attributes(family, name, key, value);
    if !value.is_empty() {
        attributes.push(SetAttribute::DataType(type_of(family, value)));
        attributes.push(SetAttribute::DataLen(length_of(family, value)));
    }
    attributes
}

/// The length in bytes of a concatenation.
pub fn length(family: Family, fields: &[Field]) -> u32 {
    length_of(family, &Operand::all(fields))
}

/// The data type of a concatenation.
pub fn id(family: Family, fields: &[Field]) -> u32 {
    type_of(family, &Operand::all(fields))
}

fn key_attributes(family: Family, name: String, key: &[Operand], value: &[Operand]) -> Vec<SetAttribute> {
    vec![
        SetAttribute::Name(name),
        // Required, although rules refer to the set by name.
        SetAttribute::Id(0),
        SetAttribute::KeyType(type_of(family, key)),
        SetAttribute::KeyLen(length_of(family, key)),
        SetAttribute::UserData(user_data(family, key, value)),
    ]
}

fn length_of(family: Family, operands: &[Operand]) -> u32 {
    match operands {
        [Operand::SourceMac] => 6,
        _ => operands.iter().map(|operand| operand.words(family) * 4).sum(),
    }
}

fn type_of(family: Family, operands: &[Operand]) -> u32 {
    let id = |operand: &Operand| match operand {
        Operand::Field(Field::Source | Field::Destination) if family == Family::V4 => TYPE_IPADDR,
        Operand::Field(Field::Source | Field::Destination) => TYPE_IP6ADDR,
        Operand::SourceMac => TYPE_ETHERADDR,
        Operand::Field(Field::Protocol) => TYPE_INET_PROTOCOL,
        Operand::Field(Field::SourcePort | Field::DestinationPort) => TYPE_INET_SERVICE,
        Operand::Field(Field::Interface | Field::OutputInterface) => TYPE_IFINDEX,
        Operand::Priority => TYPE_CLASSID,
        _integer => TYPE_INTEGER,
    };
    operands
        .iter()
        .fold(0, |all, operand| all << BITS_PER_TYPE | id(operand))
}

/// Encodes a set's user data: the byte orders of key and value. If the key contains an integer, whose data type has
/// no fixed size, `nft` also needs a `typeof` expression for both.
fn user_data(family: Family, key: &[Operand], value: &[Operand]) -> Vec<u8> {
    let needs_typeof = key.iter().any(|part| {
        matches!(
            part,
            Operand::Hash { .. } | Operand::Field(Field::Number { .. } | Field::Transport { .. })
        )
    });
    let mut data = Vec::new();
    for (fields, order_tag, typeof_tag) in [
        (key, KEY_BYTE_ORDER, KEY_TYPEOF),
        (value, VALUE_BYTE_ORDER, VALUE_TYPEOF),
    ] {
        let order: u32 = match fields {
            [] => continue,
            [
                Operand::Priority
                | Operand::Field(Field::Interface | Field::OutputInterface | Field::Number { .. }),
            ] => HOST_ENDIAN,
            [_big_endian] => BIG_ENDIAN,
            _mixed => NO_BYTE_ORDER,
        };
        data.extend(tagged(order_tag, &order.to_ne_bytes()));
        if needs_typeof {
            data.extend(tagged(typeof_tag, &typeof_expression(family, fields)));
        }
    }
    data
}

/// Encodes the expression that `nft` prints after `typeof`, such as `ip saddr . th sport`.
fn typeof_expression(family: Family, fields: &[Operand]) -> Vec<u8> {
    let numbers = |values: &[u32]| list(values.iter().map(|value| value.to_ne_bytes().into()));
    let (kind, arguments) = match (fields, family) {
        ([Operand::Field(Field::Source)], Family::V4) => (PAYLOAD, numbers(&IP_SADDR)),
        ([Operand::Field(Field::Destination)], Family::V4) => (PAYLOAD, numbers(&IP_DADDR)),
        ([Operand::Field(Field::Source)], Family::V6) => (PAYLOAD, numbers(&IP6_SADDR)),
        ([Operand::Field(Field::Destination)], Family::V6) => (PAYLOAD, numbers(&IP6_DADDR)),
        ([Operand::Field(Field::SourcePort)], _) => (PAYLOAD, numbers(&TH_SPORT)),
        ([Operand::Field(Field::DestinationPort)], _) => (PAYLOAD, numbers(&TH_DPORT)),
        ([Operand::Field(Field::TCP_SEQUENCE)], _) => (PAYLOAD, numbers(&TCP_SEQUENCE)),
        ([Operand::Field(Field::TCP_ACKNOWLEDGMENT)], _) => (PAYLOAD, numbers(&TCP_ACKSEQ)),
        ([Operand::Field(Field::Protocol)], _) => (META, numbers(&[libc::NFT_META_L4PROTO as u32])),
        ([Operand::Priority], _) => (META, numbers(&[libc::NFT_META_PRIORITY as u32])),
        // Any other operand is described as `numgen random mod 1 offset 0`, whose type is a 32-bit integer.
        ([_integer], _) => (NUMGEN, numbers(&[libc::NFT_NG_RANDOM as u32, 1, 0])),
        _ => (
            CONCAT,
            list(fields.chunks(1).map(|field| typeof_expression(family, field))),
        ),
    };
    list([kind.to_ne_bytes().into(), arguments].into_iter())
}

/// Tags each item with its position.
fn list(items: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    items
        .zip(0..)
        .flat_map(|(item, tag)| tagged(tag, &item))
        .collect()
}

/// Encodes one type-length-value record.
fn tagged(tag: u8, value: &[u8]) -> Vec<u8> {
    [&[tag, value.len() as u8], value].concat()
}
