//! The watch events that the allocator consumes, and the Kubernetes Events that it emits.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::k8s::object::Uid;
use crate::k8s::selector::Labels;
use crate::k8s::service::ServiceKey;
use crate::resources::claim::Claim;
use crate::resources::pool::{Pool, PoolName};
use crate::resources::request::Service;

/// A watch event.
///
/// The driver may skip versions, and the allocator ignores duplicate and stale ones. The newest version
/// must arrive eventually, because a write that hit a conflict waits for it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Event {
    /// A Service was created or updated.
    ServiceApplied(Service),
    /// A Service is gone from the watch: deleted, or of another type now.
    ServiceDeleted(ServiceKey),
    /// A namespace was created or updated, and has these labels.
    NamespaceApplied(String, Labels),
    /// A namespace is gone, or its labels are not known any more.
    NamespaceDeleted(String),
    /// A Node was created or updated, and has these addresses.
    NodeApplied(String, BTreeSet<IpAddr>),
    /// A Node is gone.
    NodeDeleted(String),
    /// A pool was created or updated.
    PoolApplied(Pool),
    /// A pool was deleted.
    PoolDeleted(PoolName),
    /// A claim was created or updated.
    ClaimApplied(Claim),
    /// A claim was deleted. After a relist, sent for each of `Allocator::claims` that the list lacks.
    ClaimDeleted {
        /// Its address.
        address: IpAddr,
        /// Its UID, if known, so that a late event does not remove its successor.
        uid: Option<Uid>,
    },
    /// The initial lists of Services, namespaces, Nodes, pools and claims are complete. Allocation
    /// starts.
    Synced,
}

/// A Kubernetes Event to publish. Emitted only on transitions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct KubernetesEvent {
    /// The object that it is about.
    pub regarding: Regarding,
    /// Whether the type is Warning rather than Normal.
    pub is_warning: bool,
    /// The CamelCase reason code, the same as in the corresponding condition.
    pub reason: String,
    /// The human-readable message.
    pub message: String,
}

/// The object that an Event is about.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Regarding {
    /// A Service.
    Service {
        /// Namespace and name.
        key: ServiceKey,
        /// The UID.
        uid: Uid,
    },
    /// A pool.
    Pool {
        /// The name.
        name: PoolName,
        /// The UID.
        uid: Uid,
    },
    /// A claim.
    Claim {
        /// The address.
        address: IpAddr,
    },
}

/// Renamed to [`KubernetesEvent`].
#[deprecated(note = "use `KubernetesEvent`")]
pub type Notice = KubernetesEvent;
