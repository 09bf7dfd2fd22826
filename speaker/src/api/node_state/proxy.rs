//! Follows the Lease of this node's `ferrolb-proxy`, which holds the forwarding path.

use std::time::Duration;

use ferrolb_crds::datapath::{RENEW_INTERVAL, lease_name};
use ferrolb_crds::node_state::Forwarding;
use ferrolb_runtime::backoff::Backoff;
use ferrolb_runtime::index::Index;
use ferrolb_runtime::parsed::Parsed;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{self as api_watch, Watch, WatchMetrics};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::ListParams;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::MAX_BACKOFF;
use crate::api::with_timeout;

/// As for the controller's `ProxyNotRunning`.
const EXPIRY: Duration = RENEW_INTERVAL.saturating_mul(3);

/// The relevant part of the Lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ProxyReport {
    /// By this node's clock.
    renewed_at: Timestamp,
    forwarding: Vec<Forwarding>,
}

impl ProxyReport {
    fn of(lease: Lease) -> Self {
        let forwarding = Forwarding::from_lease(&lease);
        let renewed_at = lease.spec.and_then(|spec| spec.renew_time);
        Self {
            renewed_at: renewed_at.map(|time| time.0).unwrap_or_default(),
            forwarding,
        }
    }

    /// The Lease also expires in an API server outage, and the health check may fail for another proxy.
    pub(super) fn forwarding(&self, is_unhealthy: bool, now: Timestamp) -> Vec<Forwarding> {
        let age = now.duration_since(self.renewed_at).unsigned_abs();
        if is_unhealthy && age >= EXPIRY {
            Forwarding::without_proxy()
        } else {
            self.forwarding.clone()
        }
    }
}

/// Publishes every version of the Lease.
pub(super) async fn follow(
    leases: Api<Parsed<Lease>>,
    node: String,
    metrics: WatchMetrics,
    reports: watch::Sender<ProxyReport>,
) {
    let selector = format!("metadata.name={}", lease_name(&node));
    wait_for_access(&leases, &selector).await;
    let optional = Readiness::new().guard("the proxy's Lease");
    let watch = Watch::new(leases, optional, &metrics).fields(selector);
    let (sink, mut changes) = mpsc::channel(1);
    tokio::spawn(api_watch::follow(watch, ProxyReport::of, |change| change, sink));
    let mut index = Index::new();
    while let Some(change) = changes.recv().await {
        index.absorb(change);
        let report = index.iter().next().map(|(_, report)| report.clone());
        reports.send_replace(report.unwrap_or_default());
    }
}

/// An older chart does not grant access, and a watch would retry much faster.
async fn wait_for_access(leases: &Api<Parsed<Lease>>, selector: &str) {
    let params = ListParams::default().fields(selector);
    let (mut backoff, mut is_logged) = (Backoff::with_cap(MAX_BACKOFF), false);
    while let Err(error) = with_timeout(leases.list(&params)).await {
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!(
                event = "proxy_lease_read_failed",
                error = error.sentence,
                "Failed to read the proxy's Lease, retrying; the NodeState lacks the forwarding path"
            );
        }
        sleep(backoff.next_wait()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_has_stopped_only_if_its_lease_expired_and_a_health_check_fails() {
        let direct = serde_json::json!([{"family": "IPv4", "path": "direct"}]);
        let report = ProxyReport {
            renewed_at: Timestamp::UNIX_EPOCH,
            forwarding: serde_json::from_value(direct).unwrap(),
        };
        for (is_unhealthy, age, path) in [
            (true, 59, "direct"),
            (false, 600, "direct"),
            (true, 60, "kube-proxy"),
        ] {
            let now = Timestamp::from_second(age).unwrap();
            assert_eq!(report.forwarding(is_unhealthy, now)[0].path, path);
        }
    }
}
