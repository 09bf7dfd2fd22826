//! The members that are up, and the mapping from sender IDs to node names.
//!
//! Converts the identity changes of foca, the SWIM library, into `Up` and `Down` events. A member that was wrongly
//! declared down rejoins under a new foca identity, called a *renewal*. Its node and boot ID stay the same, so the
//! renewal itself causes no event.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::identity::Identity;
use super::send::Receiver;
use super::{Output, SenderId};
use crate::k8s::node::{Boot, NodeName};

/// Maximum names remembered; equals the limit on tracked senders.
const MAX_NAMES: usize = 4096;

/// A member that is Up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its node.
    pub name: NodeName,
    /// Its boot ID. A later boot replaces an earlier one without a `Down` in between.
    pub boot: Boot,
    /// Its gossip address.
    pub address: SocketAddr,
    /// Its ID in envelope headers.
    pub(super) id: SenderId,
}

/// Why a member went down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Departure {
    /// It announced its exit.
    Left,
    /// It timed out.
    Silent,
}

/// The current members.
#[derive(Debug, Default)]
pub(super) struct Roster {
    members: BTreeMap<NodeName, Member>,
    /// Members that announced their exit, until foca reports them down.
    leaving: BTreeSet<NodeName>,
    /// The node of each sender ID, including members that are down.
    names: BTreeMap<SenderId, NodeName>,
}

impl Departure {
    /// The stable metric label and log value.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Left => "Left",
            Self::Silent => "Silent",
        }
    }
}

impl Roster {
    /// The members that are Up, by name.
    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// All members, as destinations of one packet.
    pub(super) fn receivers(&self) -> Vec<Receiver> {
        self.members.values().map(Receiver::from).collect()
    }

    /// A member that is Up.
    pub(super) fn get(&self, name: &NodeName) -> Option<&Member> {
        self.members.get(name)
    }

    /// The node name for a sender ID, if known.
    pub(super) fn name_of(&self, sender: SenderId) -> Option<&NodeName> {
        self.names.get(&sender)
    }

    /// Records that a member announced its exit.
    pub(super) fn note_leaving(&mut self, name: &NodeName) {
        if self.members.contains_key(name) {
            self.leaving.insert(name.clone());
        }
    }

    /// Whether a member announced its exit and is not down yet.
    pub(super) fn is_leaving(&self, name: &NodeName) -> bool {
        self.leaving.contains(name)
    }

    /// Adds or updates a member. Returns an event if anything changed.
    pub(super) fn mark_up(&mut self, identity: Identity) -> Option<Output> {
        self.remember(&identity);
        let Identity {
            name, boot, address, ..
        } = identity;
        self.leaving.remove(&name);
        let id = SenderId::of(&name);
        let member = Member {
            name,
            boot,
            address,
            id,
        };
        let before = self.members.insert(member.name.clone(), member.clone());
        // A renewal within one boot matters only to foca.
        (before.as_ref() != Some(&member)).then_some(Output::Up(member))
    }

    /// Updates a member's identity. If the member is down, foca reports it up separately.
    pub(super) fn rename(&mut self, identity: Identity) -> Option<Output> {
        self.remember(&identity);
        if !self.members.contains_key(&identity.name) {
            return None;
        }
        self.mark_up(identity)
    }

    /// Removes a member. Returns an event if it was up.
    pub(super) fn mark_down(&mut self, name: &NodeName) -> Option<Output> {
        let departure = if self.leaving.remove(name) {
            Departure::Left
        } else {
            Departure::Silent
        };
        let Member { name, boot, .. } = self.members.remove(name)?;
        Some(Output::Down {
            name,
            boot,
            departure,
        })
    }

    /// Records a node's name under its sender ID. At the limit, first forgets the members that are down.
    fn remember(&mut self, identity: &Identity) {
        if self.names.len() >= MAX_NAMES {
            let members = &self.members;
            self.names.retain(|_, name| members.contains_key(name));
        }
        self.names
            .insert(SenderId::of(&identity.name), identity.name.clone());
    }
}
