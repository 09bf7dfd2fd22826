//! The controller's view of an `AddressClaim`.
//!
//! The controller writes the spec, except for `reserved` and `reservedFor`, which belong to the user. From
//! the speakers' status it reads only whether there is an owner, the subnet and any conflict.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use crate::k8s::object::{ResourceVersion, Uid};
use crate::k8s::selector::Labels;
use crate::k8s::service::{ServiceKey, ServicePort, TrafficPolicy};
use crate::reason::Reason;
use crate::resources::pool::PoolName;
use crate::time::Timestamp;

/// A stored claim.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Claim {
    /// `metadata.uid`.
    pub uid: Uid,
    /// `metadata.resourceVersion`.
    pub resource_version: ResourceVersion,
    /// The allocation and reservation.
    pub spec: ClaimSpec,
    /// Whether `status.owner` is set, meaning that the address is still announced.
    pub has_owner: bool,
    /// `status.subnet`: the subnet of the current or last owner. Used only to warn about addresses that the
    /// subnet reserves.
    pub subnet: Option<IpNet>,
    /// The `Conflict` condition, if it is True.
    pub conflict: Option<Conflict>,
}

/// A host outside the cluster uses the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Conflict {
    /// Both the cluster and the host reply for the address.
    ForeignHost,
    /// The host was found before first use, so the address is not announced.
    InUse,
}

/// The spec of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ClaimSpec {
    /// The address; also the claim's name.
    pub address: IpAddr,
    /// Set by the user. Restricts the address to `reserved_for`, and keeps the claim while it has no holders.
    pub reserved: bool,
    /// Set by the user. The Services that may use the reserved address; if empty, none may.
    pub reserved_for: Vec<ServiceKey>,
    /// The pool that the address was allocated from. Also written as a label, if it is a valid label value.
    pub pool: Option<PoolName>,
    /// The allocation state.
    pub state: Option<ClaimState>,
    /// When the state last changed.
    pub state_since: Option<Timestamp>,
    /// The holders' names for display, or `None` without holders.
    pub held_by: Option<String>,
    /// The previous holder, which can get the address back during quarantine. `None` while allocated.
    pub last_holder: Option<ServiceKey>,
    /// Whether to probe for conflicts before first use.
    pub detects_conflicts: bool,
    /// The Services that the address is allocated to, sorted by key.
    pub holders: Vec<Holder>,
}

/// The allocation state of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum ClaimState {
    /// Services hold the address.
    Held,
    /// The last holder is gone, and the owner must stop announcing.
    Releasing,
    /// No longer announced, and not yet available to other Services.
    Quarantined,
}

/// One Service that holds an address.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Holder {
    /// The Service.
    pub service: ServiceKey,
    /// Distinguishes the Service from a re-created one of the same name.
    pub uid: Uid,
    /// Its ports.
    pub ports: Vec<ServicePort>,
    /// Its traffic policy.
    pub traffic_policy: TrafficPolicy,
    /// Its sharing key. `None` disables sharing.
    pub sharing_key: Option<String>,
    /// Its pod selector, if it shares with policy Local, which requires identical endpoints.
    pub selector: Labels,
    /// Names of the pool's advertisements that apply to it.
    pub advertisements: Arc<[String]>,
}

impl Claim {
    /// Whether a Service is among the holders.
    pub fn names(&self, service: &ServiceKey) -> bool {
        self.spec.holders.iter().any(|holder| holder.service == *service)
    }

    /// Whether a conflicting host was found before first use.
    pub fn is_in_use_elsewhere(&self) -> bool {
        self.conflict == Some(Conflict::InUse)
    }

    /// Whether the claim has no holders.
    pub fn is_vacant(&self) -> bool {
        self.spec.holders.is_empty()
    }

    /// Whether the address is reserved, and neither allocated nor recently released.
    pub fn is_idle_reservation(&self) -> bool {
        self.spec.reserved && self.is_vacant() && self.spec.state.is_none()
    }
}

impl ClaimSpec {
    /// Whether the address is reserved for this Service.
    pub fn is_reserved_for(&self, service: &ServiceKey) -> bool {
        self.reserved && self.reserved_for.contains(service)
    }

    /// Whether the address is reserved, but not for this Service.
    pub fn is_reserved_from(&self, service: &ServiceKey) -> bool {
        self.reserved && !self.reserved_for.contains(service)
    }

    /// The Services that the address is reserved for.
    pub fn beneficiaries(&self) -> impl Iterator<Item = &ServiceKey> {
        let services: &[ServiceKey] = if self.reserved { &self.reserved_for } else { &[] };
        services.iter()
    }

    /// The text of `held_by` for a list of holders.
    pub fn join_holders(holders: &[Holder]) -> Option<String> {
        let keys: Vec<_> = holders.iter().map(|holder| holder.service.as_str()).collect();
        (!keys.is_empty()).then(|| keys.join(", "))
    }
}

impl Conflict {
    /// The reason of the condition.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ForeignHost => Reason::ForeignHost.as_str(),
            Self::InUse => Reason::InUse.as_str(),
        }
    }
}

impl ClaimState {
    /// The value of `spec.state`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Held => "Held",
            Self::Releasing => "Releasing",
            Self::Quarantined => "Quarantined",
        }
    }
}
