//! Makes the stored `NodeState` equal to the desired one, with one request at a time.

use std::time::Duration;

use ferrolb_core::reason::Reason::CheckInconclusive;
use ferrolb_crds::node_state::{NodeReport, NodeState, PauseGrace};
use ferrolb_runtime::backoff::Backoff;
use ferrolb_runtime::error::{ApiError, Reason};
use ferrolb_runtime::{clock, latest};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use kube::{Api, ResourceExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::MAX_BACKOFF;
use crate::api::CRDS_HINT;
use crate::wait::with_timeout;

/// How often to read an unchanged object, to repair edits and deletions. A watch would reconnect as often.
pub(super) const RESYNC_INTERVAL: Duration = Duration::from_secs(60);

/// A token bucket for changes that nothing else dampens, such as a flapping link.
const WRITE_BURST: u32 = 10;
const WRITE_INTERVAL: Duration = Duration::from_secs(30);
const MAX_DEBT: Duration = WRITE_INTERVAL.saturating_mul(WRITE_BURST - 1);

/// The number of BGP routes changes with every new Service, and waits and inconclusive checks with every rollout. They
/// may use only half of the bucket, so that a fault or the state of a session is not delayed.
const ROUTINE_DEBT: Duration = WRITE_INTERVAL.saturating_mul(WRITE_BURST / 2 - 1);

/// The object to store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Desired {
    pub(super) node_uid: String,
    pub(super) report: NodeReport,
}

impl Desired {
    fn prefixes(&self) -> impl Iterator<Item = &String> {
        self.report.network.interfaces.iter().flat_map(|it| &it.prefixes)
    }
}

pub(super) struct Writer {
    api: Api<NodeState>,
    node: String,
    /// The last write and the resource version that it produced. An older CRD or a webhook may have changed the
    /// object, and writing it again would not help.
    written: Option<(Desired, Option<String>)>,
    bucket_full_at: Instant,
    /// Services are unreachable until a new prefix is written, so other changes must not use up its tokens.
    prefix_bucket_full_at: Instant,
    last_pause: watch::Sender<Option<Timestamp>>,
    /// The stored object may hold a pause that an earlier speaker recorded.
    must_restore_pause: bool,
    route_metric: watch::Sender<Option<u32>>,
    must_restore_metric: bool,
}

impl Writer {
    pub(super) fn new(api: Api<NodeState>, node: String) -> Self {
        Self {
            api,
            node,
            written: None,
            bucket_full_at: Instant::now(),
            prefix_bucket_full_at: Instant::now(),
            last_pause: watch::Sender::default(),
            must_restore_pause: false,
            route_metric: watch::Sender::default(),
            must_restore_metric: false,
        }
    }

    /// Restores the node's last pause from the first read, and adds it to every write.
    pub(super) fn store_pauses(&mut self, last_pause: watch::Sender<Option<Timestamp>>) {
        (self.last_pause, self.must_restore_pause) = (last_pause, true);
    }

    /// Restores the MED from the first read, and adds it to every write.
    pub(super) fn store_route_metric(&mut self, route_metric: watch::Sender<Option<u32>>) {
        (self.route_metric, self.must_restore_metric) = (route_metric, true);
    }

    /// Runs until dropped. Writes nothing while the desired state is `None`.
    pub(super) async fn run(mut self, mut desired: watch::Receiver<Option<Desired>>) {
        let mut backoff = Backoff::with_cap(MAX_BACKOFF);
        let mut logged = Vec::new();
        let (mut pauses, mut metrics) = (self.last_pause.subscribe(), self.route_metric.subscribe());
        loop {
            let current = desired.borrow_and_update().clone();
            pauses.mark_unchanged();
            metrics.mark_unchanged();
            if current.is_some() || self.must_restore_pause || self.must_restore_metric {
                let delay = current.clone().map(|it| self.delay(&self.with_history(it)));
                if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
                    let _due = timeout(delay, latest::changed(&mut desired)).await;
                    continue;
                }
                if let Err(error) = self.sync(current).await {
                    if !logged.contains(&error.reason) {
                        logged.push(error.reason);
                        warn(&error);
                    }
                    sleep(error.wait.unwrap_or_default() + backoff.next_wait()).await;
                    continue;
                }
                backoff.reset();
                if !std::mem::take(&mut logged).is_empty() {
                    tracing::info!(event = "node_state_write_restored", "NodeState writes restored");
                }
            }
            tokio::select! {
                () = latest::changed(&mut desired) => {}
                () = latest::changed(&mut pauses) => {}
                () = latest::changed(&mut metrics) => {}
                () = sleep(RESYNC_INTERVAL) => {}
            }
        }
    }

    fn with_history(&self, mut desired: Desired) -> Desired {
        let last_pause = *self.last_pause.borrow();
        desired.report.pause_grace = last_pause.and_then(|at| PauseGrace::after(at, clock::timestamp()));
        desired.report.route_metric = self.route_metric.borrow().map(i64::from);
        desired
    }

    /// The time until the change has a token.
    fn delay(&self, desired: &Desired) -> Duration {
        if self.has_prefix_token(desired) {
            Duration::ZERO
        } else if self.is_routine_change(desired) {
            debt(self.bucket_full_at).saturating_sub(ROUTINE_DEBT)
        } else {
            debt(self.bucket_full_at).saturating_sub(MAX_DEBT)
        }
    }

    fn has_prefix_token(&self, desired: &Desired) -> bool {
        let written = self.written.as_ref();
        debt(self.prefix_bucket_full_at) <= MAX_DEBT
            && written.is_some_and(|(written, _)| written.prefixes().ne(desired.prefixes()))
    }

    fn is_routine_change(&self, desired: &Desired) -> bool {
        self.written.as_ref().is_some_and(|(written, _)| {
            let mut recounted = written.clone();
            for (old, new) in recounted.report.bgp.iter_mut().zip(&desired.report.bgp) {
                old.routes = new.routes;
            }
            recounted.report.waits.clone_from(&desired.report.waits);
            let mut wanted = desired.clone();
            for report in [&mut recounted.report, &mut wanted.report] {
                report.checks.retain(|it| it.reason != CheckInconclusive.as_str());
            }
            written != desired && recounted == wanted
        })
    }

    async fn sync(&mut self, desired: Option<Desired>) -> Result<(), ApiError> {
        let stored = with_timeout(self.api.get_opt(&self.node)).await?;
        if std::mem::take(&mut self.must_restore_pause)
            && let Some(at) = stored
                .as_ref()
                .and_then(|it| it.spec.pause_grace.as_ref()?.paused_at())
        {
            self.last_pause.send_modify(|last| *last = Some(at).max(*last));
        }
        if std::mem::take(&mut self.must_restore_metric)
            && let Some(metric) = stored
                .as_ref()
                .and_then(|stored| u32::try_from(stored.spec.route_metric?).ok())
        {
            self.route_metric
                .send_modify(|known| *known = Some(known.unwrap_or(metric).min(metric)));
        }
        let Some(desired) = desired.map(|desired| self.with_history(desired)) else {
            return Ok(());
        };
        let mut object = NodeState::new(&self.node, desired.report.clone());
        if let Some(stored) = &stored {
            object.metadata.clone_from(&stored.metadata);
        }
        object.metadata.owner_references = Some(vec![OwnerReference {
            api_version: "v1".to_owned(),
            kind: "Node".to_owned(),
            name: self.node.clone(),
            uid: desired.node_uid.clone(),
            ..OwnerReference::default()
        }]);
        let is_written = |stored: &NodeState| {
            let written = self.written.as_ref();
            written.is_some_and(|(last, version)| *last == desired && *version == stored.resource_version())
        };
        let params = PostParams::default();
        let result = match stored {
            Some(stored) if stored == object || is_written(&stored) => return Ok(()),
            Some(_) => with_timeout(self.api.replace(&self.node, &params, &object)).await?,
            None => with_timeout(self.api.create(&params, &object)).await?,
        };
        let full_at = match self.has_prefix_token(&desired) {
            true => &mut self.prefix_bucket_full_at,
            false => &mut self.bucket_full_at,
        };
        *full_at = Instant::now().max(*full_at) + WRITE_INTERVAL;
        self.written = Some((desired, result.resource_version()));
        Ok(())
    }
}

fn debt(bucket_full_at: Instant) -> Duration {
    bucket_full_at.saturating_duration_since(Instant::now())
}

pub(super) fn warn(error: &ApiError) {
    tracing::warn!(
        event = "node_state_write_failed",
        reason = error.reason.as_str(),
        error = error.sentence,
        fix = (error.reason == Reason::NotFound).then_some(CRDS_HINT),
        "Failed to write this node's NodeState, retrying; announcements are unaffected"
    );
}

#[cfg(test)]
mod scripted;
