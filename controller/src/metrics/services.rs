//! The metrics with series for each Service. Their labels are formatted only during a scrape.

use std::fmt;
use std::net::IpAddr;

use ferrolb_core::k8s::node::NodeName;
use ferrolb_core::k8s::service::ServiceKey;
use ferrolb_core::reason::Reason;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder};
use prometheus_client::metrics::MetricType;
use tokio::sync::watch;

/// The labels of one address of a Service. The names share their memory with the reconciler's cache.
#[derive(Debug)]
pub(crate) struct ServiceLabels {
    pub(crate) service: ServiceKey,
    pub(crate) address: IpAddr,
    /// The address's owner or, for a failed check, the node through which the address does not answer.
    pub(crate) node: Option<NodeName>,
}

/// A condition that alerts read. It is in the Service's status, so its series survives a change of leader.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ServiceCondition {
    pub(crate) name: &'static str,
    pub(crate) reason: Reason,
    /// The time of the condition's last transition, in Unix seconds.
    pub(crate) since: i64,
}

#[derive(Debug, Default)]
pub(crate) struct ServiceSeries {
    /// Each address, and whether it is announced.
    pub(crate) announced: Vec<(ServiceLabels, bool)>,
    /// Each failed address check, with its reason.
    pub(crate) failed: Vec<(ServiceLabels, Reason)>,
    pub(crate) conditions: Vec<(ServiceKey, ServiceCondition)>,
}

/// The Prometheus collector of the latest series. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct ServiceMetrics(watch::Sender<ServiceSeries>);

impl ServiceMetrics {
    pub(super) fn set(&self, series: ServiceSeries) {
        self.0.send_replace(series);
    }
}

impl Collector for ServiceMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let series = self.0.borrow();
        let help =
            "1 while a Service's address is announced, or else 0. The node is its owner, if it has one.";
        let mut metric = encoder.encode_descriptor("service_announced", help, None, MetricType::Gauge)?;
        for (labels, is_announced) in &series.announced {
            labels.encode(&mut metric, None, *is_announced)?;
        }
        let help = "1 while a Service's address fails its check through a node, by reason.";
        let mut metric = encoder.encode_descriptor("service_check_failed", help, None, MetricType::Gauge)?;
        for (labels, reason) in &series.failed {
            labels.encode(&mut metric, Some(*reason), true)?;
        }
        let help = "When a Service was last renumbered, or left the datapath, by condition and reason.";
        let mut metric = encoder.encode_descriptor(
            "service_condition_timestamp_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;
        for (service, condition) in &series.conditions {
            let labels = [
                ("service_namespace", service.namespace()),
                ("service_name", service.name()),
                ("condition", condition.name),
                ("reason", condition.reason.as_str()),
            ];
            metric.encode_family(&labels)?.encode_gauge(&condition.since)?;
        }
        Ok(())
    }
}

impl ServiceLabels {
    fn encode(&self, metric: &mut MetricEncoder<'_>, reason: Option<Reason>, value: bool) -> fmt::Result {
        let address = self.address.to_string();
        let mut labels = vec![
            ("service_namespace", self.service.namespace()),
            ("service_name", self.service.name()),
            ("address", address.as_str()),
            ("node", self.node.as_ref().map_or("", NodeName::as_str)),
        ];
        if let Some(reason) = reason {
            labels.push(("reason", reason.as_str()));
        }
        metric.encode_family(&labels)?.encode_gauge(&i64::from(value))
    }
}
