//! The controller's Prometheus metrics.

mod services;

use ferrolb_core::allocator::{Call, Outcome, Sizes};
use ferrolb_core::reason::{Refused, Unannounced};
use ferrolb_core::resources::pool::{Capacity, Pool, PoolName};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};

use self::services::ServiceMetrics;
pub(crate) use self::services::{ServiceCondition, ServiceLabels, ServiceSeries};

/// The controller's metrics. Clones share them.
#[derive(Clone, Debug)]
pub struct Metrics {
    leading: Gauge,
    calls: Family<CallLabels, Counter>,
    call_seconds: Family<DurationLabels, Histogram>,
    in_flight: Gauge,
    services: Gauge,
    waiting: Gauge,
    refused: Family<ReasonLabels, Gauge>,
    unannounced: Family<ReasonLabels, Gauge>,
    addresses: Gauge,
    pool_addresses: Family<PoolLabels, Gauge>,
    gossip_secret_deletions: Counter,
    per_service: ServiceMetrics,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DurationLabels {
    call: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CallLabels {
    call: &'static str,
    outcome: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabels {
    reason: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PoolLabels {
    pool: String,
    family: &'static str,
    state: &'static str,
}

impl Metrics {
    /// Creates and registers the metrics.
    pub fn register(registry: &mut Registry) -> Self {
        // 1 ms to 16 s.
        let buckets: fn() -> Histogram = || Histogram::new(exponential_buckets(0.001, 2.0, 15));
        let durations = Family::new_with_constructor(buckets);
        let per_service = ServiceMetrics::default();
        registry.register_collector(Box::new(per_service.clone()));
        Self {
            per_service,
            leading: add(registry, "leading", "1 while this replica is the leader"),
            calls: add(registry, "calls", "Calls to the API server, by call and outcome"),
            call_seconds: add_as(
                registry,
                "call_seconds",
                "Duration of API calls, by call",
                durations,
            ),
            in_flight: add(registry, "calls_under_way", "In-flight API calls"),
            services: add(registry, "services", "Known Services of type LoadBalancer"),
            waiting: add(registry, "services_waiting", "Services waiting for an address"),
            refused: add(
                registry,
                "services_refused",
                "Services whose request is not satisfied, by condition reason",
            ),
            addresses: add(
                registry,
                "addresses",
                "Addresses that are in use, quarantined or being released",
            ),
            pool_addresses: add(
                registry,
                "pool_addresses",
                "Address counts from the pool's status, by family and state",
            ),
            unannounced: add(
                registry,
                "unannounced_addresses",
                "Allocated addresses that no node announces, by reason",
            ),
            gossip_secret_deletions: add(
                registry,
                "gossip_secret_deletions",
                "Deletions of the gossip Secret that this replica has seen",
            ),
        }
    }

    pub(crate) fn per_service(&self, series: ServiceSeries) {
        self.per_service.set(series);
    }

    pub(crate) fn gossip_secret_deleted(&self) {
        self.gossip_secret_deletions.inc();
    }

    /// Takes one reason per unannounced address.
    pub(crate) fn unannounced(&self, reasons: &[Unannounced]) {
        for reason in Unannounced::ALL {
            let count = reasons.iter().filter(|other| *other == reason).count();
            let reason = reason.as_str();
            self.unannounced
                .get_or_create(&ReasonLabels { reason })
                .set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    pub(crate) fn leading(&self, is_leading: bool) {
        self.leading.set(i64::from(is_leading));
    }

    pub(crate) fn called(&self, call: &'static str, outcome: &Outcome, seconds: f64) {
        let outcome = outcome_name(outcome);
        self.calls.get_or_create(&CallLabels { call, outcome }).inc();
        self.call_seconds
            .get_or_create(&DurationLabels { call })
            .observe(seconds);
    }

    pub(crate) fn sizes(&self, sizes: &Sizes) {
        let set = |gauge: &Gauge, value: usize| {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        };
        set(&self.services, sizes.services);
        set(&self.waiting, sizes.waiting);
        set(&self.addresses, sizes.addresses);
        set(&self.in_flight, sizes.calls);
        for reason in Refused::ALL {
            let labels = ReasonLabels {
                reason: reason.as_str(),
            };
            let count = sizes.refused.get(&reason).copied().unwrap_or_default();
            set(&self.refused.get_or_create(&labels), count);
        }
    }

    pub(crate) fn pool(&self, pool: &Pool) {
        let Some(status) = &pool.status else { return };
        for (labels, count) in pool_series(&pool.name, status.v4, status.v6) {
            self.pool_addresses.get_or_create(&labels).set(count);
        }
    }

    pub(crate) fn remove_pool(&self, name: &PoolName) {
        for (labels, _) in pool_series(name, Capacity::default(), Capacity::default()) {
            self.pool_addresses.remove(&labels);
        }
    }
}

/// Registers a new metric, and returns a handle to it.
pub(crate) fn add<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    add_as(registry, name, help, M::default())
}

fn add_as<M: Metric + Clone>(registry: &mut Registry, name: &str, help: &str, metric: M) -> M {
    registry.register(name, help, metric.clone());
    metric
}

/// The stable name of a call, for metrics and `/debug/state`.
pub(crate) fn call_name(call: &Call) -> &'static str {
    match call {
        Call::CreateClaim(_) => "CreateClaim",
        Call::UpdateClaim { .. } => "UpdateClaim",
        Call::DeleteClaim { .. } => "DeleteClaim",
        Call::ReadClaim(_) => "ReadClaim",
        Call::PatchService(_) => "PatchService",
        Call::ReadService(_) => "ReadService",
        Call::FindLeftovers => "FindLeftovers",
        Call::PatchPool(_) => "PatchPool",
    }
}

fn outcome_name(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Done(_) => "Done",
        Outcome::AlreadyExists => "AlreadyExists",
        Outcome::Conflict => "Conflict",
        Outcome::NotFound => "NotFound",
        Outcome::Unknown => "Unknown",
        Outcome::Throttled(_) => "Throttled",
        Outcome::Rejected(_) => "Rejected",
    }
}

fn pool_series(name: &PoolName, v4: Capacity, v6: Capacity) -> Vec<(PoolLabels, i64)> {
    let mut series = Vec::new();
    for (family, capacity) in [("IPv4", v4), ("IPv6", v6)] {
        for (state, count) in [
            ("total", capacity.total),
            ("assigned", capacity.assigned),
            ("reserved", capacity.reserved),
            ("quarantined", capacity.quarantined),
            ("available", capacity.available),
        ] {
            let pool = name.to_string();
            series.push((PoolLabels { pool, family, state }, count));
        }
    }
    series
}
