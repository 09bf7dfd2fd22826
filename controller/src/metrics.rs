//! The controller's Prometheus metrics. Label values are pool names or come from fixed sets.

use ferrolb_core::allocator::{Call, Outcome, Sizes};
use ferrolb_core::reason::{Refused, Unannounced};
use ferrolb_core::resources::pool::{Capacity, Pool, PoolName};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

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
        let metrics = Self {
            leading: Gauge::default(),
            calls: Family::default(),
            // 1 ms to 16 s.
            call_seconds: Family::new_with_constructor(|| {
                Histogram::new(exponential_buckets(0.001, 2.0, 15))
            }),
            in_flight: Gauge::default(),
            services: Gauge::default(),
            waiting: Gauge::default(),
            refused: Family::default(),
            unannounced: Family::default(),
            addresses: Gauge::default(),
            pool_addresses: Family::default(),
            gossip_secret_deletions: Counter::default(),
        };
        registry.register(
            "leading",
            "1 while this replica is the leader",
            metrics.leading.clone(),
        );
        registry.register(
            "calls",
            "Calls to the API server, by call and outcome",
            metrics.calls.clone(),
        );
        registry.register(
            "call_seconds",
            "Duration of API calls, by call",
            metrics.call_seconds.clone(),
        );
        registry.register(
            "calls_under_way",
            "In-flight API calls",
            metrics.in_flight.clone(),
        );
        registry.register(
            "services",
            "Known Services of type LoadBalancer",
            metrics.services.clone(),
        );
        registry.register(
            "services_waiting",
            "Services waiting for an address",
            metrics.waiting.clone(),
        );
        registry.register(
            "services_refused",
            "Services whose request is not satisfied, by condition reason",
            metrics.refused.clone(),
        );
        registry.register(
            "addresses",
            "Addresses that are in use, quarantined or being released",
            metrics.addresses.clone(),
        );
        registry.register(
            "pool_addresses",
            "Address counts from the pool's status, by family and state",
            metrics.pool_addresses.clone(),
        );
        registry.register(
            "unannounced_addresses",
            "Allocated addresses that no node announces, by reason",
            metrics.unannounced.clone(),
        );
        registry.register(
            "gossip_secret_deletions",
            "Deletions of the gossip Secret that this replica has seen",
            metrics.gossip_secret_deletions.clone(),
        );
        metrics
    }

    pub(crate) fn gossip_secret_deleted(&self) {
        self.gossip_secret_deletions.inc();
    }

    /// Takes one reason per unannounced address.
    pub(crate) fn unannounced(&self, reasons: &[Unannounced]) {
        for reason in Unannounced::ALL {
            let count = reasons.iter().map(|other| i64::from(other == reason)).sum();
            let reason = reason.as_str();
            self.unannounced
                .get_or_create(&ReasonLabels { reason })
                .set(count);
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
        let Sizes {
            services,
            waiting,
            refused,
            addresses,
            calls,
        } = sizes;
        let set = |gauge: &Gauge, value: usize| {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        };
        set(&self.services, *services);
        set(&self.waiting, *waiting);
        set(&self.addresses, *addresses);
        set(&self.in_flight, *calls);
        for reason in Refused::ALL {
            let labels = ReasonLabels {
                reason: reason.as_str(),
            };
            let count = refused.get(&reason).copied().unwrap_or_default();
            set(&self.refused.get_or_create(&labels), count);
        }
    }

    pub(crate) fn pool(&self, pool: &Pool) {
        let Some(status) = &pool.status else { return };
        each_pool_series(&pool.name, |labels, family, state| {
            let capacity = if family == "IPv4" { status.v4 } else { status.v6 };
            self.pool_addresses
                .get_or_create(labels)
                .set(count(capacity, state));
        });
    }

    pub(crate) fn remove_pool(&self, name: &PoolName) {
        each_pool_series(name, |labels, _, _| {
            self.pool_addresses.remove(labels);
        });
    }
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

fn each_pool_series(name: &PoolName, mut visit: impl FnMut(&PoolLabels, &str, &str)) {
    for family in ["IPv4", "IPv6"] {
        for state in ["total", "assigned", "reserved", "quarantined", "available"] {
            let labels = PoolLabels {
                pool: name.to_string(),
                family,
                state,
            };
            visit(&labels, family, state);
        }
    }
}

fn count(capacity: Capacity, state: &str) -> i64 {
    let Capacity {
        total,
        assigned,
        reserved,
        quarantined,
        available,
    } = capacity;
    match state {
        "total" => total,
        "assigned" => assigned,
        "reserved" => reserved,
        "quarantined" => quarantined,
        _ => available,
    }
}
