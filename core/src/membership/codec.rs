//! Version 1 wire format of packets and member identities. Frozen: see `docs/contributing/gossip.md`.
//!
//! `wire_types!` declares each serialized type, and converts it from and to the internal type named after `for`,
//! which documents the fields. Variants and fields are encoded by position, so their order must not change.

use std::net::SocketAddr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{SenderId, identity, packet};
use crate::codec::{Wire, append, decode_exact, wire_scalars, wire_types};

wire_types! {
    enum Packet<'a> for packet::Packet<'a> {
        Swim(bytes: &'a [u8]),
        Ownership(bytes: &'a [u8]),
        Hello(identity: Identity),
        Welcome { identity: Identity, echo: u64 },
        Leave,
        Superseded { target: u64, known: u64, echo: u64 },
        Heartbeat { next: u16 },
        Ask(last_seen: LastSeen),
        Heard { last_seen: LastSeen, ago: u16 },
        Silent(last_seen: LastSeen),
        Reached,
    }
    struct Identity for identity::Identity { name: String, boot: u64, renewal: u32, address: SocketAddr }
    struct LastSeen for packet::LastSeen { of: u64, boot: u64, counter: u64 }
}

wire_scalars! { SenderId(u64) }

impl<'a> packet::Packet<'a> {
    /// Appends the encoded packet to `bytes`.
    pub(super) fn append_to(&self, bytes: Vec<u8>) -> Vec<u8> {
        append(bytes, &Packet::from_internal(self))
    }

    /// Decodes a plaintext; `None` if it is malformed or has trailing bytes.
    pub(super) fn decode(plaintext: &'a [u8]) -> Option<Self> {
        decode_exact(plaintext).map(Packet::into_internal)
    }
}

// foca embeds identities in its own messages through these two impls.
impl Serialize for identity::Identity {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Identity::from_internal(self).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for identity::Identity {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Identity::deserialize(deserializer).map(Identity::into_internal)
    }
}

#[cfg(test)]
mod tests;
