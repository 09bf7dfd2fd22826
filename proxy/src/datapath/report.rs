//! Builds one IP family's part of the proxy's Lease from the datapath's decisions, and logs its changes.
//!
//! The Lease has two formats. [`FamilyReport`] lists the Services that are left to kube-proxy, with a fixed set of
//! reasons that older controllers understand. [`FamilyDetails`] has each Service's *step* (direct, masquerade or
//! kube-proxy) with its precise cause, and what the peers need to know about this node.
//!
//! For example, a firewall or route on n2, called an *obstacle*, has *lowered* a Service's step to kube-proxy. The
//! details name the step, the cause and n2, while the report only says `ProxyUnreachable(n2)`. If this node is
//! *isolated*, which means that it can steer to no peer, the single entry `details.all` stands for all Services.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Cause, Fallback, FamilyDetails, FamilyReport, Step, StepDown};
use tracing::info;

use super::decision::{Decisions, Handling};
use super::host::LocalNode;
use crate::flows::Flows;
use crate::health::Health;
use crate::steering::{Host, Lowered};

/// The latest report in both formats. Empty until the first sync.
#[derive(Default)]
pub(super) struct Report(Option<(FamilyReport, FamilyDetails)>);

impl Report {
    pub(super) fn get(&self) -> Option<(FamilyReport, FamilyDetails)> {
        self.0.clone()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the verdict about the node's firewall or default route has changed since the last update.
    pub(super) fn lacks_verdicts(&self, node: &LocalNode, health: &Health) -> bool {
        let Some((FamilyReport::Steering { .. }, details)) = &self.0 else {
            return false;
        };
        details.firewalled_vip != health.firewalled_vip()
            || details.default_route_works != node.default_route_works()
    }

    /// Why the whole IP family is left to kube-proxy, if it is.
    pub(super) const fn unavailable(&self) -> Option<&Fallback> {
        match &self.0 {
            Some((FamilyReport::Unavailable(reason), _)) => Some(reason),
            _ => None,
        }
    }

    pub(super) fn set_unavailable(&mut self, reason: Fallback) {
        self.0 = Some((FamilyReport::Unavailable(reason), FamilyDetails::default()));
    }

    pub(super) fn update(
        &mut self,
        node: &LocalNode,
        host: &Host,
        decisions: &Decisions,
        health: &Health,
        flows: &Flows,
    ) {
        let (fallbacks, mut details) = describe(decisions);
        // The local endpoints whose pod has exited.
        details.failing = health.clients().failing();
        // The ports that still have flows on this node, but no endpoint.
        details.retained = Some(flows.retained());
        details.interfaces = host.interfaces().map(|link| link.name.clone()).collect();
        details.addresses = node.addresses(host);
        details.has_default_route = node.has_default_route();
        details.default_route_works = node.default_route_works();
        details.firewalled_vip = health.firewalled_vip();
        let cause = details.all.as_ref().map(|all| all.cause);
        let report = match &node.network().ebpf_interface {
            // To the probes, an eBPF program that takes their packets looks like a source address filter.
            Some(name) if cause == Some(Cause::SourceFilter) && !host.bypasses_cilium => {
                FamilyReport::Unavailable(Fallback::EbpfDatapath(name.clone()))
            }
            _ => FamilyReport::Steering {
                interface: host.primary.name.clone(),
                fallbacks,
            },
        };
        let before = self.0.take().map(|(_, details)| details).unwrap_or_default();
        log_steps(Family::of(host.address), &before, &details);
        for endpoint in details.failing.symmetric_difference(&before.failing) {
            let is_failing = details.failing.contains(endpoint);
            info!(
                event = "endpoint_changed",
                %endpoint,
                is_failing,
                "An endpoint stopped or resumed taking connections"
            );
        }
        self.0 = Some((report, details));
    }
}

/// The decisions in the Lease's two formats: the report's fallbacks, which older controllers read, and the details.
fn describe(decisions: &Decisions) -> (BTreeMap<String, Fallback>, FamilyDetails) {
    let mut fallbacks = BTreeMap::new();
    let mut details = FamilyDetails::default();
    // These flags advertise features that older proxies lack.
    details.has_flow_tables = true;
    details.skips_checks = true;
    details.all = decisions.isolated.as_ref().map(step_down);
    for decision in &decisions.services {
        let name = || decision.service.clone();
        let fallback = match &decision.handling {
            Handling::Unsteerable(fallback) => Some(fallback.clone()),
            // Older controllers reject unknown `Fallback` variants. Write the nearest existing one as a placeholder;
            // the details have the real cause.
            Handling::Lowered(lowered) if lowered.step == Step::KubeProxy => match &lowered.node {
                Some(node) => Some(Fallback::ProxyUnreachable(node.clone())),
                None => Some(Fallback::Disabled),
            },
            // A steered Service may still have a port whose protocol is left to kube-proxy.
            _ => decision.other_protocol.clone().map(Fallback::UnsupportedProtocol),
        };
        if let Some(fallback) = fallback {
            fallbacks.insert(name(), fallback);
        }
        if let Some(obstacle) = decision.obstacle {
            details.obstacles.insert(name(), obstacle);
        }
        if let Some(clients) = &decision.clients {
            details.clients.insert(name(), clients.clone());
        }
        // `details.all` already covers the Services that only this node's isolation affects.
        if let Handling::Lowered(lowered) = &decision.handling
            && Some(lowered) != decisions.isolated.as_ref()
        {
            details.services.insert(name(), step_down(lowered));
        }
    }
    (fallbacks, details)
}

fn step_down(lowered: &Lowered) -> StepDown {
    StepDown::new(
        lowered.step,
        lowered.cause,
        lowered.node.as_deref().unwrap_or_default(),
    )
}

fn log_steps(family: Family, before: &FamilyDetails, after: &FamilyDetails) {
    let names: BTreeSet<&String> = before.services.keys().chain(after.services.keys()).collect();
    let services = names
        .into_iter()
        .map(|name| (name.as_str(), before.step_down(name), after.step_down(name)));
    for (service, old, new) in services.chain([("*", before.all.as_ref(), after.all.as_ref())]) {
        if old != new {
            info!(
                event = "step_changed",
                family = family.as_str(),
                service,
                step = new.map_or(Step::Direct, |down| down.step).as_str(),
                reason = new.map(|down| down.cause.as_str()),
                obstacle_node = new.map(|down| down.node.as_str()),
                "The path of new connections changed"
            );
        }
    }
}
