//! Computes the desired status of a Service, and the patch that applies it.
//!
//! The status has three parts here: the *ingress* (`status.loadBalancer.ingress`), the `AddressAssigned`
//! condition, and the `allocated-from-pool` annotation. For example, a Service that was granted 192.0.2.10 gets
//! that ingress, a True condition "192.0.2.10 from pool lan", and the annotation `lan`. A refused Service gets a
//! False condition with the cause.
//!
//! A patch that timed out, or that a previous leader sent, may still reach the API server later. Every patch names
//! the resource version that it expects, so any newer write makes it fail. `must_write` forces such a write even if
//! nothing differs.
//!
//! The annotation and condition also mark the Service's finalizer as FerroLB's. Other load balancers use the same
//! finalizer name, so the name alone does not show who may remove it.
//!
//! [Glossary](crate::glossary): fence.

use std::fmt::Write as _;
use std::net::IpAddr;

use super::finalizer;
use super::progress::ServiceProgress;
use crate::allocator::call::{FinalizerEdit, ServicePatch};
use crate::allocator::ipam::Ipam;
use crate::allocator::ipam::service::ServiceEntry;
use crate::allocator::reconcile::claim::ClaimReconciler;
use crate::allocator::reconcile::reverts::fields::Fields;
use crate::k8s::condition::Condition;
use crate::reason::Reason;
use crate::reason::{Refusal, Refused};
use crate::resources::claim::ClaimState;
use crate::resources::pool::PoolName;
use crate::resources::request::{Eligibility, Ingress, Service, ServiceStatus};
use crate::time::Timestamp;
use crate::util::small::SmallMap;

/// The reason of a condition that is True.
const ASSIGNED: &str = Reason::Assigned.as_str();

/// The value of [`DesiredStatus::ingress`] that removes all addresses.
const CLEAR_INGRESS: Option<Vec<IpAddr>> = Some(Vec::new());

/// The value of [`DesiredStatus::ingress`] that leaves the addresses unchanged.
const KEEP_INGRESS: Option<Vec<IpAddr>> = None;

/// The desired ingress, condition and annotation of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DesiredStatus {
    /// `None` leaves the ingress unchanged.
    ingress: Option<Vec<IpAddr>>,
    condition: Option<Condition>,
    allocated_from: Option<PoolName>,
}

/// The read-only inputs from which a Service's status is computed.
#[derive(Clone, Copy)]
pub(super) struct ServiceView<'a> {
    pub(super) ipam: &'a Ipam,
    pub(super) claims: &'a ClaimReconciler,
    pub(super) entry: &'a ServiceEntry,
}

impl ServiceView<'_> {
    /// The desired status, if a patch is needed.
    pub(super) fn status_to_write(
        &self,
        progress: &ServiceProgress,
        finalizer: FinalizerEdit,
    ) -> Option<DesiredStatus> {
        let must_write = progress.must_write || finalizer != FinalizerEdit::Keep;
        let service = &self.entry.service;
        let is_foreign = service.request.eligibility == Eligibility::ForeignClass;
        // A forced patch needs a body even if there is no status to write. A Service of another load balancer class
        // is left alone in that case.
        let desired = match self.desired_status(progress) {
            Some(desired) => desired,
            None if must_write && !is_foreign => DesiredStatus::cleaned_up(),
            None => return None,
        };
        let needs_patch =
            must_write || !desired.diff(&service.status).is_empty() || self.must_record(&desired, progress);
        needs_patch.then_some(desired)
    }

    /// Whether to patch only to write the address record, the annotation that lets the addresses survive a
    /// backup.
    ///
    /// A GitOps tool may keep resetting the annotation to an old value from Git. To avoid a write loop, each
    /// leader sends at most one such patch per Service.
    fn must_record(&self, wanted: &DesiredStatus, progress: &ServiceProgress) -> bool {
        self.entry.hints().is_record_outdated
            && !progress.has_recorded
            && wanted.ingress.as_ref().is_some_and(|ingress| !ingress.is_empty())
    }

    /// Whether stored claims confirm every granted address, and no delayed write can undo that.
    pub(super) fn are_claims_ready(&self) -> bool {
        let service = &self.entry.service;
        self.entry.decision.addresses.keys().all(|address| {
            let Some(state) = self.ipam.table().get(*address) else {
                return false;
            };
            let lists_service = state.claim.as_ref().is_some_and(|claim| {
                let mut holders = claim.spec.holders.iter();
                claim.spec.state == Some(ClaimState::Held)
                    && holders.any(|holder| holder.service == service.key && holder.uid == service.uid)
            });
            // A claim is uncertain while our call for it is in flight, or its outcome is unknown.
            if !lists_service || self.claims.is_uncertain(*address) {
                return false;
            }
            // A previous leader's write that releases the claim may still be on its way. Writing the claim ourselves
            // fences it: the resource version changes, so the delayed write fails. An address may enter the status only
            // after that.
            self.claims.is_fenced(*address) || self.entry.has_in_status(*address)
        })
    }

    /// A granted address whose claim the API server rejects, and the error message.
    pub(super) fn rejected_claim(&self) -> Option<(IpAddr, &str)> {
        self.entry.decision.addresses.keys().find_map(|address| {
            let cause = self.claims.rejection(*address)?;
            let state = self.ipam.table().get(*address)?;
            (!state.claim_lists(&self.entry.service.key)).then_some((*address, cause))
        })
    }

    /// The desired status, or `None` to leave the Service alone.
    fn desired_status(&self, progress: &ServiceProgress) -> Option<DesiredStatus> {
        let service = &self.entry.service;
        match service.request.eligibility {
            Eligibility::Eligible => self.eligible_status(progress),
            Eligibility::Deleting => self.status_without_request(),
            Eligibility::ForeignClass | Eligibility::NotLoadBalancer
                if !service.has_condition_or_annotation() =>
            {
                None
            }
            Eligibility::ForeignClass => {
                let ingress = if self.has_known_address(service) {
                    CLEAR_INGRESS
                } else {
                    KEEP_INGRESS
                };
                Some(self.final_status(service, ingress))
            }
            // The API server has emptied the ingress, and refuses writes to it.
            Eligibility::NotLoadBalancer => Some(self.final_status(service, KEEP_INGRESS)),
        }
    }

    /// The desired status of a Service that FerroLB manages.
    fn eligible_status(&self, progress: &ServiceProgress) -> Option<DesiredStatus> {
        let service = &self.entry.service;
        if let Some((address, cause)) = self.rejected_claim() {
            let message = format!("The API server rejected the AddressClaim for {address}: {cause}");
            // The Service keeps its current addresses.
            return Some(DesiredStatus {
                ingress: KEEP_INGRESS,
                condition: Some(Condition::new(false, Refused::ClaimRejected.as_str(), message)),
                allocated_from: service.status.allocated_from.clone(),
            });
        }
        let decision = &self.entry.decision;
        let refusal = self.refusal(progress);
        let refusal = refusal.map(|refusal| Condition::new(false, refusal.reason.as_str(), refusal.message));
        if decision.addresses.is_empty() {
            return match refusal {
                Some(refusal) => self.pending_status(refusal, progress),
                // A headless Service gets neither an address nor a condition.
                None => self.status_without_request(),
            };
        }
        let assigned = || Condition::new(true, ASSIGNED, describe(&decision.addresses));
        Some(DesiredStatus {
            ingress: Some(decision.addresses.keys().copied().collect()),
            condition: Some(refusal.unwrap_or_else(assigned)),
            allocated_from: decision.addresses.values().next().cloned(),
        })
    }

    /// The desired status of a Service that was refused and has no address.
    fn pending_status(&self, refusal: Condition, progress: &ServiceProgress) -> Option<DesiredStatus> {
        let service = &self.entry.service;
        let owns_ingress = self.owns_ingress(service);
        // Until the first pool exists, FerroLB does not start writing to Services.
        let is_untouched = !owns_ingress && !service.has_condition_or_annotation() && !progress.must_write;
        if self.ipam.pools().is_empty() && is_untouched {
            return None;
        }
        // An ingress that we did not write stays until there is an address to replace it.
        let has_foreign_ingress = !owns_ingress && !service.status.ingress.is_empty();
        // The annotation is still needed in two cases. For a Service restored from a backup, it names the pool to
        // wait for. While an address is being released, it proves that the finalizer is ours.
        let keeps_annotation = self.entry.decision.awaits_pool_until.is_some()
            || finalizer::must_stay(self.ipam, self.claims, service);
        Some(DesiredStatus {
            ingress: if has_foreign_ingress {
                KEEP_INGRESS
            } else {
                CLEAR_INGRESS
            },
            condition: Some(refusal),
            allocated_from: if keeps_annotation {
                service.status.allocated_from.clone()
            } else {
                None
            },
        })
    }

    /// The desired status of a Service that is headless or being deleted. `None` if nothing of ours is left on it.
    fn status_without_request(&self) -> Option<DesiredStatus> {
        let service = &self.entry.service;
        if self.owns_ingress(service) {
            Some(self.final_status(service, CLEAR_INGRESS))
        } else if service.has_condition_or_annotation() {
            Some(self.final_status(service, KEEP_INGRESS))
        } else {
            None
        }
    }

    /// The status of a Service that we no longer serve. The finalizer stays until its addresses are released. The
    /// condition and annotation stay equally long, because they prove that FerroLB added the finalizer.
    fn final_status(&self, service: &Service, ingress: Option<Vec<IpAddr>>) -> DesiredStatus {
        let mut status = DesiredStatus {
            ingress,
            ..DesiredStatus::cleaned_up()
        };
        if finalizer::must_stay(self.ipam, self.claims, service) {
            status.condition = service.status.condition.clone();
            status.allocated_from = service.status.allocated_from.clone();
        }
        status
    }

    /// Whether the ingress is ours to remove.
    fn owns_ingress(&self, service: &Service) -> bool {
        service.status.says_assigned() || self.has_known_address(service)
    }

    /// Whether the status has an address that is in a pool or that we allocated.
    fn has_known_address(&self, service: &Service) -> bool {
        let is_known = |address: IpAddr| {
            self.ipam.table().layout().pool_of(address).is_some()
                || self
                    .ipam
                    .claim(address)
                    .is_some_and(|claim| !claim.is_idle_reservation())
        };
        let mut in_status = service.status.ingress.iter().filter_map(|entry| entry.address);
        in_status.any(is_known)
    }

    /// The reason and message of a False condition.
    ///
    /// If another client keeps reverting our writes, the message also warns of that. The more urgent problem comes
    /// first. For a Service with an address, that is the reverts. For a Service without one, it is the refusal.
    fn refusal(&self, progress: &ServiceProgress) -> Option<Refusal> {
        let decision = &self.entry.decision;
        let Some(reverts) = progress.reverts.warning() else {
            return decision.refusal.clone();
        };
        let message = match &decision.refusal {
            None => reverts,
            Some(refusal) if decision.addresses.is_empty() => {
                format!("{}. {reverts}", refusal.message.trim_end_matches('.'))
            }
            Some(refusal) => format!("{reverts} {}", refusal.message),
        };
        let reason = self.reason(progress)?;
        Some(Refusal { reason, message })
    }

    /// The reason code of a False condition.
    pub(super) fn reason(&self, progress: &ServiceProgress) -> Option<Refused> {
        let decision = &self.entry.decision;
        if self.rejected_claim().is_some() {
            Some(Refused::ClaimRejected)
        } else if !decision.addresses.is_empty() && progress.reverts.is_contested() {
            Some(Refused::StatusContested)
        } else {
            decision.refusal.as_ref().map(|refusal| refusal.reason)
        }
    }
}

impl DesiredStatus {
    /// No condition or annotation, and an unchanged ingress.
    const fn cleaned_up() -> Self {
        Self {
            ingress: KEEP_INGRESS,
            condition: None,
            allocated_from: None,
        }
    }

    /// The fields in which a status differs.
    pub(super) fn diff(&self, status: &ServiceStatus) -> Fields {
        let condition = self.condition.as_ref();
        let pool = self.allocated_from.as_ref();
        diff(self.ingress.as_deref(), condition, pool, status)
    }

    pub(super) fn into_patch(
        self,
        service: &Service,
        must_write: bool,
        finalizer: FinalizerEdit,
        now: Timestamp,
    ) -> ServicePatch {
        // A forced patch exists to invalidate delayed ones. The API server ignores no-op writes, so such a patch
        // gets a new transition time.
        let before = if must_write {
            None
        } else {
            service.status.condition.as_ref()
        };
        ServicePatch {
            key: service.key.clone(),
            uid: service.uid.clone(),
            resource_version: service.resource_version.clone(),
            ingress: self.ingress,
            // `begin` keeps the transition time of `before` if the status is the same, and otherwise uses `now`.
            condition: self.condition.map(|condition| condition.begin(before, now)),
            allocated_from: self.allocated_from,
            finalizer,
        }
    }
}

/// The fields in which a response differs from the patch.
pub(super) fn diff_from_patch(patch: &ServicePatch, status: &ServiceStatus) -> Fields {
    let condition = patch.condition.as_ref();
    let pool = patch.allocated_from.as_ref();
    let has_finalizer = match patch.finalizer {
        FinalizerEdit::Keep => status.has_finalizer,
        FinalizerEdit::Add => true,
        FinalizerEdit::Remove => false,
    };
    diff(patch.ingress.as_deref(), condition, pool, status)
        | Fields::FINALIZER.when(status.has_finalizer != has_finalizer)
}

/// The fields in which a status differs from these values. `None` matches any ingress.
fn diff(
    ingress: Option<&[IpAddr]>,
    condition: Option<&Condition>,
    allocated_from: Option<&PoolName>,
    status: &ServiceStatus,
) -> Fields {
    let is_in_status = ingress.is_none_or(|wanted| {
        let wanted = wanted.iter().copied().map(Ingress::vip);
        wanted.eq(status.ingress.iter().cloned())
    });
    let has_condition = Condition::say_same(condition, status.condition.as_ref());
    Fields::INGRESS.when(!is_in_status)
        | Fields::CONDITION.when(!has_condition)
        | Fields::ANNOTATION.when(allocated_from != status.allocated_from.as_ref())
}

/// The message of a True condition, such as "192.0.2.10 from pool lan".
fn describe(addresses: &SmallMap<IpAddr, PoolName>) -> String {
    // The capacity fits an IPv4 address and most pool names, which avoids reallocating for every Service.
    let mut text = String::with_capacity(48);
    for (address, pool) in addresses {
        let separator = if text.is_empty() { "" } else { ", " };
        // Writing to a `String` cannot fail.
        let _written = write!(text, "{separator}{address} from pool {pool}");
    }
    text
}
