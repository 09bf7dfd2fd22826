//! Test support: an in-process API server that follows a script.
//!
//! A script is an ordered list of expected requests and their responses. [`Script::played`] fails if a
//! request was unexpected or never arrived.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::{Request, Response};
use kube::Client;
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tower::{BoxError, ServiceExt, service_fn};

use crate::throttle;

/// How long to wait for the remaining requests, on tokio's clock.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A scripted API server. Clones share it.
#[derive(Clone, Default)]
pub struct Script {
    state: Arc<Mutex<State>>,
    progress: Arc<Notify>,
}

/// A scripted response.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_enums, reason = "released")]
pub enum Answer {
    /// 200 and an object.
    Object(Value),
    /// 200 and an object, after a delay.
    Late(Duration, Value),
    /// An error status code and its reason.
    Refusal(u16, &'static str),
    /// 429 with `Retry-After` in seconds.
    Throttled(u64),
    /// 200 and a body that stalls after its first byte.
    Trickle,
    /// 200 and a body that is not JSON.
    Garbage,
    /// The events of a watch, which then ends.
    Events(Vec<Value>),
    /// The events of a watch, which then stays open.
    OpenEvents(Vec<Value>),
    /// The events of a watch, which then ends in the middle of a line.
    TornEvents(Vec<Value>),
    /// The connection fails before the response.
    Broken,
    /// The request hangs.
    Silence,
}

/// A recorded request.
#[derive(Clone, Debug, PartialEq)]
#[expect(clippy::exhaustive_structs, reason = "released")]
pub struct Recorded {
    /// Verb and path without the query: `GET /api/v1/services`.
    pub line: String,
    /// The query, undecoded.
    pub query: String,
    /// `Content-Type`, or empty.
    pub content_type: String,
    /// The body, or null.
    pub body: Value,
}

#[derive(Default)]
struct State {
    expected: VecDeque<(String, Answer)>,
    fallbacks: BTreeMap<String, Answer>,
    requests: Vec<Recorded>,
    unexpected: Vec<String>,
}

type AnswerBody = UnsyncBoxBody<Bytes, BoxError>;

impl Script {
    /// Creates a script that expects no request.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends an expected request, given as method and path, and its response.
    #[must_use]
    pub fn then(self, line: &str, answer: Answer) -> Self {
        self.state.lock().expected.push_back((line.to_owned(), answer));
        self
    }

    /// Sets a fallback response for a request that may arrive at any time.
    #[must_use]
    pub fn whenever(self, line: &str, answer: Answer) -> Self {
        self.state.lock().fallbacks.insert(line.to_owned(), answer);
        self
    }

    /// Removes a fallback response.
    pub fn no_longer(&self, line: &str) {
        self.state.lock().fallbacks.remove(line);
    }

    /// A client that talks to this script.
    pub fn client(&self) -> Client {
        let script = self.clone();
        let service = service_fn(move |request| {
            let script = script.clone();
            async move { script.exchange(request).await }
        });
        // Convert HTTP 429 as the real client does.
        Client::new(service.map_result(throttle::intercept), "default")
    }

    /// Waits for all expected requests and returns them in order.
    ///
    /// # Errors
    /// If a request was unexpected or never arrived.
    pub async fn played(&self) -> Result<Vec<Recorded>, String> {
        let all = async {
            loop {
                let next = self.progress.notified();
                if self.state.lock().is_over() {
                    return;
                }
                next.await;
            }
        };
        let in_time = timeout(TIMEOUT, all).await;
        let state = self.state.lock();
        match (state.unexpected.as_slice(), state.expected.front()) {
            ([], None) => Ok(state.requests.clone()),
            ([], Some((line, _))) => Err(format!("{line} was expected but never requested: {in_time:?}")),
            (unexpected, next) => Err(format!(
                "unexpected requests {unexpected:?}; the script expects {next:?}"
            )),
        }
    }

    async fn exchange(&self, request: Request<Body>) -> Result<Response<AnswerBody>, BoxError> {
        let request = Recorded::read(request).await?;
        let answer = self.state.lock().answer(request);
        self.progress.notify_waiters();
        match answer {
            Answer::Object(object) => respond(200, one(&object)),
            Answer::Throttled(seconds) => {
                let text = "Too many requests, please try again later.\n".to_owned();
                let mut answer = respond(429, stream::iter([text]))?;
                answer.headers_mut().insert("retry-after", seconds.into());
                Ok(answer)
            }
            Answer::Trickle => {
                let begin = stream::iter(["{".to_owned()]);
                respond(200, begin.chain(stream::pending()))
            }
            Answer::Garbage => respond(200, stream::iter(["<html>not me</html>".to_owned()])),
            Answer::Late(late, object) => {
                sleep(late).await;
                respond(200, one(&object))
            }
            Answer::Refusal(code, reason) => respond(code, one(&refusal(code, reason))),
            Answer::Events(events) => respond(200, lines(&events)),
            Answer::OpenEvents(events) => respond(200, lines(&events).chain(stream::pending())),
            Answer::TornEvents(events) => {
                let torn = stream::iter(["{\"type\":\"ADD".to_owned()]);
                respond(200, lines(&events).chain(torn))
            }
            Answer::Broken => Err("the script breaks the connection".into()),
            Answer::Silence => std::future::pending().await,
        }
    }
}

impl fmt::Debug for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Script").finish_non_exhaustive()
    }
}

impl State {
    fn is_over(&self) -> bool {
        self.expected.is_empty() || !self.unexpected.is_empty()
    }

    fn answer(&mut self, request: Recorded) -> Answer {
        let line = request.line.clone();
        if let Some((_, answer)) = self.expected.pop_front_if(|(expected, _)| *expected == line) {
            self.requests.push(request);
            return answer;
        }
        if let Some(answer) = self.fallbacks.get(&line) {
            return answer.clone();
        }
        self.unexpected.push(line);
        Answer::Refusal(501, "NotInTheScript")
    }
}

impl Recorded {
    async fn read(request: Request<Body>) -> Result<Self, BoxError> {
        let (parts, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let content_type = parts.headers.get("content-type");
        Ok(Self {
            line: format!("{} {}", parts.method, parts.uri.path()),
            query: parts.uri.query().unwrap_or_default().to_owned(),
            content_type: content_type.map_or(Ok(""), |value| value.to_str())?.to_owned(),
            body: match body.is_empty() {
                true => Value::Null,
                false => serde_json::from_slice(&body)?,
            },
        })
    }
}

/// Builds a watch event.
pub fn event(kind: &str, object: &Value) -> Value {
    json!({"type": kind, "object": object})
}

/// Builds the ERROR event that ends a watch.
pub fn error_event(code: u16, reason: &str) -> Value {
    event("ERROR", &refusal(code, reason))
}

fn refusal(code: u16, reason: &str) -> Value {
    json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": format!("the script says {reason}"), "reason": reason, "code": code,
    })
}

fn one(object: &Value) -> impl Stream<Item = String> + Send + use<> {
    stream::iter([object.to_string()])
}

fn lines(events: &[Value]) -> impl Stream<Item = String> + Send + use<> {
    let lines: Vec<String> = events.iter().map(|event| format!("{event}\n")).collect();
    stream::iter(lines)
}

fn respond(
    code: u16,
    chunks: impl Stream<Item = String> + Send + 'static,
) -> Result<Response<AnswerBody>, BoxError> {
    let frames = chunks.map(|chunk| Ok(Frame::data(Bytes::from(chunk))));
    let body = StreamBody::new(frames).boxed_unsync();
    let response = Response::builder().status(code);
    Ok(response.header("content-type", "application/json").body(body)?)
}

#[cfg(test)]
mod scripted {
    mod lease;
    mod watch;
}
