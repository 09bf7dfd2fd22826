//! The controller's view of an `AddressPool`.
//!
//! [`layout`] maps addresses to pools. The allocator tracks their usage.

pub mod allocation;
pub mod config;
pub mod free;
pub(crate) mod host_bits;
pub mod layout;
pub mod order;
pub mod prefix;

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::k8s::condition::Condition;
use crate::k8s::object::{ResourceVersion, Uid};
use crate::resources::pool::allocation::Allocation;
use crate::time::Timestamp;

/// The quarantine period if the pool sets none or has been deleted.
pub const DEFAULT_QUARANTINE: Duration = Duration::from_secs(60);

/// The name of a pool; cheap to copy, because every claim and every Service carries one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PoolName(Arc<str>);

/// A stored pool.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Pool {
    /// `metadata.name`.
    pub name: PoolName,
    /// `metadata.uid`.
    pub uid: Uid,
    /// `metadata.resourceVersion`.
    pub resource_version: ResourceVersion,
    /// The creation time. Where pools overlap, the older one wins.
    pub created: Timestamp,
    /// The pool's configuration.
    pub spec: PoolSpec,
    /// The parse error of a malformed pool, whose `spec` is then empty.
    pub unreadable: Option<String>,
    /// The status that the controller last wrote, if any.
    pub status: Option<PoolStatus>,
}

/// A pool's configuration, with defaults applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct PoolSpec {
    /// The address entries, in allocation order.
    pub addresses: Vec<String>,
    /// Entries that are never allocated.
    pub exclude: Vec<String>,
    /// Whether Services that name no pool get an address from here.
    pub auto_assign: bool,
    /// Whether to exclude IPv4 addresses that end in .0 or .255.
    pub avoid_buggy_ips: bool,
    /// How long a released address is unavailable to other Services.
    pub quarantine: Duration,
    /// Whether to probe for conflicts before an address is first used.
    pub detects_conflicts: bool,
    /// Admission rules, priority and quota.
    pub allocation: Allocation,
    /// Which Services with the same sharing key may share an address.
    pub sharing: Sharing,
    /// Names of the `layer2` entries, in their order.
    pub advertisements: Arc<[String]>,
}

/// Which Services with the same sharing key may share an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Sharing {
    /// Services of one namespace.
    #[default]
    SameNamespace,
    /// Services of any namespace that the pool admits.
    CrossNamespace,
}

/// The status of a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct PoolStatus {
    /// IPv4 address counts.
    pub v4: Capacity,
    /// IPv6 address counts.
    pub v6: Capacity,
    /// `Ready`: False reports an invalid entry.
    pub ready: Option<Condition>,
    /// `Overlap`: True names the other pools.
    pub overlap: Option<Condition>,
}

/// Address counts of one family. Each is capped at 2^63-1, the largest integer in a Kubernetes object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Capacity {
    /// The sum of the other counts.
    pub total: i64,
    /// Addresses allocated to Services.
    pub assigned: i64,
    /// Reserved addresses without holders.
    pub reserved: i64,
    /// Released addresses in quarantine.
    pub quarantined: i64,
    /// Addresses available for allocation.
    pub available: i64,
}

impl PoolName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<&str> for PoolName {
    fn from(name: &str) -> Self {
        Self(name.into())
    }
}

impl Borrow<str> for PoolName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for PoolName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for PoolName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}
