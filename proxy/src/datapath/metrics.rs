//! The proxy's metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use ferrolb_core::net::address::Family;
use ferrolb_crds::datapath::Step;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use super::decision::Handling;
use crate::steering::Lowered;
use crate::steering::peers::{PeerState, Peers};

type Labeled<const N: usize, M> = family::Family<[(&'static str, &'static str); N], M>;

type Labels = [(&'static str, String); 4];

#[derive(Clone)]
pub(crate) struct Metrics {
    services: Labeled<2, Gauge>,
    stepped_down: family::Family<Labels, Gauge>,
    /// The series of `stepped_down` that this clone has set, so that it can remove obsolete ones. Each IP family has
    /// its own clone.
    stepped_down_series: Vec<Labels>,
    peers: Labeled<2, Gauge>,
    set_full: family::Family<[(&'static str, String); 2], Gauge>,
    applied: Counter,
    rejected: Counter,
    sync_seconds: Histogram,
    repairs: Counter,
}

impl Metrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let syncs = Labeled::<1, Counter>::default();
        let result = |label| syncs.get_or_create(&[("result", label)]).clone();
        let metrics = Self {
            services: Labeled::default(),
            stepped_down: family::Family::default(),
            stepped_down_series: Vec::new(),
            peers: Labeled::default(),
            set_full: family::Family::default(),
            applied: result("ok"),
            rejected: result("error"),
            sync_seconds: Histogram::new(exponential_buckets(0.002, 2.0, 11)),
            repairs: Counter::default(),
        };
        registry.register(
            "services",
            "Services by the path of their new connections",
            metrics.services.clone(),
        );
        registry.register(
            "stepped_down_services",
            "Services below the direct path, by step, reason and the node with the obstacle",
            metrics.stepped_down.clone(),
        );
        registry.register("peers", "Probed nodes by state", metrics.peers.clone());
        registry.register(
            "set_full",
            "Whether a set of flows or clients has lacked room within the last minute",
            metrics.set_full.clone(),
        );
        registry.register("syncs", "Rule updates by result", syncs);
        registry.register(
            "sync_duration_seconds",
            "Time to plan and apply a rule update",
            metrics.sync_seconds.clone(),
        );
        registry.register(
            "repairs",
            "Reloads after another program changed the table",
            metrics.repairs.clone(),
        );
        metrics
    }

    /// Counts the Services on each step (direct, masquerade or kube-proxy), and by why they left the direct one.
    pub(crate) fn services<'a>(&mut self, family: Family, handlings: impl Iterator<Item = &'a Handling>) {
        let mut steps = BTreeMap::<Step, usize>::new();
        let mut causes = BTreeMap::<&Lowered, usize>::new();
        for handling in handlings {
            *steps.entry(handling.step()).or_default() += 1;
            if let Handling::Lowered(lowered) = handling
                && lowered.step != Step::Direct
            {
                *causes.entry(lowered).or_default() += 1;
            }
        }
        self.set_services(family, &steps, &causes);
    }

    fn set_services(
        &mut self,
        family: Family,
        steps: &BTreeMap<Step, usize>,
        causes: &BTreeMap<&Lowered, usize>,
    ) {
        for step in Step::ALL {
            self.services
                .get_or_create(&[("family", family.as_str()), ("path", step.as_str())])
                .set(steps.get(&step).map_or(0, |count| *count as i64));
        }
        let mut series = Vec::new();
        for (down, count) in causes {
            let labels = [
                ("family", family.as_str()),
                ("step", down.step.as_str()),
                ("reason", down.cause.as_str()),
                ("obstacle_node", down.node.as_deref().unwrap_or_default()),
            ];
            let labels = labels.map(|(name, value)| (name, value.to_owned()));
            self.stepped_down.get_or_create(&labels).set(*count as i64);
            series.push(labels);
        }
        for gone in self
            .stepped_down_series
            .iter()
            .filter(|old| !series.contains(old))
        {
            self.stepped_down.remove(gone);
        }
        self.stepped_down_series = series;
    }

    /// Records that all Services of the family are left to kube-proxy.
    pub(crate) fn unsteered(&mut self, family: Family, services: usize) {
        self.set_services(family, &[(Step::KubeProxy, services)].into(), &BTreeMap::new());
    }

    pub(crate) fn peers(&self, family: Family, peers: &Peers) {
        for label in PeerState::LABELS {
            let count = peers.values().filter(|state| state.label() == label).count();
            self.peers
                .get_or_create(&[("family", family.as_str()), ("state", label)])
                .set(count as i64);
        }
    }

    /// Returns whether the set has just become full.
    pub(crate) fn set_full(&self, family: Family, set: &str, is_full: bool) -> bool {
        let labels = [("family", family.as_str().to_owned()), ("set", set.to_owned())];
        let previous = self.set_full.get_or_create(&labels).set(is_full.into());
        is_full && previous == 0
    }

    pub(crate) fn applied(&self, elapsed: Duration) {
        self.applied.inc();
        self.sync_seconds.observe(elapsed.as_secs_f64());
    }

    pub(crate) fn rejected(&self) {
        self.rejected.inc();
    }

    pub(crate) fn repaired(&self) {
        self.repairs.inc();
    }
}
