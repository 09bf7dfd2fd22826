//! Publishes this node's `NodeState`, the object that shows its network, peers and faults to the controller and the
//! plugin.
//!
//! ```text
//!  Observations (mailbox) --+
//!  ApiIndex, KernelView ----+--> Collector, once a second --> Desired (watch) --> writer task
//!  the proxy's Lease -------+
//! ```
//!
//! All requests run in tasks of their own, and none of them affects readiness.
//!
//! The speaker is the object's only writer, and copies the proxy's part from the proxy's Lease. The whole object is
//! therefore current whenever the speaker's pod runs, and the proxy's part disappears when the datapath is
//! disabled.
//!
//! The *proxy* is this node's `ferrolb-proxy`, which runs the datapath.
//!
//! [Glossary](ferrolb_core::glossary): observations.

mod collector;
mod faults;
mod peers;
mod proxy;
mod silent_peers;
mod waits;
mod writer;

use std::net::SocketAddr;
use std::time::Duration;

use ferrolb_core::membership::Detection;
use ferrolb_core::time::Time;
use ferrolb_crds::node_state::NodeReport;
use ferrolb_runtime::clock;
use ferrolb_runtime::watch::WatchMetrics;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client};
use tokio::sync::watch;

pub(super) use self::collector::Cluster;
use self::collector::Collector;
use self::proxy::ProxyReport;
use self::waits::Waits;
use self::writer::{Desired, Writer};
use crate::args::Args;
use crate::observations::Observations;
use crate::source::SourcePorts;

/// How often to call [`Publisher::update`].
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// How long the address check must send no SYNs before that is reported. Watches recover one by one after an outage.
const MIN_SKIP: Duration = Duration::from_secs(30);

/// The longest wait after a failed request, also while the CRD or a permission is missing.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The environment variable with this pod's name. It is not a flag, so that the chart can also set it for older
/// images.
const POD_NAME_VARIABLE: &str = "FERROLB_POD_NAME";

/// The environment variable that enables [`silent_peers`]. The chart sets it to `true` with `withdrawEndpoints`.
const SILENT_PEERS_VARIABLE: &str = "FERROLB_REPORT_SILENT_PEERS";

/// Connects the collector to the API server.
pub(super) struct Publisher {
    node: String,
    /// The namespace of the proxy's Lease; `None` without the datapath.
    proxy_namespace: Option<String>,
    /// Whether to store when this node last paused, as a frozen VM does. A restarted speaker reads that time back
    /// from the NodeState.
    stores_pauses: bool,
    /// Whether the address check is on, in which speakers test each other's VIPs.
    checks_addresses: bool,
    /// Since when the address check has sent no SYNs at all.
    skips_tcp_since: Option<Time>,
    services_without_ports: Vec<String>,
    collector: Collector,
    /// The VIPs whose move the election is delaying, with their deadlines.
    waits: Waits,
    /// The UID of this Node, for the NodeState's owner reference.
    node_uid: watch::Sender<Option<String>>,
    proxy: watch::Sender<ProxyReport>,
    /// The object for the writer task to store; `None` while the state is incomplete.
    desired: watch::Sender<Option<Desired>>,
}

impl Publisher {
    pub(super) fn new(args: &Args, detection: Detection, checks_addresses: bool) -> Self {
        let mut constants = constants(args, detection);
        constants.speaker.pod = std::env::var(POD_NAME_VARIABLE).ok();
        constants.settings.check_addresses = checks_addresses;
        let seeds = args.static_seeds().iter().map(SocketAddr::ip).collect();
        let proxy = if constants.settings.datapath {
            ProxyReport::unread()
        } else {
            ProxyReport::default()
        };
        Self {
            node: args.node_name.to_string(),
            proxy_namespace: constants.settings.datapath.then(|| args.client.namespace.clone()),
            // Past pauses matter only if the failover profile lets peers wait longer for a slow node.
            stores_pauses: detection.has_grace(),
            checks_addresses,
            skips_tcp_since: None,
            services_without_ports: Vec::new(),
            collector: Collector::new(args.node_name.clone(), seeds, constants),
            waits: Waits::default(),
            node_uid: watch::Sender::default(),
            proxy: watch::Sender::new(proxy),
            desired: watch::Sender::default(),
        }
    }

    pub(super) fn node(&self) -> &str {
        &self.node
    }

    pub(super) const fn checks_addresses(&self) -> bool {
        self.checks_addresses
    }

    /// Whether the address check may send SYNs through this node. An older proxy would steer them like client traffic,
    /// and mistake the missing answers for a blocked path. Until the Lease is read, the proxy may be such a release, and
    /// the check cannot tell which Services are steered.
    pub(super) fn checks_ports(&self) -> bool {
        let proxy = self.proxy.borrow();
        !proxy.is_unread() && !proxy.steers_checks()
    }

    pub(super) fn set_skips_tcp(&mut self, skips_tcp: bool) {
        if skips_tcp && self.checks_addresses {
            self.skips_tcp_since
                .get_or_insert_with(|| Time::from_origin(clock::boottime()));
        } else {
            self.skips_tcp_since = None;
        }
    }

    fn reports_skipped_tcp(&self, now: Time) -> bool {
        self.skips_tcp_since.is_some_and(|since| since + MIN_SKIP <= now)
    }

    pub(super) fn set_services_without_ports(&mut self, services: Vec<String>) {
        self.services_without_ports = services;
    }

    /// Spawns the tasks on the current runtime.
    pub(super) fn start(&self, client: &Client, metrics: &WatchMetrics, ports: &SourcePorts) {
        let mut writer = Writer::new(Api::all(client.clone()), self.node.clone());
        // `ports` are the channels to the speaker's other threads. The route metric is the MED of this node's BGP
        // routes, which the NodeState keeps across restarts.
        writer.store_route_metric(ports.route_metric.clone());
        if self.stores_pauses {
            writer.store_pauses(ports.last_pause.clone());
        }
        tokio::spawn(writer.run(self.desired.subscribe()));
        if std::env::var(SILENT_PEERS_VARIABLE).is_ok_and(|value| value == "true") {
            let states = Api::all(client.clone());
            let peers = ports.silent_peers.subscribe();
            tokio::spawn(silent_peers::publish(states, self.node.clone(), peers));
        }
        if let Some(namespace) = &self.proxy_namespace {
            let leases = Api::namespaced(client.clone(), namespace);
            tokio::spawn(proxy::follow(
                leases,
                self.node.clone(),
                metrics.clone(),
                self.proxy.clone(),
            ));
            tokio::spawn(proxy::publish_steered_services(
                self.proxy.subscribe(),
                ports.proxy_health.subscribe(),
                ports.steered_services.clone(),
            ));
        }
    }

    /// A function to call with every watched Node. It records this Node's UID, which the index does not keep.
    pub(super) fn uid_recorder(&self) -> impl Fn(&Node) + use<> {
        let name = self.node.clone();
        let uid = self.node_uid.clone();
        move |node: &Node| {
            if node.metadata.name.as_ref() == Some(&name) {
                uid.send_replace(node.metadata.uid.clone());
            }
        }
    }

    /// Computes the state, and wakes the writer if it changed.
    pub(super) fn update(&mut self, observations: Observations, cluster: &Cluster<'_>) {
        let now = Time::from_origin(clock::boottime());
        let proxy = self.proxy.borrow();
        self.collector
            .record_proxy_faults(now, proxy.faults(clock::timestamp()));
        let forwarding = |is_unhealthy| proxy.forwarding(is_unhealthy, clock::timestamp());
        if let Some(sample) = &observations.sample {
            self.waits.update(now, clock::timestamp(), &sample.waits);
        }
        let mut report = self.collector.update(now, observations, cluster, forwarding);
        if let Some(report) = &mut report {
            report.waits = self.waits.current().to_vec();
            report.checks_skip_tcp = self.reports_skipped_tcp(now);
            report
                .services_without_ports
                .clone_from(&self.services_without_ports);
        }
        let desired = report
            .zip(self.node_uid.borrow().clone())
            .map(|(report, node_uid)| Desired { node_uid, report });
        self.desired.send_if_modified(|known| {
            let has_changed = *known != desired;
            *known = desired;
            has_changed
        });
    }
}

/// The fields that follow from the command line.
fn constants(args: &Args, detection: Detection) -> NodeReport {
    let mut report = NodeReport::default();
    ferrolb_runtime::VERSION.clone_into(&mut report.speaker.version);
    let settings = &mut report.settings;
    settings.failover_profile = match detection {
        Detection::AUTO => "auto".to_owned(),
        Detection::RAPID => "rapid".to_owned(),
        _ => detection.profile().to_string(),
    };
    settings.drain_cordoned = args.drain_cordoned;
    settings.ignore_exclude_label = args.ignore_exclude_label;
    settings.answer_ping = args.answer_ping;
    settings.burst_rate = args.burst_rate.get().into();
    settings.refresh_interval = args.refresh_interval.try_into().unwrap_or(i64::MAX);
    if let Some(urls) = &args.proxy_health_url {
        settings.proxy_health_urls = urls.without_secrets();
        settings.datapath = urls.checks_datapath();
    }
    report
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::command_line::CommandLine;

    #[test]
    fn only_a_node_with_the_datapath_withholds_syns_until_the_lease_is_read() {
        for (path, expected) in [("healthz", true), ("readyz", false)] {
            let url = format!("--proxy-health-url=http://127.0.0.1/{path}");
            let words = ["speaker", "--node-name=n1", "--gossip-key-file=key", &url];
            let CommandLine { args, detection, .. } = CommandLine::parse(words).unwrap();
            let publisher = Publisher::new(&args, detection, true);
            assert_eq!(publisher.checks_ports(), expected, "{path}");
            publisher.proxy.send_replace(ProxyReport::default());
            assert!(publisher.checks_ports(), "{path}");
        }
    }

    #[test]
    fn skipped_tcp_is_reported_only_if_it_lasts_and_the_check_is_on() {
        let words = ["speaker", "--node-name=n1", "--gossip-key-file=key"];
        let CommandLine { args, detection, .. } = CommandLine::parse(words).unwrap();
        for checks_addresses in [true, false] {
            let mut publisher = Publisher::new(&args, detection, checks_addresses);
            publisher.set_skips_tcp(true);
            let now = Time::from_origin(clock::boottime());
            // A repeated call must not restart the delay.
            publisher.set_skips_tcp(true);
            assert!(!publisher.reports_skipped_tcp(now));
            assert_eq!(publisher.reports_skipped_tcp(now + MIN_SKIP), checks_addresses);
            publisher.set_skips_tcp(false);
            assert!(!publisher.reports_skipped_tcp(now + MIN_SKIP));
        }
    }

    #[test]
    fn settings_are_the_effective_ones_without_secrets() {
        let words = [
            "speaker",
            "--node-name=n1",
            "--gossip-key-file=key",
            "--failover-profile=rapid",
            "--drain-cordoned",
            "--burst-rate=7",
            "--refresh-interval=20",
            "--proxy-health-url=http://me:secret@[::1]/healthz?token=secret http://127.0.0.1:7983/readyz",
        ];
        let CommandLine { args, detection, .. } = CommandLine::parse(words).unwrap();
        let expected = json!({
            "failoverProfile": "rapid", "drainCordoned": true, "ignoreExcludeLabel": false, "answerPing": false,
            "burstRate": 7, "refreshInterval": 20, "datapath": true,
            "proxyHealthURLs": ["http://[::1]:80/healthz", "http://127.0.0.1:7983/readyz"],
        });
        assert_eq!(json!(constants(&args, detection).settings), expected);
    }
}
