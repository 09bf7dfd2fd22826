//! Turns the address check's verdicts into Events of Services, and provides the per-Service metrics. No I/O.
//!
//! Any speaker can write any claim and NodeState, so free text from those objects is never copied into an Event.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::address_check::diagnosis::{Diagnosis, avoids_node, is_current_failure};
use ferrolb_core::allocator::{KubernetesEvent, Regarding};
use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::k8s::service::{Protocol, ServiceKey};
use ferrolb_core::reason::Reason;
use ferrolb_core::resources::claim::{Conflict, Holder};
use ferrolb_core::time::Time;
use ferrolb_crds::convert::claim::CONFLICT;
use ferrolb_runtime::index::ObjectKey;

use super::cache::Cache;
use super::unannounced::View;
use super::update::CachedClaim;
use crate::checks::failures::Failure;
use crate::metrics::{ServiceCondition, ServiceLabels, ServiceSeries};

/// The minimum time between two updates.
const INTERVAL: Duration = Duration::from_secs(1);

/// Emits one Event per verdict. The reporter lasts for one leadership term, so a new leader repeats the Events of
/// the current verdicts once.
#[derive(Default)]
pub(super) struct CheckReporter {
    /// The earliest time of the next update.
    due: Time,
    is_up_to_date: bool,
    /// The verdicts of the last update, whose Events have been emitted.
    reported: BTreeSet<Verdict>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Verdict {
    service: ServiceKey,
    address: IpAddr,
    /// The node through which the check fails. `None` if the verdict is that a foreign host answers.
    node: Option<NodeName>,
    reason: &'static str,
}

/// A current failure, as it affects one Service.
struct Problem<'a> {
    holder: &'a Holder,
    address: IpAddr,
    /// The node through which the check fails. `None` if a foreign host answers.
    node: Option<NodeName>,
    reason: Reason,
    message: String,
}

impl CheckReporter {
    /// Notes that the cache has changed.
    pub(super) fn invalidate(&mut self) {
        self.is_up_to_date = false;
    }

    /// Returns the Events of new verdicts and all per-Service metric series, if an update is due.
    pub(super) fn poll(&mut self, cache: &Cache, now: Time) -> Option<(Vec<KubernetesEvent>, ServiceSeries)> {
        if self.is_up_to_date || now < self.due {
            return None;
        }
        self.is_up_to_date = true;
        self.due = now + INTERVAL;
        let previous = std::mem::take(&mut self.reported);
        let mut events = Vec::new();
        let mut failed = Vec::new();
        for problem in failed_checks(cache).into_iter().chain(foreign_hosts(cache)) {
            let verdict = Verdict {
                service: problem.holder.service.clone(),
                address: problem.address,
                node: problem.node,
                reason: problem.reason.as_str(),
            };
            let is_duplicate = !self.reported.insert(verdict.clone());
            if is_duplicate {
                continue;
            }
            if !previous.contains(&verdict) {
                events.push(KubernetesEvent {
                    regarding: Regarding::Service {
                        key: verdict.service.clone(),
                        uid: problem.holder.uid.clone(),
                    },
                    is_warning: true,
                    reason: problem.reason.to_string(),
                    message: problem.message,
                });
            }
            if verdict.node.is_some() {
                let labels = ServiceLabels {
                    service: verdict.service,
                    address: verdict.address,
                    node: verdict.node,
                };
                failed.push((labels, problem.reason));
            }
        }
        let series = ServiceSeries {
            announced: announced(cache),
            conditions: conditions(cache),
            failed,
        };
        Some((events, series))
    }
}

/// The failures that the NodeStates list, once for each affected Service.
fn failed_checks(cache: &Cache) -> Vec<Problem<'_>> {
    let mut problems = Vec::new();
    for (node, failure) in current_failures(cache) {
        let Some(claim) = cache.claim(failure.address) else {
            continue;
        };
        for holder in holders(claim) {
            if let Some(message) = describe(cache, claim, holder, node, failure) {
                problems.push(Problem {
                    holder,
                    address: failure.address,
                    node: Some(node.into()),
                    reason: failure.reason,
                    message,
                });
            }
        }
    }
    problems
}

/// The addresses for which a host outside the cluster also answers, once for each of their Services.
fn foreign_hosts(cache: &Cache) -> Vec<Problem<'_>> {
    let mut problems = Vec::new();
    for claim in cache.claims.iter().filter_map(|(_, claim)| claim.as_ref()) {
        let Some(mac) = foreign_mac(claim) else { continue };
        let address = claim.claim.spec.address;
        let reason = Reason::ForeignHost;
        for holder in holders(claim) {
            problems.push(Problem {
                holder,
                address,
                node: None,
                reason,
                message: format!("The host {mac} also answers for {address}. {}", reason.fix()),
            });
        }
    }
    problems
}

/// The claim's holders, except those with a name that no Service can have.
fn holders(claim: &CachedClaim) -> impl Iterator<Item = &Holder> {
    claim
        .claim
        .spec
        .holders
        .iter()
        .filter(|holder| holder.service.is_possible())
}

/// The failures that working speakers report, each with its node.
fn current_failures(cache: &Cache) -> impl Iterator<Item = (&str, &Failure)> {
    let pods = BTreeMap::from_iter(
        cache
            .speaker_pods
            .iter()
            .map(|(key, pod)| (key.name.as_str(), *pod)),
    );
    let current = cache.checks.iter().filter_map(move |(node, checks)| {
        let checks = checks.as_ref()?;
        let is_ready = cache.nodes.get(node)?.is_ready;
        (is_ready && checks.writer.is_live(&pods, is_ready)).then_some((node.name.as_str(), checks))
    });
    current.flat_map(|(node, checks)| checks.failures.iter().map(move |failure| (node, failure)))
}

/// The Event's message. `None` if the failure does not concern this holder, or ended when the address left the
/// node.
fn describe(
    cache: &Cache,
    claim: &CachedClaim,
    holder: &Holder,
    node: &str,
    failure: &Failure,
) -> Option<String> {
    let is_owner = claim.owner.as_ref().is_some_and(|owner| owner.as_str() == node);
    if !is_current_failure(failure.reason, is_owner) {
        return None;
    }
    let mut target_port = None;
    if failure.reason == Reason::PortClosed {
        let closed = holder
            .ports
            .iter()
            .filter(|port| port.protocol == Protocol::Tcp)
            .map(|port| i32::from(port.port))
            .find(|port| Some(*port) == failure.port)?;
        let service = cache.service(&holder.service)?;
        target_port = Some(service.target_port(closed));
    }

    let mut diagnosis = Diagnosis::new(failure.reason, failure.address, node);
    diagnosis.port = failure.port;
    diagnosis.target_port = target_port.as_deref();
    diagnosis.passes_through = failure
        .passes_through
        .as_deref()
        .filter(|name| cache.nodes.get(&ObjectKey::cluster(*name)).is_some());
    let consequence = if avoids_node(failure.reason) {
        ", so the address avoids that node"
    } else {
        ""
    };
    Some(format!(
        "{}{consequence}. {}",
        diagnosis.symptom(),
        diagnosis.fix()
    ))
}

/// The MAC address of a foreign host that answers for the claim's address. Speakers publish it only in the
/// condition's message.
fn foreign_mac(claim: &CachedClaim) -> Option<&str> {
    if claim.claim.conflict != Some(Conflict::ForeignHost) {
        return None;
    }
    let condition = claim
        .conditions
        .iter()
        .find(|condition| condition.type_ == CONFLICT)?;
    let is_octet = |text: &str| text.len() == 2 && u8::from_str_radix(text, 16).is_ok();
    condition
        .message
        .split(' ')
        .find(|word| word.len() == 17 && word.split(':').all(is_octet))
}

/// The Service conditions that are exported as metrics.
fn conditions(cache: &Cache) -> Vec<(ServiceKey, ServiceCondition)> {
    let series = cache.services.iter().flat_map(|(_, cached)| {
        cached
            .exported
            .iter()
            .map(|condition| (cached.known.service.key.clone(), *condition))
    });
    series.collect()
}

/// For each address of each Service, whether a node serves it.
fn announced(cache: &Cache) -> Vec<(ServiceLabels, bool)> {
    let view = View::new(cache);
    let mut series = Vec::with_capacity(cache.claims.len());
    for (key, cached) in cache.claims.iter() {
        if let Some(cached) = cached
            && let Some(is_served) = view.is_served(&cached.claim, view.stored_reason(key))
        {
            let labels = |holder: &Holder| ServiceLabels {
                service: holder.service.clone(),
                address: cached.claim.spec.address,
                node: if is_served { cached.owner.clone() } else { None },
            };
            series.extend(holders(cached).map(|holder| (labels(holder), is_served)));
        }
    }
    series
}

#[cfg(test)]
mod tests;
