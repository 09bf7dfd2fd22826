//! The API calls that the allocator emits, and their outcomes.
//!
//! Writes to Services and claims have a version precondition or create a uniquely named object, so a
//! write based on stale state fails harmlessly.

use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::k8s::condition::Condition;
use crate::k8s::object::{ResourceVersion, Uid};
use crate::k8s::service::ServiceKey;
use crate::resources::claim::{Claim, ClaimSpec};
use crate::resources::pool::{Pool, PoolName, PoolStatus};
use crate::resources::request::Service;

/// Ties an outcome to its call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub(super) u64);

/// A call to the API server. At most one is in flight per object. Payloads are in an `Arc`, because the allocator
/// keeps them to compare with the response.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Call {
    /// Create the claim of `spec.address`, with the pool's label.
    CreateClaim(Arc<ClaimSpec>),
    /// Replace the controller's fields in a claim's spec, and the pool label.
    UpdateClaim {
        /// The version precondition.
        resource_version: ResourceVersion,
        /// The new spec. Fields that are `None` or empty are removed.
        spec: Arc<ClaimSpec>,
    },
    /// Delete a claim.
    DeleteClaim {
        /// The address.
        address: IpAddr,
        /// The UID precondition.
        uid: Uid,
        /// The version precondition.
        resource_version: ResourceVersion,
    },
    /// Read a claim from the API server itself, not from a cache.
    ReadClaim(IpAddr),
    /// Patch a Service's status and annotation.
    PatchService(Arc<ServicePatch>),
    /// Read a Service from the API server itself, whatever its type.
    ReadService(ServiceKey),
    /// List the Services of other types than LoadBalancer that carry our condition or annotation.
    FindLeftovers,
    /// Replace a pool's status.
    PatchPool(PoolPatch),
}

/// One strategic-merge patch of `services/status`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct ServicePatch {
    /// The Service.
    pub key: ServiceKey,
    /// The UID precondition.
    pub uid: Uid,
    /// The version precondition.
    pub resource_version: ResourceVersion,
    /// Replaces `status.loadBalancer.ingress` by these, each with `ipMode: VIP`; `None` leaves it
    /// as it is.
    pub ingress: Option<Vec<IpAddr>>,
    /// Sets our condition; `None` removes it. Foreign conditions stay.
    pub condition: Option<Condition>,
    /// Sets our annotation; `None` removes it.
    pub allocated_from: Option<PoolName>,
    /// The change to the finalizer.
    pub finalizer: FinalizerEdit,
}

/// What a patch does to `service.kubernetes.io/load-balancer-cleanup`. Other finalizers stay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum FinalizerEdit {
    /// Leave it unchanged.
    #[default]
    Keep,
    /// Add it.
    Add,
    /// Remove it.
    Remove,
}

/// One replacement of a pool's status.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct PoolPatch {
    /// The pool.
    pub name: PoolName,
    /// The UID precondition.
    pub uid: Uid,
    /// The whole status.
    pub status: PoolStatus,
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Outcome {
    /// Success, with the response.
    Done(Box<Stored>),
    /// The name is taken (409 on a creation). Nothing was written.
    AlreadyExists,
    /// The version or UID precondition failed (any other 409). Nothing was written.
    Conflict,
    /// The object does not exist (404).
    NotFound,
    /// A timeout, broken connection or 5xx. A write may still be applied.
    Unknown,
    /// Throttled (429), with the Retry-After delay if present. Nothing was written.
    Throttled(Option<Duration>),
    /// A permanent error, such as 403 or 422. Nothing was written.
    Rejected(String),
}

/// The response to a successful call.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Stored {
    /// A claim.
    Claim(Claim),
    /// A Service.
    Service(Service),
    /// A pool.
    Pool(Pool),
    /// Services of other types that have our condition or annotation.
    Leftovers(Vec<ServiceKey>),
    /// Nothing of that name (after a deletion, or a read that found nothing).
    Nothing,
}

impl Call {
    /// Updates a claim, on condition that it still has this version.
    pub(super) fn update_claim(claim: &Claim, spec: ClaimSpec) -> Self {
        Self::UpdateClaim {
            resource_version: claim.resource_version.clone(),
            spec: Arc::new(spec),
        }
    }
}
