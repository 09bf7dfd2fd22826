//! Decodes a peer's gossip message, and tells which component of the speaker it is for.
//!
//! A message belongs either to the election, or to a numbered extension. See `docs/contributing/gossip.md`.

use super::advisories::{self, Advisory};
use super::reachability::{self, Report, RouteReport};
use crate::address_check;
use crate::ownership::{self, Extension};

#[derive(Debug)]
pub(super) enum Incoming {
    Election(ownership::Message),
    Advisory(Advisory),
    Reachability(Report),
    Routes(RouteReport),
    AddressCheck(address_check::Message),
    /// An extension with this ID, probably from a newer release.
    UnknownExtension(u32),
}

impl Incoming {
    /// Returns `None` for a malformed message.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let Some(Extension { id, data }) = Extension::decode(bytes) else {
            return ownership::Message::decode(bytes).map(Self::Election);
        };
        match id {
            advisories::EXTENSION => Advisory::decode(data).map(Self::Advisory),
            reachability::EXTENSION => Report::decode(data).map(Self::Reachability),
            reachability::ROUTES_EXTENSION => RouteReport::decode(data).map(Self::Routes),
            address_check::EXTENSION => address_check::Message::decode(data).map(Self::AddressCheck),
            _ => Some(Self::UnknownExtension(id)),
        }
    }
}
