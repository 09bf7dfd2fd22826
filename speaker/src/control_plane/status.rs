//! Reports ownership, health and faults in metrics, logs and `/debug/state`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ferrolb_core::net::address::Family;
use ferrolb_crds::control_plane::Fault;
use prometheus_client::metrics::family::Family as MetricFamily;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};

/// The current faults, each with the object that it concerns.
pub(super) type Faults = BTreeSet<(Fault, String)>;

type LabeledGauge = MetricFamily<[(&'static str, &'static str); 1], Gauge>;

#[derive(Debug, Default)]
pub(super) struct Status {
    owner: LabeledGauge,
    healthy: Gauge,
    fault: LabeledGauge,
    conflict: MetricFamily<[(&'static str, String); 1], Gauge>,
    faults: Faults,
    /// The health that was last logged.
    is_healthy: Option<bool>,
    last_error: Option<String>,
}

impl Status {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let status = Self::default();
        registry.register(
            "owner",
            "Whether this node announces the VIP of an IP family",
            status.owner.clone(),
        );
        registry.register(
            "api_server_healthy",
            "Whether this node's API server is healthy",
            status.healthy.clone(),
        );
        registry.register(
            "fault",
            "Whether this node has a fault, by reason",
            status.fault.clone(),
        );
        registry.register(
            "conflict",
            "The address and the host or interface of each current AddressConflict",
            status.conflict.clone(),
        );
        status
    }

    /// Records the error of the latest check.
    pub(super) fn set_last_error(&mut self, error: Option<String>) {
        self.last_error = error;
    }

    pub(super) fn update(
        &mut self,
        owned: impl Iterator<Item = (IpAddr, bool)>,
        is_healthy: bool,
        faults: Faults,
    ) {
        for (vip, is_owner) in owned {
            self.owner
                .get_or_create(&[("family", Family::of(vip).as_str())])
                .set(is_owner.into());
        }
        self.update_health(is_healthy);
        for &fault in Fault::ALL {
            let is_set = faults.iter().any(|(other, _)| *other == fault);
            self.fault
                .get_or_create(&[("reason", fault.as_str())])
                .set(is_set.into());
        }
        for (fault, subject) in self.faults.difference(&faults) {
            if *fault == Fault::AddressConflict {
                self.conflict.remove(&[("subject", subject.clone())]);
            }
            let reason = fault.as_str();
            tracing::info!(
                event = "control_plane_fault_cleared",
                reason,
                subject,
                "Fault cleared"
            );
        }
        for (fault, subject) in faults.difference(&self.faults) {
            if *fault == Fault::AddressConflict {
                self.conflict
                    .get_or_create(&[("subject", subject.clone())])
                    .set(1);
            }
            let reason = fault.as_str();
            let fix = fault.fix();
            tracing::warn!(
                event = "control_plane_fault",
                reason,
                subject,
                fix,
                "{}",
                fault.message()
            );
        }
        self.faults = faults;
    }

    /// The control plane VIP's part of `/debug/state`.
    pub(super) fn state(&self) -> Value {
        let faults = self.faults.iter();
        let faults = faults.map(|(fault, subject)| json!({"reason": fault.as_str(), "subject": subject}));
        json!({
            "isHealthy": self.is_healthy.unwrap_or_default(),
            "lastError": self.last_error,
            "faults": faults.collect::<Vec<_>>(),
        })
    }

    fn update_health(&mut self, is_healthy: bool) {
        self.healthy.set(is_healthy.into());
        // Before the first check has ended, the API server counts as unhealthy without an error. Do not log that.
        let is_unchecked = self.is_healthy.is_none() && !is_healthy && self.last_error.is_none();
        if is_unchecked || self.is_healthy == Some(is_healthy) {
            return;
        }
        self.is_healthy = Some(is_healthy);
        if is_healthy {
            tracing::info!(event = "api_server_healthy", "This node's API server is healthy");
        } else {
            tracing::warn!(
                event = "api_server_unhealthy",
                error = self.last_error.as_deref().unwrap_or("no answer"),
                "This node's API server is unhealthy; other nodes are preferred"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn exports_a_conflict_until_it_clears() {
        let mut registry = Registry::default();
        let mut status = Status::register(&mut registry);
        let conflict = (Fault::AddressConflict, "a host".to_owned());
        for (faults, expected) in [(Faults::from([conflict]), true), (Faults::new(), false)] {
            status.update(std::iter::empty(), true, faults);
            let mut text = String::new();
            encode(&mut text, &registry).unwrap();
            assert_eq!(
                text.contains(r#"conflict{subject="a host"} 1"#),
                expected,
                "{text}"
            );
        }
    }
}
