//! Describes the types of a set to the `nft` program. The kernel stores these descriptions without reading them.
//!
//! Without them, a firewall saved with `nft list ruleset` would fail to load. The numbers are those of nft's
//! `datatype.h`, `expression.h` and `proto.h`, and libnftnl's `udata.h`.

use netlink_packet_netfilter::nftables::SetAttribute;

use super::{Family, Field, Operand};

const BITS_PER_TYPE: u32 = 6;

const KEY_BYTE_ORDER: u8 = 0;
const VALUE_BYTE_ORDER: u8 = 1;
const KEY_TYPEOF: u8 = 3;
const VALUE_TYPEOF: u8 = 4;

const PAYLOAD: u32 = 7;
const META: u32 = 9;
const CONCAT: u32 = 13;
const NUMGEN: u32 = 23;

/// The attributes that every set needs, except its table.
pub fn declaration(family: Family, name: String, key: &[Field], value: &[Field]) -> Vec<SetAttribute> {
    common(family, name, &Operand::all(key), &Operand::all(value))
}

/// The same, and the type of the value unless that is empty.
pub fn declaration_with_value(
    family: Family,
    name: String,
    key: &[Operand],
    value: &[Operand],
) -> Vec<SetAttribute> {
    let mut attributes = common(family, name, key, value);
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

fn common(family: Family, name: String, key: &[Operand], value: &[Operand]) -> Vec<SetAttribute> {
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
        Operand::Field(Field::Source | Field::Destination) if family == Family::V4 => 7,
        Operand::Field(Field::Source | Field::Destination) => 8,
        Operand::SourceMac => 9,
        Operand::Field(Field::Protocol) => 12,
        Operand::Field(Field::SourcePort | Field::DestinationPort) => 13,
        Operand::Field(Field::Interface | Field::OutputInterface) => 20,
        Operand::Priority => 23,
        _integer => 4,
    };
    operands
        .iter()
        .fold(0, |all, operand| all << BITS_PER_TYPE | id(operand))
}

/// Byte orders, and `typeof` expressions if the key has an integer, whose type has no fixed size.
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
            ] => 1,
            [_big_endian] => 2,
            _mixed => 0,
        };
        data.extend(tagged(order_tag, &order.to_ne_bytes()));
        if needs_typeof {
            data.extend(tagged(typeof_tag, &expression(family, fields)));
        }
    }
    data
}

fn expression(family: Family, fields: &[Operand]) -> Vec<u8> {
    let numbers = |values: &[u32]| list(values.iter().map(|value| value.to_ne_bytes().into()));
    // A payload is identified by its protocol and field.
    let (kind, arguments) = match (fields, family) {
        ([Operand::Field(Field::Source)], Family::V4) => (PAYLOAD, numbers(&[12, 11])),
        ([Operand::Field(Field::Destination)], Family::V4) => (PAYLOAD, numbers(&[12, 12])),
        ([Operand::Field(Field::Source)], Family::V6) => (PAYLOAD, numbers(&[13, 8])),
        ([Operand::Field(Field::Destination)], Family::V6) => (PAYLOAD, numbers(&[13, 9])),
        ([Operand::Field(Field::SourcePort)], _) => (PAYLOAD, numbers(&[11, 1])),
        ([Operand::Field(Field::DestinationPort)], _) => (PAYLOAD, numbers(&[11, 2])),
        ([Operand::Field(Field::TCP_SEQUENCE)], _) => (PAYLOAD, numbers(&[8, 3])),
        ([Operand::Field(Field::TCP_ACKNOWLEDGMENT)], _) => (PAYLOAD, numbers(&[8, 4])),
        ([Operand::Field(Field::Protocol)], _) => (META, numbers(&[libc::NFT_META_L4PROTO as u32])),
        ([Operand::Priority], _) => (META, numbers(&[libc::NFT_META_PRIORITY as u32])),
        ([_integer], _) => (NUMGEN, numbers(&[libc::NFT_NG_RANDOM as u32, 1, 0])),
        _ => (
            CONCAT,
            list(fields.chunks(1).map(|field| expression(family, field))),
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

fn tagged(tag: u8, value: &[u8]) -> Vec<u8> {
    [&[tag, value.len() as u8], value].concat()
}
