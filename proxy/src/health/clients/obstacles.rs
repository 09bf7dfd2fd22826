//! Finds obstacles between clients and the pods on this node, and notices when they are gone.
//!
//! A flow without a reply only raises a suspicion, because a port scan or a one-way protocol looks the same. Trials
//! with the client's address then name the highest step that serves it, and only that client takes this step.
//!
//! The whole Service follows only if the direct path also fails an arbitrary address, and the clients that this node or
//! its peers have served. A NetworkPolicy that admits some clients therefore changes nothing for them.

mod case;
mod experiment;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::{Cause, Step};

use self::case::Case;
pub(crate) use self::experiment::Extent;
use self::experiment::Fault;
use super::endpoints::LocalEndpoints;
use super::served::ServedClients;
use super::trial::{Route, Trial};
use crate::backend::Stale;
use crate::backend::probe::{Ids, Probe, Results};
use crate::health::evidence::{Evidence, Outcome, Scope};
use crate::steering::{Protocol, Subject, foreign_address};

/// These bound the work that a scan or a one-way protocol causes. Suspicions and verdicts have a budget each.
const MAX_CASES_PER_SERVICE: usize = 256;
const MAX_PROBES_PER_TICK: usize = 32;

/// The most verdicts about single clients of a Service's ports. They cost probes, and room in the Lease.
const MAX_VERDICTS_PER_SERVICE: usize = 64;

/// After this time, a verdict makes room for a new one. Each change is an nftables transaction.
const REPLACEABLE_AFTER: Duration = Duration::from_secs(600);

/// The served clients that one trial imitates: those of this node, and as many of its peers'.
const MAX_CONTROLS: usize = 3;

/// The intervals between the trials of a Service's main verdict, and of each other. Three of the first leave the peers
/// time to publish a client that they serve.
const MAIN_INTERVAL: Duration = Duration::from_secs(2);
const OTHER_INTERVAL: Duration = Duration::from_secs(8);

/// What keeps clients from a Service's pods on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// The client that needs the lowest step.
    pub(crate) subject: Subject,
    pub(crate) fault: Fault,
    pub(crate) clients: BTreeMap<IpAddr, Step>,
    /// Whether none of them has had traffic lately.
    pub(crate) is_idle: bool,
    /// `None` while another client is, or may be, served directly.
    pub(crate) extent: Option<Extent>,
}

/// By Service UID, so that a Service inherits nothing from the previous one at its address.
#[derive(Default)]
pub(super) struct Obstacles(BTreeMap<String, Cases>);

struct Cases {
    all: BTreeMap<Subject, Case>,
    extent: Evidence<Extent>,
    /// Clients that the peers serve.
    controls: Vec<Subject>,
}

impl Obstacles {
    /// By Service UID.
    pub(super) fn findings(&self) -> BTreeMap<String, Finding> {
        let finding = |(service, cases): (&String, &Cases)| Some((service.clone(), cases.finding()?));
        self.0.iter().filter_map(finding).collect()
    }

    /// Whether any Service has more clients with an obstacle than it has room for.
    pub(super) fn is_full(&self) -> bool {
        self.0
            .values()
            .any(|cases| cases.is_full() && !cases.all.values().any(Case::is_idle))
    }

    /// Takes over what the previous process found.
    pub(super) fn restore(&mut self, now: Duration, service: &str, finding: &Finding) {
        let cases = self.cases(service);
        for (&client, &step) in finding.clients.iter().take(MAX_VERDICTS_PER_SERVICE) {
            let subject = Subject {
                client,
                ..finding.subject
            };
            cases
                .all
                .insert(subject, Case::new(now, Some((step, finding.fault.1))));
        }
        if let Some(extent) = finding.extent {
            cases.extent = Evidence::inherit(Scope::Service, now, extent);
        }
    }

    pub(super) fn suspect(&mut self, now: Duration, subject: Subject, endpoints: &LocalEndpoints) {
        let service = endpoints.service(subject.frontend);
        if let Some(service) = service.filter(|_| !endpoints.of(subject.frontend).is_empty()) {
            let cases = self.cases(service);
            if cases.all.len() < MAX_CASES_PER_SERVICE {
                cases.all.entry(subject).or_insert(Case::new(now, None));
            }
        }
    }

    /// Takes real clients that have just had traffic. A client has one step on all ports of its Service.
    pub(super) fn note_active(
        &mut self,
        now: Duration,
        active: impl Iterator<Item = Subject>,
        endpoints: &LocalEndpoints,
    ) {
        let active = active.filter_map(|it| Some((endpoints.service(it.frontend)?, it.client)));
        let active = BTreeSet::from_iter(active.filter(|(service, _)| self.0.contains_key(*service)));
        for (service, cases) in &mut self.0 {
            for (subject, case) in &mut cases.all {
                if active.contains(&(service, subject.client)) {
                    case.note_active(now);
                }
            }
        }
    }

    /// Takes real clients that have just been served on the direct path.
    pub(super) fn yield_to(&mut self, now: Duration, served: &BTreeSet<Subject>, endpoints: &LocalEndpoints) {
        // A reply to a datagram may belong to a session that is older than the obstacle.
        let connected = served.iter().filter(|it| it.frontend.protocol == Protocol::Tcp);
        for subject in connected.filter(|subject| endpoints.is_direct(**subject)) {
            let service = endpoints.service(subject.frontend);
            if let Some(cases) = service.and_then(|service| self.0.get_mut(service)) {
                cases.extent.observe(now, Outcome::Passed);
                // Its suspicion starts over with its next failure, which another pod may cause.
                if cases.all.get(subject).is_some_and(Case::is_confirming) {
                    cases.all.remove(subject);
                }
            }
        }
    }

    /// Sets the clients that the peers serve.
    pub(super) fn set_controls(&mut self, controls: impl Fn(&str) -> Vec<Subject>) {
        for (service, cases) in &mut self.0 {
            cases.controls = controls(service);
        }
    }

    /// Forgets the frontends that are gone.
    pub(super) fn retain(&mut self, endpoints: &LocalEndpoints) {
        self.0.retain(|service, cases| {
            let exists = |subject: &Subject| endpoints.service(subject.frontend) == Some(service);
            cases.all.retain(|subject, _| exists(subject));
            !cases.all.is_empty()
        });
    }

    pub(super) fn awaits_results(&self) -> bool {
        let mut cases = self.0.values().flat_map(|cases| cases.all.values());
        cases.any(Case::is_running)
    }

    /// Ends the trials whose probes have returned. Returns the flows that a new obstacle has caught.
    pub(super) fn evaluate(
        &mut self,
        now: Duration,
        results: &Results,
        endpoints: &LocalEndpoints,
        served: &mut ServedClients,
    ) -> Vec<Stale> {
        let mut stale = Vec::new();
        for (service, cases) in &mut self.0 {
            let polled = cases.all.iter_mut();
            let ended = polled.filter_map(|(subject, case)| Some((*subject, case.poll(now, results)?)));
            for (subject, (trial, is_complete)) in ended.collect::<Vec<_>>() {
                let mut outcome = Outcome::Inconclusive;
                if is_complete {
                    outcome = experiment::fault(&trial, results);
                    if let Some(extent) = experiment::extent(&trial, results) {
                        cases.extent.observe(now, extent);
                    }
                    if let Some(spared) = experiment::spared(&trial, results) {
                        served.confirm(service, spared);
                    }
                }
                stale.extend(cases.conclude(now, subject, outcome, endpoints.of(subject.frontend).len()));
            }
            cases.expire(now);
        }
        self.0.retain(|_, cases| !cases.all.is_empty());
        stale
    }

    /// Starts the trials that are due, first those that are nearest to a verdict.
    pub(super) fn probe(
        &mut self,
        now: Duration,
        route: Route,
        (endpoints, served): (&LocalEndpoints, &ServedClients),
        ids: &mut Ids,
    ) -> Vec<Probe> {
        let mut due = Vec::new();
        for (service, cases) in &mut self.0 {
            let main = cases.main().map(|(subject, _)| subject);
            let mut controls = main.map(|_| cases.controls(served.of(service), endpoints));
            let is_widening = cases.extent.is_mounting();
            for (subject, case) in &mut cases.all {
                let controls = controls.take_if(|_| main == Some(*subject));
                let interval = controls.as_ref().map_or(OTHER_INTERVAL, |_| MAIN_INTERVAL);
                let is_confirming = case.is_confirming() || is_widening && controls.is_some();
                if let Some(since) = case.due(now, interval) {
                    let order = (!is_confirming, since);
                    due.push((order, *subject, case, controls));
                }
            }
        }
        due.sort_by_key(|(order, ..)| *order);
        let (mut suspicions, mut verdicts) = (Vec::new(), Vec::new());
        for ((is_routine, ..), subject, case, controls) in due {
            let probes = match case.verdict() {
                None => &mut suspicions,
                Some(_) => &mut verdicts,
            };
            if let Some(endpoint) = case.endpoint(endpoints.of(subject.frontend))
                && probes.len() < MAX_PROBES_PER_TICK
            {
                let peer = route.peer.filter(|_| case.uses_peer());
                let route = Route { peer, ..route };
                let attempts = experiment::attempts((subject, endpoint), controls, route, !is_routine);
                case.start(now, Trial::start(now, attempts, route, ids, probes));
            }
        }
        [suspicions, verdicts].concat()
    }

    fn cases(&mut self, service: &str) -> &mut Cases {
        self.0.entry(service.to_owned()).or_insert(Cases {
            all: BTreeMap::new(),
            extent: Evidence::new(Scope::Service),
            controls: Vec::new(),
        })
    }
}

impl Cases {
    fn verdicts(&self) -> impl Iterator<Item = (Subject, Fault, Duration)> {
        let all = self.all.iter();
        all.filter_map(|(subject, case)| Some((*subject, case.verdict()?, case.since())))
    }

    fn is_idle(&self, subject: Subject) -> bool {
        self.all.get(&subject).is_some_and(Case::is_idle)
    }

    /// The oldest of the verdicts with the lowest step, if possible about an active client.
    fn main(&self) -> Option<(Subject, Fault)> {
        let order = |(subject, (step, _), since): &(_, Fault, Duration)| {
            (!self.is_idle(*subject), *step, Duration::MAX - *since)
        };
        let (subject, fault, _) = self.verdicts().max_by_key(order)?;
        Some((subject, fault))
    }

    fn finding(&self) -> Option<Finding> {
        let (subject, fault) = self.main()?;
        let mut clients = BTreeMap::new();
        for (Subject { client, .. }, (step, _), _) in self.verdicts() {
            let known = clients.entry(client).or_insert(step);
            *known = step.max(*known);
        }
        Some(Finding {
            subject,
            fault,
            clients,
            is_idle: self.is_idle(subject),
            extent: self.extent(),
        })
    }

    /// Without room for further clients, all take the lower step. Only those that a filter admits are worth more than
    /// those that it denies.
    fn extent(&self) -> Option<Extent> {
        let extent = self.extent.verdict();
        let is_route = self
            .main()
            .is_some_and(|(_, (_, cause))| cause == Cause::NodeRoute);
        if (extent.is_some() || is_route) && self.is_full() {
            Some(Extent::All)
        } else {
            extent
        }
    }

    fn is_full(&self) -> bool {
        self.verdicts().count() >= MAX_VERDICTS_PER_SERVICE
    }

    /// Other clients to imitate, each with an endpoint.
    fn controls(
        &self,
        served: impl Iterator<Item = Subject>,
        endpoints: &LocalEndpoints,
    ) -> Vec<(Subject, SocketAddr)> {
        let mut seen = BTreeSet::from_iter(self.verdicts().map(|(subject, ..)| subject.client));
        let mut select = |subject: Subject| {
            let endpoint = *endpoints.of(subject.frontend).first()?;
            seen.insert(subject.client).then_some((subject, endpoint))
        };
        let mut controls = Vec::from_iter(served.filter_map(&mut select).take(MAX_CONTROLS));
        controls.extend(
            self.controls
                .iter()
                .copied()
                .filter_map(select)
                .take(MAX_CONTROLS),
        );
        controls
    }

    /// Returns the flows to forget if the client has a new verdict.
    fn conclude(
        &mut self,
        now: Duration,
        subject: Subject,
        outcome: Outcome<Fault>,
        endpoints: usize,
    ) -> Option<Stale> {
        let before = self.all.get(&subject)?.verdict();
        let is_needless =
            before.is_none() && matches!(outcome, Outcome::Failed((step, _)) if !self.admits(now, step));
        let is_main = self.main().is_some_and(|(main, _)| main == subject);
        let case = self.all.get_mut(&subject)?;
        if is_needless {
            case.clear();
            return None;
        }
        case.observe(now, outcome, endpoints);
        if case.verdict().is_none() && is_main {
            self.extent = Evidence::new(Scope::Service);
        }
        let (_, cause) = case.verdict().filter(|fault| Some(*fault) != before)?;
        if self.verdicts().count() > MAX_VERDICTS_PER_SERVICE {
            let (oldest, ..) = self
                .verdicts()
                .min_by_key(|(subject, _, since)| (!self.is_idle(*subject), *since))?;
            self.all.remove(&oldest);
        }
        // A filter may still pass established sessions. A wrong route spares none, although each has had replies.
        Some(match cause {
            Cause::NodeRoute => Stale::Client(subject.frontend, subject.client),
            _ => Stale::UnansweredClient(subject.frontend, subject.client),
        })
    }

    /// Whether a further verdict with this step would change anything, and has room.
    fn admits(&self, now: Duration, step: Step) -> bool {
        let is_covered =
            self.extent() == Some(Extent::All) && self.main().is_some_and(|(_, (known, _))| known >= step);
        let is_old =
            |(subject, _, since): (_, _, Duration)| self.is_idle(subject) || now >= since + REPLACEABLE_AFTER;
        !is_covered && (!self.is_full() || self.verdicts().any(is_old))
    }

    fn expire(&mut self, now: Duration) {
        self.all.retain(|_, case| case.expire(now));
        self.extent.expire(now);
        // The trials go on while the whole Service is lowered, if possible with an address that no client has.
        if self.extent() == Some(Extent::All)
            && let Some((main, _)) = self.main().filter(|(main, _)| self.is_idle(*main))
            && let Some(mut case) = self.all.remove(&main)
        {
            let client = match self.extent.verdict() {
                Some(Extent::All) => foreign_address(Family::of(main.client)),
                _ => main.client,
            };
            case.note_active(now);
            self.all.insert(Subject { client, ..main }, case);
        }
        if self.main().is_none() {
            self.extent = Evidence::new(Scope::Service);
        }
    }
}
