//! Version 1 wire format of ownership messages. Frozen: see `docs/contributing/gossip.md`.
//!
//! In `wire_types!`, `struct A for B` declares the postcard layout `A`, and its conversions from and to the internal type
//! `B`, which documents the fields. The order of fields and variants here determines the bytes.

use std::net::IpAddr;

use ipnet::IpNet;

use super::message;
use crate::codec::{Family, Wire, append, decode_exact, wire_types};
use crate::net::interface;
use crate::placement::table;
use crate::reason;

wire_types! {
    enum Message for message::Message {
        Digest(digest: Digest),
        Have(have: Have),
        Profile(profile: Profile),
        Changes(changes: Changes),
        FloorsWanted { after: Option<IpAddr> },
        Floors(page: EpochsPage),
        HigherFloors(epochs: Vec<HighestEpoch>),
        Offers(offers: Vec<Offer>),
        Refusals(refusals: Vec<Refusal>),
        Leave { table: u64 },
        FactsWanted(wanted: StateRequest),
        Facts(part: StatePart),
        Ask(digest: Digest),
        Checked(checked: Checked),
        InDemand(vips: Vec<IpAddr>),
    }

    struct Digest for message::Digest { profile: u64, table: u64, have: Have }
    struct Have for message::Have { boot: u64, profile: u64, table: u64 }

    struct Profile for message::Profile {
        version: u64,
        stage: Stage,
        follows_api: bool,
        is_proxy_unhealthy: bool,
        interfaces: Vec<Interface>,
    }
    enum Stage for message::Stage { Starting, Syncing, Ready, Draining }
    struct Interface for interface::Interface {
        index: u32,
        name: String,
        mac: [u8; 6],
        port_macs: Vec<[u8; 6]>,
        addresses: Vec<IpNet>,
        default_routes: Vec<Family>,
    }

    struct Changes for table::Changes { after: u64, upto: u64, entries: Vec<Entry> }
    struct Entry for table::Entry { vip: IpAddr, version: u64, epoch: u64, standing: RecordState }
    enum RecordState for table::RecordState {
        Held { slot: u8 },
        Released { reason: MoveReason, claim_version: u64 },
        Silent,
        Tentative { slot: u8 },
    }
    enum MoveReason for reason::MoveReason {
        Unowned, NodeDown, Leave, Drain, Ineligible, Healed,
        Gone, OfferFailed, FloorRaised, Preferred, Requested, Rebalanced,
    }

    struct EpochsPage for message::EpochsPage { after: Option<IpAddr>, floors: Vec<HighestEpoch>, rest: Rest }
    struct HighestEpoch for message::HighestEpoch { vip: IpAddr, epoch: u64, gone_version: u64 }
    enum Rest for message::Rest { None, Follows, Waits }

    struct Offer for message::Offer { vip: IpAddr, epoch: u64, reason: MoveReason }
    struct Refusal for message::Refusal { vip: IpAddr, epoch: u64 }

    struct StateRequest for message::StateRequest { revision: Option<u64>, part: u32 }
    struct StatePart for message::StatePart { revision: u64, part: u32, parts: u32, bytes: Vec<u8> }

    struct Checked for message::Checked { vip: IpAddr, epoch: u64, answered_by: Option<[u8; 6]>, is_node: bool }
}

impl message::Message {
    /// Encodes the message for gossip. The `Serialize` impl does not define the wire format.
    pub fn encode(&self) -> Vec<u8> {
        append(Vec::new(), &Message::from_internal(self))
    }

    /// Decodes a message; `None` if it is malformed, has trailing bytes or is an [`Extension`](super::extension::Extension).
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        decode_exact(bytes).map(Message::into_internal)
    }
}

#[cfg(test)]
mod tests;
