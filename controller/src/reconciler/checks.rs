//! Turns the problems that speakers find with VIPs into Events, and provides the per-Service metrics. No I/O.
//!
//! In the *address check*, speakers connect to each other's VIPs like clients. If a VIP does not answer through n1,
//! n1's NodeState lists the failure. Each *holder*, a Service that the VIP is allocated to, then gets one Warning
//! Event, and a metric series while the failure lasts. Holders also get an Event if their claim says that a *foreign
//! host*, one outside the cluster, answers for the VIP.
//!
//! Any speaker can write any claim and NodeState. Names from those objects are validated and free text is never
//! copied, so that a compromised node cannot put its own text into Events or metrics.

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

/// Emits one Event per problem. The reporter lasts for one leadership term, so a new leader repeats the Events of
/// the current problems once.
#[derive(Default)]
pub(super) struct CheckReporter {
    /// The earliest time of the next update.
    due: Time,
    is_up_to_date: bool,
    /// The problems of the last update, whose Events have been emitted.
    reported: BTreeSet<ProblemKey>,
}

/// Identifies a [`Problem`] from one update to the next.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ProblemKey {
    service: ServiceKey,
    address: IpAddr,
    /// The node through which the check fails. `None` if a foreign host answers.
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

    /// Returns the Events of new problems and all per-Service metric series, if an update is due.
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
            let key = ProblemKey {
                service: problem.holder.service.clone(),
                address: problem.address,
                node: problem.node,
                reason: problem.reason.as_str(),
            };
            let is_duplicate = !self.reported.insert(key.clone());
            if is_duplicate {
                continue;
            }
            if !previous.contains(&key) {
                events.push(KubernetesEvent {
                    regarding: Regarding::Service {
                        key: key.service.clone(),
                        uid: problem.holder.uid.clone(),
                    },
                    is_warning: true,
                    reason: problem.reason.to_string(),
                    message: problem.message,
                });
            }
            // The metric covers only failed checks, not foreign hosts.
            if key.node.is_some() {
                let labels = ServiceLabels {
                    service: key.service,
                    address: key.address,
                    node: key.node,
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

/// The Services that the claim's address is allocated to.
///
/// A claim can list arbitrary text as a Service, which would end up in Events and metric labels. `is_possible` admits
/// only namespaces and names that are DNS labels, as those of every real Service are.
fn holders(claim: &CachedClaim) -> impl Iterator<Item = &Holder> {
    claim
        .claim
        .spec
        .holders
        .iter()
        .filter(|holder| holder.service.is_possible())
}

/// The current failures, each with its node. A NodeState outlives its speaker, so it counts only while the Node is
/// Ready and the speaker's pod works.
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
    // Services can share an address, and a closed port concerns only the Service that has this port.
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
    // Name the node through which the same check passes only if such a Node exists.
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
    // The view combines a claim's owner, its `Announced` condition and the BGP sessions. An address whose state is
    // unknown gets no series.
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
