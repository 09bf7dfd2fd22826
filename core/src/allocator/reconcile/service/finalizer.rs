//! Decides when a Service has the `service.kubernetes.io/load-balancer-cleanup` finalizer.
//!
//! The finalizer is optional. Without it, the claim still names a deleted Service, and the controller detects the
//! deletion by reading that Service.
//!
//! If enabled, the finalizer is added by the patch that first publishes an address. It is removed once every claim
//! has dropped the Service and the announcements have stopped. Only then does quarantine begin.
//!
//! Other load balancers use the same finalizer name, and add it before they publish an address. The controller
//! therefore removes it only from a Service that FerroLB gave an address. The annotation that names the pool proves
//! that, so it stays as long as the finalizer does.

use super::progress::ServiceProgress;
use crate::allocator::call::FinalizerEdit;
use crate::allocator::ipam::Ipam;
use crate::allocator::ipam::service::ServiceEntry;
use crate::allocator::ipam::table::AddressTable;
use crate::allocator::reconcile::claim::ClaimReconciler;
use crate::k8s::service::ServiceKey;
use crate::resources::request::{Eligibility, Service};

/// The finalizer change for the next patch of a watched Service.
pub(super) fn edit(
    ipam: &Ipam,
    claims: &ClaimReconciler,
    entry: &ServiceEntry,
    progress: &ServiceProgress,
    is_enabled: bool,
) -> FinalizerEdit {
    let service = &entry.service;
    let is_eligible = service.request.eligibility == Eligibility::Eligible;
    let holds_address = !entry.decision.addresses.is_empty();
    if is_eligible && is_enabled && holds_address {
        return if service.status.has_finalizer {
            FinalizerEdit::Keep
        } else {
            FinalizerEdit::Add
        };
    }
    if !is_ours(ipam.table(), service) {
        return FinalizerEdit::Keep;
    }
    let should_remove = if is_eligible && !is_enabled {
        // The option is off, so remove the finalizer, but only once. If it reappears, another controller has added
        // it.
        !progress.has_removed_finalizer
    } else {
        is_released(ipam, claims, &service.key)
    };
    if should_remove {
        FinalizerEdit::Remove
    } else {
        FinalizerEdit::Keep
    }
}

/// Whether the finalizer must be removed before the Service's claim enters quarantine.
pub(super) fn blocks_release(table: &AddressTable, entry: &ServiceEntry, is_enabled: bool) -> bool {
    let service = &entry.service;
    let holds = !entry.decision.addresses.is_empty();
    let is_removed_on_release = match service.request.eligibility {
        Eligibility::Eligible => is_enabled && !holds,
        Eligibility::Deleting | Eligibility::NotLoadBalancer | Eligibility::ForeignClass => true,
    };
    is_removed_on_release && is_ours(table, service)
}

/// Whether the Service's addresses have left its status and are no longer announced on its behalf.
///
/// A shared address stays announced for the other Services, so a leaving Service does not wait for that to end.
/// If all Services leave together, the first in the claim's list becomes its `lastHolder`, and only that one
/// waits.
fn is_released(ipam: &Ipam, claims: &ClaimReconciler, key: &ServiceKey) -> bool {
    let table = ipam.table();
    table.addresses_of(key).all(|address| {
        let Some(state) = table.get(address) else {
            return true;
        };
        let has_in_status = ipam.has_in_status(key, address);
        // `is_last_holder` covers a Service that has left, while its claim has yet to enter the Releasing state.
        let is_holder = state.holders.contains_key(key) || state.is_last_holder(key);
        let is_announced = state.is_releasing_from(key) && !claims.is_withdrawn(address);
        !has_in_status && !is_holder && !is_announced
    })
}

/// Whether our finalizer must stay because an address has not been released yet.
pub(super) fn must_stay(ipam: &Ipam, claims: &ClaimReconciler, service: &Service) -> bool {
    is_ours(ipam.table(), service) && !is_released(ipam, claims, &service.key)
}

/// Whether the Service has the finalizer, and its status, annotation or claim proves that we served it.
pub(super) fn is_ours(table: &AddressTable, service: &Service) -> bool {
    if !service.status.has_finalizer {
        return false;
    }
    let key = &service.key;
    let is_named = |address| {
        let state = table.get(address);
        state.is_some_and(|state| state.claim_lists(key) || state.is_releasing_from(key))
    };
    let status = &service.status;
    status.allocated_from.is_some() || status.says_assigned() || table.addresses_of(key).any(is_named)
}
