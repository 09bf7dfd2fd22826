//! The controller's sans-I/O core: allocates addresses to Services and reconciles the API objects.
//!
//! The allocator consumes watch events ([`Event`]), emits API calls ([`Call`]) and consumes their
//! results ([`Outcome`]). It never assumes that a write succeeded, and another replica can resume
//! after any step from the API objects alone.
//!
//! | Component | Job |
//! |---|---|
//! | `ipam` | Decides which Service gets which address. Depends on neither of the others. |
//! | `queue` | Orders the objects to reconcile; timers, backoff and throttling |
//! | `reconcile` | One reconciler per kind of object. Reads the decisions and returns the next call. |
//!
//! [`Allocator`] connects them: `ingest` passes new object versions to the components, and
//! `dispatch` passes tasks and outcomes to the reconcilers.
//!
//! # Example
//!
//! The allocator gives a new Service the first address of a pool. It creates the claim first, and writes the
//! Service's status only after the API server has stored that claim.
//!
//! ```
//! use ferrolb_core::allocator::{Allocator, Call, Event, Outcome, Stored};
//! use ferrolb_core::resources::claim::Claim;
//! use ferrolb_core::time::Now;
//! # use ferrolb_core::k8s::service::ServiceKey;
//! # use ferrolb_core::resources::pool::{DEFAULT_QUARANTINE, Pool, PoolSpec};
//! # use ferrolb_core::resources::request::{Eligibility, Service, ServiceRequest};
//! # let pool = |range: &str| Pool {
//! #     name: "lan".into(),
//! #     uid: "pool-uid".into(),
//! #     resource_version: "1".into(),
//! #     created: Default::default(),
//! #     spec: PoolSpec {
//! #         addresses: vec![range.to_owned()],
//! #         exclude: Vec::new(),
//! #         auto_assign: true,
//! #         avoid_buggy_ips: false,
//! #         quarantine: DEFAULT_QUARANTINE,
//! #         detects_conflicts: true,
//! #         allocation: Default::default(),
//! #         sharing: Default::default(),
//! #         advertisements: ["default".to_owned()].into(),
//! #     },
//! #     unreadable: None,
//! #     status: None,
//! # };
//! # let service = |name: &str| Service {
//! #     key: ServiceKey::new("default", name),
//! #     uid: "service-uid".into(),
//! #     resource_version: "2".into(),
//! #     created: Default::default(),
//! #     request: ServiceRequest {
//! #         eligibility: Eligibility::Eligible,
//! #         cluster_ips: vec![[10, 96, 0, 20].into()],
//! #         family_policy: Default::default(),
//! #         primary_family: None,
//! #         addresses: Default::default(),
//! #         pool: None,
//! #         labels: Default::default(),
//! #         ports: Vec::new(),
//! #         traffic_policy: Default::default(),
//! #         sharing_key: None,
//! #         selector: Default::default(),
//! #     },
//! #     status: Default::default(),
//! # };
//!
//! let now = Now::default();
//! let mut allocator = Allocator::default();
//! allocator.apply(Event::PoolApplied(pool("192.0.2.10-192.0.2.20")), now);
//! allocator.apply(Event::ServiceApplied(service("web")), now);
//! allocator.apply(Event::Synced, now);
//!
//! let Some((id, Call::CreateClaim(spec))) = allocator.poll_call(now) else {
//!     panic!("the first call creates the claim");
//! };
//! assert_eq!(spec.address.to_string(), "192.0.2.10");
//!
//! // The API server stores the claim.
//! let claim = Claim {
//!     uid: "claim-uid".into(),
//!     resource_version: "3".into(),
//!     spec: (*spec).clone(),
//!     has_owner: false,
//!     subnet: None,
//!     conflict: None,
//! };
//! allocator.handle_outcome(id, Outcome::Done(Box::new(Stored::Claim(claim))), now);
//!
//! let Some((_, Call::PatchService(patch))) = allocator.poll_call(now) else {
//!     panic!("the second call writes the Service's status");
//! };
//! assert_eq!(patch.ingress, Some(vec![spec.address]));
//! ```
//!
//! # Driving it
//!
//! ```text
//! for every watch event:      allocator.apply(event, now)
//! after the initial lists:    allocator.apply(Event::Synced, now)
//! while there is capacity:    allocator.poll_call(now) -> Some((id, call)): make the call
//! when a call completes:      allocator.handle_outcome(id, outcome, now)
//! after each of these:        drain poll_kubernetes_event(); call poll_call() again at poll_timeout()
//! ```
//!
//! A driver that supports restores and `spec.externalIPs` passes Services to [`Allocator::apply_hinted_service`]
//! and restored claims to [`Allocator::apply_restored_claim`] instead. For `followPrefix` and Service selectors, it
//! passes pools to [`Allocator::apply_configured_pool`].
//!
//! The driver limits concurrency by not polling. When it loses the Lease, it drops the allocator
//! and all in-flight calls, and creates a new allocator once it is the leader again.

pub mod call;
mod dispatch;
pub mod event;
mod ingest;
mod ipam;
mod queue;
mod reconcile;
mod registry;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::k8s::condition::Condition;
use crate::k8s::service::ServiceKey;
use crate::net::prefix::Prefix;
use crate::reason::{Refusal, Refused};
use crate::resources::claim::Claim;
use crate::resources::hints::ServiceHints;
use crate::resources::pool::config::PoolConfig;
use crate::resources::pool::prefix::PrefixMode;
use crate::resources::pool::{Pool, PoolName};
use crate::resources::request::Service;
use crate::resources::selection::ServiceSelectors;
use crate::time::{Now, Time, Timestamp};
use ipam::Ipam;
use queue::throttle::Throttle;
use queue::{Task, WorkQueue};
use reconcile::claim::ClaimReconciler;
use reconcile::pool::PoolReconciler;
use reconcile::service::ServiceReconciler;
use reconcile::sweep::Sweep;

pub use call::{Call, CallId, FinalizerEdit, Outcome, PoolPatch, ServicePatch, Stored};
#[allow(deprecated)]
pub use event::Notice;
pub use event::{Event, KubernetesEvent, Regarding};

/// The allocator state machine. The module documentation describes how to drive it.
///
/// It is `Clone` so that a model checker can branch from any state.
#[derive(Clone, Debug, Default)]
pub struct Allocator {
    ipam: Ipam,
    queue: WorkQueue,
    services: ServiceReconciler,
    claims: ClaimReconciler,
    pools: PoolReconciler,
    /// The search at startup for Services that are no longer of type LoadBalancer and need cleanup.
    sweep: Sweep,
    /// Pauses and limits calls after the API server has answered with 429.
    throttle: Throttle,
    in_flight: BTreeMap<CallId, (Task, Call)>,
    /// The number in the latest [`CallId`].
    last_call: u64,
    /// How many tasks have been reconciled.
    reconciles: u64,
}

/// Settings that apply to all Services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Options {
    /// Adds `service.kubernetes.io/load-balancer-cleanup` to Services with addresses, so that these are
    /// released before the Service is deleted. If false, the finalizer is removed.
    pub service_finalizer: bool,
}

/// Object counts, for metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Sizes {
    /// Known Services.
    pub services: usize,
    /// Services that need an address and have none.
    pub waiting: usize,
    /// Services whose request is not satisfied, by the reason in their condition.
    pub refused: BTreeMap<Refused, usize>,
    /// Addresses that are in use, quarantined or being released.
    pub addresses: usize,
    /// In-flight calls.
    pub calls: usize,
}

/// Cumulative work counters, for metrics. A busy loop is visible here first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Work {
    /// Allocation decisions.
    pub decisions: u64,
    /// Reconciles of one object.
    pub looks: u64,
    /// The total number of steps spent searching for addresses to share.
    pub steps: u64,
}

impl Allocator {
    /// Creates an empty allocator.
    pub fn with(options: Options) -> Self {
        Self {
            services: ServiceReconciler::new(options.service_finalizer),
            ..Self::default()
        }
    }

    /// Applies one watch event.
    pub fn apply(&mut self, event: Event, now: Now) {
        match event {
            Event::ServiceApplied(service) => self.apply_service(service),
            Event::ServiceDeleted(key) => self.delete_service(&key),
            Event::NamespaceApplied(name, labels) => self.ipam.apply_namespace(&name, Some(labels)),
            Event::NamespaceDeleted(name) => self.ipam.apply_namespace(&name, None),
            Event::NodeApplied(name, addresses) => {
                self.pools.apply_node(name, Some(addresses), &mut self.queue);
            }
            Event::NodeDeleted(name) => self.pools.apply_node(name, None, &mut self.queue),
            Event::PoolApplied(pool) => self.apply_configured_pool(pool, PoolConfig::default(), now),
            Event::PoolDeleted(name) => self.delete_pool(name, now.time),
            Event::ClaimApplied(claim) => self.apply_watched_claim(claim),
            Event::ClaimDeleted { address, uid } => self.delete_watched_claim(address, uid.as_ref()),
            Event::Synced => self.sync(now.time),
        }
    }

    /// Like [`Event::ServiceApplied`], with the Service's `spec.externalIPs` and address record.
    ///
    /// The address record is an annotation that lets the addresses survive a backup. The driver must write it with
    /// each patch that publishes addresses.
    pub fn apply_hinted_service(&mut self, service: Service, hints: ServiceHints) {
        let key = service.key.clone();
        let version = service.resource_version.clone();
        let had_ignored_request = self.ipam.has_ignored_request(&key);
        self.apply_service(service);
        self.ipam.apply_hints(&key, &version, hints);
        if had_ignored_request && !self.ipam.has_ignored_request(&key) {
            // The driver must record the edit, or it would ignore a later edit back to the first value.
            self.services.allow_another_record(&key);
        }
    }

    /// Like [`Event::ClaimApplied`], for a claim that was recreated from a backup at `created`. It waits for its
    /// Services and its pool, which may be restored later.
    pub fn apply_restored_claim(&mut self, claim: Claim, created: Timestamp, now: Now) {
        let address = claim.spec.address;
        let uid = claim.uid.clone();
        self.apply_watched_claim(claim);
        self.ipam.await_restore(address, uid, created, now);
    }

    /// Like [`Event::PoolApplied`], with the pool's settings that [`Pool`] has no field for.
    pub fn apply_configured_pool(&mut self, pool: Pool, config: PoolConfig, now: Now) {
        self.ipam.configure_pool(&pool.name, config);
        // If this pool is returning from a backup, give the other deleted pools more time to return too.
        self.ipam.await_other_pools(&pool.name, now.time);
        self.apply_pool(pool);
    }

    /// Applies only [`PoolConfig::with_prefix_mode`]. Prefer [`Self::apply_configured_pool`].
    pub fn set_prefix_mode(&mut self, pool: &PoolName, mode: PrefixMode) {
        self.ipam
            .configure_pool(pool, PoolConfig::default().with_prefix_mode(mode));
    }

    /// Applies only [`PoolConfig::with_layer2_selectors`]. Prefer [`Self::apply_configured_pool`].
    pub fn set_layer2_selectors(&mut self, pool: &PoolName, entries: ServiceSelectors) {
        self.ipam
            .configure_pool(pool, PoolConfig::default().with_layer2_selectors(entries));
    }

    /// Replaces the BGPAdvertisements that have Service selectors. Until the first call, each claim keeps the
    /// BGPAdvertisements that it already lists.
    pub fn set_bgp_selectors(&mut self, advertisements: ServiceSelectors) {
        self.ipam.set_bgp_selectors(advertisements);
    }

    /// The IPv6 prefix in which a pool with `followPrefix` allocates, as of the last [`Self::poll_call`].
    pub fn prefix(&self, pool: &PoolName) -> Option<Prefix> {
        self.ipam.prefix(pool)
    }

    /// Stops allocating a control plane VIP. A Service that already has the address keeps it. This cannot be undone.
    pub fn exclude_control_plane_vip(&mut self, address: IpAddr) {
        self.ipam.exclude_control_plane_vip(address);
    }

    /// Replaces the addresses of BGP routers and next hops. They are not allocated, but a Service that already has
    /// one keeps it.
    pub fn set_bgp_addresses(&mut self, addresses: &BTreeSet<IpAddr>) {
        self.ipam.set_bgp_addresses(addresses);
    }

    /// The next call to make, or `None` until the next event, outcome or [`Self::poll_timeout`].
    pub fn poll_call(&mut self, now: Now) -> Option<(CallId, Call)> {
        if !self.ipam.is_synced() {
            return None;
        }
        self.queue.fire_timers(now.time);
        if !self.throttle.admits(self.in_flight.len(), now.time) {
            return None;
        }
        let limit = self.work_limit();
        loop {
            // Bring all allocation decisions up to date first, because the reconcilers act on them.
            self.decide_all(now);
            let task = self.queue.pop()?;
            self.reconciles += 1;
            debug_assert!(
                self.reconciles + self.ipam.decision_count() < limit,
                "objects requeue each other in a loop: {task:?}"
            );
            if let Some(call) = self.reconcile(&task, now) {
                let id = self.start_call(task, call.clone());
                return Some((id, call));
            }
        }
    }

    /// The `Renumbered` condition to write along with a call that [`Self::poll_call`] just returned.
    ///
    /// `None` unless the call removes an address from a Service that still has an address afterwards.
    pub fn renumbering(&self, call: &Call, now: Now) -> Option<Condition> {
        let Call::PatchService(patch) = call else {
            return None;
        };
        let addresses = patch.ingress.as_deref()?;
        let condition = self.ipam.renumbering(&patch.key, addresses)?;
        // Stamp the condition with its transition time.
        Some(condition.begin(None, now.wall))
    }

    /// Handles the result of a call. Every call must get exactly one outcome.
    pub fn handle_outcome(&mut self, id: CallId, outcome: Outcome, now: Now) {
        let Some((task, call)) = self.in_flight.remove(&id) else {
            return;
        };
        match outcome {
            Outcome::Throttled(retry_after) => self.throttle.slow_down(retry_after, now.time),
            _ => self.throttle.speed_up(),
        }
        self.finish_call(id, task, call, outcome, now);
    }

    /// The next Kubernetes Event to publish.
    pub fn poll_kubernetes_event(&mut self) -> Option<KubernetesEvent> {
        self.queue.pop_event()
    }

    /// The deadline for the next [`Self::poll_call`].
    pub fn poll_timeout(&self) -> Option<Time> {
        if !self.ipam.is_synced() {
            return None;
        }
        self.throttle.pause_ends().or(self.queue.next_deadline())
    }

    /// Current object counts.
    pub fn sizes(&self) -> Sizes {
        let mut waiting = 0;
        let mut refused = BTreeMap::new();
        for entry in self.ipam.services().values() {
            if let Some(reason) = self.services.refusal_reason(entry, &self.ipam, &self.claims) {
                *refused.entry(reason).or_default() += 1;
                if entry.service.status.ingress.is_empty() {
                    waiting += 1;
                }
            }
        }
        Sizes {
            services: self.ipam.services().len(),
            waiting,
            refused,
            addresses: self.ipam.table().len(),
            calls: self.in_flight.len(),
        }
    }

    /// Cumulative work counters.
    pub fn work(&self) -> Work {
        Work {
            decisions: self.ipam.decision_count(),
            looks: self.reconciles,
            steps: self.ipam.table().steps(),
        }
    }

    /// The addresses whose claims the allocator believes to exist. An interrupted watch can miss a claim
    /// entirely, so after a relist the driver must report each one that the list lacks as deleted.
    pub fn claims(&self) -> impl Iterator<Item = IpAddr> {
        let claimed = self
            .ipam
            .table()
            .iter()
            .filter(|(_, state)| state.claim.is_some());
        claimed.map(|(address, _)| address)
    }

    /// The decision for each Service: its addresses, and the refusal if its request is not satisfied.
    pub fn decisions(&self) -> impl Iterator<Item = (&ServiceKey, Vec<IpAddr>, Option<&Refusal>)> {
        self.ipam.services().iter().map(|(key, entry)| {
            let addresses = entry.decision.addresses.keys().copied().collect();
            (key, addresses, entry.decision.refusal.as_ref())
        })
    }

    /// The value that the sum of decisions and reconciles must stay below during one poll. A debug assertion uses
    /// it to detect endless requeuing. The bound is generous, since each object requeues only a few others.
    fn work_limit(&self) -> u64 {
        const PER_OBJECT: u64 = 16;
        let objects = self.ipam.object_count() + self.services.departed_count();
        self.reconciles + self.ipam.decision_count() + PER_OBJECT * (objects as u64 + 8)
    }
}
