//! Lists and watches against a scripted API server.

mod control_plane;

use std::convert::Infallible;
use std::sync::Arc;

use futures::{StreamExt, stream};
use http::{Request, Response};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::broadcast;
use tokio::task::LocalSet;

use super::*;
use crate::snapshot::Snapshot;
use crate::snapshot::fixture::{claim, merged, pool};

struct Server {
    requests: Arc<Mutex<Vec<String>>>,
    /// Goes to all open watches.
    events: broadcast::Sender<Value>,
}

impl Server {
    /// `respond` maps a URL to a body. A `Status` sets the response code, a string is plain text, and null opens a watch.
    fn start(respond: fn(&str) -> Value) -> (Self, Client) {
        let (requests, events) = (Arc::<Mutex<Vec<_>>>::default(), broadcast::Sender::new(8));
        let (log, source) = (Arc::clone(&requests), events.clone());
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let url = request.uri().to_string();
            let body = respond(&url);
            log.lock().push(url);
            let response = Response::builder().status(body["code"].as_u64().unwrap_or(200) as u16);
            let lines = match body {
                Value::Null => stream::unfold(source.subscribe(), async |mut it| {
                    Some((it.recv().await.ok()?, it))
                })
                .boxed(),
                body => stream::iter([body]).boxed(),
            };
            let texts = lines.map(|line| match line {
                Value::String(text) => text,
                line => format!("{line}\n"),
            });
            let frames = texts.map(|text| Ok::<_, Infallible>(Frame::data(Bytes::from(text))));
            std::future::ready(response.body(StreamBody::new(frames)))
        });
        let client = Client {
            kube: kube::Client::new(service, "default"),
            server: "test".to_owned(),
            timeout: Duration::from_secs(30),
            watches: None,
        };
        (Self { requests, events }, client)
    }

    /// The numbers of lists and of watches so far.
    fn counts(&self) -> (usize, usize) {
        let requests = self.requests.lock();
        let watches = requests.iter().filter(|url| url.contains("watch=true")).count();
        (requests.len() - watches, watches)
    }
}

fn page(items: &[Value], next: &str) -> Value {
    json!({"metadata": {"resourceVersion": "1", "continue": next}, "items": items})
}

fn status(code: u16, message: &str) -> Value {
    json!({"kind": "Status", "status": "Failure", "code": code, "message": message})
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name, "resourceVersion": "2"}})
}

async fn nodes(client: &Client) -> Vec<String> {
    let nodes = client.list::<Node>(Selector::ALL).await.unwrap();
    nodes.into_iter().map(|node| node.unwrap().name_any()).collect()
}

async fn until(what: &str, condition: impl AsyncFn() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), wait)
        .await
        .expect(what);
}

#[tokio::test]
async fn reads_all_pages_past_malformed_objects() {
    let (server, client) = Server::start(|url| {
        if url.contains("continue=second") {
            page(&[pool(json!({}))], "")
        } else if url.contains("addresspools") {
            page(
                &[merged(pool(json!({"addresses": 5})), named("broken"))],
                "second",
            )
        } else if url.contains("addressclaims") {
            page(&[merged(claim(), named("192.0.2.1")), claim()], "")
        } else {
            page(&[], "")
        }
    });
    let snapshot = Snapshot::read(&client).await.unwrap();
    assert!(snapshot.pools.keys().eq(["home"]) && snapshot.claims.len() == 1);
    let unreadable: Vec<_> = snapshot.unreadable.iter().map(ToString::to_string).collect();
    let expected = [
        "AddressPool broken: invalid type: integer `5`, expected a sequence",
        "AddressClaim 192.0.2.1: the name does not match spec.address",
    ];
    assert_eq!(unreadable, expected);
    assert_eq!(server.counts(), (12, 0));
    assert!(server.requests.lock().iter().all(|url| url.contains("limit=")));
}

#[tokio::test]
async fn tolerates_missing_crds_and_optional_permissions() {
    let (_, client) = Server::start(|url| match url {
        _ if url.contains("nodestates") => status(403, "no states"),
        _ if url.contains("ferrolb.io") => status(404, "not found"),
        _ if url.contains("pods") => status(403, "no pods"),
        _ => page(&[], ""),
    });
    let snapshot = Snapshot::read(&client).await.unwrap();
    assert!(snapshot.lacks_crds && snapshot.node_states.skipped.is_some());
    assert_eq!(
        snapshot.installation.skipped.unwrap().message,
        "missing permission: no pods"
    );
}

#[tokio::test]
async fn names_every_missing_permission() {
    let (_, client) = Server::start(|url| match url {
        _ if url.contains("services") => status(403, "no services"),
        _ if url.contains("nodes") => status(403, "no nodes"),
        _ => page(&[], ""),
    });
    assert_eq!(
        Snapshot::read(&client).await.unwrap_err().to_string(),
        "missing permission: no services; missing permission: no nodes"
    );
}

#[tokio::test]
async fn lists_again_only_after_a_watch_fails() {
    let (server, client) = Server::start(|url| match url.contains("watch=true") {
        true => Value::Null,
        false => page(&[named("n1"), named("n3")], ""),
    });
    let client = client.watching();
    let send = |type_, object| {
        server
            .events
            .send(json!({"type": type_, "object": object}))
            .unwrap()
    };
    let test = async {
        assert_eq!(nodes(&client).await, ["n1", "n3"]);
        until("a watch starts", async || server.counts() == (1, 1)).await;
        send("ADDED", named("n2"));
        send("DELETED", named("n1"));
        until("the events apply", async || nodes(&client).await == ["n2", "n3"]).await;
        assert_eq!(server.counts(), (1, 1));
        send("ERROR", status(410, "too old"));
        until("it lists again", async || nodes(&client).await == ["n1", "n3"]).await;
        until("a new watch starts", async || server.counts() == (2, 2)).await;
    };
    LocalSet::new().run_until(test).await;
}

#[tokio::test]
async fn keeps_listing_without_the_permission_to_watch() {
    let (server, client) = Server::start(|url| match url.contains("watch=true") {
        true => status(403, "no watch"),
        false => page(&[named("n1")], ""),
    });
    let client = client.watching();
    let lists_repeat = async || nodes(&client).await == ["n1"] && server.counts().0 == 4;
    LocalSet::new()
        .run_until(until("it lists repeatedly", lists_repeat))
        .await;
    assert_eq!(server.counts(), (4, 1));
}
