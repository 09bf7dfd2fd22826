//! The rules for sharing an address between Services.
//!
//! Both Services need the same sharing key and disjoint ports. One node must also be able to serve both:
//! either both have traffic policy Cluster, or both have Local and the same pod selector.

use std::fmt;

use crate::k8s::selector::Labels;
use crate::k8s::service::{ServicePort, TrafficPolicy};
use crate::resources::claim::Holder;
use crate::resources::pool::Sharing;
use crate::resources::request::ServiceRequest;

/// The attributes of a Service that sharing depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct SharingSpec {
    /// Its sharing key. `None` disables sharing.
    pub key: Option<String>,
    /// Its ports.
    pub ports: Vec<ServicePort>,
    /// Its traffic policy.
    pub policy: TrafficPolicy,
    /// Its pod selector; counts under policy Local only.
    pub selector: Labels,
}

/// Why a Service cannot share an address with a holder. Displayed as a suffix to the holder's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum SharingConflict {
    /// The Service has no sharing key.
    NotAsked,
    /// The holder has no sharing key.
    NoKey,
    /// The holder has a different sharing key.
    OtherKey,
    /// The holder is in another namespace, which the pool does not allow.
    Namespace,
    /// The holder uses one of the Service's ports.
    Port(ServicePort),
    /// The holder has this traffic policy, which differs from the Service's.
    Policy(TrafficPolicy),
    /// Both have policy Local, but their pod selectors differ.
    Selector,
}

impl SharingSpec {
    /// The current attributes of a Service.
    pub fn of_request(request: &ServiceRequest) -> Self {
        Self {
            key: request.sharing_key.clone().filter(|key| !key.is_empty()),
            ports: request.ports.clone(),
            policy: request.traffic_policy,
            selector: request.selector.clone(),
        }
    }

    /// The attributes recorded in a claim.
    pub fn of_holder(holder: &Holder) -> Self {
        Self {
            key: holder.sharing_key.clone().filter(|key| !key.is_empty()),
            ports: holder.ports.clone(),
            policy: holder.traffic_policy,
            selector: holder.selector.clone(),
        }
    }

    /// Checks whether this Service may share an address with `holder`.
    ///
    /// # Errors
    /// The first incompatibility.
    pub fn may_share(&self, holder: &Self) -> Result<(), SharingConflict> {
        match (&self.key, &holder.key) {
            (None, _) => return Err(SharingConflict::NotAsked),
            (Some(_), None) => return Err(SharingConflict::NoKey),
            (Some(key), Some(other)) if key != other => return Err(SharingConflict::OtherKey),
            (Some(_), Some(_)) => {}
        }
        if let Some(port) = self.ports.iter().find(|port| holder.ports.contains(port)) {
            return Err(SharingConflict::Port(*port));
        }
        match (self.policy, holder.policy) {
            (TrafficPolicy::Cluster, TrafficPolicy::Cluster) => Ok(()),
            (TrafficPolicy::Local, TrafficPolicy::Local) if self.selector == holder.selector => Ok(()),
            (TrafficPolicy::Local, TrafficPolicy::Local) => Err(SharingConflict::Selector),
            (TrafficPolicy::Cluster, TrafficPolicy::Local)
            | (TrafficPolicy::Local, TrafficPolicy::Cluster) => Err(SharingConflict::Policy(holder.policy)),
        }
    }
}

impl Sharing {
    /// Checks whether Services in these namespaces may share an address.
    ///
    /// # Errors
    /// If the namespaces differ and the pool does not allow that.
    pub fn may_meet(self, namespace: &str, other: &str) -> Result<(), SharingConflict> {
        match self {
            Self::CrossNamespace => Ok(()),
            Self::SameNamespace if namespace == other => Ok(()),
            Self::SameNamespace => Err(SharingConflict::Namespace),
        }
    }
}

impl SharingConflict {
    /// Whether the sharing keys match, meaning that the user intended the Services to share.
    pub const fn is_among_sharers(self) -> bool {
        match self {
            Self::NotAsked | Self::NoKey | Self::OtherKey => false,
            Self::Namespace | Self::Port(_) | Self::Policy(_) | Self::Selector => true,
        }
    }
}

impl fmt::Display for SharingConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotAsked => Ok(()),
            Self::NoKey => f.write_str(", which has no sharing key"),
            Self::OtherKey => f.write_str(", which has a different sharing key"),
            Self::Namespace => {
                f.write_str(" in another namespace, and the pool does not set sharing: CrossNamespace")
            }
            Self::Port(port) => write!(f, ", which uses {port} too"),
            Self::Policy(policy) => write!(f, ", whose externalTrafficPolicy is {}", policy.as_str()),
            Self::Selector => f.write_str(
                ", which has a different selector: with externalTrafficPolicy Local, only Services with the same \
                 pods can share",
            ),
        }
    }
}

#[cfg(test)]
mod tests;
