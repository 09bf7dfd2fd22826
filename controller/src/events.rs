//! Publishes Kubernetes Events from a bounded queue, one at a time.
//!
//! Events are best effort, because conditions carry the same information durably. An Event is dropped and
//! counted if the queue is full or the write fails. Only HTTP 429 is retried.

use std::time::Duration;

use ferrolb_runtime::error::ApiError;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::metrics::add;
use crate::patch::FIELD_MANAGER;

/// The queue's capacity. It leaves headroom when 1,000 Services are allocated at once.
const QUEUE: usize = 2048;

/// Limits how long one write can block the queue.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum attempts per Event while throttled.
pub(crate) const ATTEMPTS: usize = 3;

/// The API server's limits, in bytes.
const MAX_NOTE: usize = 1024;
const MAX_INSTANCE: usize = 128;

/// An Event's name has at most 253 bytes, and the recorder appends 17 to the name of the object.
const MAX_NAME: usize = 253 - 17;

/// The contents of an Event.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Report {
    /// The object that the Event is about.
    pub regarding: ObjectReference,
    /// Whether the type is Warning rather than Normal.
    pub is_warning: bool,
    /// A CamelCase reason code.
    pub reason: String,
    /// The human-readable note.
    pub message: String,
}

/// The sending side of the Event queue. Clones share it.
#[derive(Clone, Debug)]
pub struct EventQueue {
    queue: mpsc::Sender<Report>,
    dropped: Counter,
}

/// Writes reports as Events.
#[derive(Debug)]
pub struct Publisher {
    queue: mpsc::Receiver<Report>,
    reporter: Reporter,
    pub(crate) failed: Counter,
}

/// Creates the queue and its publisher, and registers their metrics.
pub fn channel(instance: String, registry: &mut Registry) -> (EventQueue, Publisher) {
    let (sender, receiver) = mpsc::channel(QUEUE);
    let dropped = add(
        registry,
        "events_dropped",
        "Events dropped because the queue was full",
    );
    let failed = add(registry, "events_failed", "Events that could not be written");
    let events = EventQueue {
        queue: sender,
        dropped,
    };
    let publisher = Publisher {
        queue: receiver,
        reporter: Reporter {
            controller: format!("ferrolb.io/{FIELD_MANAGER}"),
            instance: Some(truncate(instance, MAX_INSTANCE)),
        },
        failed,
    };
    (events, publisher)
}

impl EventQueue {
    /// Queues an Event, or drops it if the queue is full.
    pub fn report(&self, report: Report) {
        if self.queue.try_send(report).is_err() {
            self.dropped.inc();
        }
    }
}

impl Publisher {
    /// Writes Events until all senders are dropped. Canceling it discards the queue.
    pub async fn run(mut self, client: Client) {
        while let Some(report) = self.queue.recv().await {
            // A reused recorder would merge Events that differ only in their note, and lose the newer note. It
            // would also cache every Event for at least six minutes, and need permission to patch Events.
            let recorder = Recorder::new(client.clone(), self.reporter.clone());
            self.write(&recorder, report).await;
        }
    }

    /// Writes one Event. A throttled request had no effect, so it is safe to repeat after `Retry-After`.
    async fn write(&self, recorder: &Recorder, report: Report) {
        let (event, regarding) = report.into_event();
        for _ in 0..ATTEMPTS {
            let error = match timeout(TIMEOUT, recorder.publish(&event, &regarding)).await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => ApiError::of(&error),
                Err(_) => ApiError::timed_out(),
            };
            debug!(
                reason = error.reason.as_str(),
                error = error.sentence,
                "Failed to write Event"
            );
            match error.wait {
                Some(wait) => sleep(wait).await,
                None => break,
            }
        }
        self.failed.inc();
    }
}

impl Report {
    /// Converts to the recorder's arguments, within the API server's limits.
    fn into_event(mut self) -> (Event, ObjectReference) {
        // Only a Node's name can be this long, and the UID still identifies it.
        if let Some(name) = self.regarding.name.take_if(|name| name.len() > MAX_NAME) {
            self.regarding.name = Some(truncate(name, MAX_NAME).trim_end_matches(['.', '-']).to_owned());
        }
        let event = Event {
            type_: if self.is_warning {
                EventType::Warning
            } else {
                EventType::Normal
            },
            action: self.reason.clone(),
            reason: self.reason,
            note: Some(truncate(self.message, MAX_NOTE)),
            secondary: None,
        };
        (event, self.regarding)
    }
}

fn truncate(mut text: String, max_bytes: usize) -> String {
    text.truncate(text.floor_char_boundary(max_bytes));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mk_report(message: &str) -> Report {
        Report {
            regarding: ObjectReference {
                kind: Some("AddressPool".to_owned()),
                name: Some("home".to_owned()),
                ..ObjectReference::default()
            },
            is_warning: true,
            reason: "Overlap".to_owned(),
            message: message.to_owned(),
        }
    }

    #[test]
    fn a_full_queue_drops_and_counts() {
        let (events, _publisher) = channel("pod-1_1".to_owned(), &mut Registry::default());
        for _ in 0..QUEUE + 3 {
            events.report(mk_report("x"));
        }
        assert_eq!(events.dropped.get(), 3);
    }
}
