//! Follows the Lease in which this node's `ferrolb-proxy` reports how it forwards each Service.
//!
//! The NodeState shows that report. The election also needs it, because the VIP of a steered Service can move without
//! breaking connections. [`Protection`] is the set of steered Services.
//!
//! [Glossary](ferrolb_core::glossary): address check, steered.

use std::sync::Arc;
use std::time::Duration;

use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::net::address::Family;
use ferrolb_core::placement::protection::Protection;
use ferrolb_crds::datapath::{Details, Fallback, FamilyReport, RENEW_INTERVAL, Report, Step, lease_name};
use ferrolb_crds::node_state::{FaultReason, Forwarding};
use ferrolb_runtime::backoff::Backoff;
use ferrolb_runtime::error::Reason;
use ferrolb_runtime::index::Index;
use ferrolb_runtime::parsed::Parsed;
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{self as api_watch, Watch, WatchMetrics};
use ferrolb_runtime::{clock, latest};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::ListParams;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::MAX_BACKOFF;
use crate::proxy_health::ProxyHealth;
use crate::wait::with_timeout;

/// The age at which the Lease counts as expired. The controller uses the same for `ProxyNotRunning`.
const EXPIRY: Duration = RENEW_INTERVAL.saturating_mul(3);

/// The relevant part of the Lease. The default stands for a Lease that does not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ProxyReport {
    /// When the proxy last renewed the Lease. It runs on this node, so there is no clock skew.
    renewed_at: Timestamp,
    forwarding: Vec<Forwarding>,
    faults: Vec<(FaultReason, String)>,
    steered: Arc<Protection>,
    steers_checks: bool,
    is_unread: bool,
}

impl ProxyReport {
    /// The report until the Lease has been listed. No Service counts as steered, so the election avoids moves.
    pub(super) fn unread() -> Self {
        Self {
            is_unread: true,
            ..Self::default()
        }
    }

    pub(super) const fn is_unread(&self) -> bool {
        self.is_unread
    }

    fn of(lease: Lease) -> Self {
        let forwarding = Forwarding::from_lease(&lease);
        let steered = steered_services(&lease).into();
        let details = Details::from_lease(&lease).unwrap_or_default();
        // The address check's SYNs should be left to kube-proxy. An older proxy does not set `skips_checks`, and steers
        // them like client traffic if it has rules on any interface.
        let steers_checks = Family::ALL
            .map(|family| details.family(family))
            .iter()
            .any(|family| !family.interfaces.is_empty() && !family.skips_checks);
        let mut faults = Vec::new();
        for family in Family::ALL.map(|family| details.family(family)) {
            let pods = family.failing.iter();
            let gateways = family.unused_gateways.iter();
            faults.extend(pods.map(|pod| (FaultReason::PodUnreachable, pod.to_string())));
            faults.extend(gateways.map(|text| (FaultReason::GatewayUnused, text.clone())));
        }
        let renewed_at = lease.spec.and_then(|spec| spec.renew_time);
        Self {
            renewed_at: renewed_at.map(|time| time.0).unwrap_or_default(),
            forwarding,
            faults,
            steered,
            steers_checks,
            is_unread: false,
        }
    }

    /// Whether the proxy is an older release that steers the address check's SYNs instead of leaving them to
    /// kube-proxy. The check must then send no SYNs. A pod on the checking node cannot answer a steered SYN, and the
    /// proxies would conclude that the path is blocked.
    pub(super) const fn steers_checks(&self) -> bool {
        self.steers_checks
    }

    /// The proxy's faults, each with the pod or gateway that it concerns. Empty once the Lease has expired.
    pub(super) fn faults(&self, now: Timestamp) -> &[(FaultReason, String)] {
        if self.is_expired(now) { &[] } else { &self.faults }
    }

    fn is_expired(&self, now: Timestamp) -> bool {
        now.duration_since(self.renewed_at).unsigned_abs() >= EXPIRY
    }

    /// Whether the proxy has stopped. `is_unhealthy` is the result of polling `--proxy-health-url`. Neither sign
    /// suffices alone: the Lease also expires in an API server outage, and that URL may also cover kube-proxy.
    fn has_stopped(&self, is_unhealthy: bool, now: Timestamp) -> bool {
        is_unhealthy && !self.is_unread && self.is_expired(now)
    }

    pub(super) fn forwarding(&self, is_unhealthy: bool, now: Timestamp) -> Vec<Forwarding> {
        if self.has_stopped(is_unhealthy, now) {
            Forwarding::without_proxy()
        } else {
            self.forwarding.clone()
        }
    }
}

/// The Services that the proxy steers directly or with masquerading, and those without connections to lose.
fn steered_services(lease: &Lease) -> Protection {
    let report = Report::from_lease(lease);
    let details = Details::from_lease(lease).unwrap_or_default();
    let mut steered = Protection::default();
    for family in Family::ALL {
        let Some(FamilyReport::Steering { fallbacks, .. }) =
            report.as_ref().map(|report| report.family(family))
        else {
            continue;
        };
        let details = details.family(family);
        // A Service counts as steered unless one of these applies:
        // - `fallbacks` lists it as left to kube-proxy. `NoEndpoints` is exempt, because such a Service has no
        //   connections to lose.
        // - `step_down` says that it has fallen back to kube-proxy. The milder fallback, masquerading, still steers.
        let is_steered = |service: &str| {
            matches!(fallbacks.get(service), None | Some(Fallback::NoEndpoints))
                && details
                    .step_down(service)
                    .is_none_or(|down| down.step < Step::KubeProxy)
        };
        // The set is stored as a default and its exceptions. `details.all` is a fallback of every Service.
        let is_steered_by_default = details
            .all
            .as_ref()
            .is_none_or(|down| down.step < Step::KubeProxy);
        let exceptions = fallbacks
            .keys()
            .chain(details.services.keys())
            .filter(|service| is_steered(service) != is_steered_by_default)
            .filter_map(|service| service.split_once('/'))
            .map(|(namespace, name)| ServiceKey::new(namespace, name));
        steered.set(family, is_steered_by_default, exceptions.collect());
    }
    steered
}

/// Tells the election which Services the proxy steers.
pub(super) async fn publish_steered_services(
    mut reports: watch::Receiver<ProxyReport>,
    health: watch::Receiver<ProxyHealth>,
    published: watch::Sender<Arc<Protection>>,
) {
    loop {
        // Also wake up without a new report, to notice that the Lease has expired.
        let _due = timeout(RENEW_INTERVAL, latest::changed(&mut reports)).await;
        let report = reports.borrow_and_update().clone();
        let has_stopped = report.has_stopped(health.borrow().is_unhealthy, clock::timestamp());
        published.send_replace(if has_stopped {
            Arc::default()
        } else {
            report.steered
        });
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
    wait_for_access(&leases, &selector, &reports).await;
    // This guard belongs to a `Readiness` that nothing reads, so the watch cannot make the speaker unready.
    let optional = Readiness::new().guard("the proxy's Lease");
    let watch = Watch::new(leases, optional, &metrics).fields(selector);
    let (sink, mut changes) = mpsc::channel(1);
    tokio::spawn(api_watch::follow(watch, ProxyReport::of, |change| change, sink));
    let mut index = Index::new();
    while let Some(change) = changes.recv().await {
        index.absorb(change);
        if !index.is_listed() {
            continue;
        }
        let report = index.iter().next().map(|(_, report)| report.clone());
        reports.send_replace(report.unwrap_or_default());
    }
}

/// Waits until the Lease may be listed. An older chart does not grant that, and a watch would retry much faster.
/// A forbidden Lease counts as absent, so that the address check still runs.
async fn wait_for_access(leases: &Api<Parsed<Lease>>, selector: &str, reports: &watch::Sender<ProxyReport>) {
    let params = ListParams::default().fields(selector);
    let mut backoff = Backoff::with_cap(MAX_BACKOFF);
    let mut is_logged = false;
    while let Err(error) = with_timeout(leases.list(&params)).await {
        if error.reason == Reason::Forbidden {
            reports.send_replace(ProxyReport::default());
        }
        if !is_logged {
            is_logged = true;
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
    use ferrolb_crds::datapath::{Cause, FamilyDetails, StepDown};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

    use super::*;

    #[test]
    fn only_steered_services_are_protected() {
        let down = |step| StepDown::new(step, Cause::Pinned, "");
        for (all, expected) in [
            (None, vec!["plain", "masqueraded"]),
            (Some(down(Step::KubeProxy)), vec!["masqueraded"]),
        ] {
            let fallbacks = [
                ("a/off".to_owned(), Fallback::Disabled),
                (
                    "a/sctp".to_owned(),
                    Fallback::UnsupportedProtocol("SCTP".to_owned()),
                ),
            ];
            let ipv4 = FamilyReport::Steering {
                interface: "eth0".to_owned(),
                fallbacks: fallbacks.into(),
            };
            let report = Report::new(ipv4, FamilyReport::Unavailable(Fallback::NoNodeAddress));
            let mut lease = report.into_lease("n1", MicroTime(Timestamp::UNIX_EPOCH));
            let mut details = FamilyDetails::default();
            details.all = all;
            details
                .services
                .insert("a/masqueraded".to_owned(), down(Step::Masquerade));
            Details::new(details, FamilyDetails::default()).add_to(&mut lease);

            let steered = steered_services(&lease);
            let steered = |family| {
                let names = ["plain", "off", "sctp", "masqueraded"].into_iter();
                Vec::from_iter(names.filter(|name| steered.steers(family, &ServiceKey::new("a", *name))))
            };
            assert_eq!((steered(Family::V4), steered(Family::V6)), (expected, vec![]));
        }
    }

    #[test]
    fn only_an_older_proxy_steers_the_address_check() {
        let released = include_str!("../../../../tests/released/0.6.0/proxy-lease.json");
        let mut lease: Lease = serde_json::from_str(released).unwrap();
        assert!(ProxyReport::of(lease.clone()).steers_checks());
        let mut ipv4 = Details::from_lease(&lease).unwrap().family(Family::V4).clone();
        ipv4.skips_checks = true;
        Details::new(ipv4, FamilyDetails::default()).add_to(&mut lease);
        assert!(!ProxyReport::of(lease).steers_checks());
    }

    #[test]
    fn an_unread_lease_does_not_mean_that_the_proxy_has_stopped() {
        let now = Timestamp::from_second(600).unwrap();
        assert!(ProxyReport::unread().forwarding(true, now).is_empty());
        assert_eq!(
            ProxyReport::default().forwarding(true, now),
            Forwarding::without_proxy()
        );
    }

    #[test]
    fn proxy_has_stopped_only_if_its_lease_expired_and_a_health_check_fails() {
        let direct = serde_json::json!([{"family": "IPv4", "path": "direct"}]);
        let report = ProxyReport {
            renewed_at: Timestamp::UNIX_EPOCH,
            forwarding: serde_json::from_value(direct).unwrap(),
            ..ProxyReport::default()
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
