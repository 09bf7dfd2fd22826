//! Decides which `Announced` conditions to write, without I/O.
//!
//! A claim or Service has this condition only while something is wrong. Normally the speakers write to each claim
//! either its owner, or the *cause* why no node can announce it. If no speaker runs, only the controller can say so.
//!
//! For example, a new claim gets neither an owner nor a cause. The reason `NoSpeaker` is now *pending*, and after the
//! timeout the monitor writes it to the claim. Once the watch shows that condition, the monitor mirrors it to the
//! claim's Services.
//!
//! A *stored* reason is the one that an object has in the API, and a *wanted* reason is the one that it should have.
//!
//! An address is *served* if clients can reach it, by layer 2 or by BGP. [`View::is_served`] returns `None` while the
//! BGP state is unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::allocator::{KubernetesEvent, Regarding};
use ferrolb_core::k8s::object::ResourceVersion;
use ferrolb_core::net::address::claim_name;
use ferrolb_core::reason::Reason;
use ferrolb_core::reason::Unannounced;
use ferrolb_core::resources::claim::Claim;
use ferrolb_core::resources::request::{Eligibility, Service};
use ferrolb_core::time::{Now, Time};
use ferrolb_crds::annotation::SERVICE_ANNOUNCED;
use ferrolb_crds::convert::claim::ANNOUNCED;
use ferrolb_crds::convert::time::api_time;
use ferrolb_runtime::index::ObjectKey;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde_json::{Value, json};

use super::view::View;
use crate::reconciler::cache::Cache;
use crate::reconciler::update::CachedClaim;

/// Maximum writes per plan.
const BATCH: usize = 16;

/// Backoff for repeating a write that failed, had no effect or was reverted.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Monitor {
    /// How long a reason is pending before it is written. With zero, only the speakers' reasons are reported.
    timeout: Duration,
    pending_reasons: BTreeMap<IpAddr, PendingReason>,
    /// When speakers last reported on a claim that was waiting for them.
    speaker_progress_at: Time,
    /// The last write to each object, for backoff.
    attempts: BTreeMap<ObjectKey, Attempt>,
}

/// A reason that is written to its claim if it lasts for the timeout.
#[derive(Clone, Copy, Debug)]
struct PendingReason {
    reason: Unannounced,
    since: Time,
}

#[derive(Debug)]
struct Attempt {
    /// The reason that was written, or `None` if the condition was removed.
    reason: Option<Unannounced>,
    backoff: Duration,
    retry_at: Time,
}

/// The result of one pass over all claims and Services.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) writes: Vec<Write>,
    /// One entry per unannounced address.
    pub(super) reasons: Vec<Unannounced>,
}

/// The kind of object that a [`Write`] patches.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Claim,
    Service,
}

/// A status patch.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) kind: Kind,
    pub(super) object: ObjectKey,
    pub(super) patch: Value,
    /// Published if the patch succeeds.
    pub(super) event: Option<KubernetesEvent>,
}

impl Monitor {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            ..Self::default()
        }
    }

    /// Restarts all timers.
    pub(super) fn reset(&mut self) {
        *self = Self::new(self.timeout);
    }

    /// Compares the stored conditions of all claims and Services with the wanted ones, and returns the due writes.
    pub(super) fn plan(&mut self, cache: &Cache, now: Now) -> Plan {
        let mut plan = Plan::default();
        let view = View::new(cache);
        let previous = std::mem::take(&mut self.pending_reasons);
        self.attempts
            .retain(|_, attempt| now.time < attempt.retry_at + MAX_BACKOFF);
        // The speakers have made progress if a claim that was waiting for them now has an owner or a cause.
        for (address, pending) in &previous {
            if pending.reason == Unannounced::NoSpeaker && view.is_reported(*address) {
                self.speaker_progress_at = now.time;
            }
        }
        // Only the Services that have the condition or hold an unannounced address can need a write.
        let with_condition = cache
            .services
            .iter()
            .filter(|(_, cached)| cached.announced.is_some());
        let mut services: BTreeSet<ObjectKey> = with_condition.map(|(key, _)| key.clone()).collect();
        for (key, cached) in cache.claims.iter() {
            let Some(cached) = cached else { continue };
            let claim = &cached.claim;
            let stored = view.stored_reason(key);
            // A new reason must last for the timeout, and until then the claim should have no condition.
            let mut wanted = view.wanted_reason(claim, stored);
            if wanted != stored
                && let Some(reason) = wanted
            {
                let pending = match previous.get(&claim.spec.address) {
                    Some(known) if known.reason == reason => *known,
                    _ => PendingReason {
                        reason,
                        since: now.time,
                    },
                };
                wanted = self.after_timeout(claim.spec.address, pending, now.time);
            }
            // An address that fails on layer 2 may still be served by BGP. Its Services are then not affected.
            if let Some(reason) = wanted
                && view.is_served(claim, stored) != Some(true)
            {
                plan.reasons.push(reason);
                let holders = claim.spec.holders.iter().map(|holder| &holder.service);
                services.extend(holders.map(|key| ObjectKey::namespaced(key.namespace(), key.name())));
            }
            if wanted != stored && self.try_attempt(&plan, key, wanted, now.time) {
                plan.writes.push(claim_write(key, cached, wanted, now));
            }
        }
        for key in &services {
            if plan.writes.len() < BATCH
                && let Some(known) = cache.services.get(key).map(|cached| &cached.known)
                && known.service.request.eligibility == Eligibility::Eligible
                && let Some((reason, write)) = service_write(key, &known.service, &view, now)
                && self.try_attempt(&plan, key, reason, now.time)
            {
                plan.writes.push(write);
            }
        }
        // An outdated cache proves nothing. Speakers cannot report during an API server outage either, so they get
        // the full timeout afterwards.
        if !cache.is_listed() || cache.claims.is_outdated() || cache.services.is_outdated() {
            self.reset();
            plan.writes.clear();
        }
        plan
    }

    /// Records a pending reason, and returns it once the timeout has passed.
    fn after_timeout(&mut self, address: IpAddr, pending: PendingReason, now: Time) -> Option<Unannounced> {
        if self.timeout.is_zero() {
            return None;
        }
        self.pending_reasons.insert(address, pending);
        let PendingReason { reason, since } = pending;
        let due = match reason {
            // Speakers probe each new address for conflicts at a limited rate, so many new claims form a queue. Each
            // claim that they finish shows that they are running, and restarts the timeout of the others.
            Unannounced::NoSpeaker => since.max(self.speaker_progress_at) + self.timeout,
            // Half the timeout is enough, because the speakers' readiness probes took several seconds to fail.
            Unannounced::NoSpeakerReady => since + self.timeout / 2,
            _ => since + self.timeout,
        };
        (due <= now).then_some(reason)
    }

    /// Whether a write may be sent now. If so, it counts as attempted.
    fn try_attempt(
        &mut self,
        plan: &Plan,
        object: &ObjectKey,
        reason: Option<Unannounced>,
        now: Time,
    ) -> bool {
        let last = self.attempts.get(object).filter(|last| last.reason == reason);
        if plan.writes.len() >= BATCH || last.is_some_and(|last| now < last.retry_at) {
            return false;
        }
        let backoff = last.map_or(MIN_BACKOFF, |last| MAX_BACKOFF.min(last.backoff * 2));
        self.attempts.insert(
            object.clone(),
            Attempt {
                reason,
                backoff,
                retry_at: now + backoff,
            },
        );
        true
    }
}

/// The write that sets a claim's condition, or removes it if `reason` is `None`.
fn claim_write(key: &ObjectKey, cached: &CachedClaim, reason: Option<Unannounced>, now: Now) -> Write {
    let claim = &cached.claim;
    let mut conditions = cached.conditions.clone();
    conditions.retain(|condition| condition.type_ != ANNOUNCED);
    if let Some(reason) = reason {
        conditions.push(condition(ANNOUNCED, reason, message(claim, reason), now));
    }
    Write {
        kind: Kind::Claim,
        object: key.clone(),
        patch: patch(&claim.resource_version, &json!(conditions)),
        event: None,
    }
}

/// The write that mirrors the claims' conditions to a Service, if one is needed, with the reason that it sets.
///
/// Only a condition that is stored on a claim is mirrored. If the watch lags, the write to the claim fails on its
/// resource version, so the false alarm never reaches the Service. The message is rebuilt from the reason: speakers
/// can write a claim's message, and copying it would let one compromised node write into every namespace.
fn service_write(
    key: &ObjectKey,
    service: &Service,
    view: &View<'_>,
    now: Now,
) -> Option<(Option<Unannounced>, Write)> {
    // The Service's claims, each with its stored reason.
    let ingress = service.status.ingress.iter();
    let claims = ingress.filter_map(|ingress| view.lookup(ingress.address?));
    let claims: Vec<_> = claims.filter(|(claim, _)| claim.names(&service.key)).collect();
    let is_bgp_unknown = claims
        .iter()
        .any(|&(claim, stored)| view.is_served(claim, stored).is_none());
    if is_bgp_unknown {
        // The BGP lists are incomplete, so leave the Service as it is.
        return None;
    }
    // The claims that clients cannot reach, and whose stored reason still applies.
    let failures = claims.iter().filter_map(|&(claim, stored)| {
        let applies =
            view.wanted_reason(claim, stored) == stored && view.is_served(claim, stored) == Some(false);
        if !applies {
            return None;
        }
        stored.map(|reason| (claim, reason))
    });
    // A condition has one reason. `Unannounced` declares its variants in order of precedence.
    let reason = failures.clone().map(|(_, reason)| reason).min();
    let stored = view.cache.services.get(key)?.announced.as_deref();
    let new_event = |code: &str, message: &str| KubernetesEvent {
        regarding: Regarding::Service {
            key: service.key.clone(),
            uid: service.uid.clone(),
        },
        is_warning: reason.is_some(),
        reason: code.to_owned(),
        message: message.to_owned(),
    };
    // `entry` is the patch's list item, which either sets or deletes the condition.
    let (entry, event) = if let Some(reason) = reason {
        let texts: Vec<String> = failures
            .map(|(claim, reason)| service_message(claim, reason))
            .collect();
        let mut wanted = condition(SERVICE_ANNOUNCED, reason, texts.join(" "), now);
        if let Some(stored) = stored.filter(|stored| stored.status == wanted.status) {
            wanted.last_transition_time = stored.last_transition_time.clone();
        }
        if stored == Some(&wanted) {
            return None;
        }
        let is_new = stored.is_none_or(|stored| stored.reason != wanted.reason);
        (
            json!(wanted),
            is_new.then(|| new_event(&wanted.reason, &wanted.message)),
        )
    } else {
        // When a claim's cause changes, it has no condition until the new reason has lasted for the timeout. The
        // Service keeps its condition during that gap, so that no false recovery is reported.
        let is_still_unserved = claims
            .iter()
            .any(|&(claim, reason)| !claim.has_owner && view.is_served(claim, reason) == Some(false));
        if stored.is_none() || is_still_unserved {
            return None;
        }
        let event = (!claims.is_empty())
            .then(|| new_event(Reason::Announced.as_str(), "All addresses are announced"));
        (json!({"$patch": "delete", "type": SERVICE_ANNOUNCED}), event)
    };
    let patch = patch(&service.resource_version, &json!([entry]));
    Some((
        reason,
        Write {
            kind: Kind::Service,
            object: key.clone(),
            patch,
            event,
        },
    ))
}

fn service_message(claim: &Claim, reason: Unannounced) -> String {
    let message = message(claim, reason);
    let name = claim_name(claim.spec.address);
    format!("{message} See `kubectl describe addressclaim {name}`.")
}

fn message(claim: &Claim, reason: Unannounced) -> String {
    reason.message(
        claim.spec.address,
        claim.spec.pool.as_ref().map_or("", |pool| pool.as_str()),
    )
}

fn condition(type_: &str, reason: Unannounced, message: String, now: Now) -> Condition {
    // A speaker whose kubelet is down is not ready, but still announces.
    let status = if reason == Unannounced::NoSpeakerReady {
        "Unknown"
    } else {
        "False"
    };
    Condition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: reason.as_str().to_owned(),
        message,
        last_transition_time: api_time(now.wall),
        observed_generation: None,
    }
}

fn patch(version: &ResourceVersion, conditions: &Value) -> Value {
    json!({"metadata": {"resourceVersion": version.as_str()}, "status": {"conditions": conditions}})
}

#[cfg(test)]
mod tests;
