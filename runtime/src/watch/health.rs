//! Reports a watch's health in metrics, `/readyz` and the log.
//!
//! Each distinct error is logged once per outage, because an unavailable API server alternates between
//! refusing connections and timing out.
//!
//! An *outage* lasts from the first failed request until the watch has caught up. After 2 s of it, the watch is
//! *outdated*, and the caller warns the users of its data.

use std::collections::VecDeque;
use std::time::Duration;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::Watch;
use crate::error::{ApiError, Reason};
use crate::readiness::Guard;

/// A watch that has failed for this long counts as outdated. Most failures are shorter.
const OUTDATED_AFTER: Duration = Duration::from_secs(2);

/// Missed events arrive back to back, so a resumed watch has caught up once it is quiet for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(200);

/// Bounds the errors remembered per outage, because some contain a timestamp or a number.
const MAX_LOGGED: usize = 8;

/// Metrics shared by all watches of a process.
#[derive(Clone, Debug, Default)]
pub struct WatchMetrics {
    events: Family<EventLabels, Counter>,
    failures: Family<FailureLabels, Counter>,
    lists: Family<KindLabels, Counter>,
    unreadable: Family<KindLabels, Gauge>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct EventLabels {
    kind: String,
    verb: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FailureLabels {
    kind: String,
    reason: Reason,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindLabels {
    kind: String,
}

/// The health of one watch.
#[derive(Debug)]
pub(super) struct Health {
    kind: String,
    /// The advice to log if the API server does not serve the kind.
    hint: Option<&'static str>,
    metrics: WatchMetrics,
    outage: Option<Outage>,
    /// The first list is pending, or the watch has not caught up after an outage.
    is_behind: bool,
    /// The watch's entry in `/readyz`, which shows the latest error until the first list is complete.
    guard: Guard,
}

/// A run of failures.
#[derive(Debug)]
struct Outage {
    since: Instant,
    /// The errors already logged, oldest first.
    logged: VecDeque<ApiError>,
}

impl WatchMetrics {
    /// Creates and registers the metrics.
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "watch_events",
            "Changes received, by kind and verb",
            metrics.events.clone(),
        );
        registry.register(
            "watch_failures",
            "Failed lists and watches, by kind and reason",
            metrics.failures.clone(),
        );
        registry.register(
            "watch_lists",
            "Complete lists received, by kind",
            metrics.lists.clone(),
        );
        registry.register(
            "unreadable_objects",
            "Objects that failed to parse and keep their last valid state, by kind",
            metrics.unreadable.clone(),
        );
        metrics
    }
}

impl Health {
    pub(super) fn new<K>(kind: String, watch: &Watch<K>) -> Self {
        Self {
            kind,
            hint: watch.hint,
            metrics: watch.metrics.clone(),
            outage: None,
            is_behind: true,
            guard: watch.guard.again(),
        }
    }

    pub(super) fn kind(&self) -> &str {
        &self.kind
    }

    pub(super) fn count_event(&self, verb: &'static str) {
        let kind = self.kind.clone();
        self.metrics
            .events
            .get_or_create(&EventLabels { kind, verb })
            .inc();
    }

    pub(super) fn set_unreadable(&self, count: usize) {
        let kind = self.kind.clone();
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.metrics
            .unreadable
            .get_or_create(&KindLabels { kind })
            .set(count);
    }

    /// Records a complete list. The data is current again, so an outage's timer restarts, but the outage ends only
    /// once the watch works too.
    pub(super) fn record_list(&mut self, count: usize, unreadable: usize) {
        self.is_behind = false;
        if let Some(outage) = &mut self.outage {
            outage.since = Instant::now();
        }
        let kind = self.kind.clone();
        self.metrics.lists.get_or_create(&KindLabels { kind }).inc();
        self.set_unreadable(unreadable);
        debug!(kind = self.kind, count, unreadable, "Listed");
    }

    /// Marks the watch as outdated if its outage has lasted [`OUTDATED_AFTER`]. Returns whether this call did so.
    pub(super) fn mark_outdated_if_due(&mut self) -> bool {
        let Some(outage) = &self.outage else {
            return false;
        };
        if self.is_behind || outage.since.elapsed() < OUTDATED_AFTER {
            return false;
        }
        self.is_behind = true;
        true
    }

    /// How long a resumed watch must be quiet to have caught up, or `None` if it is healthy.
    pub(super) fn quiet_period(&self) -> Option<Duration> {
        self.outage.as_ref().map(|_| QUIET_PERIOD)
    }

    /// Ends the outage, and returns whether the watch was outdated.
    pub(super) fn end_outage(&mut self) -> bool {
        if let Some(Outage { since, .. }) = self.outage.take() {
            let after_ms = since.elapsed().as_millis();
            info!(
                event = "watch_restored",
                kind = self.kind,
                after_ms,
                "Watch restored"
            );
        }
        std::mem::take(&mut self.is_behind)
    }

    /// Counts a failed request, starts an outage if there is none, and logs the error if it is new.
    pub(super) fn record_failure(&mut self, mut error: ApiError) {
        if error.reason == Reason::NotFound
            && let Some(hint) = self.hint
        {
            error.sentence = format!("the API server does not serve {}: {hint}", self.kind);
        }
        let kind = self.kind.clone();
        let reason = error.reason;
        self.metrics
            .failures
            .get_or_create(&FailureLabels { kind, reason })
            .inc();
        self.guard.explain(&error.sentence);
        let outage = self.outage.get_or_insert_with(|| Outage {
            since: Instant::now(),
            logged: VecDeque::new(),
        });
        if outage.logged.contains(&error) {
            return;
        }
        warn!(
            event = "watch_failed",
            kind = self.kind,
            reason = reason.as_str(),
            error = error.sentence,
            "Watch failed; retrying"
        );
        if outage.logged.len() >= MAX_LOGGED {
            outage.logged.pop_front();
        }
        outage.logged.push_back(error);
    }
}

impl EncodeLabelValue for Reason {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        self.as_str().encode(encoder)
    }
}
