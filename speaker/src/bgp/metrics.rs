//! Metrics of the BGP sessions. A router's series exist only while it selects this node.

use std::collections::BTreeSet;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::status::Status;

#[derive(Clone, Debug, Default)]
pub(crate) struct BgpMetrics {
    up: Family<PeerLabels, Gauge>,
    routes: Family<PeerLabels, Gauge>,
    bfd_up: Family<PeerLabels, Gauge>,
    failures: Family<FailureLabels, Counter>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PeerLabels {
    peer: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FailureLabels {
    peer: String,
    reason: &'static str,
}

impl BgpMetrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        let Self {
            up,
            routes,
            bfd_up,
            failures,
        } = metrics.clone();
        registry.register(
            "bgp_session_up",
            "Whether the BGP session is established, by peer",
            up,
        );
        registry.register(
            "bgp_advertised_routes",
            "Routes that this node advertises, by peer",
            routes,
        );
        registry.register("bgp_bfd_up", "Whether the BFD session is up, by peer", bfd_up);
        registry.register(
            "bgp_session_failures",
            "BGP sessions and connection attempts that failed, by peer and reason",
            failures,
        );
        metrics
    }

    pub(super) fn set(&self, peer: &str, status: &Status) {
        let labels = PeerLabels {
            peer: peer.to_owned(),
        };
        self.up.get_or_create(&labels).set(status.is_established().into());
        let routes = i64::try_from(status.routes).unwrap_or(i64::MAX);
        self.routes.get_or_create(&labels).set(routes);
        if status.bfd.is_some() {
            self.bfd_up.get_or_create(&labels).set(status.is_bfd_up().into());
        } else {
            self.bfd_up.remove(&labels);
        }
    }

    pub(super) fn failed(&self, peer: &str, reason: &'static str) {
        let peer = peer.to_owned();
        self.failures.get_or_create(&FailureLabels { peer, reason }).inc();
    }

    pub(super) fn remove(&self, peer: &str, reasons: &BTreeSet<&'static str>) {
        for gauge in [&self.up, &self.routes, &self.bfd_up] {
            gauge.remove(&PeerLabels {
                peer: peer.to_owned(),
            });
        }
        for &reason in reasons {
            let peer = peer.to_owned();
            self.failures.remove(&FailureLabels { peer, reason });
        }
    }
}
