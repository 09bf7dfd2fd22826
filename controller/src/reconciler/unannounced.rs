//! Reports allocated addresses that no node announces.
//!
//! A speaker writes the cause to the claim's `Announced` condition. The controller writes that condition when no
//! speaker does, as for a BGP-only address, and mirrors it to the Services. Healthy objects have no such condition, and
//! cost neither writes nor memory.
//!
//! The [`Monitor`] decides which conditions to write, and this module sends the patches.

mod coverage;
mod monitor;
mod view;

use std::time::Duration;

use ferrolb_core::allocator::KubernetesEvent;
use ferrolb_core::time::{Now, Time};
use ferrolb_crds::convert::claim::NamedClaim;
use ferrolb_runtime::error::Reason;
use ferrolb_runtime::lease::Term;
use ferrolb_runtime::parsed::Parsed;
use k8s_openapi::api::core::v1::Service;
use kube::Client;
use kube::api::{Api, Patch};
use tokio::task::JoinSet;
use tracing::warn;

use self::monitor::{Kind, Monitor, Write};
pub(super) use self::view::View;
use super::cache::Cache;
use crate::executor::{params, with_timeout};
use crate::metrics::Metrics;

/// How often the claims are checked while there is nothing to write.
const INTERVAL: Duration = Duration::from_millis(500);

/// Runs the [`Monitor`] and sends its writes, one batch at a time.
pub(crate) struct UnannouncedReporter {
    client: Client,
    monitor: Monitor,
    due: Time,
    writes: JoinSet<Option<KubernetesEvent>>,
}

impl UnannouncedReporter {
    /// `timeout` is how long the speakers get to announce an address or give a cause.
    pub(crate) fn new(client: Client, timeout: Duration) -> Self {
        Self {
            client,
            monitor: Monitor::new(timeout),
            due: Time::ZERO,
            writes: JoinSet::new(),
        }
    }

    /// Cancels writes and timers after a change of leadership.
    pub(super) fn reset(&mut self, metrics: &Metrics) {
        self.writes = JoinSet::new();
        self.monitor.reset();
        metrics.unannounced(&[]);
    }

    /// Starts the writes that are due. The leader calls this at least once a second.
    pub(super) fn poll(&mut self, cache: &Cache, term: &Term, metrics: &Metrics, now: Now) {
        // Also wait while writes are in flight, or the leader's Lease may have expired.
        if now.time < self.due || !self.writes.is_empty() || !term.is_certain() {
            return;
        }
        let plan = self.monitor.plan(cache, now);
        metrics.unannounced(&plan.reasons);
        // A batch has a limited size, so after one the next check follows without a delay.
        if plan.writes.is_empty() {
            self.due = now.time + INTERVAL;
        }
        for write in plan.writes {
            self.writes.spawn(send(self.client.clone(), write));
        }
    }

    /// Waits for a write to finish, and returns its Event, if any. Cancel safe.
    pub(super) async fn finished(reporter: Option<&mut Self>) -> Option<KubernetesEvent> {
        if let Some(reporter) = reporter
            && let Some(result) = reporter.writes.join_next().await
        {
            return result.ok().flatten();
        }
        std::future::pending().await
    }
}

/// Sends a patch, and returns its Event on success.
async fn send(client: Client, write: Write) -> Option<KubernetesEvent> {
    let Write {
        kind,
        object,
        patch,
        event,
    } = write;
    let request = async {
        // Custom resources do not support strategic merge, so a claim's patch replaces its whole list of conditions.
        if kind == Kind::Claim {
            let claims = Api::<Parsed<NamedClaim>>::all(client);
            claims
                .patch_status(&object.name, &params(), &Patch::Merge(patch))
                .await
                .map(drop)
        } else {
            let services = Api::<Service>::namespaced(client, &object.namespace);
            services
                .patch_status(&object.name, &params(), &Patch::Strategic(patch))
                .await
                .map(drop)
        }
    };
    let Err(error) = with_timeout(request).await else {
        return event;
    };
    if !matches!(error.reason, Reason::Conflict | Reason::NotFound) {
        warn!(
            event = "announced_condition_write_failed",
            %object,
            error = error.sentence,
            "Failed to write the Announced condition; retrying"
        );
    }
    // Holds back the next batch for as long as Retry-After asks.
    tokio::time::sleep(error.wait.unwrap_or_default()).await;
    None
}
