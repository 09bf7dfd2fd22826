//! Describes the types of a set to the `nft` program. The kernel stores these descriptions without reading them.
//!
//! Without them, a firewall saved with `nft list ruleset` would fail to load. The numbers are those of nft's
//! `datatype.h`, `expression.h` and `proto.h`, and libnftnl's `udata.h`.

use netlink_packet_netfilter::nftables::SetAttribute;

use super::{Family, Field};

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
    vec![
        SetAttribute::Name(name),
        // Required, although rules refer to the set by name.
        SetAttribute::Id(0),
        SetAttribute::KeyType(id(family, key)),
        SetAttribute::KeyLen(length(family, key)),
        SetAttribute::UserData(user_data(family, key, value)),
    ]
}

/// The length in bytes of a concatenation.
pub fn length(family: Family, fields: &[Field]) -> u32 {
    fields.iter().map(|field| field.words(family) * 4).sum()
}

/// The data type of a concatenation.
pub fn id(family: Family, fields: &[Field]) -> u32 {
    let id = |field: &Field| match (field, family) {
        (Field::Source | Field::Destination, Family::V4) => 7,
        (Field::Source | Field::Destination, Family::V6) => 8,
        (Field::Protocol, _) => 12,
        (Field::SourcePort | Field::DestinationPort, _) => 13,
        (Field::Interface, _) => 20,
        _integer => 4,
    };
    fields
        .iter()
        .fold(0, |all, field| all << BITS_PER_TYPE | id(field))
}

/// Byte orders, and `typeof` expressions if the key has an integer, whose type has no fixed size.
fn user_data(family: Family, key: &[Field], value: &[Field]) -> Vec<u8> {
    let needs_typeof = key
        .iter()
        .any(|field| matches!(field, Field::Number { .. } | Field::Transport { .. }));
    let mut data = Vec::new();
    for (fields, order_tag, typeof_tag) in [
        (key, KEY_BYTE_ORDER, KEY_TYPEOF),
        (value, VALUE_BYTE_ORDER, VALUE_TYPEOF),
    ] {
        let order: u32 = match fields {
            [] => continue,
            [Field::Interface | Field::Number { .. }] => 1,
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

fn expression(family: Family, fields: &[Field]) -> Vec<u8> {
    let numbers = |values: &[u32]| list(values.iter().map(|value| value.to_ne_bytes().into()));
    // A payload is identified by its protocol and field.
    let (kind, arguments) = match (fields, family) {
        ([Field::Source], Family::V4) => (PAYLOAD, numbers(&[12, 11])),
        ([Field::Destination], Family::V4) => (PAYLOAD, numbers(&[12, 12])),
        ([Field::Source], Family::V6) => (PAYLOAD, numbers(&[13, 8])),
        ([Field::Destination], Family::V6) => (PAYLOAD, numbers(&[13, 9])),
        ([Field::SourcePort], _) => (PAYLOAD, numbers(&[11, 1])),
        ([Field::DestinationPort], _) => (PAYLOAD, numbers(&[11, 2])),
        ([Field::TCP_SEQUENCE], _) => (PAYLOAD, numbers(&[8, 3])),
        ([Field::TCP_ACKNOWLEDGMENT], _) => (PAYLOAD, numbers(&[8, 4])),
        ([Field::Protocol], _) => (META, numbers(&[libc::NFT_META_L4PROTO as u32])),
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
