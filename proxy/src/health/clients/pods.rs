//! Finds the pods on this node that have exited, before Kubernetes does.
//!
//! A kubelet that has stopped, as at the start of a reboot, reports nothing about its pods. A refused or unanswered SYN
//! therefore starts a trial of each pod behind its port, with the addresses of clients that were served before.
//!
//! A pod has exited if it refuses on all tried ports, or if even its kernel is silent. The kernel of a stalled pod, or
//! of one with a full accept queue, still resets a connection to a closed port. That pod keeps its clients.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::endpoints::LocalEndpoints;
use super::served::ServedClients;
use super::trial::{Attempt, Progress, Route, Trial};
use crate::backend::probe::Checkpoint::{Delivered, Refused, Replied};
use crate::backend::probe::ProbeKind::{Direct, Masqueraded};
use crate::backend::probe::{Ids, Probe, Results};
use crate::health::evidence::{Evidence, LIFETIME, Outcome, Scope};
use crate::steering::{Flow, Protocol, Subject};

const MAX_PROBES_PER_TICK: usize = 128;

/// There is no time for a second trial, so the control is repeated within the first. A pod that loses half of its
/// packets misses them all once in a million trials.
const CONTROLS: usize = 17;

/// So many of a pod's ports are tried: those that have had clients, and then the lowest.
const MAX_PORTS: usize = 4;

/// The time between two trials of a pod. It bounds the work that a client without access causes.
const INTERVAL: Duration = Duration::from_secs(1);

/// A pod behind one VIP.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pod {
    vip: IpAddr,
    address: IpAddr,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Port(u16),
    /// The control: a port that no application listens on.
    ClosedPort,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Refuses,
    Vanished,
}

struct Check {
    service: String,
    /// The client whose failure started the check.
    subject: Subject,
    started: Duration,
    evidence: Evidence<Fault>,
    trial: Option<Trial<Purpose>>,
    /// When to start the next trial.
    due: Duration,
    /// Whether the pod is still suspected or failing.
    is_open: bool,
}

/// The pods that are in doubt or failing, or were tried a moment ago.
#[derive(Default)]
pub(super) struct PodChecks(BTreeMap<Pod, Check>);

impl PodChecks {
    /// The TCP endpoints of the pods that have exited.
    pub(super) fn failing(&self, endpoints: &LocalEndpoints) -> BTreeSet<SocketAddr> {
        let failing = self
            .0
            .iter()
            .filter(|(_, check)| check.evidence.verdict().is_some());
        let ports = failing.flat_map(|(pod, _)| endpoints.of_pod(pod.vip, pod.address));
        let tcp = ports.filter(|(frontend, _)| frontend.protocol == Protocol::Tcp);
        tcp.map(|(_, endpoint)| endpoint).collect()
    }

    pub(super) fn suspect(&mut self, now: Duration, flows: &BTreeSet<Flow>, endpoints: &LocalEndpoints) {
        let clients = BTreeMap::from_iter(flows.iter().map(|flow| (flow.frontend, *flow)));
        for (frontend, flow) in clients {
            for endpoint in endpoints.of(frontend) {
                let pod = Pod {
                    vip: frontend.vip,
                    address: endpoint.ip(),
                };
                self.0.entry(pod).or_insert_with(|| Check {
                    service: endpoints.service(frontend).unwrap_or_default().to_owned(),
                    subject: flow.into(),
                    started: now,
                    evidence: Evidence::new(Scope::Pod),
                    trial: None,
                    due: now,
                    is_open: true,
                });
            }
        }
    }

    /// Forgets the pods and Services that are gone.
    pub(super) fn retain(&mut self, endpoints: &LocalEndpoints) {
        self.0.retain(|pod, check| {
            let frontend = check.subject.frontend;
            endpoints.service(frontend) == Some(&check.service)
                && endpoints
                    .of(frontend)
                    .iter()
                    .any(|known| known.ip() == pod.address)
        });
    }

    pub(super) fn awaits_results(&self) -> bool {
        self.0.values().any(|check| check.trial.is_some())
    }

    /// Ends the trials whose probes have returned. `is_routed` tells whether the node has a route to an address.
    pub(super) fn evaluate(&mut self, now: Duration, results: &Results, is_routed: impl Fn(IpAddr) -> bool) {
        self.0.retain(|pod, check| {
            check.evidence.expire(now);
            if let Some(trial) = &mut check.trial {
                let outcome = match trial.poll(now, results) {
                    Progress::Waiting => return true,
                    Progress::Complete if !is_routed(pod.address) => Outcome::Failed(Fault::Vanished),
                    Progress::Complete => judge(trial, results),
                    Progress::Incomplete | Progress::Lost => Outcome::Inconclusive,
                };
                check.evidence.observe(now, outcome);
                (check.trial, check.is_open) = (None, check.evidence.verdict().is_some());
            }
            check.is_open || now < check.due
        });
    }

    /// Starts the trials that are due, first those of pods that still get connections.
    pub(super) fn probe(
        &mut self,
        now: Duration,
        route: Route,
        (endpoints, served): (&LocalEndpoints, &ServedClients),
        ids: &mut Ids,
    ) -> Vec<Probe> {
        // A firewall in a pod that has served no client yet may admit only clients that are still to come.
        self.0.retain(|_, check| {
            check.evidence.verdict() != Some(Fault::Vanished)
                || served.of(&check.service).next().is_some()
                || now < check.started + LIFETIME
        });
        let is_due = |check: &Check| check.is_open && check.trial.is_none() && check.due <= now;
        let mut due = Vec::from_iter(self.0.iter_mut().filter(|(_, check)| is_due(check)));
        due.sort_by_key(|(_, check)| (check.evidence.verdict().is_some(), check.due));
        let mut probes = Vec::new();
        for (pod, check) in due {
            if probes.len() >= MAX_PROBES_PER_TICK {
                break;
            }
            let attempts = attempts(*pod, check.subject, route, endpoints, served);
            (check.due, check.is_open) = (now + INTERVAL, !attempts.is_empty());
            check.trial = check
                .is_open
                .then(|| Trial::start(now, attempts, route, ids, &mut probes));
        }
        probes
    }
}

/// Empty if no trial could show that the pod has exited.
fn attempts(
    pod: Pod,
    suspect: Subject,
    route: Route,
    endpoints: &LocalEndpoints,
    served: &ServedClients,
) -> Vec<Attempt<Purpose>> {
    let all = endpoints.of_pod(pod.vip, pod.address);
    let (tcp, udp): (Vec<_>, Vec<_>) = all.partition(|(frontend, _)| frontend.protocol == Protocol::Tcp);
    let client = |frontend| served.latest(endpoints.service(frontend)?, frontend);
    let mut ports = Vec::from_iter(tcp.into_iter().map(|(at, endpoint)| (client(at), at, endpoint)));
    ports.sort_by_key(|(client, ..)| client.is_none());
    // The pod may serve only UDP.
    if !udp.is_empty() && ports.iter().all(|(client, ..)| client.is_none()) {
        return Vec::new();
    }
    let control = Attempt {
        purpose: Purpose::ClosedPort,
        kind: Masqueraded,
        subject: suspect,
        endpoint: SocketAddr::new(pod.address, route.port),
    };
    let mut attempts = vec![control; CONTROLS];
    for (client, frontend, endpoint) in ports.into_iter().take(MAX_PORTS) {
        let client = client.unwrap_or(suspect.client);
        let steps = [
            (Direct, client),
            (Masqueraded, client),
            (Direct, route.foreign_node()),
        ];
        attempts.extend(steps.map(|(kind, client)| Attempt {
            purpose: Purpose::Port(endpoint.port()),
            kind,
            subject: Subject { frontend, client },
            endpoint,
        }));
    }
    attempts
}

/// A probe that a filter on the node has dropped or rejected says nothing about the pod.
fn judge(trial: &Trial<Purpose>, results: &Results) -> Outcome<Fault> {
    let delivered = trial
        .attempts()
        .filter(|(_, sent)| sent.passed(results, Delivered));
    let select = |checkpoint| {
        let passed = delivered
            .clone()
            .filter(move |(_, sent)| sent.passed(results, checkpoint));
        Vec::from_iter(passed.map(|(purpose, _)| purpose))
    };
    let (replied, refused) = (select(Replied), select(Refused));
    let mut ports = select(Delivered);
    let has_control = ports.contains(&Purpose::ClosedPort);
    ports.retain(|purpose| *purpose != Purpose::ClosedPort);
    let refuses_all = ports.iter().all(|port| refused.contains(port));
    if replied.len() > refused.len() {
        Outcome::Passed
    } else if ports.is_empty() {
        Outcome::Inconclusive
    } else if refuses_all {
        Outcome::Failed(Fault::Refuses)
    } else if has_control && replied.is_empty() {
        Outcome::Failed(Fault::Vanished)
    } else if replied.is_empty() {
        Outcome::Inconclusive
    } else {
        Outcome::Passed
    }
}
