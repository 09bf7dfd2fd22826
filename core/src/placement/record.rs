//! Ownership records and their total order.
//!
//! When two connected members own the same VIP, the one with the lesser record withdraws immediately. The
//! order depends only on the records and the VIP, so that every node and architecture agrees on it.
//!
//! When an owner fails, the candidates wait for one time slot per better candidate before they take the VIP. For
//! example, the owner at epoch 4 fails, and n2 takes the VIP in slot 0. n3 misses that message, and takes it in slot 1.
//! Both gossip a record with epoch 5, so the lower slot wins and n3 withdraws.
//!
//! [Glossary](crate::glossary): epoch, ownership record, slot.

use std::cmp::Ordering;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::k8s::node::NodeName;
use crate::placement::rank;

/// The last takeover slot, shared by all candidates of this rank or worse.
pub const LAST_SLOT: u8 = 8;

/// A counter that increases when a VIP changes owner. It never decreases while any member or claim retains
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Epoch(pub u64);

/// A node's assertion that it owns a VIP. The VIP is stored separately.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Record {
    /// The epoch at which the VIP was taken.
    pub epoch: Epoch,
    /// The takeover slot: the number of better candidates that the owner waited for.
    pub slot: u8,
    /// The owner.
    pub node: NodeName,
}

impl Epoch {
    /// Before the first owner.
    pub const NONE: Self = Self(0);

    /// The epoch after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl Record {
    /// Orders two records for one VIP. The higher epoch wins, then the lower slot, hash and node name, so
    /// records of different nodes are never equal.
    pub fn compare(&self, other: &Self, vip: IpAddr) -> Ordering {
        self.epoch
            .cmp(&other.epoch)
            .then_with(|| other.slot.cmp(&self.slot))
            .then_with(|| {
                if self.node == other.node {
                    return Ordering::Equal;
                }
                let own = (rank::hash(vip, &self.node), &self.node);
                let others = (rank::hash(vip, &other.node), &other.node);
                others.cmp(&own)
            })
    }

    /// Whether this record is greater than the other one about the same VIP.
    pub fn is_greater(&self, other: &Self, vip: IpAddr) -> bool {
        self.compare(other, vip) == Ordering::Greater
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mk_record(epoch: u64, slot: u8, node: &str) -> Record {
        Record {
            epoch: Epoch(epoch),
            slot,
            node: node.into(),
        }
    }

    const VIP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    #[test]
    fn higher_epoch_wins_regardless_of_slot() {
        assert!(mk_record(3, 8, "a").is_greater(&mk_record(2, 0, "b"), VIP));
    }

    #[test]
    fn lower_slot_wins_within_an_epoch() {
        assert!(mk_record(3, 1, "a").is_greater(&mk_record(3, 2, "b"), VIP));
    }

    #[test]
    fn a_tie_goes_to_the_smaller_rank_hash() {
        let (a, b) = (mk_record(3, 1, "a"), mk_record(3, 1, "b"));
        let is_a_first = rank::hash(VIP, &a.node) < rank::hash(VIP, &b.node);
        assert_eq!(a.is_greater(&b, VIP), is_a_first);
    }

    #[test]
    fn order_is_total() {
        let mut records = Vec::new();
        for epoch in 1..4 {
            for slot in 0..3 {
                for node in ["n1", "n2", "n3"] {
                    records.push(mk_record(epoch, slot, node));
                }
            }
        }
        for one in &records {
            for other in &records {
                let expected = usize::from(one != other);
                let found = usize::from(one.is_greater(other, VIP)) + usize::from(other.is_greater(one, VIP));
                assert_eq!(found, expected, "{one:?} against {other:?}");
            }
        }
    }
}
