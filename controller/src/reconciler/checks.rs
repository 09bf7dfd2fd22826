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
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::reason::{Reason, Severity};
use ferrolb_core::resources::claim::{Conflict, Holder};
use ferrolb_core::time::Time;
use ferrolb_crds::convert::claim::CONFLICT;
use ferrolb_runtime::index::ObjectKey;

use super::cache::Cache;
use super::unannounced::View;
use super::update::CachedClaim;
use crate::checks::failures::{Failure, NodeChecks};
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
    port: Option<(u16, Severity)>,
}

/// A current failure, as it affects one Service.
struct Problem<'a> {
    holder: &'a Holder,
    address: IpAddr,
    /// The node through which the check fails. `None` if a foreign host answers.
    node: Option<NodeName>,
    reason: Reason,
    severity: Severity,
    /// The port, if its pods are at fault.
    port: Option<u16>,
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
        let mut exported = BTreeSet::new();
        let problems = [failed_checks(cache), missing_ports(cache), foreign_hosts(cache)];
        for problem in problems.into_iter().flatten() {
            let key = ProblemKey {
                service: problem.holder.service.clone(),
                address: problem.address,
                node: problem.node,
                reason: problem.reason.as_str(),
                port: problem.port.map(|port| (port, problem.severity)),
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
            // The metric covers only failed checks, not foreign hosts. Several ports share one series.
            let series = (
                ProblemKey {
                    port: None,
                    ..key.clone()
                },
                problem.severity,
            );
            if problem.reason != Reason::ForeignHost && exported.insert(series) {
                let labels = ServiceLabels {
                    service: key.service,
                    address: key.address,
                    node: key.node,
                };
                failed.push((labels, problem.reason, problem.severity));
            }
        }
        let unready_nodes = cache.nodes.iter().filter(|(_, node)| !node.is_ready);
        let series = ServiceSeries {
            announced: announced(cache),
            conditions: conditions(cache),
            failed,
            unready_nodes: unready_nodes.map(|(key, _)| key.name.clone()).collect(),
        };
        Some((events, series))
    }
}

/// The failures that the NodeStates list, once for each affected Service.
fn failed_checks(cache: &Cache) -> Vec<Problem<'_>> {
    let mut problems = Vec::new();
    for (node, checks) in current_reports(cache) {
        for failure in &checks.failures {
            let Some(claim) = cache.claim(failure.address) else {
                continue;
            };
            let is_owner = claim.owner.as_ref().is_some_and(|owner| owner.as_str() == node);
            for holder in holders(claim) {
                problems.extend(node_problem(cache, holder, node, is_owner, failure));
                problems.extend(port_problems(cache, holder, node, is_owner, failure));
            }
        }
    }
    problems
}

/// The Services whose pods have none of the named ports, once for each of their addresses.
fn missing_ports(cache: &Cache) -> Vec<Problem<'_>> {
    let services = BTreeSet::from_iter(current_reports(cache).flat_map(|(_, checks)| &checks.without_ports));
    let mut problems = Vec::new();
    if services.is_empty() {
        return problems;
    }
    for claim in cache.claims.iter().filter_map(|(_, claim)| claim.as_ref()) {
        let address = claim.claim.spec.address;
        for holder in holders(claim).filter(|holder| services.contains(&holder.service)) {
            problems.push(Problem {
                holder,
                address,
                node: claim.owner.clone(),
                reason: Reason::PortNotFound,
                severity: Severity::Error,
                port: None,
                message: format!(
                    "Connections to {address} are refused: no ready pod has a port with the name in targetPort. \
                     Correct targetPort, or name the container's port."
                ),
            });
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
                severity: reason.severity(),
                port: None,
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

/// The current reports, each with its node. A NodeState outlives its speaker, so it counts only while the Node is
/// Ready and the speaker's pod works.
fn current_reports(cache: &Cache) -> impl Iterator<Item = (&str, &NodeChecks)> {
    let pods = BTreeMap::from_iter(
        cache
            .speaker_pods
            .iter()
            .map(|(key, pod)| (key.name.as_str(), *pod)),
    );
    cache.checks.iter().filter_map(move |(node, checks)| {
        let checks = checks.as_ref()?;
        let is_ready = cache.nodes.get(node)?.is_ready;
        (is_ready && checks.writer.is_live(&pods, is_ready)).then_some((node.name.as_str(), checks))
    })
}

/// The failed ports of this holder, except those that are merely unused.
fn port_problems<'a>(
    cache: &Cache,
    holder: &'a Holder,
    node: &str,
    is_owner: bool,
    failure: &Failure,
) -> Vec<Problem<'a>> {
    let mut problems = Vec::new();
    let Some(service) = cache.service(&holder.service) else {
        return problems;
    };
    for (port, fault) in failure.ports.judge(&holder.ports, is_owner) {
        if fault.severity() == Severity::Info {
            continue;
        }
        let message = fault.message(failure.address, port, &service.target_port(port.into()), node);
        problems.push(Problem {
            holder,
            address: failure.address,
            node: Some(node.into()),
            reason: fault.reason(),
            severity: fault.severity(),
            port: Some(port),
            message: format!("{message} {}", fault.fix()),
        });
    }
    problems
}

/// The failure of the node. `None` if only pods fail, or if the failure ended when the address left the node.
fn node_problem<'a>(
    cache: &Cache,
    holder: &'a Holder,
    node: &str,
    is_owner: bool,
    failure: &Failure,
) -> Option<Problem<'a>> {
    let reason = failure.reason?;
    if !is_current_failure(reason, is_owner) {
        return None;
    }
    let mut diagnosis = Diagnosis::new(reason, failure.address, node);
    diagnosis.port = failure.port;
    // Name the node through which the same check passes only if such a Node exists.
    diagnosis.passes_through = failure
        .passes_through
        .as_deref()
        .filter(|name| cache.nodes.get(&ObjectKey::cluster(*name)).is_some());
    let consequence = if avoids_node(reason) {
        ", so the address avoids that node"
    } else {
        ""
    };
    Some(Problem {
        holder,
        address: failure.address,
        node: Some(node.into()),
        reason,
        // The other node usually forwards too, so that only some connections break.
        severity: if is_owner && reason != Reason::OtherNode {
            Severity::Error
        } else {
            Severity::Warning
        },
        port: None,
        message: format!("{}{consequence}. {}", diagnosis.symptom(), diagnosis.fix()),
    })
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
