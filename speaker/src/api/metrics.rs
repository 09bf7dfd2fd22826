//! Metrics of the API thread.

use std::collections::BTreeSet;

use ferrolb_runtime::error::Reason;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::index::UnreadyService;

/// Outcomes of claim status patches.
#[derive(Clone, Debug, Default)]
pub struct WriteMetrics {
    written: Counter,
    failed: Family<FailureLabels, Counter>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FailureLabels {
    reason: Reason,
}

impl WriteMetrics {
    /// Registers the metrics.
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "claim_status_writes",
            "Claim status patches completed",
            metrics.written.clone(),
        );
        registry.register(
            "claim_status_failures",
            "Claim status patches that failed and will be retried, by reason",
            metrics.failed.clone(),
        );
        metrics
    }

    pub(super) fn written(&self) {
        self.written.inc();
    }

    pub(super) fn failed(&self, reason: Reason) {
        self.failed.get_or_create(&FailureLabels { reason }).inc();
    }
}

/// The series of the Services whose clients reach no ready pod.
#[derive(Default)]
pub(super) struct UnreadyServices {
    series: Family<[(&'static str, String); 3], Gauge>,
    services: BTreeSet<UnreadyService>,
}

impl UnreadyServices {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "service_unready",
            "1 while a Service has pods, but its clients reach no ready one, by the NotReady node of a pod",
            metrics.series.clone(),
        );
        metrics
    }

    pub(super) fn set(&mut self, services: BTreeSet<UnreadyService>) {
        let labels = |unready: &UnreadyService| {
            let key = &unready.service;
            let down_node = unready.down_node.as_ref().map(ToString::to_string);
            [
                ("service_namespace", key.namespace().to_owned()),
                ("service_name", key.name().to_owned()),
                ("down_node", down_node.unwrap_or_default()),
            ]
        };
        for service in self.services.difference(&services) {
            self.series.remove(&labels(service));
        }
        for service in services.difference(&self.services) {
            self.series.get_or_create(&labels(service)).set(1);
        }
        self.services = services;
    }
}
