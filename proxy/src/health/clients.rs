//! Watches the clients of this node's pods: which are served, which fail, and what trials find out about them.

mod endpoints;
pub(crate) mod findings;
mod obstacles;
mod pods;
mod served;
mod trial;
mod unresolved;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Cause, FamilyDetails, Step};
use tracing::{info, warn};

pub(crate) use self::endpoints::LocalEndpoints;
use self::obstacles::Obstacles;
pub(crate) use self::obstacles::{Extent, Finding};
use self::pods::PodChecks;
use self::served::ServedClients;
pub(super) use self::trial::Route;
use self::unresolved::UnresolvedClients;
use super::default_route::Handshakes;
use super::evidence::LIFETIME;
use crate::backend::probe::{Ids, Probe, Results};
use crate::backend::{Backend, FlowState, Stale, Traffic};
use crate::steering::{Flow, Protocol, Subject, foreign_address};

const MAX_LOOKUPS: usize = 256;

/// Until the owner follows a step down, the client's packets create further flows here.
const FORGET_AGAIN_AFTER: Duration = Duration::from_secs(3);

/// The interval between warnings about connections that fail for no reason that a probe can show.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct ClientMonitor {
    endpoints: LocalEndpoints,
    served: ServedClients,
    obstacles: Obstacles,
    pods: PodChecks,
    /// By Service UID, as of the last sample. That limits the nftables transactions that clients can cause.
    findings: BTreeMap<String, Finding>,
    /// For each Service that has an obstacle anywhere, a client that this node serves, when it was chosen, and whether
    /// any was known to work on the direct path by then.
    offers: BTreeMap<String, (Subject, Duration, bool)>,
    /// The flows to forget once the next findings are in force.
    caught: Vec<Stale>,
    /// The flows to forget, and when.
    stale: BTreeSet<(Duration, Stale)>,
    samples: usize,
    /// As of the last sample.
    handshakes: Handshakes,
    warn_at: Duration,
    unresolved: UnresolvedClients,
    warn_of_unresolved_at: Duration,
}

impl ClientMonitor {
    pub(crate) fn finding(&self, service: &str) -> Option<&Finding> {
        self.findings.get(service)
    }

    /// A client for the peers to imitate.
    pub(crate) fn offer(&self, service: &str) -> Option<Subject> {
        Some(self.offers.get(service)?.0)
    }

    pub(crate) fn failing(&self) -> BTreeSet<SocketAddr> {
        self.pods.failing(&self.endpoints)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.obstacles.is_full()
    }

    /// A client that only another node's kube-proxy can serve, for this cause. An arbitrary address replaces an idle one.
    pub(crate) fn blocked_by(&self, cause: Cause) -> Option<Subject> {
        let finding = self
            .findings
            .values()
            .find(|it| it.fault == (Step::KubeProxy, cause))?;
        let mut subject = finding.subject;
        if finding.is_idle {
            subject.client = foreign_address(Family::of(subject.client));
        }
        Some(subject)
    }

    /// A verdict stands for the stalled handshakes that led to it, also those before a restart.
    pub(crate) fn handshakes(&self) -> Handshakes {
        match self.blocked_by(Cause::NodeRoute) {
            Some(_) => self.handshakes.max(Handshakes::Stalled),
            None => self.handshakes,
        }
    }

    /// Takes over what the previous process found.
    pub(super) fn restore(&mut self, now: Duration, service: &str, finding: Finding) {
        self.obstacles.restore(now, service, &finding);
        self.findings.insert(service.to_owned(), finding);
    }

    /// Follows the rules in force. Returns the flows of the endpoints that are gone.
    pub(super) fn set_endpoints(&mut self, endpoints: LocalEndpoints) -> Vec<Stale> {
        self.served.retain(&endpoints);
        self.obstacles.retain(&endpoints);
        self.pods.retain(&endpoints);
        self.endpoints.replace(endpoints)
    }

    /// The flows that an obstacle has caught. Forget them only once the step down is in force.
    pub(super) fn take_stale(&mut self, now: Duration) -> Vec<Stale> {
        let due = self.stale.extract_if(.., |(at, _)| *at <= now);
        due.map(|(_, flows)| flows).collect()
    }

    pub(super) fn awaits_results(&self) -> bool {
        self.obstacles.awaits_results() || self.pods.awaits_results()
    }

    /// Ends the trials whose probes have returned.
    pub(super) fn evaluate(&mut self, now: Duration, results: &Results, backend: &impl Backend) {
        let caught = self
            .obstacles
            .evaluate(now, results, &self.endpoints, &mut self.served);
        self.caught.extend(caught);
        self.pods.evaluate(now, results, |pod| backend.has_route(pod));
    }

    /// Takes a sample of the traffic, once a second. Returns whether the findings or the offers have changed.
    pub(super) fn sample(
        &mut self,
        now: Duration,
        (traffic, peers): (&Traffic, &[&FamilyDetails]),
        route: Route,
        mut state: impl FnMut(Flow) -> FlowState,
    ) -> bool {
        self.samples = self.samples.wrapping_add(1);
        let failing = traffic.unanswered.iter().map(|flow| Subject::from(*flow));
        self.obstacles.note_active(
            now,
            failing.chain(traffic.served.iter().copied()),
            &self.endpoints,
        );
        let mut served = traffic.served.clone();
        served.retain(|subject| !self.endpoints.is_fallback_client(*subject));
        self.served.record(&served, self.samples, &self.endpoints);
        self.obstacles.yield_to(now, &served, &self.endpoints);
        let mut unexplained = None;
        self.handshakes = Handshakes::Unseen;
        for &flow in share(&traffic.unanswered, self.samples) {
            let (state, is_tcp) = (state(flow), flow.frontend.protocol == Protocol::Tcp);
            self.handshakes = self.handshakes.max(match state {
                FlowState::Answered if is_tcp => Handshakes::Finished,
                FlowState::HalfOpen => Handshakes::Stalled,
                _ => Handshakes::Unseen,
            });
            // Replies may leave by another interface and arrive all the same.
            if !(is_tcp && state == FlowState::Answered) {
                self.obstacles.suspect(now, flow.into(), &self.endpoints);
                self.stale
                    .extend(self.caught_flow(flow, state).map(|flow| (now, flow)));
            }
            // Trials without a peer miss filters that depend on the interface.
            if route.peer.is_none() && is_tcp && state == FlowState::Unanswered {
                unexplained = Some(flow);
            }
        }
        self.warn_of_unresolved(now, &traffic.unresolved);
        if now >= self.warn_at {
            let mut retried = share(&traffic.retried, self.samples).copied();
            let half_open = retried.find(|flow| state(*flow) == FlowState::HalfOpen);
            self.warn(now, half_open.or(unexplained));
        }
        self.exchange(now, peers) | self.update_findings(now)
    }

    /// Starts the trials that are due.
    pub(super) fn probe(
        &mut self,
        now: Duration,
        route: Route,
        ids: &mut Ids,
        backend: &mut impl Backend,
    ) -> Vec<Probe> {
        let known = (&self.endpoints, &self.served);
        let mut probes = self.obstacles.probe(now, route, known, ids);
        // A trial without a peer can fail a reverse path filter that clients pass.
        if route.peer.is_some() && !self.endpoints.is_empty() {
            self.pods
                .suspect(now, &backend.failed_connections(), &self.endpoints);
            probes.extend(self.pods.probe(now, route, known, ids));
        }
        probes
    }

    /// A flow without a recent reply that began on the direct path, and whose client has left that path.
    fn caught_flow(&self, flow: Flow, state: FlowState) -> Option<Stale> {
        let finding = self.finding(self.endpoints.service(flow.frontend)?)?;
        let is_covered =
            finding.extent == Some(Extent::All) || finding.clients.contains_key(&flow.client.ip());
        // Behind a filter, a session that has had replies may only be sending keepalives.
        let is_stuck = state == FlowState::Unanswered || finding.fault.1 != Cause::ForwardFilter;
        // The flows of a pinned Service would only take the same path again.
        if !is_covered || !is_stuck || self.endpoints.is_direct(flow.into()) {
            return None;
        }
        Some(
            if finding.fault.1 == Cause::NodeRoute && self.endpoints.is_fallback_client(flow.into()) {
                // Masquerading does not help, so that includes what this node's kube-proxy took during the change of step.
                Stale::Client(flow.frontend, flow.client.ip())
            } else {
                Stale::Direct(flow)
            },
        )
    }

    /// A client with a bad connection looks the same as a filter beyond the node, so this changes no step.
    fn warn(&mut self, now: Duration, flow: Option<Flow>) {
        if let Some(Flow { frontend, client }) = flow {
            self.warn_at = now + WARNING_INTERVAL;
            warn!(
                event = "connections_failing",
                %frontend,
                %client,
                "Handshakes through this node do not finish; if that affects many clients, check the firewalls between them and this node"
            );
        }
    }

    /// It has an interval of its own, because the same client causes the less specific warning first.
    fn warn_of_unresolved(&mut self, now: Duration, sample: &BTreeSet<Subject>) {
        if let Some(Subject { frontend, client }) = self.unresolved.confirm(now, sample)
            && now >= self.warn_of_unresolved_at
        {
            self.warn_of_unresolved_at = now + WARNING_INTERVAL;
            warn!(
                event = "connections_failing",
                %frontend,
                %client,
                likely_cause = "macvlan",
                "A client keeps sending but does not answer this node's ARP or NDP, as on a macvlan or macvtap interface of \
                 this node; route its address through a macvlan interface on the host, or set ferrolb.io/datapath=kube-proxy \
                 on the Service and announce its address from other nodes"
            );
        }
    }

    /// Tries the peers' obstacles here too, because a step up would otherwise expose them, and trades served clients.
    fn exchange(&mut self, now: Duration, peers: &[&FamilyDetails]) -> bool {
        let published = || peers.iter().flat_map(|details| details.clients.values());
        let general = peers.iter().flat_map(|details| details.obstacles.values());
        for obstacle in general.chain(published().filter_map(|clients| clients.obstacle.as_ref())) {
            self.obstacles.suspect(now, obstacle.into(), &self.endpoints);
        }
        let (mut controls, mut affected) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
        for clients in published() {
            let service = clients.uid.as_str();
            controls
                .entry(service)
                .or_default()
                .extend(clients.served.as_ref().map(Subject::from));
            if clients.obstacle.is_some() {
                affected.entry(service).or_default().push(&clients.steps);
            }
        }
        self.obstacles
            .set_controls(|service| controls.get(service).cloned().unwrap_or_default());
        let offer = |(service, steps): (&str, Vec<&BTreeMap<_, _>>)| {
            let is_spared = |subject: &Subject| steps.iter().all(|all| !all.contains_key(&subject.client));
            let known = self.offers.get(service).copied();
            let has_direct = self.served.has_direct(service);
            let kept = known.filter(|(subject, at, had_direct)| {
                is_spared(subject) && *had_direct == has_direct && now < *at + LIFETIME
            });
            let offer = kept.or_else(|| Some((self.served.of(service).find(is_spared)?, now, has_direct)))?;
            Some((service.to_owned(), offer))
        };
        let offers = affected.into_iter().filter_map(offer).collect();
        let has_changed = self.offers != offers;
        self.offers = offers;
        has_changed
    }

    fn update_findings(&mut self, now: Duration) -> bool {
        let findings = self.obstacles.findings();
        for (service, finding) in &findings {
            let known = self.findings.get(service).map(|known| &known.clients);
            let is_new = |(client, step): &(_, _)| known.and_then(|known| known.get(*client)) != Some(*step);
            let real = finding
                .clients
                .iter()
                .filter(|(client, _)| **client != foreign_address(Family::of(**client)));
            for (client, step) in real.filter(is_new) {
                info!(
                    event = "client_step_changed",
                    vip = %finding.subject.frontend.vip,
                    %client,
                    step = step.as_str(),
                    reason = finding.fault.1.as_str(),
                    "A client cannot reach this node's pods directly"
                );
            }
        }
        for flows in self.caught.drain(..) {
            self.stale
                .extend([(now, flows.clone()), (now + FORGET_AGAIN_AFTER, flows)]);
        }
        let has_changed = self.findings != findings;
        self.findings = findings;
        has_changed
    }
}

/// A bounded part of the flows, and another one in the next sample.
fn share(flows: &BTreeSet<Flow>, sample: usize) -> impl Iterator<Item = &Flow> {
    let parts = flows.len().div_ceil(MAX_LOOKUPS).max(1);
    flows.iter().skip(sample % parts).step_by(parts)
}
