//! Turns the address check's verdicts into Events of Services, and provides the per-Service metrics. No I/O.
//!
//! Any speaker can write any claim and NodeState, so no free text of theirs is copied.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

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

const INTERVAL: Duration = Duration::from_secs(1);

/// Lasts for one leadership term, so a new leader repeats the Events of the current verdicts once.
#[derive(Default)]
pub(super) struct CheckReporter {
    due: Time,
    is_up_to_date: bool,
    reported: BTreeSet<Verdict>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Verdict {
    service: ServiceKey,
    address: IpAddr,
    /// `None` for a foreign host.
    node: Option<NodeName>,
    reason: &'static str,
}

impl CheckReporter {
    /// Notes that the cache has changed.
    pub(super) fn invalidate(&mut self) {
        self.is_up_to_date = false;
    }

    /// The Events of new verdicts and all series, if an update is due.
    pub(super) fn poll(&mut self, cache: &Cache, now: Time) -> Option<(Vec<KubernetesEvent>, ServiceSeries)> {
        if self.is_up_to_date || now < self.due {
            return None;
        }
        (self.is_up_to_date, self.due) = (true, now + INTERVAL);
        let before = std::mem::take(&mut self.reported);
        let (mut events, mut failed) = (Vec::new(), Vec::new());
        let mut add = |holder: &Holder, address, node: Option<NodeName>, reason: Reason, message| {
            let (service, uid) = (holder.service.clone(), holder.uid.clone());
            let verdict = Verdict {
                service: service.clone(),
                address,
                node: node.clone(),
                reason: reason.as_str(),
            };
            if !self.reported.insert(verdict.clone()) {
                return;
            }
            if !before.contains(&verdict) {
                events.push(KubernetesEvent {
                    regarding: Regarding::Service {
                        key: verdict.service,
                        uid,
                    },
                    is_warning: true,
                    reason: reason.to_string(),
                    message,
                });
            }
            if node.is_some() {
                failed.push((
                    ServiceLabels {
                        service,
                        address,
                        node,
                    },
                    reason,
                ));
            }
        };
        for (node, failure) in current_failures(cache) {
            let Some(claim) = cache.claim(failure.address) else {
                continue;
            };
            for holder in holders(claim) {
                if let Some(message) = describe(cache, claim, holder, node, failure) {
                    add(
                        holder,
                        failure.address,
                        Some(node.into()),
                        failure.reason,
                        message,
                    );
                }
            }
        }
        for claim in cache.claims.iter().filter_map(|(_, it)| it.as_ref()) {
            let Some(mac) = foreign_mac(claim) else { continue };
            let address = claim.claim.spec.address;
            for holder in holders(claim) {
                let message = format!(
                    "The host {mac} also answers for {address}. {}",
                    Reason::ForeignHost.fix()
                );
                add(holder, address, None, Reason::ForeignHost, message);
            }
        }
        Some((
            events,
            ServiceSeries {
                announced: announced(cache),
                conditions: conditions(cache),
                failed,
            },
        ))
    }
}

fn holders(claim: &CachedClaim) -> impl Iterator<Item = &Holder> {
    claim
        .claim
        .spec
        .holders
        .iter()
        .filter(|it| it.service.is_possible())
}

/// The failures that working speakers report, each with its node.
fn current_failures(cache: &Cache) -> impl Iterator<Item = (&str, &Failure)> {
    let pods = BTreeMap::from_iter(
        cache
            .speaker_pods
            .iter()
            .map(|(key, it)| (key.name.as_str(), *it)),
    );
    let current = cache.checks.iter().filter_map(move |(node, checks)| {
        let (checks, is_ready) = (checks.as_ref()?, cache.nodes.get(node)?.is_ready);
        (is_ready && checks.writer.is_live(&pods, is_ready)).then_some((node.name.as_str(), checks))
    });
    current.flat_map(|(node, checks)| checks.failures.iter().map(move |it| (node, it)))
}

/// `None` if the failure does not concern this holder, or ended when the address left the node.
fn describe(
    cache: &Cache,
    claim: &CachedClaim,
    holder: &Holder,
    node: &str,
    failure: &Failure,
) -> Option<String> {
    let (address, fix) = (failure.address, failure.reason.fix());
    let other = failure.passes_through.as_deref();
    let other = other.filter(|name| cache.nodes.get(&ObjectKey::cluster(*name)).is_some());
    let target = failure
        .port
        .map_or(address.to_string(), |port| format!("{address} port {port}"));
    let is_owner = claim.owner.as_ref().is_some_and(|it| it.as_str() == node);
    match failure.reason {
        Reason::Unanswered => Some(format!(
            "{} requests for {address} get no reply from {node}, so the address avoids that node. {fix}",
            if address.is_ipv4() { "ARP" } else { "NDP" }
        )),
        Reason::NotForwarded => Some(format!(
            "No TCP connection to {target} gets through {node}, so the address avoids that node. {fix}"
        )),
        Reason::PartlyForwarded if is_owner => Some(format!(
            "Some TCP connections to {target} fail through {node}. Check its pod network and kube-proxy. \
             To move the address, which can break open connections, run: kubectl ferrolb move {address} {}",
            other.unwrap_or("NODE")
        )),
        Reason::PortClosed if is_owner => {
            let tcp = holder.ports.iter().filter(|it| it.protocol == Protocol::Tcp);
            let port = tcp
                .map(|it| i32::from(it.port))
                .find(|it| Some(*it) == failure.port)?;
            Some(format!(
                "TCP connections to {target} through {node} are refused: a ready pod does not listen on targetPort {}. {fix}",
                cache.service(&holder.service)?.target_port(port)
            ))
        }
        _ => None,
    }
}

/// Speakers publish the MAC address only in the condition's message.
fn foreign_mac(claim: &CachedClaim) -> Option<&str> {
    claim.claim.conflict.filter(|it| *it == Conflict::ForeignHost)?;
    let condition = claim.conditions.iter().find(|it| it.type_ == CONFLICT)?;
    let is_octet = |text: &str| text.len() == 2 && u8::from_str_radix(text, 16).is_ok();
    condition
        .message
        .split(' ')
        .find(|word| word.len() == 17 && word.split(':').all(is_octet))
}

fn conditions(cache: &Cache) -> Vec<(ServiceKey, ServiceCondition)> {
    let series = cache.services.iter().flat_map(|(_, cached)| {
        cached
            .exported
            .iter()
            .map(|it| (cached.known.service.key.clone(), *it))
    });
    series.collect()
}

fn announced(cache: &Cache) -> Vec<(ServiceLabels, bool)> {
    let (view, mut series) = (View::new(cache), Vec::with_capacity(cache.claims.len()));
    for (key, cached) in cache.claims.iter() {
        if let Some(cached) = cached
            && let Some(is_served) = view.is_served(&cached.claim, view.stored_reason(key))
        {
            let labels = |holder: &Holder| ServiceLabels {
                service: holder.service.clone(),
                address: cached.claim.spec.address,
                node: cached.owner.clone().filter(|_| is_served),
            };
            series.extend(holders(cached).map(|it| (labels(it), is_served)));
        }
    }
    series
}

#[cfg(test)]
mod tests;
