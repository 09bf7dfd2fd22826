//! Writes each Service's Datapath condition, which says how its traffic reaches the pods.
//!
//! Every proxy reports in its Lease which step it uses for a Service, such as masquerade. The condition repeats the
//! report of the proxy on the VIP's owner. This module runs the watches and the writes, and [`conditions`] decides what
//! to write.
//!
//! [Glossary](ferrolb_core::glossary): step.

mod conditions;
mod explanation;
mod history;
mod proxy_state;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use ferrolb_crds::datapath::{CONDITION, LEASE_LABEL};
use ferrolb_runtime::clock;
use ferrolb_runtime::error::Reason;
use ferrolb_runtime::lease::{Leadership, Term};
use ferrolb_runtime::readiness::Readiness;
use ferrolb_runtime::watch::{Watch, WatchMetrics, follow};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::Patch;
use kube::{Api, Client};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use self::conditions::{Conditions, Update};
use crate::events::EventQueue;
use crate::executor::{params, with_timeout};
use crate::project::condition;

const INTERVAL: Duration = Duration::from_secs(1);
const WRITES_PER_INTERVAL: usize = 50;

/// The task that writes the conditions and their Events.
pub(crate) struct DatapathReporter {
    pub(crate) client: Client,
    pub(crate) namespace: String,
    pub(crate) leadership: Leadership,
    pub(crate) events: EventQueue,
    /// Whether the cluster uses the datapath. If not, the task only removes conditions.
    pub(crate) is_enabled: bool,
    pub(crate) leftovers: LeftoverConditions,
}

/// Signals that a Service has a Datapath condition. With the datapath disabled, such a condition is left over from
/// earlier, and the task starts only to remove it.
#[derive(Clone, Default)]
pub(crate) struct LeftoverConditions(Arc<Notify>);

impl LeftoverConditions {
    pub(crate) fn note_service(&self, service: &Service) {
        if condition(service, CONDITION).is_some() {
            self.0.notify_one();
        }
    }
}

impl DatapathReporter {
    pub(crate) async fn run(self) {
        if !self.is_enabled {
            self.leftovers.0.notified().await;
        }
        let mut updates = self.watch();
        let mut conditions = Conditions::new(self.is_enabled);
        let mut due = Instant::now() + INTERVAL;
        loop {
            tokio::select! {
                Some(update) = updates.recv() => conditions.absorb(update, clock::boottime()),
                () = sleep_until(due) => {
                    self.publish_events(&mut conditions);
                    self.write(&conditions).await;
                    due = Instant::now() + INTERVAL;
                }
            }
        }
    }

    /// Starts the watches. They affect neither readiness nor the metrics of the allocator's watches.
    fn watch(&self) -> mpsc::Receiver<Update> {
        let (sink, updates) = mpsc::channel(64);
        let client = || self.client.clone();
        let guard = || Readiness::new().guard("list");
        let metrics = WatchMetrics::default();
        // `follow` reduces each watched object with the given function, and sends the result to `sink` as an
        // `Update`.
        if self.is_enabled {
            let claims = Watch::new(Api::all(client()), guard(), &metrics);
            tokio::spawn(follow(
                claims,
                conditions::entry_point,
                Update::Claim,
                sink.clone(),
            ));
            let leases =
                Watch::new(Api::namespaced(client(), &self.namespace), guard(), &metrics).labels(LEASE_LABEL);
            tokio::spawn(follow(
                leases,
                conditions::proxy_lease,
                Update::Lease,
                sink.clone(),
            ));
        }
        let services = Watch::new(Api::all(client()), guard(), &metrics).fields("spec.type=LoadBalancer");
        tokio::spawn(follow(services, conditions::status, Update::Service, sink));
        updates
    }

    /// A standby replica discards its Events, because the leader publishes the same ones.
    fn publish_events(&self, conditions: &mut Conditions) {
        let events = conditions.take_events(clock::boottime());
        if self.leadership.borrow().is_some() {
            for event in events {
                self.events.report(event);
            }
        }
    }

    async fn write(&self, conditions: &Conditions) {
        for (key, patch) in conditions
            .patches(clock::boottime(), Time(clock::timestamp()))
            .take(WRITES_PER_INTERVAL)
        {
            // Stop unless this replica is the leader and its renewal deadline has not passed.
            if !self.leadership.borrow().as_ref().is_some_and(Term::is_certain) {
                return;
            }
            let services = Api::<Service>::namespaced(self.client.clone(), &key.namespace);
            let patch = Patch::Strategic(patch);
            if let Err(error) = with_timeout(services.patch_status(&key.name, &params(), &patch)).await
                && !matches!(error.reason, Reason::Conflict | Reason::NotFound)
            {
                warn!(
                    event = "datapath_condition_write_failed",
                    service = %key,
                    error = error.sentence,
                    "Failed to write the Datapath condition; retrying"
                );
            }
        }
    }
}

#[cfg(test)]
mod scripted {
    use ferrolb_runtime::index::{Change, ObjectKey};
    use ferrolb_runtime::lease;
    use ferrolb_runtime::testing::{Answer, Script};
    use prometheus_client::registry::Registry;
    use serde_json::json;
    use tokio::time::timeout;

    use super::*;
    use crate::events;
    use crate::executor::CALL_TIMEOUT;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_response_does_not_block_the_reporter() {
        let script = Script::new().then(
            "PATCH /api/v1/namespaces/shop/services/web/status",
            Answer::Trickle,
        );
        let reporter = DatapathReporter {
            client: script.client(),
            namespace: "ferrolb-system".to_owned(),
            leadership: lease::always(),
            events: events::channel("us".to_owned(), &mut Registry::default()).0,
            is_enabled: false,
            leftovers: LeftoverConditions::default(),
        };
        let service = json!({"status": {"conditions": [{
            "type": CONDITION, "status": "True", "reason": "Direct", "message": "",
            "lastTransitionTime": "2026-01-02T03:04:05Z",
        }]}});
        let status = conditions::status(serde_json::from_value(service).expect("a Service"));
        let change = Change::Apply(ObjectKey::namespaced("shop", "web"), status);
        let mut conditions = Conditions::new(reporter.is_enabled);
        conditions.absorb(Update::Service(change), Duration::ZERO);

        timeout(2 * CALL_TIMEOUT, reporter.write(&conditions))
            .await
            .expect("the write ends");
        script.played().await.expect("the script is followed");
    }
}
