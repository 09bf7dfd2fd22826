//! Verifies and cleans up Services that are missing from the watch or now have another class.
//!
//! Absence from the watch proves nothing: the Service may have changed type, or the list may be older
//! than the claim. The Service is therefore read from the API server before its address is released,
//! and our condition and annotation are removed before the address is reused.
//!
//! For example, a Service changes to type ClusterIP, which the watch reports as a deletion. Its [`Lookup`] starts
//! as `Unread`, becomes `NeedsCleanup` after the read, and `Clean` after the patch. The entry is dropped once the
//! claim has been released.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::finalizer;
use crate::allocator::call::{Call, CallId, FinalizerEdit, Outcome, ServicePatch, Stored};
use crate::allocator::ipam::table::AddressTable;
use crate::allocator::queue::backoff::Backoff;
use crate::allocator::queue::{Task, WorkQueue};
use crate::allocator::reconcile::Context;
use crate::allocator::reconcile::claim::ClaimReconciler;
use crate::k8s::service::ServiceKey;
use crate::resources::request::{Eligibility, Service};

/// The departed Services that still need a read or cleanup, or that a claim refers to.
#[derive(Clone, Debug, Default)]
pub(super) struct DepartedServices {
    by_key: BTreeMap<ServiceKey, Departed>,
}

#[derive(Clone, Debug, Default)]
struct Departed {
    lookup: Lookup,
    /// The in-flight call.
    call: Option<CallId>,
    backoff: Backoff,
}

/// The result of reading a departed Service.
#[derive(Clone, Debug, Default)]
pub(crate) enum Lookup {
    /// Not read yet.
    #[default]
    Unread,
    /// The Service does not exist.
    Gone,
    /// The Service is no longer ours and needs no cleanup.
    Clean,
    /// The Service is no longer ours and still has our condition, annotation or finalizer.
    NeedsCleanup(Box<Service>),
    /// The Service is ours, and the watch lags.
    Present,
}

impl Lookup {
    fn of(service: Service, table: &AddressTable) -> Self {
        let needs_cleanup = service.has_condition_or_annotation() || finalizer::is_ours(table, &service);
        match service.request.eligibility {
            Eligibility::Eligible | Eligibility::Deleting => Self::Present,
            // The watch covers other classes, so the regular reconcile cleans this one up.
            Eligibility::ForeignClass => Self::Clean,
            Eligibility::NotLoadBalancer if needs_cleanup => Self::NeedsCleanup(Box::new(service)),
            Eligibility::NotLoadBalancer => Self::Clean,
        }
    }

    /// Whether nothing is left to clean up.
    pub(super) fn is_clean(&self) -> bool {
        matches!(self, Self::Gone | Self::Clean)
    }
}

impl DepartedServices {
    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Returns what is known about a Service, and queues a read if it was not tracked yet.
    pub(super) fn track(&mut self, key: &ServiceKey, queue: &mut WorkQueue) -> &Lookup {
        if !self.by_key.contains_key(key) {
            queue.push(Task::DepartedService(key.clone()));
        }
        &self.by_key.entry(key.clone()).or_default().lookup
    }

    /// Returns the next read or cleanup patch.
    pub(super) fn reconcile(
        &self,
        cx: &mut Context<'_>,
        key: &ServiceKey,
        claims: &ClaimReconciler,
    ) -> Option<Call> {
        let departed = self.by_key.get(key)?;
        if departed.call.is_some() {
            return None;
        }
        if let Some(time) = departed.backoff.blocked_until(cx.now.time) {
            return cx.defer(Task::DepartedService(key.clone()), time);
        }
        match &departed.lookup {
            Lookup::Unread | Lookup::Present => Some(Call::ReadService(key.clone())),
            Lookup::NeedsCleanup(service) => {
                // The finalizer stays until the address is released. Other load balancers use the same finalizer, and
                // our condition and annotation mark this one as ours. So keep all three, and remove them later in one
                // patch.
                if finalizer::must_stay(cx.ipam, claims, service) {
                    return None;
                }
                let finalizer = if finalizer::is_ours(cx.ipam.table(), service) {
                    FinalizerEdit::Remove
                } else {
                    FinalizerEdit::Keep
                };
                Some(Call::PatchService(Arc::new(ServicePatch {
                    key: key.clone(),
                    uid: service.uid.clone(),
                    resource_version: service.resource_version.clone(),
                    ingress: None,
                    condition: None,
                    allocated_from: None,
                    finalizer,
                })))
            }
            Lookup::Gone | Lookup::Clean => None,
        }
    }

    pub(super) fn start(&mut self, key: &ServiceKey, id: CallId) {
        if let Some(departed) = self.by_key.get_mut(key) {
            departed.call = Some(id);
        }
    }

    /// Handles the outcome of a read or a cleanup patch, unless a watch event has superseded it.
    pub(super) fn finish(&mut self, cx: &mut Context<'_>, id: CallId, key: &ServiceKey, outcome: Outcome) {
        let table = cx.ipam.table();
        let now = cx.now.time;
        let Some(departed) = self
            .by_key
            .get_mut(key)
            .filter(|departed| departed.call == Some(id))
        else {
            return;
        };
        departed.call = None;
        cx.queue.push(Task::DepartedService(key.clone()));
        let lookup = match outcome {
            Outcome::Done(stored) => match *stored {
                Stored::Service(service) => Lookup::of(service, table),
                Stored::Nothing | Stored::Claim(_) | Stored::Pool(_) | Stored::Leftovers(_) => Lookup::Gone,
            },
            Outcome::NotFound => Lookup::Gone,
            Outcome::Conflict | Outcome::AlreadyExists => {
                departed.lookup = Lookup::Unread;
                departed.backoff.on_conflict(now);
                return;
            }
            Outcome::Unknown => {
                departed.lookup = Lookup::Unread;
                departed.backoff.on_error(now);
                return;
            }
            Outcome::Throttled(_) => return,
            Outcome::Rejected(_) => {
                departed.backoff.on_rejected(now);
                return;
            }
        };
        match (&departed.lookup, &lookup) {
            (_, Lookup::Gone | Lookup::Clean) => departed.backoff.reset(),
            // The Service is still ours. Give the watch time to catch up before the next read.
            (_, Lookup::Present) => departed.backoff.on_error(now),
            // The cleanup patch was accepted, but had no effect.
            (Lookup::NeedsCleanup(_), Lookup::NeedsCleanup(_)) => departed.backoff.on_ineffective(now),
            (_, Lookup::NeedsCleanup(_) | Lookup::Unread) => {}
        }
        departed.lookup = lookup;
        for address in table.addresses_of(key) {
            cx.queue.push(Task::Claim(address));
        }
        self.prune(key, table, cx.queue);
    }

    /// Requeues a tracked Service, because the release of its claim may now allow removing the finalizer. Stops
    /// tracking the Service once it is clean and its claims are released.
    pub(super) fn prune(&mut self, key: &ServiceKey, table: &AddressTable, queue: &mut WorkQueue) {
        let Some(departed) = self.by_key.get(key) else {
            return;
        };
        queue.push(Task::DepartedService(key.clone()));
        let waits = |address| {
            let state = table.get(address);
            state.is_some_and(|state| state.claim_lists(key) || state.is_releasing())
        };
        if departed.lookup.is_clean() && !table.addresses_of(key).any(waits) {
            self.by_key.remove(key);
        }
    }

    /// Discards a result that a watch event has superseded. Returns whether the Service may still need cleanup.
    pub(super) fn forget(&mut self, key: &ServiceKey, table: &AddressTable, queue: &mut WorkQueue) -> bool {
        let Some(departed) = self.by_key.remove(key) else {
            return false;
        };
        for address in table.addresses_of(key) {
            queue.push(Task::Claim(address));
        }
        !departed.lookup.is_clean() || departed.call.is_some()
    }
}
