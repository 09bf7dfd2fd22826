//! One IP family's part of the Lease. Its changes are logged.

use std::collections::{BTreeMap, BTreeSet};

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Cause, Fallback, FamilyDetails, FamilyReport, Step, StepDown};
use tracing::info;

use super::decision::{Decisions, Handling};
use super::host::LocalNode;
use crate::flows::Flows;
use crate::health::Health;
use crate::steering::{Host, Lowered};

/// Empty until the first sync.
#[derive(Default)]
pub(super) struct Report(Option<(FamilyReport, FamilyDetails)>);

impl Report {
    pub(super) fn get(&self) -> Option<(FamilyReport, FamilyDetails)> {
        self.0.clone()
    }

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
        (node, host): (&LocalNode, &Host),
        decisions: &Decisions,
        health: &Health,
        flows: &Flows,
    ) {
        let (fallbacks, mut details) = describe(decisions);
        details.failing = health.clients().failing();
        details.retained = Some(flows.retained());
        details.interfaces = host.interfaces().map(|link| link.name.clone()).collect();
        details.addresses = node.addresses(host);
        details.has_default_route = node.has_default_route();
        let cause = details.all.as_ref().map(|all| all.cause);
        let report = match &node.network().ebpf_interface {
            Some(name) if cause == Some(Cause::SourceFilter) => {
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
            info!(event = "endpoint_changed", %endpoint, is_failing, "An endpoint stopped or resumed taking connections");
        }
        self.0 = Some((report, details));
    }
}

/// The decisions in the Lease's two formats: the report's fallbacks, which older controllers read, and the details.
fn describe(decisions: &Decisions) -> (BTreeMap<String, Fallback>, FamilyDetails) {
    let (mut fallbacks, mut details) = (BTreeMap::new(), FamilyDetails::default());
    details.has_flow_tables = true;
    details.skips_checks = true;
    details.all = decisions.isolated.as_ref().map(step_down);
    for decision in &decisions.services {
        let name = || decision.service.clone();
        let fallback = match &decision.handling {
            Handling::Unsteerable(fallback) => Some(fallback.clone()),
            // The closed list has no reasons for these, so the nearest ones stand in.
            Handling::Lowered(lowered) if lowered.step == Step::KubeProxy => Some(
                lowered
                    .node
                    .clone()
                    .map_or(Fallback::Disabled, Fallback::ProxyUnreachable),
            ),
            _ => decision.other_protocol.clone().map(Fallback::UnsupportedProtocol),
        };
        fallbacks.extend(fallback.map(|fallback| (name(), fallback)));
        details
            .obstacles
            .extend(decision.obstacle.map(|obstacle| (name(), obstacle)));
        details
            .clients
            .extend(decision.clients.clone().map(|clients| (name(), clients)));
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
