//! Watches one kind of object with kube-runtime's `watcher`, and sends its changes to a channel.
//!
//! Objects are projected as they arrive, so at most one page of complete objects is in memory. An object that
//! fails to parse is logged and counted, and keeps its last valid state. A failed watch is retried within
//! 1.5 s, and the receiver is notified once failures have lasted 2 s.
//!
//! To *project* an object is to reduce it to the fields that the caller uses.
//!
//! For example, the receiver first gets [`Change::Reset`] with all objects, and then one change per event. The API
//! server goes down, and after 2 s `Change::Following(false)` says that the receiver's copy is outdated. When the
//! server is back, the missed changes arrive, and `Change::Following(true)` says that the copy is current again.

mod connection;
mod health;
mod restore;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;
use std::{fmt, mem};

use futures::StreamExt;
use kube::Resource;
use kube::api::{Api, ApiResource, DynamicObject};
use kube::runtime::watcher::{self, Event, watcher};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::{self, error::SendError};
use tokio::time::{Instant, sleep};
use tracing::warn;

use self::connection::Connection;
use self::health::Health;
pub use self::health::WatchMetrics;
use crate::error::{ApiError, Reason};
use crate::index::{Change, ObjectKey};
use crate::parsed::{Parsed, Unreadable};
use crate::readiness::Guard;

/// The number of objects per page of a list. A complete Service takes about 9 KB of memory, so a page takes about 1
/// MB. Larger pages would cost memory for good, because the heap keeps its peak size.
const PAGE_SIZE: u32 = 100;

/// The server-side timeout, after which the watch is resumed.
const WATCH_SECONDS: u32 = 60;

/// A watch or list younger than this is not yet considered stable.
const STABLE_AFTER: Duration = Duration::from_secs(5);

/// The configuration of a watch.
#[derive(Debug)]
pub struct Watch<K> {
    api: Api<Parsed<K>>,
    config: watcher::Config,
    /// Keeps `/readyz` failing until the first list is complete.
    guard: Guard,
    metrics: WatchMetrics,
    /// The advice to log if the API server does not serve the kind.
    hint: Option<&'static str>,
    /// See [`Self::optional`].
    is_optional: bool,
}

impl<K> Watch<K> {
    /// Watches all objects of `api`. The guard becomes ready after the first list.
    pub fn new(api: Api<Parsed<K>>, guard: Guard, metrics: &WatchMetrics) -> Self {
        Self {
            api,
            config: watcher::Config::default()
                .page_size(PAGE_SIZE)
                .timeout(WATCH_SECONDS),
            guard,
            metrics: metrics.clone(),
            hint: None,
            is_optional: false,
        }
    }

    /// Sets a field selector.
    #[must_use]
    pub fn fields(mut self, selector: impl Into<String>) -> Self {
        self.config.field_selector = Some(selector.into());
        self
    }

    /// Sets a label selector.
    #[must_use]
    pub fn labels(mut self, selector: impl Into<String>) -> Self {
        self.config.label_selector = Some(selector.into());
        self
    }

    /// Sets the advice to log if the API server does not serve the kind.
    #[must_use]
    pub fn when_unknown(mut self, hint: &'static str) -> Self {
        self.hint = Some(hint);
        self
    }

    /// Sends an empty list if the first one fails because the kind is unknown or forbidden, and keeps retrying.
    #[must_use]
    pub fn optional(mut self) -> Self {
        self.is_optional = true;
        self
    }
}

/// Lists and watches, sending every change until the receiver is dropped.
///
/// `project` reduces each object, and `wrap` converts each change to the channel's message type.
/// A full channel applies backpressure. Dropping the future closes the watch.
pub async fn follow<K, V, M>(
    watch: Watch<K>,
    project: impl Fn(K) -> V,
    wrap: impl Fn(Change<V>) -> M,
    sink: mpsc::Sender<M>,
) where
    K: Resource<DynamicType = ()> + DeserializeOwned + Clone + fmt::Debug + Send + 'static,
{
    follow_partly(watch, project, |_| None, wrap, sink).await;
}

/// Like [`follow`], but also uses objects that are only partly valid. `recover` gets each object that fails to parse,
/// and returns a value built from its valid fields, or `None` to keep the last valid state.
pub async fn follow_partly<K, V, M>(
    watch: Watch<K>,
    project: impl Fn(K) -> V,
    recover: impl Fn(&Unreadable) -> Option<V>,
    wrap: impl Fn(Change<V>) -> M,
    sink: mpsc::Sender<M>,
) where
    K: Resource<DynamicType = ()> + DeserializeOwned + Clone + fmt::Debug + Send + 'static,
{
    let project = move |object| match object {
        Parsed::Whole(object) => Some(project(*object)),
        Parsed::Unreadable(unreadable) => recover(&unreadable),
    };
    follow_parsed(watch, (), project, wrap, sink).await;
}

/// Like [`follow`], for a caller that reads only a few fields. All kinds share the watcher's code, and need no
/// deserializer, which keeps the binary small.
pub async fn follow_dynamic<V, M>(
    watch: Watch<DynamicObject>,
    kind: ApiResource,
    project: impl Fn(&DynamicObject) -> V,
    wrap: impl Fn(Change<V>) -> M,
    sink: mpsc::Sender<M>,
) {
    let project = move |object: Parsed<DynamicObject>| match object {
        Parsed::Whole(object) => Some(project(&object)),
        Parsed::Unreadable(_) => None,
    };
    follow_parsed(watch, kind, project, wrap, sink).await;
}

async fn follow_parsed<K, V, M>(
    watch: Watch<K>,
    kind: K::DynamicType,
    project: impl Fn(Parsed<K>) -> Option<V>,
    wrap: impl Fn(Change<V>) -> M,
    sink: mpsc::Sender<M>,
) where
    K: Resource + DeserializeOwned + Clone + fmt::Debug + Send + 'static,
{
    let task = WatchTask {
        health: Health::new(K::plural(&kind).into_owned(), &watch),
        connection: Connection::new(watch.api, watch.config.clone()),
        guard: watch.guard,
        is_optional: watch.is_optional,
        project,
        wrap,
        sink,
        listing: BTreeMap::new(),
        listed_at: None,
        unreadable: BTreeSet::new(),
    };
    let Err(_receiver_dropped) = task.run(watch.config, kind).await;
}

/// Turns the watcher's events into [`Change`]s. Its methods fail only if the receiver was dropped.
struct WatchTask<K, V, M, P, W> {
    /// Sends the watcher's HTTP requests, with timeouts and backoff.
    connection: Connection<Parsed<K>>,
    /// Tracks outages, and reports them in the log and metrics.
    health: Health,
    guard: Guard,
    /// Whether to send an empty list if the kind is unknown or forbidden. Cleared once a list has been sent.
    is_optional: bool,
    /// Reduces an object to the caller's value. If it returns `None`, the receiver keeps the previous value.
    project: P,
    /// Converts a change to the message type of `sink`.
    wrap: W,
    sink: mpsc::Sender<M>,
    /// The objects of the list in progress.
    listing: BTreeMap<ObjectKey, V>,
    /// When the last list completed. `None` while a list is in progress.
    listed_at: Option<Instant>,
    /// The objects whose latest version failed to parse.
    unreadable: BTreeSet<ObjectKey>,
}

impl<K, V, M, P, W> WatchTask<K, V, M, P, W>
where
    K: Resource + DeserializeOwned + Clone + fmt::Debug + Send + 'static,
    P: Fn(Parsed<K>) -> Option<V>,
    W: Fn(Change<V>) -> M,
{
    async fn run(
        mut self,
        config: watcher::Config,
        kind: K::DynamicType,
    ) -> Result<Infallible, SendError<M>> {
        // The watcher's HTTP requests come back to this loop, so that `Connection` can delay and check reconnects.
        let (client, mut requests) = connection::intercept();
        let api = Api::<Parsed<K>>::all_with(client, &kind);
        let start = || watcher(api.clone(), config.clone()).boxed();
        let mut events = start();
        loop {
            // After an outage, a reopened watch has caught up once no event arrives for the quiet period.
            let is_open = self.connection.age().is_some();
            let quiet_period = if is_open { self.health.quiet_period() } else { None };
            tokio::select! {
                biased;
                Some(event) = events.next() => match event {
                    Ok(event) => self.handle_event(event).await?,
                    Err(error) => {
                        let reason = self.handle_error(error).await?;
                        // Changes may have been missed, so force a relist by starting a new watcher. The old one
                        // would relist only after a 410 event, and would skip an invalid event.
                        if matches!(reason, Reason::Stale | Reason::Unexpected) {
                            events = start();
                        }
                    }
                },
                Some((request, reply)) = requests.recv() => {
                    let _ = reply.send(self.connection.forward(request).await);
                }
                () = sleep(quiet_period.unwrap_or_default()), if quiet_period.is_some() => {
                    self.mark_caught_up().await?;
                }
            }
        }
    }

    async fn handle_event(&mut self, event: Event<Parsed<K>>) -> Result<(), SendError<M>> {
        // The connection uses the events to adjust its backoff, and to detect a restore of the cluster's data.
        self.connection.observe(&event);
        // A busy watch may never be quiet, so it also counts as caught up once it has stayed open for a while.
        if self.connection.age().is_some_and(|age| age > STABLE_AFTER) {
            self.mark_caught_up().await?;
        }
        match event {
            Event::Init => {
                self.listing.clear();
                self.listed_at = None;
                self.unreadable.clear();
            }
            Event::InitApply(object) => {
                let entry = self.project(object);
                self.listing.extend(entry);
            }
            Event::InitDone => {
                let objects = mem::take(&mut self.listing);
                let unreadable = self.unreadable.clone();
                self.listed_at = Some(Instant::now());
                self.is_optional = false;
                self.health.record_list(objects.len(), unreadable.len());
                self.send(Change::Reset { objects, unreadable }).await?;
                self.guard.ready();
            }
            Event::Apply(object) => {
                if let Parsed::Whole(_) = object {
                    self.health.count_event("apply");
                }
                let entry = self.project(object);
                self.health.set_unreadable(self.unreadable.len());
                if let Some((key, value)) = entry {
                    self.send(Change::Apply(key, value)).await?;
                }
            }
            Event::Delete(object) => {
                let key = ObjectKey::of(object.meta());
                self.unreadable.remove(&key);
                self.health.count_event("delete");
                self.health.set_unreadable(self.unreadable.len());
                self.send(Change::Delete(key)).await?;
            }
        }
        Ok(())
    }

    /// Reports an error and waits until the next attempt is due.
    async fn handle_error(&mut self, error: watcher::Error) -> Result<Reason, SendError<M>> {
        let error = ApiError::of_watcher(&error);
        let reason = error.reason;
        let delay = self.connection.record_failure(&error);
        self.health.record_failure(error);
        if matches!(reason, Reason::NotFound | Reason::Forbidden) && self.is_optional {
            self.is_optional = false;
            let empty_list = Change::Reset {
                objects: BTreeMap::new(),
                unreadable: BTreeSet::new(),
            };
            self.send(empty_list).await?;
        }
        // `Stale` means that the API server is reachable but cannot resume from the watch's resource version, as
        // after a restart. Relist without a delay, unless the last list was so recent that this could become a loop.
        if reason == Reason::Stale && self.listed_at.is_some_and(|at| at.elapsed() > STABLE_AFTER) {
            return Ok(reason);
        }
        let became_outdated = self.health.mark_outdated_if_due();
        if became_outdated {
            self.send(Change::OUTDATED).await?;
        }
        sleep(delay).await;
        Ok(reason)
    }

    /// Ends an outage, and tells the receiver if the watch had been reported as outdated.
    async fn mark_caught_up(&mut self) -> Result<(), SendError<M>> {
        let was_outdated = self.health.end_outage();
        if was_outdated {
            self.send(Change::CAUGHT_UP).await?;
        }
        Ok(())
    }

    /// Projects an object, and records whether it failed to parse.
    fn project(&mut self, object: Parsed<K>) -> Option<(ObjectKey, V)> {
        let key = ObjectKey::of(object.meta());
        if let Parsed::Unreadable(unreadable) = &object {
            warn!(
                event = "object_invalid",
                kind = self.health.kind(),
                object = %key,
                error = unreadable.error,
                "Failed to parse object; using its last valid state until it is corrected"
            );
            self.unreadable.insert(key.clone());
        } else {
            self.unreadable.remove(&key);
        }
        let value = (self.project)(object)?;
        Some((key, value))
    }

    async fn send(&mut self, change: Change<V>) -> Result<(), SendError<M>> {
        self.sink.send((self.wrap)(change)).await
    }
}
