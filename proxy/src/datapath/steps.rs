//! Chooses the step of each Service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ferrolb_crds::datapath::{Cause, Fallback, FamilyDetails, Obstacle, Step, StepDown};

use super::obstacles::Obstacles;
use super::paths::{self, Paths};
use crate::cluster::{Member, Resolved, Service};
use crate::steering::{Frontend, Host, ServicePort};

/// What this node knows about the way to the pods.
pub(super) struct Evidence<'a> {
    pub(super) node: &'a str,
    pub(super) host: &'a Host,
    pub(super) members: &'a [Member<'a>],
    pub(super) paths: &'a Paths,
    pub(super) obstacles: &'a Obstacles,
}

/// The steps and their reasons. Services are keyed by `namespace/name`.
#[derive(Default)]
pub(super) struct Decisions {
    /// The reasons in the terms of older controllers.
    pub(super) fallbacks: BTreeMap<String, Fallback>,
    pub(super) details: FamilyDetails,
    /// The number of Services on each step, and on each step for each cause.
    pub(super) steps: BTreeMap<Step, usize>,
    pub(super) causes: BTreeMap<StepDown, usize>,
    /// The frontends that an obstacle or a pin keeps below the direct path.
    pub(super) lowered: BTreeSet<(Frontend, Step)>,
}

impl Evidence<'_> {
    /// Sets the step of every port.
    pub(super) fn decide(&self, resolved: &mut Resolved<'_>) -> Decisions {
        let mut decisions = Decisions::default();
        // A search visits every node, so one blocked path affects all Services.
        decisions.details.all = self.blocked(|via| self.members.iter().any(|member| member.address == via));
        for service in &resolved.services {
            let ports = resolved.ports.get_mut(service.ports.clone()).unwrap_or_default();
            let step = self.decide_service(service, ports, &mut decisions);
            ports.iter_mut().for_each(|port| port.step = step);
            *decisions.steps.entry(step).or_default() += 1;
        }
        decisions
    }

    fn decide_service(&self, service: &Service<'_>, ports: &[ServicePort], into: &mut Decisions) -> Step {
        let name = || service.name.to_string();
        let own = ports.iter().filter_map(|port| self.own_obstacle(port));
        let own = own.max_by_key(|obstacle| obstacle.step);
        into.details
            .obstacles
            .extend(own.map(|obstacle| (name(), obstacle)));
        let fallback = service
            .fallback
            .clone()
            .or_else(|| self.unverified(service, ports));
        // An output filter also hides the peers' answers.
        let is_blocked = into.details.all.is_some() && service.pin.is_none();
        let is_symptom = |reason: &Fallback| is_blocked && matches!(reason, Fallback::ProxyUnreachable(_));
        if let Some(fallback) = fallback.filter(|reason| !is_symptom(reason)) {
            into.fallbacks.insert(name(), fallback);
            return Step::KubeProxy;
        }
        if let Some(protocol) = service.other_protocol {
            into.fallbacks
                .insert(name(), Fallback::UnsupportedProtocol(protocol.to_owned()));
        }
        let all = into.details.all.clone();
        let down = match service.pin {
            Some(Step::Direct) if all.is_none() => None,
            Some(step) => Some(StepDown::new(step, Cause::Pinned, "")),
            None => all.clone().or_else(|| self.step_down(service, ports, own)),
        };
        let Some(down) = down else {
            return Step::Direct;
        };
        if down.step == Step::KubeProxy {
            let fallback = match down.node.as_str() {
                "" => Fallback::Disabled,
                node => Fallback::ProxyUnreachable(node.to_owned()),
            };
            into.fallbacks.insert(name(), fallback);
        }
        let step = down.step;
        if step != Step::Direct {
            into.lowered
                .extend(ports.iter().map(|port| (port.frontend, step)));
            *into.causes.entry(down.clone()).or_default() += 1;
        }
        if Some(&down) != all.as_ref() {
            into.details.services.insert(name(), down);
        }
        step
    }

    /// The lowest step that any node with an endpoint needs, so that all pods see the same kind of address.
    fn step_down(
        &self,
        service: &Service<'_>,
        ports: &[ServicePort],
        own: Option<Obstacle>,
    ) -> Option<StepDown> {
        if service.has_hints {
            return Some(StepDown::new(Step::KubeProxy, Cause::TopologyHints, ""));
        }
        if let Some(segment) = self.host.segment(service.vip) {
            let mut nodes = self.hosting(ports);
            if let Some(member) = nodes.find(|member| member.address_on(service.vip).is_none()) {
                return Some(StepDown::new(Step::KubeProxy, Cause::NotOnSegment, member.name));
            }
            if let Some(down) = self.blocked(|via| segment.contains(&via)) {
                return Some(down);
            }
        }
        let reported = self.hosting(ports).filter_map(|member| {
            let obstacles = Some(&member.details?.obstacles).filter(|all| !all.is_empty())?;
            Some((*obstacles.get(&service.name.to_string())?, member.name))
        });
        let all = reported.chain(own.map(|obstacle| (obstacle, self.node)));
        all.map(|(obstacle, node)| StepDown::new(service.nearest(obstacle.step), obstacle.cause, node))
            .max()
    }

    fn own_obstacle(&self, port: &ServicePort) -> Option<Obstacle> {
        let obstacle = self.obstacles.of(port.frontend)?;
        let mut endpoints = port.endpoints.iter();
        endpoints
            .any(|endpoint| endpoint.node == self.host.address)
            .then_some(obstacle)
    }

    /// A second network is not used until its path to the nodes with endpoints has been probed.
    fn unverified(&self, service: &Service<'_>, ports: &[ServicePort]) -> Option<Fallback> {
        self.host.segment(service.vip)?;
        let is_new = |member: &&Member<'_>| {
            self.paths.is_open(member.address)
                && member
                    .address_on(service.vip)
                    .is_some_and(|via| self.paths.is_new(via))
        };
        let member = self.hosting(ports).find(is_new)?;
        Some(Fallback::ProxyUnreachable(member.name.to_owned()))
    }

    /// The other nodes that have an endpoint.
    fn hosting(&self, ports: &[ServicePort]) -> impl Iterator<Item = &Member<'_>> {
        self.members.iter().filter(move |member| {
            let mut endpoints = ports.iter().flat_map(|port| &port.endpoints);
            member.address != self.host.address && endpoints.any(|endpoint| endpoint.node == member.address)
        })
    }

    fn blocked(&self, among: impl Fn(IpAddr) -> bool) -> Option<StepDown> {
        let (cause, peer) = self.paths.blocked(among)?;
        Some(StepDown::new(
            Step::KubeProxy,
            cause,
            if paths::is_local(cause) { self.node } else { peer },
        ))
    }
}
