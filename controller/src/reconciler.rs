//! The task that drives the allocator: feeds it watch events, executes its API calls and returns the
//! outcomes.
//!
//! A follower, a replica without the Lease, only keeps its cache warm. Each leadership term starts a new allocator
//! from the cache. Losing the Lease drops the allocator and its in-flight calls, which is safe because all durable
//! state is in API objects.
//!
//! The allocator makes the decisions, without I/O. For example, a new Service arrives from its watch, and `absorb`
//! passes it to the cache and the allocator. `start_calls` gets the call `CreateClaim` from the allocator and spawns
//! it. After `handle_outcome` has reported its success, the allocator's next call writes the Service's status.
//!
//! The same loop polls a few components that read the cache to write statuses, annotations and Events of their own.

mod bgp;
mod cache;
mod checks;
mod claim_annotations;
mod classes;
mod control_plane;
mod exposure;
mod k3s;
mod list_wait;
mod node_addresses;
mod prefixes;
mod reporting;
mod service_lb;
mod source_rules;
mod state;
mod unannounced;
pub(crate) mod update;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ferrolb_core::allocator::{Allocator, Call, CallId, Event, KubernetesEvent, Options, Outcome};
use ferrolb_core::resources::request::Eligibility;
use ferrolb_core::time::{Now, Time, Timestamp};
use ferrolb_runtime::clock;
use ferrolb_runtime::index::Change;
use ferrolb_runtime::latest;
use ferrolb_runtime::lease::{Leadership, Term};
use ferrolb_runtime::shutdown::Shutdown;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{info, warn};

use self::bgp::BgpCache;
use self::cache::Cache;
use self::checks::CheckReporter;
use self::claim_annotations::ClaimAnnotator;
use self::classes::IgnoredClasses;
use self::control_plane::ControlPlaneVips;
pub(crate) use self::control_plane::PodChange;
use self::node_addresses::{NodeAddressRecorder, OwnAddresses};
pub(crate) use self::prefixes::PrefixFollower;
use self::reporting::report;
use self::service_lb::FinalizerRemover;
pub(crate) use self::unannounced::UnannouncedReporter;
pub use self::update::Input;
use self::update::Update;
use crate::bgp::BgpChange;
use crate::events::EventQueue;
use crate::executor::Executor;
use crate::metrics::{Metrics, ServiceSeries, call_name};
use crate::patch::ServiceExtras;

/// Maximum concurrent API calls: enough for throughput without crowding out other clients.
pub(crate) const MAX_IN_FLIGHT: usize = 16;

/// Capacity of the channel from the watches. A full channel applies backpressure.
pub const INBOX: usize = 64;

/// Maximum changes applied between two rounds of API calls.
const BATCH: usize = 64;

/// How often the gauges are refreshed.
const GAUGE_INTERVAL: Duration = Duration::from_secs(1);

/// How soon to check again when the Lease may have expired.
const LEASE_RECHECK: Duration = Duration::from_millis(100);

/// Time allowed for in-flight calls at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A request for the contents of `/debug/state`.
pub type StateRequest = oneshot::Sender<Value>;

/// The reconciler's configuration and channels.
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Reconciler<I = Input> {
    /// Allocator options that apply to all Services.
    pub options: Options,
    /// Changes from the watches.
    pub inbox: mpsc::Receiver<I>,
    /// State requests from the admin server.
    pub questions: mpsc::Receiver<StateRequest>,
    /// Whether this replica may write.
    pub leadership: Leadership,
    /// Executes API calls.
    pub executor: Executor,
    /// The queue for Kubernetes Events.
    pub notices: EventQueue,
    /// The controller's metrics.
    pub metrics: Metrics,
}

/// The state of a running reconciler.
struct Worker {
    options: Options,
    cache: Cache,
    /// The API server's VIPs, which no Service may get.
    control_plane: ControlPlaneVips,
    /// The addresses that belong to a Node. A pool may consist of them.
    own_addresses: OwnAddresses,
    /// `None` while this replica is a follower.
    leader: Option<Leader>,
    executor: Executor,
    events: EventQueue,
    metrics: Metrics,
    /// Logs once for each load balancer class that this controller does not handle.
    ignored_classes: IgnoredClasses,
    gauges_due: Option<Duration>,
}

/// State that lasts for one leadership term.
struct Leader {
    /// This replica's tenure of the Lease. Writes need [`Term::is_certain`]: the renewal deadline has not passed.
    term: Term,
    allocator: Allocator,
    /// Whether the allocator has been told that the initial lists are complete.
    is_synced: bool,
    calls: JoinSet<(CallId, Outcome)>,
    /// The name of each running call, for `/debug/state`.
    in_flight: BTreeMap<CallId, &'static str>,
    /// Writes to each pool's status which of its addresses belong to a Node.
    node_addresses: NodeAddressRecorder,
    /// Notes on each claim whether its Services have source ranges or session affinity.
    claim_annotator: ClaimAnnotator,
    /// Lets deleted Services go that wait for k3s's disabled ServiceLB.
    finalizer_remover: FinalizerRemover,
    /// Produces Events for VIPs that fail the speakers' connection tests, and the per-Service metrics.
    checks: CheckReporter,
}

impl Reconciler {
    /// Runs until the watches exit, or until shutdown, which briefly waits for in-flight calls. Dropping the
    /// future cancels them and leaves their outcome unknown, as a crash would.
    pub async fn run(self, stop: Shutdown) {
        self.run_with(None, None, None, None, stop).await;
    }
}

impl<I> Reconciler<I> {
    /// Like [`Reconciler::run`], with optional parts. While this replica leads, `unannounced` reports unannounced
    /// addresses and `prefixes` updates the pools' IPv6 prefixes. The addresses of the control plane `pods` and of
    /// the `bgp` peers are excluded from allocation.
    pub(crate) async fn run_with(
        self,
        mut unannounced: Option<UnannouncedReporter>,
        mut prefixes: Option<PrefixFollower>,
        mut pods: Option<mpsc::Receiver<PodChange>>,
        mut bgp: Option<mpsc::Receiver<BgpChange>>,
        stop: Shutdown,
    ) where
        I: Into<Update>,
    {
        let mut inbox = self.inbox;
        let mut state_requests = self.questions;
        let mut leadership = self.leadership;
        let mut worker = Worker {
            options: self.options,
            cache: Cache {
                bgp: BgpCache::new(bgp.is_some()),
                ..Cache::default()
            },
            control_plane: ControlPlaneVips::new(pods.is_some()),
            own_addresses: OwnAddresses::default(),
            leader: None,
            executor: self.executor,
            events: self.notices,
            metrics: self.metrics,
            ignored_classes: IgnoredClasses::default(),
            gauges_due: None,
        };
        let mut batch = Vec::with_capacity(BATCH);
        worker.set_term(leadership.borrow_and_update().clone());
        loop {
            let max_sleep = worker.start_calls();
            if let Some(unannounced) = &mut unannounced
                && let Some(leader) = &worker.leader
            {
                unannounced.poll(&worker.cache, &leader.term, &worker.metrics, now());
            }
            if let Some(prefixes) = &mut prefixes {
                prefixes.poll(&worker.cache, worker.leader.as_ref(), now().time);
            }
            tokio::select! {
                // Shutdown and leadership come first because they gate all writes. Outcomes precede new input
                // because they free capacity.
                biased;
                () = stop.requested() => break,
                () = latest::changed(&mut leadership) => {
                    worker.set_term(leadership.borrow_and_update().clone());
                    if let Some(unannounced) = &mut unannounced {
                        unannounced.reset(&worker.metrics);
                    }
                }
                Some((id, outcome)) = worker.next_outcome() => worker.handle_outcome(id, outcome),
                Some(change) = async { pods.as_mut()?.recv().await } => worker.absorb_control_plane_pods(change),
                Some(change) = async { bgp.as_mut()?.recv().await } => worker.absorb_bgp(change),
                count = inbox.recv_many(&mut batch, BATCH) => {
                    // The channel is closed: all watches have exited.
                    if count == 0 {
                        return;
                    }
                    for input in batch.drain(..) {
                        worker.absorb(input.into());
                    }
                }
                // These two run their own API writes. A finished write may return a Kubernetes Event to publish.
                event = UnannouncedReporter::finished(unannounced.as_mut()) => worker.report(event),
                event = PrefixFollower::advance(prefixes.as_mut()) => worker.report(event),
                Some(request) = state_requests.recv() => {
                    // The admin client may have disconnected.
                    let _ = request.send(worker.state());
                }
                // The wait for the BGPPeers or the control plane pods may have timed out.
                () = tokio::time::sleep(max_sleep) => worker.start_allocating_if_listed(),
            }
        }
        worker.drain().await;
    }
}

impl Worker {
    /// Starts a leadership term with a new allocator, or becomes a follower if `term` is `None`.
    fn set_term(&mut self, term: Option<Term>) {
        self.metrics.leading(term.is_some());
        // Clear the previous term's per-Service metrics.
        self.metrics.per_service(ServiceSeries::default());
        // Dropping the previous term's state aborts its calls.
        self.leader = term.map(|term| {
            let mut leader = Leader::new(term, self.options);
            for address in self.control_plane.addresses() {
                leader.allocator.exclude_control_plane_vip(address);
            }
            // Pass on the routers' addresses, which must not be allocated, and the BGP Service selectors.
            self.cache.bgp.configure(&mut leader.allocator);
            let now = now();
            // Feed every cached object to the new allocator. `cache.apply` adds the details that an `Event` lacks.
            for event in self.cache.replay() {
                self.cache.apply(&mut leader.allocator, event, now);
            }
            leader
        });
        self.start_allocating_if_listed();
    }

    /// Applies a change to the cache and, in the leader, to the allocator.
    fn absorb(&mut self, update: Update) {
        let is_list_of_claims = matches!(update, Update::Claim(Change::Reset { .. }));
        let events = self.cache.absorb(update);
        for event in &events {
            match event {
                Event::PoolApplied(pool) => self.metrics.pool(pool),
                Event::PoolDeleted(name) => self.metrics.remove_pool(name),
                Event::ServiceApplied(service) => {
                    if service.request.eligibility == Eligibility::ForeignClass
                        && let Some(cached) = self.cache.service(&service.key)
                    {
                        self.ignored_classes
                            .log_once(&service.key, cached.known.class.as_ref());
                    }
                }
                Event::ServiceDeleted(_)
                | Event::NamespaceApplied(..)
                | Event::NamespaceDeleted(_)
                | Event::NodeApplied(..)
                | Event::NodeDeleted(_)
                | Event::ClaimApplied(_)
                | Event::ClaimDeleted { .. }
                | Event::Synced => {}
            }
        }
        if let Some(leader) = &mut self.leader {
            // The cache has changed, so the Events and metrics about failed connection tests must be recomputed.
            leader.checks.invalidate();
            let now = now();
            for event in events {
                self.cache.apply(&mut leader.allocator, event, now);
            }
            if is_list_of_claims {
                leader.remove_missing_claims(&self.cache, now);
            }
        }
        self.start_allocating_if_listed();
    }

    fn report(&self, event: Option<KubernetesEvent>) {
        if let Some(event) = event {
            report(&self.cache, &self.events, event);
        }
    }

    fn absorb_control_plane_pods(&mut self, change: PodChange) {
        for address in self.control_plane.absorb(change) {
            if let Some(leader) = &mut self.leader {
                leader.allocator.exclude_control_plane_vip(address);
            }
        }
        self.start_allocating_if_listed();
    }

    fn absorb_bgp(&mut self, change: BgpChange) {
        let is_config = matches!(change, BgpChange::Peers(_) | BgpChange::Advertisements(_));
        self.cache.bgp.absorb(change);
        if let Some(leader) = &mut self.leader {
            leader.checks.invalidate();
            if is_config {
                self.cache.bgp.configure(&mut leader.allocator);
            }
        }
        self.start_allocating_if_listed();
    }

    /// Starts allocation once every initial list is complete.
    fn start_allocating_if_listed(&mut self) {
        if !self.cache.is_listed() {
            return;
        }
        // Allocation also waits for the BGPPeers and the control plane pods, whose addresses it must avoid. RBAC may
        // forbid listing them, so each wait has a timeout, which the first poll starts. A follower polls too, so that
        // it need not wait when it becomes the leader.
        let time = now().time;
        let are_peers_listed = self.cache.bgp.poll_listed(time);
        let are_pods_listed = self.control_plane.poll_listed(time);
        if are_pods_listed
            && are_peers_listed
            && let Some(leader) = &mut self.leader
            && !leader.is_synced
        {
            leader.is_synced = true;
            leader.allocator.apply(Event::Synced, now());
            info!(
                event = "allocator_started",
                services = self.cache.services.len(),
                namespaces = self.cache.namespaces.len(),
                pools = self.cache.pools.len(),
                claims = self.cache.claims.len(),
                "Caches synced; allocating addresses"
            );
        }
    }

    /// Polls the components that write statuses, annotations and metrics, then starts the allocator's due calls.
    /// Returns how long the task may sleep.
    fn start_calls(&mut self) -> Duration {
        let now = now();
        let until_refresh = self.refresh_gauges(now.time.since_origin());
        if self.cache.is_listed() {
            // Work out which addresses belong to a Node. A follower does so too, but only the leader writes them.
            self.own_addresses.poll(&self.cache, now.time);
        }
        let Some(leader) = &mut self.leader else {
            return until_refresh;
        };
        if leader.is_synced && leader.term.is_certain() {
            leader
                .node_addresses
                .poll(&self.cache, &self.own_addresses, &self.executor, now.time);
            leader
                .claim_annotator
                .poll(&self.cache, &leader.term, &self.executor, now.time);
            leader
                .finalizer_remover
                .poll(&self.cache, &self.executor, now.time);
            if let Some((events, series)) = leader.checks.poll(&self.cache, now.time) {
                self.metrics.per_service(series);
                for event in events {
                    report(&self.cache, &self.events, event);
                }
            }
        }
        let mut max_sleep = until_refresh;
        while leader.calls.len() < MAX_IN_FLIGHT {
            if !leader.term.is_certain() {
                max_sleep = max_sleep.min(LEASE_RECHECK);
                break;
            }
            let Some((id, call)) = leader.allocator.poll_call(now) else {
                break;
            };
            let extras = ServiceExtras {
                renumbering: leader.allocator.renumbering(&call, now),
                ignored_ips: self.cache.ignored_ips(&call),
            };
            leader.start(id, call, extras, &self.executor, &self.metrics);
        }
        if let Some(at) = leader.allocator.poll_timeout()
            && leader.calls.len() < MAX_IN_FLIGHT
        {
            max_sleep = max_sleep.min(at - now.time);
        }
        while let Some(event) = leader.allocator.poll_kubernetes_event() {
            report(&self.cache, &self.events, event);
        }
        max_sleep
    }

    async fn next_outcome(&mut self) -> Option<(CallId, Outcome)> {
        let leader = self.leader.as_mut()?;
        match leader.calls.join_next().await? {
            Ok(ended) => Some(ended),
            // Calls are never aborted individually, so this is a panic.
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => None,
            },
        }
    }

    fn handle_outcome(&mut self, id: CallId, outcome: Outcome) {
        if let Some(leader) = &mut self.leader {
            leader.in_flight.remove(&id);
            leader.allocator.handle_outcome(id, outcome, now());
        }
    }

    /// Refreshes the gauges if due, and returns the time until the next refresh.
    fn refresh_gauges(&mut self, now: Duration) -> Duration {
        let due = *self.gauges_due.get_or_insert(now);
        if now < due {
            return due - now;
        }
        self.gauges_due = Some(now + GAUGE_INTERVAL);
        if let Some(leader) = &self.leader {
            self.metrics.sizes(&leader.allocator.sizes());
        }
        GAUGE_INTERVAL
    }

    fn state(&self) -> Value {
        let leader = self.leader.as_ref();
        let calls: Vec<_> = leader
            .into_iter()
            .flat_map(|leader| leader.in_flight.values().copied())
            .collect();
        let allocator = leader.map(|leader| &leader.allocator);
        state::page(
            &self.cache,
            &self.control_plane,
            self.executor.classes(),
            allocator,
            &calls,
        )
    }

    async fn drain(mut self) {
        let Some(leader) = &mut self.leader else { return };
        let all = async { while leader.calls.join_next().await.is_some() {} };
        if timeout(DRAIN_TIMEOUT, all).await.is_err() {
            warn!(
                event = "api_calls_canceled",
                calls = leader.in_flight.len(),
                "Canceled in-flight API calls"
            );
        }
    }
}

impl Leader {
    fn new(term: Term, options: Options) -> Self {
        Self {
            term,
            allocator: Allocator::with(options),
            is_synced: false,
            calls: JoinSet::new(),
            in_flight: BTreeMap::new(),
            node_addresses: NodeAddressRecorder::default(),
            claim_annotator: ClaimAnnotator::default(),
            finalizer_remover: FinalizerRemover::default(),
            checks: CheckReporter::default(),
        }
    }

    /// After a relist, removes claims that the allocator created but the cache never saw: they were deleted
    /// while the watch was down.
    fn remove_missing_claims(&mut self, cache: &Cache, now: Now) {
        let is_missed = |address: &IpAddr| cache.claim(*address).is_none();
        let missed: Vec<IpAddr> = self.allocator.claims().filter(is_missed).collect();
        for address in missed {
            let deleted = Event::ClaimDeleted { address, uid: None };
            self.allocator.apply(deleted, now);
        }
    }

    fn start(
        &mut self,
        id: CallId,
        call: Call,
        extras: ServiceExtras,
        executor: &Executor,
        metrics: &Metrics,
    ) {
        let name = call_name(&call);
        let executor = executor.clone();
        let metrics = metrics.clone();
        self.in_flight.insert(id, name);
        self.calls.spawn(async move {
            let began = clock::boottime();
            let outcome = executor.call_with(call, &extras).await;
            let took = clock::boottime().saturating_sub(began);
            metrics.called(name, &outcome, took.as_secs_f64());
            (id, outcome)
        });
    }
}

pub(crate) fn now() -> Now {
    Now {
        time: Time::from_origin(clock::boottime()),
        wall: Timestamp(i64::try_from(clock::wall().as_secs()).unwrap_or(i64::MAX)),
    }
}
