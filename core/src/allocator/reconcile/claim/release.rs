//! Releases a claim: Held -> Releasing -> Quarantined -> deleted.
//!
//! A reservation is never deleted; it returns to the fields that the user wrote. A claim whose
//! address an external host uses stays quarantined until that host is gone.
//!
//! For example, the only Service that holds the address is deleted. The claim becomes Releasing, which tells the owner
//! node to stop announcing. It is then Quarantined for the pool's period, so that old clients do not reach an unrelated
//! Service. Deleting the claim finally frees the address.
//!
//! [Glossary](crate::glossary): holder, quarantine.

use std::net::IpAddr;
use std::time::Duration;

use super::progress::ClaimProgress;
use crate::allocator::call::Call;
use crate::allocator::ipam::Ipam;
use crate::allocator::ipam::table::address::AddressState;
use crate::allocator::queue::Task;
use crate::allocator::reconcile::Context;
use crate::k8s::service::ServiceKey;
use crate::resources::claim::{Claim, ClaimSpec, ClaimState, Holder};
use crate::time::Timestamp;

/// How long to wait for the owner, the node that announces the address, to stop. A live owner needs milliseconds,
/// and a dead one announces nothing.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Tells whether a Service is done with an address. A check may queue the API call that it needs for its answer.
pub(crate) trait ReleaseGate {
    /// Whether the claim may stop listing the Service as a holder.
    fn may_begin_release(&mut self, cx: &mut Context<'_>, key: &ServiceKey, address: IpAddr) -> bool;

    /// Whether the Service has been cleaned up, so that the claim no longer has to point to it.
    fn may_end_release(&mut self, cx: &mut Context<'_>, key: &ServiceKey, address: IpAddr) -> bool;
}

/// The next call for a claim whose listed Services have all lost the address. `staying` has the Services that must
/// remain listed, because they still use the address or await cleanup. The others are removed.
pub(super) fn remove_holders(
    cx: &mut Context<'_>,
    claim: &Claim,
    staying: &[Holder],
    gate: &mut impl ReleaseGate,
) -> Option<Call> {
    // A claim must name a Service until that Service is cleaned up. A Releasing claim still names one Service, as
    // `lastHolder`, so the release of a sole holder can begin before its cleanup.
    if let [last] = claim.spec.holders.as_slice() {
        let may_begin = gate.may_begin_release(cx, &last.service, claim.spec.address);
        return may_begin.then(|| begin_release(claim, cx.now.wall));
    }
    if staying.is_empty() {
        return Some(begin_release(claim, cx.now.wall));
    }
    let spec = ClaimSpec {
        held_by: ClaimSpec::join_holders(staying),
        holders: staying.to_vec(),
        ..claim.spec.clone()
    };
    (spec != claim.spec).then(|| Call::update_claim(claim, spec))
}

/// The next call for a claim without holders.
pub(super) fn advance(
    cx: &mut Context<'_>,
    claim: &Claim,
    progress: &mut ClaimProgress,
    gate: &mut impl ReleaseGate,
) -> Option<Call> {
    if claim.is_idle_reservation() {
        tidy_reservation(claim)
    } else if claim.spec.state == Some(ClaimState::Quarantined) {
        advance_quarantined(cx, claim)
    } else {
        advance_releasing(cx, claim, progress, gate)
    }
}

/// Ends the Releasing state once the owner has withdrawn and the last holder is cleaned up.
fn advance_releasing(
    cx: &mut Context<'_>,
    claim: &Claim,
    progress: &mut ClaimProgress,
    gate: &mut impl ReleaseGate,
) -> Option<Call> {
    let address = claim.spec.address;
    if claim.has_owner {
        let end = *progress
            .withdraw_by
            .get_or_insert(cx.now.time + WITHDRAWAL_TIMEOUT);
        if end > cx.now.time {
            return cx.defer(Task::Claim(address), end);
        }
    }
    let was_withdrawn = progress.is_withdrawn;
    progress.is_withdrawn = true;
    if let Some(last) = &claim.spec.last_holder
        && !gate.may_end_release(cx, last, address)
    {
        if !was_withdrawn {
            // The Service's finalizer can be removed now that the announcements have stopped. The first task
            // does that if the watch still has the Service, and the second if it does not.
            cx.queue.push(Task::Service(last.clone()));
            cx.queue.push(Task::DepartedService(last.clone()));
        }
        return None;
    }
    if quarantine(cx.ipam, address).is_zero() && !cx.ipam.is_conflicted(claim) {
        return Some(delete_or_reset(claim));
    }
    let spec = ClaimSpec {
        state: Some(ClaimState::Quarantined),
        state_since: Some(cx.now.wall),
        held_by: None,
        ..claim.spec.clone()
    };
    Some(Call::update_claim(claim, spec))
}

/// Ends the quarantine once its period is over.
fn advance_quarantined(cx: &mut Context<'_>, claim: &Claim) -> Option<Call> {
    if cx.ipam.is_conflicted(claim) {
        return None;
    }
    let period = quarantine(cx.ipam, claim.spec.address);
    let seconds = i64::try_from(period.as_secs()).unwrap_or(i64::MAX);
    let latest_plausible = Timestamp(cx.now.wall.0.saturating_add(seconds));
    let Some(since) = claim.spec.state_since.filter(|since| *since <= latest_plausible) else {
        // The start time is missing or came from a wrong clock, so restart the quarantine.
        let spec = ClaimSpec {
            state_since: Some(cx.now.wall),
            ..claim.spec.clone()
        };
        return Some(Call::update_claim(claim, spec));
    };
    let elapsed = Duration::from_secs(cx.now.wall.seconds_since(since));
    if elapsed < period {
        let end = cx.now.time + (period - elapsed);
        return cx.defer(Task::Claim(claim.spec.address), end);
    }
    Some(delete_or_reset(claim))
}

/// The quarantine period of the pool that contains the address, or else of the pool that it was allocated from.
fn quarantine(ipam: &Ipam, address: IpAddr) -> Duration {
    let recorded = || ipam.table().get(address).and_then(AddressState::source_pool);
    ipam.pools()
        .quarantine(ipam.table().pool_of(address).or_else(recorded))
}

/// Moves a claim to Releasing.
fn begin_release(claim: &Claim, now: Timestamp) -> Call {
    let last_holder = claim.spec.holders.first().map(|holder| holder.service.clone());
    let spec = ClaimSpec {
        state: Some(ClaimState::Releasing),
        state_since: Some(now),
        held_by: None,
        last_holder,
        holders: Vec::new(),
        ..claim.spec.clone()
    };
    Call::update_claim(claim, spec)
}

/// Clears stale controller fields from an idle reservation.
fn tidy_reservation(claim: &Claim) -> Option<Call> {
    // On an idle reservation, the pool was set by the user.
    let pool = claim.spec.pool.clone();
    let spec = ClaimSpec {
        pool,
        ..reservation(claim)
    };
    (spec != claim.spec).then(|| Call::update_claim(claim, spec))
}

/// Deletes a claim, or resets it if it is a reservation.
fn delete_or_reset(claim: &Claim) -> Call {
    if claim.spec.reserved {
        return Call::update_claim(claim, reservation(claim));
    }
    Call::DeleteClaim {
        address: claim.spec.address,
        uid: claim.uid.clone(),
        resource_version: claim.resource_version.clone(),
    }
}

/// The user's fields of a reservation. Omits the pool, which the controller wrote last and which would
/// look like the user's choice.
fn reservation(claim: &Claim) -> ClaimSpec {
    ClaimSpec {
        address: claim.spec.address,
        reserved: claim.spec.reserved,
        reserved_for: claim.spec.reserved_for.clone(),
        pool: None,
        state: None,
        state_since: None,
        held_by: None,
        last_holder: None,
        detects_conflicts: false,
        holders: Vec::new(),
    }
}
