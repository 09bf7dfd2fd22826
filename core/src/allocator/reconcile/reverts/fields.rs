//! Compares the fields that the controller writes.

use bitflags::bitflags;

use crate::k8s::condition::Condition;
use crate::resources::claim::ClaimSpec;
use crate::resources::request::ServiceStatus;

bitflags! {
    /// A set of controller-managed fields.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub(crate) struct Fields: u8 {
        const INGRESS = 1;
        const CONDITION = 1 << 1;
        const ANNOTATION = 1 << 2;
        const FINALIZER = 1 << 3;
        /// Any of the controller's fields in a claim.
        const CLAIM = 1 << 4;
    }
}

impl Fields {
    /// These fields, or none if the condition is false.
    pub(crate) const fn when(self, condition: bool) -> Self {
        if condition { self } else { Self::empty() }
    }

    /// The fields that differ between two versions of a Service.
    pub(crate) fn between(before: &ServiceStatus, after: &ServiceStatus) -> Self {
        Self::INGRESS.when(before.ingress != after.ingress)
            | Self::CONDITION.when(!Condition::say_same(
                before.condition.as_ref(),
                after.condition.as_ref(),
            ))
            | Self::ANNOTATION.when(before.allocated_from != after.allocated_from)
            | Self::FINALIZER.when(before.has_finalizer != after.has_finalizer)
    }

    /// Compares two versions of a claim, ignoring the reservation fields.
    pub(crate) fn between_claims(before: &ClaimSpec, after: &ClaimSpec) -> Self {
        let is_same = before.pool == after.pool
            && before.state == after.state
            && before.state_since == after.state_since
            && before.held_by == after.held_by
            && before.last_holder == after.last_holder
            && before.holders == after.holders;
        Self::CLAIM.when(!is_same)
    }

    /// The user-facing name of the most important field in the set.
    pub(crate) fn name(self) -> &'static str {
        if self.contains(Self::INGRESS) {
            "status.loadBalancer"
        } else if self.contains(Self::CONDITION) {
            "the condition ferrolb.io/AddressAssigned"
        } else if self.contains(Self::ANNOTATION) {
            "the annotation ferrolb.io/allocated-from-pool"
        } else if self.contains(Self::FINALIZER) {
            "the finalizer service.kubernetes.io/load-balancer-cleanup"
        } else {
            "the claim"
        }
    }
}
