//! A member's versioned table of ownership records, and its replicas on peers.
//!
//! A *member* is a speaker in the gossip group.
//!
//! A record includes the owner's takeover slot. All speakers rank the candidates for an unowned VIP. The first has slot
//! 0 and takes the VIP at once, and each later slot waits a little longer. If two take it at the same epoch, the lower
//! slot wins.
//!
//! Each change to a [`Table`] gets the next version. [`Changes`] holds every entry whose latest change is in
//! a range of versions, so a [`Replica`] that is complete up to the start of the range becomes complete up to
//! its end. Replicas that have caught up with the table are thus identical. Lost, duplicated or reordered
//! datagrams only delay convergence.
//!
//! For example, a replica is complete up to version 3, and the datagram with version 4 is lost. The replica applies
//! version 5 when it arrives, but stays complete only up to 3 until it gets the changes after 3.
//!
//! [Glossary](crate::glossary): ownership record, slot.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::placement::record::Epoch;
use crate::reason::MoveReason;

/// A change counter for state that one speaker instance publishes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Version(pub u64);

/// A member's published state for one VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum RecordState {
    /// The member owns the VIP.
    Held {
        /// The takeover slot: the number of better candidates that it waited for.
        slot: u8,
    },
    /// The member released the VIP without a successor.
    Released {
        /// The reason for the release.
        reason: MoveReason,
        /// The last `resourceVersion` at which the member saw the claim allocated to a Service, or 0 if unknown.
        /// Peers use it to recognize that their copy of the claim is stale.
        claim_version: u64,
    },
    /// A tombstone: the member no longer has a record for the VIP.
    Silent,
    /// The member owns the VIP and is probing for conflicts before first use.
    Tentative {
        /// The takeover slot: the number of better candidates that it waited for.
        slot: u8,
    },
}

/// Maximum VIPs replicated per member, and maximum remembered without an owner or claim. Ten times the design
/// scale, it bounds the memory that a faulty or hostile peer can consume.
pub(crate) const MOST_VIPS: usize = 100_000;

/// One entry of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Entry {
    /// The VIP.
    pub vip: IpAddr,
    /// The version of the table in which this entry changed last.
    pub version: Version,
    /// The VIP's epoch (its count of ownership changes) in the member's current or last record.
    pub epoch: Epoch,
    /// Whether the member owns the VIP.
    pub standing: RecordState,
}

/// The changes to a table in a range of versions. Entries that changed again later are omitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Changes {
    /// The version before the range.
    pub after: Version,
    /// The last version of the range.
    pub upto: Version,
    /// The entries, in the order of their versions.
    pub entries: Vec<Entry>,
}

/// The local member's records, by VIP.
#[derive(Clone, Debug, Default)]
pub struct Table {
    version: Version,
    entries: BTreeMap<IpAddr, Entry>,
    /// The VIP of each entry, by the version of its latest change.
    by_version: BTreeMap<Version, IpAddr>,
    /// The number of entries for VIPs that this member owns.
    held: usize,
}

/// The local copy of a peer's table, reduced to the VIPs that the peer owns.
#[derive(Clone, Debug, Default)]
pub struct Replica {
    /// The replica is complete up to this version, and may have later entries.
    complete_up_to: Version,
    /// The entries of the VIPs that the peer owns.
    held: BTreeMap<IpAddr, Entry>,
    /// Tombstones newer than `complete_up_to`, which stop a delayed datagram from restoring a released VIP.
    tombstones: BTreeMap<IpAddr, Version>,
}

impl Version {
    /// Before the first change.
    pub const NONE: Self = Self(0);

    /// The version after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl RecordState {
    /// Whether the member owns the VIP.
    pub const fn is_held(self) -> bool {
        self.slot().is_some()
    }

    /// The slot in which the member took the VIP, if it owns it.
    pub const fn slot(self) -> Option<u8> {
        match self {
            Self::Held { slot } | Self::Tentative { slot } => Some(slot),
            Self::Released { .. } | Self::Silent => None,
        }
    }

    /// Whether the member released the VIP without a successor.
    pub const fn is_released(self) -> bool {
        matches!(self, Self::Released { .. })
    }
}

impl Entry {
    /// An upper bound of the entry's size on the wire.
    fn wire_size(&self) -> usize {
        let state = match self.standing {
            RecordState::Held { .. } | RecordState::Tentative { .. } => 2,
            RecordState::Released { claim_version, .. } => 2 + varint_size(claim_version),
            RecordState::Silent => 1,
        };
        address_size(self.vip) + varint_size(self.version.0) + varint_size(self.epoch.0) + state
    }
}

/// The size of an address in postcard's encoding.
pub(crate) const fn address_size(address: IpAddr) -> usize {
    match address {
        IpAddr::V4(_) => 5,
        IpAddr::V6(_) => 17,
    }
}

/// The size of a number in postcard's variable-length encoding.
pub(crate) const fn varint_size(value: u64) -> usize {
    match (u64::BITS - value.leading_zeros()).div_ceil(7) {
        0 => 1,
        bytes => bytes as usize,
    }
}

impl Table {
    /// The version of the latest change.
    pub const fn version(&self) -> Version {
        self.version
    }

    /// How many VIPs this member owns.
    pub const fn held(&self) -> usize {
        self.held
    }

    /// The entry for a VIP.
    pub fn get(&self, vip: IpAddr) -> Option<&Entry> {
        self.entries.get(&vip)
    }

    /// All entries, sorted by VIP.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    /// Sets the entry for a VIP at the next version.
    pub fn set(&mut self, vip: IpAddr, epoch: Epoch, state: RecordState) {
        self.forget(vip);
        self.version = self.version.next();
        if state.is_held() {
            self.held += 1;
        }
        self.by_version.insert(self.version, vip);
        self.entries.insert(
            vip,
            Entry {
                vip,
                version: self.version,
                epoch,
                standing: state,
            },
        );
    }

    /// Removes an entry without replicating the removal. Only for entries that peers no longer need.
    pub fn forget(&mut self, vip: IpAddr) {
        if let Some(old) = self.entries.remove(&vip) {
            self.by_version.remove(&old.version);
            if old.standing.is_held() {
                self.held -= 1;
            }
        }
    }

    /// The changes after a version, as many as fit into `budget` bytes; `None` if there are none.
    pub fn changes_after(&self, after: Version, budget: usize) -> Option<Changes> {
        if after >= self.version {
            return None;
        }
        let mut entries = Vec::new();
        let mut size = 0;
        let later = (Bound::Excluded(after), Bound::Unbounded);
        for entry in self
            .by_version
            .range(later)
            .filter_map(|(_, vip)| self.entries.get(vip))
        {
            size += entry.wire_size();
            if size > budget
                && let Some(last) = entries.last().map(|last: &Entry| last.version)
            {
                return Some(Changes {
                    after,
                    upto: last,
                    entries,
                });
            }
            entries.push(*entry);
        }
        Some(Changes {
            after,
            upto: self.version,
            entries,
        })
    }

    /// The latest change to a single VIP.
    pub fn change_of(&self, vip: IpAddr) -> Option<Changes> {
        let entry = *self.entries.get(&vip)?;
        Some(Changes {
            after: Version(entry.version.0.saturating_sub(1)),
            upto: entry.version,
            entries: vec![entry],
        })
    }
}

impl Replica {
    /// The version up to which the replica is complete.
    pub const fn version(&self) -> Version {
        self.complete_up_to
    }

    /// How many VIPs the member owns.
    pub fn held(&self) -> usize {
        self.held.len()
    }

    /// The entry of a VIP that the member owns.
    pub fn get(&self, vip: IpAddr) -> Option<&Entry> {
        self.held.get(&vip)
    }

    /// All VIPs that the member owns.
    pub fn vips(&self) -> impl Iterator<Item = IpAddr> {
        self.held.keys().copied()
    }

    /// Applies changes and returns the new entries. Changes that would exceed the limit on VIPs are ignored,
    /// so the replica falls behind.
    pub fn apply(&mut self, changes: &Changes) -> Vec<Entry> {
        let mut applied = Vec::new();
        if self.held.len() + self.tombstones.len() + changes.entries.len() > MOST_VIPS {
            return applied;
        }
        for entry in &changes.entries {
            if entry.version > self.latest(entry.vip) && entry.version <= changes.upto {
                self.insert(*entry);
                applied.push(*entry);
            }
        }
        // The replica is complete up to the end of the range only if there is no gap before its start.
        if changes.after <= self.complete_up_to && changes.upto > self.complete_up_to {
            self.complete_up_to = changes.upto;
            self.tombstones.retain(|_, version| *version > changes.upto);
        }
        applied
    }

    /// The version up to which the state of one VIP is known.
    fn latest(&self, vip: IpAddr) -> Version {
        let held = self.held.get(&vip).map(|entry| entry.version);
        let tombstones = self.tombstones.get(&vip).copied();
        // `None` is less than any version.
        held.max(tombstones).unwrap_or_default().max(self.complete_up_to)
    }

    fn insert(&mut self, entry: Entry) {
        if entry.standing.is_held() {
            self.tombstones.remove(&entry.vip);
            self.held.insert(entry.vip, entry);
        } else {
            self.held.remove(&entry.vip);
            self.tombstones.insert(entry.vip, entry.version);
        }
    }
}

#[cfg(test)]
mod tests;
