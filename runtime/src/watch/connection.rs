//! Sends the watcher's HTTP requests, adding timeouts, reconnect backoff and a check for an etcd restore.
//!
//! kube-runtime's `watcher` reopens a closed watch immediately and silently, and keeps its resource version
//! private. Its requests are the only place where a reconnect can be observed or delayed.
//!
//! For example, the API server restarts, and a 60 s watch ends after 20 s. Before the next watch request goes out,
//! this module fetches the most recently changed object. If that is older than the version already seen, etcd was
//! restored from a backup. The request then fails with `Reason::Stale`, and the caller relists.

use std::fmt;
use std::time::Duration;

use hyper::header::{CONNECTION, HeaderValue};
use hyper::{Request, Response, Uri};
use kube::api::{Api, ListParams};
use kube::client::Body;
use kube::runtime::watcher::{Config, Event};
use kube::{Client, Resource};
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tower::{BoxError, service_fn};

use super::restore::RestoreDetector;
use super::{STABLE_AFTER, WATCH_SECONDS};
use crate::backoff::Backoff;
use crate::error::{ApiError, Reason};

/// Time allowed per list page, including the body, which the client's own timeout does not cover.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// Time allowed for a watch's response headers, or for a complete error response.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// A healthy watch closes within this margin of its timeout. The watcher abandons a silent watch after the
/// same margin.
const MARGIN: Duration = Duration::from_secs(5);

type Reply = oneshot::Sender<Result<Response<Body>, ApiError>>;

/// Creates a client for the watcher, and the queue of its requests for [`Connection::forward`].
pub(super) fn intercept() -> (Client, mpsc::Receiver<(Request<Body>, Reply)>) {
    let (sender, requests) = mpsc::channel(1);
    let service = service_fn(move |request: Request<Body>| {
        let sender = sender.clone();
        async move {
            let (reply, response): (Reply, _) = oneshot::channel();
            // A failed send drops `reply`, which fails the request.
            let _ = sender.send((request, reply)).await;
            Ok::<_, BoxError>(response.await??)
        }
    });
    (Client::new(service, ""), requests)
}

/// One watcher's connection to the API server, across reconnects.
pub(super) struct Connection<K> {
    api: Api<K>,
    config: Config,
    backoff: Backoff,
    restore: RestoreDetector,
    state: State,
}

enum State {
    /// No watch is open, and the next one may start without a check.
    Closed,
    /// A watch has been open since this time.
    Open(Instant),
    /// The connection was lost, so etcd may have been restored in the meantime.
    Interrupted,
}

impl<K: Resource + DeserializeOwned + Clone + fmt::Debug> Connection<K> {
    pub(super) fn new(api: Api<K>, config: Config) -> Self {
        Self {
            api,
            config,
            backoff: Backoff::new(),
            restore: RestoreDetector::default(),
            state: State::Closed,
        }
    }

    /// How long the watch has been open, if it is.
    pub(super) fn age(&self) -> Option<Duration> {
        match self.state {
            State::Open(since) => Some(since.elapsed()),
            State::Closed | State::Interrupted => None,
        }
    }

    /// Updates the restore detector and the backoff with an event of the watcher.
    pub(super) fn observe(&mut self, event: &Event<K>) {
        match event {
            Event::Init => self.restore = RestoreDetector::default(),
            Event::InitApply(object) => {
                let is_deleted = false;
                self.restore.observe(object.meta(), is_deleted);
            }
            Event::InitDone => self.state = State::Closed,
            Event::Apply(object) | Event::Delete(object) => {
                let is_deleted = matches!(event, Event::Delete(_));
                self.restore.observe(object.meta(), is_deleted);
                self.backoff.reset();
            }
        }
    }

    /// Records an error, and returns the delay before the next attempt. Adding the backoff to `Retry-After`
    /// spreads out throttled clients.
    pub(super) fn record_failure(&mut self, error: &ApiError) -> Duration {
        self.close();
        if let Reason::Unreachable | Reason::Busy = error.reason {
            self.state = State::Interrupted;
        }
        error.wait.unwrap_or_default() + self.backoff.next_wait()
    }

    /// Sends a request of the watcher to the API server.
    pub(super) async fn forward(&mut self, mut request: Request<Body>) -> Result<Response<Body>, ApiError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let parameter = |prefix: &str| query.split('&').find_map(|pair| pair.strip_prefix(prefix));
        let is_watch = parameter("watch=").is_some();
        if is_watch {
            self.prepare_watch(parameter("resourceVersion=")).await?;
            // Do not reuse the connection. An API server that has lost its etcd ends watches normally, and only a new
            // connection can reach a different API server.
            request
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        // The watcher's `Api` is always cluster-wide, but the caller's may have a namespace.
        let uri = format!("{}?{query}", self.api.resource_url());
        let client = self.api.clone().into_client();
        let limit = if is_watch { START_TIMEOUT } else { LIST_TIMEOUT };
        let response = with_timeout(limit, async {
            *request.uri_mut() = Uri::try_from(uri).map_err(|error| kube::Error::HttpError(error.into()))?;
            let (head, mut body) = client.send(request).await?.into_parts();
            if is_watch && head.status.is_success() {
                self.state = State::Open(Instant::now());
            } else {
                // Read the body here, so that the timeout covers it.
                body = body.collect_bytes().await?.into();
            }
            Ok(Response::from_parts(head, body))
        });
        response.await
    }

    /// Handles the end of the previous watch, and checks that resuming from `version` is safe.
    async fn prepare_watch(&mut self, version: Option<&str>) -> Result<(), ApiError> {
        if let Some(age) = self.close() {
            let expected = Duration::from_secs(WATCH_SECONDS.into());
            // The server should have closed the watch by now, so the watcher gave up on a dead connection.
            if age >= expected + MARGIN {
                return Err(ApiError::timed_out());
            }
            // The watch ended early, so the server may have restarted.
            if age < expected - MARGIN {
                self.state = State::Interrupted;
            }
            // A server that is shutting down closes new watches immediately.
            if age < STABLE_AFTER {
                sleep(self.backoff.next_wait()).await;
            }
        }
        if let State::Interrupted = self.state {
            let params = ListParams {
                field_selector: self.restore.selector(self.config.field_selector.as_deref()),
                label_selector: self.config.label_selector.clone(),
                limit: Some(1),
                ..ListParams::default()
            };
            let list = with_timeout(LIST_TIMEOUT, self.api.list(&params)).await?;
            self.restore.check(version, &list)?;
            self.state = State::Closed;
        }
        Ok(())
    }

    /// Marks an open watch as closed, and returns how long it lasted.
    fn close(&mut self) -> Option<Duration> {
        let age = self.age()?;
        self.state = State::Closed;
        if age > STABLE_AFTER {
            self.backoff.reset();
        }
        Some(age)
    }
}

async fn with_timeout<T>(
    limit: Duration,
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T, ApiError> {
    let result = timeout(limit, request).await.map_err(|_| ApiError::timed_out())?;
    result.map_err(|error| ApiError::of(&error))
}
